//! Protects this binary from containers. Root in a container could overwrite the host's binary through `/proc/PID/exe`,
//! so a process that will enter a container re-executes itself from a read-only mount.
//!
//! This runs first in `main`, if `argv[0]` requests it.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use nomadd_executor::READ_ONLY_REEXEC_ARGV0;
use nomadd_executor::sys::mount::{self, MountScope};
use nomadd_executor::sys::security;

/// The process's `argv[0]` after it has re-executed itself.
const ARGV0_AFTER_REEXEC: &str = "nomadd-executor";
/// The variable that holds the binary's path, which `/proc/self/exe` of the read-only copy does not give.
const INSTALLED_PATH_VARIABLE: &str = "NOMADD_SEALED_FROM";

/// Re-executes this binary from a read-only mount. Returns if that is not requested or fails.
pub fn reexec_read_only() -> io::Result<()> {
    let mut arguments = env::args_os();
    if arguments.next().is_none_or(|name| name != READ_ONLY_REEXEC_ARGV0) {
        return Ok(());
    }
    let mut variable = OsString::from(format!("{INSTALLED_PATH_VARIABLE}="));
    variable.push(env::current_exe()?);
    let argv = c_strings(std::iter::once(ARGV0_AFTER_REEXEC.into()).chain(arguments))?;
    Err(execute_read_only(Path::new("/proc/self/exe"), &argv, &c_strings([variable].into_iter())?))
}

/// The path at which this binary is installed.
pub fn installed_path() -> io::Result<PathBuf> {
    env::var_os(INSTALLED_PATH_VARIABLE).map_or_else(env::current_exe, |path| Ok(path.into()))
}

/// Executes a program from a read-only clone of its mount. Returns only on an error.
pub fn execute_read_only(program: &Path, argv: &[CString], env: &[CString]) -> io::Error {
    let cloned_mount = mount::clone_tree(program, MountScope::Single);
    match cloned_mount.and_then(|cloned_mount| {
        mount::set_attributes(&cloned_mount, mount::READ_ONLY, MountScope::Single).map(|()| cloned_mount)
    }) {
        Ok(cloned_mount) => security::execute_descriptor(cloned_mount, argv, env),
        Err(error) => error,
    }
}

fn c_strings(strings: impl Iterator<Item = OsString>) -> io::Result<Vec<CString>> {
    Ok(strings.map(|string| CString::new(string.into_vec())).collect::<Result<_, _>>()?)
}
