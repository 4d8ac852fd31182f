//! Disk facts: free space, synced write latency, and files with future timestamps.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use crate::doctor::facts::Disk;

/// The number of writes to time. The median is reported.
const TIMED_WRITES: usize = 9;
/// The maximum number of files whose timestamps are checked, per directory.
const MAX_FILES: usize = 10_000;

/// Inspects the disk of a directory, or of its nearest existing ancestor.
pub fn inspect(directory: &Path) -> Disk {
    let existing_dir = existing_ancestor(directory);
    let Ok(stats) = rustix::fs::statvfs(&existing_dir) else { return Disk::default() };
    let used = stats.f_files.saturating_sub(stats.f_favail);
    Disk {
        free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
        inodes_used_percent: (used * 100).checked_div(stats.f_files).unwrap_or(0),
        sync_latency_micros: Some(sync_latency(&existing_dir).map_err(|error| error.to_string())),
    }
}

/// The directory itself or its nearest existing ancestor.
fn existing_ancestor(directory: &Path) -> PathBuf {
    directory.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/")).to_owned()
}

/// The median latency of a synced write like that of a Raft log entry, in microseconds.
fn sync_latency(directory: &Path) -> io::Result<u64> {
    let path = directory.join(format!(".nomadd-doctor-{}", std::process::id()));
    let latency = time_synced_writes(&path);
    drop(fs::remove_file(&path));
    latency
}

fn time_synced_writes(path: &Path) -> io::Result<u64> {
    let mut file = File::options().write(true).create_new(true).open(path)?;
    let mut latencies = Vec::with_capacity(TIMED_WRITES);
    for _ in 0..TIMED_WRITES {
        let start = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        latencies.push(u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    latencies.sort_unstable();
    Ok(latencies.get(TIMED_WRITES / 2).copied().unwrap_or_default())
}

/// How many seconds the newest file in a directory is in the future; 0 if none is.
pub fn seconds_in_future(directory: &Path) -> i64 {
    let now = SystemTime::now();
    let mut pending = vec![directory.to_owned()];
    let (mut visited, mut max_seconds) = (0, 0);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            visited += 1;
            if visited > MAX_FILES {
                return max_seconds;
            }
            // Symlinks are not followed, and nested file systems (the tasks' tmpfs mounts) are small.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                pending.push(entry.path());
            } else if let Some(ahead_by) = metadata.modified().ok().and_then(|time| time.duration_since(now).ok()) {
                max_seconds = max_seconds.max(i64::try_from(ahead_by.as_secs()).unwrap_or(i64::MAX));
            }
        }
    }
    max_seconds
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn inspect_leaves_no_file_and_future_timestamps_are_detected() {
        let directory = tempfile::tempdir().unwrap();
        let disk = inspect(&directory.path().join("not/there/yet"));
        assert!(
            disk.total_bytes > 0 && disk.free_bytes <= disk.total_bytes && disk.sync_latency_micros.unwrap().is_ok()
        );
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        assert_eq!(seconds_in_future(directory.path()), 0);
        let file = File::create(directory.path().join("log")).unwrap();
        file.set_modified(SystemTime::now() + Duration::from_secs(86_400)).unwrap();
        assert!((86_000..=86_400).contains(&seconds_in_future(directory.path())));
    }
}
