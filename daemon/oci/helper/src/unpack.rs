//! Unpacks one layer from standard input into a directory. It runs in a dedicated process that chroots into the
//! directory before reading, so no path, link or device in the layer can refer to anything outside.
//!
//! Layers are stored separately, so whiteouts are converted to the overlayfs format (a 0/0 character device or an
//! opaque attribute). Total size, entry count and name lengths are limited, and a reserve of disk space stays free.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nomadd_oci::wire::{Limits, UnpackRequest, UnpackResponse};
use rustix::fs::{AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};

use crate::archive::{Archive, Entry, EntryKind, TarError};
use crate::process::{self, Failure};
use crate::space::{self, SpaceMonitor};
use crate::zstd::ZstdReader;

/// The kernel's limit on a path, in bytes.
const MAX_PATH_BYTES: usize = 4095;
/// The limit on one path component, in bytes.
const MAX_NAME_BYTES: usize = 255;
/// The maximum directory depth.
const MAX_DEPTH: usize = 512;
/// The attribute that makes a directory hide its counterparts in lower layers.
const OPAQUE_XATTR: &str = "trusted.overlay.opaque";

/// Runs the `unpack` subcommand and prints one response line.
pub fn main(argument: &str) -> ExitCode {
    let unpacked = serde_json::from_str::<UnpackRequest>(argument)
        .map_err(Failure::from_local_error)
        .and_then(|request| {
            enter_chroot(&request.directory).map_err(Failure::from_local_error).map(|()| request.limits)
        })
        .and_then(|limits| unpack(io::stdin().lock(), &limits));
    let (response, code) = match unpacked {
        Ok((bytes, entries)) => (UnpackResponse::Done { bytes, entries }, ExitCode::SUCCESS),
        Err(Failure { reason, recoverability }) => {
            (UnpackResponse::Failed { reason, recoverability }, ExitCode::FAILURE)
        }
    };
    process::print_json_line(&response);
    code
}

/// Chroots this process into a directory.
fn enter_chroot(directory: &Path) -> io::Result<()> {
    process::set_resource_limits()?;
    rustix::process::chroot(directory)?;
    std::env::set_current_dir("/")?;
    rustix::process::umask(Mode::empty());
    Ok(())
}

/// Unpacks a layer, compressed or not, into `/`.
fn unpack(input: impl Read, limits: &Limits) -> Result<(u64, u64), Failure> {
    let mut input = BufReader::with_capacity(256 << 10, input);
    let mut unpacker = Unpacker::new(limits).map_err(|error| EntryError::Io(error).into_failure(Path::new("/")))?;
    let magic = input.fill_buf().map_err(Failure::from_local_error)?;
    match magic {
        [0x1f, 0x8b, ..] => unpacker.unpack_archive(flate2::bufread::MultiGzDecoder::new(&mut input))?,
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            unpacker.unpack_archive(ZstdReader::new(&mut input))?
        }
        _ => unpacker.unpack_archive(&mut input)?,
    }
    unpacker.finish()?;
    // Drain the input so that the writer sees no closed pipe. Trailing data is part of the digest.
    io::copy(&mut input, &mut io::sink()).map_err(Failure::from_local_error)?;
    Ok((unpacker.unpacked_bytes, unpacker.entry_count))
}

struct Unpacker<'a> {
    limits: &'a Limits,
    free_space_monitor: SpaceMonitor,
    unpacked_bytes: u64,
    entry_count: u64,
    /// Directory timestamps, applied last because adding entries changes them.
    directory_times: BTreeMap<PathBuf, Timestamps>,
    buffer: Vec<u8>,
}

impl<'a> Unpacker<'a> {
    fn new(limits: &'a Limits) -> io::Result<Self> {
        let mut free_space_monitor = SpaceMonitor::new(File::open("/")?, limits.min_free_bytes);
        free_space_monitor.check()?;
        Ok(Self {
            limits,
            free_space_monitor,
            unpacked_bytes: 0,
            entry_count: 0,
            directory_times: BTreeMap::new(),
            buffer: vec![0; 256 << 10],
        })
    }

    fn unpack_archive(&mut self, reader: impl Read) -> Result<(), Failure> {
        let mut archive = Archive::new(reader);
        while let Some(entry) = archive.next_entry().map_err(archive_failure)? {
            let path = image_path(&entry.path).map_err(Failure::unrecoverable)?;
            let new_entries = 1 + count_missing_parents(&path);
            self.entry_count += new_entries;
            if self.entry_count > self.limits.max_layer_entries {
                let reason = format!("it has more than {} files", self.limits.max_layer_entries);
                return Err(Failure::unrecoverable(reason));
            }
            self.free_space_monitor
                .record_write(new_entries * space::BYTES_PER_ENTRY)
                .map_err(|error| EntryError::Io(error).into_failure(&path))?;
            self.unpack_entry(&entry, &path, &mut archive).map_err(|entry_error| entry_error.into_failure(&path))?;
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Failure> {
        for (path, times) in &self.directory_times {
            // A later entry may have replaced the directory.
            if is_directory(path) {
                rustix::fs::utimensat(CWD, path, times, AtFlags::SYMLINK_NOFOLLOW)
                    .map_err(|error| EntryError::Io(error.into()).into_failure(path))?;
            }
        }
        Ok(())
    }

    fn unpack_entry<R: Read>(
        &mut self,
        entry: &Entry,
        path: &Path,
        archive: &mut Archive<R>,
    ) -> Result<(), EntryError> {
        let Some(name) = path.file_name() else {
            return if entry.kind == EntryKind::Directory {
                self.apply_metadata(entry, path)
            } else {
                Err(EntryError::Invalid("it is the root"))
            };
        };
        create_parents(path)?;
        if let Some(hidden_name) = name.as_bytes().strip_prefix(b".wh.") {
            return apply_whiteout(path, hidden_name);
        }
        if matches!(entry.kind, EntryKind::CharDevice | EntryKind::BlockDevice) && (entry.major, entry.minor) == (0, 0)
        {
            return apply_whiteout(path, name.as_bytes());
        }
        match fs::symlink_metadata(path) {
            Ok(existing) if existing.is_dir() && entry.kind == EntryKind::Directory => {
                return self.apply_metadata(entry, path);
            }
            Ok(existing) if existing.is_dir() => nomadd_oci::store::remove_tree(path)?,
            Ok(existing) => {
                fs::remove_file(path)?;
                // A directory that replaces a whiteout must still hide the lower layers' contents.
                if existing.file_type().is_char_device() && existing.rdev() == 0 && entry.kind == EntryKind::Directory {
                    fs::create_dir(path)?;
                    mark_opaque(path)?;
                    return self.apply_metadata(entry, path);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
        let mode = Mode::from_bits_truncate(entry.mode);
        let mknod = |kind, device| Ok::<_, EntryError>(rustix::fs::mknodat(CWD, path, kind, mode, device)?);
        let device = || rustix::fs::makedev(entry.major, entry.minor);
        match entry.kind {
            EntryKind::File => return self.unpack_file(entry, path, archive),
            EntryKind::HardLink => {
                let target = image_path(&entry.link_target).map_err(EntryError::Rejected)?;
                if !fs::symlink_metadata(&target).is_ok_and(|existing| !existing.is_dir()) {
                    let target = display_path(&target);
                    return Err(EntryError::Rejected(format!(
                        "it is a hard link to {target}, which the layer does not have"
                    )));
                }
                // The link target already has its metadata.
                return Ok(rustix::fs::linkat(CWD, &target, CWD, path, AtFlags::empty())?);
            }
            EntryKind::Symlink => {
                if entry.link_target.is_empty()
                    || entry.link_target.len() > MAX_PATH_BYTES
                    || entry.link_target.contains(&0)
                {
                    return Err(EntryError::Invalid("it is a symbolic link with an invalid target"));
                }
                std::os::unix::fs::symlink(OsStr::from_bytes(&entry.link_target), path)?;
            }
            EntryKind::Directory => fs::create_dir(path)?,
            EntryKind::Fifo => mknod(FileType::Fifo, 0)?,
            EntryKind::CharDevice => mknod(FileType::CharacterDevice, device())?,
            EntryKind::BlockDevice => mknod(FileType::BlockDevice, device())?,
        }
        self.apply_metadata(entry, path)
    }

    fn unpack_file<R: Read>(&mut self, entry: &Entry, path: &Path, archive: &mut Archive<R>) -> Result<(), EntryError> {
        self.unpacked_bytes = self.unpacked_bytes.saturating_add(entry.size);
        if self.unpacked_bytes > self.limits.max_layer_bytes {
            let max = self.limits.max_layer_bytes >> 20;
            return Err(EntryError::Rejected(format!("with it the layer is larger than {max} MB unpacked")));
        }
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600).custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
        let mut file = options.open(path)?;
        let mut content = archive.content();
        loop {
            let read = content.read(&mut self.buffer).map_err(|error| EntryError::Archive(error.into()))?;
            if read == 0 {
                break;
            }
            file.write_all(&self.buffer[..read])?;
            self.free_space_monitor.record_write(read as u64)?;
        }
        rustix::fs::fchown(&file, Some(Uid::from_raw(entry.uid)), Some(Gid::from_raw(entry.gid)))?;
        rustix::fs::fchmod(&file, Mode::from_bits_truncate(entry.mode))?;
        for (name, value) in allowed_xattrs(entry)? {
            rustix::fs::fsetxattr(&file, &*name, value, XattrFlags::empty()).or_else(ignore_unsupported)?;
        }
        Ok(rustix::fs::futimens(&file, &timestamps(entry))?)
    }

    /// Applies owner, mode, extended attributes and timestamps to an entry that is not a regular file.
    fn apply_metadata(&mut self, entry: &Entry, path: &Path) -> Result<(), EntryError> {
        let (uid, gid) = (Uid::from_raw(entry.uid), Gid::from_raw(entry.gid));
        rustix::fs::chownat(CWD, path, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        if entry.kind != EntryKind::Symlink {
            rustix::fs::chmodat(CWD, path, Mode::from_bits_truncate(entry.mode), AtFlags::empty())?;
        }
        for (name, value) in allowed_xattrs(entry)? {
            rustix::fs::lsetxattr(path, &*name, value, XattrFlags::empty()).or_else(ignore_unsupported)?;
        }
        let times = timestamps(entry);
        if entry.kind == EntryKind::Directory {
            self.directory_times.insert(path.to_owned(), times);
            return Ok(());
        }
        Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// An error in unpacking one entry.
enum EntryError {
    /// The entry is invalid.
    Invalid(&'static str),
    /// The entry is invalid, with a formatted message.
    Rejected(String),
    /// The archive is malformed.
    Archive(TarError),
    /// An I/O error on this host.
    Io(io::Error),
}

impl From<io::Error> for EntryError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<rustix::io::Errno> for EntryError {
    fn from(error: rustix::io::Errno) -> Self {
        Self::Io(error.into())
    }
}

impl EntryError {
    fn into_failure(self, path: &Path) -> Failure {
        let path = display_path(path);
        match self {
            Self::Invalid(reason) => Failure::unrecoverable(format!("its entry {path} is rejected: {reason}")),
            Self::Rejected(reason) => Failure::unrecoverable(format!("its entry {path} is rejected: {reason}")),
            Self::Archive(error) => archive_failure(error),
            Self::Io(error) if error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error()) => {
                Failure::unrecoverable(format!("its entry {path} is rejected: {error}"))
            }
            Self::Io(error) => match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => space::disk_full(),
                io::ErrorKind::NotADirectory | io::ErrorKind::InvalidFilename => {
                    Failure::unrecoverable(format!("its entry {path} is rejected: {error}"))
                }
                _ => Failure::recoverable(format!("its entry {path} cannot be written: {error}")),
            },
        }
    }
}

fn archive_failure(error: TarError) -> Failure {
    match error {
        TarError::Read(error) => Failure::unrecoverable(format!("it is damaged or truncated: {error}")),
        error => Failure::unrecoverable(error.to_string()),
    }
}

/// Formats a path for a message, as one line of bounded length.
pub fn display_path(path: &Path) -> String {
    let text = path.to_string_lossy();
    let truncated: String = text.chars().take(200).collect();
    format!("{truncated:?}{}", if truncated.len() < text.len() { "…" } else { "" })
}

/// Converts an entry's name to an absolute path. Rejects names that escape the root or are not valid file names.
fn image_path(name: &[u8]) -> Result<PathBuf, String> {
    checked_entry_path(name, "image")
}

/// Like [`image_path`], for any archive. `archive_kind` names the archive in messages.
pub fn checked_entry_path(name: &[u8], archive_kind: &str) -> Result<PathBuf, String> {
    let reject = |reason: &str| {
        Err(format!("its entry {} is rejected: {reason}", display_path(Path::new(OsStr::from_bytes(name)))))
    };
    if name.len() > MAX_PATH_BYTES {
        return reject("its name is longer than 4095 bytes");
    }
    let mut path = PathBuf::from("/");
    for (depth, part) in name.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")).enumerate() {
        match part {
            b".." => return reject(&format!("its path escapes the {archive_kind}")),
            part if part.contains(&0) => return reject("its name contains a NUL byte"),
            part if part.len() > MAX_NAME_BYTES => return reject("a part of its name is longer than 255 bytes"),
            _ if depth >= MAX_DEPTH => return reject("it is more than 512 directories deep"),
            part => path.push(OsStr::from_bytes(part)),
        }
    }
    Ok(path)
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|existing| existing.is_dir())
}

/// Counts the parent directories that the archive omitted. A single entry may imply hundreds.
fn count_missing_parents(path: &Path) -> u64 {
    path.ancestors().skip(1).take_while(|parent_directory| !parent_directory.exists()).count() as u64
}

/// Creates the parent directories that the archive omitted.
fn create_parents(path: &Path) -> Result<(), EntryError> {
    let Some(parent) = path.parent() else { return Ok(()) };
    match fs::metadata(parent) {
        Ok(existing) if existing.is_dir() => Ok(()),
        Ok(_) => Err(EntryError::Invalid("its parent is a file")),
        Err(_) if parent.is_symlink() => Err(EntryError::Invalid("its parent is a dangling symbolic link")),
        Err(_) => {
            let mut builder = fs::DirBuilder::new();
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o755);
            Ok(builder.recursive(true).create(parent)?)
        }
    }
}

/// Applies a whiteout. `.wh.NAME` hides `NAME` in lower layers, and `.wh..wh..opq` hides the directory's whole lower
/// contents.
fn apply_whiteout(path: &Path, hidden_name: &[u8]) -> Result<(), EntryError> {
    let Some(parent_directory) = path.parent() else { return Err(EntryError::Invalid("it is the root")) };
    match hidden_name {
        b".wh..opq" => mark_opaque(parent_directory),
        // AUFS metadata in old layers.
        other if other.starts_with(b".wh.") => Ok(()),
        b"" | b"." | b".." => Err(EntryError::Invalid("it is a whiteout without a valid name")),
        name => {
            let path = parent_directory.join(OsStr::from_bytes(name));
            match fs::symlink_metadata(&path) {
                // The directory belongs to this layer, so the whiteout only applies to lower layers.
                Ok(existing) if existing.is_dir() => mark_opaque(&path),
                Ok(_) => Ok(()),
                Err(_) => Ok(rustix::fs::mknodat(CWD, &path, FileType::CharacterDevice, Mode::empty(), 0)?),
            }
        }
    }
}

fn mark_opaque(directory: &Path) -> Result<(), EntryError> {
    Ok(rustix::fs::lsetxattr(directory, OPAQUE_XATTR, b"y", XattrFlags::empty())?)
}

/// Returns the extended attributes that a layer may set: `user.*` and file capabilities. Overlayfs attributes would let
/// it reach into other layers, and all others are specific to the build host.
fn allowed_xattrs(entry: &Entry) -> Result<Vec<(CString, &[u8])>, EntryError> {
    let mut allowed = Vec::new();
    for (name, value) in &entry.xattrs {
        // Rootless Podman and Buildah leave these attributes from their build overlay. They are skipped.
        let is_build_leftover = matches!(&name[..], b"trusted.overlay.origin" | b"trusted.overlay.impure");
        if is_build_leftover || name.starts_with(b"user.overlay.") {
            continue;
        }
        if name.starts_with(b"trusted.overlay.") {
            return Err(EntryError::Invalid("it has extended attributes that are reserved for overlayfs"));
        }
        let is_allowed = name.starts_with(b"user.") || name == b"security.capability";
        if let (true, Ok(name)) = (is_allowed, CString::new(name.clone())) {
            allowed.push((name, value.as_slice()));
        }
    }
    Ok(allowed)
}

/// Ignores unsupported attributes: links and devices cannot have `user.*` attributes, and some file systems have none.
fn ignore_unsupported(error: rustix::io::Errno) -> rustix::io::Result<()> {
    match error {
        rustix::io::Errno::NOTSUP | rustix::io::Errno::PERM => Ok(()),
        error => Err(error),
    }
}

fn timestamps(entry: &Entry) -> Timestamps {
    let time = Timespec { tv_sec: entry.mtime_secs, tv_nsec: entry.mtime_nanos.into() };
    Timestamps { last_access: time, last_modification: time }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_paths_cannot_escape_the_root() {
        for (name, path) in [("a/b", "/a/b"), ("/a", "/a"), ("./a//./b/", "/a/b"), ("./", "/"), ("a\nb", "/a\nb")] {
            assert_eq!(image_path(name.as_bytes()).unwrap(), Path::new(path), "{name:?}");
        }
        let long = "x".repeat(256);
        let deep = "d/".repeat(513);
        for (name, reason) in [
            ("../a", "escapes"),
            ("a/../../b", "escapes"),
            ("a/..", "escapes"),
            ("a\0b", "NUL byte"),
            (&long, "longer than 255"),
            (&deep, "512 directories"),
        ] {
            let error = image_path(name.as_bytes()).unwrap_err();
            assert!(error.contains(reason) && !error.contains('\n'), "{error}");
        }
        assert!(image_path(&[b'a'; 5000]).unwrap_err().contains("longer than 4095"));
    }
}
