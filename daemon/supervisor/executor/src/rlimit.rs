//! Applies a task's `ulimit` and `nice` settings, and explains a failure in the job's own terms.

use std::fs;
use std::io;

use crate::report::{StartFailure, StartStage};
use crate::sys;

/// The job file's names of the limits, indexed by `RLIMIT_*` number.
const NAMES: [&str; 16] = [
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

/// Sets one resource limit of this process.
pub fn set(resource: u32, soft: u64, hard: u64) -> Result<(), StartFailure> {
    sys::set_rlimit(resource, soft, hard).map_err(|error| {
        let name = NAMES.get(resource as usize).copied().unwrap_or("unknown");
        let nr_open = fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
        let cause = explain_exceeded_limit(name, hard, sys::hard_rlimit(resource).ok(), nr_open)
            .unwrap_or_else(|| error.to_string());
        StartFailure::from_io(
            StartStage::Rlimit,
            &error,
            format_args!("ulimit {name} = \"{}\": {cause}", format_limit(soft, hard)),
        )
    })
}

/// Sets the niceness of this process.
pub fn set_nice(nice: i32) -> Result<(), StartFailure> {
    sys::set_nice(nice).map_err(|error| {
        let cause = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "the agent needs CAP_SYS_NICE to raise a task's priority above its own".to_owned()
            }
            _ => error.to_string(),
        };
        StartFailure::from_io(StartStage::Rlimit, &error, format_args!("nice = {nice}: {cause}"))
    })
}

/// Names the host limit that the requested value exceeds, and how to raise it.
fn explain_exceeded_limit(name: &str, requested: u64, host_limit: Option<u64>, nr_open: Option<u64>) -> Option<String> {
    // The kernel enforces this ceiling even for root.
    if let Some(max) = nr_open.filter(|max| name == "nofile" && requested > *max) {
        return Some(format!(
            "the kernel allows at most {max}; request no more than that, or raise the sysctl fs.nr_open"
        ));
    }
    let max = host_limit.filter(|max| requested > *max)?;
    let key = format!("Limit{}", name.to_ascii_uppercase());
    Some(format!(
        "the hard limit on this host is {max}, and the agent lacks CAP_SYS_RESOURCE to raise it; request no more than \
         that, or raise {key}= with `systemctl edit nomadd` and Default{key}= in /etc/systemd/system.conf"
    ))
}

/// Formats a limit in the job file's syntax.
fn format_limit(soft: u64, hard: u64) -> String {
    let value = |limit: u64| if limit == u64::MAX { "-1".to_owned() } else { limit.to_string() };
    if soft == hard { value(hard) } else { format!("{}:{}", value(soft), value(hard)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_limit_is_explained_by_the_host_limit_that_it_exceeds() {
        let cause = explain_exceeded_limit("memlock", u64::MAX, Some(8192), Some(1024)).unwrap();
        assert!(cause.contains("hard limit on this host is 8192") && cause.contains("LimitMEMLOCK="), "{cause}");
        assert!(explain_exceeded_limit("nofile", 2048, Some(4096), Some(1024)).unwrap().contains("fs.nr_open"));
        assert_eq!(explain_exceeded_limit("core", 1, Some(1), None), None);
        assert_eq!([format_limit(u64::MAX, u64::MAX), format_limit(1, u64::MAX)], ["-1", "1:-1"]);
    }
}
