//! The registry of long-lived async tasks. A task's kind determines whether its exit is fatal. "Task" means a tokio
//! task unless it says Nomad task.
//!
//! Code spawns tasks here instead of calling `tokio::spawn`, so that shutdown can cancel and await them all.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Backoff;

/// The backoff between restarts of a loop.
const MIN_RESTART_BACKOFF: Duration = Duration::from_secs(1);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(30);

/// What a task is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TaskKind {
    /// The listener of the HTTP API.
    HttpListener,
    /// One connection of the HTTP API.
    HttpConnection,
    /// The listener for other agents.
    RpcListener,
    /// One connection with another agent, dialled or accepted.
    RpcConnection,
    /// One call, subscription or tunnelled byte stream of such a connection.
    RpcStream,
    /// A task of the Raft node.
    Raft,
    /// A loop that runs only on the leader.
    LeaderLoop,
    /// A scheduling worker.
    Worker,
    /// The plan applier.
    PlanApplier,
    /// The client's stream with a server.
    ClientStream,
    /// The client's main loop.
    ClientLoop,
    /// An allocation's runner.
    AllocationRunner,
    /// A Nomad task's runner.
    TaskRunner,
    /// Watches a process that a Nomad task runs.
    Supervision,
    /// Serves a long-running request, such as a stream or an exec session.
    Request,
    /// The gossip event loop, its listener and its exchanges with other members.
    Gossip,
    /// Housekeeping that may end at any time.
    Background,
}

/// The consequence of a task exiting without being cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitPolicy {
    /// The exit is expected.
    Ignore,
    /// The agent shuts down with an error.
    Fatal,
}

impl TaskKind {
    /// The `Kind` that the HTTP API reports.
    pub fn api_name(self) -> String {
        match self {
            // The name under which release 0.1 reported it.
            Self::LeaderLoop => "LeaderDuty".to_owned(),
            other => format!("{other:?}"),
        }
    }

    /// The consequence of a task of this kind exiting.
    pub const fn exit_policy(self) -> ExitPolicy {
        match self {
            Self::HttpListener | Self::RpcListener | Self::Raft | Self::PlanApplier | Self::ClientLoop => {
                ExitPolicy::Fatal
            }
            _ => ExitPolicy::Ignore,
        }
    }
}

/// The task registry. Clones share it; [`Self::child`] creates one that can be cancelled separately.
#[derive(Clone, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    cancel_token: CancellationToken,
    fatal_token: CancellationToken,
    running_counts: Arc<Mutex<BTreeMap<TaskKind, usize>>>,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

impl Tasks {
    /// An empty registry.
    pub fn new() -> Self {
        Self {
            tracker: TaskTracker::new(),
            cancel_token: CancellationToken::new(),
            fatal_token: CancellationToken::new(),
            running_counts: Arc::default(),
        }
    }

    /// A child registry that can be cancelled on its own, for example for the leader's loops or one allocation.
    pub fn child(&self) -> Self {
        Self {
            tracker: TaskTracker::new(),
            cancel_token: self.cancel_token.child_token(),
            fatal_token: self.fatal_token.clone(),
            running_counts: Arc::clone(&self.running_counts),
        }
    }

    /// Starts a task. It is dropped at its next await when the registry is cancelled.
    pub fn spawn<F>(&self, kind: TaskKind, future: F) -> JoinHandle<Option<F::Output>>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (token, fatal, running) =
            (self.cancel_token.clone(), self.fatal_token.clone(), RunningGuard::new(kind, &self.running_counts));
        // Boxed, because each enclosing future would store it twice: as a captured value and while awaiting it.
        let future = Box::pin(future);
        self.tracker.spawn(async move {
            let _running = running;
            let guard = PanicGuard { kind, fatal: fatal.clone() };
            let output = token.run_until_cancelled(future).await;
            std::mem::forget(guard);
            if output.is_some() && kind.exit_policy() == ExitPolicy::Fatal {
                tracing::error!(?kind, "a critical task exited");
                fatal.cancel();
            }
            output
        })
    }

    /// Starts a named loop that the agent cannot do without: if it returns or panics, the agent shuts down with an
    /// error.
    pub fn spawn_critical(
        &self,
        kind: TaskKind,
        name: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        let (fatal, future) = (self.fatal_token.clone(), Box::pin(future));
        self.spawn(kind, async move {
            let exit = run_to_exit(future).await;
            tracing::error!(name, ?exit, "a critical loop exited");
            fatal.cancel();
        });
    }

    /// Starts a named loop that rebuilds its state when it starts: if it returns or panics, that is logged and it is
    /// started again.
    pub fn spawn_restarting<F>(&self, kind: TaskKind, name: &'static str, start: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(kind, async move {
            let mut backoff = Backoff::new(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF);
            loop {
                let future = Box::pin(start());
                let exit = run_to_exit(future).await;
                // A loop whose input closes during shutdown is cancelled during this backoff, and so logs nothing.
                backoff.sleep().await;
                tracing::error!(name, ?exit, "a background loop exited unexpectedly; restarting it");
            }
        });
    }

    /// Resolves when the registry is cancelled, which signals a graceful shutdown.
    pub async fn cancelled(&self) {
        self.cancel_token.cancelled().await;
    }
    /// Whether it is cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.cancel_token.is_cancelled()
    }
    /// Resolves when a critical task has exited.
    pub async fn failed(&self) {
        self.fatal_token.cancelled().await;
    }
    /// Reports a fatal failure, which shuts the agent down.
    pub fn report_fatal_failure(&self) {
        self.fatal_token.cancel();
    }
    /// Cancels every task and waits until all have ended.
    pub async fn shutdown(&self) {
        self.cancel_token.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
    /// Cancels every task without waiting.
    pub fn cancel(&self) {
        self.cancel_token.cancel();
    }
    /// How many tasks of each kind run.
    pub fn running_counts(&self) -> BTreeMap<TaskKind, usize> {
        self.running_counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// How a loop ended.
#[derive(Clone, Copy, Debug)]
enum Exit {
    Returned,
    Panicked,
}

async fn run_to_exit(mut future: impl Future<Output = ()> + Unpin) -> Exit {
    std::future::poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| Pin::new(&mut future).poll(context))) {
        Ok(poll) => poll.map(|()| Exit::Returned),
        Err(_) => Poll::Ready(Exit::Panicked),
    })
    .await
}

struct RunningGuard(TaskKind, Arc<Mutex<BTreeMap<TaskKind, usize>>>);

impl RunningGuard {
    fn new(kind: TaskKind, running: &Arc<Mutex<BTreeMap<TaskKind, usize>>>) -> Self {
        *running.lock().unwrap_or_else(PoisonError::into_inner).entry(kind).or_default() += 1;
        Self(kind, Arc::clone(running))
    }
}
impl Drop for RunningGuard {
    fn drop(&mut self) {
        let mut running = self.1.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = running.get_mut(&self.0) {
            *count -= 1;
            if *count == 0 {
                running.remove(&self.0);
            }
        }
    }
}

/// Treats the panic of a critical task like its exit.
struct PanicGuard {
    kind: TaskKind,
    fatal: CancellationToken,
}
impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() && self.kind.exit_policy() == ExitPolicy::Fatal {
            self.fatal.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shutdown_cancels_every_task_and_clears_the_counts() {
        let tasks = Tasks::new();
        tasks.spawn(TaskKind::Background, std::future::pending::<()>());
        let child = tasks.child();
        child.spawn(TaskKind::LeaderLoop, std::future::pending::<()>());
        assert_eq!(tasks.running_counts().len(), 2);
        child.shutdown().await;
        assert_eq!(tasks.running_counts().len(), 1);
        tasks.shutdown().await;
        assert!(tasks.running_counts().is_empty());
    }

    #[tokio::test]
    async fn a_critical_loop_that_panics_fails_the_agent() {
        let tasks = Tasks::new();
        tasks.child().spawn_critical(TaskKind::LeaderLoop, "broken", async { panic!("on purpose") });
        tasks.failed().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarting_loop_runs_again_after_a_panic_and_after_a_return() {
        let (tasks, starts) = (Tasks::new(), tokio::sync::watch::Sender::new(0));
        let mut start_count = starts.subscribe();
        tasks.spawn_restarting(TaskKind::LeaderLoop, "flaky", move || {
            starts.send_modify(|count| *count += 1);
            let count = *starts.borrow();
            async move { assert!(count != 1, "on purpose") }
        });
        start_count.wait_for(|count| *count == 3).await.unwrap();
        tasks.shutdown().await;
    }

    #[tokio::test]
    async fn exit_of_a_critical_task_fails_the_agent() {
        let tasks = Tasks::new();
        tasks.spawn(TaskKind::Background, async {});
        tasks.spawn(TaskKind::PlanApplier, async {});
        tasks.failed().await;
    }
}
