//! The names of Linux capabilities, as `cap_add`, `cap_drop` and `allow_caps` take them.

use std::collections::BTreeSet;

/// All capabilities, in the order of their numbers.
pub const ALL: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// Returns the kernel's names of capabilities, such as `CAP_CHOWN`. The input is case-insensitive, `CAP_` is optional,
/// and `all` means every capability.
///
/// # Errors
/// For an unknown name, returns the part of the error message that follows the configuration key's name.
pub fn parse(names: &[String]) -> Result<BTreeSet<&'static str>, String> {
    let mut capabilities = BTreeSet::new();
    for name in names.iter().filter(|name| !name.is_empty()) {
        if name.eq_ignore_ascii_case("all") {
            capabilities.extend(ALL);
            continue;
        }
        let upper = name.trim().to_ascii_uppercase();
        let unprefixed = upper.strip_prefix("CAP_").unwrap_or(&upper);
        let capability = ALL.into_iter().find(|capability| capability.strip_prefix("CAP_") == Some(unprefixed));
        capabilities.insert(capability.ok_or_else(|| format!("contains {name:?}, which is not a capability"))?);
    }
    Ok(capabilities)
}
