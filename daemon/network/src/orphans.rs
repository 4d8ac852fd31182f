//! Plugins that an agent had called when it was killed. They go on without it, and what one of them sets up after the next agent has
//! taken its network down stays for ever: an address, a rule that leads a port astray. Called by `networks`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use rustix::process::{Pid, Signal};

/// How often it is looked whether a plugin has ended.
const LOOK: Duration = Duration::from_millis(20);

/// The process groups of such plugins, by the network that they work on.
#[derive(Debug, Default)]
pub(crate) struct Orphans(BTreeMap<String, Vec<Pid>>);

impl Orphans {
    /// Looks through the host's processes; blocking. Plugins that this agent runs just now are found, too, and have ended when it counts.
    pub(crate) fn find(plugins: &str) -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        let mut orphans = Self::default();
        for pid in pids.filter(|pid| may_be_plugin(*pid)) {
            if let Some(id) = works_on(pid, plugins) {
                orphans.0.entry(id).or_default().push(pid);
            }
        }
        orphans
    }

    /// Waits for the end of those of a network, and kills who takes longer than a plugin may. One that is killed early may leave
    /// half a note, which no plugin takes back.
    pub(crate) async fn outwait(&self, id: &str, plugins: &str, limit: Duration) {
        for &pid in self.0.get(id).into_iter().flatten() {
            let ended = async {
                while works_on(pid, plugins).is_some_and(|found| found == id) {
                    tokio::time::sleep(LOOK).await;
                }
            };
            if tokio::time::timeout(limit, ended).await.is_err() {
                tracing::warn!(id, pid = pid.as_raw_pid(), "killing a hung CNI plugin left by a previous agent");
                let _gone = rustix::process::kill_process_group(pid, Signal::KILL);
            }
        }
    }
}

/// Whether a process is this user's, leads its group and no session, as plugins do. Only of those the environment is read: that of
/// a process which hangs in the kernel may not be had before it goes on.
fn may_be_plugin(pid: Pid) -> bool {
    let folder = format!("/proc/{}", pid.as_raw_pid());
    let stat = fs::read_to_string(format!("{folder}/stat")).unwrap_or_default();
    // Behind the name: state, parent, group, session.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_ascii_whitespace();
    let mut leads = fields.skip(2).map(|leader| leader.parse() == Ok(pid.as_raw_pid()));
    (leads.next(), leads.next()) == (Some(true), Some(false))
        && fs::metadata(folder).is_ok_and(|found| found.uid() == rustix::process::geteuid().as_raw())
}

/// The network for which a process was called as one of our plugins; none when it has ended.
fn works_on(pid: Pid, plugins: &str) -> Option<String> {
    let environment = fs::read(format!("/proc/{}/environ", pid.as_raw_pid())).ok()?;
    let value = |name: &str| environment.split(|byte| *byte == 0).find_map(|pair| pair.strip_prefix(name.as_bytes()));
    value("CNI_PATH=").filter(|path| *path == plugins.as_bytes())?;
    String::from_utf8(value("CNI_CONTAINERID=")?.to_vec()).ok()
}
