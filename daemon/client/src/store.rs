//! The client's state on disk: for each allocation its assignment (the allocation and job that the servers sent) and
//! the state of its runner, each in a small file that is replaced atomically.
//!
//! These files are not synced. A power loss also stops the tasks, and the servers know the assignments and their last
//! state, so after a boot an allocation is suspended: nothing starts before a server confirms it. Dynamic metadata
//! exists only here, and is synced.
//!
//! The functions block, so call them on a thread pool.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nomadd_fs::{Durability, write_atomic};
use nomadd_model::{AllocationId, Duration, Job, SharedStr, api_struct};
use nomadd_rpc::AssignedAllocation;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::allocation::state_machine::StoredRunnerState;

/// The first byte of every file.
const FORMAT_VERSION: u8 = 1;
const ASSIGNMENT_FILE: &str = "allocation";
const RUNNER_STATE_FILE: &str = "progress";
const METADATA_FILE: &str = "metadata";
const HOOKS_DIR: &str = "hooks";
const BOOT_ID_FILE: &str = "boot";
const CONTACT_FILE: &str = "contact";

api_struct! {
    /// When a server last responded.
    pub struct StoredContact {
        pub boot_id: String = "Boot",
        /// The time since that boot.
        pub last_response: Duration = "Heard",
    }
}

/// Dynamic metadata: a value, or `None` to unset a configured key.
pub type MetadataChanges = BTreeMap<SharedStr, Option<SharedStr>>;

/// Identifies the state of one hook.
#[derive(Clone, Debug)]
pub struct HookKey {
    /// The allocation.
    pub allocation: AllocationId,
    /// The task, or `None` for a hook of the allocation.
    pub task: Option<SharedStr>,
    /// The hook's name.
    pub hook: &'static str,
}

/// The client's state directory. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Store {
    allocations_dir: PathBuf,
    state_dir: PathBuf,
}

/// Why the local state cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A system call failed.
    #[error("cannot {operation} {}", path.display())]
    System {
        /// The operation.
        operation: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// Written by a later release.
    #[error(
        "{} has format {found}; this release knows format {FORMAT_VERSION}: start a newer release or use another state directory",
        path.display()
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its first byte.
        found: u8,
    },
    /// The agent is exiting.
    #[error("the agent is shutting down")]
    ShuttingDown,
    /// The state cannot be serialised.
    #[error("cannot encode the state of an allocation")]
    Encode(#[from] rmp_serde::encode::Error),
}

/// An allocation as it is read from disk.
#[derive(Debug)]
pub enum StoredAllocation {
    /// Its assignment and runner state.
    Intact(Box<AssignedAllocation>, StoredRunnerState),
    /// Unreadable, as after a power loss. Its leftovers must be removed.
    Corrupt(AllocationId),
}

impl StoredAllocation {
    /// The allocation's ID.
    pub fn id(&self) -> AllocationId {
        match self {
            Self::Intact(assignment, _) => assignment.allocation.id,
            Self::Corrupt(id) => *id,
        }
    }

    fn suspend(&mut self) {
        if let Self::Intact(_, runner_state) = self {
            runner_state.suspended |= !runner_state.is_done();
        }
    }
}

impl Store {
    /// Opens the state in a directory.
    pub fn open(state_dir: &Path) -> Result<Self, StoreError> {
        let allocations_dir = state_dir.join("allocations");
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&allocations_dir);
        created.map_err(io_error("create", &allocations_dir))?;
        Ok(Self { allocations_dir, state_dir: state_dir.to_owned() })
    }

    fn allocation_dir(&self, id: AllocationId) -> PathBuf {
        self.allocations_dir.join(id.to_string())
    }

    /// The state directory of a task's executor, the process that monitors the task.
    pub fn executor_dir(&self, id: AllocationId, task: &str) -> PathBuf {
        self.allocation_dir(id).join("tasks").join(task)
    }

    /// Persists a new allocation. The assignment is written last: if only it existed, the next agent would start an
    /// allocation that was reported as failed for lack of disk space.
    pub fn create_allocation(
        &self,
        assignment: &AssignedAllocation,
        runner_state: &StoredRunnerState,
    ) -> Result<(), StoreError> {
        self.create_allocation_directory(assignment.allocation.id)?;
        self.put_runner_state(assignment.allocation.id, runner_state)?;
        self.put_assignment(assignment)
    }

    fn create_allocation_directory(&self, id: AllocationId) -> Result<PathBuf, StoreError> {
        let directory = self.allocation_dir(id);
        create_directory(&directory).map(|()| directory)
    }

    /// Persists an assignment.
    pub fn put_assignment(&self, assignment: &AssignedAllocation) -> Result<(), StoreError> {
        write(
            &self.create_allocation_directory(assignment.allocation.id)?,
            ASSIGNMENT_FILE,
            assignment,
            Durability::Unsynced,
        )
    }

    /// Persists an allocation's runner state.
    pub fn put_runner_state(&self, id: AllocationId, runner_state: &StoredRunnerState) -> Result<(), StoreError> {
        write(&self.allocation_dir(id), RUNNER_STATE_FILE, runner_state, Durability::Unsynced)
    }

    /// Saves the state of a hook.
    pub fn put_hook_state<T: Serialize>(&self, key: &HookKey, state: &T) -> Result<(), StoreError> {
        let directory = self.hook_directory(key);
        // The allocation's directory is not created here, so a late write cannot bring back a removed allocation.
        for path in [&self.allocation_dir(key.allocation).join(HOOKS_DIR), &directory] {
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
        self.allocation_dir(key.allocation).join(HOOKS_DIR).join(key.task.as_deref().unwrap_or("alloc"))
    }

    /// Persists the dynamic metadata with fsync, because no other copy exists.
    pub fn put_metadata(&self, changes: &MetadataChanges) -> Result<(), StoreError> {
        write(&self.state_dir, METADATA_FILE, changes, Durability::Synced)
    }

    /// Reads the dynamic metadata.
    pub fn metadata(&self) -> Result<MetadataChanges, StoreError> {
        Ok(read(&self.state_dir, METADATA_FILE)?.unwrap_or_default())
    }

    /// Persists when a server last responded, measured from the boot.
    pub fn put_last_server_contact(&self, last_response: std::time::Duration) -> Result<(), StoreError> {
        let last_response = Duration(i64::try_from(last_response.as_nanos()).unwrap_or(i64::MAX));
        write(
            &self.state_dir,
            CONTACT_FILE,
            &StoredContact { boot_id: current_boot_id(), last_response },
            Durability::Unsynced,
        )
    }

    /// When a server last responded, unless the host has rebooted since.
    pub fn last_server_contact(&self) -> Result<Option<std::time::Duration>, StoreError> {
        let stored =
            read::<StoredContact>(&self.state_dir, CONTACT_FILE)?.filter(|stored| stored.boot_id == current_boot_id());
        Ok(stored.map(|stored| stored.last_response.to_std()))
    }

    /// Whether an allocation has any state here.
    pub fn contains(&self, id: AllocationId) -> bool {
        self.allocation_dir(id).exists()
    }

    /// Whether this state is older than a directory. False if that is undecidable, as within one clock tick.
    pub fn is_older_than(&self, directory: &Path) -> bool {
        let created_at = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.created());
        matches!((created_at(&self.allocations_dir), created_at(directory)), (Ok(state_created), Ok(directory_created)) if state_created < directory_created)
    }

    /// Removes an allocation's state. The assignment goes first, so that the next agent does not start it again after
    /// an interruption.
    pub fn remove(&self, id: AllocationId) -> Result<(), StoreError> {
        let directory = self.allocation_dir(id);
        let ignore_not_found = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &directory)(error)),
            _ => Ok(()),
        };
        ignore_not_found(fs::remove_file(directory.join(ASSIGNMENT_FILE)))?;
        ignore_not_found(fs::remove_dir_all(&directory))
    }

    /// The tasks that have an executor directory.
    pub fn tasks_with_executors(&self, id: AllocationId) -> Vec<String> {
        let entries = fs::read_dir(self.allocation_dir(id).join("tasks"));
        entries.into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Reads all allocations. After a reboot, those that were not terminal are suspended, as after a graceful shutdown.
    pub fn restore(&self) -> Result<Vec<StoredAllocation>, StoreError> {
        let (mut stored, mut jobs) = (Vec::new(), BTreeMap::new());
        for entry in fs::read_dir(&self.allocations_dir).map_err(io_error("read", &self.allocations_dir))?.flatten() {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse::<AllocationId>().ok()) else {
                continue;
            };
            let mut assignment = read::<AssignedAllocation>(&entry.path(), ASSIGNMENT_FILE)?;
            if let Some(job) = assignment.as_mut().and_then(|assignment| assignment.job.as_mut()) {
                deduplicate_job(&mut jobs, job);
            }
            let runner_state = read::<StoredRunnerState>(&entry.path(), RUNNER_STATE_FILE)?;
            stored.push(match assignment {
                Some(assignment) if assignment.allocation.id == id => {
                    StoredAllocation::Intact(Box::new(assignment), runner_state.unwrap_or_default())
                }
                _ => StoredAllocation::Corrupt(id),
            });
        }
        let boot_id = current_boot_id();
        match read::<String>(&self.state_dir, BOOT_ID_FILE)? {
            Some(previous) if previous == boot_id => return Ok(stored),
            Some(_) => stored.iter_mut().for_each(StoredAllocation::suspend),
            None => {}
        }
        if let Err(error) = self.persist_boot_id(&boot_id, &stored) {
            tracing::warn!(%error, "cannot persist the boot ID; the next start of the agent retries");
        }
        Ok(stored)
    }

    /// The boot ID is written last, so that an interrupted agent detects the reboot again.
    fn persist_boot_id(&self, boot_id: &str, stored: &[StoredAllocation]) -> Result<(), StoreError> {
        for allocation in stored {
            if let StoredAllocation::Intact(assignment, runner_state) = allocation {
                self.put_runner_state(assignment.allocation.id, runner_state)?;
            }
        }
        write(&self.state_dir, BOOT_ID_FILE, &boot_id, Durability::Synced)
    }
}

/// Deduplicates equal jobs. A stored job has only its allocation's group, except in state written by release 0.1.
fn deduplicate_job(jobs: &mut BTreeMap<(u64, u64, Option<SharedStr>), Arc<Job>>, job: &mut Arc<Job>) {
    let group = job.task_groups.first().map(|group| group.name.clone());
    let existing = jobs.entry((job.create_index, job.version, group)).or_insert_with(|| Arc::clone(job));
    if existing == job {
        job.clone_from(existing);
    }
}

/// The kernel's boot ID.
fn current_boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

fn create_directory(path: &Path) -> Result<(), StoreError> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(io_error("create", path)(error)),
        _ => Ok(()),
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::System { operation, path, source }
}

fn write<T: Serialize>(directory: &Path, name: &str, value: &T, durability: Durability) -> Result<(), StoreError> {
    let mut bytes = vec![FORMAT_VERSION];
    value.serialize(&mut rmp_serde::Serializer::new(&mut bytes).with_struct_map())?;
    let path = directory.join(name);
    write_atomic(&path, bytes, 0o600, durability).map_err(io_error("write", &path))
}

/// `None` for a file that is missing or corrupt.
fn read<T: DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<T>, StoreError> {
    let path = directory.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(io_error("read", &path)(source)),
    };
    match bytes.split_first() {
        Some((&FORMAT_VERSION, rest)) => Ok(rmp_serde::from_slice(rest).ok()),
        Some((&found, _)) if found > FORMAT_VERSION => Err(StoreError::NewerFormat { path, found }),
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
    fn stored_allocations_are_restored_and_corrupt_ones_are_flagged() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let id = AllocationId::from_random([1; 16]);
        let assignment = AssignedAllocation { allocation: Allocation { id, ..Allocation::default() }, job: None };
        store.put_assignment(&assignment).unwrap();
        let runner_state = StoredRunnerState { start_time: Time(7), ..StoredRunnerState::default() };
        store.put_runner_state(id, &runner_state).unwrap();
        let corrupt = AllocationId::from_random([2; 16]);
        fs::create_dir(store.allocation_dir(corrupt)).unwrap();
        fs::write(store.allocation_dir(corrupt).join(ASSIGNMENT_FILE), b"").unwrap();
        let mut stored = store.restore().unwrap();
        stored.sort_by_key(|stored| matches!(stored, StoredAllocation::Corrupt(_)));
        assert!(
            matches!(&stored[0], StoredAllocation::Intact(stored_assignment, stored_runner_state) if **stored_assignment == assignment && *stored_runner_state == runner_state)
        );
        assert!(matches!(stored[1], StoredAllocation::Corrupt(id) if id == corrupt));
        store.remove(id).unwrap();
        store.remove(corrupt).unwrap();
        assert!(store.restore().unwrap().is_empty());
    }

    #[test]
    fn a_partly_written_allocation_does_not_start_later() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let allocation = Allocation { id: AllocationId::from_random([1; 16]), ..Allocation::default() };
        let directory = store.allocation_dir(allocation.id);
        let assignment = AssignedAllocation { allocation, job: None };
        for file in [RUNNER_STATE_FILE, ASSIGNMENT_FILE] {
            let obstacle = directory.join(file);
            fs::create_dir_all(&obstacle).unwrap();
            assert!(store.create_allocation(&assignment, &StoredRunnerState::default()).is_err(), "{file}");
            fs::remove_dir(obstacle).unwrap();
            assert!(matches!(store.restore().unwrap()[..], [StoredAllocation::Corrupt(_)]), "{file}");
        }
        store.create_allocation(&assignment, &StoredRunnerState::default()).unwrap();
        assert!(matches!(store.restore().unwrap()[..], [StoredAllocation::Intact(..)]));
    }

    #[test]
    fn restored_allocations_of_one_job_version_share_the_job() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        for (number, version) in [(1, 7), (2, 7), (3, 8)] {
            let allocation = Allocation { id: AllocationId::from_random([number; 16]), ..Allocation::default() };
            let job = Some(Arc::new(Job { version, ..Job::default() }));
            store.put_assignment(&AssignedAllocation { allocation, job }).unwrap();
        }
        let restored = store.restore().unwrap();
        let jobs = restored.iter().map(|stored| match stored {
            StoredAllocation::Intact(assignment, _) => assignment.job.as_ref().unwrap(),
            StoredAllocation::Corrupt(id) => panic!("{id}"),
        });
        let mut reference_counts: Vec<_> = jobs.map(|job| (job.version, Arc::strong_count(job))).collect();
        reference_counts.sort_unstable();
        assert_eq!(reference_counts, [(7, 2), (7, 2), (8, 1)]);
    }

    #[test]
    fn unfinished_allocations_are_suspended_after_a_reboot() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let suspended = || {
            let restored = store.restore().unwrap().into_iter();
            let mut found: Vec<_> = restored
                .map(|stored| match stored {
                    StoredAllocation::Intact(assignment, runner_state) => {
                        (assignment.allocation.id, runner_state.suspended)
                    }
                    StoredAllocation::Corrupt(id) => panic!("{id}"),
                })
                .collect();
            found.sort();
            found.into_iter().map(|(_, suspended)| suspended).collect::<Vec<_>>()
        };
        assert!(suspended().is_empty());
        for (number, phase) in [(1, Phase::Dead), (2, Phase::Running), (3, Phase::Waiting)] {
            let id = AllocationId::from_random([number; 16]);
            let allocation = Allocation { id, ..Allocation::default() };
            store.put_assignment(&AssignedAllocation { allocation, job: None }).unwrap();
            let tasks = [("t".into(), StoredTask { phase, ..StoredTask::default() })].into();
            store.put_runner_state(id, &StoredRunnerState { tasks, ..StoredRunnerState::default() }).unwrap();
        }
        assert_eq!(suspended(), [false, false, false]);
        write(dir.path(), BOOT_ID_FILE, &"another", Durability::Unsynced).unwrap();
        // A power loss emptied the runner state file.
        fs::write(store.allocation_dir(AllocationId::from_random([3; 16])).join(RUNNER_STATE_FILE), b"").unwrap();
        assert_eq!(suspended(), [false, true, true]);
        assert_eq!(suspended(), [false, true, true], "they stay suspended until a server confirms them");
    }

    #[test]
    fn metadata_is_restored() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        assert!(store.metadata().unwrap().is_empty());
        let changes = MetadataChanges::from([("rack".into(), None), ("tier".into(), Some("gold".into()))]);
        store.put_metadata(&changes).unwrap();
        assert_eq!(Store::open(dir.path()).unwrap().metadata().unwrap(), changes);
    }

    #[test]
    fn the_last_contact_is_stored_until_a_reboot() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(store.last_server_contact().unwrap(), None);
        let last_response = std::time::Duration::from_millis(1_234);
        store.put_last_server_contact(last_response).unwrap();
        assert_eq!(Store::open(dir.path()).unwrap().last_server_contact().unwrap(), Some(last_response));
        let before = StoredContact { boot_id: "another".to_owned(), last_response: Duration::from_secs(1) };
        write(dir.path(), CONTACT_FILE, &before, Durability::Unsynced).unwrap();
        assert_eq!(store.last_server_contact().unwrap(), None);
    }

    #[test]
    fn rejects_state_of_a_newer_release() {
        let dir = TempDir::new("store");
        let store = Store::open(dir.path()).unwrap();
        let id = AllocationId::from_random([1; 16]);
        fs::create_dir(store.allocation_dir(id)).unwrap();
        fs::write(store.allocation_dir(id).join(ASSIGNMENT_FILE), [9, 9]).unwrap();
        assert!(matches!(store.restore(), Err(StoreError::NewerFormat { found: 9, .. })));
    }
}
