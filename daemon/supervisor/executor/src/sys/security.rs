//! Safe wrappers of the system calls for namespaces, capabilities and seccomp.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};

use super::check_errno;

/// Moves this process into new namespaces of the given kinds (`CLONE_NEW*`).
pub fn unshare(flags: libc::c_int) -> io::Result<()> {
    // SAFETY: an integer; this process has one thread.
    check_errno(unsafe { libc::unshare(flags) }).map(drop)
}

/// Joins the namespace of a namespace file, or the given kinds of namespaces of a pidfd's process.
pub fn join_namespaces(fd: impl AsFd, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: integers; this process has one thread.
    check_errno(unsafe { libc::setns(fd.as_fd().as_raw_fd(), flags) }).map(drop)
}

/// Opens a pidfd.
pub fn pidfd_open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: integers; the new descriptor has no other owner.
    unsafe { Ok(OwnedFd::from_raw_fd(check_errno(libc::syscall(libc::SYS_pidfd_open, pid, 0) as libc::c_int)?)) }
}

/// Brings up this network namespace's loopback device.
pub fn loopback_up() -> io::Result<()> {
    // SAFETY: integers; the new descriptor has no other owner.
    let socket = unsafe {
        OwnedFd::from_raw_fd(check_errno(libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0))?)
    };
    // SAFETY: ifreq is plain data for which zero is valid, and the pointer is to a live local of the type that these
    // requests read and write.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        for (slot, byte) in request.ifr_name.iter_mut().zip(b"lo") {
            *slot = *byte as libc::c_char;
        }
        check_errno(libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFFLAGS as _, &mut request))?;
        request.ifr_ifru.ifru_flags |= (libc::IFF_UP | libc::IFF_RUNNING) as libc::c_short;
        check_errno(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request)).map(drop)
    }
}

/// Removes a capability from the bounding set.
pub fn drop_from_bounding(capability: u32) -> io::Result<()> {
    // SAFETY: prctl with integers.
    match check_errno(unsafe { libc::prctl(libc::PR_CAPBSET_DROP, libc::c_ulong::from(capability), 0, 0, 0) }) {
        // The kernel does not know this capability, so there is nothing to drop.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        result => result.map(drop),
    }
}

/// Keeps the permitted capabilities across a change of user.
pub fn keep_capabilities() -> io::Result<()> {
    // SAFETY: prctl with integers.
    check_errno(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }).map(drop)
}

/// The kernel's `_LINUX_CAPABILITY_VERSION_3`: sets of 64 bits.
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;

/// Returns this process's permitted capabilities as a bit mask.
pub fn permitted_capabilities() -> io::Result<u64> {
    let mut header = [CAPABILITY_VERSION_3, 0];
    // The effective, permitted and inheritable sets, for the low and the high 32 bits.
    let mut data = [[0_u32; 3]; 2];
    // SAFETY: both arrays have the layout that version 3 requires and outlive the call.
    check_errno(unsafe { libc::syscall(libc::SYS_capget, header.as_mut_ptr(), data.as_mut_ptr()) } as libc::c_int)?;
    Ok(u64::from(data[0][1]) | u64::from(data[1][1]) << 32)
}

/// Sets this process's capabilities from bit masks.
pub fn set_capabilities(permitted: u64, inheritable: u64) -> io::Result<()> {
    let header = [CAPABILITY_VERSION_3, 0];
    let half = |bits: u64, shift: u32| (bits >> shift) as u32;
    // Two of the kernel's struct __user_cap_data_struct: effective, permitted, inheritable of the low and high half.
    let data = [0, 32].map(|shift| [half(permitted, shift), half(permitted, shift), half(inheritable, shift)]);
    // SAFETY: both arrays have the layout that version 3 requires and outlive the call.
    check_errno(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) } as libc::c_int).map(drop)
}

/// Drops all capabilities except `CAP_KILL`.
pub fn retain_only_cap_kill() -> io::Result<()> {
    const CAP_KILL: u64 = 5;
    set_capabilities(permitted_capabilities()? & (1 << CAP_KILL), 0)
}

/// Adds a permitted and inheritable capability to the ambient set, so that it survives exec.
pub fn raise_ambient(capability: u32) -> io::Result<()> {
    let (raise, capability) = (libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong, libc::c_ulong::from(capability));
    // SAFETY: prctl with integers.
    check_errno(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, capability, 0, 0) }).map(drop)
}

/// Sets `no_new_privs`, so that exec cannot gain privileges.
pub fn set_no_new_privs() -> io::Result<()> {
    // SAFETY: prctl with integers.
    check_errno(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }).map(drop)
}

/// Prevents less privileged processes from inspecting this one until its next exec.
pub fn set_undumpable() {
    // SAFETY: prctl with integers.
    unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) };
}

/// Installs a seccomp filter.
pub fn install_seccomp_filter(program: &[libc::sock_filter]) -> io::Result<()> {
    let header = libc::sock_fprog { len: program.len() as libc::c_ushort, filter: program.as_ptr().cast_mut() };
    // SAFETY: the header points to a live program of the given length, which the kernel only reads.
    check_errno(unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, 0, &header) } as libc::c_int)
        .map(drop)
}

/// Executes the program that a descriptor refers to. Returns only on an error.
pub fn execute_descriptor(program: impl AsFd, argv: &[CString], env: &[CString]) -> io::Error {
    let (argv, env) = (super::null_terminated_pointers(argv), super::null_terminated_pointers(env));
    let (program, empty) = (program.as_fd().as_raw_fd(), c"".as_ptr());
    // SAFETY: the arrays are null-terminated and hold pointers to strings that outlive the call.
    unsafe { libc::syscall(libc::SYS_execveat, program, empty, argv.as_ptr(), env.as_ptr(), libc::AT_EMPTY_PATH) };
    io::Error::last_os_error()
}
