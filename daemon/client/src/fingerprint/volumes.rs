//! Probes the static host volumes. A volume can be a directory or a single file, such as a socket.
//!
//! A path may be on an unresponsive file system, which blocks the caller indefinitely. So each probe has its own
//! detached thread, which delays neither the start nor the exit of the agent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_model::HostVolumeInfo;
use nomadd_runtime::mounts;
use rustix::io::Errno;
use tokio::sync::oneshot;

use crate::config::HostVolume;

/// How long the start or a reload waits for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 3 });
/// How often a path that is missing, unmounted or failing is probed again.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1000 });

/// The result of probing the configured volumes.
#[derive(Debug, Default)]
pub struct ProbedVolumes {
    /// The available volumes by name.
    pub available: BTreeMap<String, HostVolumeInfo>,
    /// The volumes that are missing or have not responded.
    pub pending: Vec<PendingVolume>,
}

/// A volume that is missing or whose file system has not responded.
#[derive(Debug)]
pub struct PendingVolume {
    volume: HostVolumeInfo,
    probe: oneshot::Receiver<bool>,
}

impl PendingVolume {
    /// Waits without a time limit until the volume's path exists.
    pub async fn wait_available(self) -> Option<HostVolumeInfo> {
        let Self { volume, probe } = self;
        let HostVolumeInfo { name, path, .. } = &volume;
        if !probe.await.ok()? {
            warn_missing(name, path);
            spawn_probe(path.into(), pending_until_exists).await.ok()?;
        }
        tracing::info!("host_volume {name:?}: {path} is available now");
        Some(volume)
    }
}

/// Probes the configured volumes. One that is missing is not offered to jobs until it appears. One whose file system
/// does not respond stays offered if it is in `previous`, so that its tasks keep waiting for it.
pub async fn fingerprint(
    configured: &BTreeMap<String, HostVolume>,
    previous: &BTreeMap<String, HostVolumeInfo>,
) -> ProbedVolumes {
    probe_all(configured, previous, path_exists).await
}

fn warn_missing(name: &str, path: &str) {
    tracing::warn!("host_volume {name:?}: {path} does not exist; the volume is not offered to jobs until it does");
}

/// Like `path_exists`, but `None` while the path is missing, so that probing continues until it appears.
fn pending_until_exists(path: &Path) -> Option<bool> {
    path_exists(path).filter(|exists| *exists)
}

async fn probe_all(
    configured: &BTreeMap<String, HostVolume>,
    previous: &BTreeMap<String, HostVolumeInfo>,
    path_exists: fn(&Path) -> Option<bool>,
) -> ProbedVolumes {
    // The probes run concurrently, so that several unresponsive volumes take no longer than one.
    let probes: Vec<_> =
        configured.iter().map(|(name, volume)| (name, volume, spawn_probe(volume.path.clone(), path_exists))).collect();
    let deadline = tokio::time::Instant::now() + PROBE_TIMEOUT;
    let mut volumes = ProbedVolumes::default();
    for (name, HostVolume { path, read_only }, mut probe) in probes {
        let (path_string, read_only) = (path.to_string_lossy().into_owned(), *read_only);
        let volume = HostVolumeInfo { id: String::new(), name: name.clone(), path: path_string, read_only };
        match tokio::time::timeout_at(deadline, &mut probe).await {
            Ok(Ok(true)) => {
                volumes.available.insert(name.clone(), volume);
            }
            Ok(Ok(false)) => {
                warn_missing(name, &volume.path);
                volumes.pending.push(PendingVolume { volume, probe: spawn_probe(path.clone(), pending_until_exists) });
            }
            Ok(Err(_)) => tracing::error!(
                "host_volume {name:?}: not offered, because no thread can be started to probe {}; reload the agent \
                 (SIGHUP) when the host can start threads again",
                path.display()
            ),
            Err(_) => {
                let was_offered = previous.get(name) == Some(&volume);
                tracing::error!(
                    "host_volume {name:?}: {} did not respond within {} s, check its file system; {}",
                    path.display(),
                    PROBE_TIMEOUT.as_secs(),
                    if was_offered {
                        "the volume stays offered"
                    } else {
                        "the volume is offered as soon as it responds"
                    }
                );
                if was_offered {
                    volumes.available.insert(name.clone(), volume.clone());
                }
                volumes.pending.push(PendingVolume { volume, probe });
            }
        }
    }
    volumes
}

/// Whether a path exists; `None` while its file system returns errors, as after a disk failure.
fn path_exists(path: &Path) -> Option<bool> {
    match rustix::fs::stat(path) {
        Err(Errno::IO | Errno::STALE | Errno::NOTCONN | Errno::SHUTDOWN | Errno::UCLEAN) => None,
        result => Some(result.is_ok()),
    }
}

/// Probes a path on a new thread. If the thread cannot be started, the channel closes.
fn spawn_probe(path: PathBuf, path_exists: fn(&Path) -> Option<bool>) -> oneshot::Receiver<bool> {
    let (result_tx, result_rx) = oneshot::channel();
    let check = move || probe_until_result(&path, path_exists, result_tx);
    drop(std::thread::Builder::new().name("host-volume".into()).spawn(check));
    result_rx
}

/// Probes until there is a result or the receiver is dropped. Blocking. There is no result while the path's file system
/// is not mounted, because a database would initialise itself in the empty mount point.
fn probe_until_result(
    path: &Path,
    mut path_exists: impl FnMut(&Path) -> Option<bool>,
    result_tx: oneshot::Sender<bool>,
) {
    if let Some(mount_error) = mounts::missing_mount_error(path) {
        tracing::warn!("the host_volume {} is not offered: {mount_error}", path.display());
    }
    while !result_tx.is_closed() {
        let exists = if mounts::missing_mount_error(path).is_none() { path_exists(path) } else { None };
        if let Some(exists) = exists {
            let _receiver_dropped = result_tx.send(exists);
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn volume(path: &str) -> BTreeMap<String, HostVolume> {
        BTreeMap::from([("data".to_owned(), HostVolume { path: path.into(), read_only: true })])
    }

    #[tokio::test]
    async fn a_volume_may_be_a_file_and_a_missing_one_is_offered_when_it_appears() {
        for existing_path in ["/", "/etc/passwd"] {
            let probed = fingerprint(&volume(existing_path), &BTreeMap::new()).await.available;
            assert_eq!((probed["data"].path.as_str(), probed["data"].read_only), (existing_path, true));
        }
        let dir = crate::testing::TempDir::new("volume");
        let path = dir.path().join("late");
        let mut probed = fingerprint(&volume(path.to_str().unwrap()), &BTreeMap::new()).await;
        assert!(probed.available.is_empty());
        std::fs::create_dir(&path).unwrap();
        assert_eq!(probed.pending.pop().unwrap().wait_available().await.unwrap().name, "data");
    }

    #[test]
    fn a_failing_disk_is_probed_until_it_responds_or_the_receiver_is_dropped() {
        let (result_tx, mut result_rx) = oneshot::channel();
        let mut probes = [None, None, Some(true)].into_iter();
        probe_until_result(Path::new("/"), |_| probes.next().unwrap(), result_tx);
        assert_eq!(result_rx.try_recv(), Ok(true));
        let (result_tx, result_rx) = oneshot::channel();
        let mut receiver = Some(result_rx);
        let failing = |_: &Path| {
            drop(receiver.take().expect("probed again after the receiver was dropped"));
            None
        };
        probe_until_result(Path::new("/"), failing, result_tx);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_volume_blocks_nothing_and_is_offered_when_it_responds() {
        static RESPONDING: AtomicBool = AtomicBool::new(false);
        fn slow_probe(_: &Path) -> Option<bool> {
            while !RESPONDING.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(1));
            }
            Some(true)
        }
        let configured = volume("/mnt/slow");
        let mut first = probe_all(&configured, &BTreeMap::new(), slow_probe).await;
        let (id, name, path) = (String::new(), "data".to_owned(), "/mnt/slow".to_owned());
        let expected = HostVolumeInfo { id, name, path, read_only: true };
        let previous = BTreeMap::from([("data".to_owned(), expected.clone())]);
        let reprobed = probe_all(&configured, &previous, slow_probe).await;
        let moved = probe_all(&volume("/mnt/other"), &previous, slow_probe).await;
        assert!(first.available.is_empty() && moved.available.is_empty());
        assert_eq!(reprobed.available, previous, "a volume that was offered stays offered");
        RESPONDING.store(true, Ordering::Relaxed);
        assert_eq!(first.pending.pop().unwrap().wait_available().await, Some(expected));
    }
}
