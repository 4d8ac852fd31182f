//! Finds the disk behind a path. I/O limits apply to whole disks, not partitions.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

/// Returns the major and minor number of the disk behind a device or a path's file system.
pub fn disk_for_path(path: &Path) -> io::Result<(u32, u32)> {
    let metadata = fs::metadata(path)?;
    let device = if metadata.file_type().is_block_device() { metadata.rdev() } else { metadata.dev() };
    let (major, minor) = (libc::major(device), libc::minor(device));
    if major == 0 {
        return Err(io::Error::other("its file system is in memory, or on several devices"));
    }
    let sysfs_entry = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    if !sysfs_entry.join("partition").exists() {
        return Ok((major, minor));
    }
    let disk_dev_file = fs::canonicalize(&sysfs_entry)?.join("../dev");
    let text = fs::read_to_string(disk_dev_file)?;
    let numbers =
        text.trim().split_once(':').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    numbers.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{text:?} is not a device number")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_in_memory_file_system_has_no_disk() {
        assert!(disk_for_path(Path::new("/proc")).is_err());
        assert!(disk_for_path(Path::new("/no/such")).is_err());
    }

    #[test]
    fn a_partition_counts_as_its_disk() {
        for entry in fs::read_dir("/sys/dev/block").into_iter().flatten().flatten() {
            let (sysfs_entry, uevent) =
                (entry.path(), fs::read_to_string(entry.path().join("uevent")).unwrap_or_default());
            let name = uevent.lines().find_map(|line| line.strip_prefix("DEVNAME=")).unwrap_or_default();
            let device = Path::new("/dev").join(name);
            if !sysfs_entry.join("partition").exists() || !device.exists() {
                continue;
            }
            let (major, minor) = disk_for_path(&device).unwrap();
            assert!(!Path::new(&format!("/sys/dev/block/{major}:{minor}/partition")).exists(), "{}", device.display());
        }
    }
}
