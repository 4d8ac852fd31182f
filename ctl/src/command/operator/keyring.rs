//! `operator root keyring`: the keys that the cluster signs and encrypts with. Only `export` reveals them.

use std::path::Path;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{Duration, ExportedRootKey, RootKeyMeta, Time};
use serde_json::Value;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::specfile;
use crate::table::Table;
use crate::text::{self, Length};

/// The group `operator root`.
#[derive(Debug, Subcommand)]
pub enum Root {
    /// Look at the keyring
    #[command(subcommand)]
    Keyring(Keyring),
}

/// A command about the keyring.
#[derive(Debug, Subcommand)]
pub enum Keyring {
    /// Write the keys, in the clear, to a new file that only you can read
    Export(KeyFile),
    /// Give the servers exported keys, before restoring a snapshot of their cluster
    Import(KeyFile),
    /// Show the keys
    List(List),
    /// Remove a key that is no longer in use
    Remove(Remove),
    /// Make a new key, which signs and encrypts from then on
    Rotate(Rotate),
}

/// Which file.
#[derive(Debug, clap::Args)]
pub struct KeyFile {
    /// The file, or - for standard output or input
    file: Vec<String>,
}

/// How.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show whole ids
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: Output,
}

/// Which key.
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

/// When, and what of.
#[derive(Debug, clap::Args)]
pub struct Rotate {
    /// Encrypt all variables anew
    #[arg(long)]
    full: bool,
    /// Use the new key at once
    #[arg(long)]
    now: bool,
    /// Publish the new key so long before it is used, such as 1h
    #[arg(long, value_name = "DURATION")]
    prepublish: Option<String>,
    /// Show whole ids
    #[arg(long)]
    verbose: bool,
}

fn failed(error: ApiError) -> Failure {
    Failure::new(format!("error: {}", crate::failure::chain(&error)))
}

impl Root {
    /// Does it.
    pub async fn run(self, context: Context) -> Outcome {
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

async fn export(args: KeyFile, context: &Context) -> Outcome {
    let file = arguments::one(&args.file, "<file>", "operator root keyring export")?;
    if file == "-" && context.terminal {
        return Err(Failure::new("Root keys are not printed on a terminal; name a file, or pipe them into a program"));
    }
    let keys = context.client.export_root_keys().await.map_err(failed)?;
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

async fn import(args: KeyFile, context: &Context) -> Outcome {
    let (name, text) = specfile::read_spec(arguments::one(&args.file, "<file>", "operator root keyring import")?)?;
    let refused = |place: String| {
        Failure::new(format!("Error parsing {place}: this is not what 'operator root keyring export' writes"))
    };
    // The parser's own message may quote a key.
    let keys: Vec<ExportedRootKey> =
        serde_json::from_str(&text).map_err(|error| refused(format!("{name}:{}:{}", error.line(), error.column())))?;
    if keys.is_empty() || keys.iter().any(|key| *key.key == Default::default()) {
        return Err(refused(name));
    }
    context.client.import_root_keys(&keys).await.map_err(failed)?;
    println!("Imported {} root key(s)", keys.len());
    Ok(0)
}

async fn list(args: List, context: &Context) -> Outcome {
    let request = Request::get("/v1/operator/keyring/keys");
    let value = context.client.call::<Value>(request).await.map_err(failed)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let keys: Option<Vec<RootKeyMeta>> =
        serde_json::from_value(value).map_err(|error| failed(ApiError::Decode(error)))?;
    println!("{}", table(&keys.unwrap_or_default(), Length::of(args.verbose)));
    Ok(0)
}

async fn remove(args: Remove, context: &Context) -> Outcome {
    let key = arguments::one(&args.key, "<key ID>", "operator root keyring remove")?;
    let request = Request::delete(format!("/v1/operator/keyring/key/{}", nomadd_api::segment(key)));
    context.client.call::<Value>(request.query("force", args.force)).await.map_err(failed)?;
    println!("Removed encryption key {key}");
    Ok(0)
}

async fn rotate(args: Rotate, context: &Context) -> Outcome {
    let publish = match (args.now, &args.prepublish) {
        (true, None) => String::new(),
        (false, Some(text)) => {
            let span = Duration::parse(text).map_err(|_| {
                Failure::new(format!("invalid value {text:?} for flag -prepublish: 1h is expected, or 90m"))
            })?;
            text::now().0.saturating_add(span.0).to_string()
        }
        _ => {
            return Err(Failure::new(
                "One of \"-now\" or \"-prepublish\" must be used: -now after a leak, else -prepublish DURATION, so that who checks signatures knows the new key before it is used",
            ));
        }
    };
    let request = Request::put("/v1/operator/keyring/rotate").query("full", if args.full { "true" } else { "" });
    let answer = context.client.call::<Value>(request.query("publish_time", publish)).await.map_err(failed)?;
    let key: RootKeyMeta =
        serde_json::from_value(answer.value["Key"].clone()).map_err(|error| failed(ApiError::Decode(error)))?;
    println!("{}", table(&[key], Length::of(args.verbose)));
    Ok(0)
}

fn table(keys: &[RootKeyMeta], length: Length) -> String {
    let mut table = Table::new(&["Key", "State", "Create Time", "Publish Time"]);
    for key in keys {
        let publish = if key.publish_time == 0 { "<none>".to_owned() } else { text::local(Time(key.publish_time)) };
        table.row([length.id(key.key_id), key.state.clone(), text::local(Time(key.create_time)), publish]);
    }
    table.text()
}
