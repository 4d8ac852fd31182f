//! Turns facts (what the doctor has gathered about the host) into findings: one pure function per check.

mod network;

use std::path::PathBuf;

use crate::doctor::facts::{Cgroups, ConfigStatus, Disk, DistroFamily, Facts, OpenFileLimit, Port, PortOwner};

/// The executor (the per-task monitor process) closes the descriptors that a task must not inherit with close_range,
/// which came with this release.
const MIN_KERNEL: (u32, u32) = (5, 9);
/// The first release with the descriptor-based mount calls that isolated tasks need.
const MIN_KERNEL_FOR_ISOLATION: (u32, u32) = (5, 12);
/// Below this much free space, the agent rejects writes.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// Below this much free space, the doctor gives advice.
const LOW_FREE_BYTES: u64 = 2 << 30;
/// The inode usage threshold, in percent.
const MAX_INODE_PERCENT: u64 = 90;
/// A slower synced write slows down every cluster write, in microseconds.
const SLOW_SYNC_MICROS: u64 = 20_000;
/// A slower synced write delays Raft heartbeats, in microseconds.
const CRITICAL_SYNC_MICROS: u64 = 200_000;
/// Each task and each connection needs a few file descriptors.
const LOW_FILE_LIMIT: u64 = 4096;
/// The tolerated clock skew, in seconds. Files are also written while the doctor runs.
const MAX_CLOCK_SKEW: i64 = 60;
/// The cgroup controllers that enforce task limits.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The check passed.
    Passed,
    /// The agent works, but some jobs will not, or something could be better.
    Advice,
    /// The check could not be run.
    Unknown,
    /// The agent or its tasks do not work.
    Problem,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the check, in one word.
    pub check: &'static str,
    /// The severity.
    pub severity: Severity,
    /// A one-sentence description.
    pub message: String,
    /// The suggested repair, as a command where possible.
    pub repair: Option<String>,
}

impl Finding {
    fn passed(check: &'static str, message: impl Into<String>) -> Self {
        Self { check, severity: Severity::Passed, message: message.into(), repair: None }
    }
    fn with_repair(
        severity: Severity,
        check: &'static str,
        message: impl Into<String>,
        repair: impl Into<String>,
    ) -> Self {
        Self { check, severity, message: message.into(), repair: Some(repair.into()) }
    }
}

/// Runs all checks, prerequisites first.
pub fn run_checks(facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![
        check_kernel(facts),
        check_cgroups(facts),
        check_overlay(facts),
        check_seccomp(facts),
        check_systemd(facts),
    ];
    findings.extend(check_dbus(facts));
    findings.extend(check_user(facts));
    findings.extend([check_cni_plugins(facts), check_iptables(facts)]);
    findings.extend(network::findings(facts));
    findings.extend([check_time_sync(facts), check_clock_skew(facts), check_configuration(facts)]);
    findings.extend(configuration_warnings(facts));
    findings
        .extend(facts.disks.iter().flat_map(|(directory, fact)| check_disk(&directory.display().to_string(), fact)));
    findings.extend(facts.missing_dirs.iter().map(|(setting, path)| {
        let message = format!("{setting} names {}, which is not a directory", path.display());
        Finding::with_repair(Severity::Problem, "folders", message, format!("mkdir -p {}", path.display()))
    }));
    findings.extend(check_executor(&facts.executor_search_paths));
    findings.extend(facts.missing_helpers.iter().map(|message| {
        let message = format!("isolated tasks, containers or artifacts do not work: {message}");
        Finding::with_repair(
            Severity::Advice,
            "helpers",
            message,
            "reinstall the package, or put the binary in the same directory as nomadd",
        )
    }));
    findings.extend(facts.ports.iter().map(|fact| check_port(fact, facts.is_root)));
    findings.push(check_open_files(facts.open_files));
    findings.extend(check_secrets(facts));
    findings
}

/// 1 if there is a problem, otherwise 2 if something could not be checked, otherwise 0.
pub fn exit_code(findings: &[Finding]) -> u8 {
    match findings.iter().map(|finding| finding.severity).max() {
        Some(Severity::Problem) => 1,
        Some(Severity::Unknown) => 2,
        _ => 0,
    }
}

/// The command that installs a package.
fn install_command(family: DistroFamily, debian: &str, rpm: &str) -> String {
    match family {
        DistroFamily::Debian => format!("apt-get install {debian}"),
        DistroFamily::Rpm => format!("dnf install {rpm}"),
        DistroFamily::Other => format!("install the package {debian} (Debian) or {rpm} (Fedora, RHEL)"),
    }
}

fn check_kernel(facts: &Facts) -> Finding {
    let mut parts = facts.kernel_release.split(['.', '-', '+']).map(|part| part.parse::<u32>().ok());
    let Some((major, minor)) = parts.next().flatten().zip(parts.next().flatten()) else {
        let message = format!("cannot parse the kernel release {:?}", facts.kernel_release);
        return Finding { check: "kernel", severity: Severity::Unknown, message, repair: None };
    };
    let (min_major, min_minor) = MIN_KERNEL;
    if (major, minor) < MIN_KERNEL {
        let message = format!("Linux {} is too old: {min_major}.{min_minor} or later is needed", facts.kernel_release);
        let repair = match facts.distro_family {
            DistroFamily::Debian => "apt-get install linux-image-amd64 && reboot",
            DistroFamily::Rpm => "dnf upgrade kernel && reboot",
            DistroFamily::Other => "install a newer kernel and boot it",
        };
        return Finding::with_repair(Severity::Problem, "kernel", message, repair);
    }
    if (major, minor) < MIN_KERNEL_FOR_ISOLATION {
        let message = format!("Linux {}: exec, java and container tasks need 5.12 or later", facts.kernel_release);
        return Finding::with_repair(Severity::Advice, "kernel", message, "install a newer kernel and boot it");
    }
    Finding::passed("kernel", format!("Linux {}", facts.kernel_release))
}

fn check_cgroups(facts: &Facts) -> Finding {
    let Cgroups { version, controllers } = &facts.cgroups;
    let missing: Vec<&str> =
        CONTROLLERS.into_iter().filter(|name| !controllers.iter().any(|available| available == name)).collect();
    let boot_parameter_repair = match facts.distro_family {
        DistroFamily::Rpm => "grubby --update-kernel=ALL --args='cgroup_enable=memory' && reboot",
        _ => "add cgroup_enable=memory to GRUB_CMDLINE_LINUX in /etc/default/grub, then update-grub && reboot",
    };
    match version {
        0 => Finding::with_repair(
            Severity::Problem,
            "cgroups",
            "no cgroup hierarchy is mounted: resource limits are not enforced, and leftover processes of tasks are \
             not found",
            "mount -t cgroup2 none /sys/fs/cgroup (systemd does it at boot)",
        ),
        _ if !missing.is_empty() => Finding::with_repair(
            Severity::Problem,
            "cgroups",
            format!("version {version} without {}: these resource limits are not enforced", missing.join(", ")),
            boot_parameter_repair,
        ),
        1 => Finding::with_repair(
            Severity::Advice,
            "cgroups",
            "version 1, which works; version 2 reports more memory statistics and kills all processes of a task at \
             once",
            "boot with systemd.unified_cgroup_hierarchy=1",
        ),
        _ => Finding::passed("cgroups", format!("version 2 with {}", controllers.join(", "))),
    }
}

fn check_overlay(facts: &Facts) -> Finding {
    if facts.has_overlay {
        return Finding::passed("overlayfs", "available");
    }
    let message = "the kernel has no overlayfs: container images are copied for each task";
    Finding::with_repair(
        Severity::Advice,
        "overlayfs",
        message,
        "modprobe overlay && echo overlay >/etc/modules-load.d/overlay.conf",
    )
}

fn check_seccomp(facts: &Facts) -> Finding {
    if facts.has_seccomp {
        return Finding::passed("seccomp", "available");
    }
    let message = "the kernel cannot filter system calls: containers start only with `privileged` or without a profile";
    Finding::with_repair(Severity::Advice, "seccomp", message, "boot a kernel with CONFIG_SECCOMP_FILTER=y")
}

fn check_systemd(facts: &Facts) -> Finding {
    if facts.init_process == "systemd" {
        return Finding::passed("systemd", "it is the init system: tasks run as units");
    }
    let message =
        format!("process 1 is {:?}: the agent supervises tasks directly, in its own cgroups", facts.init_process);
    Finding { check: "systemd", severity: Severity::Passed, message, repair: None }
}

fn check_dbus(facts: &Facts) -> Option<Finding> {
    Some(match facts.system_bus.as_ref()? {
        Ok(()) => Finding::passed("dbus", "the system bus responds"),
        Err(reason) => {
            let message = format!("the system bus does not respond ({reason}): tasks cannot run as systemd units");
            let start = "systemctl enable --now dbus.socket";
            let repair = format!("{} && {start}", install_command(facts.distro_family, "dbus", "dbus-broker"));
            Finding::with_repair(Severity::Problem, "dbus", message, repair)
        }
    })
}

fn check_user(facts: &Facts) -> Option<Finding> {
    let message = "not root: an agent of this user runs raw_exec tasks as this user, and enforces only the limits that \
         systemd delegates to it; exec, java, containers and group networks need root";
    (!facts.is_root)
        .then(|| Finding::with_repair(Severity::Advice, "user", message, "systemctl enable --now nomadd, as root"))
}

fn check_cni_plugins(facts: &Facts) -> Finding {
    if !facts.has_bridge {
        let message = "the kernel has no bridge support: groups cannot use network mode \"bridge\"";
        return Finding::with_repair(
            Severity::Advice,
            "cni",
            message,
            "modprobe bridge && echo bridge >/etc/modules-load.d/bridge.conf",
        );
    }
    if facts.missing_cni_plugins.is_empty() {
        return Finding::passed("cni", "bridge support and the CNI plugins are available");
    }
    let dirs: Vec<String> = facts.cni_plugin_dirs.iter().map(|directory| directory.display().to_string()).collect();
    let message = format!(
        "CNI plugins are missing ({}; searched {}): groups cannot use network mode \"bridge\"",
        facts.missing_cni_plugins.join(", "),
        dirs.join(":")
    );
    let repair = install_command(facts.distro_family, "containernetworking-plugins", "containernetworking-plugins");
    Finding::with_repair(Severity::Advice, "cni", message, repair)
}

fn check_iptables(facts: &Facts) -> Finding {
    match &facts.iptables {
        Some(Ok(version)) => Finding::passed("iptables", version.clone()),
        Some(Err(reason)) if facts.is_root => {
            let message =
                format!("iptables does not work ({reason}): ports cannot be mapped in network mode \"bridge\"");
            Finding::with_repair(
                Severity::Advice,
                "iptables",
                message,
                "modprobe nf_tables, or boot a kernel with nf_tables and its NAT",
            )
        }
        Some(Err(_)) => needs_root("iptables", "only root can list the rules"),
        None => {
            let message = "iptables is missing: ports cannot be mapped in network mode \"bridge\"";
            let repair = install_command(facts.distro_family, "iptables", "iptables-nft");
            Finding::with_repair(Severity::Advice, "iptables", message, repair)
        }
    }
}

fn needs_root(check: &'static str, message: &str) -> Finding {
    Finding::with_repair(Severity::Unknown, check, message, "run the doctor as root")
}

fn check_time_sync(facts: &Facts) -> Finding {
    match facts.clock_synchronized {
        Some(true) => Finding::passed("time", "the system clock is synchronised (NTP)"),
        Some(false) => {
            let repair = match facts.distro_family {
                DistroFamily::Debian => "apt-get install systemd-timesyncd && timedatectl set-ntp true",
                DistroFamily::Rpm => "dnf install chrony && systemctl enable --now chronyd",
                DistroFamily::Other => "timedatectl set-ntp true",
            };
            let message =
                "the system clock is not synchronised: certificate checks and event times may differ between hosts";
            Finding::with_repair(Severity::Advice, "time", message, repair)
        }
        None => Finding::with_repair(
            Severity::Advice,
            "time",
            "cannot determine whether the system clock is synchronised (NTP)",
            install_command(facts.distro_family, "systemd-timesyncd", "chrony"),
        ),
    }
}

fn check_clock_skew(facts: &Facts) -> Finding {
    if facts.future_mtime_seconds <= MAX_CLOCK_SKEW {
        return Finding::passed("clock", "the clock is not behind the agent's files");
    }
    let message = format!(
        "a file of the agent is dated {} s in the future: the clock was set back, or is wrong now",
        facts.future_mtime_seconds
    );
    Finding::with_repair(Severity::Problem, "clock", message, "set the clock (date -s), then restart the agent")
}

fn check_configuration(facts: &Facts) -> Finding {
    match &facts.config_status {
        ConfigStatus::None => Finding::with_repair(
            Severity::Advice,
            "configuration",
            "none was found in /etc/nomad.d or given with -config, so the default ports and directories were checked",
            "nomadctl doctor -config PATH",
        ),
        ConfigStatus::Valid { paths, .. } => {
            let paths: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
            Finding::passed("configuration", format!("{} is valid", paths.join(", ")))
        }
        ConfigStatus::Invalid(problems) => Finding::with_repair(
            Severity::Problem,
            "configuration",
            format!("the configuration is invalid: {}", problems.trim().replace('\n', "; ")),
            "correct it, then: nomadd config validate /etc/nomad.d",
        ),
        ConfigStatus::NotFound(path) => {
            let message = format!("{} does not exist", path.display());
            Finding::with_repair(Severity::Unknown, "configuration", message, "check the path")
        }
        ConfigStatus::Unreadable(reason) => needs_root("configuration", reason),
    }
}

fn configuration_warnings(facts: &Facts) -> Vec<Finding> {
    let ConfigStatus::Valid { warnings, .. } = &facts.config_status else { return Vec::new() };
    let finding = |text: &String| Finding {
        check: "configuration",
        severity: Severity::Advice,
        message: text.clone(),
        repair: None,
    };
    warnings.iter().map(finding).collect()
}

fn check_disk(directory: &str, disk: &Disk) -> Vec<Finding> {
    let Disk { free_bytes, total_bytes, inodes_used_percent, sync_latency_micros } = disk;
    let size = |bytes: u64| format!("{:.1} GB", bytes as f64 / 1e9);
    let usage = format!("{} of {} free at {directory}", size(*free_bytes), size(*total_bytes));
    let mut findings = vec![if *free_bytes < MIN_FREE_BYTES {
        let message = format!("{usage}: the agent rejects all writes");
        // `system gc` is a Raft write, which a full disk rejects too.
        let repair = "nomadctl operator api -X PUT /v1/client/gc, which garbage-collects only this node, or move the \
             directory to a larger disk";
        Finding::with_repair(Severity::Problem, "disk", message, repair)
    } else if *free_bytes < LOW_FREE_BYTES || *inodes_used_percent > MAX_INODE_PERCENT {
        let message = format!("{usage}, {inodes_used_percent} % of its inodes in use");
        Finding::with_repair(
            Severity::Advice,
            "disk",
            message,
            "nomadctl system gc, or move the directory to a larger disk",
        )
    } else {
        Finding::passed("disk", usage)
    }];
    let millis = |micros: u64| format!("{:.1} ms", micros as f64 / 1000.0);
    findings.extend(sync_latency_micros.as_ref().map(|sync_latency_micros| match sync_latency_micros {
        Ok(micros) if *micros >= CRITICAL_SYNC_MICROS => {
            let message =
                format!("a synced write to {directory} takes {}, which delays every cluster write", millis(*micros));
            Finding::with_repair(Severity::Problem, "fsync", message, "move the directory to a dedicated local disk")
        }
        Ok(micros) if *micros >= SLOW_SYNC_MICROS => {
            let message =
                format!("a synced write to {directory} takes {}, which is typical of a hard disk", millis(*micros));
            Finding::with_repair(Severity::Advice, "fsync", message, "put the server's data directory on an SSD")
        }
        Ok(micros) => Finding::passed("fsync", format!("a synced write to {directory} takes {}", millis(*micros))),
        Err(reason) => needs_root("fsync", &format!("cannot write to {directory}: {reason}")),
    }));
    findings
}

fn check_port(port: &Port, is_root: bool) -> Finding {
    let Port { name, address, owner } = port;
    match owner {
        None => Finding::passed("ports", format!("{name} {address} is free")),
        Some(PortOwner { is_agent: Some(true), description }) => {
            Finding::passed("ports", format!("{name} {address}: the agent, {description}"))
        }
        Some(PortOwner { is_agent: None, .. }) if !is_root => needs_root(
            "ports",
            &format!("{name} {address} is in use by the agent or another process; only root can see which"),
        ),
        Some(PortOwner { description, .. }) => {
            let message = format!("{name} {address} is in use: {description}");
            let repair = format!("stop that process, or set ports {{ {name} = … }} in the configuration");
            Finding::with_repair(Severity::Problem, "ports", message, repair)
        }
    }
}

/// A client cannot start without the executor.
fn check_executor(search_paths: &[PathBuf]) -> Option<Finding> {
    let searched: Vec<String> = search_paths.iter().map(|path| path.display().to_string()).collect();
    let message =
        format!("the binary nomadd-executor is missing, so a client cannot start; searched {}", searched.join(", "));
    let repair = "reinstall the package, or put nomadd-executor in the same directory as nomadd";
    (!searched.is_empty()).then(|| Finding::with_repair(Severity::Problem, "executor", message, repair))
}

fn check_open_files(limit: OpenFileLimit) -> Finding {
    let OpenFileLimit { soft, is_agent_limit } = limit;
    let process_description = if is_agent_limit { "the agent" } else { "a process started from this shell" };
    if soft >= LOW_FILE_LIMIT || !is_agent_limit {
        // An agent raises its own limit.
        return Finding::passed("files", format!("{process_description} may open {soft} files"));
    }
    let message = format!(
        "{process_description} may open only {soft} files, which is enough for just a few hundred tasks and connections"
    );
    Finding::with_repair(
        Severity::Advice,
        "files",
        message,
        "systemctl edit nomadd: [Service] LimitNOFILE=65536:1048576",
    )
}

fn check_secrets(facts: &Facts) -> Vec<Finding> {
    if facts.exposed_secrets.is_empty() {
        // Only a valid configuration shows which files hold secrets.
        let is_known = matches!(facts.config_status, ConfigStatus::Valid { .. } | ConfigStatus::None);
        let passed = || Finding::passed("secrets", "no file with a secret can be read by other users");
        return is_known.then(passed).into_iter().collect();
    }
    let exposed = facts.exposed_secrets.iter().map(|(path, secret_kind)| {
        let path = path.display();
        Finding::with_repair(
            Severity::Problem,
            "secrets",
            format!("every user can read {path}, which holds {secret_kind}"),
            format!("chmod o-rwx {path}"),
        )
    });
    exposed.collect()
}

#[cfg(test)]
mod tests;
