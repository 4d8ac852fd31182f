//! Diagnostics for `operator debug`: `/v1/agent/host` and `/v1/agent/tasks`.
//!
//! Environment values are not exposed, except for a few that hold no secrets.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use nomadd_runtime::tasks::{ExitPolicy, TaskKind};
use serde_json::{Value, json};

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// The maximum number of bytes returned from a host file.
const MAX_FILE_BYTES: u64 = 64 << 10;
/// Environment variables whose values are useful and not secret.
const EXPOSED_VARIABLES: &[&str] = &["GOMAXPROCS", "HOME", "LANG", "LC_ALL", "PATH", "PWD", "SHELL", "TZ", "USER"];
/// Local file system types. An unresponsive network file system would block the response.
const LOCAL_FILE_SYSTEMS: &[&str] =
    &["bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "vfat", "xfs", "zfs"];

/// `GET /v1/agent/tasks`: the process's long-lived async tasks (not Nomad tasks) by kind, with whether their exit stops
/// the agent, and its threads, which show where an agent hangs.
pub async fn tasks(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let running = app.runtime.tasks.running_counts();
    let body = json!({
        "Name": app.info.name, "Total": running.values().sum::<usize>(), "Tasks": tasks_json(&running),
        // Read on this thread, because the blocking pool's threads may be the ones that hang.
        "Threads": threads(),
    });
    response::json(&req, &body)
}

fn tasks_json(running: &BTreeMap<TaskKind, usize>) -> Vec<Value> {
    let to_entry = |(kind, count): (&TaskKind, &usize)| json!({ "Kind": kind.api_name(), "Count": count, "NeededByTheAgent": kind.exit_policy() == ExitPolicy::Fatal });
    running.iter().map(to_entry).collect()
}

/// The threads of this process as the kernel sees them.
fn threads() -> Vec<Value> {
    let entries = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let to_entry = |entry: std::fs::DirEntry| {
        let read_file = |file: &str| read_text(entry.path().join(file));
        thread_json(&entry.file_name().to_string_lossy(), &read_file("comm"), &read_file("stat"), &read_file("wchan"))
    };
    entries.filter_map(to_entry).collect()
}

/// Describes a thread from its files in /proc. The kernel reports CPU time in hundredths of a second.
fn thread_json(id: &str, name: &str, stat: &str, wait_channel: &str) -> Option<Value> {
    // The name in `stat` can contain any character, including parentheses.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    Some(json!({
        "ID": id, "Name": name.trim_end(), "State": fields.first(),
        "WaitsIn": if wait_channel == "0" { "" } else { wait_channel },
        "CPUMilliseconds": 10 * (ticks(11) + ticks(12)),
    }))
}

/// `GET /v1/agent/host`, with `enable_debug` only, as in Nomad.
pub async fn host(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    if !app.info.debug {
        return Err(ApiError::forbidden("Permission denied"));
    }
    let data = app.runtime.blocking_pool.run(host_data).await.map_err(ApiError::internal)?;
    response::json(&req, &json!({ "AgentID": app.info.name, "HostData": data }))
}

fn host_data() -> Value {
    json!({
        "OS": os_description(),
        "Network": interface_addresses(),
        "ResolvConf": read_text("/etc/resolv.conf"),
        "Hosts": read_text("/etc/hosts"),
        "Environment": std::env::vars_os().map(|(name, value)| {
            let name = name.to_string_lossy().into_owned();
            let is_exposed = EXPOSED_VARIABLES.contains(&name.as_str());
            let value = if is_exposed { value.to_string_lossy().into_owned() } else { "<redacted>".to_owned() };
            (name, value)
        }).collect::<BTreeMap<_, _>>(),
        "Disk": disks(),
    })
}

/// The start of a file; "" if it cannot be read.
fn read_text(path: impl AsRef<Path>) -> String {
    let mut bytes = Vec::new();
    // A missing file gives an empty string.
    let _read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// `Linux 6.1.0 (Debian GNU/Linux 12 (bookworm))`.
fn os_description() -> String {
    let release = read_text("/etc/os-release");
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or_default().trim_matches('"');
    format!("Linux {} ({name})", read_text("/proc/sys/kernel/osrelease").trim())
}

/// One entry for each address of each interface.
fn interface_addresses() -> Vec<BTreeMap<&'static str, String>> {
    let entries = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let to_entry = |entry: nix::ifaddrs::InterfaceAddress| {
        let address = entry.address?;
        let ip = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => v4.ip().to_string(),
            (_, Some(v6)) => v6.ip().to_string(),
            _ => return None,
        };
        let read_attribute = |file: &str| {
            read_text(Path::new("/sys/class/net").join(&entry.interface_name).join(file)).trim().to_owned()
        };
        Some(BTreeMap::from([
            ("state", read_attribute("operstate")),
            ("mtu", read_attribute("mtu")),
            ("hardware", read_attribute("address")),
            ("address", ip),
            ("name", entry.interface_name.clone()),
        ]))
    };
    entries.filter_map(to_entry).collect()
}

/// The size and usage of the local file systems by mount point, in MiB.
fn disks() -> BTreeMap<String, Value> {
    let mounts = read_text("/proc/mounts");
    let mount_points = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (mount_point, kind) = (fields.next()?, fields.next()?);
        // Skip the small secrets file system of each Nomad task: there are many, and they are not informative.
        (LOCAL_FILE_SYSTEMS.contains(&kind) && !mount_point.ends_with("/secrets")).then_some(mount_point)
    });
    let disk_usage = |mount_point: &str| {
        let stat = nix::sys::statvfs::statvfs(mount_point).ok()?;
        let mib = |blocks: u64| blocks.saturating_mul(stat.fragment_size()) >> 20;
        let (size, free) = (mib(stat.blocks()), mib(stat.blocks_free()));
        (size > 0).then(|| (mount_point.to_owned(), json!({ "DiskMB": size, "UsedMB": size.saturating_sub(free) })))
    };
    mount_points.filter_map(disk_usage).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_reported_by_kind_with_their_exit_policy() {
        let entries = tasks_json(&BTreeMap::from([(TaskKind::PlanApplier, 1), (TaskKind::HttpConnection, 3)]));
        assert_eq!(entries[0], json!({ "Kind": "HttpConnection", "Count": 3, "NeededByTheAgent": false }));
        assert_eq!(entries[1], json!({ "Kind": "PlanApplier", "Count": 1, "NeededByTheAgent": true }));
    }

    #[test]
    fn threads_are_reported_with_their_wait_channel() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 1 0 0 0 25 5 0 0 20 0 9 0 100";
        let expected =
            json!({ "ID": "7", "Name": "a) b", "State": "S", "WaitsIn": "futex_do_wait", "CPUMilliseconds": 300 });
        assert_eq!(thread_json("7", "a) b\n", stat, "futex_do_wait"), Some(expected));
        assert!(threads().iter().any(|thread| thread["State"] == "R"), "the calling thread must be running");
    }

    #[test]
    fn host_data_omits_environment_values() {
        let data = host_data();
        assert!(data["OS"].as_str().unwrap().starts_with("Linux "), "{data}");
        assert!(!data["Disk"].as_object().unwrap().is_empty(), "{data}");
        let environment = data["Environment"].as_object().unwrap();
        assert!(environment.contains_key("PATH"));
        for (name, value) in environment {
            assert!(EXPOSED_VARIABLES.contains(&name.as_str()) || value == "<redacted>", "{name}");
        }
    }
}
