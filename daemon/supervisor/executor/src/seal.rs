//! Keeps a container from this program's file. A container's root that gets hold of `/proc/self/exe` of a process of ours
//! could write to the host's binary by it. So what will be in a container runs from a copy of the binary's mount that can
//! only be read: the kernel refuses the write whatever the container may do.
//!
//! First thing in `main`, for processes that are started under the name that asks for it.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use nomadd_executor::SEALED_NAME;
use nomadd_executor::sys::mount::{self, Extent};
use nomadd_executor::sys::security;

/// What this process is called afterwards.
const NAME: &str = "nomadd-executor";
/// The variable that holds the binary's path, which `/proc/self/exe` of the read-only copy does not give.
const PATH_VARIABLE: &str = "NOMADD_SEALED_FROM";

/// Becomes the same program from a read-only mount; returns where that is not asked for, or not possible.
pub fn seal() -> io::Result<()> {
    let mut arguments = env::args_os();
    if arguments.next().is_none_or(|name| name != SEALED_NAME) {
        return Ok(());
    }
    let mut variable = OsString::from(format!("{PATH_VARIABLE}="));
    variable.push(env::current_exe()?);
    let argv = c_strings(std::iter::once(NAME.into()).chain(arguments))?;
    Err(execute_read_only(Path::new("/proc/self/exe"), &argv, &c_strings([variable].into_iter())?))
}

/// The path at which this binary is installed.
pub fn own_path() -> io::Result<PathBuf> {
    env::var_os(PATH_VARIABLE).map_or_else(env::current_exe, |path| Ok(path.into()))
}

/// Becomes a program, from a read-only copy of its mount; returns only an error.
pub fn execute_read_only(program: &Path, argv: &[CString], env: &[CString]) -> io::Error {
    let copy = mount::copy_path(program, Extent::One);
    match copy.and_then(|copy| mount::set(&copy, mount::READ_ONLY, Extent::One).map(|()| copy)) {
        Ok(copy) => security::execute_descriptor(copy, argv, env),
        Err(error) => error,
    }
}

fn c_strings(strings: impl Iterator<Item = OsString>) -> io::Result<Vec<CString>> {
    Ok(strings.map(|string| CString::new(string.into_vec())).collect::<Result<_, _>>()?)
}
