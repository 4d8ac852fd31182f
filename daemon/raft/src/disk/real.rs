//! The [`Disk`] implementation that uses the operating system.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::FallocateFlags;

use super::{Disk, DiskFile, Durability, OpenMode};

/// The file system type of ext2, ext3 and ext4. Only on these can root use the reserved blocks.
const EXT4_SUPER_MAGIC: u64 = 0xef53;
/// ext4 withholds up to this many blocks even from root.
const EXT4_RESERVED_BLOCKS: u64 = 4096;

/// Files of the operating system; with `NoSync` syncing does nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk {
    /// Whether syncing does anything.
    pub durability: Durability,
}

impl Disk for RealDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            // nomadd creates no names that are not UTF-8, so skip those.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = match mode {
            OpenMode::Read => File::open(path)?,
            OpenMode::Write => OpenOptions::new().read(true).write(true).open(path)?,
            OpenMode::Create => {
                OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?
            }
        };
        Ok(Arc::new(RealFile { file, durability: self.durability }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }
    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        match self.durability {
            Durability::Sync => File::open(directory)?.sync_all(),
            Durability::NoSync => Ok(()),
        }
    }
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        let is_ext = u64::try_from(rustix::fs::statfs(path)?.f_type).is_ok_and(|kind| kind == EXT4_SUPER_MAGIC);
        let blocks = usable_blocks(stat.f_bavail, stat.f_bfree, is_ext && is_host_root());
        Ok(blocks.saturating_mul(stat.f_frsize))
    }
}

/// How many blocks this process can write, given those `available` to all users and all `unused` ones, which include
/// the blocks reserved for root.
fn usable_blocks(available: u64, unused: u64, can_use_reserve: bool) -> u64 {
    if can_use_reserve { available.max(unused.saturating_sub(EXT4_RESERVED_BLOCKS)) } else { available }
}

/// Whether this process is root on the host. Root in a user namespace cannot use the reserved blocks.
fn is_host_root() -> bool {
    let is_identity_map = |uid_map: String| uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
    rustix::process::geteuid().is_root() && fs::read_to_string("/proc/self/uid_map").is_ok_and(is_identity_map)
}

#[derive(Debug)]
struct RealFile {
    file: File,
    durability: Durability,
}

/// The buffer for writing zeros.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

impl RealFile {
    /// Writes zeros. With blocks that are only preallocated, every sync waits for a kernel thread to mark them as
    /// written, which takes tens of milliseconds on a busy machine. Measured per sync: 264 µs on average and 142 ms at
    /// most, against 70 to 155 µs and 2 ms with prewritten blocks.
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let mut offset = from;
        while offset < to {
            let len = usize::try_from(to - offset).unwrap_or(usize::MAX).min(ZEROS.len());
            self.file.write_all_at(&ZEROS[..len], offset)?;
            offset += len as u64;
        }
        Ok(())
    }
}

impl DiskFile for RealFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.file.read_at(&mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }
    fn reserve(&self, length: u64) -> io::Result<()> {
        let current_length = self.length()?;
        if current_length >= length {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), current_length, length - current_length) {
            // Without `fallocate`, use a sparse file, which is slower but correct.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => return self.file.set_len(length),
            other => other?,
        }
        match self.durability {
            Durability::Sync => self.write_zeros(current_length, length),
            Durability::NoSync => Ok(()),
        }
    }
    fn sync(&self) -> io::Result<()> {
        match self.durability {
            Durability::Sync => self.file.sync_data(),
            Durability::NoSync => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_blocks_count_only_for_root() {
        assert_eq!(usable_blocks(0, 262_144, true), 258_048, "tasks have filled the disk");
        assert_eq!(usable_blocks(0, 262_144, false), 0);
        assert_eq!(usable_blocks(0, 4000, true), 0, "ext4 withholds these blocks even from root");
        assert_eq!(usable_blocks(1000, 1000, true), 1000, "no blocks are reserved");
    }
}
