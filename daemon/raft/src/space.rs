//! The gate before the disk: writes are refused while there is too little room for a log that must never stop half-way.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use nomadd_model::Time;
use nomadd_state::Command;

use crate::disk::Disk;
use crate::error::ProposeError;

/// An answer of the file system is good for so long, in ns.
const FRESH: i64 = 50_000_000;
/// An eighth of the usual room is enough for upkeep: else no task begins after a boot with a nearly full disk.
const PART_OF_UPKEEP: u64 = 8;

/// A number of bytes for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes if bytes >= 1 << 30 => write!(f, "{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
            bytes if bytes >= 1 << 20 => write!(f, "{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
            bytes if bytes >= 1 << 10 => write!(f, "{:.1} KiB", bytes as f64 / f64::from(1 << 10)),
            bytes => write!(f, "{bytes} bytes"),
        }
    }
}

/// What a write is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It keeps the jobs running that there are.
    Upkeep,
    /// All else.
    Other,
}

impl Purpose {
    /// Upkeep is what nodes tell, and what schedulers make of it.
    pub(crate) const fn of(command: &Command) -> Self {
        match command {
            Command::NodeRegister(_)
            | Command::NodeStatus(_)
            | Command::NodeEvents(_)
            | Command::AllocationClientUpdate(_)
            | Command::EvaluationUpsert(_)
            | Command::PlanResults(_) => Self::Upkeep,
            _ => Self::Other,
        }
    }
}

/// Watches the free space of the data folder.
#[derive(Debug)]
pub(crate) struct Space {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The bytes that must be free for any write but upkeep.
    needed: u64,
    free: AtomicU64,
    asked: AtomicI64,
    /// Whether the last write for each purpose was refused.
    refuses: [AtomicBool; 2],
}

impl Space {
    pub(crate) const fn new(disk: Arc<dyn Disk>, path: PathBuf, needed: u64) -> Self {
        let refuses = [AtomicBool::new(false), AtomicBool::new(false)];
        Self { disk, path, needed, free: AtomicU64::new(0), asked: AtomicI64::new(0), refuses }
    }

    /// Refuses a write while too little room is free for it.
    pub(crate) fn must_have_room(&self, purpose: Purpose, now: Time) -> Result<(), ProposeError> {
        let needed = match purpose {
            Purpose::Upkeep => self.needed / PART_OF_UPKEEP,
            Purpose::Other => self.needed,
        };
        let free = self.free(now);
        let is_news = self.begins_to_refuse(purpose, free < needed);
        if free >= needed {
            return Ok(());
        }
        let error = ProposeError::DiskFull { path: self.path.clone(), free: Size(free), needed: Size(needed) };
        if is_news {
            // Nodes try again for ever and hear only that the server is not ready.
            tracing::error!(%error, "writes are refused");
        }
        Err(error)
    }

    /// Notes whether a write is refused, and says whether the one before it for the same purpose was not.
    fn begins_to_refuse(&self, purpose: Purpose, refuses: bool) -> bool {
        !self.refuses[purpose as usize].swap(refuses, Ordering::Relaxed) && refuses
    }

    /// The free bytes. Asks the file system at most every 50 ms, and each time while not every write has room.
    fn free(&self, now: Time) -> u64 {
        let mut free = self.free.load(Ordering::Relaxed);
        let age = now.0.saturating_sub(self.asked.load(Ordering::Relaxed));
        if free < self.needed || !(0..FRESH).contains(&age) {
            match self.disk.free(&self.path) {
                Ok(found) => free = found,
                Err(error) => {
                    // A file system that cannot answer is found out by the write itself.
                    tracing::warn!(%error, path = %self.path.display(), "cannot determine the free disk space");
                    free = u64::MAX;
                }
            }
            self.free.store(free, Ordering::Relaxed);
            self.asked.store(now.0, Ordering::Relaxed);
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use nomadd_state::NodeStatusSet;

    use super::*;
    use crate::disk::{Faults, FaultyDisk, RealDisk};

    /// The gate of a disk that has as much room as the test says.
    fn space(needed: u64) -> (Space, Arc<Faults>) {
        let faults = Arc::new(Faults::default());
        let disk = Arc::new(FaultyDisk::new(Arc::new(RealDisk::default()), Arc::clone(&faults)));
        (Space::new(disk, "/".into(), needed), faults)
    }

    #[test]
    fn writes_are_refused_below_the_limit_and_taken_again_above_it() {
        let (space, faults) = space(1000);
        let write = |now| space.must_have_room(Purpose::Other, Time(now)).map_err(|error| error.to_string());
        faults.free.store(1000, Ordering::SeqCst);
        assert_eq!(write(1), Ok(()));
        faults.free.store(999, Ordering::SeqCst);
        assert_eq!(write(2), Ok(()), "the answer is still fresh");
        let refused = write(FRESH + 1).unwrap_err();
        assert!(refused.contains("999 bytes free, 1000 bytes needed"), "{refused}");
        faults.free.store(2000, Ordering::SeqCst);
        assert_eq!(write(FRESH + 2), Ok(()), "asked again at once while short");
    }

    #[test]
    fn a_refusal_is_news_once_until_something_had_room() {
        let (space, _) = space(1000);
        let is_news = |refuses| space.begins_to_refuse(Purpose::Other, refuses);
        assert_eq!([false, true, true, false, true].map(is_news), [false, true, false, false, true]);
        assert!(space.begins_to_refuse(Purpose::Upkeep, true), "what else is refused says nothing of upkeep");
    }

    #[test]
    fn a_refusal_names_the_room_that_this_write_needs() {
        let (space, faults) = space(256 << 20);
        faults.free.store(31 << 20, Ordering::SeqCst);
        let upkeep = Command::NodeStatus(NodeStatusSet::default());
        for (command, needed) in [(upkeep, "32.0 MiB"), (Command::Noop, "256.0 MiB")] {
            let refused = space.must_have_room(Purpose::of(&command), Time(1)).unwrap_err().to_string();
            assert!(refused.contains(&format!("31.0 MiB free, {needed} needed")), "{refused}");
        }
    }
}
