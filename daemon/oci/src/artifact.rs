//! Downloads artifacts through the `nomadd-image` helper, which fetches and unpacks in a confined process and moves the
//! result into the allocation directory. The agent itself opens no connection and no archive.
//!
//! The request is sent through a pipe because it may contain credentials. When the pipe closes, the helper aborts and
//! removes its files, so dropping the future of [`fetch`] or stopping the agent cancels the download.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use crate::wire::{MAX_MESSAGE_BYTES, Recoverability};

/// The agent's environment variables that the helper always inherits.
const INHERITED_ENV_VARS: [&str; 4] = ["PATH", "HOME", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// The client's `artifact` block. Zero disables a limit or timeout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactConfig {
    /// The timeout of an HTTP download.
    pub http_read_timeout: Duration,
    /// The timeout of a git clone.
    pub git_timeout: Duration,
    /// The timeout of an S3 download.
    pub s3_timeout: Duration,
    /// The size limit of an HTTP or S3 download, in bytes.
    pub http_max_size: u64,
    /// The size limit of an unpacked archive or a clone, in bytes.
    pub decompression_size_limit: u64,
    /// The maximum number of files and directories in an archive.
    pub decompression_file_count_limit: u64,
    /// Runs the download without Landlock.
    pub disable_filesystem_isolation: bool,
    /// More paths that the download may use, such as `d:r:/etc/company` or `f:rx:/opt/bin/askpass`.
    pub filesystem_isolation_extra_paths: Vec<String>,
    /// Accepts symbolic links that point outside the artifact.
    pub disable_artifact_inspection: bool,
    /// Additional environment variables that the download inherits from the agent.
    pub set_environment_variables: Vec<String>,
}

impl Default for ArtifactConfig {
    fn default() -> Self {
        let timeout = Duration::from_secs(30 * 60);
        Self {
            http_read_timeout: timeout,
            git_timeout: timeout,
            s3_timeout: timeout,
            http_max_size: 100_000_000_000,
            decompression_size_limit: 100_000_000_000,
            decompression_file_count_limit: 4096,
            disable_filesystem_isolation: false,
            filesystem_isolation_extra_paths: Vec::new(),
            disable_artifact_inspection: false,
            set_environment_variables: Vec::new(),
        }
    }
}

/// One `artifact` block, with all variables interpolated.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    /// `[GETTER::]URL[//SUBDIRECTORY][?OPTIONS]`.
    pub source: String,
    /// Options, which replace those of the same name in the source.
    pub options: BTreeMap<String, String>,
    /// Headers of HTTP requests.
    pub headers: BTreeMap<String, String>,
    /// `any` (or empty), `file` or `dir`.
    pub mode: String,
    /// Skips the check of the server's certificate.
    pub insecure: bool,
    /// The allocation's directory. Nothing outside it is written.
    pub root: PathBuf,
    /// The destination, relative to `root`.
    pub destination: PathBuf,
    /// The user and group that own the files.
    pub owner: Option<(u32, u32)>,
}

impl Artifact {
    /// Returns the source without credentials and query, for events and logs.
    pub fn display_source(&self) -> String {
        nomadd_taskconfig::artifact::redact(&self.source)
    }
}

impl fmt::Debug for Artifact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Artifact");
        fields.field("source", &self.display_source()).field("destination", &self.destination).finish_non_exhaustive()
    }
}

/// The progress of a download, reported after two seconds and then at increasing intervals.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactProgress {
    /// The number of bytes received.
    pub bytes: u64,
    /// The size, if the server has announced it.
    pub total: Option<u64>,
}

impl fmt::Display for ArtifactProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = |bytes: u64| bytes as f64 / 1e6;
        match self.total {
            Some(total) => write!(f, "{:.1} of {:.1} MB", megabytes(self.bytes), megabytes(total)),
            None => write!(f, "{:.1} MB", megabytes(self.bytes)),
        }
    }
}

/// The request on the helper's standard input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactRequest {
    /// The artifact to fetch.
    pub artifact: Artifact,
    /// The limits that apply.
    pub config: ArtifactConfig,
}

/// One line of the helper's standard output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArtifactEvent {
    /// The download is in progress.
    Progress(ArtifactProgress),
    /// The files are in place.
    Done,
    /// The download has failed, and its files are removed.
    Failed {
        /// The cause, without credentials.
        reason: String,
        /// Whether another attempt can succeed.
        #[serde(rename = "again")]
        recoverability: Recoverability,
    },
}

/// A failed artifact download. The message contains no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to download artifact {artifact:?}: {reason}")]
pub struct ArtifactError {
    /// The source, without credentials.
    pub artifact: String,
    /// The cause.
    pub reason: String,
    /// False if the `artifact` block is invalid, so that a restart cannot help.
    pub recoverable: bool,
}

/// Downloads an artifact into its destination. A failure leaves the destination unchanged.
pub async fn fetch(
    artifact: &Artifact,
    config: &ArtifactConfig,
    progress: impl FnMut(ArtifactProgress),
) -> Result<(), ArtifactError> {
    match crate::locate::find_helper() {
        Ok(helper) => fetch_with_helper(&helper, artifact, config, progress).await,
        Err(searched) => Err(ArtifactError {
            artifact: artifact.display_source(),
            reason: nomadd_runtime::helper_binary::not_found_message("nomadd-image", &searched),
            recoverable: true,
        }),
    }
}

/// Like [`fetch`], with an explicit helper path.
pub async fn fetch_with_helper(
    helper: &Path,
    artifact: &Artifact,
    config: &ArtifactConfig,
    progress: impl FnMut(ArtifactProgress),
) -> Result<(), ArtifactError> {
    let request = ArtifactRequest { artifact: artifact.clone(), config: config.clone() };
    let (reason, recoverability) = match run_helper(helper, &request, progress).await {
        Ok(None) => return Ok(()),
        Ok(Some(failure)) => failure,
        Err(error) => (
            format!("the helper {} failed: {}", helper.display(), nomadd_text::error_chain(&error)),
            Recoverability::Recoverable,
        ),
    };
    Err(ArtifactError {
        artifact: artifact.display_source(),
        reason,
        recoverable: recoverability == Recoverability::Recoverable,
    })
}

/// Returns the failure that the helper reports, if any.
async fn run_helper(
    helper: &Path,
    request: &ArtifactRequest,
    mut progress: impl FnMut(ArtifactProgress),
) -> io::Result<Option<(String, Recoverability)>> {
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    if line.len() > MAX_MESSAGE_BYTES {
        return Ok(Some((
            "its source, options and headers are longer than 256 KiB".to_owned(),
            Recoverability::Unrecoverable,
        )));
    }
    let names =
        INHERITED_ENV_VARS.into_iter().chain(request.config.set_environment_variables.iter().map(String::as_str));
    let mut child = Command::from(crate::locate::helper_command(helper))
        .arg("artifact")
        .env_clear()
        .envs(names.filter_map(|name| Some((name, std::env::var_os(name)?))))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        return Err(io::ErrorKind::BrokenPipe.into());
    };
    stdin.write_all(&line).await?;
    let mut stdout = BufReader::new(stdout);
    loop {
        line.clear();
        if (&mut stdout).take(MAX_MESSAGE_BYTES as u64).read_until(b'\n', &mut line).await? == 0 {
            return Err(io::Error::other(format!("it exited without a result ({})", child.wait().await?)));
        }
        let failure = match serde_json::from_slice(&line)? {
            ArtifactEvent::Progress(update) => {
                progress(update);
                continue;
            }
            ArtifactEvent::Done => None,
            ArtifactEvent::Failed { reason, recoverability } => Some((reason, recoverability)),
        };
        child.wait().await?;
        return Ok(failure);
    }
}
