//! `alloc exec` in a task with private namespaces. The exec helper joins them and forks the command, then forwards
//! signals to it and exits with its status.

use std::fs;

use nomadd_executor::container::Share;
use nomadd_executor::process::start_ticks;
use nomadd_executor::program::{self, SignalTarget, forward_signals_until_exit};
use nomadd_executor::report::{Failed, Stage};
use nomadd_executor::spec::{ExecSpec, Inside, Terminal};
use nomadd_executor::sys::{self, security};
use nomadd_executor::{cgroup, privileges};

/// The result on each side of the fork.
pub enum Outcome {
    /// In the helper: the command's exit code.
    Ended(i32),
    /// In the child: the reason that the command could not be executed.
    Child(Failed),
}

/// Runs the command. Returns in the helper when the command exits, and in the child only on an error.
pub fn exec(spec: &ExecSpec, inside: &Inside) -> Result<Outcome, Failed> {
    let Inside { pid, start_ticks: ticks, container } = inside;
    let failed = |error| Failed::system(Stage::Container, &error, "enter the task's namespaces");
    security::set_undumpable();
    sys::set_session();
    cgroup::join_task(&spec.cgroups, *pid)?;
    if let Some(profile) = container.as_ref().and_then(|container| container.apparmor.as_ref()) {
        // The profile applies at the next exec. Request it while /proc is still the host's.
        fs::write("/proc/self/attr/apparmor/exec", format!("exec {profile}"))
            .map_err(Failed::step(format_args!("apply the AppArmor profile {profile:?}")))?;
    }
    let process = security::process(*pid).map_err(failed)?;
    // The descriptor pins the process, so this check cannot race with PID reuse.
    if start_ticks(*pid).map_err(failed)? != *ticks {
        return Err(failed(std::io::Error::from_raw_os_error(libc::ESRCH)));
    }
    let mut kinds = libc::CLONE_NEWNS;
    if let Some(container) = container {
        let namespaces = &container.namespaces;
        for (share, kind) in [
            (&namespaces.pid, libc::CLONE_NEWPID),
            (&namespaces.ipc, libc::CLONE_NEWIPC),
            (&namespaces.uts, libc::CLONE_NEWUTS),
            (&namespaces.cgroup, libc::CLONE_NEWCGROUP),
        ] {
            kinds |= if *share == Share::Host { 0 } else { kind };
        }
        kinds |= if namespaces.network == nomadd_executor::container::Network::Host { 0 } else { libc::CLONE_NEWNET };
    }
    security::join(process, kinds).map_err(failed)?;
    sys::block_signals();
    match sys::fork(None).map_err(|error| Failed::system(Stage::Fork, &error, "fork"))? {
        sys::Fork::Parent(child) => {
            // Close everything, so that the agent waits only for the child's report. `main` exits without using these
            // descriptors again.
            sys::close_from(0);
            Ok(Outcome::Ended(forward_signals_until_exit(child, SignalTarget::Group)))
        }
        sys::Fork::Child => Ok(Outcome::Child(run_in_child(spec, inside))),
    }
}

fn run_in_child(spec: &ExecSpec, inside: &Inside) -> Failed {
    let prepare = || {
        sys::set_session();
        if spec.terminal == Terminal::Pty {
            sys::set_controlling_terminal()
                .map_err(|error| Failed::system(Stage::Terminal, &error, "controlling terminal"))?;
        }
        program::limit(&spec.command)?;
        match &inside.container {
            Some(container) => privileges::switch_user(container, &spec.command)?,
            None => program::switch_user(&spec.command)?,
        }
        sys::die_with_parent().map_err(|error| Failed::system(Stage::Fork, &error, "parent death signal"))
    };
    match prepare() {
        Err(failed) => failed,
        Ok(()) => program::execute(&spec.command, inside.container.as_deref()),
    }
}
