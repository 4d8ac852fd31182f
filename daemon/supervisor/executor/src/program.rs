//! The last steps before a task's or exec session's program runs: limits, user, program lookup and exec.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::container::ContainerSpec;
use crate::privileges;
use crate::process::kill;
use crate::report::{StartFailure, StartStage};
use crate::rlimit;
use crate::spec::{Command, Credentials};
use crate::sys::{self, security};

/// The search path of a container without `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Applies the limits that may need root.
pub fn apply_limits(command: &Command) -> Result<(), StartFailure> {
    // Raising the OOM score is always allowed. Lowering it needs a capability, and a failure is harmless.
    drop(set_oom_score(command.oom_score_adj));
    if let Some(path) = &command.network_namespace {
        let result = File::open(path).and_then(|file| security::join_namespaces(file, libc::CLONE_NEWNET));
        result.map_err(|error| StartFailure::from_io_at_path(StartStage::Network, &error, path))?;
    }
    if command.nice != 0 {
        rlimit::set_nice(command.nice)?;
    }
    for (resource, soft, hard) in &command.rlimits {
        rlimit::set(*resource, *soft, *hard)?;
    }
    Ok(())
}

/// Switches to the command's user and working directory.
pub fn switch_user(command: &Command) -> Result<(), StartFailure> {
    if let Some(Credentials { uid, gid, groups }) = &command.user {
        sys::set_user(*uid, *gid, groups)
            .map_err(|error| StartFailure::from_io(StartStage::User, &error, format_args!("uid {uid}, gid {gid}")))?;
    }
    std::env::set_current_dir(&command.working_directory).map_err(|error| {
        StartFailure::from_io_at_path(StartStage::WorkingDirectory, &error, &command.working_directory)
    })?;
    sys::set_umask(command.umask);
    Ok(())
}

/// Executes the program and returns only on an error. A container's program is looked up here, after the root is in
/// place.
pub fn execute(command: &Command, container: Option<&ContainerSpec>) -> StartFailure {
    let c_strings = |list: &[OsString]| -> Result<Vec<CString>, StartFailure> {
        list.iter().map(|string| c_string(string.as_bytes().to_vec())).collect()
    };
    let prepared = (|| {
        let file = match container {
            Some(container) => resolve_program(command, container)?,
            None => command.program.clone(),
        };
        let program = c_string(file.as_os_str().as_bytes().to_vec())?;
        Ok((file, program, c_strings(&command.argv)?, c_strings(&command.env)?))
    })();
    match prepared {
        Err(failure) => failure,
        Ok((file, program, argv, env)) => {
            sys::reset_signals();
            if let Err(failure) = container.map_or(Ok(()), privileges::install_seccomp_filter) {
                return failure;
            }
            let error = sys::execute(&program, &argv, &env);
            StartFailure::from_io_at_path(StartStage::Exec, &error, file)
        }
    }
}

/// Resolves a program name inside a container.
fn resolve_program(command: &Command, container: &ContainerSpec) -> Result<PathBuf, StartFailure> {
    let name = &command.program;
    let program_error =
        |errno, detail: String| StartFailure { stage: StartStage::ProgramLookup, errno, context: detail };
    let has_slash = name.as_os_str().as_bytes().contains(&b'/');
    let path_variable = command.env.iter().find_map(|variable| variable.as_bytes().strip_prefix(b"PATH="));
    let path = path_variable.filter(|path| !path.is_empty()).unwrap_or(DEFAULT_PATH.as_bytes());
    let mut candidates: Vec<PathBuf> = Vec::new();
    if name.is_absolute() {
        candidates.push(name.clone());
    } else {
        candidates.extend(container.search_dirs.iter().map(|directory| directory.join(name)));
        if has_slash {
            candidates.push(command.working_directory.join(name));
        } else {
            let directories = path.split(|byte| *byte == b':').filter(|directory| directory.starts_with(b"/"));
            candidates.extend(directories.map(|directory| Path::new(OsStr::from_bytes(directory)).join(name)));
        }
    }
    let mut first_error = None;
    for candidate in candidates {
        match fs::metadata(&candidate) {
            Ok(metadata) if metadata.is_file() && metadata.mode() & 0o111 != 0 => return Ok(candidate),
            Ok(metadata) => {
                let reason = if metadata.is_dir() { "it is a directory" } else { "it has no execute permission" };
                let message = format!("{} is not executable: {reason}", candidate.display());
                first_error = first_error.or(Some(program_error(libc::EACCES, message)));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let message = format!("{} is not executable by the task's user", candidate.display());
                first_error = first_error.or(Some(program_error(libc::EACCES, message)));
            }
            Err(_) => {}
        }
    }
    let message = if has_slash {
        format!("command {:?} not found inside the task's root", name.display().to_string())
    } else {
        let (name, path) = (name.display().to_string(), String::from_utf8_lossy(path));
        format!("command {name:?} not found inside the task's root; searched PATH={path}")
    };
    Err(first_error.unwrap_or_else(|| program_error(libc::ENOENT, message)))
}

fn c_string(bytes: Vec<u8>) -> Result<CString, StartFailure> {
    CString::new(bytes).map_err(|_| StartFailure {
        stage: StartStage::Spec,
        errno: libc::EINVAL,
        context: "the command or its environment contains a NUL byte".to_owned(),
    })
}

/// Sets this process's `oom_score_adj`.
pub fn set_oom_score(value: i32) -> io::Result<()> {
    File::options().write(true).open("/proc/self/oom_score_adj")?.write_all(value.to_string().as_bytes())
}

/// The recipient of forwarded signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalTarget {
    /// The child's process group, as from a terminal.
    Group,
    /// The child alone.
    Child,
}

/// Forwards signals to a child until it exits, and reaps its orphans. All signals must be blocked.
pub fn forward_signals_until_exit(child: i32, target: SignalTarget) -> i32 {
    loop {
        while let sys::WaitOutcome::Exited(reaped) = sys::reap() {
            if reaped.pid == child {
                return if reaped.signal > 0 { 128 + reaped.signal } else { reaped.exit_code };
            }
        }
        match sys::wait_for_signal() {
            Ok(libc::SIGCHLD) | Err(_) => {}
            // The child may not have created its process group yet.
            Ok(signal) if target == SignalTarget::Group && kill(-child, signal).is_ok() => {}
            Ok(signal) => drop(kill(child, signal)),
        }
    }
}
