//! An allocation's directory: Nomad's layout, secrets on tmpfs, permissions, and removal.
//!
//! Other local users cannot see a task's files. An isolated task reaches them through mounts, below a directory that
//! only root can enter, and a task that is not isolated owns its directories. The shared directory is open to all tasks
//! of the group.
//!
//! These functions block and are called on a thread pool. Reads for the API go through the module `fs`, where the
//! kernel confines them to the directory.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use nomadd_model::AllocationId;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fchmod, fchown, openat, openat2};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};
use rustix::process::{Gid, Uid};

/// The directory in `alloc_dir` whose content garbage collection deletes, with retries.
pub const TRASH_DIR: &str = "strays";

/// The paths of an allocation's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllocationDirectory {
    root: PathBuf,
}

/// Why a directory cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The task's name is not a valid directory name.
    #[error(
        "the task name {0:?} cannot be used: it is reserved in the allocation directory, or is not a valid \
         directory name"
    )]
    TaskName(String),
    /// A system call failed.
    #[error("cannot {operation} {}", path.display())]
    System {
        /// The operation.
        operation: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

/// How the tasks of a group access their directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirAccess {
    /// All tasks are isolated and use mounts.
    Mounts,
    /// All tasks use host paths and run as one user.
    HostPaths,
    /// Some tasks use host paths, and the tasks run as different users.
    SeveralUsers,
}

/// The owner of a task's directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryOwner {
    /// A user of this host.
    User {
        /// User id.
        uid: u32,
        /// Group id.
        gid: u32,
    },
    /// A user that only the container's image defines.
    Container,
}

/// The directories of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskDirectory {
    /// `<alloc>/<task>`: where the process starts.
    pub root: PathBuf,
    /// `local`.
    pub local: PathBuf,
    /// `secrets`, a tmpfs when the agent is root.
    pub secrets: PathBuf,
    /// `private`: the task does not see it when it is isolated.
    pub private: PathBuf,
}

impl AllocationDirectory {
    /// The directory of an allocation below `alloc_dir`.
    pub fn new(alloc_dir: &Path, id: AllocationId) -> Self {
        Self { root: alloc_dir.join(id.to_string()) }
    }
    /// `<alloc_dir>/<id>`.
    pub fn root(&self) -> &Path {
        &self.root
    }
    /// `alloc`: shared by the tasks.
    pub fn shared_dir(&self) -> PathBuf {
        self.root.join("alloc")
    }
    /// `alloc/logs`.
    pub fn logs_dir(&self) -> PathBuf {
        self.root.join("alloc/logs")
    }
    /// The directories of a task.
    pub fn task(&self, name: &str) -> TaskDirectory {
        let root = self.root.join(name);
        let (local, secrets, private) = (root.join("local"), root.join("secrets"), root.join("private"));
        TaskDirectory { root, local, secrets, private }
    }

    /// Creates the shared directories.
    pub fn build(&self, access: DirAccess) -> Result<(), DirectoryError> {
        // The sticky bit protects a single user's files. Several users may need to replace each other's files.
        let (root_mode, shared_mode) = match access {
            DirAccess::Mounts => (0o700, 0o777),
            DirAccess::HostPaths => (0o711, 0o1777),
            DirAccess::SeveralUsers => (0o711, 0o777),
        };
        create_directory(&self.root, root_mode, Parents::Create)?;
        // A disk migration may have created it already.
        set_mode(&self.root, root_mode)?;
        create_directory(&self.shared_dir(), shared_mode, Parents::MustExist)?;
        for name in ["logs", "tmp", "data"] {
            create_directory(&self.shared_dir().join(name), shared_mode, Parents::MustExist)?;
        }
        Ok(())
    }

    /// Creates a task's directory without its subdirectories.
    pub fn create_task_root(&self, name: &str) -> Result<(), DirectoryError> {
        if !is_valid_task_name(name) {
            return Err(DirectoryError::TaskName(name.to_owned()));
        }
        create_directory(&self.task(name).root, 0o700, Parents::MustExist)
    }

    /// Creates a task's directories, owned by root until `chown_task_dirs`. `secrets_mb` is the size of the secrets
    /// tmpfs.
    pub fn create_task_dirs(&self, name: &str, secrets_mb: i64) -> Result<TaskDirectory, DirectoryError> {
        if !is_valid_task_name(name) {
            return Err(DirectoryError::TaskName(name.to_owned()));
        }
        let task = self.task(name);
        create_directory(&task.root, 0o700, Parents::MustExist)?;
        create_directory(&task.local, 0o700, Parents::MustExist)?;
        create_directory(&task.root.join("tmp"), 0o1777, Parents::MustExist)?;
        let megabytes = if secrets_mb > 0 { secrets_mb } else { 1 };
        create_tmpfs_directory(&task.secrets, megabytes)?;
        // This is not a tmpfs by default: most tasks do not use it, and each unmount takes tens of milliseconds.
        create_directory(&task.private, 0o700, Parents::MustExist)?;
        Ok(task)
    }

    /// Mounts a tmpfs on the `private` directory of a task whose credentials are saved there.
    pub fn mount_private_tmpfs(&self, name: &str, megabytes: i64) -> Result<(), DirectoryError> {
        create_tmpfs_directory(&self.task(name).private, megabytes)
    }

    /// Makes the task's user the owner of its directories.
    pub fn chown_task_dirs(&self, name: &str, owner: DirectoryOwner) -> Result<(), DirectoryError> {
        let TaskDirectory { root, local, secrets, private } = self.task(name);
        // The task may have replaced a directory, so symlinks are not followed.
        let chown = |parent: &OwnedFd, path: &Path, mode: u32| -> Result<OwnedFd, DirectoryError> {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let chown_error = |error: rustix::io::Errno| io_error("change the owner of", path)(error.into());
            let directory =
                openat(parent, path.file_name().unwrap_or_default(), flags, Mode::empty()).map_err(chown_error)?;
            if let (DirectoryOwner::User { uid, gid }, true) = (owner, rustix::process::geteuid().is_root()) {
                fchown(&directory, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid))).map_err(chown_error)?;
            }
            fchmod(&directory, Mode::from_raw_mode(mode)).map_err(chown_error)?;
            Ok(directory)
        };
        let (root_mode, local_mode, secrets_mode) = match owner {
            DirectoryOwner::User { .. } => (0o755, 0o755, 0o700),
            DirectoryOwner::Container => (0o700, 0o777, 0o777),
        };
        let parent = fs::File::open(&self.root).map_err(io_error("open", &self.root))?.into();
        let root = chown(&parent, &root, root_mode)?;
        chown(&root, &local, local_mode)?;
        chown(&root, &secrets, secrets_mode)?;
        chown(&root, &private, secrets_mode)?;
        Ok(())
    }

    /// Removes the directory. Mounts below it are unmounted first, because a task may have mounted data that is not its
    /// own.
    pub fn destroy(&self) -> Result<(), DirectoryError> {
        let root = match fs::canonicalize(&self.root) {
            Ok(root) => root,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(io_error("read", &self.root)(source)),
        };
        // Detaching the outermost mount also detaches those below it.
        while let Some(path) = mount_points()?.into_iter().filter(|path| path.starts_with(&root)).min() {
            // A process that holds a directory open could plant a symlink that leads to another mount of the host.
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let unmounted =
                openat2(CWD, &path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).and_then(|mount_point| {
                    // Make it private first, so that the unmount does not propagate to the host's other mounts.
                    let private_flags = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
                    rustix::mount::mount_change(proc_fd_path(&mount_point), private_flags)?;
                    rustix::mount::unmount(proc_fd_path(&mount_point), UnmountFlags::DETACH)
                });
            unmounted.map_err(|error| io_error("unmount", &path)(error.into()))?;
        }
        // Tasks may have nested directories to any depth.
        nomadd_driver::remove_tree(&self.root).map_err(io_error("remove", &self.root))
    }

    /// Moves the directory to [`TRASH_DIR`].
    pub fn move_to_trash(&self) -> io::Result<()> {
        let trash = self.root.with_file_name(TRASH_DIR);
        fs::create_dir_all(&trash)?;
        fs::rename(&self.root, trash.join(self.root.file_name().unwrap_or_default()))
    }
}

/// Whether a task's name can be the name of its directory.
pub fn is_valid_task_name(name: &str) -> bool {
    !matches!(name, "" | "." | ".." | "alloc") && name.len() <= 255 && !name.contains(['/', '\0'])
}

enum Parents {
    Create,
    MustExist,
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError + use<> {
    let path = path.to_owned();
    move |source| DirectoryError::System { operation, path, source }
}

/// Creates a directory with exactly this mode, regardless of the umask.
fn create_directory(path: &Path, mode: u32, parents: Parents) -> Result<(), DirectoryError> {
    let mut builder = DirBuilder::new();
    builder.mode(mode);
    let created = match builder.create(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && matches!(parents, Parents::Create) => {
            DirBuilder::new().recursive(true).mode(mode).create(path)
        }
        other => other,
    };
    match created {
        Ok(()) => set_mode(path, mode),
        // Accept only a real directory: an earlier run of the task may have left a symlink.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() => Ok(()),
            _ => Err(io_error("create", path)(error)),
        },
        Err(source) => Err(io_error("create", path)(source)),
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<(), DirectoryError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let result =
        openat(CWD, path, flags, Mode::empty()).and_then(|directory| fchmod(directory, Mode::from_raw_mode(mode)));
    result.map_err(|error| io_error("set the mode of", path)(error.into()))
}

/// Creates a directory on a tmpfs, or a plain one if the agent cannot mount.
fn create_tmpfs_directory(path: &Path, megabytes: i64) -> Result<(), DirectoryError> {
    if !rustix::process::geteuid().is_root() {
        // All tasks run as the agent's user, so no other user needs access.
        return create_directory(path, 0o700, Parents::MustExist);
    }
    create_directory(path, 0o700, Parents::MustExist)?;
    if is_mount_point(path) { Ok(()) } else { mount_tmpfs(path, megabytes) }
}

/// Mounts a tmpfs without following symlinks. Another task of the group that holds the parent open could plant one at
/// any moment.
fn mount_tmpfs(path: &Path, megabytes: i64) -> Result<(), DirectoryError> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(CWD, path, flags, Mode::empty()).map_err(|error| io_error("open", path)(error.into()))?;
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
    let options = format!("size={megabytes}m,mode=0700");
    let options = std::ffi::CString::new(options).unwrap_or_default();
    match rustix::mount::mount("tmpfs", proc_fd_path(&directory), "tmpfs", flags, Some(options.as_c_str())) {
        // In a container without mount privileges, or under an AppArmor profile that forbids it, the plain directory is
        // used.
        Ok(()) | Err(rustix::io::Errno::PERM | rustix::io::Errno::ACCESS) => Ok(()),
        Err(error) => Err(io_error("mount a tmpfs at", path)(error.into())),
    }
}

/// The `/proc/self/fd` path of an open file, which cannot be redirected.
fn proc_fd_path(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn is_mount_point(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let device = |path: &Path| fs::symlink_metadata(path).map(|metadata| metadata.dev()).ok();
    match path.parent() {
        Some(parent) => device(path) != device(parent),
        None => false,
    }
}

/// All mount points. The kernel writes spaces and similar characters as octal escapes.
fn mount_points() -> Result<Vec<PathBuf>, DirectoryError> {
    let mountinfo = Path::new("/proc/self/mountinfo");
    let bytes = fs::read(mountinfo).map_err(io_error("read", mountinfo))?;
    let parse_line = |line: &[u8]| {
        let mut parts = line.split(|byte| *byte == b' ').nth(4)?.split(|byte| *byte == b'\\');
        let mut path = parts.next()?.to_vec();
        for part in parts {
            let (octal, rest) = part.split_at_checked(3)?;
            path.push(octal.iter().fold(0, |number, digit| (number << 3) | (digit & 7)));
            path.extend_from_slice(rest);
        }
        Some(PathBuf::from(OsString::from_vec(path)))
    };
    Ok(bytes.split(|byte| *byte == b'\n').filter_map(parse_line).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::testing::TempDir;

    fn modes(directory: &AllocationDirectory, paths: [&str; 10]) -> [String; 10] {
        paths.map(|path| {
            let metadata = fs::metadata(directory.root().join(path)).unwrap();
            format!("{:o}", metadata.permissions().mode() & 0o7777)
        })
    }

    #[test]
    fn layout_matches_nomad_restricts_access_and_is_fully_removed() {
        const PATHS: [&str; 10] = [
            "",
            "alloc",
            "alloc/logs",
            "alloc/tmp",
            "alloc/data",
            "web",
            "web/local",
            "web/tmp",
            "web/secrets",
            "web/private",
        ];
        let dir = TempDir::new("alloc-dir");
        let current_user =
            DirectoryOwner::User { uid: rustix::process::getuid().as_raw(), gid: rustix::process::getgid().as_raw() };
        for (number, access, owner, expected) in [
            (1, DirAccess::Mounts, DirectoryOwner::Container, "700 777 777 777 777 700 777 1777 777 777"),
            (2, DirAccess::HostPaths, current_user, "711 1777 1777 1777 1777 755 755 1777 700 700"),
            (3, DirAccess::SeveralUsers, current_user, "711 777 777 777 777 755 755 1777 700 700"),
        ] {
            let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([number; 16]));
            // A disk migration leaves the directory like this.
            fs::create_dir(directory.root()).unwrap();
            directory.build(access).unwrap();
            directory.create_task_dirs("web", 2).unwrap();
            assert_eq!(modes(&directory, PATHS)[5..], ["700", "700", "1777", "700", "700"]);
            directory.chown_task_dirs("web", owner).unwrap();
            directory.create_task_dirs("web", 2).unwrap();
            assert_eq!(modes(&directory, PATHS).join(" "), expected);
            fs::write(directory.root().join("web/secrets/token"), "x").unwrap();
            directory.destroy().unwrap();
            directory.destroy().unwrap();
            assert!(!directory.root().exists());
        }
    }

    #[test]
    fn data_mounted_by_a_task_is_not_deleted() {
        let dir = TempDir::new("alloc dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([5; 16]));
        directory.build(DirAccess::HostPaths).unwrap();
        let local = directory.create_task_dirs("web", 1).unwrap().local;
        let external_dir = dir.path().join("share");
        fs::create_dir_all(external_dir.join("inner")).unwrap();
        fs::write(external_dir.join("inner/file"), "x").unwrap();
        fs::create_dir(local.join("the data")).unwrap();
        // Two bind mounts from the same file system.
        for _ in 0..2 {
            match rustix::mount::mount_bind(&external_dir, local.join("the data")) {
                Ok(()) => {}
                Err(error) => return eprintln!("SKIPPED: nothing can be mounted here: {error}"),
            }
        }
        directory.destroy().unwrap();
        assert!(!directory.root().exists());
        assert_eq!(fs::read_to_string(external_dir.join("inner/file")).unwrap(), "x");
    }

    #[test]
    fn a_tmpfs_is_not_mounted_through_a_symlink() {
        let dir = TempDir::new("memory");
        let (host, secrets) = (dir.path().join("host"), dir.path().join("secrets"));
        fs::create_dir(&host).unwrap();
        std::os::unix::fs::symlink(&host, &secrets).unwrap();
        assert!(matches!(mount_tmpfs(&secrets, 1), Err(DirectoryError::System { .. })));
        assert!(!is_mount_point(&host));
    }

    #[test]
    fn deeply_nested_directories_are_removed() {
        let dir = TempDir::new("deep");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([6; 16]));
        directory.build(DirAccess::HostPaths).unwrap();
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let mut current = openat(CWD, directory.shared_dir(), flags, Mode::empty()).unwrap();
        // Deep enough to overflow the stack of a recursive removal.
        for _ in 0..20_000 {
            rustix::fs::mkdirat(&current, "d", Mode::from(0o755)).unwrap();
            current = openat(&current, "d", flags, Mode::empty()).unwrap();
        }
        directory.destroy().unwrap();
        assert!(!directory.root().exists());
    }

    #[test]
    fn chown_does_not_follow_a_tasks_symlink() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([4; 16]));
        directory.build(DirAccess::HostPaths).unwrap();
        directory.create_task_dirs("web", 1).unwrap();
        let (local, other) = (directory.task("web").local, dir.path().join("other"));
        fs::create_dir(&other).unwrap();
        fs::remove_dir(&local).unwrap();
        std::os::unix::fs::symlink(&other, &local).unwrap();
        assert!(matches!(
            directory.chown_task_dirs("web", DirectoryOwner::Container),
            Err(DirectoryError::System { .. })
        ));
        assert_ne!(fs::metadata(&other).unwrap().permissions().mode() & 0o777, 0o777);
        directory.destroy().unwrap();
    }

    #[test]
    fn rejects_task_names_that_escape_the_directory() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([2; 16]));
        directory.build(DirAccess::HostPaths).unwrap();
        for name in ["", ".", "..", "../x", "a/b", "alloc", "a\0b"] {
            assert!(matches!(directory.create_task_dirs(name, 1), Err(DirectoryError::TaskName(_))), "{name:?}");
        }
    }

    #[test]
    fn symlink_in_place_of_a_directory_is_not_followed() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([3; 16]));
        directory.build(DirAccess::HostPaths).unwrap();
        std::os::unix::fs::symlink("/tmp", directory.root().join("web")).unwrap();
        assert!(matches!(directory.create_task_dirs("web", 1), Err(DirectoryError::System { .. })));
    }
}
