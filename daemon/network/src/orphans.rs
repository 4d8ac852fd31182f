//! Finds CNI plugins that were still running when the previous agent was killed.
//!
//! An address or port rule that such a plugin adds after the new agent's teardown would leak permanently, so teardown
//! waits for them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use rustix::process::{Pid, Signal};

/// How often to check whether a plugin has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The process groups of orphaned plugins, by container ID.
#[derive(Debug, Default)]
pub(crate) struct OrphanedPlugins(BTreeMap<String, Vec<Pid>>);

impl OrphanedPlugins {
    /// Scans `/proc`; blocks. This agent's running plugins match too, but they have exited by the time of their
    /// teardown.
    pub(crate) fn find(cni_path: &str) -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        let mut orphans = Self::default();
        for pid in pids.filter(|pid| may_be_plugin(*pid)) {
            if let Some(id) = container_id_of(pid, cni_path) {
                orphans.0.entry(id).or_default().push(pid);
            }
        }
        orphans
    }

    /// Waits for a network's orphaned plugins to exit, and kills those that exceed the plugin timeout. Killing one
    /// earlier could leave a half-written address lease that no plugin removes.
    pub(crate) async fn wait_or_kill(&self, id: &str, cni_path: &str, timeout: Duration) {
        for &pid in self.0.get(id).into_iter().flatten() {
            let exited = async {
                while container_id_of(pid, cni_path).is_some_and(|found| found == id) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            if tokio::time::timeout(timeout, exited).await.is_err() {
                tracing::warn!(id, pid = pid.as_raw_pid(), "killing a hung CNI plugin left by a previous agent");
                let _ignored = rustix::process::kill_process_group(pid, Signal::KILL);
            }
        }
    }
}

/// Whether a process belongs to this user and leads a process group but no session, as plugins do. This filter comes
/// first because reading the environment of a process that hangs in the kernel can block.
fn may_be_plugin(pid: Pid) -> bool {
    let directory = format!("/proc/{}", pid.as_raw_pid());
    let stat = fs::read_to_string(format!("{directory}/stat")).unwrap_or_default();
    // The fields after the name are state, parent, process group and session.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_ascii_whitespace();
    let mut is_leader = fields.skip(2).map(|leader_pid| leader_pid.parse() == Ok(pid.as_raw_pid()));
    (is_leader.next(), is_leader.next()) == (Some(true), Some(false))
        && fs::metadata(directory).is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw())
}

/// The container ID of a running process that was started as one of our plugins.
fn container_id_of(pid: Pid, cni_path: &str) -> Option<String> {
    let environment = fs::read(format!("/proc/{}/environ", pid.as_raw_pid())).ok()?;
    let env_var = |name: &str| environment.split(|byte| *byte == 0).find_map(|pair| pair.strip_prefix(name.as_bytes()));
    env_var("CNI_PATH=").filter(|path| *path == cni_path.as_bytes())?;
    String::from_utf8(env_var("CNI_CONTAINERID=")?.to_vec()).ok()
}
