//! The supervisor's raw system calls, each behind one safe function: spawn without fork, process descriptors,
//! pseudo-terminals, the user database.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tokio::io::unix::AsyncFd;

use crate::spec::Rlimit;

fn check_errno(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn check_error_code(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(result)) }
}

fn c_string(bytes: &[u8]) -> io::Result<CString> {
    CString::new(bytes).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

/// Starts a program in `/` with an empty environment and default signal handling, and returns the child's ID.
/// `descriptors` become its 0, 1, 2 … (`None` is /dev/null). posix_spawn shares memory until exec, so its cost does not
/// grow with the agent's size.
pub fn spawn(program: &Path, arguments: &[&str], descriptors: &[Option<&OwnedFd>]) -> io::Result<i32> {
    let program = c_string(program.as_os_str().as_bytes())?;
    let arguments = arguments.iter().map(|text| c_string(text.as_bytes())).collect::<io::Result<Vec<_>>>()?;
    let mut argv: Vec<_> = arguments.iter().map(|text| text.as_ptr().cast_mut()).collect();
    argv.push(std::ptr::null_mut());
    let env = [std::ptr::null_mut()];
    // Duplicate the sources above all target numbers, so that no dup2 overwrites a source that is still needed.
    let sources = descriptors
        .iter()
        .map(|fd| fd.map(|fd| duplicate_above(fd, descriptors.len() as i32)).transpose())
        .collect::<io::Result<Vec<_>>>()?;
    // SAFETY: both structures are initialised before use and destroyed after; all strings and arrays outlive the call.
    unsafe {
        let mut actions = std::mem::zeroed();
        check_error_code(libc::posix_spawn_file_actions_init(&mut actions))?;
        let mut attributes = std::mem::zeroed();
        if let Err(error) = check_error_code(libc::posix_spawnattr_init(&mut attributes)) {
            libc::posix_spawn_file_actions_destroy(&mut actions);
            return Err(error);
        }
        let mut pid = 0;
        let result = (|| {
            for (target, source) in sources.iter().enumerate() {
                let target = target as i32;
                match source {
                    Some(fd) => {
                        check_error_code(libc::posix_spawn_file_actions_adddup2(&mut actions, fd.as_raw_fd(), target))?
                    }
                    None => {
                        let null = c"/dev/null".as_ptr();
                        check_error_code(libc::posix_spawn_file_actions_addopen(
                            &mut actions,
                            target,
                            null,
                            libc::O_RDWR,
                            0,
                        ))?;
                    }
                }
            }
            check_error_code(libc::posix_spawn_file_actions_addchdir_np(&mut actions, c"/".as_ptr()))?;
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&mut set);
            check_error_code(libc::posix_spawnattr_setsigmask(&mut attributes, &set))?;
            libc::sigfillset(&mut set);
            check_error_code(libc::posix_spawnattr_setsigdefault(&mut attributes, &set))?;
            let flags = libc::POSIX_SPAWN_SETSIGMASK | libc::POSIX_SPAWN_SETSIGDEF;
            check_error_code(libc::posix_spawnattr_setflags(&mut attributes, flags as libc::c_short))?;
            check_error_code(libc::posix_spawn(
                &mut pid,
                program.as_ptr(),
                &actions,
                &attributes,
                argv.as_ptr(),
                env.as_ptr(),
            ))
        })();
        libc::posix_spawnattr_destroy(&mut attributes);
        libc::posix_spawn_file_actions_destroy(&mut actions);
        result.map(|()| pid)
    }
}

fn duplicate_above(fd: &OwnedFd, minimum: i32) -> io::Result<OwnedFd> {
    // SAFETY: fcntl on an open descriptor; the new one has no other owner.
    unsafe { Ok(OwnedFd::from_raw_fd(check_errno(libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, minimum))?)) }
}

/// Opens a pidfd, which becomes readable when the process exits. An unreaped child's ID cannot be reused.
pub fn pidfd_open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: integers only; the new descriptor has no other owner.
    unsafe { Ok(OwnedFd::from_raw_fd(check_errno(libc::syscall(libc::SYS_pidfd_open, pid, 0) as i32)?)) }
}

/// Registers a descriptor with the async reactor.
pub fn register_async_fd(fd: OwnedFd) -> io::Result<AsyncFd<File>> {
    // SAFETY: a File owns its descriptor, returns the same one each time and closes it only when it is dropped.
    unsafe { AsyncFd::register(File::from(fd)) }.map_err(io::Error::from)
}

/// Reaps a child and returns its exit code and its signal or 0. Returns `None` while it is running.
pub fn try_reap(pid: i32) -> io::Result<Option<(i32, i32)>> {
    waitpid(pid, libc::WNOHANG)
}

/// Waits for a child that is about to exit.
pub fn wait(pid: i32) -> io::Result<Option<(i32, i32)>> {
    waitpid(pid, 0)
}

fn waitpid(pid: i32, flags: i32) -> io::Result<Option<(i32, i32)>> {
    let mut status = 0;
    // SAFETY: the pointer is to a live local.
    match check_errno(unsafe { libc::waitpid(pid, &mut status, flags) })? {
        0 => Ok(None),
        _ if libc::WIFSIGNALED(status) => Ok(Some((0, libc::WTERMSIG(status)))),
        _ => Ok(Some((libc::WEXITSTATUS(status), 0))),
    }
}

/// Opens a pseudo-terminal for a command in the task `pid`. Returns the non-blocking master and the command's side.
///
/// The terminal comes from the task's `/dev/pts`, so that programs can find its name. If the task has none, it comes
/// from the host's.
pub fn open_terminal(rows: u16, columns: u16, pid: i32) -> io::Result<(OwnedFd, OwnedFd)> {
    let open = |path: &Path, flags| File::options().read(true).write(true).custom_flags(flags).open(path);
    let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
    let open_in_task = || {
        // Check the file before opening it, because a container may have put anything there.
        let ptmx = open(Path::new(&format!("/proc/{pid}/root/dev/pts/ptmx")), libc::O_PATH | libc::O_NOFOLLOW).ok()?;
        let is_devpts = file_system_magic(&ptmx).ok()? == libc::DEVPTS_SUPER_MAGIC;
        is_devpts.then(|| open(Path::new(&format!("/proc/self/fd/{}", ptmx.as_raw_fd())), flags).ok())?
    };
    let master = OwnedFd::from(open_in_task().map_or_else(|| open(Path::new("/dev/ptmx"), flags), Ok)?);
    let (unlocked, size): (libc::c_int, _) = (0, winsize(rows, columns));
    // SAFETY: the first two ioctls read live locals of the types that they expect; the last takes flags, and the
    // descriptor it returns has no other owner.
    let slave = unsafe {
        check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &unlocked))?;
        check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &size))?;
        let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
        OwnedFd::from_raw_fd(check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags))?)
    };
    Ok((master, slave))
}

/// Returns the magic number of a file's file system.
fn file_system_magic(file: &File) -> io::Result<libc::c_long> {
    // SAFETY: statfs is plain data for which zero is valid; the pointer is to a live local.
    let stat = unsafe {
        let mut stat: libc::statfs = std::mem::zeroed();
        check_errno(libc::fstatfs(file.as_raw_fd(), &mut stat))?;
        stat
    };
    Ok(stat.f_type)
}

/// Sets a terminal's size.
pub fn resize_terminal(master: impl AsFd, rows: u16, columns: u16) -> io::Result<()> {
    let size = winsize(rows, columns);
    // SAFETY: the pointer is to a live local of the type that this ioctl reads.
    check_errno(unsafe { libc::ioctl(master.as_fd().as_raw_fd(), libc::TIOCSWINSZ, &size) }).map(drop)
}

fn winsize(rows: u16, columns: u16) -> libc::winsize {
    libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

/// Returns this process's effective user ID.
pub fn effective_uid() -> u32 {
    // SAFETY: no arguments.
    unsafe { libc::geteuid() }
}

/// Returns all resource limits of this process.
pub fn resource_limits() -> Vec<Rlimit> {
    let read = |resource: u32| {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the pointer is to a live local.
        check_errno(unsafe { libc::getrlimit(resource as _, &mut limit) }).ok()?;
        Some(Rlimit { resource, soft: limit.rlim_cur, hard: limit.rlim_max })
    };
    (0..16).filter_map(read).collect()
}

/// Returns a process's open file limit. A `pid` of 0 means this process.
fn nofile_limit(pid: i32) -> Option<Rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: null sets nothing, and the other pointer is to a live local.
    check_errno(unsafe { libc::prlimit(pid, libc::RLIMIT_NOFILE, std::ptr::null(), &mut limit) }).ok()?;
    Some(Rlimit { resource: libc::RLIMIT_NOFILE, soft: limit.rlim_cur, hard: limit.rlim_max })
}

/// Raises this process's open file limit to the hard limit, and returns the previous limit if it was lower. Tasks get
/// the previous one, because some programs iterate over all possible descriptors.
pub fn raise_nofile_limit() -> Option<Rlimit> {
    let previous = nofile_limit(0).filter(|limit| limit.soft < limit.hard)?;
    let raised = libc::rlimit { rlim_cur: previous.hard, rlim_max: previous.hard };
    // SAFETY: the pointer is to a live local.
    check_errno(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raised) }).ok()?;
    Some(previous)
}

/// Returns the open file limit for an exec session if the task's limit is lower than this process's.
pub fn exec_nofile_limit(task_pid: i32) -> Option<Rlimit> {
    let (task_limit, agent_limit) = (nofile_limit(task_pid)?, nofile_limit(0)?);
    (task_limit.soft < agent_limit.soft).then_some(Rlimit { soft: task_limit.soft, ..agent_limit })
}

/// Changes a terminal's owner.
pub fn chown_terminal(fd: impl AsFd, uid: u32) -> io::Result<()> {
    std::os::unix::fs::fchown(fd, Some(uid), None)
}

/// An entry of the user database.
pub struct UserEntry {
    pub name: OsString,
    pub uid: u32,
    pub gid: u32,
    pub home: PathBuf,
}

/// Looks up a user by name.
pub fn user_by_name(name: &str) -> io::Result<Option<UserEntry>> {
    let Ok(name) = CString::new(name) else { return Ok(None) };
    // SAFETY: the arguments are those that `lookup_user` passes through, valid for the call.
    lookup_user(|entry, buffer, length, result| unsafe {
        libc::getpwnam_r(name.as_ptr(), entry, buffer, length, result)
    })
}

/// Looks up a user by ID.
pub fn user_by_id(uid: u32) -> io::Result<Option<UserEntry>> {
    // SAFETY: as in `user_by_name`.
    lookup_user(|entry, buffer, length, result| unsafe { libc::getpwuid_r(uid, entry, buffer, length, result) })
}

type Lookup<'a, T> = dyn Fn(*mut T, *mut libc::c_char, usize, *mut *mut T) -> libc::c_int + 'a;

fn lookup_user(
    lookup: impl Fn(*mut libc::passwd, *mut libc::c_char, usize, *mut *mut libc::passwd) -> libc::c_int,
) -> io::Result<Option<UserEntry>> {
    // SAFETY: the entry was filled in by the call, and its strings are in the buffer that lives until they are copied.
    with_buffer(&lookup, |entry| unsafe {
        UserEntry {
            name: OsString::from_vec(CStr::from_ptr(entry.pw_name).to_bytes().to_vec()),
            uid: entry.pw_uid,
            gid: entry.pw_gid,
            home: PathBuf::from(OsString::from_vec(CStr::from_ptr(entry.pw_dir).to_bytes().to_vec())),
        }
    })
}

/// Looks up a group's ID by name.
pub fn group_id_by_name(name: &str) -> io::Result<Option<u32>> {
    let Ok(name) = CString::new(name) else { return Ok(None) };
    // SAFETY: the arguments are those that `with_buffer` passes through, valid for the call.
    let lookup = |entry: *mut libc::group, buffer: *mut libc::c_char, length: usize, result: *mut *mut libc::group| unsafe {
        libc::getgrnam_r(name.as_ptr(), entry, buffer, length, result)
    };
    with_buffer(&lookup, |entry| entry.gr_gid)
}

/// Queries the user database, growing the buffer until the entry fits.
fn with_buffer<T, R>(lookup: &Lookup<'_, T>, extract: impl Fn(&T) -> R) -> io::Result<Option<R>> {
    let mut buffer: Vec<libc::c_char> = vec![0; 1024];
    loop {
        // SAFETY: passwd and group are plain data for which zero is valid; `lookup` gets pointers to live memory and
        // its length, and `result` points to `entry` or is null.
        unsafe {
            let mut entry: T = std::mem::zeroed();
            let mut result = std::ptr::null_mut();
            match lookup(&mut entry, buffer.as_mut_ptr(), buffer.len(), &mut result) {
                libc::ERANGE if buffer.len() < 1 << 20 => buffer.resize(buffer.len() * 4, 0),
                libc::EINTR => {}
                // The C library reports a missing entry with any of these.
                0 | libc::ENOENT | libc::ESRCH if result.is_null() => return Ok(None),
                0 => return Ok(Some(extract(&entry))),
                error => return Err(io::Error::from_raw_os_error(error)),
            }
        }
    }
}

/// The supplementary groups of a user, its primary one included.
pub fn group_list(name: &OsStr, gid: u32) -> io::Result<Vec<u32>> {
    let name = c_string(name.as_bytes())?;
    let mut groups = vec![0; 64];
    loop {
        let mut count = groups.len() as libc::c_int;
        // SAFETY: the array has space for `count` IDs; the call reports how many it wrote or would need.
        let result = unsafe { libc::getgrouplist(name.as_ptr(), gid, groups.as_mut_ptr(), &mut count) };
        let count = usize::try_from(count).unwrap_or(0);
        if result >= 0 {
            groups.truncate(count);
            return Ok(groups);
        }
        if count <= groups.len() {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        groups.resize(count, 0);
    }
}

/// Returns whether the kernel has the descriptor-based mount API, which containers need.
pub fn has_mount_api() -> bool {
    // SAFETY: the kernel rejects the descriptor before it reads anything.
    let result = unsafe {
        let null = std::ptr::null::<libc::c_void>();
        libc::syscall(libc::SYS_mount_setattr, -1, null, 0, null, 0_usize)
    };
    result >= 0 || io::Error::last_os_error().raw_os_error() != Some(libc::ENOSYS)
}

/// Returns the kernel's Landlock ABI version, or `None` if Landlock is missing or disabled.
pub fn landlock_version() -> Option<u32> {
    /// `LANDLOCK_CREATE_RULESET_VERSION`, which queries the version instead of creating a ruleset.
    const VERSION: libc::c_ulong = 1;
    // SAFETY: with this flag the kernel reads no attribute and creates no descriptor.
    let version =
        unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, std::ptr::null::<libc::c_void>(), 0_usize, VERSION) };
    u32::try_from(version).ok().filter(|version| *version > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raising_the_nofile_limit_returns_the_previous_one() {
        raise_nofile_limit();
        let max = nofile_limit(0).unwrap();
        let lower = libc::rlimit { rlim_cur: max.hard - 1, rlim_max: max.hard };
        // SAFETY: the pointer is to a live local.
        check_errno(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &lower) }).unwrap();
        assert_eq!(raise_nofile_limit(), Some(Rlimit { soft: max.hard - 1, ..max }));
        assert_eq!((nofile_limit(0), raise_nofile_limit()), (Some(max), None));
    }
}
