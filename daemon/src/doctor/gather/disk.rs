//! Disk facts: free space, synced write latency, and files with future timestamps.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use crate::doctor::facts::Disk;

/// How many writes are timed; the median counts.
const WRITES: usize = 9;
/// The maximum number of files whose timestamps are checked, per directory.
const MAX_FILES: usize = 10_000;

/// Inspects the disk of a directory, or of its nearest existing ancestor.
pub fn inspect(directory: &Path) -> Disk {
    let there = existing(directory);
    let Ok(of) = rustix::fs::statvfs(&there) else { return Disk::default() };
    let used = of.f_files.saturating_sub(of.f_favail);
    Disk {
        free: of.f_bavail.saturating_mul(of.f_frsize),
        total: of.f_blocks.saturating_mul(of.f_frsize),
        inodes: (used * 100).checked_div(of.f_files).unwrap_or(0),
        sync: Some(time(&there).map_err(|error| error.to_string())),
    }
}

/// The directory itself or its nearest existing ancestor.
fn existing(directory: &Path) -> PathBuf {
    directory.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/")).to_owned()
}

/// The median latency of a synced write like that of a Raft log entry, in microseconds.
fn time(directory: &Path) -> io::Result<u64> {
    let path = directory.join(format!(".nomadd-doctor-{}", std::process::id()));
    let timed = write(&path);
    drop(fs::remove_file(&path));
    timed
}

fn write(path: &Path) -> io::Result<u64> {
    let mut file = File::options().write(true).create_new(true).open(path)?;
    let mut spans = Vec::with_capacity(WRITES);
    for _ in 0..WRITES {
        let begun = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        spans.push(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    spans.sort_unstable();
    Ok(spans.get(WRITES / 2).copied().unwrap_or_default())
}

/// How many seconds the newest file in a directory is in the future; 0 if none is.
pub fn ahead(directory: &Path) -> i64 {
    let now = SystemTime::now();
    let mut open = vec![directory.to_owned()];
    let (mut seen, mut most) = (0, 0);
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            seen += 1;
            if seen > MAX_FILES {
                return most;
            }
            // Links are not followed, and other file systems below (tasks' memory) are small.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                open.push(entry.path());
            } else if let Some(span) = metadata.modified().ok().and_then(|time| time.duration_since(now).ok()) {
                most = most.max(i64::try_from(span.as_secs()).unwrap_or(i64::MAX));
            }
        }
    }
    most
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timing_a_disk_leaves_no_file_and_future_timestamps_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let disk = inspect(&directory.path().join("not/there/yet"));
        assert!(disk.total > 0 && disk.free <= disk.total && disk.sync.unwrap().is_ok());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        assert_eq!(ahead(directory.path()), 0);
        let file = File::create(directory.path().join("log")).unwrap();
        file.set_modified(SystemTime::now() + Duration::from_secs(86_400)).unwrap();
        assert!((86_000..=86_400).contains(&ahead(directory.path())));
    }
}
