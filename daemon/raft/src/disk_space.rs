//! Rejects writes while free disk space is low, so that the Raft log never runs out of space in the middle of a write.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use nomadd_model::Time;
use nomadd_state::Command;

use crate::disk::Disk;
use crate::error::ProposeError;

/// How long the free space is cached, in nanoseconds.
const CACHE_NANOS: i64 = 50_000_000;
/// Essential writes need only an eighth of the usual free space. Otherwise no task would start after a reboot with a
/// nearly full disk.
const ESSENTIAL_DIVISOR: u64 = 8;

/// A byte count that displays in binary units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            bytes if bytes >= 1 << 30 => write!(f, "{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
            bytes if bytes >= 1 << 20 => write!(f, "{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
            bytes if bytes >= 1 << 10 => write!(f, "{:.1} KiB", bytes as f64 / f64::from(1 << 10)),
            bytes => write!(f, "{bytes} bytes"),
        }
    }
}

/// The priority of a write when disk space is low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePriority {
    /// It keeps existing jobs running.
    Essential,
    /// Any other write.
    Normal,
}

impl WritePriority {
    /// Node updates and the resulting evaluations and plans are essential.
    pub(crate) const fn for_command(command: &Command) -> Self {
        match command {
            Command::NodeRegister(_)
            | Command::NodeStatus(_)
            | Command::NodeEvents(_)
            | Command::AllocationClientUpdate(_)
            | Command::EvaluationUpsert(_)
            | Command::PlanResults(_) => Self::Essential,
            _ => Self::Normal,
        }
    }
}

/// Monitors the free space of the data directory.
#[derive(Debug)]
pub(crate) struct SpaceMonitor {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The bytes that must be free for a normal write.
    min_free: u64,
    cached_free_bytes: AtomicU64,
    checked_at: AtomicI64,
    /// Whether the last write of each priority was rejected.
    is_rejecting: [AtomicBool; 2],
}

impl SpaceMonitor {
    pub(crate) const fn new(disk: Arc<dyn Disk>, path: PathBuf, min_free: u64) -> Self {
        let is_rejecting = [AtomicBool::new(false), AtomicBool::new(false)];
        Self { disk, path, min_free, cached_free_bytes: AtomicU64::new(0), checked_at: AtomicI64::new(0), is_rejecting }
    }

    /// Fails if there is too little free space for a write of this priority.
    pub(crate) fn require_space(&self, priority: WritePriority, now: Time) -> Result<(), ProposeError> {
        let needed = match priority {
            WritePriority::Essential => self.min_free / ESSENTIAL_DIVISOR,
            WritePriority::Normal => self.min_free,
        };
        let free = self.free_bytes(now);
        let is_first_rejection = self.record_rejection(priority, free < needed);
        if free >= needed {
            return Ok(());
        }
        let error = ProposeError::DiskFull { path: self.path.clone(), free: ByteSize(free), needed: ByteSize(needed) };
        if is_first_rejection {
            // Log it here, because nodes retry forever and see only that the server is not ready.
            tracing::error!(%error, "writes are refused");
        }
        Err(error)
    }

    /// Records whether a write is rejected. Returns true for the first rejection after an accepted write of that
    /// priority.
    fn record_rejection(&self, priority: WritePriority, is_rejecting: bool) -> bool {
        !self.is_rejecting[priority as usize].swap(is_rejecting, Ordering::Relaxed) && is_rejecting
    }

    /// The free bytes. Cached for 50 ms, except while space is low.
    fn free_bytes(&self, now: Time) -> u64 {
        let mut free = self.cached_free_bytes.load(Ordering::Relaxed);
        let age = now.0.saturating_sub(self.checked_at.load(Ordering::Relaxed));
        if free < self.min_free || !(0..CACHE_NANOS).contains(&age) {
            match self.disk.free_bytes(&self.path) {
                Ok(found) => free = found,
                Err(error) => {
                    // If the file system is broken, the write itself will fail.
                    tracing::warn!(%error, path = %self.path.display(), "cannot determine the free disk space");
                    free = u64::MAX;
                }
            }
            self.cached_free_bytes.store(free, Ordering::Relaxed);
            self.checked_at.store(now.0, Ordering::Relaxed);
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use nomadd_state::NodeStatusSet;

    use super::*;
    use crate::disk::{Faults, FaultyDisk, RealDisk};

    /// A space check on a disk whose free space the test controls.
    fn space_monitor(min_free: u64) -> (SpaceMonitor, Arc<Faults>) {
        let faults = Arc::new(Faults::default());
        let disk = Arc::new(FaultyDisk::new(Arc::new(RealDisk::default()), Arc::clone(&faults)));
        (SpaceMonitor::new(disk, "/".into(), min_free), faults)
    }

    #[test]
    fn writes_are_rejected_below_the_limit_and_accepted_above_it() {
        let (monitor, faults) = space_monitor(1000);
        let write = |now| monitor.require_space(WritePriority::Normal, Time(now)).map_err(|error| error.to_string());
        faults.free_bytes.store(1000, Ordering::SeqCst);
        assert_eq!(write(1), Ok(()));
        faults.free_bytes.store(999, Ordering::SeqCst);
        assert_eq!(write(2), Ok(()), "the cached value is still used");
        let message = write(CACHE_NANOS + 1).unwrap_err();
        assert!(message.contains("999 bytes free, 1000 bytes needed"), "{message}");
        faults.free_bytes.store(2000, Ordering::SeqCst);
        assert_eq!(write(CACHE_NANOS + 2), Ok(()), "the cache is bypassed while space is low");
    }

    #[test]
    fn rejection_is_logged_once_until_a_write_succeeds() {
        let (monitor, _) = space_monitor(1000);
        let is_first_rejection = |is_rejecting| monitor.record_rejection(WritePriority::Normal, is_rejecting);
        assert_eq!([false, true, true, false, true].map(is_first_rejection), [false, true, false, false, true]);
        assert!(monitor.record_rejection(WritePriority::Essential, true), "each priority is tracked separately");
    }

    #[test]
    fn rejection_names_the_space_that_the_write_needs() {
        let (monitor, faults) = space_monitor(256 << 20);
        faults.free_bytes.store(31 << 20, Ordering::SeqCst);
        let essential = Command::NodeStatus(NodeStatusSet::default());
        for (command, needed) in [(essential, "32.0 MiB"), (Command::Noop, "256.0 MiB")] {
            let error = monitor.require_space(WritePriority::for_command(&command), Time(1)).unwrap_err().to_string();
            assert!(error.contains(&format!("31.0 MiB free, {needed} needed")), "{error}");
        }
    }
}
