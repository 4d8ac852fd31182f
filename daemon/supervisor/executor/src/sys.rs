//! The raw system calls of the executor (the per-task monitor process) and the launcher (the helper program that
//! creates a container), each behind one safe function. Nothing here knows about tasks.

pub mod mount;
pub mod security;

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn check_errno(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Takes ownership of an inherited descriptor. Returns `None` if it is not open.
pub fn take_inherited_fd(fd: RawFd) -> Option<OwnedFd> {
    // SAFETY: fcntl with F_SETFD takes plain integers; it fails on a descriptor that is not open.
    check_errno(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) }).ok()?;
    // SAFETY: the descriptor is open, and main takes it once, before anything else could own it.
    Some(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Moves the socket on standard input to descriptor 3 and replaces it with /dev/null for the task.
pub fn take_stdin_socket() -> io::Result<OwnedFd> {
    // SAFETY: called first thing in main, when no descriptor from 3 on has an owner in this process.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    // SAFETY: fcntl with integers; the new descriptor has no other owner.
    let control = unsafe { OwnedFd::from_raw_fd(check_errno(libc::fcntl(0, libc::F_DUPFD_CLOEXEC, 3))?) };
    duplicate_to(File::options().read(true).write(true).open("/dev/null")?, 0)?;
    Ok(control)
}

/// Closes all inherited descriptors from `first` on.
pub fn close_from(first: RawFd) {
    // SAFETY: called first thing in main, when no other descriptor has an owner in this process.
    unsafe { libc::syscall(libc::SYS_close_range, first as libc::c_uint, libc::c_uint::MAX, 0) };
}

/// Closes everything but the standard streams and one more.
pub fn close_all_but(keep_fd: impl AsFd) {
    let keep_fd = keep_fd.as_fd().as_raw_fd() as libc::c_uint;
    for (first, last) in [(3, keep_fd - 1), (keep_fd + 1, libc::c_uint::MAX)] {
        // SAFETY: called in a child about to exec, which neither uses nor drops the owners of the closed descriptors.
        unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) };
    }
}

/// Becomes a session leader, unless this process already is one.
pub fn start_session() {
    // SAFETY: no arguments.
    unsafe { libc::setsid() };
}

/// Makes orphaned descendants children of this process, so that it can reap and kill them.
pub fn become_subreaper() {
    // SAFETY: prctl with integers.
    unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) };
}

/// Has the kernel kill this process when its parent dies.
pub fn die_with_parent() -> io::Result<()> {
    // SAFETY: prctl with integers.
    check_errno(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) }).map(drop)
}

/// Whether the other end of a socket is closed.
pub fn is_peer_closed(socket: impl AsFd) -> bool {
    let mut entry = libc::pollfd { fd: socket.as_fd().as_raw_fd(), events: 0, revents: 0 };
    // SAFETY: the pointer is to one live entry.
    unsafe { libc::poll(&mut entry, 1, 0) > 0 && entry.revents & libc::POLLHUP != 0 }
}

/// Blocks every signal.
pub fn block_signals() {
    // SAFETY: the set is initialised by sigfillset before it is read.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigfillset(&mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &set, std::ptr::null_mut());
    }
}

/// Waits for the next signal; all are blocked.
pub fn wait_for_signal() -> io::Result<i32> {
    // SAFETY: the set is initialised by sigfillset before it is read, and the info pointer may be null.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigfillset(&mut set);
        check_errno(libc::sigwaitinfo(&set, std::ptr::null_mut()))
    }
}

/// Blocks every signal and returns the descriptor that reports them.
pub fn open_signalfd() -> io::Result<File> {
    // SAFETY: the set is initialised by sigfillset before it is read; the new descriptor has no other owner.
    unsafe {
        let mut set = std::mem::zeroed();
        libc::sigfillset(&mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &set, std::ptr::null_mut());
        let fd = check_errno(libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK))?;
        Ok(File::from(OwnedFd::from_raw_fd(fd)))
    }
}

/// The next pending signal's number.
pub fn next_signal(descriptor: &mut File) -> Option<i32> {
    let mut info = [0; size_of::<libc::signalfd_siginfo>()];
    descriptor.read_exact(&mut info).ok()?;
    let (number, _) = info.split_first_chunk::<4>()?;
    Some(i32::from_ne_bytes(*number))
}

/// Unblocks all signals and gives each its default action, as a fresh program expects.
pub fn reset_signals() {
    // SAFETY: the set is initialised by sigemptyset before it is read; SIG_DFL needs no handler.
    unsafe {
        for signal in 1..=64 {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &set, std::ptr::null_mut());
    }
}

/// Polls for readable descriptors, a change of a cgroup file, or a writable descriptor, up to a timeout. Returns the
/// readiness of the readable descriptors in order, followed by that of the cgroup file.
pub fn poll(
    readable: &[BorrowedFd<'_>],
    cgroup_file: Option<BorrowedFd<'_>>,
    writable: Option<BorrowedFd<'_>>,
    timeout: Option<Duration>,
) -> io::Result<Vec<bool>> {
    let entry = |fd: &BorrowedFd<'_>, events| libc::pollfd { fd: fd.as_raw_fd(), events, revents: 0 };
    let mut entries: Vec<_> = readable.iter().map(|fd| entry(fd, libc::POLLIN)).collect();
    entries.extend(cgroup_file.iter().map(|fd| entry(fd, libc::POLLPRI)));
    let reported_count = entries.len();
    entries.extend(writable.iter().map(|fd| entry(fd, libc::POLLOUT)));
    let millis = timeout.map_or(-1, |time| i32::try_from(time.as_micros().div_ceil(1000)).unwrap_or(i32::MAX));
    // SAFETY: the pointer and the length belong to the same live vector.
    match check_errno(unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, millis) }) {
        Ok(_) => Ok(entries[..reported_count].iter().map(|entry| entry.revents != 0).collect()),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(vec![false; reported_count]),
        Err(error) => Err(error),
    }
}

/// Sends datagrams of three parts each without blocking, and returns how many were sent. None may exceed the socket's
/// size limit.
pub fn send_datagrams(socket: impl AsFd, datagrams: &[[&[u8]; 3]]) -> io::Result<usize> {
    let mut parts: Vec<[libc::iovec; 3]> = datagrams
        .iter()
        .map(|parts| parts.map(|part| libc::iovec { iov_base: part.as_ptr().cast_mut().cast(), iov_len: part.len() }))
        .collect();
    let header = |parts: &mut [libc::iovec; 3]| {
        // SAFETY: a header is plain data for which zero is valid: no address, no control data.
        let mut header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        header.msg_hdr.msg_iov = parts.as_mut_ptr();
        header.msg_hdr.msg_iovlen = 3;
        header
    };
    let mut headers: Vec<libc::mmsghdr> = parts.iter_mut().map(header).collect();
    let (count, flags) = (headers.len() as libc::c_uint, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
    // SAFETY: headers and parts are live vectors of that length, the parts point into slices that outlive the call, and
    // the kernel only reads them.
    check_errno(unsafe { libc::sendmmsg(socket.as_fd().as_raw_fd(), headers.as_mut_ptr(), count, flags) })
        .map(|count| count as usize)
}

/// Waits until a descriptor is writable or the timeout expires.
pub fn wait_writable(fd: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
    poll(&[], None, Some(fd), Some(timeout)).map(drop)
}

/// Returns the size of the data that the peer has not read yet. It includes overhead, so even an empty datagram counts.
pub fn unread_bytes(socket: impl AsFd) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the ioctl writes an int, which is a live local. It is SIOCOUTQ, which has the number of TIOCOUTQ.
    check_errno(unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &mut bytes) })?;
    Ok(usize::try_from(bytes).unwrap_or_default())
}

/// Makes the descriptor non-blocking.
pub fn set_nonblocking(fd: impl AsFd) -> io::Result<()> {
    let fd = fd.as_fd().as_raw_fd();
    // SAFETY: fcntl with integers on a borrowed, open descriptor.
    let flags = check_errno(unsafe { libc::fcntl(fd, libc::F_GETFL) })?;
    // SAFETY: as above.
    check_errno(unsafe { libc::fcntl(fd, libc::F_SETFL, flags | libc::O_NONBLOCK) }).map(drop)
}

/// Requests a larger pipe, so that a burst of output does not wait for the disk; the kernel may refuse.
pub fn grow_pipe(fd: impl AsFd, bytes: i32) {
    // SAFETY: fcntl with integers on a borrowed, open descriptor.
    unsafe { libc::fcntl(fd.as_fd().as_raw_fd(), libc::F_SETPIPE_SZ, bytes) };
}

/// Which side of a fork this is.
pub enum Fork {
    /// The parent, with the child's id.
    Parent(i32),
    /// The child.
    Child,
}

/// Forks. With `into_cgroup` (Linux 5.7 and later), the child starts in that cgroup and need not move.
pub fn fork(into_cgroup: Option<BorrowedFd<'_>>) -> io::Result<Fork> {
    let Some(cgroup) = into_cgroup else {
        // SAFETY: this process has one thread, so the child's copy is consistent and the child may allocate.
        return match check_errno(unsafe { libc::fork() })? {
            0 => Ok(Fork::Child),
            pid => Ok(Fork::Parent(pid)),
        };
    };
    const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
    // The fields of the kernel's struct clone_args, version 2 (88 bytes): flags, pidfd, child_tid, parent_tid,
    // exit_signal, stack, stack_size, tls, set_tid, set_tid_size, cgroup.
    let mut arguments = [0_u64; 11];
    arguments[4] = libc::SIGCHLD as u64;
    arguments[0] = CLONE_INTO_CGROUP;
    arguments[10] = cgroup.as_raw_fd() as u64;
    // SAFETY: without CLONE_VM the child gets a copy of everything, as with fork above. The array outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_clone3, arguments.as_ptr(), size_of_val(&arguments)) };
    match check_errno(result as libc::c_int)? {
        0 => Ok(Fork::Child),
        pid => Ok(Fork::Parent(pid)),
    }
}

/// The exit status and resource usage of a reaped child.
pub struct ChildExit {
    /// Its process id.
    pub pid: i32,
    /// Its exit code; 0 if a signal terminated it.
    pub exit_code: i32,
    /// The signal that terminated it, or 0.
    pub signal: i32,
    /// The CPU time of the process and its reaped children.
    pub cpu_time: Duration,
    /// The peak resident memory of the process or a reaped child, in bytes.
    pub peak_memory: u64,
}

/// The result of waiting for a child.
pub enum WaitOutcome {
    /// A child exited and was reaped.
    Exited(ChildExit),
    /// All children are running.
    Running,
    /// There are no children.
    NoChildren,
}

/// Reaps one child if one has exited.
pub fn reap() -> WaitOutcome {
    wait(-1, libc::WNOHANG)
}

/// Waits for one child to exit, and reaps it.
pub fn wait_for(pid: i32) -> Option<ChildExit> {
    match wait(pid, 0) {
        WaitOutcome::Exited(child) => Some(child),
        WaitOutcome::Running | WaitOutcome::NoChildren => None,
    }
}

fn wait(pid: i32, flags: libc::c_int) -> WaitOutcome {
    let mut status = 0;
    // SAFETY: rusage is plain data for which zero is valid; both pointers are to live locals.
    let (pid, usage) = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        let pid = libc::wait4(pid, &mut status, flags | libc::__WALL, &mut usage);
        (pid, usage)
    };
    let to_duration = |time: libc::timeval| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000);
    match pid {
        0 => WaitOutcome::Running,
        pid if pid > 0 => WaitOutcome::Exited(ChildExit {
            pid,
            exit_code: if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 0 },
            signal: if libc::WIFSIGNALED(status) { libc::WTERMSIG(status) } else { 0 },
            cpu_time: to_duration(usage.ru_utime) + to_duration(usage.ru_stime),
            peak_memory: usage.ru_maxrss as u64 * 1024,
        }),
        _ => WaitOutcome::NoChildren,
    }
}

/// Sets the supplementary groups, the group and the user, in that order so that each step is still permitted. Also
/// changes the owner of the standard pipes, because programs reopen /dev/stdout by name.
pub fn set_user(uid: u32, gid: u32, groups: &[u32]) -> io::Result<()> {
    for stream in 0..3 {
        // SAFETY: an all-zero stat is valid, and the pointer is to a live local.
        let is_pipe = unsafe {
            let mut stat: libc::stat = std::mem::zeroed();
            libc::fstat(stream, &mut stat) == 0 && stat.st_mode & libc::S_IFMT == libc::S_IFIFO
        };
        if is_pipe {
            // SAFETY: integer arguments only. If the call fails, the open descriptor still works.
            unsafe { libc::fchown(stream, uid, libc::gid_t::MAX) };
        }
    }
    // SAFETY: the pointer and the length belong to the same slice of gid_t; the other arguments are integers.
    unsafe {
        check_errno(libc::setgroups(groups.len(), groups.as_ptr()))?;
        check_errno(libc::setgid(gid))?;
        check_errno(libc::setuid(uid)).map(drop)
    }
}

/// Sets a resource limit of this process.
pub fn set_rlimit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
    // SAFETY: the pointer is to a live local.
    check_errno(unsafe { libc::setrlimit(resource as _, &limit) }).map(drop)
}

/// Returns the hard value of a resource limit of this process.
pub fn hard_rlimit(resource: u32) -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is to a live local.
    check_errno(unsafe { libc::getrlimit(resource as _, &mut limit) })?;
    Ok(limit.rlim_max)
}

/// Sets this process's niceness.
pub fn set_nice(nice: i32) -> io::Result<()> {
    // SAFETY: integers.
    check_errno(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) }).map(drop)
}

/// Sets the file creation mask.
pub fn set_umask(mask: u32) {
    // SAFETY: an integer.
    unsafe { libc::umask(mask) };
}

/// Duplicates a descriptor onto `to`, without close-on-exec.
pub fn duplicate_to(from: impl AsFd, to: RawFd) -> io::Result<()> {
    // SAFETY: called in a child about to exec, which neither uses nor drops the previous owner of that descriptor.
    check_errno(unsafe { libc::dup2(from.as_fd().as_raw_fd(), to) }).map(drop)
}

/// Makes the terminal at standard input the controlling one of this session.
pub fn set_controlling_terminal() -> io::Result<()> {
    // SAFETY: an ioctl with integers.
    check_errno(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) }).map(drop)
}

/// A pseudo-terminal.
pub struct Terminal {
    /// The non-blocking master side.
    pub master: File,
    /// The task's side.
    pub slave: OwnedFd,
    /// The host path of the task's side.
    pub path: PathBuf,
}

/// Opens a pseudo-terminal without making it the controlling terminal.
pub fn open_terminal() -> io::Result<Terminal> {
    let open = |path: &Path, flags| {
        let mut options = File::options();
        options.read(true).write(true).custom_flags(libc::O_NOCTTY | flags).open(path)
    };
    let master = open(Path::new("/dev/ptmx"), libc::O_NONBLOCK)?;
    let (locked, mut number): (libc::c_int, libc::c_uint) = (0, 0);
    // The default size that programs expect.
    let size = libc::winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the first ioctl reads an int, the second writes an unsigned one, the third reads a size; all are live
    // locals.
    unsafe {
        check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &locked))?;
        check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTN, &mut number))?;
        check_errno(libc::ioctl(master.as_raw_fd(), libc::TIOCSWINSZ, &size))?;
    }
    let path = PathBuf::from(format!("/dev/pts/{number}"));
    Ok(Terminal { slave: open(&path, 0)?.into(), master, path })
}

fn null_terminated_pointers(strings: &[CString]) -> Vec<*const libc::c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

/// Replaces this process with a program. Returns only on an error.
pub fn execute(program: &CString, argv: &[CString], env: &[CString]) -> io::Error {
    let (argv, env) = (null_terminated_pointers(argv), null_terminated_pointers(env));
    // SAFETY: both arrays are null-terminated and hold pointers to strings that outlive the call.
    unsafe { libc::execve(program.as_ptr(), argv.as_ptr(), env.as_ptr()) };
    io::Error::last_os_error()
}

/// Exits immediately, without running exit handlers inherited from the parent.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: _exit never returns and touches no memory.
    unsafe { libc::_exit(code) }
}

/// The user id at the other end of a unix socket.
pub fn peer_uid(socket: impl AsFd) -> io::Result<u32> {
    let mut credentials = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of::<libc::ucred>() as libc::socklen_t;
    // SAFETY: the pointers are to live locals and the length is the buffer's.
    check_errno(unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut credentials).cast(),
            &mut length,
        )
    })?;
    Ok(credentials.uid)
}

/// This process's user id.
pub fn effective_uid() -> u32 {
    // SAFETY: no arguments.
    unsafe { libc::geteuid() }
}
