//! Streams a layer blob through a digest check into a process that unpacks it in a temporary directory. The layer
//! enters the store only if both succeed; otherwise it is removed.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use nomadd_oci::wire::{Limits, UnpackRequest, UnpackResponse};
use nomadd_oci::{Digest, ImageStore};
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin, Command};

use crate::process::Failure;

/// The size limit of the unpack process's response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 16 << 10;
/// The capacity of the pipe to the unpack process, in bytes.
const PIPE_BYTES: usize = 1 << 20;

/// A layer that is being unpacked.
pub struct LayerWriter<'a> {
    store: &'a ImageStore,
    digest: Digest,
    size: Option<u64>,
    child: Child,
    pipe: Option<ChildStdin>,
    hasher: Sha256,
    /// The number of bytes received.
    pub received_bytes: u64,
    has_failed: bool,
    committed: bool,
}

impl<'a> LayerWriter<'a> {
    /// Starts unpacking a layer. The caller holds the layer's lock; `size` comes from the manifest.
    pub fn start(store: &'a ImageStore, digest: Digest, size: Option<u64>, limits: Limits) -> Result<Self, Failure> {
        let directory = store.begin_layer(&digest).map_err(Failure::from_local_error)?;
        let spawned = spawn_unpacker(&directory, limits).map_err(Failure::from_local_error);
        let (child, pipe) = spawned.inspect_err(|_| store.abandon_layer(&digest))?;
        Ok(Self {
            store,
            digest,
            size,
            child,
            pipe,
            hasher: Sha256::new(),
            received_bytes: 0,
            has_failed: false,
            committed: false,
        })
    }

    /// Writes the next chunk of the blob.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.received_bytes += bytes.len() as u64;
        if let Some(size) = self.size.filter(|size| self.received_bytes > *size) {
            return Err(Failure::unrecoverable(format!(
                "it is longer than the {size} bytes that its manifest declares"
            )));
        }
        self.hasher.update(bytes);
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        match pipe.write_all(bytes).await {
            Ok(()) => Ok(()),
            // The unpack process has failed, and its response gives the reason.
            Err(_) => {
                self.pipe = None;
                self.has_failed = true;
                Err(self
                    .read_result()
                    .await
                    .err()
                    .unwrap_or_else(|| Failure::recoverable("the unpacking process exited early")))
            }
        }
    }

    /// Returns whether unpacking has failed, so that the download can stop.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Verifies the complete blob and commits the layer to the store.
    pub async fn finish(mut self) -> Result<(), Failure> {
        if let Some(size) = self.size.filter(|size| self.received_bytes < *size) {
            let received_bytes = self.received_bytes;
            return Err(Failure::recoverable(format!("it ends after {received_bytes} of {size} bytes")));
        }
        let actual: [u8; 32] = self.hasher.finalize_reset().into();
        let actual = Digest::from(actual);
        if actual != self.digest {
            return Err(Failure::unrecoverable(format!(
                "its content has the digest {actual}: the registry or a proxy sent corrupt or altered data"
            )));
        }
        if let Some(mut pipe) = self.pipe.take() {
            // A failure to read the input shows in the response below.
            drop(pipe.shutdown().await);
        }
        let (bytes, entries) = self.read_result().await?;
        self.store.finish_layer(&self.digest, bytes, entries).map_err(Failure::from_local_error)?;
        self.committed = true;
        Ok(())
    }

    async fn read_result(&mut self) -> Result<(u64, u64), Failure> {
        let mut text = Vec::new();
        if let Some(stdout) = &mut self.child.stdout {
            stdout.take(MAX_RESPONSE_BYTES).read_to_end(&mut text).await.map_err(Failure::from_local_error)?;
        }
        let status = self.child.wait().await.map_err(Failure::from_local_error)?;
        match serde_json::from_slice(&text) {
            Ok(UnpackResponse::Done { bytes, entries }) => Ok((bytes, entries)),
            Ok(UnpackResponse::Failed { reason, recoverability }) => Err(Failure { reason, recoverability }),
            Err(_) => Err(unexpected_exit(status)),
        }
    }
}

impl Drop for LayerWriter<'_> {
    fn drop(&mut self) {
        if !self.committed {
            // The process may have exited already. The partial layer is removed in either case.
            drop(self.child.start_kill());
            while matches!(self.child.try_wait(), Ok(None)) {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
            self.store.abandon_layer(&self.digest);
        }
    }
}

/// Builds the error for an unpack process that exited without a response.
fn unexpected_exit(status: ExitStatus) -> Failure {
    if status.signal() == Some(Signal::KILL.as_raw()) {
        // The process's own memory limit does not end in SIGKILL. The OOM killer picks it before any task, and memory
        // may be available later.
        return Failure::recoverable("the unpacking process was killed, possibly because the host ran out of memory");
    }
    Failure::unrecoverable(format!(
        "the unpacking process exited without a result ({status}); its memory limit is 512 MB"
    ))
}

fn spawn_unpacker(directory: &Path, limits: Limits) -> std::io::Result<(Child, Option<ChildStdin>)> {
    let request = serde_json::to_string(&UnpackRequest { directory: directory.to_owned(), limits })?;
    let mut command = Command::new("/proc/self/exe");
    // Set `argv[0]`, because an installed agent is a multi-call binary.
    command
        .arg0("nomadd-image")
        .arg("unpack")
        .arg(request)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .env_clear()
        .kill_on_drop(true);
    let mut child = command.spawn()?;
    let pipe = child.stdin.take();
    if let Some(pipe) = &pipe {
        // A larger pipe is faster, but the host may not allow it.
        rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES).unwrap_or_default();
    }
    Ok((child, pipe))
}

#[cfg(test)]
mod tests {
    use nomadd_oci::wire::Recoverability;

    use super::*;

    #[test]
    fn an_unpacker_killed_by_the_host_is_recoverable() {
        let recoverability = [Signal::KILL, Signal::ABORT]
            .map(|signal| unexpected_exit(ExitStatus::from_raw(signal.as_raw())).recoverability);
        assert_eq!(recoverability, [Recoverability::Recoverable, Recoverability::Unrecoverable]);
    }
}
