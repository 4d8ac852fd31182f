//! Signal handling: SIGINT and SIGTERM stop the agent, and SIGHUP reloads its configuration.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalAction {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
    /// SIGHUP.
    Reload,
}

/// The signal streams of this process. The standard library already ignores SIGPIPE.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the signal handlers.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }
    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.interrupt.recv() => SignalAction::Interrupt,
            _ = self.terminate.recv() => SignalAction::Terminate,
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }
    /// Waits for a stop signal, ignoring reloads.
    pub async fn wait_for_stop(&mut self) {
        while self.next().await == SignalAction::Reload {}
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::process::{Signal, getpid, kill_process};

    use super::{SignalAction, Signals};

    #[tokio::test]
    async fn a_reload_is_not_a_stop_signal() {
        let mut signals = Signals::listen().unwrap();
        kill_process(getpid(), Signal::HUP).unwrap();
        assert_eq!(signals.next().await, SignalAction::Reload);
        kill_process(getpid(), Signal::HUP).unwrap();
        tokio::time::timeout(Duration::from_millis(200), signals.wait_for_stop()).await.unwrap_err();
        kill_process(getpid(), Signal::TERM).unwrap();
        signals.wait_for_stop().await;
    }
}
