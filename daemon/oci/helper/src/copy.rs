//! Merges layers by copying, for hosts without overlayfs, and populates new volumes. Every operation is relative to an
//! open directory and follows no symlink, so a layer cannot escape the destination. Hard links are preserved, because a
//! small layer can link to a large file many times.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nomadd_oci::wire::{CopyRequest, Limits};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};

use crate::process;
use crate::space::{self, SpaceMonitor};

const OPAQUE_XATTR: &str = "trusted.overlay.opaque";
/// The size limit of one extended attribute, and of the list of attribute names.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Runs the `copy` subcommand.
pub fn main(argument: &str) -> ExitCode {
    let result = process::set_resource_limits().and_then(|()| {
        let CopyRequest { layers, to } = serde_json::from_str(argument)?;
        let to = open_dir(CWD, &to)?;
        layers.iter().try_for_each(|layer| LayerCopier::new(&to)?.merge(&open_dir(CWD, layer)?, &to, Path::new("")))
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", nomadd_text::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn open_dir(parent_fd: impl std::os::fd::AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent_fd, name, flags, Mode::empty())?)
}

/// Copies one layer.
struct LayerCopier<'a> {
    /// The destination directory.
    root: &'a OwnedFd,
    free_space_monitor: SpaceMonitor,
    /// How many more bytes may be copied before the layer exceeds its size limit.
    bytes_left: u64,
    /// The destination paths of hard-linked files copied so far, by device and inode.
    hard_links: BTreeMap<(u64, u64), PathBuf>,
}

impl<'a> LayerCopier<'a> {
    fn new(root: &'a OwnedFd) -> io::Result<Self> {
        let Limits { max_layer_bytes, min_free_bytes, .. } = Limits::default();
        let free_space_monitor = SpaceMonitor::new(root.try_clone()?.into(), min_free_bytes);
        Ok(Self { root, free_space_monitor, bytes_left: max_layer_bytes, hard_links: BTreeMap::new() })
    }

    /// Merges `from` into `to`, which is at `path` below the destination.
    fn merge(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path) -> io::Result<()> {
        let stat = rustix::fs::fstat(from)?;
        if !path.as_os_str().is_empty() && is_opaque(from) {
            clear_dir(to)?;
        }
        let mut names = Vec::new();
        for entry in Dir::read_from(from)? {
            let name = entry?.file_name().to_owned();
            if !matches!(name.as_bytes(), b"." | b"..") {
                names.push(name);
            }
        }
        for name in names {
            let entry_stat = rustix::fs::statat(from, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            let kind = FileType::from_raw_mode(entry_stat.st_mode);
            let existing = rustix::fs::statat(to, &name, AtFlags::SYMLINK_NOFOLLOW).ok();
            let existing_is_directory =
                existing.is_some_and(|existing| FileType::from_raw_mode(existing.st_mode) == FileType::Directory);
            if existing.is_some() && !(existing_is_directory && kind == FileType::Directory) {
                remove_entry(to, &name, existing_is_directory)?;
            }
            self.free_space_monitor.record_write(space::BYTES_PER_ENTRY)?;
            let relative = path.join(OsStr::from_bytes(name.as_bytes()));
            match kind {
                FileType::CharacterDevice if entry_stat.st_rdev == 0 => {}
                FileType::Directory => {
                    if !existing_is_directory {
                        rustix::fs::mkdirat(to, &name, Mode::from(0o700))?;
                    }
                    self.merge(&open_dir(from, &name)?, &open_dir(to, &name)?, &relative)?;
                }
                FileType::RegularFile => match self.hard_links.get(&(entry_stat.st_dev, entry_stat.st_ino)) {
                    Some(original) => self.copy_hard_link(original, to, &name)?,
                    None => {
                        self.copy_file(from, to, &name, &entry_stat)?;
                        if entry_stat.st_nlink > 1 {
                            self.hard_links.insert((entry_stat.st_dev, entry_stat.st_ino), relative);
                        }
                    }
                },
                FileType::Symlink => {
                    let target = rustix::fs::readlinkat(from, &name, Vec::new())?;
                    rustix::fs::symlinkat(target, to, &name)?;
                    apply_metadata_at(to, &name, &entry_stat)?;
                }
                kind => {
                    rustix::fs::mknodat(to, &name, kind, Mode::from_raw_mode(entry_stat.st_mode), entry_stat.st_rdev)?;
                    apply_metadata_at(to, &name, &entry_stat)?;
                }
            }
        }
        apply_metadata(from, to, &stat)
    }

    /// Creates a hard link to a file that was already copied.
    fn copy_hard_link(&self, original: &Path, to: &OwnedFd, name: &CString) -> io::Result<()> {
        let directory =
            original.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = rustix::fs::openat2(self.root, directory, flags, Mode::empty(), resolve)?;
        Ok(rustix::fs::linkat(&directory, original.file_name().unwrap_or_default(), to, name, AtFlags::empty())?)
    }

    fn copy_file(&mut self, from: &OwnedFd, to: &OwnedFd, name: &CString, stat: &Stat) -> io::Result<()> {
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        let too_large = || io::Error::new(io::ErrorKind::FileTooLarge, "the content exceeds the size limit of a layer");
        self.bytes_left = self.bytes_left.checked_sub(size).ok_or_else(too_large)?;
        let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let source = rustix::fs::openat(from, name, flags | OFlags::RDONLY, Mode::empty())?;
        let create_flags = flags | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let target = rustix::fs::openat(to, name, create_flags, Mode::from(0o600))?;
        let (mut reader, mut writer) = (std::fs::File::from(source), std::fs::File::from(target));
        self.free_space_monitor.copy(&mut reader, &mut writer)?;
        apply_metadata(&reader.into(), &writer.into(), stat)
    }
}

/// Copies owner, mode, extended attributes and timestamps.
fn apply_metadata(from: &OwnedFd, to: &OwnedFd, stat: &Stat) -> io::Result<()> {
    rustix::fs::fchown(to, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    let mut names = vec![0; MAX_XATTR_BYTES];
    let length = rustix::fs::flistxattr(from, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        if name.starts_with(b"trusted.overlay.") {
            continue;
        }
        let mut value = vec![0; MAX_XATTR_BYTES];
        let length = rustix::fs::fgetxattr(from, name, &mut value[..])?;
        rustix::fs::fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(rustix::fs::futimens(to, &timestamps(stat))?)
}

fn apply_metadata_at(to: &OwnedFd, name: &CString, stat: &Stat) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    rustix::fs::chownat(to, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(rustix::fs::utimensat(to, name, &timestamps(stat), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn timestamps(stat: &Stat) -> Timestamps {
    let time = |seconds, nanoseconds: u64| Timespec { tv_sec: seconds, tv_nsec: nanoseconds.cast_signed() };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

fn is_opaque(directory: &OwnedFd) -> bool {
    let mut value = [0; 8];
    rustix::fs::fgetxattr(directory, OPAQUE_XATTR, &mut value[..]).is_ok_and(|length| &value[..length] == b"y")
}

fn clear_dir(directory: &OwnedFd) -> io::Result<()> {
    let entries: Vec<_> = Dir::read_from(directory)?.collect::<Result<_, _>>()?;
    for entry in entries {
        let name = entry.file_name();
        if !matches!(name.to_bytes(), b"." | b"..") {
            let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
            remove_entry(directory, name, FileType::from_raw_mode(stat.st_mode) == FileType::Directory)?;
        }
    }
    Ok(())
}

fn remove_entry(parent_fd: &OwnedFd, name: &std::ffi::CStr, is_directory: bool) -> io::Result<()> {
    if is_directory {
        clear_dir(&open_dir(parent_fd, name)?)?;
        return Ok(rustix::fs::unlinkat(parent_fd, name, AtFlags::REMOVEDIR)?);
    }
    Ok(rustix::fs::unlinkat(parent_fd, name, AtFlags::empty())?)
}
