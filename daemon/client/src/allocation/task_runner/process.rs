//! Stops the process of a task, and waits for its exit.

use std::time::Duration;

use nomadd_driver::docker::DriverEvent;
use nomadd_runtime::Backoff;
use nomadd_supervisor::{ExitStatus, Handle, SignalError, TaskConditions};

use crate::allocation::task::Exit;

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
    const TRIES: u32 = 5;
    let mut backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(120));
    for attempt in 0..TRIES {
        match handle.stop(signal, timeout).await {
            Ok(()) => return timeout,
            Err(SignalError::Ended) => return Duration::ZERO,
            Err(error @ SignalError::NoAnswer) => {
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
        Ok(()) | Err(SignalError::Ended | SignalError::NoAnswer) => {}
        Err(error) => tracing::error!(%error, "cannot kill a task"),
    }
    Duration::ZERO
}

/// Waits for a process to exit, and emits an event for each new warning condition meanwhile.
pub async fn wait_exit(handle: &Handle, emit: impl Fn(DriverEvent)) -> Exit {
    let mut receiver = handle.conditions();
    let mut before = TaskConditions::default();
    loop {
        tokio::select! {
            status = handle.wait() => return exit(status),
            Ok(()) = receiver.changed() => {
                let conditions = *receiver.borrow_and_update();
                let stuck_message = (conditions.has_stuck_processes && !before.has_stuck_processes).then(|| {
                    "The main process has exited, but other processes are blocked in the kernel, for example on an \
                     unresponsive disk; the task stops when they exit or the host reboots"
                        .to_owned()
                });
                let lost = conditions.log_loss;
                let lost = (lost != before.log_loss).then(|| {
                    format!(
                        "{lost} of output could not be written to the log files so far: the disk is full, or the \
                         log directory is missing"
                    )
                });
                let pids_limit_message = (conditions.pids_exhausted && !before.pids_exhausted).then(|| {
                    "The task has reached its limit of processes and threads: see pids_limit in its config block"
                        .to_owned()
                });
                before = conditions;
                stuck_message.into_iter().chain(pids_limit_message).chain(lost).for_each(|message| emit(DriverEvent { message, image: String::new() }));
            }
        }
    }
}

/// Converts an exit status for the state machine and the task event.
pub fn exit(status: ExitStatus) -> Exit {
    let ExitStatus { exit_code, signal, oom_killed, finished_at, timed_out, error, log_loss, .. } = status;
    let timeout_message = timed_out.then(|| "killed: it did not exit within its kill_timeout".to_owned());
    let lost = (log_loss.bytes > 0).then(|| format!("{log_loss} of output could not be written to the log files"));
    let message = timeout_message.into_iter().chain(error).chain(lost).collect::<Vec<_>>().join("; ");
    Exit { code: exit_code, signal, out_of_memory: oom_killed, message, at: finished_at }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use nomadd_model::Time;
    use nomadd_supervisor::{ExecError, ExecRequest, ExecSession, Process, StatsError, Usage};
    use tokio::sync::watch;

    use super::*;

    /// A process that exits only when it is killed, and its executor's response to a stop.
    struct Hung(watch::Sender<Option<ExitStatus>>, Result<(), SignalError>);

    #[async_trait]
    impl Process for Hung {
        fn exit(&self) -> watch::Receiver<Option<ExitStatus>> {
            self.0.subscribe()
        }
        async fn signal(&self, _: i32) -> Result<(), SignalError> {
            Err(SignalError::NoAnswer)
        }
        async fn stop(&self, _: i32, _: Duration) -> Result<(), SignalError> {
            self.1.clone()
        }
        async fn kill(&self) -> Result<(), SignalError> {
            self.0.send_replace(Some(ExitStatus::default()));
            Err(SignalError::NoAnswer)
        }
        async fn stats(&self) -> Result<Usage, StatsError> {
            Err(StatsError::Ended)
        }
        async fn exec(&self, _: ExecRequest) -> Result<ExecSession, ExecError> {
            Err(ExecError::Ended)
        }
        fn started_at(&self) -> Time {
            Time(0)
        }
        fn pid(&self) -> Option<i32> {
            Some(7)
        }
        fn conditions(&self) -> watch::Receiver<TaskConditions> {
            watch::channel(TaskConditions::default()).1
        }
        async fn destroy(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_whose_executor_hangs_is_killed_after_its_kill_timeout() {
        let (exit, ended) = watch::channel(None);
        let (started, timeout) = (tokio::time::Instant::now(), Duration::from_secs(5));
        let hung = Handle::new(Hung(exit, Err(SignalError::NoAnswer)));
        stop(&hung, 15, timeout, |notice| panic!("{notice:?}")).await;
        assert!(ended.borrow().is_some());
        assert!((timeout..timeout * 2).contains(&started.elapsed()), "{:?}", started.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_outlives_its_kill_timeout_is_killed_and_reported() {
        let reported = std::cell::RefCell::new(String::new());
        // The executor hangs after it has accepted the stop.
        let (exit, ended) = watch::channel(None);
        let hung = Handle::new(Hung(exit, Ok(())));
        let (started, timeout) = (tokio::time::Instant::now(), Duration::from_secs(100));
        stop(&hung, 15, timeout, |notice| *reported.borrow_mut() = notice.message).await;
        assert!(reported.borrow().contains("SIGKILL: process 7 "), "{}", reported.borrow());
        assert!(started.elapsed() > timeout && ended.borrow().is_some());
    }
}
