//! Resolves a command name to a file, for `raw_exec` and exec sessions.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// The search path of a task without `PATH`.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// An error in resolving a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// The command is empty.
    #[error("the command is empty")]
    Empty,
    /// The file does not exist.
    #[error("command {command:?} not found: no file {}", path.display())]
    NoFile {
        /// The command.
        command: String,
        /// The path that was checked.
        path: PathBuf,
    },
    /// The command is in no directory of `PATH`.
    #[error("command {command:?} not found; searched PATH={searched}")]
    NotInPath {
        /// The command.
        command: String,
        /// The `PATH` that was searched.
        searched: String,
    },
    /// The lookup in a container failed with this message.
    #[error("{0}")]
    InContainer(String),
    /// The file exists but is not executable.
    #[error("{} is not executable: {reason}", path.display())]
    NotExecutable {
        /// The file.
        path: PathBuf,
        /// The reason: it is a directory, or its mode forbids execution.
        reason: &'static str,
    },
}

/// Resolves a command to a file. An absolute path is used as is, and a relative path is resolved against
/// `preferred_directories` and then `working_directory`. A name without a slash is searched in `preferred_directories`
/// and then in `search_path` (`a:b:c`).
pub fn find(
    command: &str,
    working_directory: &Path,
    preferred_directories: &[&Path],
    search_path: Option<&str>,
) -> Result<PathBuf, ProgramError> {
    if command.is_empty() {
        return Err(ProgramError::Empty);
    }
    if command.contains('/') {
        let bases = preferred_directories.iter().filter(|_| !command.starts_with('/'));
        let found = bases.map(|base| base.join(command)).find(|path| check_executable(path).is_none());
        let path = found.unwrap_or_else(|| working_directory.join(command));
        return match check_executable(&path) {
            None => Ok(path),
            Some(ExecutableProblem::Missing) => Err(ProgramError::NoFile { command: command.to_owned(), path }),
            Some(ExecutableProblem::NotExecutable(reason)) => Err(ProgramError::NotExecutable { path, reason }),
        };
    }
    let searched = search_path.filter(|path| !path.is_empty()).unwrap_or(DEFAULT_PATH);
    let mut first_error = None;
    let search_directories = preferred_directories.iter().map(|path| path.to_path_buf());
    let search_directories =
        search_directories.chain(searched.split(':').filter(|part| part.starts_with('/')).map(PathBuf::from));
    for path in search_directories.map(|directory| directory.join(command)) {
        match check_executable(&path) {
            None => return Ok(path),
            Some(ExecutableProblem::Missing) => {}
            Some(ExecutableProblem::NotExecutable(reason)) => {
                first_error = first_error.or(Some(ProgramError::NotExecutable { path, reason }))
            }
        }
    }
    let not_in_path = || ProgramError::NotInPath { command: command.to_owned(), searched: searched.to_owned() };
    Err(first_error.unwrap_or_else(not_in_path))
}

/// Makes a command inside the allocation executable, as Nomad does, because a downloaded artifact has no execute bit.
///
/// The command is relative to `local` or the task directory, or absolute on the host or in the task's root. A task can
/// write to these directories, so symlinks are not followed and hard-linked files are left alone. If nothing is
/// changed, the later lookup reports why the command cannot run.
pub fn make_executable(command: &Path, task_directory: &Path) {
    let Some((alloc_directory, task_name)) = task_directory.parent().zip(task_directory.file_name().map(Path::new))
    else {
        return;
    };
    let candidates = match (command.strip_prefix(alloc_directory), command.strip_prefix("/")) {
        (Ok(relative), _) => vec![relative.to_owned()],
        (_, Ok(relative)) if relative.starts_with("alloc") => vec![relative.to_owned()],
        (_, Ok(relative)) => vec![task_name.join(relative)],
        _ => vec![task_name.join("local").join(command), task_name.join(command)],
    };
    let add_execute_bits = |path: &PathBuf| -> io::Result<()> {
        let beneath = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(beneath);
        let file = File::from(openat2(File::open(alloc_directory)?, path, how)?);
        let metadata = file.metadata()?;
        if !metadata.is_file() || metadata.nlink() > 1 || metadata.mode() & 0o111 != 0 {
            return Ok(());
        }
        // Add execute permission wherever there is read permission. fchmod does not accept an `O_PATH` descriptor.
        let mode = metadata.mode() & 0o666 | (metadata.mode() & 0o444) >> 2;
        fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), Permissions::from_mode(mode))
    };
    let _found = candidates.iter().any(|path| add_execute_bits(path).is_ok());
}

enum ExecutableProblem {
    Missing,
    NotExecutable(&'static str),
}

fn check_executable(path: &Path) -> Option<ExecutableProblem> {
    match fs::metadata(path) {
        Err(_) => Some(ExecutableProblem::Missing),
        Ok(metadata) if metadata.is_dir() => Some(ExecutableProblem::NotExecutable("it is a directory")),
        Ok(metadata) if metadata.permissions().mode() & 0o111 == 0 => {
            Some(ExecutableProblem::NotExecutable("it has no execute permission"))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_absolute_relative_and_searched_commands() {
        let root = Path::new("/");
        assert_eq!(find("/bin/sh", root, &[], None), Ok("/bin/sh".into()));
        assert_eq!(find("bin/sh", root, &[], None), Ok("/bin/sh".into()));
        assert_eq!(find("bin/sh", Path::new("/etc"), &[root], None), Ok("/bin/sh".into()));
        assert_eq!(find("sh", root, &[], Some("/nowhere:/bin")), Ok("/bin/sh".into()));
        assert_eq!(find("sh", root, &[Path::new("/bin")], Some("/usr/bin")), Ok("/bin/sh".into()));
    }

    #[test]
    fn only_files_inside_the_allocation_are_made_executable() {
        let temp_dir = std::env::temp_dir().join(format!("nomadd-executable-{}", std::process::id()));
        let task = temp_dir.join("allocation/web");
        let (script, outside) = (task.join("local/app.sh"), temp_dir.join("outside"));
        fs::create_dir_all(task.join("local")).unwrap();
        let mode_after = |command: &Path, file: &Path| {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, Permissions::from_mode(0o640)).unwrap();
            make_executable(command, &task);
            fs::metadata(file).unwrap().mode() & 0o7777
        };
        for command in ["app.sh", "local/app.sh", "/local/app.sh", script.to_str().unwrap()] {
            assert_eq!(mode_after(Path::new(command), &script), 0o750, "{command}");
        }
        std::os::unix::fs::symlink(&outside, task.join("link")).unwrap();
        for command in ["link", "../../outside", outside.to_str().unwrap()] {
            assert_eq!(mode_after(Path::new(command), &outside), 0o640, "{command}");
        }
        fs::hard_link(&outside, task.join("second")).unwrap();
        assert_eq!(mode_after(Path::new("second"), &outside), 0o640);
        fs::remove_dir_all(temp_dir).unwrap();
    }

    #[test]
    fn a_missing_or_non_executable_command_is_reported_with_its_path() {
        let error_text = |command| find(command, Path::new("/"), &[], Some("/nowhere")).unwrap_err().to_string();
        assert_eq!(error_text("/no/such"), "command \"/no/such\" not found: no file /no/such");
        assert_eq!(error_text("nosuch"), "command \"nosuch\" not found; searched PATH=/nowhere");
        assert_eq!(error_text("/etc"), "/etc is not executable: it is a directory");
        assert_eq!(error_text("/etc/passwd"), "/etc/passwd is not executable: it has no execute permission");
        assert_eq!(error_text(""), "the command is empty");
    }
}
