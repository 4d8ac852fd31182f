//! The Task API: a Unix socket in the task's `secrets` directory that serves the agent's HTTP API.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nomadd_model::Task;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, openat, unlinkat};
use rustix::io::Errno;
use tokio::net::UnixListener;

use crate::context::Context;
use crate::hooks::{BackgroundTask, PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

const SOCKET: &str = "api.sock";
/// Further connections of a task wait until one of these is closed.
const MAX_CONNECTIONS: usize = 64;
/// The backoff after a failed `accept`, as when the agent has no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

struct TaskApiHook {
    context: Arc<Context>,
    server: Option<BackgroundTask>,
}

pub(super) fn hook(context: &Arc<Context>, task: &Task) -> Option<Box<dyn TaskHook>> {
    let has_process = task.driver != nomadd_driver::mock::NAME;
    has_process.then(|| Box::new(TaskApiHook { context: Arc::clone(context), server: None }) as _)
}

#[async_trait]
impl TaskHook for TaskApiHook {
    fn name(&self) -> &'static str {
        "task_api"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    /// Most tasks never use the socket, so a task starts without it if it cannot be created.
    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if self.server.is_some() {
            return Ok(());
        }
        let directory = task.directory().secrets;
        let bound =
            task.alloc().file_io_pool().run(move || bind(&directory)).await.map_err(StartFailure::recoverable)?;
        match bound.and_then(UnixListener::from_std) {
            Ok(listener) => self.server = Some(task.alloc().spawn(serve(Arc::clone(&self.context), listener))),
            Err(error) if start.reason == PrestartReason::Start => {
                start.warnings.push(format!("The task has no Task API: cannot create secrets/{SOCKET}: {error}"));
            }
            Err(error) => tracing::warn!(%error, id = %task.alloc().id(), "cannot create the socket of the Task API"),
        }
        Ok(())
    }
}

/// Binds through the directory's descriptor, which avoids the limit on the length of a socket's path, and follows no
/// link.
fn bind(directory: &Path) -> io::Result<std::os::unix::net::UnixListener> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(CWD, directory, flags | OFlags::DIRECTORY, Mode::empty())?;
    match unlinkat(&directory, SOCKET, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    let listener = std::os::unix::net::UnixListener::bind(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))?;
    let socket = File::from(openat(&directory, SOCKET, flags, Mode::empty())?);
    if !socket.metadata()?.file_type().is_socket() {
        return Err(io::Error::other("the socket was replaced"));
    }
    // The directory's permissions restrict access, and every request needs a token.
    std::fs::set_permissions(format!("/proc/self/fd/{}", socket.as_raw_fd()), Permissions::from_mode(0o666))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Serves connections until it is cancelled, which closes them. They wait in the backlog until the agent's API exists.
async fn serve(context: Arc<Context>, listener: UnixListener) {
    let mut handler_rx = context.task_api.subscribe();
    let Some(handler) = handler_rx.wait_for(Option::is_some).await.ok().and_then(|handler| handler.clone()) else {
        return;
    };
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => connections.push(handler(stream)),
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            },
            Some(()) = connections.next() => {}
        }
    }
}
