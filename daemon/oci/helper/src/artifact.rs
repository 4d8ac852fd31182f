//! `nomadd-image artifact`: downloads and installs one artifact.
//!
//! This process keeps the agent's privileges and parses no remote data. It creates a staging directory in the request's
//! `root` (the allocation's directory), has a sandboxed child download and unpack into it (`download`), and moves the
//! result to the destination (`install`). The staging directory is always removed, so a failure leaves the destination
//! unchanged.

pub mod download;
mod extract;
mod git;
mod http;
mod install;
mod s3;
mod sandbox;
mod staging;
mod transfer;

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use nomadd_oci::artifact::{ArtifactConfig, ArtifactEvent, ArtifactRequest};
use nomadd_oci::wire::MAX_MESSAGE_BYTES;
use nomadd_taskconfig::artifact::{Getter, Source};
use rustix::process::{Pid, Signal};

use self::install::Destination;
use self::staging::StagingDir;
use crate::process::Failure;

/// How long unpacking may go on after the download's own timeout.
const UNPACK_GRACE: Duration = Duration::from_secs(60);
/// The file or directory in the staging directory where the child leaves the result.
const RESULT_NAME: &str = "result";

/// A message from one of the threads that read the pipes.
enum Message {
    Event(ArtifactEvent),
    ChildExited,
    Cancelled,
}

/// Reads a request from standard input, and reports on standard output.
pub fn main() -> ExitCode {
    match run() {
        Ok(()) => {
            report(&ArtifactEvent::Done);
            ExitCode::SUCCESS
        }
        Err(Failure { reason, recoverability }) => {
            let reason = nomadd_text::without_errno(&reason)
                .chars()
                .map(|c| if c.is_control() { ' ' } else { c })
                .take(1000)
                .collect();
            report(&ArtifactEvent::Failed { reason, recoverability });
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), Failure> {
    // Leave the agent's process group, so that a terminal signal cannot kill this process before it cleans up. This
    // fails only for a session leader.
    rustix::process::setpgid(None, None).unwrap_or_default();
    let (request, source) = read_request()?;
    let ArtifactRequest { artifact, config } = &request;
    let destination = Destination::new(&artifact.root, &artifact.destination)?;
    let staging = StagingDir::new(&artifact.root).map_err(|error| disk_failure(&error))?;
    let (sender, messages) = mpsc::sync_channel(16);
    let child = DownloadProcess::spawn(&request, &staging, sender.clone()).map_err(Failure::from_local_error)?;
    std::thread::spawn(move || {
        wait_for_stdin_eof();
        drop(sender.send(Message::Cancelled));
    });
    let downloaded = forward_progress(&messages, download_timeout(config, source.getter));
    // Nothing may write to the staging directory while it is inspected.
    drop(child);
    downloaded?;
    install::install(&staging.path().join(RESULT_NAME), &destination, artifact.owner, config)
}

fn read_request() -> Result<(ArtifactRequest, Source), Failure> {
    // The message of serde can quote the request, which holds credentials.
    let request: ArtifactRequest =
        read_line(&mut io::stdin().lock()).ok_or_else(|| Failure::unrecoverable("the request cannot be read"))?;
    let artifact = &request.artifact;
    let source = Source::parse(&artifact.source, &artifact.options, &artifact.mode);
    let source = source.map_err(|error| Failure::unrecoverable(error.to_string()))?;
    Ok((request, source))
}

fn read_line<T: serde::de::DeserializeOwned>(reader: &mut impl BufRead) -> Option<T> {
    let mut line = Vec::new();
    reader.take(MAX_MESSAGE_BYTES as u64).read_until(b'\n', &mut line).ok()?;
    serde_json::from_slice(&line).ok()
}

/// Returns when the parent process closes the pipe or exits.
fn wait_for_stdin_eof() {
    drop(io::copy(&mut io::stdin(), &mut io::sink()));
}

/// Writes one event. A write error is ignored, because a closed standard input already signals that the agent is gone.
fn report(event: &ArtifactEvent) {
    let line = serde_json::to_string(event).unwrap_or_default();
    drop(writeln!(io::stdout(), "{line}"));
}

/// Returns the download timeout and the configuration key that sets it.
fn download_timeout(config: &ArtifactConfig, getter: Getter) -> Option<(Duration, &'static str)> {
    let (duration, config_key) = match getter {
        Getter::Http => (config.http_read_timeout, "http_read_timeout"),
        Getter::Git => (config.git_timeout, "git_timeout"),
        Getter::S3 => (config.s3_timeout, "s3_timeout"),
    };
    (!duration.is_zero()).then_some((duration, config_key))
}

fn timeout_failure((duration, config_key): (Duration, &str)) -> Failure {
    Failure::recoverable(format!("it did not finish within {duration:?} (client.artifact.{config_key})"))
}

fn disk_failure(error: &io::Error) -> Failure {
    Failure::recoverable(match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "the disk of the allocation's directory is full".to_owned()
        }
        _ => format!("it cannot be written: {error}"),
    })
}

/// Forwards progress events until the child has finished.
fn forward_progress(messages: &Receiver<Message>, timeout: Option<(Duration, &str)>) -> Result<(), Failure> {
    let started = Instant::now();
    let (duration, config_key) = timeout.unwrap_or((Duration::MAX, ""));
    loop {
        match messages.recv_timeout(duration.saturating_add(UNPACK_GRACE).saturating_sub(started.elapsed())) {
            Ok(Message::Event(ArtifactEvent::Done)) => return Ok(()),
            Ok(Message::Event(ArtifactEvent::Failed { reason, recoverability })) => {
                return Err(Failure { reason, recoverability });
            }
            Ok(Message::Event(progress)) => report(&progress),
            Ok(Message::Cancelled) => return Err(Failure::recoverable("it was cancelled")),
            Ok(Message::ChildExited) | Err(RecvTimeoutError::Disconnected) => {
                return Err(Failure::recoverable(
                    "the download process exited without a result; its memory limit is 512 MB",
                ));
            }
            Err(RecvTimeoutError::Timeout) => return Err(timeout_failure((duration, config_key))),
        }
    }
}

/// The confined child. Dropping it kills its process group, which includes git.
struct DownloadProcess(Child);

impl DownloadProcess {
    fn spawn(request: &ArtifactRequest, staging: &StagingDir, messages: SyncSender<Message>) -> io::Result<Self> {
        // Orphans of the child become children of this process, which can then wait for them.
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("nomadd-image").arg("artifact-download").current_dir(staging.path()).env("TMPDIR", staging.path());
        // systemd sets no HOME for a system service.
        command.envs(std::env::home_dir().map(|home| ("HOME", home)));
        let mut child = Self(command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let (Some(stdin), Some(stdout)) = (&mut child.0.stdin, child.0.stdout.take()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        writeln!(stdin, "{}", serde_json::to_string(request)?)?;
        std::thread::spawn(move || {
            let mut stdout = BufReader::new(stdout);
            while read_line(&mut stdout).is_some_and(|event| messages.send(Message::Event(event)).is_ok()) {}
            drop(messages.send(Message::ChildExited));
        });
        Ok(child)
    }
}

impl Drop for DownloadProcess {
    fn drop(&mut self) {
        let group = Pid::from_child(&self.0);
        // The child is not reaped yet, so its process group ID cannot have been reused.
        rustix::process::kill_process_group(group, Signal::KILL).unwrap_or_default();
        while rustix::process::waitpgid(group, rustix::process::WaitOptions::empty()).is_ok() {}
    }
}
