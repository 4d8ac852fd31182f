//! An allocation's directory: Nomad's layout, secrets on memory, who may use it, and its removal.
//!
//! Other users of the host see nothing of a task: what has a root of its own is reached through its mounts, behind a folder that is
//! root's alone, and a process of the host owns its task's folders. What the tasks of a group share is open to all of them.
//!
//! Blocking; called on the pool. Reading files in it is `fs`'s, beneath the root and never by string prefix.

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

/// The folder beside the allocations' whose content is removed, again and again until it is gone.
pub const STRAYS: &str = "strays";

/// Where the files of an allocation are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllocationDirectory {
    root: PathBuf,
}

/// Why a directory cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The task's name cannot be a directory's.
    #[error(
        "the task name {0:?} cannot be used: it is the name of a directory that the allocation needs, or no name for one"
    )]
    TaskName(String),
    /// The system refuses.
    #[error("cannot {what} {}", path.display())]
    System {
        /// What was tried.
        what: &'static str,
        /// With what.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
}

/// Whether a group has tasks that are processes of the host and reach their files by its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// None: all see their files in roots of their own.
    Mounts,
    /// Yes, and all tasks run as one user.
    Host,
    /// Yes, and of several users.
    SeveralUsers,
}

/// Whose a task's directories are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A user of this host.
    User {
        /// User id.
        uid: u32,
        /// Group id.
        gid: u32,
    },
    /// Users that only the image of a container knows.
    Container,
}

/// The directories of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskDirectory {
    /// `<alloc>/<task>`: where the process starts.
    pub root: PathBuf,
    /// `local`.
    pub local: PathBuf,
    /// `secrets`, on memory when the agent is root.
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
    pub fn shared(&self) -> PathBuf {
        self.root.join("alloc")
    }
    /// `alloc/logs`.
    pub fn logs(&self) -> PathBuf {
        self.root.join("alloc/logs")
    }
    /// The directories of a task.
    pub fn task(&self, name: &str) -> TaskDirectory {
        let root = self.root.join(name);
        let (local, secrets, private) = (root.join("local"), root.join("secrets"), root.join("private"));
        TaskDirectory { root, local, secrets, private }
    }

    /// Makes the shared directories.
    pub fn build(&self, reach: Reach) -> Result<(), DirectoryError> {
        // One user's files are safe where everybody may add some; those of several may have to replace each other's.
        let (way, shared) = match reach {
            Reach::Mounts => (0o700, 0o777),
            Reach::Host => (0o711, 0o1777),
            Reach::SeveralUsers => (0o711, 0o777),
        };
        make(&self.root, way, Parents::Make)?;
        // It is there already when files of another node have come before.
        set_mode(&self.root, way)?;
        make(&self.shared(), shared, Parents::Expect)?;
        for name in ["logs", "tmp", "data"] {
            make(&self.shared().join(name), shared, Parents::Expect)?;
        }
        Ok(())
    }

    /// Makes the directory of a task, without those in it.
    pub fn build_task_root(&self, name: &str) -> Result<(), DirectoryError> {
        if !is_usable(name) {
            return Err(DirectoryError::TaskName(name.to_owned()));
        }
        make(&self.task(name).root, 0o700, Parents::Expect)
    }

    /// Makes the directories of a task, root's alone until `give`; `secrets_mb` is the size of the file system in memory.
    pub fn build_task(&self, name: &str, secrets_mb: i64) -> Result<TaskDirectory, DirectoryError> {
        if !is_usable(name) {
            return Err(DirectoryError::TaskName(name.to_owned()));
        }
        let task = self.task(name);
        make(&task.root, 0o700, Parents::Expect)?;
        make(&task.local, 0o700, Parents::Expect)?;
        make(&task.root.join("tmp"), 0o1777, Parents::Expect)?;
        let megabytes = if secrets_mb > 0 { secrets_mb } else { 1 };
        make_in_memory(&task.secrets, megabytes)?;
        // Most tasks have nothing there, and each file system in memory costs tens of milliseconds when it goes.
        make(&task.private, 0o700, Parents::Expect)?;
        Ok(task)
    }

    /// Mounts memory at the `private` directory of a task whose credentials are saved there.
    pub fn keep_private_in_memory(&self, name: &str, megabytes: i64) -> Result<(), DirectoryError> {
        make_in_memory(&self.task(name).private, megabytes)
    }

    /// Gives a task's directories to who runs in it.
    pub fn give(&self, name: &str, owner: Owner) -> Result<(), DirectoryError> {
        let TaskDirectory { root, local, secrets, private } = self.task(name);
        // What the task may write to it may have replaced: no link is followed on the way down.
        let give = |above: &OwnedFd, path: &Path, mode: u32| -> Result<OwnedFd, DirectoryError> {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let refused = |error: rustix::io::Errno| system("hand over", path)(error.into());
            let directory =
                openat(above, path.file_name().unwrap_or_default(), flags, Mode::empty()).map_err(refused)?;
            if let (Owner::User { uid, gid }, true) = (owner, rustix::process::geteuid().is_root()) {
                fchown(&directory, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid))).map_err(refused)?;
            }
            fchmod(&directory, Mode::from_raw_mode(mode)).map_err(refused)?;
            Ok(directory)
        };
        let (of_task, within, hidden) = match owner {
            Owner::User { .. } => (0o755, 0o755, 0o700),
            Owner::Container => (0o700, 0o777, 0o777),
        };
        let above = fs::File::open(&self.root).map_err(system("open", &self.root))?.into();
        let root = give(&above, &root, of_task)?;
        give(&root, &local, within)?;
        give(&root, &secrets, hidden)?;
        give(&root, &private, hidden)?;
        Ok(())
    }

    /// Removes everything but what is mounted below, which is unmounted first: a task may have mounted what is somebody else's.
    pub fn destroy(&self) -> Result<(), DirectoryError> {
        let root = match fs::canonicalize(&self.root) {
            Ok(root) => root,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(system("read", &self.root)(source)),
        };
        // The outermost one, which takes what is mounted in it along.
        while let Some(path) = mount_points()?.into_iter().filter(|path| path.starts_with(&root)).min() {
            // A link on the way, put there by who has kept a folder of it open, would lead to another mount of the host.
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let gone = openat2(CWD, &path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).and_then(|found| {
                // By itself alone: what the host has mounted in the same place elsewhere stays.
                let alone = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
                rustix::mount::mount_change(in_proc(&found), alone)?;
                rustix::mount::unmount(in_proc(&found), UnmountFlags::DETACH)
            });
            gone.map_err(|error| system("unmount", &path)(error.into()))?;
        }
        // Tasks may have made folders in one another without end.
        nomadd_driver::remove_tree(&self.root).map_err(system("remove", &self.root))
    }

    /// Moves everything to the strays.
    pub fn set_aside(&self) -> io::Result<()> {
        let strays = self.root.with_file_name(STRAYS);
        fs::create_dir_all(&strays)?;
        fs::rename(&self.root, strays.join(self.root.file_name().unwrap_or_default()))
    }
}

/// Whether a task's name can be the name of its directory.
pub fn is_usable(name: &str) -> bool {
    !matches!(name, "" | "." | ".." | "alloc") && name.len() <= 255 && !name.contains(['/', '\0'])
}

enum Parents {
    Make,
    Expect,
}

fn system(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError + use<> {
    let path = path.to_owned();
    move |source| DirectoryError::System { what, path, source }
}

/// Makes a directory with exactly that mode, whatever the umask is.
fn make(path: &Path, mode: u32, parents: Parents) -> Result<(), DirectoryError> {
    let mut builder = DirBuilder::new();
    builder.mode(mode);
    let made = match builder.create(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && matches!(parents, Parents::Make) => {
            DirBuilder::new().recursive(true).mode(mode).create(path)
        }
        other => other,
    };
    match made {
        Ok(()) => set_mode(path, mode),
        // Only a real directory: a task of an earlier run may have put a link in its place.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match fs::symlink_metadata(path) {
            Ok(metadata) if metadata.is_dir() => Ok(()),
            _ => Err(system("make", path)(error)),
        },
        Err(source) => Err(system("make", path)(source)),
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<(), DirectoryError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let set = openat(CWD, path, flags, Mode::empty()).and_then(|made| fchmod(made, Mode::from_raw_mode(mode)));
    set.map_err(|error| system("set the mode of", path)(error.into()))
}

/// Makes a directory whose content never reaches the disk, where the agent may mount; else a plain one.
fn make_in_memory(path: &Path, megabytes: i64) -> Result<(), DirectoryError> {
    if !rustix::process::geteuid().is_root() {
        // All tasks are the agent's own user's, so nobody else has to get in.
        return make(path, 0o700, Parents::Expect);
    }
    make(path, 0o700, Parents::Expect)?;
    if is_mount_point(path) { Ok(()) } else { mount_memory(path, megabytes) }
}

/// Mounts memory at a directory, and never where a link leads: who has kept the folder around it open, as another task of the group
/// can, could put one there at any moment.
fn mount_memory(path: &Path, megabytes: i64) -> Result<(), DirectoryError> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(CWD, path, flags, Mode::empty()).map_err(|error| system("open", path)(error.into()))?;
    let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
    let options = format!("size={megabytes}m,mode=0700");
    let options = std::ffi::CString::new(options).unwrap_or_default();
    match rustix::mount::mount("tmpfs", in_proc(&directory), "tmpfs", flags, Some(options.as_c_str())) {
        // A container without the right to mount, or whose AppArmor profile forbids it: the directory alone has to do.
        Ok(()) | Err(rustix::io::Errno::PERM | rustix::io::Errno::ACCESS) => Ok(()),
        Err(error) => Err(system("mount memory at", path)(error.into())),
    }
}

/// The way to what is open that nobody can turn.
fn in_proc(file: &OwnedFd) -> String {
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

/// Where something is mounted. In the kernel's list blanks and the like are octal numbers.
fn mount_points() -> Result<Vec<PathBuf>, DirectoryError> {
    let list = Path::new("/proc/self/mountinfo");
    let bytes = fs::read(list).map_err(system("read", list))?;
    let path = |line: &[u8]| {
        let mut parts = line.split(|byte| *byte == b' ').nth(4)?.split(|byte| *byte == b'\\');
        let mut path = parts.next()?.to_vec();
        for part in parts {
            let (octal, rest) = part.split_at_checked(3)?;
            path.push(octal.iter().fold(0, |number, digit| (number << 3) | (digit & 7)));
            path.extend_from_slice(rest);
        }
        Some(PathBuf::from(OsString::from_vec(path)))
    };
    Ok(bytes.split(|byte| *byte == b'\n').filter_map(path).collect())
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
    fn an_allocation_gets_nomads_layout_which_other_users_cannot_use_and_goes_without_a_trace() {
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
        let own = Owner::User { uid: rustix::process::getuid().as_raw(), gid: rustix::process::getgid().as_raw() };
        for (number, reach, owner, expected) in [
            (1, Reach::Mounts, Owner::Container, "700 777 777 777 777 700 777 1777 777 777"),
            (2, Reach::Host, own, "711 1777 1777 1777 1777 755 755 1777 700 700"),
            (3, Reach::SeveralUsers, own, "711 777 777 777 777 755 755 1777 700 700"),
        ] {
            let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([number; 16]));
            // As files of another node leave it that have come before.
            fs::create_dir(directory.root()).unwrap();
            directory.build(reach).unwrap();
            directory.build_task("web", 2).unwrap();
            assert_eq!(modes(&directory, PATHS)[5..], ["700", "700", "1777", "700", "700"]);
            directory.give("web", owner).unwrap();
            directory.build_task("web", 2).unwrap();
            assert_eq!(modes(&directory, PATHS).join(" "), expected);
            fs::write(directory.root().join("web/secrets/token"), "x").unwrap();
            directory.destroy().unwrap();
            directory.destroy().unwrap();
            assert!(!directory.root().exists());
        }
    }

    #[test]
    fn what_a_task_has_mounted_is_not_removed_with_it() {
        let dir = TempDir::new("alloc dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([5; 16]));
        directory.build(Reach::Host).unwrap();
        let local = directory.build_task("web", 1).unwrap().local;
        let share = dir.path().join("share");
        fs::create_dir_all(share.join("inner")).unwrap();
        fs::write(share.join("inner/file"), "x").unwrap();
        fs::create_dir(local.join("the data")).unwrap();
        // Of the same file system, and twice.
        for _ in 0..2 {
            match rustix::mount::mount_bind(&share, local.join("the data")) {
                Ok(()) => {}
                Err(error) => return eprintln!("SKIPPED: nothing can be mounted here: {error}"),
            }
        }
        directory.destroy().unwrap();
        assert!(!directory.root().exists());
        assert_eq!(fs::read_to_string(share.join("inner/file")).unwrap(), "x");
    }

    #[test]
    fn memory_is_not_mounted_where_a_link_leads() {
        let dir = TempDir::new("memory");
        let (host, secrets) = (dir.path().join("host"), dir.path().join("secrets"));
        fs::create_dir(&host).unwrap();
        std::os::unix::fs::symlink(&host, &secrets).unwrap();
        assert!(matches!(mount_memory(&secrets, 1), Err(DirectoryError::System { .. })));
        assert!(!is_mount_point(&host));
    }

    #[test]
    fn folders_in_one_another_without_end_are_removed() {
        let dir = TempDir::new("deep");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([6; 16]));
        directory.build(Reach::Host).unwrap();
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let mut at = openat(CWD, directory.shared(), flags, Mode::empty()).unwrap();
        // More than the stack of a thread has room for.
        for _ in 0..20_000 {
            rustix::fs::mkdirat(&at, "d", Mode::from(0o755)).unwrap();
            at = openat(&at, "d", flags, Mode::empty()).unwrap();
        }
        directory.destroy().unwrap();
        assert!(!directory.root().exists());
    }

    #[test]
    fn a_link_that_a_task_left_is_not_given_away() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([4; 16]));
        directory.build(Reach::Host).unwrap();
        directory.build_task("web", 1).unwrap();
        let (local, other) = (directory.task("web").local, dir.path().join("other"));
        fs::create_dir(&other).unwrap();
        fs::remove_dir(&local).unwrap();
        std::os::unix::fs::symlink(&other, &local).unwrap();
        assert!(matches!(directory.give("web", Owner::Container), Err(DirectoryError::System { .. })));
        assert_ne!(fs::metadata(&other).unwrap().permissions().mode() & 0o777, 0o777);
        directory.destroy().unwrap();
    }

    #[test]
    fn a_task_whose_name_would_leave_the_directory_is_refused() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([2; 16]));
        directory.build(Reach::Host).unwrap();
        for name in ["", ".", "..", "../x", "a/b", "alloc", "a\0b"] {
            assert!(matches!(directory.build_task(name, 1), Err(DirectoryError::TaskName(_))), "{name:?}");
        }
    }

    #[test]
    fn a_link_in_the_place_of_a_directory_is_not_followed() {
        let dir = TempDir::new("alloc-dir");
        let directory = AllocationDirectory::new(dir.path(), AllocationId::from_random([3; 16]));
        directory.build(Reach::Host).unwrap();
        std::os::unix::fs::symlink("/tmp", directory.root().join("web")).unwrap();
        assert!(matches!(directory.build_task("web", 1), Err(DirectoryError::System { .. })));
    }
}
