//! Checks that need no package build: scripts, systemd units, default configuration, libc symbols.

use std::process::Command;

use nomadd_tests::agent::binary_path;

use crate::{is_installed, repo_root, run_ok};

#[test]
fn package_scripts_pass_syntax_checks_and_shellcheck() {
    let scripts = ["debian/postinst", "debian/prerm", "debian/postrm"].map(|name| repo_root().join(name));
    for script in &scripts {
        run_ok(Command::new("sh").arg("-n").arg(script));
    }
    let helpers = [
        "make-packages",
        "install-tree",
        "install-deps",
        "fetch-kernel",
        "fetch-root",
        "run-benches",
        "run-tests",
        "rustc-for-tests",
    ]
    .map(|name| repo_root().join("packaging").join(name));
    for helper in &helpers {
        run_ok(Command::new("bash").arg("-n").arg(helper));
    }
    if is_installed("shellcheck") {
        run_ok(Command::new("shellcheck").args(scripts.iter().chain(&helpers)));
        // The steps that the virtual machine runs (`vm.rs`).
        let steps = repo_root().join("tests/debian");
        run_ok(Command::new("sh").current_dir(steps).args(["-c", "shellcheck -s bash run lib.sh [1-9]/*.sh"]));
    }
}

#[test]
fn unit_has_a_watchdog_and_never_kills_or_limits_tasks() {
    let unit = std::fs::read_to_string(repo_root().join("systemd/nomadd.service")).unwrap();
    for line in ["Type=notify", "WatchdogSec=60", "KillMode=process", "TasksMax=infinity", "Delegate=yes"] {
        assert!(unit.lines().any(|found| found == line), "{line} is missing");
    }
    let user_unit = std::fs::read_to_string(repo_root().join("systemd/nomadd-user.service")).unwrap();
    for unit in [&unit, &user_unit] {
        assert!(
            unit.contains("\nStartLimitIntervalSec=0\n"),
            "after a few starts systemd would leave the agent stopped"
        );
    }
    let after = unit.lines().find_map(|line| line.strip_prefix("After=")).unwrap();
    assert!(after.contains("nss-user-lookup.target"), "a task fails permanently if its user cannot be resolved yet");
    assert!(
        !unit.contains("MemoryMax") && !unit.contains("MemoryHigh"),
        "a limit on the agent would also apply to its tasks"
    );
}

#[test]
fn units_preserve_the_semantics_of_nomad_configurations() {
    let read = |name: &str| std::fs::read_to_string(repo_root().join("systemd").join(name)).unwrap();
    let (unit, user_unit) = (read("nomadd.service"), read("nomadd-user.service"));
    for unit in [&unit, &user_unit] {
        assert!(unit.contains("\nKillSignal=SIGINT\n"), "leave_on_interrupt must control what a stop does");
    }
    assert!(unit.contains("\nEnvironmentFile=-/etc/nomad.d/nomad.env\n"), "the unit does not load nomad.env");
}

#[test]
fn needrestart_restarts_the_agent_but_no_tasks() {
    if !is_installed("perl") {
        return;
    }
    // Evaluates the package's override as needrestart does.
    let check = r"%nrconf = (override_rc => {}); do shift; die $@ if $@;
        for my $unit (@ARGV) { print qq($unit\n) unless grep { $unit =~ /$_/ } keys %{$nrconf{override_rc}} }";
    let mut perl = Command::new("perl");
    perl.args(["-e", check]).arg(repo_root().join("debian/needrestart.conf"));
    let tasks = ["web.g.server.0a1b2c3d1111.3.service", "web_api.g.a_b.0a1b2c3d1111.0.service"];
    assert_eq!(run_ok(perl.args(tasks).args(["nomadd.service", "ssh.service"])), "nomadd.service\nssh.service\n");
}

#[test]
fn the_default_configuration_is_valid_and_serves_only_this_host() {
    let file = repo_root().join("packaging/default/nomad.hcl");
    let text = run_ok(Command::new(binary_path("nomadd")).args(["config", "validate"]).arg(&file));
    assert_eq!(text, "Configuration is valid!\n");
    assert!(std::fs::read_to_string(file).unwrap().contains("\nbind_addr = \"127.0.0.1\"\n"));
}

#[test]
fn rpm_spec_uses_no_distribution_macros() {
    let spec = std::fs::read_to_string(repo_root().join("rpm/nomadd.spec")).unwrap();
    assert!(!spec.contains("%{_"), "paths must be literal");
}

#[test]
fn no_binary_needs_a_libc_newer_than_2_34() {
    if !is_installed("objdump") {
        return;
    }
    for name in ["nomadd", "nomadctl", "nomadd-executor", "nomadd-launcher", "nomadd-image"] {
        let symbols = run_ok(Command::new("objdump").arg("-T").arg(binary_path(name)));
        let glibc_minor_version =
            |word: &str| word.trim_matches(['(', ')']).strip_prefix("GLIBC_2.")?.split('.').next()?.parse().ok();
        let newest: u32 = symbols.split_whitespace().filter_map(glibc_minor_version).max().unwrap();
        assert!(newest <= 34, "{name} needs GLIBC_2.{newest}");
    }
}
