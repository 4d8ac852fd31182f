//! Host facts: kernel, cgroups, init system, D-Bus, firewall and clock.

use std::fs;
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nomadd_model::BRIDGE_PLUGINS;

use crate::doctor::facts::{Cgroups, DistroFamily};

/// The timeout for an external command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum output read from an external command, in bytes.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

fn read_trimmed(path: &str) -> String {
    fs::read_to_string(path).map(|text| text.trim().to_owned()).unwrap_or_default()
}

/// The distribution family, from `/etc/os-release`.
pub fn distro_family() -> DistroFamily {
    let text = read_trimmed("/etc/os-release");
    let value_of = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        line.trim_matches('"').to_owned()
    };
    let names = format!("{} {}", value_of("ID="), value_of("ID_LIKE="));
    let matches_any = |candidates: &[&str]| names.split_ascii_whitespace().any(|name| candidates.contains(&name));
    if matches_any(&["debian", "ubuntu"]) {
        DistroFamily::Debian
    } else if matches_any(&["fedora", "rhel", "centos", "suse", "opensuse"]) {
        DistroFamily::Rpm
    } else {
        DistroFamily::Other
    }
}

/// The kernel's release.
pub fn kernel_release() -> String {
    read_trimmed("/proc/sys/kernel/osrelease")
}

/// Whether overlayfs is available or can be loaded.
pub fn has_overlay() -> bool {
    let is_registered = read_trimmed("/proc/filesystems").lines().any(|line| line.ends_with("\toverlay"));
    let release = kernel_release();
    let loadable = |file: &str| read_trimmed(&format!("/lib/modules/{release}/{file}")).contains("/overlay.ko");
    is_registered || loadable("modules.builtin") || loadable("modules.dep")
}

/// The cgroup setup, as the agent would use it.
pub fn cgroups() -> Cgroups {
    let words = |text: String| text.split_ascii_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let unified = words(read_trimmed("/sys/fs/cgroup/cgroup.controllers"));
    if unified.iter().any(|name| name == "memory" || name == "cpu") {
        return Cgroups { version: 2, controllers: unified };
    }
    let is_v1_controller = |name: &&str| Path::new("/sys/fs/cgroup").join(name).join("cgroup.procs").exists();
    let controllers: Vec<String> =
        ["cpu", "cpuset", "memory", "pids", "blkio"].into_iter().filter(is_v1_controller).map(str::to_owned).collect();
    let version =
        if !controllers.is_empty() { 1 } else { 2 * u8::from(Path::new("/sys/fs/cgroup/cgroup.controllers").exists()) };
    Cgroups { version, controllers }
}

/// The name of process 1.
pub fn init_process_name() -> String {
    match read_trimmed("/proc/1/comm") {
        name if Path::new("/run/systemd/system").is_dir() && name == "systemd" => name,
        name if name == "systemd" => "systemd, which did not boot this host".to_owned(),
        name => name,
    }
}

/// Whether the system bus responds, on a host that runs systemd.
pub fn probe_system_bus() -> Option<Result<(), String>> {
    if !Path::new("/run/systemd/system").is_dir() {
        return None;
    }
    Some(UnixStream::connect("/run/dbus/system_bus_socket").map(drop).map_err(|error| error.to_string()))
}

/// The CNI plugins for the bridge that are in none of the directories.
pub fn missing_cni_plugins(dirs: &[PathBuf]) -> Vec<String> {
    let missing = BRIDGE_PLUGINS.into_iter().filter(|name| nomadd_network::plugin::find(dirs, name).is_err());
    missing.map(str::to_owned).collect()
}

/// The iptables version, if iptables can list its rules.
pub fn iptables_version() -> Option<Result<String, String>> {
    let program = nomadd_network::firewall::find_firewall_tool("iptables").ok()?;
    let list_result = run_command(Command::new(&program).args(["-w", "5", "-t", "nat", "-S", "POSTROUTING"]));
    Some(
        list_result
            .and_then(|_| run_command(Command::new(&program).arg("--version")))
            .map(|text| text.trim().to_owned()),
    )
}

/// Whether the clock is synchronized (NTP); `None` if unknown.
pub fn is_clock_synchronized() -> Option<bool> {
    if Path::new("/run/systemd/timesync/synchronized").exists() {
        return Some(true);
    }
    if let Ok(text) = run_command(Command::new("timedatectl").args(["show", "-p", "NTPSynchronized", "--value"])) {
        match text.trim() {
            "yes" => return Some(true),
            "no" => return Some(false),
            _ => {}
        }
    }
    let text = run_command(Command::new("chronyc").args(["-n", "tracking"])).ok()?;
    let line = text.lines().find(|line| line.starts_with("Leap status"))?;
    Some(line.ends_with("Normal"))
}

/// Runs a command with a timeout. Returns its output, or a one-line error.
pub fn run_command(command: &mut Command) -> Result<String, String> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    let start = Instant::now();
    let status = loop {
        match child.try_wait() {
            Ok(Some(status)) => break status,
            Ok(None) if start.elapsed() < COMMAND_TIMEOUT => std::thread::sleep(Duration::from_millis(5)),
            _ => {
                drop(child.kill());
                drop(child.wait());
                return Err(format!("no response within {} s", COMMAND_TIMEOUT.as_secs()));
            }
        }
    };
    let read_output = |stream: Option<&mut dyn std::io::Read>| {
        let mut text = Vec::new();
        if let Some(stream) = stream {
            drop(stream.take(MAX_OUTPUT_BYTES).read_to_end(&mut text));
        }
        String::from_utf8_lossy(&text).into_owned()
    };
    let stdout = read_output(child.stdout.as_mut().map(|stream| stream as &mut dyn std::io::Read));
    let stderr = read_output(child.stderr.as_mut().map(|stream| stream as &mut dyn std::io::Read));
    if status.success() {
        Ok(stdout)
    } else {
        Err(stderr.trim().lines().next().unwrap_or("it failed without an error message").to_owned())
    }
}
