//! The node's local state on disk: per allocation what servers assigned and how far it is, each a small file that is
//! replaced whole. A process that is killed at any instant leaves one of the two states behind.
//!
//! No fsync for these: what a power loss takes from here ran on the host that lost power, and servers know what they
//! assigned and what became of it. So after a boot nothing begins before one of them has spoken. Metadata that operators set is
//! known here only, and is synced.
//! Blocking; called on the pool.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nomadd_fs::{Durability, write_atomic};
use nomadd_model::{AllocationId, Duration, Job, Text, noun};
use nomadd_rpc::AssignedAllocation;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::allocation::machine::StoredProgress;

/// The first byte of every file.
const FORMAT: u8 = 1;
const ASSIGNED: &str = "allocation";
const PROGRESS: &str = "progress";
const METADATA: &str = "metadata";
const HOOKS: &str = "hooks";
const BOOT: &str = "boot";
const CONTACT: &str = "contact";

noun! {
    /// When a server last answered.
    pub struct StoredContact {
        pub boot: String = "Boot",
        /// Since that boot of the host.
        pub heard: Duration = "Heard",
    }
}

/// What operators changed of the node's metadata: a value, or `None` for a key of the configuration that is removed.
pub type Changes = BTreeMap<Text, Option<Text>>;

/// Identifies the state of one hook.
#[derive(Clone, Debug)]
pub struct HookKey {
    /// The allocation.
    pub allocation: AllocationId,
    /// The task, or `None` for a hook of the allocation.
    pub task: Option<Text>,
    /// The hook's name.
    pub hook: &'static str,
}

/// The local state; a clone is the same.
#[derive(Clone, Debug)]
pub struct Store {
    root: PathBuf,
    own: PathBuf,
}

/// Why the local state cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The system refuses.
    #[error("cannot {what} {}", path.display())]
    System {
        /// What was tried.
        what: &'static str,
        /// With what.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// Written by a later release.
    #[error(
        "{} has format {found}; this release knows format {FORMAT}: start a newer release or use another state directory",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its first byte.
        found: u8,
    },
    /// The agent is exiting.
    #[error("the agent is shutting down")]
    ShuttingDown,
    /// Not to be written.
    #[error("cannot encode the state of an allocation")]
    Encode(#[from] rmp_serde::encode::Error),
}

/// An allocation as it was kept.
#[derive(Debug)]
pub enum Kept {
    /// Whole.
    Whole(Box<AssignedAllocation>, StoredProgress),
    /// Unreadable: a power loss took it. What is left of it has to be removed.
    Torn(AllocationId),
}

impl Kept {
    /// Which allocation it is.
    pub fn id(&self) -> AllocationId {
        match self {
            Self::Whole(assigned, _) => assigned.allocation.id,
            Self::Torn(id) => *id,
        }
    }

    fn put_off(&mut self) {
        if let Self::Whole(_, progress) = self {
            progress.put_off |= !progress.is_done();
        }
    }
}

impl Store {
    /// Opens the state in a directory.
    pub fn open(state_dir: &Path) -> Result<Self, StoreError> {
        let root = state_dir.join("allocations");
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&root);
        made.map_err(system("make", &root))?;
        Ok(Self { root, own: state_dir.to_owned() })
    }

    fn allocation(&self, id: AllocationId) -> PathBuf {
        self.root.join(id.to_string())
    }

    /// Where the executor of a task keeps its files.
    pub fn executor(&self, id: AllocationId, task: &str) -> PathBuf {
        self.allocation(id).join("tasks").join(task)
    }

    /// Keeps an allocation that is to begin. What it is comes last: one of which only that is kept would begin by itself with the
    /// next agent, though servers were told that there was no room for it.
    pub fn begin(&self, assigned: &AssignedAllocation, progress: &StoredProgress) -> Result<(), StoreError> {
        self.make(assigned.allocation.id)?;
        self.put_progress(assigned.allocation.id, progress)?;
        self.put_assigned(assigned)
    }

    fn make(&self, id: AllocationId) -> Result<PathBuf, StoreError> {
        let directory = self.allocation(id);
        create_directory(&directory).map(|()| directory)
    }

    /// Keeps what servers assigned.
    pub fn put_assigned(&self, assigned: &AssignedAllocation) -> Result<(), StoreError> {
        write(&self.make(assigned.allocation.id)?, ASSIGNED, assigned, Durability::Unsynced)
    }

    /// Keeps how far an allocation is.
    pub fn put_progress(&self, id: AllocationId, progress: &StoredProgress) -> Result<(), StoreError> {
        write(&self.allocation(id), PROGRESS, progress, Durability::Unsynced)
    }

    /// Saves the state of a hook.
    pub fn put_hook_state<T: Serialize>(&self, key: &HookKey, state: &T) -> Result<(), StoreError> {
        let directory = self.hook_directory(key);
        // The allocation's directory is not created here, so a late write cannot bring back a removed allocation.
        for path in [&self.allocation(key.allocation).join(HOOKS), &directory] {
            create_directory(path)?;
        }
        write(&directory, key.hook, state, Durability::Unsynced)
    }

    /// The saved state of a hook.
    pub fn hook_state<T: DeserializeOwned>(&self, key: &HookKey) -> Result<Option<T>, StoreError> {
        read(&self.hook_directory(key), key.hook)
    }

    /// No task can be named `alloc`, because the shared directory has that name.
    fn hook_directory(&self, key: &HookKey) -> PathBuf {
        self.allocation(key.allocation).join(HOOKS).join(key.task.as_deref().unwrap_or("alloc"))
    }

    /// Keeps what operators changed of the node's metadata; nobody else knows it, so it outlasts a power loss.
    pub fn put_metadata(&self, changes: &Changes) -> Result<(), StoreError> {
        write(&self.own, METADATA, changes, Durability::Synced)
    }

    /// What operators changed of the node's metadata.
    pub fn metadata(&self) -> Result<Changes, StoreError> {
        Ok(read(&self.own, METADATA)?.unwrap_or_default())
    }

    /// Keeps when a server last answered, since the boot of the host.
    pub fn put_contact(&self, heard: std::time::Duration) -> Result<(), StoreError> {
        let heard = Duration(i64::try_from(heard.as_nanos()).unwrap_or(i64::MAX));
        write(&self.own, CONTACT, &StoredContact { boot: boot(), heard }, Durability::Unsynced)
    }

    /// When a server last answered, if the host was not booted anew since.
    pub fn contact(&self) -> Result<Option<std::time::Duration>, StoreError> {
        let kept = read::<StoredContact>(&self.own, CONTACT)?.filter(|kept| kept.boot == boot());
        Ok(kept.map(|kept| kept.heard.to_std()))
    }

    /// Whether anything is kept of an allocation.
    pub fn has(&self, id: AllocationId) -> bool {
        self.allocation(id).exists()
    }

    /// Whether this state was there before a directory was. Where that cannot be told, such as within one tick of the clock, it was not.
    pub fn is_older_than(&self, directory: &Path) -> bool {
        let born = |path: &Path| fs::metadata(path).and_then(|found| found.created());
        matches!((born(&self.root), born(directory)), (Ok(own), Ok(other)) if own < other)
    }

    /// Forgets an allocation. What it is goes first: when the agent is killed meanwhile, the next one must not begin it anew.
    pub fn remove(&self, id: AllocationId) -> Result<(), StoreError> {
        let directory = self.allocation(id);
        let is_gone = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(system("remove", &directory)(error)),
            _ => Ok(()),
        };
        is_gone(fs::remove_file(directory.join(ASSIGNED)))?;
        is_gone(fs::remove_dir_all(&directory))
    }

    /// The tasks of which an executor's files are left.
    pub fn executors(&self, id: AllocationId) -> Vec<String> {
        let entries = fs::read_dir(self.allocation(id).join("tasks"));
        entries.into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Everything that was kept. What had not ended when the host was booted anew is put off, as after a shutdown in order.
    pub fn restore(&self) -> Result<Vec<Kept>, StoreError> {
        let (mut kept, mut jobs) = (Vec::new(), BTreeMap::new());
        for entry in fs::read_dir(&self.root).map_err(system("read", &self.root))?.flatten() {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse::<AllocationId>().ok()) else {
                continue;
            };
            let mut assigned = read::<AssignedAllocation>(&entry.path(), ASSIGNED)?;
            if let Some(job) = assigned.as_mut().and_then(|assigned| assigned.job.as_mut()) {
                share(&mut jobs, job);
            }
            let progress = read::<StoredProgress>(&entry.path(), PROGRESS)?;
            kept.push(match assigned {
                Some(assigned) if assigned.allocation.id == id => {
                    Kept::Whole(Box::new(assigned), progress.unwrap_or_default())
                }
                _ => Kept::Torn(id),
            });
        }
        let boot = boot();
        match read::<String>(&self.own, BOOT)? {
            Some(before) if before == boot => return Ok(kept),
            Some(_) => kept.iter_mut().for_each(Kept::put_off),
            None => {}
        }
        if let Err(error) = self.note_boot(&boot, &kept) {
            tracing::warn!(%error, "cannot note that the host was booted; the next start of the agent tries again");
        }
        Ok(kept)
    }

    /// The boot last: an agent that ends before finds the old one again.
    fn note_boot(&self, boot: &str, kept: &[Kept]) -> Result<(), StoreError> {
        for kept in kept {
            if let Kept::Whole(assigned, progress) = kept {
                self.put_progress(assigned.allocation.id, progress)?;
            }
        }
        write(&self.own, BOOT, &boot, Durability::Synced)
    }
}

/// Deduplicates equal jobs. A stored job has only its allocation's group, except in state written by release 0.1.
fn share(jobs: &mut BTreeMap<(u64, u64, Option<Text>), Arc<Job>>, job: &mut Arc<Job>) {
    let group = job.task_groups.first().map(|group| group.name.clone());
    let known = jobs.entry((job.create_index, job.version, group)).or_insert_with(|| Arc::clone(job));
    if known == job {
        job.clone_from(known);
    }
}

/// The kernel's name for the time since the host was booted.
fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

fn create_directory(path: &Path) -> Result<(), StoreError> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(system("make", path)(error)),
        _ => Ok(()),
    }
}

fn system(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::System { what, path, source }
}

fn write<T: Serialize>(directory: &Path, name: &str, value: &T, durability: Durability) -> Result<(), StoreError> {
    let mut bytes = vec![FORMAT];
    value.serialize(&mut rmp_serde::Serializer::new(&mut bytes).with_struct_map())?;
    let path = directory.join(name);
    write_atomic(&path, bytes, 0o600, durability).map_err(system("write", &path))
}

/// `None` for a file that is missing or torn.
fn read<T: DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<T>, StoreError> {
    let path = directory.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(system("read", &path)(source)),
    };
    match bytes.split_first() {
        Some((&FORMAT, rest)) => Ok(rmp_serde::from_slice(rest).ok()),
        Some((&found, _)) if found > FORMAT => Err(StoreError::Newer { path, found }),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Allocation, Time};

    use super::*;
    use crate::allocation::task::{Phase, StoredTask};
    use crate::testing::TempDir;

    #[test]
    fn what_is_kept_comes_back_and_what_is_torn_is_said_to_be() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let id = AllocationId::from_random([1; 16]);
        let assigned = AssignedAllocation { allocation: Allocation { id, ..Allocation::default() }, job: None };
        store.put_assigned(&assigned).unwrap();
        let progress = StoredProgress { begun: Time(7), ..StoredProgress::default() };
        store.put_progress(id, &progress).unwrap();
        let torn = AllocationId::from_random([2; 16]);
        fs::create_dir(store.allocation(torn)).unwrap();
        fs::write(store.allocation(torn).join(ASSIGNED), b"").unwrap();
        let mut kept = store.restore().unwrap();
        kept.sort_by_key(|kept| matches!(kept, Kept::Torn(_)));
        assert!(matches!(&kept[0], Kept::Whole(whole, how_far) if **whole == assigned && *how_far == progress));
        assert!(matches!(kept[1], Kept::Torn(id) if id == torn));
        store.remove(id).unwrap();
        store.remove(torn).unwrap();
        assert!(store.restore().unwrap().is_empty());
    }

    #[test]
    fn what_there_was_no_room_for_does_not_begin_by_itself_later() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let allocation = Allocation { id: AllocationId::from_random([1; 16]), ..Allocation::default() };
        let directory = store.allocation(allocation.id);
        let assigned = AssignedAllocation { allocation, job: None };
        for file in [PROGRESS, ASSIGNED] {
            let taken = directory.join(file);
            fs::create_dir_all(&taken).unwrap();
            assert!(store.begin(&assigned, &StoredProgress::default()).is_err(), "{file}");
            fs::remove_dir(taken).unwrap();
            assert!(matches!(store.restore().unwrap()[..], [Kept::Torn(_)]), "{file}");
        }
        store.begin(&assigned, &StoredProgress::default()).unwrap();
        assert!(matches!(store.restore().unwrap()[..], [Kept::Whole(..)]));
    }

    #[test]
    fn allocations_of_one_version_of_a_job_share_it_again() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        for (number, version) in [(1, 7), (2, 7), (3, 8)] {
            let allocation = Allocation { id: AllocationId::from_random([number; 16]), ..Allocation::default() };
            let job = Some(Arc::new(Job { version, ..Job::default() }));
            store.put_assigned(&AssignedAllocation { allocation, job }).unwrap();
        }
        let restored = store.restore().unwrap();
        let jobs = restored.iter().map(|kept| match kept {
            Kept::Whole(assigned, _) => assigned.job.as_ref().unwrap(),
            Kept::Torn(id) => panic!("{id}"),
        });
        let mut holders: Vec<_> = jobs.map(|job| (job.version, Arc::strong_count(job))).collect();
        holders.sort_unstable();
        assert_eq!(holders, [(7, 2), (7, 2), (8, 1)]);
    }

    #[test]
    fn what_had_not_ended_before_a_boot_is_put_off() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let put_off = || {
            let restored = store.restore().unwrap().into_iter();
            let mut found: Vec<_> = restored
                .map(|kept| match kept {
                    Kept::Whole(assigned, progress) => (assigned.allocation.id, progress.put_off),
                    Kept::Torn(id) => panic!("{id}"),
                })
                .collect();
            found.sort();
            found.into_iter().map(|(_, put_off)| put_off).collect::<Vec<_>>()
        };
        assert!(put_off().is_empty());
        for (number, phase) in [(1, Phase::Dead), (2, Phase::Running), (3, Phase::Waiting)] {
            let id = AllocationId::from_random([number; 16]);
            let allocation = Allocation { id, ..Allocation::default() };
            store.put_assigned(&AssignedAllocation { allocation, job: None }).unwrap();
            let tasks = [("t".into(), StoredTask { phase, ..StoredTask::default() })].into();
            store.put_progress(id, &StoredProgress { tasks, ..StoredProgress::default() }).unwrap();
        }
        assert_eq!(put_off(), [false, false, false]);
        write(dir.path(), BOOT, &"another", Durability::Unsynced).unwrap();
        // The power took how far it was.
        fs::write(store.allocation(AllocationId::from_random([3; 16])).join(PROGRESS), b"").unwrap();
        assert_eq!(put_off(), [false, true, true]);
        assert_eq!(put_off(), [false, true, true], "as long as no server has spoken");
    }

    #[test]
    fn metadata_comes_back() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        assert!(store.metadata().unwrap().is_empty());
        let changes = Changes::from([("rack".into(), None), ("tier".into(), Some("gold".into()))]);
        store.put_metadata(&changes).unwrap();
        assert_eq!(Store::open(dir.path()).unwrap().metadata().unwrap(), changes);
    }

    #[test]
    fn when_servers_last_answered_is_known_until_the_host_is_booted() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(store.contact().unwrap(), None);
        let heard = std::time::Duration::from_millis(1_234);
        store.put_contact(heard).unwrap();
        assert_eq!(Store::open(dir.path()).unwrap().contact().unwrap(), Some(heard));
        let before = StoredContact { boot: "another".to_owned(), heard: Duration::from_secs(1) };
        write(dir.path(), CONTACT, &before, Durability::Unsynced).unwrap();
        assert_eq!(store.contact().unwrap(), None);
    }

    #[test]
    fn the_state_of_a_later_release_stops_the_agent() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let id = AllocationId::from_random([1; 16]);
        fs::create_dir(store.allocation(id)).unwrap();
        fs::write(store.allocation(id).join(ASSIGNED), [9, 9]).unwrap();
        assert!(matches!(store.restore(), Err(StoreError::Newer { found: 9, .. })));
    }
}
