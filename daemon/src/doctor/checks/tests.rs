//! Tests the checks of `nomadd doctor` on constructed `Facts`, the data that it collects about the host.

use super::*;

/// The facts of a healthy host.
fn healthy_host() -> Facts {
    Facts {
        distro_family: DistroFamily::Debian,
        is_root: true,
        kernel_release: "6.1.0-18-amd64".to_owned(),
        has_overlay: true,
        has_seccomp: true,
        has_bridge: true,
        cgroups: Cgroups { version: 2, controllers: ["cpu", "memory", "pids", "io"].map(str::to_owned).into() },
        init_process: "systemd".to_owned(),
        system_bus: Some(Ok(())),
        iptables: Some(Ok("iptables v1.8.9 (nf_tables)".to_owned())),
        clock_synchronized: Some(true),
        disks: [(
            "/var/lib/nomadd".into(),
            Disk {
                free_bytes: 50 << 30,
                total_bytes: 100 << 30,
                inodes_used_percent: 3,
                sync_latency_micros: Some(Ok(900)),
            },
        )]
        .into(),
        ports: vec![Port { name: "http".to_owned(), address: "127.0.0.1:4646".to_owned(), owner: None }],
        open_files: OpenFileLimit { soft: 65_536, is_agent_limit: true },
        config_status: ConfigStatus::Valid { paths: vec!["/etc/nomad.d".into()], warnings: Vec::new() },
        ..Facts::default()
    }
}

/// The exit code, and the findings that did not pass as `severity check: message [repair]`.
fn failed_checks(change: impl FnOnce(&mut Facts)) -> (u8, String) {
    let mut facts = healthy_host();
    change(&mut facts);
    let findings = run_checks(&facts);
    let failed = findings.iter().filter(|finding| finding.severity != Severity::Passed);
    let line = |finding: &Finding| {
        let Finding { check, severity, message, repair } = finding;
        format!("{severity:?} {check}: {message} [{}]", repair.as_deref().unwrap_or_default())
    };
    (exit_code(&findings), failed.map(line).collect::<Vec<_>>().join("\n"))
}

#[test]
fn a_healthy_host_passes_all_checks() {
    assert_eq!(failed_checks(|_| ()), (0, String::new()));
    assert!(run_checks(&healthy_host()).len() > 10);
}

#[test]
fn each_problem_comes_with_a_repair() {
    type Change = fn(&mut Facts);
    let cases: &[(Change, &str)] = &[
        (
            |facts| facts.kernel_release = "4.19.0-26-amd64".to_owned(),
            "Problem kernel: Linux 4.19.0-26-amd64 is too old",
        ),
        (|facts| facts.cgroups = Cgroups::default(), "Problem cgroups: no cgroup hierarchy is mounted"),
        (|facts| facts.cgroups.controllers.retain(|name| name != "memory"), "version 2 without memory"),
        (
            |facts| facts.system_bus = Some(Err("no such file".to_owned())),
            "[apt-get install dbus && systemctl enable --now dbus.socket]",
        ),
        (|facts| facts.config_status = ConfigStatus::Invalid("a.hcl:1:1: no\nb".to_owned()), "a.hcl:1:1: no; b"),
        (|facts| facts.future_mtime_seconds = 7200, "7200 s in the future"),
        (
            |facts| facts.exposed_secrets = vec![("/etc/nomad.d/k.pem".into(), "a key".to_owned())],
            "[chmod o-rwx /etc/nomad.d/k.pem]",
        ),
        (
            |facts| facts.executor_search_paths = vec!["/usr/bin/nomadd-executor".into()],
            "Problem executor: the binary nomadd-executor is missing, so a client cannot start; searched /usr/bin/",
        ),
        (
            |facts| facts.missing_dirs = vec![("host_volume \"data\"".to_owned(), "/srv/data".into())],
            "[mkdir -p /srv/data]",
        ),
        (
            |facts| {
                let description = "process 7 (nginx) listens on 0.0.0.0:4646".to_owned();
                facts.ports[0].owner = Some(PortOwner { description, is_agent: Some(false) });
            },
            "Problem ports: http 127.0.0.1:4646 is in use: process 7 (nginx)",
        ),
        (
            |facts| facts.disks.values_mut().for_each(|disk| disk.free_bytes = 1 << 20),
            "the agent rejects all writes [nomadctl operator api -X PUT /v1/client/gc",
        ),
        (
            |facts| facts.disks.values_mut().for_each(|disk| disk.sync_latency_micros = Some(Ok(400_000))),
            "Problem fsync: a synced write to /var/lib/nomadd takes 400.0 ms",
        ),
    ];
    for (change, expected) in cases {
        let (code, description) = failed_checks(change);
        assert!(description.contains(expected), "{expected:?} is not in {description}");
        assert_eq!(code, 1, "{description}");
        assert!(!description.contains("[]"), "no repair: {description}");
    }
}

#[test]
fn missing_optional_features_are_advice() {
    type Change = fn(&mut Facts);
    let cases: &[(Change, &str)] = &[
        (|facts| facts.kernel_release = "5.10.0-28-amd64".to_owned(), "need 5.12 or later"),
        (
            |facts| facts.missing_cni_plugins = vec!["portmap".to_owned()],
            "[apt-get install containernetworking-plugins]",
        ),
        (
            |facts| (facts.distro_family, facts.missing_cni_plugins) = (DistroFamily::Rpm, vec!["portmap".to_owned()]),
            "[dnf install containernetworking-plugins]",
        ),
        (|facts| facts.iptables = None, "[apt-get install iptables]"),
        (|facts| facts.iptables = Some(Err("no table".to_owned())), "iptables does not work (no table)"),
        (|facts| facts.has_bridge = false, "modprobe bridge"),
        (|facts| facts.has_overlay = false, "modprobe overlay"),
        (|facts| facts.has_seccomp = false, "CONFIG_SECCOMP_FILTER=y"),
        (|facts| facts.cgroups.version = 1, "Advice cgroups: version 1"),
        (|facts| facts.clock_synchronized = Some(false), "timedatectl set-ntp true"),
        (|facts| facts.clock_synchronized = None, "cannot determine whether"),
        (|facts| facts.open_files.soft = 1024, "may open only 1024 files"),
        (|facts| facts.config_status = ConfigStatus::None, "none was found"),
        (|facts| facts.disks.values_mut().for_each(|disk| disk.sync_latency_micros = Some(Ok(30_000))), "Advice fsync"),
        (|facts| facts.disks.values_mut().for_each(|disk| disk.inodes_used_percent = 97), "97 % of its inodes"),
    ];
    for (change, expected) in cases {
        let (code, text) = failed_checks(change);
        assert!(text.contains(expected), "{expected:?} is not in {text}");
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
fn incomplete_checks_are_unknown_and_not_problems() {
    let unreadable =
        failed_checks(|facts| facts.config_status = ConfigStatus::Unreadable("permission denied".to_owned()));
    assert_eq!(unreadable.0, 2);
    let absent = failed_checks(|facts| facts.config_status = ConfigStatus::NotFound("/nowhere".into()));
    assert_eq!(absent, (2, "Unknown configuration: /nowhere does not exist [check the path]".to_owned()));
    let firewall =
        failed_checks(|facts| (facts.is_root, facts.iptables) = (false, Some(Err("permission denied".to_owned()))));
    let (code, text) = firewall;
    assert!(
        code == 2 && text.starts_with("Advice user: not root: an agent of this user runs raw_exec tasks"),
        "{text}"
    );
    assert!(text.ends_with("\nUnknown iptables: only root can list the rules [run the doctor as root]"), "{text}");
    let port = failed_checks(|facts| {
        facts.is_root = false;
        facts.ports[0].owner = Some(PortOwner { description: "another program listens".to_owned(), is_agent: None });
    });
    assert!(port.0 == 2 && port.1.contains("only root can see which [run the doctor as root]"), "{port:?}");
    let sync = failed_checks(|facts| {
        facts.disks.values_mut().for_each(|disk| disk.sync_latency_micros = Some(Err("read-only".to_owned())))
    });
    assert_eq!(sync.0, 2);
    let both = failed_checks(|facts| {
        facts.kernel_release = "3.10.0".to_owned();
        facts.config_status = ConfigStatus::Unreadable("x".to_owned());
    });
    assert_eq!(both.0, 1, "a problem takes precedence over an incomplete check");
}

#[test]
fn the_secrets_check_needs_a_valid_configuration() {
    let is_reported = |config_status| {
        let findings = run_checks(&Facts { config_status, ..healthy_host() });
        findings.iter().any(|finding| finding.check == "secrets")
    };
    assert!(is_reported(ConfigStatus::None));
    assert!(
        !is_reported(ConfigStatus::Invalid("x".to_owned())) && !is_reported(ConfigStatus::Unreadable("x".to_owned()))
    );
}

#[test]
fn ports_held_by_the_agent_pass() {
    let description = "process 9 (nomadd) listens on 127.0.0.1:4646".to_owned();
    assert_eq!(
        failed_checks(|facts| facts.ports[0].owner = Some(PortOwner { description, is_agent: Some(true) })),
        (0, String::new())
    );
}

#[test]
fn reports_firewalld_missing_modules_and_an_open_api_with_repairs() {
    use crate::doctor::facts::Firewalld;
    let firewalld = |zone: Option<&str>| {
        failed_checks(|facts| {
            facts.firewalld = Some(Firewalld { bridge: "br9".to_owned(), zone: zone.map(str::to_owned) })
        })
        .1
    };
    let repair = "[firewall-cmd --permanent --zone=trusted --change-interface=br9 && firewall-cmd --reload]";
    assert!(firewalld(None).ends_with(repair) && firewalld(Some("public")).ends_with(repair), "{}", firewalld(None));
    assert_eq!(firewalld(Some("trusted")), "");
    let (code, modules) = failed_checks(|facts| {
        (facts.distro_family, facts.missing_modules) = (DistroFamily::Rpm, vec!["xt_comment", "xt_addrtype"])
    });
    assert_eq!(code, 0);
    assert!(
        modules.ends_with("[dnf install kernel-modules-extra-$(uname -r) && modprobe -a xt_comment xt_addrtype]"),
        "{modules}"
    );
    assert!(failed_checks(|facts| facts.lacks_nft = true).1.ends_with("[apt-get install nftables]"));
    let open = failed_checks(|facts| facts.unprotected_api_addresses = vec!["0.0.0.0:4646".to_owned()]).1;
    assert!(
        open.starts_with("Advice api: ") && open.contains("0.0.0.0:4646") && open.contains("acl bootstrap"),
        "{open}"
    );
    assert!(failed_checks(|facts| facts.kernel_release = "5.8.0".to_owned()).1.contains("5.9 or later is needed"));
}
