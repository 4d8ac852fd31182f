//! Stops the process of a task, and waits for its exit. The *executor* is the task's monitor process, which delivers
//! signals, enforces the kill timeout and writes the logs.

use std::time::Duration;

use nomadd_driver::docker::DriverEvent;
use nomadd_runtime::Backoff;
use nomadd_supervisor::{ExitStatus, Handle, SignalError, TaskWarnings};

use crate::allocation::task::TaskExit;

/// How long a process may take to exit after SIGKILL.
const KILL_GRACE: Duration = Duration::from_secs(15);

/// Stops a process, and emits a task event if it has not exited after its kill timeout.
pub async fn stop(handle: &Handle, signal: i32, timeout: Duration, emit: impl Fn(DriverEvent)) {
    let remaining = request_stop(handle, signal, timeout).await;
    if tokio::time::timeout(remaining + KILL_GRACE, handle.wait()).await.is_err() {
        // A hung executor does not enforce the timeout.
        drop(handle.kill().await);
        let process = handle.pid().map_or_else(|| "its process".to_owned(), |pid| format!("process {pid}"));
        let message = format!(
            "Task did not exit after kill_timeout and SIGKILL: {process} or its executor is blocked in the kernel, \
             for example on an unresponsive disk; it exits when the disk recovers or the host reboots"
        );
        emit(DriverEvent { message, image: String::new() });
    }
}

/// Asks the executor to stop a process, with retries, and returns the remaining kill timeout. An unresponsive executor
/// may be blocked on the log disk indefinitely, so its task is killed directly after the timeout.
async fn request_stop(handle: &Handle, signal: i32, timeout: Duration) -> Duration {
    const MAX_ATTEMPTS: u32 = 5;
    let mut backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(120));
    for attempt in 0..MAX_ATTEMPTS {
        match handle.stop(signal, timeout).await {
            Ok(()) => return timeout,
            Err(SignalError::TaskExited) => return Duration::ZERO,
            Err(error @ SignalError::NoResponse) => {
                tracing::warn!(%error, "the executor does not respond; the task is killed after its kill_timeout");
                if tokio::time::timeout(timeout, handle.wait()).await.is_ok() {
                    return Duration::ZERO;
                }
                break;
            }
            Err(error) => {
                tracing::warn!(%error, attempt, "cannot stop a task; retrying");
                backoff.sleep().await;
            }
        }
    }
    match handle.kill().await {
        // The task is killed even without a response; its exit is reported when the disk recovers.
        Ok(()) | Err(SignalError::TaskExited | SignalError::NoResponse) => {}
        Err(error) => tracing::error!(%error, "cannot kill a task"),
    }
    Duration::ZERO
}

/// Waits for a process to exit, and emits an event for each new warning condition meanwhile.
pub async fn wait_exit(handle: &Handle, emit: impl Fn(DriverEvent)) -> TaskExit {
    let mut receiver = handle.warnings();
    let mut previous = TaskWarnings::default();
    loop {
        tokio::select! {
            status = handle.wait() => return from_exit_status(status),
            Ok(()) = receiver.changed() => {
                let warnings = *receiver.borrow_and_update();
                let stuck_message = (warnings.has_stuck_processes && !previous.has_stuck_processes).then(|| {
                    "The main process has exited, but other processes are blocked in the kernel, for example on an \
                     unresponsive disk; the task stops when they exit or the host reboots"
                        .to_owned()
                });
                let log_loss = warnings.log_loss;
                let loss_message = (log_loss != previous.log_loss).then(|| {
                    format!(
                        "{log_loss} of output could not be written to the log files so far: the disk is full, or the \
                         log directory is missing"
                    )
                });
                let pids_limit_message = (warnings.pids_exhausted && !previous.pids_exhausted).then(|| {
                    "The task has reached its limit of processes and threads: see pids_limit in its config block"
                        .to_owned()
                });
                previous = warnings;
                stuck_message.into_iter().chain(pids_limit_message).chain(loss_message).for_each(|message| emit(DriverEvent { message, image: String::new() }));
            }
        }
    }
}

/// Converts an exit status for the state machine and the task event.
pub fn from_exit_status(status: ExitStatus) -> TaskExit {
    let ExitStatus { exit_code, signal, oom_killed, finished_at, timed_out, error, log_loss, .. } = status;
    let timeout_message = timed_out.then(|| "killed: it did not exit within its kill_timeout".to_owned());
    let log_loss_message =
        (log_loss.bytes > 0).then(|| format!("{log_loss} of output could not be written to the log files"));
    let message = timeout_message.into_iter().chain(error).chain(log_loss_message).collect::<Vec<_>>().join("; ");
    TaskExit { code: exit_code, signal, out_of_memory: oom_killed, message, exited_at: finished_at }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use nomadd_model::Time;
    use nomadd_supervisor::{ExecError, ExecRequest, ExecSession, Process, StatsError, Usage};
    use tokio::sync::watch;

    use super::*;

    /// A process that exits only when it is killed, and its executor's response to a stop.
    struct HungProcess(watch::Sender<Option<ExitStatus>>, Result<(), SignalError>);

    #[async_trait]
    impl Process for HungProcess {
        fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
            self.0.subscribe()
        }
        async fn signal(&self, _: i32) -> Result<(), SignalError> {
            Err(SignalError::NoResponse)
        }
        async fn stop(&self, _: i32, _: Duration) -> Result<(), SignalError> {
            self.1.clone()
        }
        async fn kill(&self) -> Result<(), SignalError> {
            self.0.send_replace(Some(ExitStatus::default()));
            Err(SignalError::NoResponse)
        }
        async fn stats(&self) -> Result<Usage, StatsError> {
            Err(StatsError::TaskExited)
        }
        async fn exec(&self, _: ExecRequest) -> Result<ExecSession, ExecError> {
            Err(ExecError::TaskExited)
        }
        fn started_at(&self) -> Time {
            Time(0)
        }
        fn pid(&self) -> Option<i32> {
            Some(7)
        }
        fn warnings(&self) -> watch::Receiver<TaskWarnings> {
            watch::channel(TaskWarnings::default()).1
        }
        async fn destroy(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn task_with_hung_executor_is_killed_after_kill_timeout() {
        let (exit, exit_status) = watch::channel(None);
        let (started, timeout) = (tokio::time::Instant::now(), Duration::from_secs(5));
        let hung = Handle::new(HungProcess(exit, Err(SignalError::NoResponse)));
        stop(&hung, 15, timeout, |event| panic!("{event:?}")).await;
        assert!(exit_status.borrow().is_some());
        assert!((timeout..timeout * 2).contains(&started.elapsed()), "{:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn process_that_outlives_kill_timeout_is_killed_and_reported() {
        let reported = std::cell::RefCell::new(String::new());
        // The executor hangs after it has accepted the stop.
        let (exit, exit_status) = watch::channel(None);
        let hung = Handle::new(HungProcess(exit, Ok(())));
        let (started, timeout) = (tokio::time::Instant::now(), Duration::from_secs(100));
        stop(&hung, 15, timeout, |event| *reported.borrow_mut() = event.message).await;
        assert!(reported.borrow().contains("SIGKILL: process 7 "), "{}", reported.borrow());
        assert!(started.elapsed() > timeout && exit_status.borrow().is_some());
    }
}
