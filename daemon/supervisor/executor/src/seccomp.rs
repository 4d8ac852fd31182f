//! Seccomp filters: a compiler from rules to classic BPF, and the default filter.
//!
//! The docker driver compiles custom profiles with [`Filter`] and sends the instructions to the executor (the per-task
//! monitor process). The default filter is compiled just before exec.

mod calls;
mod compile;
mod default;
mod interpreter;

pub use compile::{Comparison, Condition, Filter, Rule};
pub(crate) use default::{CAP_SYS_ADMIN, default_filter};
pub use interpreter::interpret;

/// Offsets in the kernel's `struct seccomp_data`.
const SYSCALL_NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
const ARGUMENTS_OFFSET: u32 = 16;

/// The `AUDIT_ARCH_*` value of this build.
#[cfg(target_arch = "x86_64")]
const NATIVE_ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE_ARCHITECTURE: u32 = 0xc000_00b7;

const RETURN_ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;
const RETURN_EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
