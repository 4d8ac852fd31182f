//! The `config` keys for resource limits beyond the `resources` block, shared by `exec`, `java` and `raw_exec`. They
//! use Docker's names where Docker has them, and otherwise systemd's.
//!
//! They are read at registration without consulting the host, and again at task start, when paths are resolved to
//! disks.

use std::path::{Path, PathBuf};

use crate::isolation::is_normal_absolute;
use crate::schema::{ConfigError, ConfigKey, ConfigReader, ValueKind, optional_key};

/// The resource keys.
const COMMON_KEYS: [ConfigKey; 9] = [
    optional_key("cpu_hard_limit", ValueKind::Bool),
    optional_key("pids_limit", ValueKind::Number),
    optional_key("ulimit", ValueKind::Map),
    optional_key("nice", ValueKind::Number),
    optional_key("io_weight", ValueKind::Number),
    optional_key("io_read_bandwidth_max", ValueKind::Map),
    optional_key("io_write_bandwidth_max", ValueKind::Map),
    optional_key("io_read_iops_max", ValueKind::Map),
    optional_key("io_write_iops_max", ValueKind::Map),
];

/// The disk limit keys, with the quantity that each limits.
const DISK_LIMIT_KEYS: [(&str, DiskOperation); 4] = [
    ("io_read_bandwidth_max", DiskOperation::ReadBytes),
    ("io_write_bandwidth_max", DiskOperation::WriteBytes),
    ("io_read_iops_max", DiskOperation::ReadOps),
    ("io_write_iops_max", DiskOperation::WriteOps),
];

/// The per-process limits in `RLIMIT_*` order, which x86, Arm, RISC-V, POWER and s390 share.
const RLIMITS: [&str; 16] = [
    "cpu",
    "fsize",
    "data",
    "stack",
    "core",
    "rss",
    "nproc",
    "nofile",
    "memlock",
    "as",
    "locks",
    "sigpending",
    "msgqueue",
    "nice",
    "rtprio",
    "rttime",
];

/// Concatenates a driver's keys with the resource keys. `DRIVER` is the number of the driver's keys, and `ALL` the
/// total.
pub const fn with_resource_keys<const DRIVER: usize, const ALL: usize>(
    driver_keys: [ConfigKey; DRIVER],
) -> [ConfigKey; ALL] {
    assert!(ALL == DRIVER + COMMON_KEYS.len(), "the result must be as long as both key lists together");
    let mut combined = [COMMON_KEYS[0]; ALL];
    let mut index = 0;
    while index < ALL {
        combined[index] = if index < DRIVER { driver_keys[index] } else { COMMON_KEYS[index - DRIVER] };
        index += 1;
    }
    combined
}

/// The parsed resource keys, independent of any host.
#[derive(Debug, Default)]
pub struct ResourceOptions {
    /// Whether the task's CPU use is capped at its `cpu` resource.
    pub cpu_hard_limit: bool,
    /// The maximum number of processes.
    pub pids: Option<u64>,
    /// The niceness of its processes.
    pub nice: i32,
    /// The task's I/O weight.
    pub io_weight: Option<u64>,
    /// The disk limits: key, a path on the disk, limited quantity and rate per second.
    pub disk_limits: Vec<(&'static str, PathBuf, DiskOperation, u64)>,
    /// The per-process limits.
    pub ulimit: Vec<Ulimit>,
}

/// The quantity that a disk limit applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskOperation {
    /// Bytes read.
    ReadBytes,
    /// Bytes written.
    WriteBytes,
    /// Read operations.
    ReadOps,
    /// Write operations.
    WriteOps,
}

/// A per-process resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ulimit {
    /// The kernel's number, `RLIMIT_*`.
    pub resource: u32,
    /// The soft limit.
    pub soft: u64,
    /// The hard limit.
    pub hard: u64,
}

impl ResourceOptions {
    /// Reads and validates the resource keys.
    pub fn read(config: &ConfigReader<'_>) -> Result<Self, ConfigError> {
        let mut disk_limits = Vec::new();
        for (key, kind) in DISK_LIMIT_KEYS {
            for (path, max) in config.map(key) {
                if !is_normal_absolute(Path::new(&path)) && path != "/" {
                    return Err(config.error(key, &format!("names {path:?}, which is not an absolute path")));
                }
                let Some(max) = parse_amount(&max).filter(|max| *max > 0) else {
                    let reason = format!("has {path} = {max:?}, which is not a number like 5000000 or 5M");
                    return Err(config.error(key, &reason));
                };
                disk_limits.push((key, path.into(), kind, max));
            }
        }
        Ok(Self {
            cpu_hard_limit: config.is_true("cpu_hard_limit"),
            // As in Docker, 0 means unlimited.
            pids: number_in_range(config, "pids_limit", 0, 4_194_304)?.filter(|max| *max > 0).map(i64::unsigned_abs),
            nice: number_in_range(config, "nice", -20, 19)?.and_then(|nice| i32::try_from(nice).ok()).unwrap_or(0),
            io_weight: number_in_range(config, "io_weight", 1, 10_000)?.map(i64::unsigned_abs),
            disk_limits,
            ulimit: ulimit(config)?,
        })
    }

    /// Returns a configured key that needs a cgroup, if any.
    pub fn key_needing_cgroup(&self) -> Option<&'static str> {
        let Self { cpu_hard_limit, pids, nice: _, io_weight, disk_limits, ulimit: _ } = self;
        let candidates =
            [(*cpu_hard_limit, "cpu_hard_limit"), (pids.is_some(), "pids_limit"), (io_weight.is_some(), "io_weight")];
        let disk_key = disk_limits.first().map(|(key, ..)| *key);
        candidates.into_iter().find_map(|(is_set, key)| is_set.then_some(key)).or(disk_key)
    }

    /// Returns a key that raises the task's CPU priority, with a description for the error message.
    pub fn cpu_priority_key(&self) -> Option<(&'static str, &'static str)> {
        let by_limit = self.ulimit.iter().any(raises_priority).then_some(("ulimit", RAISES_PRIORITY_REASON));
        if self.nice < 0 { Some(("nice", "is below 0")) } else { by_limit }
    }
}

fn number_in_range(config: &ConfigReader<'_>, key: &str, min: i64, max: i64) -> Result<Option<i64>, ConfigError> {
    match config.number(key) {
        Some(number) if !(min..=max).contains(&number) => {
            Err(config.error(key, &format!("must be between {min} and {max}, not {number}")))
        }
        number => Ok(number),
    }
}

/// Parses a number with an optional decimal suffix K, M, G or T, as in systemd's disk limits.
fn parse_amount(text: &str) -> Option<u64> {
    let text = text.trim();
    let (digits, scale) = match text.char_indices().last()? {
        (index, 'K' | 'k') => (&text[..index], 1_000),
        (index, 'M' | 'm') => (&text[..index], 1_000_000),
        (index, 'G' | 'g') => (&text[..index], 1_000_000_000),
        (index, 'T' | 't') => (&text[..index], 1_000_000_000_000),
        _ => (text, 1),
    };
    digits.trim_end().parse::<u64>().ok()?.checked_mul(scale)
}

/// `NAME = "SOFT:HARD"` or one number for both; -1 is no limit.
pub fn ulimit(config: &ConfigReader<'_>) -> Result<Vec<Ulimit>, ConfigError> {
    let mut limits = Vec::new();
    for (name, text) in config.map("ulimit") {
        let invalid = |reason: &str| config.error("ulimit", &format!("has {name} = {text:?}, {reason}"));
        let resource = rlimit_resource(&name).ok_or_else(|| invalid("but there is no such limit"))?;
        let (soft, hard) = text.split_once(':').unwrap_or((&text, &text));
        let parse_limit = |text: &str| match text.trim() {
            "-1" | "unlimited" => Some(u64::MAX),
            text => text.parse().ok(),
        };
        let (Some(soft), Some(hard)) = (parse_limit(soft), parse_limit(hard)) else {
            return Err(invalid("which is neither a number nor SOFT:HARD"));
        };
        if soft > hard {
            return Err(invalid("but the soft limit is above the hard one"));
        }
        limits.push(Ulimit { resource, soft, hard });
    }
    Ok(limits)
}

/// The description of a limit for which [`raises_priority`] is true.
pub const RAISES_PRIORITY_REASON: &str = "lets the task preempt all other processes";

/// Returns whether a limit lets a process preempt all others on the host, regardless of its cgroup's share.
pub fn raises_priority(limit: &Ulimit) -> bool {
    match RLIMITS.get(limit.resource as usize) {
        Some(&"rtprio") => limit.hard > 0,
        // `RLIMIT_NICE` is 20 minus the lowest allowed niceness.
        Some(&"nice") => limit.hard > 20,
        _ => false,
    }
}

/// Returns the `RLIMIT_*` number for Docker's name of a limit.
fn rlimit_resource(name: &str) -> Option<u32> {
    // Docker does not offer the address space limit, because language runtimes fail to start under it.
    (0..).zip(RLIMITS).find(|(_, candidate)| *candidate == name && name != "as").map(|(number, _)| number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_amounts_with_systemd_suffixes() {
        let parsed = ["5", "5K", "5 M", "2g", "M", "", "-1", "99999999999T"].map(parse_amount);
        assert_eq!(parsed, [Some(5), Some(5000), Some(5_000_000), Some(2_000_000_000), None, None, None, None]);
    }
}
