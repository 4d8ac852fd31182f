//! The default seccomp filter. The calls in `calls.rs` are allowed, a few depend on their arguments, and the rest fail
//! with `EPERM`, or with `ENOSYS` if they are newer than the list.

use std::collections::BTreeSet;

use libc::{SECCOMP_RET_ALLOW as ALLOW, c_long};

use super::{Comparison, Condition, Filter, RETURN_ENOSYS, RETURN_EPERM, Rule, calls};

/// The socket family of the kernel's crypto API, whose vulnerabilities have exposed files of the host and other
/// containers.
const AF_ALG: u32 = 38;
/// The socket family for virtual machines, which is not confined by network namespaces.
const AF_VSOCK: u32 = 40;
/// The `personality` values that are harmless.
const SAFE_PERSONALITIES: [u32; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The namespace flags that an unprivileged `clone` may not use.
const NAMESPACE_FLAGS: u32 = 0x7e02_0000;

pub const CAP_SYS_ADMIN: u32 = 21;

/// Returns the filter for a process with these capability numbers.
pub fn default_filter(capabilities: &BTreeSet<u32>) -> Filter {
    let allow_if = |number: c_long, conditions| Rule { number: number as u32, conditions, action: ALLOW };
    let capability_calls = calls::WITH_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(capability));
    let allowed = calls::ALWAYS_ALLOWED
        .iter()
        .chain(calls::ALWAYS_ALLOWED_BY_NUMBER)
        .chain(capability_calls.flat_map(|(_, numbers)| numbers.iter()));
    let mut rules: Vec<Rule> = allowed.map(|number| allow_if(*number, Vec::new())).collect();
    if capabilities.contains(&CAP_SYS_ADMIN) {
        rules.extend([libc::SYS_clone, libc::SYS_clone3].map(|number| allow_if(number, Vec::new())));
    } else {
        rules.push(allow_if(libc::SYS_clone, vec![first_argument(Comparison::Equal, NAMESPACE_FLAGS, 0)]));
        // A filter cannot inspect the flags of `clone3`. `ENOSYS` makes the C library fall back to `clone`.
        rules.push(Rule { number: libc::SYS_clone3 as u32, conditions: Vec::new(), action: RETURN_ENOSYS });
    }
    let is_safe_family = [AF_ALG, AF_VSOCK].map(|family| first_argument(Comparison::NotEqual, u32::MAX, family));
    rules.push(allow_if(libc::SYS_socket, is_safe_family.to_vec()));
    for personality in SAFE_PERSONALITIES {
        rules.push(allow_if(libc::SYS_personality, vec![first_argument(Comparison::Equal, u32::MAX, personality)]));
    }
    Filter { default: RETURN_EPERM, rules }
}

/// A condition on the lower 32 bits of the first argument. The kernel ignores the upper bits for these calls, so
/// comparing them too would let a process bypass the rule.
fn first_argument(comparison: Comparison, mask: u32, value: u32) -> Condition {
    Condition { argument: 0, comparison, mask: mask.into(), value: value.into() }
}

#[cfg(test)]
mod tests {
    use super::super::interpreter::{interpret, interpret_for_architecture};
    use super::*;

    fn action(capabilities: &[u32], number: c_long, first_argument: u64) -> u32 {
        let program = default_filter(&capabilities.iter().copied().collect()).compile().unwrap();
        interpret(&program, number as u32, [first_argument, 0, 0, 0, 0, 0])
    }

    #[test]
    fn allows_ordinary_calls_and_denies_privileged_ones() {
        for number in [libc::SYS_read, libc::SYS_execve, libc::SYS_futex, libc::SYS_openat, libc::SYS_exit_group] {
            assert_eq!(action(&[], number, 0), ALLOW, "{number}");
        }
        for number in [libc::SYS_mount, libc::SYS_unshare, libc::SYS_reboot, libc::SYS_bpf, libc::SYS_setns] {
            assert_eq!(action(&[], number, 0), RETURN_EPERM, "{number}");
        }
        for number in calls::ALWAYS_ALLOWED_BY_NUMBER {
            assert_eq!(action(&[], *number, 0), ALLOW, "{number}");
        }
        assert_eq!(action(&[], libc::SYS_clone, libc::SIGCHLD as u64), ALLOW);
        assert_eq!(action(&[], libc::SYS_clone, libc::CLONE_NEWUSER as u64), RETURN_EPERM);
        assert_eq!(action(&[], libc::SYS_clone3, 0), RETURN_ENOSYS);
        for personality in SAFE_PERSONALITIES {
            assert_eq!(action(&[], libc::SYS_personality, personality.into()), ALLOW, "{personality:x}");
        }
        assert_eq!(action(&[], libc::SYS_personality, 0x40_0000), RETURN_EPERM);
        assert_eq!(action(&[], 100_000, 0), RETURN_ENOSYS);
    }

    #[test]
    fn denies_unsafe_socket_families_whatever_the_upper_bits_and_capabilities() {
        let all_capabilities: Vec<u32> = (0..64).collect();
        for (capabilities, upper_bits) in [(&[][..], 0), (&[], 1 << 32), (&all_capabilities, 0)] {
            let actions = [2, AF_ALG, AF_ALG + 1, AF_VSOCK]
                .map(|family| action(capabilities, libc::SYS_socket, upper_bits | u64::from(family)));
            assert_eq!(actions, [ALLOW, RETURN_EPERM, ALLOW, RETURN_EPERM]);
        }
    }

    #[test]
    fn denies_calls_of_other_architectures() {
        const AUDIT_ARCH_I386: u32 = 0x4000_0003;
        let program = default_filter(&BTreeSet::new()).compile().unwrap();
        assert_eq!(interpret_for_architecture(&program, AUDIT_ARCH_I386, 3, [0; 6]), RETURN_ENOSYS);
    }

    #[test]
    fn a_capability_allows_its_calls() {
        let action = |number| action(&[CAP_SYS_ADMIN], number, 0x7e00_0000);
        assert_eq!([libc::SYS_mount, libc::SYS_unshare, libc::SYS_clone].map(action), [ALLOW; 3]);
        assert_eq!(action(libc::SYS_reboot), RETURN_EPERM);
    }
}
