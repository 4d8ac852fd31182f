//! Graceful shutdown of a virtual machine: a stop asks the guest agent or presses the ACPI power button, and kills the
//! emulator only after `kill_timeout`.

use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use nomadd_supervisor::exec::{ExecError, ExecRequest, ExecSession};
use nomadd_supervisor::{ExitStatus, Handle, Process, SignalError, StatsError, TaskWarnings, Usage};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{GUEST_AGENT_SOCKET, MONITOR_SOCKET};

/// The longest wait for the guest agent, and then for the QEMU monitor.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct VmProcess {
    inner: Handle,
    task_directory: PathBuf,
}

impl VmProcess {
    pub fn new(inner: Handle, task_directory: PathBuf) -> Self {
        Self { inner, task_directory }
    }

    /// Requests a guest shutdown and returns whether the request was delivered.
    async fn request_shutdown(&self, kill_timeout: Duration) -> bool {
        // An unresponsive guest agent must leave the guest time to react to the power button.
        let request_timeout = REQUEST_TIMEOUT.min(kill_timeout / 3);
        matches!(timeout(request_timeout, self.shut_down_via_guest_agent()).await, Ok(Ok(())))
            || matches!(timeout(request_timeout, self.press_power_button()).await, Ok(Ok(())))
    }

    /// Asks the guest agent to shut down, if it responds to a ping.
    async fn shut_down_via_guest_agent(&self) -> io::Result<()> {
        let mut agent = self.connect(GUEST_AGENT_SOCKET).await?;
        agent.write_all(b"{\"execute\":\"guest-ping\"}\n").await?;
        // The socket accepts writes even if no agent runs in the guest, so only a response proves that one does.
        agent.read_u8().await?;
        agent.write_all(b"{\"execute\":\"guest-shutdown\"}\n").await
    }

    /// Presses the power button.
    async fn press_power_button(&self) -> io::Result<()> {
        let mut monitor = self.connect(MONITOR_SOCKET).await?;
        monitor.write_all(b"system_powerdown\n").await?;
        monitor.shutdown().await
    }

    async fn connect(&self, name: &str) -> io::Result<UnixStream> {
        // Connect through /proc, because a socket address is limited to 107 bytes.
        let directory = std::fs::File::open(&self.task_directory)?;
        UnixStream::connect(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())).await
    }
}

#[async_trait]
impl Process for VmProcess {
    fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.inner.watch_exit()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        self.inner.signal(signal).await
    }

    async fn stop(&self, signal: i32, kill_timeout: Duration) -> Result<(), SignalError> {
        // The wrapped handle kills the emulator at the deadline. Once the guest is shutting down, the emulator gets the
        // harmless SIGCONT as its stop signal.
        let started = Instant::now();
        let signal = if self.request_shutdown(kill_timeout).await { libc::SIGCONT } else { signal };
        self.inner.stop(signal, kill_timeout.saturating_sub(started.elapsed())).await
    }

    async fn kill(&self) -> Result<(), SignalError> {
        self.inner.kill().await
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        self.inner.stats().await
    }

    async fn exec(&self, _: ExecRequest) -> Result<ExecSession, ExecError> {
        Err(ExecError::Unsupported)
    }

    fn started_at(&self) -> Time {
        self.inner.started_at()
    }

    fn pid(&self) -> Option<i32> {
        self.inner.pid()
    }

    fn warnings(&self) -> watch::Receiver<TaskWarnings> {
        self.inner.warnings()
    }

    async fn destroy(&self) {
        self.inner.destroy().await;
    }
}
