//! The RPM package in a fresh root that has nothing but a shell, and on a lab host (a test host in Linux namespaces)
//! that systemd has booted. `/lab/own` is that host's directory that the test can access too.

use std::fs;
use std::path::Path;
use std::process::Command;

use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;

use crate::{build_package, is_installed, is_root, repo_root, run_ok};

fn rpm(root: &Path, arguments: &[&str]) -> String {
    run_ok(Command::new("rpm").arg("--root").arg(root).args(arguments))
}

/// Adds a shell and its libraries, because the package's scripts run in the root.
fn install_shell(root: &Path) {
    let mut files = vec!["/bin/sh".to_owned()];
    let linked = run_ok(Command::new("ldd").arg("/bin/sh"));
    files.extend(linked.split_whitespace().filter(|word| word.starts_with('/')).map(str::to_owned));
    fs::create_dir_all(root.join("dev")).unwrap();
    fs::write(root.join("dev/null"), "").unwrap();
    for file in files {
        let target = root.join(file.trim_start_matches('/'));
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(file, target).unwrap();
    }
}

#[test]
fn the_rpm_package_installs_upgrades_and_uninstalls_keeping_user_data() {
    if !(is_root() && is_installed("rpmbuild") && is_installed("rpm")) {
        return;
    }
    let directory = tempfile::Builder::new().prefix("nomadd-rpm-").tempdir().unwrap();
    let first = build_package("rpm", "0.9.0", directory.path()).display().to_string();
    let second = build_package("rpm", "0.9.1", directory.path()).display().to_string();
    if is_installed("rpmlint") {
        let text = run_ok(Command::new("rpmlint").arg("-r").arg(repo_root().join("rpm/nomadd.rpmlintrc")).arg(&first));
        assert!(text.contains(" 0 errors, 0 warnings"), "{text}");
    }
    let root = directory.path().join("root");
    install_shell(&root);

    rpm(&root, &["-i", "--nodeps", &first]);
    let configuration = root.join("etc/nomad.d/nomad.hcl");
    for file in [
        "usr/bin/nomadd",
        "usr/libexec/nomadd/nomadd-executor",
        "usr/libexec/nomadd/nomadd-launcher",
        "usr/lib/systemd/system/nomadd.service",
    ] {
        assert!(root.join(file).is_file(), "{file} is missing");
    }
    run_ok(Command::new(root.join("usr/bin/nomadd")).args(["config", "validate"]).arg(&configuration));
    let changed = fs::read_to_string(&configuration).unwrap() + "# changed here\n";
    fs::write(&configuration, &changed).unwrap();
    fs::write(root.join("var/lib/nomadd/kept"), "").unwrap();

    rpm(&root, &["-U", "--nodeps", &second]);
    let version = rpm(&root, &["-q", "--qf", "%{VERSION}", "nomadd"]);
    assert!(version.starts_with("0.9.1"), "{version}");
    assert_eq!(fs::read_to_string(&configuration).unwrap(), changed);

    rpm(&root, &["-e", "nomadd"]);
    assert!(!root.join("usr/bin/nomadd").exists() && !configuration.exists());
    assert!(root.join("etc/nomad.d/nomad.hcl.rpmsave").is_file(), "modified configuration is saved as .rpmsave");
    assert!(root.join("var/lib/nomadd/kept").is_file(), "data is retained");

    with_lab(move |lab| upgrade_with_running_task(lab, first, second));
}

/// An upgrade restarts the agent last and affects no task; a removal stops the agent.
async fn upgrade_with_running_task(lab: Lab, first: String, second: String) {
    let host = SystemdHost::boot(&lab, "host").await;
    fs::copy(first, host.path("first.rpm")).unwrap();
    fs::copy(second, host.path("second.rpm")).unwrap();
    fs::write(host.path("site.hcl"), "plugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n").unwrap();
    let task = "task \"t\" {\n  driver = \"raw_exec\"\n  config {\n    command = \"/bin/sleep\"\n    args = [\"100000\"]\n  }\n}";
    let group = format!("group \"g\" {{\nephemeral_disk {{\n  size = 110\n}}\n{task}\n}}");
    fs::write(host.path("web.nomad.hcl"), format!("job \"web\" {{\n{group}\n}}\n")).unwrap();
    host.sh("rpm -i --nodeps /lab/own/first.rpm && cp /lab/own/site.hcl /etc/nomad.d && systemctl start nomadd").await;
    let retry_until_success = async |line: &str| {
        wait_until(line, || async {
            let output = host.run(&["sh", "-c", line]).await;
            if output.code == 0 { Ok(output.stdout) } else { Err((output, host.agent_log().await)) }
        })
        .await
    };
    retry_until_success("/usr/bin/nomadctl job run -detach /lab/own/web.nomad.hcl").await;
    // Only a task that the agent supervises can be signalled.
    let signal_task = "/usr/bin/nomadctl alloc signal -s SIGCONT $(/usr/bin/nomadctl job allocs -t '{{range .}}{{.ID}}{{end}}' web) t";
    retry_until_success(signal_task).await;
    let (agent, task) = (host.unit_property("nomadd", "MainPID").await, retry_until_success("pgrep -x sleep").await);

    let text = host.sh("rpm -U --nodeps /lab/own/second.rpm").await;
    assert!(text.ends_with("nomadd: restarting the agent; its tasks go on\n"), "{text}");
    assert_ne!(host.unit_property("nomadd", "MainPID").await, agent);
    retry_until_success(signal_task).await;
    assert_eq!(host.sh("pgrep -x sleep").await, task);

    host.sh("rpm -e nomadd").await;
    assert_eq!(host.unit_property("nomadd", "ActiveState").await, "inactive");
}
