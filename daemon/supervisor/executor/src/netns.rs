//! `nomadd-executor netns PATH`: creates a network namespace with loopback up and bind-mounts it at a new file.
//!
//! The agent is multi-threaded and must never change its own namespaces. This process exits at once, and the mount
//! keeps the namespace alive.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::sys::{mount, security};

/// The subcommand's name.
pub const ARGUMENT: &str = "netns";

/// Sysctls for every private network namespace. As in Docker, any user may bind any port and ping.
const DEFAULT_SYSCTLS: [(&str, &str); 2] = [("ip_unprivileged_port_start", "0"), ("ping_group_range", "0 2147483647")];

/// Applies the default sysctls to this process's new network namespace, except those for which `is_set` reports a value
/// from the job. Errors are ignored, because a kernel may lack a sysctl and a containerized host may not allow the
/// write.
pub fn set_default_sysctls(proc: &Path, is_set: impl Fn(&str) -> bool) {
    for (name, value) in DEFAULT_SYSCTLS.into_iter().filter(|(name, _)| !is_set(&format!("net.ipv4.{name}"))) {
        drop(fs::write(proc.join("sys/net/ipv4").join(name), value));
    }
}

/// Creates the namespace. The error names the failed step.
pub fn create(path: &Path) -> Result<(), String> {
    let step_error = |name: &'static str| move |error: io::Error| format!("{name}: {error}");
    let target = CString::new(path.as_os_str().as_bytes()).map_err(|_| "the path contains a NUL byte".to_owned())?;
    security::unshare(libc::CLONE_NEWNET).map_err(step_error("unshare"))?;
    security::loopback_up().map_err(step_error("bring up the loopback interface"))?;
    set_default_sysctls(Path::new("/proc"), |_| false);
    File::options().write(true).create_new(true).open(path).map_err(step_error("create the file"))?;
    let result = mount::bind(c"/proc/self/ns/net", &target).map_err(step_error("mount"));
    if result.is_err() {
        drop(fs::remove_file(path));
    }
    result
}
