//! A virtual disk that can lose power. As in a real drive, writes stay in a volatile cache until the guest flushes it,
//! and a power cut loses a random subset of the unflushed sectors.
//!
//! The disk is in the test's memory and served to the emulator over NBD. A host file would hide a missing flush:
//! killing the emulator drops the guest's page cache, but unflushed writes would survive in the host's.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::nbd;

/// The unit of atomic writes, in bytes.
pub const SECTOR_SIZE: usize = 4096;

type Sector = Box<[u8; SECTOR_SIZE]>;

/// The disk's content. Unwritten sectors are zero.
#[derive(Default)]
pub(super) struct Storage {
    durable: BTreeMap<u64, Sector>,
    cached: BTreeMap<u64, Sector>,
    sector_count: u64,
    flush_count: u64,
    /// Incremented at each attach and power cut. A connection of an earlier generation is no longer served.
    pub(super) generation: u64,
    /// The seed of a power cut that is scheduled for the next flush.
    scheduled_cut_seed: Option<u64>,
    /// The result of the last cut, until the disk is attached again.
    last_cut: Option<PowerCut>,
}

/// The effect of a power cut on unflushed writes, in sectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PowerCut {
    /// Sectors that reached the disk.
    pub survived: usize,
    /// Sectors that were lost.
    pub lost: usize,
}

/// A disk.
pub struct Disk(Arc<Mutex<Storage>>);

impl Disk {
    /// A disk of this size in MiB with an empty ext4, which `mkfs.ext4` creates in a directory.
    pub fn ext4(megabytes: u64, directory: &Path) -> Self {
        let image = directory.join("image");
        File::create(&image).and_then(|file| file.set_len(megabytes << 20)).expect("the image is created");
        let status = Command::new("mkfs.ext4")
            .args(["-q", "-F", "-b", &SECTOR_SIZE.to_string(), "-E", "lazy_itable_init=0,lazy_journal_init=0"])
            .arg(&image)
            .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
            .status();
        assert!(status.expect("mkfs.ext4 runs: install e2fsprogs").success());
        let disk = Self::from_image(File::open(&image).expect("the image opens"));
        std::fs::remove_file(&image).expect("the image is removed");
        disk
    }

    /// A disk with the content of an image, in whole sectors.
    pub fn from_image(image: impl Read) -> Self {
        let mut image = BufReader::with_capacity(1 << 20, image);
        let mut storage = Storage::default();
        while !image.fill_buf().expect("the image is read").is_empty() {
            let mut sector = Box::new([0; SECTOR_SIZE]);
            image.read_exact(&mut sector[..]).expect("a disk has whole sectors");
            if *sector != [0; SECTOR_SIZE] {
                storage.durable.insert(storage.sector_count, sector);
            }
            storage.sector_count += 1;
        }
        Self(Arc::new(Mutex::new(storage)))
    }

    /// Serves the disk to one machine on a socket in a directory, until the machine exits, the power is cut, or the
    /// disk is attached elsewhere.
    pub fn attach(&self, directory: &Path) -> PathBuf {
        static NEXT_SOCKET: AtomicU64 = AtomicU64::new(0);
        let storage = Arc::clone(&self.0);
        let generation = {
            let mut storage = lock_storage(&storage);
            storage.generation += 1;
            (storage.scheduled_cut_seed, storage.last_cut) = (None, None);
            storage.generation
        };
        let socket = directory.join(format!("disk-{}", NEXT_SOCKET.fetch_add(1, Ordering::Relaxed)));
        let listener = UnixListener::bind(&socket).expect("a socket for the disk");
        std::thread::spawn(move || {
            let (stream, _) = listener.accept().expect("the machine opens its disk");
            // The connection closes when the VM exits.
            let _result = nbd::serve(stream, &storage, generation);
        });
        socket
    }

    /// Cuts the power. Requests no longer get a response, and the seed decides whether none, about half or nearly all
    /// of the unflushed sectors survive, and which.
    pub fn cut_power(&self, seed: u64) {
        lock_storage(&self.0).cut_power(seed);
    }
    /// Cuts the power at the next flush request, before it completes, which is the worst moment.
    pub fn cut_power_at_flush(&self, seed: u64) {
        lock_storage(&self.0).scheduled_cut_seed = Some(seed);
    }
    /// The result of the cut, or `None` before it.
    pub fn last_power_cut(&self) -> Option<PowerCut> {
        lock_storage(&self.0).last_cut
    }

    /// How often its cache was flushed.
    pub fn flush_count(&self) -> u64 {
        lock_storage(&self.0).flush_count
    }
}

impl Storage {
    /// Its size, in bytes.
    pub(super) fn size(&self) -> u64 {
        self.sector_count * SECTOR_SIZE as u64
    }
    /// The sector numbers of a byte range, or `None` if it is unaligned or out of bounds.
    pub(super) fn sector_range(&self, offset: u64, length: u32) -> Option<std::ops::Range<u64>> {
        let sector_size = SECTOR_SIZE as u64;
        let end = offset.checked_add(length.into())?;
        let is_valid = offset.is_multiple_of(sector_size) && end.is_multiple_of(sector_size) && end <= self.size();
        is_valid.then(|| offset / sector_size..end / sector_size)
    }
    pub(super) fn read(&self, sectors: std::ops::Range<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in sectors {
            match self.cached.get(&number).or_else(|| self.durable.get(&number)) {
                Some(sector) => bytes.extend_from_slice(&sector[..]),
                None => bytes.resize(bytes.len() + SECTOR_SIZE, 0),
            }
        }
        bytes
    }
    pub(super) fn write(&mut self, sectors: std::ops::Range<u64>, bytes: &[u8]) {
        for (number, sector) in sectors.zip(bytes.as_chunks::<SECTOR_SIZE>().0) {
            self.cached.insert(number, Box::new(*sector));
        }
    }
    /// Flushes the cache, unless a power cut is scheduled.
    pub(super) fn flush(&mut self) {
        if let Some(seed) = self.scheduled_cut_seed.take() {
            return self.cut_power(seed);
        }
        self.flush_count += 1;
        let mut cached = std::mem::take(&mut self.cached);
        self.durable.append(&mut cached);
    }
    fn cut_power(&mut self, seed: u64) {
        self.generation += 1;
        let mut cut = PowerCut { survived: 0, lost: 0 };
        let survival_eighths = match splitmix64(seed) % 3 {
            0 => 0,
            1 => 4,
            _ => 7,
        };
        for (number, sector) in std::mem::take(&mut self.cached) {
            if splitmix64(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) % 8 < survival_eighths {
                self.durable.insert(number, sector);
                cut.survived += 1;
            } else {
                cut.lost += 1;
            }
        }
        self.last_cut = Some(cut);
    }
}

pub(super) fn lock_storage(storage: &Mutex<Storage>) -> MutexGuard<'_, Storage> {
    storage.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A pseudo-random number: the finaliser of splitmix64.
pub fn splitmix64(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn power_cut_loses_only_unflushed_sectors_in_varying_proportions() {
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..20 {
            let disk = Disk::from_image(&vec![0; 300 * SECTOR_SIZE][..]);
            let write = |number: u64, byte: u8| lock_storage(&disk.0).write(number..number + 1, &[byte; SECTOR_SIZE]);
            (0..200).for_each(|number| write(number, 1));
            lock_storage(&disk.0).flush();
            (100..300).for_each(|number| write(number, 2));
            disk.cut_power_at_flush(seed);
            assert_eq!(disk.last_power_cut(), None);
            lock_storage(&disk.0).flush();
            let cut = disk.last_power_cut().unwrap();
            assert_eq!(cut.survived + cut.lost, 200);
            seen.insert(cut.survived.div_ceil(50));
            let storage = lock_storage(&disk.0);
            let found: Vec<u8> = (0..300).map(|number| storage.read(number..number + 1)[0]).collect();
            assert!(found[..100].iter().all(|byte| *byte == 1), "flushed sectors survive: {found:?}");
            assert!(
                found[100..200].iter().all(|byte| [1, 2].contains(byte)),
                "overwritten sectors hold the old or the new data: {found:?}"
            );
            assert_eq!(found.iter().filter(|byte| **byte == 2).count(), cut.survived);
        }
        assert!(
            seen.contains(&0) && seen.contains(&4) && seen.len() > 2,
            "none, some and nearly all sectors survive across seeds: {seen:?}"
        );
    }
}
