//! The folders of the host that jobs may mount; a single file will do, such as the socket of another program.
//!
//! One may lie on a file system that does not answer, which holds up whoever looks at it for as long. So each look has a
//! thread of its own, for which nobody waits too long, not even the end of the agent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_model::HostVolumeInfo;
use nomadd_runtime::mounts;
use rustix::io::Errno;
use tokio::sync::oneshot;

use crate::config::HostVolume;

/// How long a file system may take to say whether a folder is there.
const PATIENCE: Duration = Duration::from_secs(if cfg!(test) { 60 } else { 3 });
/// How often it is looked whether a file system is mounted at last, or its disk well again.
const LOOK: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 1000 });

/// What a node offers of the volumes in its configuration.
#[derive(Debug, Default)]
pub struct Volumes {
    /// What jobs may have, by name.
    pub offered: BTreeMap<String, HostVolumeInfo>,
    /// Those whose file systems have not answered yet.
    pub silent: Vec<Silent>,
}

/// A volume whose file system has not answered yet.
#[derive(Debug)]
pub struct Silent {
    volume: HostVolumeInfo,
    answer: oneshot::Receiver<bool>,
}

impl Silent {
    /// Waits without a time limit until the volume's path exists.
    pub async fn answered(self) -> Option<HostVolumeInfo> {
        let Self { volume, answer } = self;
        let HostVolumeInfo { name, path, .. } = &volume;
        if !answer.await.ok()? {
            warn_missing(name, path);
            look(path.into(), once_it_exists).await.ok()?;
        }
        tracing::info!("host_volume {name:?}: {path} is available now");
        Some(volume)
    }
}

/// Probes the configured volumes. One that is missing is not offered until it appears. One whose file system does not respond
/// stays offered if it was `before`, so that its tasks wait for it as they did.
pub async fn fingerprint(
    configured: &BTreeMap<String, HostVolume>,
    before: &BTreeMap<String, HostVolumeInfo>,
) -> Volumes {
    look_at_all(configured, before, is_there).await
}

fn warn_missing(name: &str, path: &str) {
    tracing::warn!("host_volume {name:?}: {path} does not exist; the volume is not offered to jobs until it does");
}

/// A probe that has no answer while the path is missing.
fn once_it_exists(path: &Path) -> Option<bool> {
    is_there(path).filter(|exists| *exists)
}

async fn look_at_all(
    configured: &BTreeMap<String, HostVolume>,
    before: &BTreeMap<String, HostVolumeInfo>,
    is_there: fn(&Path) -> Option<bool>,
) -> Volumes {
    // All at a time: many that do not answer take no longer than one.
    let looks: Vec<_> =
        configured.iter().map(|(name, volume)| (name, volume, look(volume.path.clone(), is_there))).collect();
    let patience = tokio::time::Instant::now() + PATIENCE;
    let mut volumes = Volumes::default();
    for (name, HostVolume { path, read_only }, mut answer) in looks {
        let (text, read_only) = (path.to_string_lossy().into_owned(), *read_only);
        let volume = HostVolumeInfo { id: String::new(), name: name.clone(), path: text, read_only };
        match tokio::time::timeout_at(patience, &mut answer).await {
            Ok(Ok(true)) => {
                volumes.offered.insert(name.clone(), volume);
            }
            Ok(Ok(false)) => {
                warn_missing(name, &volume.path);
                volumes.silent.push(Silent { volume, answer: look(path.clone(), once_it_exists) });
            }
            Ok(Err(_)) => tracing::error!(
                "host_volume {name:?}: jobs cannot have it, for no thread can be started to look at {}; reload the agent \
                 (SIGHUP) when the host has room for one",
                path.display()
            ),
            Err(_) => {
                let was_offered = before.get(name) == Some(&volume);
                tracing::error!(
                    "host_volume {name:?}: {} has not answered within {} s, see to its file system; {}",
                    path.display(),
                    PATIENCE.as_secs(),
                    if was_offered { "jobs keep it" } else { "jobs can have it as soon as it answers" }
                );
                if was_offered {
                    volumes.offered.insert(name.clone(), volume.clone());
                }
                volumes.silent.push(Silent { volume, answer });
            }
        }
    }
    volumes
}

/// Whether something is there; `None` while its file system only fails, as after an error of its disk.
fn is_there(path: &Path) -> Option<bool> {
    match rustix::fs::stat(path) {
        Err(Errno::IO | Errno::STALE | Errno::NOTCONN | Errno::SHUTDOWN | Errno::UCLEAN) => None,
        found => Some(found.is_ok()),
    }
}

/// Looks at a folder. Without a thread there is no answer.
fn look(path: PathBuf, is_there: fn(&Path) -> Option<bool>) -> oneshot::Receiver<bool> {
    let (answer, answered) = oneshot::channel();
    let look = move || answer_when_known(&path, is_there, answer);
    drop(std::thread::Builder::new().name("host-volume".into()).spawn(look));
    answered
}

/// Looks until it is known whether a folder is there, or nobody waits for that any more. Blocks. There is no answer as
/// long as its file system is not mounted: a database would begin anew in the empty folder.
fn answer_when_known(path: &Path, mut is_there: impl FnMut(&Path) -> Option<bool>, answer: oneshot::Sender<bool>) {
    if let Some(missing) = mounts::missing(path) {
        tracing::warn!("tasks cannot have the host_volume {}: {missing}", path.display());
    }
    while !answer.is_closed() {
        let found = if mounts::missing(path).is_none() { is_there(path) } else { None };
        if let Some(found) = found {
            let _unless_late = answer.send(found);
            return;
        }
        std::thread::sleep(LOOK);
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
        for place in ["/", "/etc/passwd"] {
            let found = fingerprint(&volume(place), &BTreeMap::new()).await.offered;
            assert_eq!((found["data"].path.as_str(), found["data"].read_only), (place, true));
        }
        let dir = crate::testing::TempDir::new("volume");
        let path = dir.path().join("late");
        let mut found = fingerprint(&volume(path.to_str().unwrap()), &BTreeMap::new()).await;
        assert!(found.offered.is_empty());
        std::fs::create_dir(&path).unwrap();
        assert_eq!(found.silent.pop().unwrap().answered().await.unwrap().name, "data");
    }

    #[test]
    fn a_disk_that_gives_errors_is_asked_until_it_answers_or_nobody_waits_any_more() {
        let (answer, mut answered) = oneshot::channel();
        let mut looks = [None, None, Some(true)].into_iter();
        answer_when_known(Path::new("/"), |_| looks.next().unwrap(), answer);
        assert_eq!(answered.try_recv(), Ok(true));
        let (answer, answered) = oneshot::channel();
        let mut waiting = Some(answered);
        let failing = |_: &Path| {
            drop(waiting.take().expect("it is looked though nobody waits"));
            None
        };
        answer_when_known(Path::new("/"), failing, answer);
    }

    #[tokio::test(start_paused = true)]
    async fn a_volume_that_does_not_answer_holds_up_nobody_and_is_offered_when_it_does() {
        static ANSWERS: AtomicBool = AtomicBool::new(false);
        fn late(_: &Path) -> Option<bool> {
            while !ANSWERS.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(1));
            }
            Some(true)
        }
        let configured = volume("/mnt/slow");
        let mut first = look_at_all(&configured, &BTreeMap::new(), late).await;
        let (id, name, path) = (String::new(), "data".to_owned(), "/mnt/slow".to_owned());
        let expected = HostVolumeInfo { id, name, path, read_only: true };
        let before = BTreeMap::from([("data".to_owned(), expected.clone())]);
        let again = look_at_all(&configured, &before, late).await;
        let moved = look_at_all(&volume("/mnt/other"), &before, late).await;
        assert!(first.offered.is_empty() && moved.offered.is_empty());
        assert_eq!(again.offered, before, "what jobs have they keep");
        ANSWERS.store(true, Ordering::Relaxed);
        assert_eq!(first.silent.pop().unwrap().answered().await, Some(expected));
    }
}
