//! Unpacks a download within the client's limits. Modes and times are preserved, but not owners or set-id bits.
//!
//! Nothing is ever written through a symbolic link. The parent process checks link targets afterwards.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use nomadd_oci::artifact::ArtifactConfig;
use nomadd_taskconfig::artifact::{Compression, Format};

use super::download::{DOWNLOAD_FILE, EXTRACT_DIR};
use super::{disk_failure, transfer};
use crate::archive::{Archive, EntryKind};
use crate::process::Failure;
use crate::space::{self, SpaceMonitor};
use crate::unpack::{checked_entry_path, display_path};
use crate::zstd::ZstdReader;

/// The longest target of a link, in bytes.
const MAX_LINK_TARGET_BYTES: u64 = 4096;
/// The bytes allowed per entry for tar headers and padding.
const HEADER_ALLOWANCE: u64 = 16 << 10;

/// Replaces [`DOWNLOAD_FILE`] by its content, or for an archive by [`EXTRACT_DIR`].
pub fn extract(format: Format, config: &ArtifactConfig) -> Result<(), Failure> {
    let disk_error = |error| disk_failure(&error);
    let input = BufReader::with_capacity(256 << 10, File::open(DOWNLOAD_FILE).map_err(disk_error)?);
    fs::remove_file(DOWNLOAD_FILE).and_then(|()| fs::create_dir(EXTRACT_DIR)).map_err(disk_error)?;
    let mut extractor = Extractor {
        config,
        free_space_monitor: transfer::space_monitor()?,
        written_bytes: 0,
        entry_count: 0,
        buffer: vec![0; 256 << 10],
    };
    match format {
        Format::CompressedFile(compression) => {
            extractor.write_file(Path::new(DOWNLOAD_FILE), decompress(input, Some(compression)), 0o644, None)
        }
        Format::Tar(compression) => extractor.extract_tar(decompress(input, compression)),
        Format::Zip => extractor.extract_zip(input),
    }
}

/// The name of an entry as a relative path without `..`.
pub fn entry_path(name: &[u8]) -> Result<PathBuf, Failure> {
    Ok(checked_entry_path(name, "artifact").map_err(Failure::recoverable)?.components().skip(1).collect())
}

/// Fails if there are more files than the client allows.
pub fn check_file_count(count: u64, limit: u64) -> Result<(), Failure> {
    match limit > 0 && count > limit {
        true => Err(Failure::recoverable(format!(
            "it contains too many files: {count} > {limit} (client.artifact.decompression_file_count_limit)"
        ))),
        false => Ok(()),
    }
}

fn decompress(input: BufReader<File>, compression: Option<Compression>) -> Box<dyn Read> {
    match compression {
        None => Box::new(input),
        Some(Compression::Gzip) => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        Some(Compression::Bzip2) => Box::new(bzip2::bufread::MultiBzDecoder::new(input)),
        Some(Compression::Xz) => Box::new(lzma_rust2::XzReader::new_mem_limit(input, true, 256 << 10)),
        Some(Compression::Zstd) => Box::new(ZstdReader::new(input)),
    }
}

fn unpack_failure(error: impl std::fmt::Display) -> Failure {
    Failure::recoverable(format!("it cannot be unpacked: {error}; if it has another format, set the option archive"))
}

fn entry_rejected(path: &Path, reason: &str) -> Failure {
    Failure::recoverable(format!("its entry {} is rejected: {reason}", display_path(path)))
}

fn to_system_time(seconds: i64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds.try_into().ok()?))
}

struct Extractor<'a> {
    config: &'a ArtifactConfig,
    free_space_monitor: SpaceMonitor,
    written_bytes: u64,
    entry_count: u64,
    buffer: Vec<u8>,
}

impl Extractor<'_> {
    fn extract_tar(&mut self, input: impl Read) -> Result<(), Failure> {
        // Headers and padding are not written to disk, but could still decompress without bound.
        let ArtifactConfig { decompression_size_limit: max_bytes, decompression_file_count_limit: max_files, .. } =
            *self.config;
        let header_bytes =
            if max_files == 0 { u64::MAX } else { max_files.saturating_add(64).saturating_mul(HEADER_ALLOWANCE) };
        let mut input = input.take(if max_bytes == 0 { u64::MAX } else { max_bytes.saturating_add(header_bytes) });
        let unpacked = self.extract_tar_entries(&mut input).and_then(|()| {
            // The checksum of a compressed stream is at its end.
            io::copy(&mut input, &mut io::sink()).map(drop).map_err(unpack_failure)
        });
        if input.limit() == 0 {
            return transfer::check_size(u64::MAX, max_bytes, "decompression_size_limit");
        }
        unpacked
    }

    fn extract_tar_entries(&mut self, input: impl Read) -> Result<(), Failure> {
        let mut archive = Archive::new(input);
        while let Some(entry) = archive.next_entry().map_err(unpack_failure)? {
            let name = entry_path(&entry.path)?;
            let path = self.prepare_entry(&name, entry.kind == EntryKind::Directory)?;
            match entry.kind {
                EntryKind::Directory => create_directory(&path, entry.mode)?,
                EntryKind::File => {
                    self.write_file(&path, archive.content(), entry.mode, to_system_time(entry.mtime_secs))?
                }
                EntryKind::Symlink => create_symlink(&name, &entry.link_target)?,
                EntryKind::HardLink => {
                    let target = Path::new(EXTRACT_DIR).join(entry_path(&entry.link_target)?);
                    if target.ancestors().any(Path::is_symlink) || !target.is_file() {
                        return Err(entry_rejected(
                            &name,
                            "it is a hard link to something other than a file in the archive",
                        ));
                    }
                    // A copy counts against the limits as it would when the artifact is moved to another file system.
                    let original = File::open(&target).map_err(|error| disk_failure(&error))?;
                    self.write_file(&path, original, entry.mode, to_system_time(entry.mtime_secs))?;
                }
                EntryKind::CharDevice | EntryKind::BlockDevice | EntryKind::Fifo => {
                    return Err(entry_rejected(&name, "it is a device or a pipe"));
                }
            }
        }
        Ok(())
    }

    fn extract_zip(&mut self, input: BufReader<File>) -> Result<(), Failure> {
        let mut archive = zip::ZipArchive::new(input).map_err(unpack_failure)?;
        check_file_count(archive.len() as u64, self.config.decompression_file_count_limit)?;
        for index in 0..archive.len() {
            let entry = archive.by_index(index).map_err(unpack_failure)?;
            // Some Windows tools use backslashes as separators, and others write UTF-8 without setting the flag for it.
            let name = std::str::from_utf8(entry.name_raw()).map(Into::into).or_else(|_| entry.name());
            let name = name.map_err(unpack_failure)?.replace('\\', "/");
            let (is_directory, name) = (name.ends_with('/'), entry_path(name.as_bytes())?);
            let path = self.prepare_entry(&name, is_directory)?;
            let mode = entry.unix_mode().filter(|mode| mode & 0o777 != 0);
            if is_directory {
                create_directory(&path, mode.filter(|mode| mode & 0o100 != 0).unwrap_or(0o755))?;
            } else if entry.is_symlink() {
                let mut target = Vec::new();
                entry.take(MAX_LINK_TARGET_BYTES).read_to_end(&mut target).map_err(unpack_failure)?;
                create_symlink(&name, &target)?;
            } else {
                let modified = entry.last_modified().and_then(|mtime| {
                    let (year, month, day, hour, minute, second) =
                        (mtime.year(), mtime.month(), mtime.day(), mtime.hour(), mtime.minute(), mtime.second());
                    let text = format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z");
                    to_system_time(text.parse::<jiff::Timestamp>().ok()?.as_second())
                });
                self.write_file(&path, entry, mode.unwrap_or(0o644), modified)?;
            }
        }
        Ok(())
    }

    /// Counts an entry, creates the directories above it, and removes an earlier entry of its name. Returns its path.
    fn prepare_entry(&mut self, name: &Path, is_directory: bool) -> Result<PathBuf, Failure> {
        let disk_error = |error| disk_failure(&error);
        self.count_entry()?;
        let mut path = PathBuf::from(EXTRACT_DIR);
        for part in name.parent().unwrap_or(Path::new("")) {
            path.push(part);
            match fs::symlink_metadata(&path) {
                Ok(existing) if existing.is_dir() => {}
                Ok(_) => return Err(entry_rejected(name, "its parent is a symbolic link or a file")),
                Err(_) => self.count_entry().and_then(|()| fs::create_dir(&path).map_err(disk_error))?,
            }
        }
        path.extend(name.file_name());
        match fs::symlink_metadata(&path) {
            Ok(existing) if existing.is_dir() && !is_directory => {
                return Err(entry_rejected(name, "a directory has the same name"));
            }
            Ok(existing) if !existing.is_dir() => fs::remove_file(&path).map_err(disk_error)?,
            _ => {}
        }
        Ok(path)
    }

    fn count_entry(&mut self) -> Result<(), Failure> {
        self.entry_count += 1;
        check_file_count(self.entry_count, self.config.decompression_file_count_limit)?;
        self.free_space_monitor.record_write(space::BYTES_PER_ENTRY).map_err(|error| disk_failure(&error))
    }

    /// Writes a file, counting the actual bytes instead of the size in the header.
    fn write_file(
        &mut self,
        path: &Path,
        mut content: impl Read,
        mode: u32,
        modified: Option<SystemTime>,
    ) -> Result<(), Failure> {
        let disk_error = |error| disk_failure(&error);
        let mut file = File::create_new(path).map_err(disk_error)?;
        while let read @ 1.. = content.read(&mut self.buffer).map_err(unpack_failure)? {
            self.written_bytes += read as u64;
            transfer::check_size(self.written_bytes, self.config.decompression_size_limit, "decompression_size_limit")?;
            file.write_all(&self.buffer[..read])
                .and_then(|()| self.free_space_monitor.record_write(read as u64))
                .map_err(disk_error)?;
        }
        file.set_permissions(Permissions::from_mode(mode & 0o777 | 0o400)).map_err(disk_error)?;
        modified.map_or(Ok(()), |modified| file.set_modified(modified)).map_err(disk_error)
    }
}

/// Creates a directory. The owner keeps full access, because it has yet to be filled and moved.
fn create_directory(path: &Path, mode: u32) -> Result<(), Failure> {
    let created =
        fs::create_dir_all(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode & 0o777 | 0o700)));
    created.map_err(|error| disk_failure(&error))
}

fn create_symlink(name: &Path, target: &[u8]) -> Result<(), Failure> {
    symlink(OsStr::from_bytes(target), Path::new(EXTRACT_DIR).join(name))
        .map_err(|error| entry_rejected(name, &error.to_string()))
}
