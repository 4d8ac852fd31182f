//! `alloc exec` in a task with private namespaces. This process, the exec helper, joins them and forks the command,
//! then forwards signals to it and exits with its status.

use std::fs;

use nomadd_executor::container::NamespaceMode;
use nomadd_executor::process::start_ticks;
use nomadd_executor::program::{self, SignalTarget, forward_signals_until_exit};
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{ExecSpec, ExecTarget, Terminal};
use nomadd_executor::sys::{self, security};
use nomadd_executor::{cgroup, privileges};

/// The result on each side of the fork.
pub enum ForkOutcome {
    /// In the helper: the command's exit code.
    Exited(i32),
    /// In the child: the reason that the command could not be executed.
    ChildFailed(StartFailure),
}

/// Runs the command. Returns in the helper when the command exits, and in the child only on an error.
pub fn exec(spec: &ExecSpec, target: &ExecTarget) -> Result<ForkOutcome, StartFailure> {
    let ExecTarget { pid, start_ticks: expected_ticks, container } = target;
    let enter_error = |error| StartFailure::from_io(StartStage::Container, &error, "enter the task's namespaces");
    security::set_undumpable();
    sys::start_session();
    cgroup::join_task(&spec.cgroups, *pid)?;
    if let Some(profile) = container.as_ref().and_then(|container| container.apparmor.as_ref()) {
        // The profile applies at the next exec. Request it while /proc is still the host's.
        fs::write("/proc/self/attr/apparmor/exec", format!("exec {profile}"))
            .map_err(StartFailure::in_container_step(format_args!("apply the AppArmor profile {profile:?}")))?;
    }
    let pidfd = security::pidfd_open(*pid).map_err(enter_error)?;
    // The pidfd always refers to the same process, so this check of its start time cannot race with PID reuse.
    if start_ticks(*pid).map_err(enter_error)? != *expected_ticks {
        return Err(enter_error(std::io::Error::from_raw_os_error(libc::ESRCH)));
    }
    let mut clone_flags = libc::CLONE_NEWNS;
    if let Some(container) = container {
        let namespaces = &container.namespaces;
        for (mode, flag) in [
            (&namespaces.pid, libc::CLONE_NEWPID),
            (&namespaces.ipc, libc::CLONE_NEWIPC),
            (&namespaces.uts, libc::CLONE_NEWUTS),
            (&namespaces.cgroup, libc::CLONE_NEWCGROUP),
        ] {
            clone_flags |= if *mode == NamespaceMode::Host { 0 } else { flag };
        }
        clone_flags |=
            if namespaces.network == nomadd_executor::container::Network::Host { 0 } else { libc::CLONE_NEWNET };
    }
    security::join_namespaces(pidfd, clone_flags).map_err(enter_error)?;
    sys::block_signals();
    match sys::fork(None).map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "fork"))? {
        sys::Fork::Parent(child) => {
            // Close everything, so that the agent waits only for the child to execute or report a failure. `main` exits
            // without using these descriptors again.
            sys::close_from(0);
            Ok(ForkOutcome::Exited(forward_signals_until_exit(child, SignalTarget::Group)))
        }
        sys::Fork::Child => Ok(ForkOutcome::ChildFailed(run_in_child(spec, target))),
    }
}

fn run_in_child(spec: &ExecSpec, target: &ExecTarget) -> StartFailure {
    let prepare = || {
        sys::start_session();
        if spec.terminal == Terminal::Pty {
            sys::set_controlling_terminal()
                .map_err(|error| StartFailure::from_io(StartStage::Terminal, &error, "controlling terminal"))?;
        }
        program::apply_limits(&spec.command)?;
        match &target.container {
            Some(container) => privileges::switch_user(container, &spec.command)?,
            None => program::switch_user(&spec.command)?,
        }
        sys::die_with_parent().map_err(|error| StartFailure::from_io(StartStage::Fork, &error, "parent death signal"))
    };
    match prepare() {
        Err(failure) => failure,
        Ok(()) => program::execute(&spec.command, target.container.as_deref()),
    }
}
