//! The last steps of a process that becomes a task's program or an exec session's: limits, user, lookup, exec.

use std::ffi::{CString, OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::container::ContainerSpec;
use crate::privileges;
use crate::process::kill;
use crate::report::{Failed, Stage};
use crate::rlimit;
use crate::spec::{Command, Credentials};
use crate::sys::{self, security};

/// Where a container without a `PATH` looks.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What only root may do for the program.
pub fn limit(command: &Command) -> Result<(), Failed> {
    // Raising is always allowed; lowering needs a capability the task may not need.
    drop(set_oom_score(command.oom_score_adj));
    if let Some(path) = &command.network {
        let joined = File::open(path).and_then(|file| security::join(file, libc::CLONE_NEWNET));
        joined.map_err(|error| Failed::path(Stage::Network, &error, path))?;
    }
    if command.nice != 0 {
        rlimit::set_nice(command.nice)?;
    }
    for (number, soft, hard) in &command.rlimits {
        rlimit::set(*number, *soft, *hard)?;
    }
    Ok(())
}

/// Becomes the command's user, in its directory.
pub fn switch_user(command: &Command) -> Result<(), Failed> {
    if let Some(Credentials { uid, gid, groups }) = &command.user {
        sys::set_user(*uid, *gid, groups)
            .map_err(|error| Failed::system(Stage::User, &error, format_args!("uid {uid}, gid {gid}")))?;
    }
    std::env::set_current_dir(&command.working_directory)
        .map_err(|error| Failed::path(Stage::WorkingDirectory, &error, &command.working_directory))?;
    sys::set_umask(command.umask);
    Ok(())
}

/// Becomes the program; returns only why it could not. In a container its file is looked for here, where the root is there.
pub fn execute(command: &Command, container: Option<&ContainerSpec>) -> Failed {
    let strings = |list: &[OsString]| -> Result<Vec<CString>, Failed> {
        list.iter().map(|string| c_string(string.as_bytes().to_vec())).collect()
    };
    let prepared = (|| {
        let file = match container {
            Some(container) => find(command, container)?,
            None => command.program.clone(),
        };
        let program = c_string(file.as_os_str().as_bytes().to_vec())?;
        Ok((file, program, strings(&command.argv)?, strings(&command.env)?))
    })();
    match prepared {
        Err(failed) => failed,
        Ok((file, program, argv, env)) => {
            sys::reset_signals();
            if let Err(failed) = container.map_or(Ok(()), privileges::restrict) {
                return failed;
            }
            let error = sys::execute(&program, &argv, &env);
            Failed::path(Stage::Exec, &error, file)
        }
    }
}

/// The file that a program's name means in a container.
fn find(command: &Command, container: &ContainerSpec) -> Result<PathBuf, Failed> {
    let name = &command.program;
    let no_program = |errno, what: String| Failed { stage: Stage::Program, errno, what };
    let slashes = name.as_os_str().as_bytes().contains(&b'/');
    let variable = command.env.iter().find_map(|variable| variable.as_bytes().strip_prefix(b"PATH="));
    let path = variable.filter(|path| !path.is_empty()).unwrap_or(DEFAULT_PATH.as_bytes());
    let mut places: Vec<PathBuf> = Vec::new();
    if name.is_absolute() {
        places.push(name.clone());
    } else {
        places.extend(container.search.iter().map(|directory| directory.join(name)));
        if slashes {
            places.push(command.working_directory.join(name));
        } else {
            let directories = path.split(|byte| *byte == b':').filter(|directory| directory.starts_with(b"/"));
            places.extend(directories.map(|directory| Path::new(OsStr::from_bytes(directory)).join(name)));
        }
    }
    let mut unusable = None;
    for place in places {
        match fs::metadata(&place) {
            Ok(found) if found.is_file() && found.mode() & 0o111 != 0 => return Ok(place),
            Ok(found) => {
                let why = if found.is_dir() { "it is a directory" } else { "it has no execute permission" };
                let text = format!("{} is not executable: {why}", place.display());
                unusable = unusable.or(Some(no_program(libc::EACCES, text)));
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let text = format!("{} is not executable by the task's user", place.display());
                unusable = unusable.or(Some(no_program(libc::EACCES, text)));
            }
            Err(_) => {}
        }
    }
    let text = if slashes {
        format!("command {:?} not found inside the task's root", name.display().to_string())
    } else {
        let (name, path) = (name.display().to_string(), String::from_utf8_lossy(path));
        format!("command {name:?} not found inside the task's root; searched PATH={path}")
    };
    Err(unusable.unwrap_or_else(|| no_program(libc::ENOENT, text)))
}

fn c_string(bytes: Vec<u8>) -> Result<CString, Failed> {
    CString::new(bytes).map_err(|_| Failed {
        stage: Stage::Spec,
        errno: libc::EINVAL,
        what: "the command or its environment contains a NUL byte".to_owned(),
    })
}

/// Sets how soon the kernel kills this process when memory runs out.
pub fn set_oom_score(value: i32) -> io::Result<()> {
    File::options().write(true).open("/proc/self/oom_score_adj")?.write_all(value.to_string().as_bytes())
}

/// Whom a signal is passed on to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignalTarget {
    /// The child's process group, as from a terminal.
    Group,
    /// The child alone.
    Child,
}

/// Waits for a child, passing on every signal; also reaps what the child leaves. All signals are blocked.
pub fn forward_signals_until_exit(child: i32, reach: SignalTarget) -> i32 {
    loop {
        while let sys::Children::Ended(ended) = sys::reap() {
            if ended.pid == child {
                return if ended.signal > 0 { 128 + ended.signal } else { ended.exit_code };
            }
        }
        match sys::wait_for_signal() {
            Ok(libc::SIGCHLD) | Err(_) => {}
            // It may have made no group yet.
            Ok(signal) if reach == SignalTarget::Group && kill(-child, signal).is_ok() => {}
            Ok(signal) => drop(kill(child, signal)),
        }
    }
}
