//! Clones a repository with the host's `git`. Credentials reach it by its environment or by a file in the staging
//! directory, never by its arguments, and do not end up in the clone's configuration.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nomadd_oci::artifact::{ArtifactProgress, ArtifactRequest};
use nomadd_taskconfig::artifact::Source;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::download::{EXTRACT_DIR, directory_entries};
use super::transfer::{self, ProgressReporter};
use super::{disk_failure, http};
use crate::process::{Failure, excerpt};

/// How often the size of a clone is measured.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How much of the end of git's error output is kept, in bytes.
const MAX_STDERR_BYTES: usize = 8 << 10;

/// Clones the source to [`EXTRACT_DIR`], with its submodules.
pub async fn clone(request: &ArtifactRequest, source: &Source) -> Result<(), Failure> {
    let (url, environment) = url_and_environment(request, source)?;
    let git = Git { environment };
    let cloning = async {
        let depth = source.options.get("depth").filter(|depth| *depth != "0").map(|depth| format!("--depth={depth}"));
        let depth = depth.as_deref();
        let clone_args = ["clone", "--quiet"].into_iter().chain(depth);
        match source.options.get("ref").map(String::as_str) {
            None => git.run(clone_args.chain(["--", &url, EXTRACT_DIR])).await?,
            Some(name) if depth.is_some() => {
                // Unlike `clone --branch`, this takes a commit as well.
                git.run(["init", "--quiet", EXTRACT_DIR]).await?;
                git.run(["-C", EXTRACT_DIR, "remote", "add", "origin", "--", &url]).await?;
                git.run(["-C", EXTRACT_DIR, "fetch", "--quiet"].into_iter().chain(depth).chain(["origin", "--", name]))
                    .await?;
                git.run(["-C", EXTRACT_DIR, "checkout", "--quiet", "FETCH_HEAD", "--"]).await?;
            }
            Some(name) => {
                git.run(clone_args.chain(["--no-checkout", "--", &url, EXTRACT_DIR])).await?;
                git.run(["-C", EXTRACT_DIR, "checkout", "--quiet", name, "--"]).await?;
            }
        }
        if std::path::Path::new(EXTRACT_DIR).join(".gitmodules").exists() {
            git.run(
                ["-C", EXTRACT_DIR, "submodule", "--quiet", "update", "--init", "--recursive"].into_iter().chain(depth),
            )
            .await?;
        }
        Ok(())
    };
    let (mut free_space_monitor, mut reporter) = (transfer::space_monitor()?, ProgressReporter::new());
    let mut check_size = || {
        let bytes = size_of_clone();
        reporter.update(ArtifactProgress { bytes, total: None });
        transfer::check_size(bytes, request.config.decompression_size_limit, "decompression_size_limit")?;
        free_space_monitor.check().map_err(|error| disk_failure(&error))
    };
    let mut cloning = std::pin::pin!(cloning);
    loop {
        let finished = tokio::time::timeout(POLL_INTERVAL, &mut cloning).await;
        check_size()?;
        if let Ok(result) = finished {
            return result;
        }
    }
}

/// The URL without credentials, and git's environment.
fn url_and_environment(request: &ArtifactRequest, source: &Source) -> Result<(String, Vec<(String, String)>), Failure> {
    let mut url = http::parse_url(&source.url)?;
    let mut settings = vec![
        ("http.lowSpeedLimit".to_owned(), "1".to_owned()),
        ("http.lowSpeedTime".to_owned(), http::IDLE_TIMEOUT.as_secs().to_string()),
    ];
    if request.artifact.insecure {
        settings.push(("http.sslVerify".to_owned(), "false".to_owned()));
    }
    if url.scheme().starts_with("http") {
        // The origin in the Git configuration key limits the headers to that origin, since submodules can be anywhere.
        let key = format!("http.{}/.extraHeader", url.origin().ascii_serialization());
        for (name, value) in &http::headers(request)? {
            settings.push((key.clone(), format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))));
        }
        if let Some((user, password)) = http::credentials(&url) {
            settings.push((key, format!("Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")))));
        }
        url.set_username("").unwrap_or_default();
    }
    url.set_password(None).unwrap_or_default();
    let fixed_variables = [("GIT_ALLOW_PROTOCOL", "http:https:ssh:git"), ("GIT_TERMINAL_PROMPT", "0"), ("LC_ALL", "C")];
    let mut environment: Vec<_> = fixed_variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    environment.push(("GIT_CONFIG_COUNT".to_owned(), settings.len().to_string()));
    for (index, (key, value)) in settings.into_iter().enumerate() {
        environment.extend([(format!("GIT_CONFIG_KEY_{index}"), key), (format!("GIT_CONFIG_VALUE_{index}"), value)]);
    }
    let mut ssh = std::env::var("GIT_SSH_COMMAND").unwrap_or_else(|_| "ssh -o BatchMode=yes".to_owned());
    if let Some(key) = source.options.get("sshkey") {
        write_ssh_key(key)?;
        ssh.push_str(" -o IdentitiesOnly=yes -i \"$TMPDIR/sshkey\"");
    }
    environment.push(("GIT_SSH_COMMAND".to_owned(), ssh));
    Ok((url.into(), environment))
}

fn write_ssh_key(encoded: &str) -> Result<(), Failure> {
    let key = STANDARD.decode(encoded.split_whitespace().collect::<String>());
    let mut key =
        key.map_err(|_| Failure::unrecoverable("its option sshkey is not base64; encode the key with `base64 -w0`"))?;
    // OpenSSH rejects a key with CRLF or without a last line feed.
    key.retain(|byte| *byte != b'\r');
    key.push(b'\n');
    let file = File::options().write(true).create_new(true).mode(0o600).open("sshkey");
    file.and_then(|mut file| file.write_all(&key)).map_err(|error| disk_failure(&error))
}

fn size_of_clone() -> u64 {
    let (mut bytes, mut pending) = (0_u64, vec![PathBuf::from(EXTRACT_DIR)]);
    while let Some(path) = pending.pop() {
        bytes = bytes.saturating_add(path.symlink_metadata().map_or(0, |metadata| metadata.len()));
        pending.extend(directory_entries(&path));
    }
    bytes
}

struct Git {
    environment: Vec<(String, String)>,
}

impl Git {
    async fn run<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Result<(), Failure> {
        let mut command = Command::new("git");
        command.args(arguments).envs(self.environment.iter().cloned());
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut child =
            spawned.map_err(|error| Failure::recoverable(format!("git must be available and on the PATH: {error}")))?;
        let (mut output, mut buffer) = (Vec::new(), [0; 4096]);
        if let Some(stderr) = &mut child.stderr {
            while let Ok(read @ 1..) = stderr.read(&mut buffer).await {
                output.extend_from_slice(&buffer[..read]);
                output.drain(..output.len().saturating_sub(MAX_STDERR_BYTES));
            }
        }
        let status = child.wait().await.map_err(Failure::from_local_error)?;
        if status.success() {
            return Ok(());
        }
        let output = String::from_utf8_lossy(&output);
        let lines: Vec<_> = output.lines().filter(|line| !line.trim().is_empty()).take(4).map(excerpt).collect();
        Err(Failure::recoverable(format!("git failed ({status}): {}", lines.join("; "))))
    }
}
