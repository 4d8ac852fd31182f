//! `operator root keyring`: manages the root keys, which sign workload identities and encrypt variables. Only `export`
//! reveals them.

use std::path::Path;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{Duration, ExportedRootKey, RootKeyMeta, Time};
use serde_json::Value;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::specfile;
use crate::table::Table;
use crate::text::{self, IdLength};

/// The `operator root` command group.
#[derive(Debug, Subcommand)]
pub enum Root {
    /// Manage the root keyring
    #[command(subcommand)]
    Keyring(Keyring),
}

/// The `operator root keyring` subcommands.
#[derive(Debug, Subcommand)]
pub enum Keyring {
    /// Export the keys, unencrypted, to a new file that only you can read
    Export(KeyFile),
    /// Import exported keys, before restoring a snapshot of their cluster
    Import(KeyFile),
    /// List the keys
    List(List),
    /// Remove a key that is no longer in use
    Remove(Remove),
    /// Generate a new key and make it the active one
    Rotate(Rotate),
}

/// The file argument of `export` and `import`.
#[derive(Debug, clap::Args)]
pub struct KeyFile {
    /// The file, or - for standard output or input
    file: Vec<String>,
}

/// Arguments of `operator root keyring list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `operator root keyring remove`.
#[derive(Debug, clap::Args)]
pub struct Remove {
    /// The key's id
    key: Vec<String>,
    /// Remove it even if something is signed or encrypted with it
    #[arg(long)]
    force: bool,
    #[arg(long, hide = true)]
    verbose: bool,
}

/// Arguments of `operator root keyring rotate`.
#[derive(Debug, clap::Args)]
pub struct Rotate {
    /// Re-encrypt all variables with the new key
    #[arg(long)]
    full: bool,
    /// Activate the new key immediately
    #[arg(long)]
    now: bool,
    /// Publish the new key this long before activating it, such as 1h
    #[arg(long, value_name = "DURATION")]
    prepublish: Option<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

fn to_failure(error: ApiError) -> Failure {
    Failure::new(format!("error: {}", crate::failure::format_error_chain(&error)))
}

impl Root {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        let Self::Keyring(command) = self;
        match command {
            Keyring::Export(args) => export(args, &context).await,
            Keyring::Import(args) => import(args, &context).await,
            Keyring::List(args) => list(args, &context).await,
            Keyring::Remove(args) => remove(args, &context).await,
            Keyring::Rotate(args) => rotate(args, &context).await,
        }
    }
}

async fn export(args: KeyFile, context: &Context) -> CommandResult {
    let file = arguments::exactly_one(&args.file, "<file>", "operator root keyring export")?;
    if file == "-" && context.stdout_is_terminal {
        return Err(Failure::new("Root keys are not printed on a terminal; name a file, or pipe them into a program"));
    }
    let keys = context.client.export_root_keys().await.map_err(to_failure)?;
    let text = format!("{:#}\n", serde_json::json!(keys));
    if file == "-" {
        print!("{text}");
    } else {
        specfile::write_private(Path::new(file), text.as_bytes())?;
        println!(
            "Exported {} root key(s) to {file}. Keep it apart from snapshots: it decrypts their secrets.",
            keys.len()
        );
    }
    Ok(0)
}

async fn import(args: KeyFile, context: &Context) -> CommandResult {
    let (name, text) =
        specfile::read_spec(arguments::exactly_one(&args.file, "<file>", "operator root keyring import")?)?;
    let parse_failure = |location: String| {
        Failure::new(format!("Error parsing {location}: the output of 'operator root keyring export' is expected"))
    };
    // The parser's own message may quote a key.
    let keys: Vec<ExportedRootKey> = serde_json::from_str(&text)
        .map_err(|error| parse_failure(format!("{name}:{}:{}", error.line(), error.column())))?;
    if keys.is_empty() || keys.iter().any(|key| *key.key == Default::default()) {
        return Err(parse_failure(name));
    }
    context.client.import_root_keys(&keys).await.map_err(to_failure)?;
    println!("Imported {} root key(s)", keys.len());
    Ok(0)
}

async fn list(args: List, context: &Context) -> CommandResult {
    let request = Request::get("/v1/operator/keyring/keys");
    let value = context.client.call::<Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let keys: Option<Vec<RootKeyMeta>> =
        serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_table(&keys.unwrap_or_default(), IdLength::from_verbose(args.verbose)));
    Ok(0)
}

async fn remove(args: Remove, context: &Context) -> CommandResult {
    let key = arguments::exactly_one(&args.key, "<key ID>", "operator root keyring remove")?;
    let request = Request::delete(format!("/v1/operator/keyring/key/{}", nomadd_api::encode_path_segment(key)));
    context.client.call::<Value>(request.query("force", args.force)).await.map_err(to_failure)?;
    println!("Removed encryption key {key}");
    Ok(0)
}

async fn rotate(args: Rotate, context: &Context) -> CommandResult {
    let publish_time = match (args.now, &args.prepublish) {
        (true, None) => String::new(),
        (false, Some(text)) => {
            let delay = Duration::parse(text).map_err(|_| {
                Failure::new(format!(
                    "invalid value {text:?} for flag -prepublish: a duration such as 1h or 90m is expected"
                ))
            })?;
            text::now().0.saturating_add(delay.0).to_string()
        }
        _ => {
            return Err(Failure::new(
                "One of \"-now\" or \"-prepublish\" must be used: -now after a leak, otherwise -prepublish \
                 DURATION, so that services that verify signatures learn the new key before it is used",
            ));
        }
    };
    let request = Request::put("/v1/operator/keyring/rotate").query("full", if args.full { "true" } else { "" });
    let response =
        context.client.call::<Value>(request.query("publish_time", publish_time)).await.map_err(to_failure)?;
    let key: RootKeyMeta =
        serde_json::from_value(response.value["Key"].clone()).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_table(&[key], IdLength::from_verbose(args.verbose)));
    Ok(0)
}

fn format_table(keys: &[RootKeyMeta], id_length: IdLength) -> String {
    let mut table = Table::new(&["Key", "State", "Create Time", "Publish Time"]);
    for key in keys {
        let publish_time =
            if key.publish_time == 0 { "<none>".to_owned() } else { text::local_time(Time(key.publish_time)) };
        table.add_row([
            id_length.format(key.key_id),
            key.state.clone(),
            text::local_time(Time(key.create_time)),
            publish_time,
        ]);
    }
    table.render()
}
