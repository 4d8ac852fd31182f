//! `operator snapshot`: saves, restores and inspects snapshots of the cluster's state.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use clap::Subcommand;
use http_body_util::BodyExt as _;
use nomadd_api::Request;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

use crate::command::{agent, arguments};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::input;
use crate::text;

/// The `operator snapshot` subcommands.
#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Show the contents of a snapshot file
    Inspect(InspectArgs),
    /// Replace the cluster's state with a snapshot
    Restore(Restore),
    /// Save a snapshot of the cluster's state
    Save(Save),
}

/// Arguments of `operator snapshot inspect`.
#[derive(Debug, clap::Args)]
pub struct InspectArgs {
    /// Snapshot file
    file: Vec<String>,
}

/// Arguments of `operator snapshot restore`.
#[derive(Debug, clap::Args)]
pub struct Restore {
    /// Snapshot file
    file: Vec<String>,
    /// Restore even if the servers lack root keys of the snapshot; data encrypted with those keys stays unreadable
    #[arg(long)]
    force: bool,
}

/// Arguments of `operator snapshot save`.
#[derive(Debug, clap::Args)]
pub struct Save {
    /// The file [default: nomad-state-TIME.snap]
    file: Vec<String>,
    /// Allow any server to respond, even without a leader
    #[arg(long)]
    stale: bool,
}

const PATH: &str = "/v1/operator/snapshot";

impl Snapshot {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Inspect(args) => inspect(&args),
            Self::Restore(args) => restore(args, &context).await,
            Self::Save(args) => save(args, &context).await,
        }
    }
}

async fn save(args: Save, context: &Context) -> CommandResult {
    let file_argument = arguments::at_most_one(&args.file, "<file>", "operator snapshot save")?;
    let file = file_argument.map(PathBuf::from).unwrap_or_else(|| {
        let timestamp: String = text::utc_time(text::now()).chars().filter(|c| *c != ':').collect();
        PathBuf::from(format!("nomad-state-{timestamp}.snap"))
    });
    // Never overwrite a file, and use the final name only for a complete snapshot.
    if file.exists() {
        return Err(Failure::new(format!("Destination file already exists: {}", file.display())));
    }
    let mut partial_path = file.clone().into_os_string();
    partial_path.push(".part");
    let partial_path = PathBuf::from(partial_path);
    let request = Request::get(PATH).query("stale", if args.stale { "true" } else { "" });
    let download_result = download(context, request, &partial_path).await;
    let rename_result = match download_result {
        Ok(()) => tokio::fs::rename(&partial_path, &file).await.map_err(|error| write_failure(&file, &error)),
        Err(failure) => Err(failure),
    };
    if let Err(failure) = rename_result {
        let _best_effort = tokio::fs::remove_file(&partial_path).await;
        return Err(failure);
    }
    println!("State file written to {}", file.display());
    Ok(0)
}

fn write_failure(file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("Error writing {}: {error}", file.display()))
}

async fn download(context: &Context, request: Request, file: &Path) -> Result<(), Failure> {
    let to_failure = |text: String| Failure::new(format!("Failed to get snapshot file: {text}"));
    let response = context.client.send(request).await.map_err(|error| to_failure(format_error_chain(&error)))?;
    let expected_digest =
        response.headers().get("Digest").and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let mut body = response.into_body();
    // A snapshot contains tokens and job secrets.
    let mut options = tokio::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut out = options.open(file).await.map_err(|error| write_failure(file, &error))?;
    let mut hasher = Sha256::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(|error| to_failure(format_error_chain(&error)))?.into_data() else { continue };
        hasher.update(&data);
        out.write_all(&data).await.map_err(|error| write_failure(file, &error))?;
    }
    // Detect a truncated download now, and not when the backup is needed.
    let actual_digest = format!("sha-256={}", base64::engine::general_purpose::STANDARD.encode(hasher.finalize()));
    if !expected_digest.is_empty() && expected_digest != actual_digest {
        return Err(to_failure(format!(
            "the download is corrupt: its checksum is {actual_digest}, not {expected_digest}"
        )));
    }
    out.sync_all().await.map_err(|error| write_failure(file, &error))
}

async fn restore(args: Restore, context: &Context) -> CommandResult {
    let file = arguments::exactly_one(&args.file, "<file>", "operator snapshot restore")?;
    let bytes = input::read_file(file, input::MAX_UPLOAD_BYTES);
    let bytes = bytes.map_err(|error| Failure::new(format!("Error opening snapshot file {file}: {error}")))?;
    let request = Request::put(PATH).query("force", if args.force { "true" } else { "" });
    let response = context.client.call::<Value>(request.bytes(bytes)).await;
    let response = response
        .map_err(|error| Failure::new(format!("Failed to get restore snapshot: {}", format_error_chain(&error))))?;
    for warning in response.value["Warnings"].as_array().into_iter().flatten() {
        eprintln!("Warning: {}", text::printable_lines(warning.as_str().unwrap_or_default()));
    }
    println!("Snapshot Restored");
    Ok(0)
}

/// Executes `nomadd snapshot inspect FILE`, because only nomadd knows the file format.
fn inspect(args: &InspectArgs) -> CommandResult {
    let file = arguments::exactly_one(&args.file, "<file>", "operator snapshot inspect")?;
    let _exit_code = agent::exec("snapshot", &["inspect".to_owned(), file.to_owned()]);
    // `exec` has already printed the error.
    Err(Failure::new(""))
}
