//! `nomadd-executor netns PATH`: makes a network namespace whose loopback device is up and leaves it mounted at a new file.
//!
//! The daemon has threads and must never change its own namespaces. This process ends at once: the mount holds the namespace.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::sys::{mount, security};

/// The word after which the path stands.
pub const ARGUMENT: &str = "netns";

/// What every private network namespace lets its users do, as Docker's do: all ports are theirs, and they may ping.
const DEFAULT_SYSCTLS: [(&str, &str); 2] = [("ip_unprivileged_port_start", "0"), ("ping_group_range", "0 2147483647")];

/// Gives the users of this process's network namespace, a new one, these freedoms, except where `is_set` says that the job
/// has a value for the sysctl. A kernel may not know one, and a host that is a container itself may not be able to write it:
/// there it stays root's right.
pub fn set_default_sysctls(proc: &Path, is_set: impl Fn(&str) -> bool) {
    for (name, value) in DEFAULT_SYSCTLS.into_iter().filter(|(name, _)| !is_set(&format!("net.ipv4.{name}"))) {
        drop(fs::write(proc.join("sys/net/ipv4").join(name), value));
    }
}

/// Makes it; the step that failed, in words.
pub fn make(path: &Path) -> Result<(), String> {
    let step = |what: &'static str| move |error: io::Error| format!("{what}: {error}");
    let target = CString::new(path.as_os_str().as_bytes()).map_err(|_| "the path contains a NUL byte".to_owned())?;
    security::unshare(libc::CLONE_NEWNET).map_err(step("unshare"))?;
    security::loopback_up().map_err(step("bring up the loopback interface"))?;
    set_default_sysctls(Path::new("/proc"), |_| false);
    File::options().write(true).create_new(true).open(path).map_err(step("create the file"))?;
    let mounted = mount::bind(c"/proc/self/ns/net", &target).map_err(step("mount"));
    if mounted.is_err() {
        drop(fs::remove_file(path));
    }
    mounted
}
