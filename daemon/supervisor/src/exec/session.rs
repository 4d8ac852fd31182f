//! A running exec session: its streams, terminal size and exit status.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use nomadd_executor::process;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::watch;

use super::TerminalSize;
use crate::sys;

/// The command's standard input. Shutting it down signals end of file, which is Ctrl-D on a terminal.
pub type ExecInput = Box<dyn AsyncWrite + Send + Unpin>;
/// An output stream of the command.
pub type ExecOutput = Box<dyn AsyncRead + Send + Unpin>;

/// The exit status of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExecExit {
    /// The exit code; 128 + signal if a signal terminated it.
    pub exit_code: i32,
    /// The signal that terminated it, or 0.
    pub signal: i32,
}

/// A command running in a task. The streams can be moved to separate async tasks. Dropping the control kills the
/// command.
pub struct ExecSession {
    /// Standard input.
    pub stdin: ExecInput,
    /// Standard output. With a terminal, it includes standard error.
    pub stdout: ExecOutput,
    /// Standard error. With a terminal, it is empty.
    pub stderr: ExecOutput,
    /// The handle for resizing, signalling and waiting.
    pub control: ExecControl,
}

impl fmt::Debug for ExecSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExecSession").field("pid", &self.control.pid).finish_non_exhaustive()
    }
}

/// Resizes, signals and waits for an exec session.
#[derive(Debug)]
pub struct ExecControl {
    pid: i32,
    exit: watch::Receiver<Option<ExecExit>>,
    terminal: Option<Arc<AsyncFd<File>>>,
}

impl ExecControl {
    /// Resizes the terminal. Does nothing without one.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        match &self.terminal {
            Some(terminal) => sys::resize_terminal(terminal.get_ref(), size.rows, size.columns),
            None => Ok(()),
        }
    }

    /// Sends a signal to the command's process group.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        if self.exit.borrow().is_some() {
            return Ok(());
        }
        process::kill(-self.pid, signal)
    }

    /// Waits for the command to exit.
    pub async fn wait(&self) -> ExecExit {
        let mut exit = self.exit.clone();
        let status = exit.wait_for(Option::is_some).await.ok().and_then(|exit| *exit);
        status.unwrap_or(ExecExit { exit_code: -1, signal: 0 })
    }
}

impl Drop for ExecControl {
    fn drop(&mut self) {
        // The caller has disconnected, so nothing would read the command's output.
        if self.exit.borrow().is_none() {
            drop(process::kill(-self.pid, libc::SIGKILL));
        }
    }
}

impl ExecSession {
    pub(super) fn with_pipes(
        pid: i32,
        exit: watch::Receiver<Option<ExecExit>>,
        stdin: pipe::Sender,
        stdout: pipe::Receiver,
        stderr: pipe::Receiver,
    ) -> Self {
        let control = ExecControl { pid, exit, terminal: None };
        Self { stdin: Box::new(stdin), stdout: Box::new(stdout), stderr: Box::new(stderr), control }
    }

    pub(super) fn with_terminal(
        pid: i32,
        exit: watch::Receiver<Option<ExecExit>>,
        master: OwnedFd,
    ) -> io::Result<Self> {
        let terminal = Arc::new(sys::register_async_fd(master)?);
        Ok(Self {
            stdin: Box::new(TerminalStream(Arc::clone(&terminal))),
            stdout: Box::new(TerminalStream(Arc::clone(&terminal))),
            stderr: Box::new(tokio::io::empty()),
            control: ExecControl { pid, exit, terminal: Some(terminal) },
        })
    }
}

/// The master side of a pseudo-terminal.
struct TerminalStream(Arc<AsyncFd<File>>);

impl AsyncRead for TerminalStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let unfilled = buffer.initialize_unfilled();
            match guard.try_io(|terminal| terminal.get_ref().read(unfilled)) {
                Ok(Ok(count)) => {
                    buffer.advance(count);
                    return Poll::Ready(Ok(()));
                }
                // `EIO` means that the last process has closed the terminal.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for TerminalStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            match guard.try_io(|terminal| terminal.get_ref().write(bytes)) {
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(result) => return Poll::Ready(result),
                Err(_would_block) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        const END_OF_TRANSMISSION: &[u8] = &[4];
        self.poll_write(context, END_OF_TRANSMISSION).map_ok(drop)
    }
}
