//! Converts the resource keys of a task's `config` to the limit types of `nomadd_supervisor`, and resolves paths to
//! block devices.

use nomadd_supervisor::{DiskLimit, DiskLimitKind, Limits, Rlimit, disk_for_path};
use nomadd_taskconfig::resources::{DiskOperation, ResourceOptions, Ulimit};

use crate::schema::{ConfigError, ConfigReader};

/// Adds the configured cgroup limits to `limits`, and returns the rlimits.
pub(crate) fn apply_limits(
    options: ResourceOptions,
    config: &ConfigReader<'_>,
    limits: &mut Limits,
) -> Result<Vec<Rlimit>, ConfigError> {
    let ResourceOptions { cpu_hard_limit, pids, nice, io_weight, disk_limits, ulimit } = options;
    if cpu_hard_limit {
        let quota = limits.quota_from_shares();
        let reason = "needs cpu in the task's resources, and a host with a known CPU frequency";
        limits.cpu_quota = Some(quota.ok_or_else(|| config.error("cpu_hard_limit", reason))?);
    }
    (limits.pids, limits.nice, limits.io_weight) = (pids, nice, io_weight);
    for (key, path, kind, max) in disk_limits {
        let disk = disk_for_path(&path).map_err(|error| {
            config.error(key, &format!("names {}, which is not on a block device: {error}", path.display()))
        })?;
        let kind = match kind {
            DiskOperation::ReadBytes => DiskLimitKind::ReadBytes,
            DiskOperation::WriteBytes => DiskLimitKind::WriteBytes,
            DiskOperation::ReadOps => DiskLimitKind::ReadOps,
            DiskOperation::WriteOps => DiskLimitKind::WriteOps,
        };
        limits.io.push(DiskLimit { path, disk, kind, max });
    }
    Ok(rlimits(ulimit))
}

/// Converts `ulimit` entries to rlimits.
pub(crate) fn rlimits(ulimit: Vec<Ulimit>) -> Vec<Rlimit> {
    ulimit.into_iter().map(|Ulimit { resource, soft, hard }| Rlimit { resource, soft, hard }).collect()
}

#[cfg(test)]
mod tests {
    use nomadd_taskconfig::resources::{RAISES_PRIORITY_REASON, with_resource_keys};
    use serde_json::{Value, json};

    use super::*;
    use crate::schema::ConfigKey;

    const KEYS: [ConfigKey; 9] = with_resource_keys([]);

    fn limits(config: &Value) -> Result<(Limits, Vec<Rlimit>), String> {
        let reader = ConfigReader::from_interpolated("d", &KEYS, config).map_err(|error| error.to_string())?;
        let mut limits = Limits { cpu_shares: 500, core_mhz: 2000, ..Limits::default() };
        let parsed = ResourceOptions::read(&reader).and_then(|options| apply_limits(options, &reader, &mut limits));
        parsed.map(|ulimit| (limits, ulimit)).map_err(|error| error.to_string())
    }

    #[test]
    fn every_key_becomes_a_limit() {
        let config = json!({"cpu_hard_limit": true, "pids_limit": 50, "ulimit": {"nofile": "10:20", "core": "-1"}, "nice": 5,
            "io_weight": "200"});
        let (found, ulimit) = limits(&config).unwrap();
        assert_eq!((found.cpu_quota, found.pids, found.nice, found.io_weight), (Some(250_000), Some(50), 5, Some(200)));
        assert_eq!(ulimit[1], Rlimit { resource: libc::RLIMIT_NOFILE, soft: 10, hard: 20 });
        assert_eq!(ulimit[0].soft, u64::MAX);
        let (found, ulimit) = limits(&json!({"pids_limit": 0})).unwrap();
        assert_eq!((found.pids, found.cpu_quota, ulimit.len()), (None, None, 0));
    }

    #[test]
    fn rlimit_numbers_match_the_kernel() {
        let config = json!({"ulimit": {"core": 1, "memlock": 1, "nproc": 1, "rtprio": 1, "rttime": 1, "stack": 1}});
        let numbers: Vec<_> = limits(&config).unwrap().1.iter().map(|limit| limit.resource).collect();
        let expected = [
            libc::RLIMIT_CORE,
            libc::RLIMIT_MEMLOCK,
            libc::RLIMIT_NPROC,
            libc::RLIMIT_RTPRIO,
            libc::RLIMIT_RTTIME,
            libc::RLIMIT_STACK,
        ];
        assert_eq!(numbers, expected);
    }

    #[test]
    fn limits_that_raise_cpu_priority_are_detected() {
        let cpu_priority_key = |config: Value| {
            ResourceOptions::read(&ConfigReader::from_interpolated("d", &KEYS, &config).unwrap())
                .unwrap()
                .cpu_priority_key()
        };
        for limit in ["rtprio", "nice"] {
            assert_eq!(
                cpu_priority_key(json!({"ulimit": {limit: "0:99"}})),
                Some(("ulimit", RAISES_PRIORITY_REASON)),
                "{limit}"
            );
        }
        assert_eq!(cpu_priority_key(json!({"nice": -1})).map(|(key, _)| key), Some("nice"));
        assert_eq!(cpu_priority_key(json!({"nice": 1, "ulimit": {"rtprio": "0", "nice": "20", "nofile": "99"}})), None);
    }

    #[test]
    fn an_invalid_limit_is_rejected_with_its_key_and_value() {
        for (config, expected) in [
            (json!({"nice": 20}), "\"nice\" of driver \"d\" must be between -20 and 19, not 20"),
            (json!({"io_weight": 0}), "must be between 1 and 10000, not 0"),
            (json!({"pids_limit": -1}), "must be between 0 and 4194304, not -1"),
            (json!({"ulimit": {"files": "1"}}), "there is no such limit"),
            (json!({"ulimit": {"nofile": "2:1"}}), "the soft limit is above the hard one"),
            (json!({"io_read_iops_max": {"sda": "1"}}), "names \"sda\", which is not an absolute path"),
            (json!({"io_read_iops_max": {"/": "many"}}), "which is not a number like 5000000 or 5M"),
            (json!({"io_write_bandwidth_max": {"/no/such": "5M"}}), "names /no/such, which is not on a block device: "),
            (json!({"io_write_bandwidth_max": {"/proc": "5M"}}), "names /proc, which is not on a block device: "),
        ] {
            let error = limits(&config).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn job_registration_skips_values_that_need_interpolation() {
        let check = |config: &Value| {
            ResourceOptions::read(&ConfigReader::before_interpolation("d", &KEYS, config).unwrap()).map(drop)
        };
        let uninterpolated = json!({"nice": "${meta.nice}", "ulimit": {"nofile": "${meta.files}"},
            "io_read_iops_max": {"${meta.disk}": "5", "/srv": "${meta.max_iops}"}});
        assert_eq!(check(&uninterpolated), Ok(()));
        assert!(check(&json!({"io_write_bandwidth_max": {"/srv": "x"}})).is_err());
        assert_eq!(
            check(&json!({"io_write_bandwidth_max": {"/no/such": "1G"}})),
            Ok(()),
            "registration does not check that the disk exists"
        );
    }
}
