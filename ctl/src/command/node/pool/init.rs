//! `node pool init`: writes an example node pool specification.

use std::io::Write as _;

use clap::ValueEnum;

use crate::failure::{CommandResult, Failure};

/// The example with comments.
pub const HCL: &str = r#"# A node pool is a set of nodes that jobs select by name. A node joins it with client { node_pool = "example" }.
node_pool "example" {
  description = "Example node pool"

  # Arbitrary metadata about the pool.
  meta {
    environment = "prod"
    owner       = "sre"
  }

  # Overrides the cluster's scheduler configuration for the jobs of this pool.
  scheduler_config {
    # "binpack" fills one node after another; "spread" distributes allocations evenly.
    scheduler_algorithm = "spread"

    # Whether tasks may use memory up to their memory_max.
    memory_oversubscription_enabled = false
  }
}
"#;

/// The same without comments.
pub const HCL_SHORT: &str = r#"node_pool "example" {
  description = "Example node pool"

  meta {
    environment = "prod"
    owner       = "sre"
  }

  scheduler_config {
    scheduler_algorithm             = "spread"
    memory_oversubscription_enabled = false
  }
}
"#;

const JSON: &str = r#"{
  "Name": "example",
  "Description": "Example node pool",
  "Meta": {
    "environment": "prod",
    "owner": "sre"
  },
  "SchedulerConfiguration": {
    "SchedulerAlgorithm": "spread",
    "MemoryOversubscriptionEnabled": false
  }
}
"#;

/// The format of the file.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum FileFormat {
    /// HCL.
    Hcl,
    /// The API's JSON.
    Json,
}

/// Arguments of `node pool init`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file [default: pool.nomad.hcl, pool.nomad.json]
    path: Vec<String>,
    /// File format
    #[arg(long, value_name = "FORM", default_value = "hcl")]
    out: FileFormat,
    /// Omit the comments and the confirmation message
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    quiet: bool,
}

/// Writes the example. An existing file is never overwritten.
pub fn run(args: &Args) -> CommandResult {
    let path = match (args.path.as_slice(), args.out) {
        ([], FileFormat::Hcl) => "pool.nomad.hcl",
        ([], FileFormat::Json) => "pool.nomad.json",
        ([path], _) => path,
        _ => return Err(Failure::usage("This command takes no arguments or one: <filename>", "node pool init")),
    };
    let text = match args.out {
        FileFormat::Json => JSON,
        FileFormat::Hcl if args.quiet => HCL_SHORT,
        FileFormat::Hcl => HCL,
    };
    let to_failure = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failure::new(format!("File {path:?} already exists")),
        _ => Failure::new(format!("Failed to write file {path:?}: {error}")),
    };
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).open(path).map_err(to_failure)?;
    file.write_all(text.as_bytes()).map_err(to_failure)?;
    if !args.quiet {
        println!("Example node pool specification written to {path}");
    }
    Ok(0)
}
