//! A lab is a set of isolated test hosts: network, PID, mount and UTS namespaces with a directory each, on a bridge
//! that only the test sees. Agents run on them with the ports and paths of real hosts; tests cut links, drop packets
//! and power hosts off.
//!
//! The test's thread runs in the bridge's network namespace, so nothing is added to the machine's network. A host is a
//! shell that is PID 1 of its namespace and reads commands from a pipe. However the test ends, the pipe closes, the
//! shell exits, and the kernel removes the host's processes, mounts and links. The next test removes directories and
//! cgroups that a killed test left behind. Needs root, iproute2, util-linux and nftables (`make deps`).

mod ground_truth;
mod host;
mod lab_cluster;
mod systemd_host;
mod writer;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use tempfile::TempDir;

pub use ground_truth::{TaskStartLog, running_allocations};
pub use host::Host;
pub use lab_cluster::{CLIENT_CONFIG, LabCluster, server_config};
pub use systemd_host::SystemdHost;
pub use writer::BackgroundWriter;

/// The prefix of all lab directories; the PID of the test process follows it.
const DIR_PREFIX: &str = "nomadd-hosts-";

/// The bridge and the state that all hosts share.
pub struct Lab {
    directory: TempDir,
    last_host_number: Mutex<u8>,
    /// Names of hosts that were ever disconnected.
    disconnected: Mutex<BTreeSet<String>>,
}

/// Runs a test in its own network namespace, with a bridge for its hosts.
///
/// # Panics
/// If the test panics, or the machine does not allow namespaces.
pub fn with_lab<F: Future<Output = ()>>(test: impl FnOnce(Lab) -> F + Send + 'static) {
    let outcome = std::thread::spawn(move || {
        // The namespace is the thread's; all threads and processes that it starts inherit it.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
            .expect("lab tests create network namespaces: run them as root");
        let lab = Lab::new();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(test(lab));
    })
    .join();
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}

impl Lab {
    fn new() -> Self {
        remove_leftovers();
        let prefix = format!("{DIR_PREFIX}{}-", std::process::id());
        let directory = tempfile::Builder::new().prefix(&prefix).tempdir().expect("a temporary directory");
        for subdirectory in ["shared", "bin"] {
            std::fs::create_dir(directory.path().join(subdirectory)).expect("a directory of the lab");
        }
        ip("link set lo up");
        ip("link add br0 type bridge");
        ip("addr add 10.77.0.254/24 dev br0");
        ip("link set br0 up");
        Self { directory, last_host_number: Mutex::default(), disconnected: Mutex::default() }
    }

    /// Boots a host with the next address.
    pub fn add_host(&self, name: &str) -> Host {
        Host::boot(self.directory.path(), name, self.next_host_number())
    }
    fn next_host_number(&self) -> u8 {
        let mut last = self.last_host_number.lock().expect("the lock is not poisoned");
        *last += 1;
        *last
    }
    fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A directory that every host sees as `/tmp/shared`.
    pub fn shared_dir(&self) -> PathBuf {
        self.directory.path().join("shared")
    }
    /// Identifies this lab in the environment of tasks.
    pub fn id(&self) -> String {
        self.directory.path().file_name().expect("the directory has a name").to_string_lossy().into_owned()
    }
    /// Disconnects or reconnects a host at the bridge; its own interface keeps its address.
    pub fn set_link_up(&self, host: &Host, up: bool) {
        if !up {
            self.disconnected.lock().expect("the lock is not poisoned").insert(host.name().to_owned());
        }
        ip(&format!("link set v{} {}", host.number(), if up { "up" } else { "down" }));
    }
    /// Whether the host was ever disconnected, in which case the servers may have missed its reports.
    fn was_disconnected(&self, host: &str) -> bool {
        self.disconnected.lock().expect("the lock is not poisoned").contains(host)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        remove_allocation_cgroups(&self.shared_dir());
    }
}

/// Runs `ip` in the bridge's namespace.
fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().expect("ip runs: install iproute2");
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Removes the directories and cgroups of killed tests. Their processes and links are already gone.
fn remove_leftovers() {
    let entries = std::fs::read_dir(std::env::temp_dir()).expect("a temporary directory").flatten();
    for path in entries.map(|entry| entry.path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(DIR_PREFIX) else { continue };
        let pid = rest.split('-').next().and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            remove_allocation_cgroups(&path.join("shared"));
            remove_cgroups_with_prefix(&name);
            let _ignored = std::fs::remove_dir_all(&path);
        }
    }
}

/// Removes the cgroups of started allocations, which powered-off hosts leave behind empty.
fn remove_allocation_cgroups(shared_dir: &Path) {
    let start_log = TaskStartLog::read(shared_dir);
    let Ok(hierarchies) = std::fs::read_dir("/sys/fs/cgroup") else { return };
    for slice_dir in hierarchies.flatten().map(|entry| entry.path().join("nomad.slice")) {
        for entry in std::fs::read_dir(slice_dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if start_log.ids().any(|id| name.starts_with(id)) {
                let _ignored = std::fs::remove_dir(entry.path());
            }
        }
    }
}

/// Removes the cgroups with this prefix: those of a systemd host or a whole lab. Their processes have exited or are
/// exiting.
fn remove_cgroups_with_prefix(prefix: &str) {
    let Ok(entries) = std::fs::read_dir("/sys/fs/cgroup") else { return };
    let roots = entries.flatten().map(|entry| entry.path()).chain([PathBuf::from("/sys/fs/cgroup")]);
    for root in roots {
        for entry in std::fs::read_dir(&root).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                remove_cgroup_tree(&entry.path());
            }
        }
    }
}

/// Removes a cgroup and its descendants once their last processes have exited.
fn remove_cgroup_tree(cgroup: &Path) {
    let children = std::fs::read_dir(cgroup).into_iter().flatten().flatten().map(|entry| entry.path());
    children.filter(|path| path.is_dir() && !path.is_symlink()).for_each(|path| remove_cgroup_tree(&path));
    for _ in 0..200 {
        match std::fs::remove_dir(cgroup) {
            Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => {
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            _ => return,
        }
    }
}
