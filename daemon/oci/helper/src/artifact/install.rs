//! Inspects a staged artifact (one that was downloaded to a temporary directory) and moves it to its destination.
//!
//! Running tasks can write to the destination, so every step there is relative to an open directory, and no link is
//! followed out of the allocation's directory.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Component, Path, PathBuf};

use nomadd_oci::artifact::ArtifactConfig;
use rustix::fs::{AtFlags, CWD, FileType, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;

use super::disk_failure;
use crate::process::Failure;
use crate::unpack::display_path;

const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

type Owner = Option<(u32, u32)>;

/// A path below the allocation's directory.
pub struct Destination {
    root: OwnedFd,
    path: PathBuf,
}

impl Destination {
    /// Rejects a path that lexically escapes the root. Links are checked when it is opened.
    pub fn new(root: &Path, configured: &Path) -> Result<Self, Failure> {
        let mut path = PathBuf::new();
        for part in configured.strip_prefix(root).unwrap_or(configured).components() {
            match part {
                Component::Normal(name) => path.push(name),
                Component::CurDir => {}
                Component::ParentDir if path.pop() => {}
                _ => return Err(escape_failure()),
            }
        }
        if path.as_os_str().is_empty() {
            return Err(escape_failure());
        }
        let root = rustix::fs::openat(CWD, root, DIRECTORY_FLAGS, Mode::empty())
            .map_err(|error| disk_failure(&error.into()))?;
        Ok(Self { root, path })
    }

    /// Opens a directory below the root, creating missing components. Links must stay below the path's first component,
    /// which is a task directory or the shared one.
    fn open(&self, path: &Path, owner: Owner) -> io::Result<OwnedFd> {
        let mut names = path.iter();
        let Some(first) = names.next() else { return self.root.try_clone() };
        let top_dir = match create_directory(&self.root, first, owner)? {
            Some(created) => created,
            None => rustix::fs::openat(&self.root, first, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?,
        };
        let (mut directory, mut prefix) = (top_dir.try_clone()?, PathBuf::new());
        for name in names {
            prefix.push(name);
            directory = match create_directory(&directory, name, owner)? {
                Some(created) => created,
                None => open_beneath(&top_dir, &prefix, DIRECTORY_FLAGS)?,
            };
        }
        Ok(directory)
    }
}

/// Creates and opens a directory. Returns `None` if the name exists, and leaves its owner unchanged.
fn create_directory(parent_fd: &OwnedFd, name: &OsStr, owner: Owner) -> io::Result<Option<OwnedFd>> {
    match rustix::fs::mkdirat(parent_fd, name, Mode::from(0o755)) {
        Err(Errno::EXIST) => return Ok(None),
        other => other?,
    }
    let created = rustix::fs::openat(parent_fd, name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?;
    rustix::fs::fchmod(&created, Mode::from(0o755))?;
    set_owner(&created, owner)?;
    Ok(Some(created))
}

/// Moves `staged`, a file or a directory, to the destination. A directory is merged into an existing one.
pub fn install(staged: &Path, destination: &Destination, owner: Owner, config: &ArtifactConfig) -> Result<(), Failure> {
    let kind = fs::symlink_metadata(staged).map_err(|error| disk_failure(&error))?.file_type();
    if kind.is_symlink() {
        return Err(Failure::recoverable("the source selects a symbolic link; select its target instead"));
    }
    inspect_and_chown(staged, owner, config)?;
    let Destination { path, .. } = destination;
    let move_staged = || {
        if kind.is_dir() {
            let directory = destination.open(path, owner)?;
            check_conflicts(staged, &directory)?;
            return merge(staged, &directory);
        }
        let directory = destination.open(path.parent().unwrap_or(Path::new("")), owner)?;
        move_entry(staged, &directory, path.file_name().unwrap_or_default())
    };
    move_staged().map_err(|error| match error.kind() {
        io::ErrorKind::CrossesDevices => escape_failure(),
        io::ErrorKind::IsADirectory => Failure::recoverable(format!(
            "{} is a directory; with mode = \"file\" the destination names the file: {error}",
            display_path(path)
        )),
        io::ErrorKind::StorageFull => Failure::recoverable(format!("its destination {} is full", display_path(path))),
        _ => Failure::recoverable(format!("it cannot be moved to {}: {error}", display_path(path))),
    })
}

fn escape_failure() -> Failure {
    Failure::unrecoverable("artifact destination path escapes alloc directory")
}

fn open_beneath(root: &OwnedFd, path: &Path, flags: OFlags) -> rustix::io::Result<OwnedFd> {
    let open =
        || rustix::fs::openat2(root, path, flags, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS);
    // `openat2` returns `EAGAIN` if anything on the host was renamed during the lookup.
    std::iter::repeat_with(open)
        .take(64)
        .find(|result| !matches!(result, Err(Errno::AGAIN)))
        .unwrap_or(Err(Errno::AGAIN))
}

fn set_owner(file: impl std::os::fd::AsFd, owner: Owner) -> io::Result<()> {
    let Some((uid, gid)) = owner else { return Ok(()) };
    Ok(rustix::fs::fchown(file, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?)
}

/// Rejects escaping links and anything that only a compromised download process could create, and sets the owner.
fn inspect_and_chown(root: &Path, owner: Owner, config: &ArtifactConfig) -> Result<(), Failure> {
    let disk_error = |error: io::Error| disk_failure(&error);
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path).map_err(disk_error)?;
        let relative = path.strip_prefix(root).unwrap_or(&path);
        if metadata.is_dir() {
            for entry in fs::read_dir(&path).map_err(disk_error)? {
                pending.push(entry.map_err(disk_error)?.path());
            }
        } else if metadata.is_symlink() {
            let target = fs::read_link(&path).map_err(disk_error)?;
            if !config.disable_artifact_inspection && !stays_inside(root, relative, &target) {
                return Err(Failure::recoverable(format!(
                    "artifact includes symlink that resolves outside of sandbox: {} leads to {}",
                    display_path(relative),
                    display_path(&target)
                )));
            }
        } else if !metadata.is_file() || metadata.mode() & 0o6000 != 0 {
            return Err(Failure::recoverable(format!(
                "its entry {} is a special or set-id file",
                display_path(relative)
            )));
        }
        if let Some((uid, gid)) = owner {
            lchown(&path, Some(uid), Some(gid)).map_err(disk_error)?;
        }
    }
    Ok(())
}

/// Whether a link stays below `root`. A target with only leading `..` components is checked lexically. Any other must
/// resolve now, because a missing directory could later be supplied as a link.
fn stays_inside(root: &Path, link: &Path, target: &Path) -> bool {
    let parts = || target.components().filter(|part| *part != Component::CurDir);
    let parent_count = parts().take_while(|part| *part == Component::ParentDir).count();
    if parts().skip(parent_count).all(|part| matches!(part, Component::Normal(_))) {
        return parent_count < link.components().count();
    }
    let root = rustix::fs::openat(CWD, root, DIRECTORY_FLAGS, Mode::empty());
    root.and_then(|root| open_beneath(&root, link, OFlags::PATH | OFlags::CLOEXEC)).is_ok()
}

fn is_directory(parent_fd: &OwnedFd, name: &OsStr) -> bool {
    let stat = rustix::fs::statat(parent_fd, name, AtFlags::SYMLINK_NOFOLLOW);
    stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Directory)
}

/// Fails before anything is moved if a file would have to replace a directory.
fn check_conflicts(from: &Path, to: &OwnedFd) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        if !is_directory(to, &name) {
            continue;
        }
        if !entry.file_type()?.is_dir() {
            return Err(io::Error::other(format!("it has a file {name:?} where there is a directory")));
        }
        check_conflicts(
            &entry.path(),
            &rustix::fs::openat(to, &name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty())?,
        )?;
    }
    Ok(())
}

fn merge(from: &Path, to: &OwnedFd) -> io::Result<()> {
    let names: Vec<_> = fs::read_dir(from)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<_>>()?;
    names.iter().try_for_each(|name| move_entry(&from.join(name), to, name))
}

fn move_entry(from: &Path, to: &OwnedFd, name: &OsStr) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    let open = || rustix::fs::openat(to, name, DIRECTORY_FLAGS | OFlags::NOFOLLOW, Mode::empty());
    if metadata.is_dir() && is_directory(to, name) {
        return merge(from, &open()?);
    }
    let unlink = || match rustix::fs::unlinkat(to, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        other => other,
    };
    match rustix::fs::renameat(CWD, from, to, name) {
        Ok(()) => return Ok(()),
        // Another artifact of the task has just created a directory of this name.
        Err(Errno::NOTEMPTY | Errno::EXIST) => return merge(from, &open()?),
        // A file exists where a directory belongs, or the destination is on another file system, as `secrets` is.
        Err(Errno::NOTDIR | Errno::XDEV) => unlink()?,
        Err(error) => return Err(error.into()),
    }
    let (owner, mode) = ((metadata.uid(), metadata.gid()), Mode::from_raw_mode(metadata.mode()));
    if metadata.is_symlink() {
        return Ok(rustix::fs::symlinkat(fs::read_link(from)?, to, name)?);
    }
    let copy = if metadata.is_dir() {
        rustix::fs::mkdirat(to, name, Mode::from(0o700))?;
        let directory = open()?;
        merge(from, &directory)?;
        File::from(directory)
    } else {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(to, name, flags, Mode::from(0o600))?);
        io::copy(&mut File::open(from)?, &mut file).inspect_err(|_| unlink().unwrap_or_default())?;
        file
    };
    set_owner(&copy, Some(owner))?;
    rustix::fs::fchmod(&copy, mode)?;
    copy.set_modified(metadata.modified()?)
}
