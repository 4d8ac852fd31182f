//! Atomic writes, bounded reads, and the removal of untrusted directory trees.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nomadd_fs::{Durability, write_atomic_via_directory};
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, fchmod, openat, renameat, unlinkat};
use rustix::io::Errno;

use super::{StoreError, io_error};

/// Writes a file atomically and durably. After a crash, the next start empties `temp_directory`.
pub fn write_atomic(temp_directory: &Path, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    write_atomic_via_directory(temp_directory, path, bytes, 0o600, Durability::Synced).map_err(io_error("write", path))
}

/// Reads a file of at most `max` bytes.
pub fn read(path: &Path, max: u64) -> io::Result<Vec<u8>> {
    Ok(nomadd_fs::read_bytes(path, max)?)
}

/// Like [`read`], but returns `None` for a missing or oversized file. Other errors, such as too many open files, say
/// nothing about the file and are returned.
pub fn read_optional(path: &Path, max: u64) -> io::Result<Option<Vec<u8>>> {
    match read(path, max) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::FileTooLarge) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The depth up to which directories are emptied in place.
const MAX_DEPTH: u32 = 64;
/// Flags that open a directory without following a symlink.
const DIRECTORY_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Removes a directory tree of any depth. Deep subtrees are first moved to the top, which bounds stack use and open
/// descriptors. Symlinks are never followed. A mount in the tree is left in place and causes an error; a missing tree
/// is not an error.
pub fn remove_tree(top: &Path) -> io::Result<()> {
    match fs::symlink_metadata(top) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return fs::remove_file(top),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    let dir = openat(CWD, top, DIRECTORY_FLAGS, Mode::empty())?;
    let mut moved_count = 0;
    loop {
        let before = moved_count;
        clear_dir(&dir, &dir, MAX_DEPTH, &mut moved_count)?;
        if moved_count == before {
            return fs::remove_dir(top);
        }
    }
}

/// Empties a directory, moving subtrees deeper than `remaining_depth` to `top` for the next round. Moving is the
/// exception because it fails across subvolumes, from an overlay's lower layer, and possibly on a full disk.
fn clear_dir(dir: &OwnedFd, top: &OwnedFd, remaining_depth: u32, moved_count: &mut u64) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let remove = || match unlinkat(dir, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(dir, name, AtFlags::REMOVEDIR),
            removed => removed,
        };
        let removed = match remove() {
            // A non-root user must make a read-only directory writable to empty it, as in Go's module cache.
            Err(Errno::ACCESS) => fchmod(dir, Mode::RWXU).and_then(|()| remove()),
            removed => removed,
        };
        match removed {
            // File systems differ in which of these errors they return.
            Err(Errno::NOTEMPTY | Errno::EXIST) if remaining_depth > 0 => {
                clear_dir(&openat(dir, name, DIRECTORY_FLAGS, Mode::empty())?, top, remaining_depth - 1, moved_count)?;
                unlinkat(dir, name, AtFlags::REMOVEDIR)?;
            }
            Err(Errno::NOTEMPTY | Errno::EXIST) => {
                // An empty directory with that name is replaced; on any other collision, try the next name.
                while let Err(error) = renameat(dir, name, top, format!("moved.{moved_count}")) {
                    match error {
                        Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR => *moved_count += 1,
                        error => return Err(error.into()),
                    }
                }
                *moved_count += 1;
            }
            removed => removed?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_deeper_than_path_max_is_removed_without_following_links() {
        let directory = tempfile::tempdir().unwrap();
        let (top, outside_file) = (directory.path().join("top"), directory.path().join("kept"));
        fs::create_dir(&top).unwrap();
        fs::write(&outside_file, "x").unwrap();
        std::os::unix::fs::symlink(directory.path(), top.join("link")).unwrap();
        let mut parent_fd = rustix::fs::open(&top, OFlags::RDONLY, Mode::empty()).unwrap();
        let name = "d".repeat(100);
        for _ in 0..3000 {
            rustix::fs::mkdirat(&parent_fd, &name, Mode::from(0o755)).unwrap();
            parent_fd = openat(&parent_fd, &name, OFlags::RDONLY, Mode::empty()).unwrap();
        }
        drop(parent_fd);
        fs::create_dir_all(top.join("moved.0/full")).unwrap();
        fs::write(top.join("moved.1"), "x").unwrap();
        remove_tree(&top).unwrap();
        assert!(!top.exists() && outside_file.exists());
        remove_tree(&top).unwrap();
    }

    #[test]
    fn read_only_directories_are_removed_by_their_owner() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let (top, module) = (directory.path().join("top"), directory.path().join("top/module"));
        fs::create_dir_all(module.join("inner")).unwrap();
        fs::write(module.join("inner/file"), "x").unwrap();
        for dir in [module.join("inner"), module] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o555)).unwrap();
        }
        remove_tree(&top).unwrap();
        assert!(!top.exists());
    }

    #[test]
    fn directories_that_cannot_be_renamed_are_removed_in_place() {
        use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
        let directory = tempfile::tempdir().unwrap();
        let subpath = |name: &str| directory.path().join(name);
        // Overlayfs cannot rename a directory of its lower layer. Use a tmpfs, because the test may itself run on an
        // overlay.
        if let Err(error) = mount("tmpfs", directory.path(), "tmpfs", MountFlags::empty(), Some(c"mode=700")) {
            return eprintln!("SKIPPED: nothing can be mounted here: {error}");
        }
        for name in ["lower/top/a/b/c/d", "upper", "work", "root"] {
            fs::create_dir_all(subpath(name)).unwrap();
        }
        fs::write(subpath("lower/top/a/b/c/file"), "x").unwrap();
        let [lower, upper, work] = ["lower", "upper", "work"].map(|name| subpath(name).display().to_string());
        let options = format!("lowerdir={lower},upperdir={upper},workdir={work},redirect_dir=off");
        let options = std::ffi::CString::new(options).unwrap();
        let mounted = mount("overlay", subpath("root"), "overlay", MountFlags::empty(), Some(options.as_c_str()));
        let removed = mounted.map(|()| remove_tree(&subpath("root/top")));
        if removed.is_ok() {
            unmount(subpath("root"), UnmountFlags::DETACH).unwrap();
        }
        unmount(directory.path(), UnmountFlags::DETACH).unwrap();
        match removed {
            Ok(removed) => removed.unwrap(),
            Err(error) => eprintln!("SKIPPED: this host has no overlays: {error}"),
        }
    }

    #[test]
    fn a_write_is_atomic_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        fs::create_dir(directory.path().join("tmp")).unwrap();
        write_atomic(&directory.path().join("tmp"), &path, b"one").unwrap();
        write_atomic(&directory.path().join("tmp"), &path, b"two").unwrap();
        assert_eq!(read(&path, 3).unwrap(), b"two");
        assert!(read(&path, 2).is_err());
        assert!(write_atomic(&directory.path().join("tmp"), &directory.path().join("no/such"), b"x").is_err());
        assert_eq!(fs::read_dir(directory.path().join("tmp")).unwrap().count(), 0);
    }
}
