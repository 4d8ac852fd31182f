//! `volume init`: writes an example volume specification.

use std::path::Path;

use super::Kind;
use crate::command::arguments;
use crate::failure::CommandResult;
use crate::specfile;

const CSI_HCL: &str = r#"# Create this volume with: nomadctl volume create FILE
type = "csi"

# Jobs refer to the volume by its id. The storage provider gets its name.
id        = "database"
name      = "database"
plugin_id = "example-plugin"

# For `volume register`: the storage provider's ID of a volume that exists.
# external_id = "vol-0123"

# Raise capacity_min and run the command again to expand the volume.
capacity_min = "10GiB"
capacity_max = "20GiB"

# Repeat this block for each combination of modes that jobs may request.
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

mount_options {
  fs_type = "ext4"
}

# Releases a claim this long after its node went down, even though that node may still write.
# force_detach_after = "10m"

# The plugin's documentation names its parameters and secrets.
# parameters { pool = "fast" }
# secrets { key = "example" }
"#;

const CSI_JSON: &str = r#"{
  "type": "csi",
  "id": "database",
  "name": "database",
  "plugin_id": "example-plugin",
  "capacity_min": "10GiB",
  "capacity_max": "20GiB",
  "capability": [{ "access_mode": "single-node-writer", "attachment_mode": "file-system" }],
  "mount_options": { "fs_type": "ext4" }
}
"#;

const HOST_HCL: &str = r#"# Create this volume with: nomadctl volume create FILE
type = "host"

# Jobs refer to the volume by its name.
name = "database"

# The built-in plugin creates a directory in the agent's data directory.
plugin_id = "mkdir"

# The servers choose a node, unless node_id names one. node_pool and constraint blocks narrow the choice.
# For `volume register`, set node_id and host_path instead of plugin_id and parameters.

# Repeat this block for each combination of modes that jobs may request.
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}

# mkdir also takes uid and gid.
parameters {
  mode = "0700"
}
"#;

const HOST_JSON: &str = r#"{
  "type": "host",
  "name": "database",
  "plugin_id": "mkdir",
  "capability": [{ "access_mode": "single-node-writer", "attachment_mode": "file-system" }],
  "parameters": { "mode": "0700" }
}
"#;

/// Arguments of `volume init`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file [default: volume.hcl, volume.json]
    file: Vec<String>,
    /// Write JSON instead of HCL
    #[arg(long)]
    json: bool,
    /// The kind of volume
    #[arg(long = "type", value_name = "TYPE", default_value = "csi")]
    kind: Kind,
}

pub fn run(args: &Args) -> CommandResult {
    let default_file = if args.json { "volume.json" } else { "volume.hcl" };
    let file = arguments::at_most_one(&args.file, "<filename>", "volume init")?.unwrap_or(default_file);
    let text = match (args.kind, args.json || file.ends_with(".json")) {
        (Kind::Csi, false) => CSI_HCL,
        (Kind::Csi, true) => CSI_JSON,
        (Kind::Host, false) => HOST_HCL,
        (Kind::Host, true) => HOST_JSON,
    };
    specfile::write_private(Path::new(file), text.as_bytes())?;
    println!("Example volume specification written to {file}");
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::volume::spec;

    #[test]
    fn hcl_and_json_examples_are_equivalent() {
        for (hcl, json) in [(CSI_HCL, CSI_JSON), (HOST_HCL, HOST_JSON)] {
            assert_eq!(spec::parse("a.hcl", hcl).unwrap(), spec::parse("a.json", json).unwrap());
        }
    }
}
