//! Installs the Debian package into a fresh root, using dpkg without a chroot.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use nomadd_tests::agent::free_port;

use crate::{build_package, is_installed, is_root, run_ok};

/// Runs dpkg on a separate root, ignoring dependencies.
fn dpkg(root: &Path, arguments: &[&str]) -> String {
    run_ok(&mut dpkg_command(root, arguments))
}

fn dpkg_command(root: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("dpkg");
    command
        .arg(format!("--root={}", root.display()))
        .args(["--force-script-chrootless", "--force-depends", "--force-confold", "--log=/dev/null"])
        .args(arguments)
        .env_remove("NOMADD_PURGE_DATA");
    command
}

/// Runs lintian. Its complaint about compression applies only to test packages.
fn lint(package: &Path) {
    if is_installed("lintian") {
        let compression = ["control", "data"].map(|part| format!("uses-no-compression-for-{part}-tarball")).join(",");
        let mut lintian = Command::new("lintian");
        lintian.args(["--no-cfg", "--allow-root", "--fail-on", "error,warning", "--suppress-tags", &compression]);
        run_ok(lintian.arg(package));
    }
}

/// Repacks the package with the next version number, and returns its path.
pub fn repack_as_next_version(package: &Path, directory: &Path) -> String {
    let (unpacked, next) = (directory.join("opened"), directory.join("next.deb"));
    run_ok(Command::new("dpkg-deb").arg("-R").args([package, &unpacked]));
    let control = fs::read_to_string(unpacked.join("DEBIAN/control")).unwrap();
    fs::write(unpacked.join("DEBIAN/control"), control.replace("\nVersion: 0.9.0\n", "\nVersion: 0.9.1\n")).unwrap();
    run_ok(Command::new("dpkg-deb").args(["-Znone", "-b"]).args([&unpacked, &next]));
    next.display().to_string()
}

/// Starts the installed agent with its configuration, queries it with the installed nomadctl, and stops it.
fn assert_agent_serves(root: &Path) {
    let port = free_port();
    let test_config = root.join("etc/nomad.d/test.hcl");
    let data = root.join("var/lib/nomadd");
    let text = format!(
        "data_dir = \"{}\"\nports {{\n  http = {port}\n  rpc = {}\n  serf = {}\n}}\nclient {{\n  network_interface = \"lo\"\n}}\n",
        data.display(),
        free_port(),
        free_port()
    );
    fs::write(&test_config, text).unwrap();
    let log = fs::File::create(root.join("agent.log")).unwrap();
    let mut agent = Command::new(root.join("usr/bin/nomadd"))
        .args(["agent", "-config"])
        .arg(root.join("etc/nomad.d"))
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(300);
    let served = loop {
        let output = Command::new(root.join("usr/bin/nomadctl"))
            .args(["node", "status"])
            .env("NOMAD_ADDR", format!("http://127.0.0.1:{port}"))
            .output()
            .unwrap();
        let ready = output.status.success() && String::from_utf8_lossy(&output.stdout).contains("ready");
        if ready || std::time::Instant::now() > deadline || agent.try_wait().unwrap().is_some() {
            break ready;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    };
    drop(agent.kill());
    agent.wait().unwrap();
    fs::remove_file(test_config).unwrap();
    assert!(served, "the agent does not serve: {}", fs::read_to_string(root.join("agent.log")).unwrap());
}

#[test]
fn the_debian_package_installs_upgrades_and_uninstalls_keeping_user_data() {
    if !(is_root() && is_installed("dpkg-buildpackage") && is_installed("dh") && is_installed("systemd-sysusers")) {
        return;
    }
    let directory = tempfile::Builder::new().prefix("nomadd-deb-").tempdir().unwrap();
    let package = build_package("deb", "0.9.0", directory.path());
    lint(&package);
    let root = directory.path().join("root");
    for dpkg_dir in ["var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/dpkg/alternatives", "etc/alternatives"] {
        fs::create_dir_all(root.join(dpkg_dir)).unwrap();
    }
    fs::write(root.join("var/lib/dpkg/status"), "").unwrap();

    dpkg(&root, &["-i", &package.display().to_string()]);
    for file in [
        "usr/bin/nomadctl",
        "usr/libexec/nomadd/nomadd-executor",
        "usr/libexec/nomadd/nomadd-launcher",
        "etc/apparmor.d/nomadd-default",
        "usr/lib/sysusers.d/nomadd.conf",
        "usr/lib/tmpfiles.d/nomadd.conf",
        "usr/share/man/man1/nomadctl.1.gz",
        "usr/share/man/man8/nomadd.8.gz",
        "usr/share/bash-completion/completions/nomadctl",
        "usr/share/zsh/vendor-completions/_nomadctl",
        "usr/share/fish/vendor_completions.d/nomadctl.fish",
        "etc/needrestart/conf.d/nomadd.conf",
    ] {
        assert!(root.join(file).is_file(), "{file} is missing");
    }
    let status = dpkg(&root, &["-s", "nomadd"]);
    let dependencies = status.lines().find_map(|line| line.strip_prefix("Depends: ")).unwrap();
    for name in dependencies.split([',', '|']).filter_map(|dependency| dependency.split_whitespace().next()) {
        assert!(
            ["libc6", "libgcc-s1", "ca-certificates"].contains(&name) || name.starts_with("systemd"),
            "unexpected dependency {name}"
        );
    }
    assert_eq!(fs::read_link(root.join("etc/alternatives/nomad")).unwrap(), Path::new("/usr/bin/nomadctl"));
    assert_eq!(fs::metadata(root.join("etc/nomad.d")).unwrap().mode() & 0o777, 0o750);
    assert!(fs::read_to_string(root.join("etc/group")).unwrap().contains("nomadd:"));
    let wants_link = root.join("etc/systemd/system/multi-user.target.wants/nomadd.service");
    assert!(!wants_link.exists(), "the service is not enabled on install");
    if is_installed("systemd-analyze") {
        let unit = root.join("lib/systemd/system/nomadd.service");
        let verify = Command::new("systemd-analyze")
            .args(["verify", "--man=no", "--recursive-errors=no", &format!("--root={}", root.display())])
            .arg("nomadd.service")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&verify.stderr);
        // This root has no `/bin/kill`.
        let is_unit_warning = |line: &&str| line.contains("nomadd.service:") && !line.contains("/bin/kill");
        let unit_warnings: Vec<&str> = text.lines().filter(is_unit_warning).collect();
        assert!(unit.is_file() && unit_warnings.is_empty(), "{unit_warnings:#?}");
    }
    assert_agent_serves(&root);

    // An upgrade preserves edited configuration and data.
    let configuration = root.join("etc/nomad.d/nomad.hcl");
    let changed = fs::read_to_string(&configuration).unwrap() + "# changed here\n";
    fs::write(&configuration, &changed).unwrap();
    dpkg(&root, &["-i", &repack_as_next_version(&package, directory.path())]);
    assert_eq!(fs::read_to_string(&configuration).unwrap(), changed);
    assert!(dpkg(&root, &["-s", "nomadd"]).contains("\nVersion: 0.9.1\n"));
    assert_agent_serves(&root);

    // An aborted removal restores what it removed.
    let prerm = root.join("var/lib/dpkg/info/nomadd.prerm");
    let original = fs::read_to_string(&prerm).unwrap();
    fs::write(&prerm, format!("{original}\nexit 1\n")).unwrap();
    assert!(!dpkg_command(&root, &["-r", "nomadd"]).output().unwrap().status.success());
    assert!(root.join("etc/alternatives/nomad").symlink_metadata().is_ok(), "the alternative is restored");
    fs::write(&prerm, original).unwrap();

    dpkg(&root, &["-r", "nomadd"]);
    assert!(configuration.is_file() && !root.join("usr/bin/nomadd").exists());
    assert!(root.join("etc/alternatives/nomad").symlink_metadata().is_err(), "the alternative is removed");
    let text = dpkg(&root, &["-P", "nomadd"]);
    assert!(
        !configuration.exists() && root.join("var/lib/nomadd/server").is_dir(),
        "data is retained unless its removal is requested"
    );
    assert!(text.contains("/var/lib/nomadd stays"), "{text}");

    dpkg(&root, &["-i", &package.display().to_string()]);
    fs::write(root.join("var/lib/nomadd/PURGE"), "").unwrap();
    let (bind_source, mount_point) = (directory.path().join("share"), root.join("var/lib/nomadd/alloc/the share"));
    fs::create_dir(&bind_source).unwrap();
    fs::create_dir_all(&mount_point).unwrap();
    fs::write(bind_source.join("kept"), "").unwrap();
    if !Command::new("mount").arg("--bind").args([&bind_source, &mount_point]).status().unwrap().success() {
        eprintln!("SKIPPED: nothing can be mounted here");
    }
    dpkg(&root, &["-P", "nomadd"]);
    assert!(!root.join("var/lib/nomadd").exists(), "data is removed on request");
    assert!(bind_source.join("kept").exists(), "mounted data is not purged");
}
