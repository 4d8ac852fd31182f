//! Compiles the default seccomp filter. The calls in `calls.rs` are allowed, a few depend on their arguments, and the
//! rest fail with `EPERM`, or with `ENOSYS` if they are newer than the list.
//!
//! The filter is a linear scan, because recent kernels cache the calls that are always allowed.

mod calls;

use std::collections::BTreeSet;

use crate::container::Instruction;

/// Offsets in the kernel's struct seccomp_data.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const FORBIDDEN: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
const UNKNOWN: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

#[cfg(target_arch = "x86_64")]
const NATIVE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE: u32 = 0xc000_00b7;

/// The socket family of the kernel's crypto API, whose vulnerabilities have exposed files of the host and other
/// containers.
const AF_ALG: u32 = 38;
/// The socket family for virtual machines, which is not confined by network namespaces.
const AF_VSOCK: u32 = 40;
/// The `personality` values that are harmless.
const PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The namespace flags that an unprivileged `clone` may not use.
const NAMESPACES: u32 = 0x7e02_0000;

pub const CAP_SYS_ADMIN: u32 = 21;

fn statement(code: u32, value: u32) -> libc::sock_filter {
    libc::sock_filter { code: code as u16, jt: 0, jf: 0, k: value }
}

fn jump(code: u32, value: u32, yes: u8, no: u8) -> libc::sock_filter {
    libc::sock_filter { code: (libc::BPF_JMP | code | libc::BPF_K) as u16, jt: yes, jf: no, k: value }
}

fn load(offset: u32) -> libc::sock_filter {
    statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn ret(value: u32) -> libc::sock_filter {
    statement(libc::BPF_RET | libc::BPF_K, value)
}

/// Converts an instruction of a custom filter to the kernel's type.
pub fn statement_of(step: &Instruction) -> libc::sock_filter {
    let Instruction { code, yes, no, value } = *step;
    libc::sock_filter { code, jt: yes, jf: no, k: value }
}

/// Builds the filter for a process with these capability numbers.
pub fn program(capabilities: &BTreeSet<u32>) -> Vec<libc::sock_filter> {
    let equal = libc::BPF_JEQ;
    let mut program = vec![
        load(ARCHITECTURE),
        jump(equal, NATIVE, 1, 0),
        // Other architectures have different call numbers. 32-bit calls are blocked because `socketcall` hides the
        // socket family, and 64-bit programs could use it too.
        ret(UNKNOWN),
        load(NUMBER),
    ];
    let mut allowed: BTreeSet<u32> = calls::ALWAYS.iter().chain(calls::RECENT).map(|number| *number as u32).collect();
    let capability_calls = calls::WITH_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(capability));
    allowed.extend(capability_calls.flat_map(|(_, numbers)| numbers.iter()).map(|number| *number as u32));
    if capabilities.contains(&CAP_SYS_ADMIN) {
        allowed.extend([libc::SYS_clone as u32, libc::SYS_clone3 as u32]);
    } else {
        // A filter cannot inspect the flags of `clone3`. `ENOSYS` makes the C library fall back to `clone`.
        program.extend([jump(equal, libc::SYS_clone3 as u32, 0, 1), ret(UNKNOWN)]);
        program.extend([
            jump(equal, libc::SYS_clone as u32, 0, 4),
            load(FIRST_ARGUMENT),
            jump(libc::BPF_JSET, NAMESPACES, 0, 1),
            ret(FORBIDDEN),
            ret(ALLOW),
        ]);
    }
    program.extend([
        jump(equal, libc::SYS_socket as u32, 0, 5),
        load(FIRST_ARGUMENT),
        jump(equal, AF_ALG, 1, 0),
        jump(equal, AF_VSOCK, 0, 1),
        ret(FORBIDDEN),
        ret(ALLOW),
    ]);
    program.extend([jump(equal, libc::SYS_personality as u32, 0, PERSONALITIES.len() as u8 + 3), load(FIRST_ARGUMENT)]);
    let last = PERSONALITIES.len() as u8;
    program.extend((0..).zip(PERSONALITIES).map(|(index, value)| jump(equal, value, last - index, 0)));
    program.extend([ret(FORBIDDEN), ret(ALLOW)]);
    let newest = allowed.last().copied().unwrap_or(0);
    for (first, last) in ranges(&allowed) {
        program.extend([jump(libc::BPF_JGE, first, 0, 2), jump(libc::BPF_JGT, last, 1, 0), ret(ALLOW)]);
    }
    program.extend([jump(libc::BPF_JGT, newest, 0, 1), ret(UNKNOWN), ret(FORBIDDEN)]);
    program
}

/// Groups consecutive numbers into ranges.
fn ranges(numbers: &BTreeSet<u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates the filter for one call, as the kernel would.
    fn run(program: &[libc::sock_filter], architecture: u32, number: u32, argument: u32) -> u32 {
        let (mut counter, mut accumulator) = (0_usize, 0_u32);
        loop {
            let step = &program[counter];
            counter += 1;
            let code = u32::from(step.code);
            let jump = |yes: bool| usize::from(if yes { step.jt } else { step.jf });
            match code & 0x07 {
                libc::BPF_RET => return step.k,
                libc::BPF_LD => {
                    accumulator = match step.k {
                        NUMBER => number,
                        ARCHITECTURE => architecture,
                        FIRST_ARGUMENT => argument,
                        other => panic!("offset {other}"),
                    }
                }
                _ => {
                    counter += match code & 0xf0 {
                        libc::BPF_JEQ => jump(accumulator == step.k),
                        libc::BPF_JGE => jump(accumulator >= step.k),
                        libc::BPF_JGT => jump(accumulator > step.k),
                        libc::BPF_JSET => jump(accumulator & step.k != 0),
                        other => panic!("jump {other}"),
                    }
                }
            }
        }
    }

    #[test]
    fn ordinary_calls_pass_and_those_of_the_host_do_not() {
        let program = program(&BTreeSet::new());
        assert!(program.len() < 4096, "the filter exceeds the kernel's limit");
        let ask = |number: libc::c_long, argument| run(&program, NATIVE, number as u32, argument);
        for number in [libc::SYS_read, libc::SYS_execve, libc::SYS_futex, libc::SYS_openat, libc::SYS_exit_group] {
            assert_eq!(ask(number, 0), ALLOW, "{number}");
        }
        for number in [libc::SYS_mount, libc::SYS_unshare, libc::SYS_reboot, libc::SYS_bpf, libc::SYS_setns] {
            assert_eq!(ask(number, 0), FORBIDDEN, "{number}");
        }
        for number in calls::RECENT {
            assert_eq!(ask(*number, 0), ALLOW, "{number}");
        }
        assert_eq!(ask(libc::SYS_clone, libc::SIGCHLD as u32), ALLOW);
        assert_eq!(ask(libc::SYS_clone, libc::CLONE_NEWUSER as u32), FORBIDDEN);
        assert_eq!(ask(libc::SYS_clone3, 0), UNKNOWN);
        let sockets = [2, AF_ALG, AF_ALG + 1, AF_VSOCK].map(|family| ask(libc::SYS_socket, family));
        assert_eq!(sockets, [ALLOW, FORBIDDEN, ALLOW, FORBIDDEN]);
        for value in PERSONALITIES {
            assert_eq!(ask(libc::SYS_personality, value), ALLOW, "{value:x}");
        }
        assert_eq!(ask(libc::SYS_personality, 0x40_0000), FORBIDDEN);
        assert_eq!(ask(100_000, 0), UNKNOWN);
        assert_eq!(run(&program, 0x4000_0003, 3, 0), UNKNOWN);
    }

    #[test]
    fn a_capability_brings_its_calls() {
        let program = program(&BTreeSet::from([CAP_SYS_ADMIN]));
        let ask = |number: libc::c_long| run(&program, NATIVE, number as u32, 0x7e00_0000);
        assert_eq!([libc::SYS_mount, libc::SYS_unshare, libc::SYS_clone].map(ask), [ALLOW; 3]);
        assert_eq!(ask(libc::SYS_reboot), FORBIDDEN);
    }
}
