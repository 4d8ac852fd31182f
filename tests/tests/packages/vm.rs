//! The Debian package in a virtual machine with systemd and cgroup v2: install, run, upgrade, reboot, removal. The
//! assertions are shell scripts ("steps") in `tests/debian`, one directory per boot; this module builds the machine and
//! reads their results from its console.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nomadd_tests::image::Registry;
use nomadd_tests::vm::{self, Vm};

use super::deb::repack_as_next_version;
use crate::{build_package, is_installed, is_root, repo_root, run_ok};

/// Two boots and all steps take ten minutes on two cores shared with four other jobs. Each step has its own timeout;
/// this exceeds their sum.
const TIMEOUT: Duration = Duration::from_secs(5400);

/// Copies what the machine needs into a directory.
async fn prepare_guest_files(directory: &Path, work_dir: &Path) {
    run_ok(Command::new("cp").arg("-rT").arg(repo_root().join("tests/debian")).arg(directory));
    let old = build_package("deb", "0.9.0", work_dir);
    let new = repack_as_next_version(&old, work_dir);
    for (name, package) in [("old", &*old), ("new", Path::new(&new))] {
        let directory = directory.join("packages").join(name);
        fs::create_dir_all(&directory).unwrap();
        fs::rename(package, directory.join("nomadd_0_amd64.deb")).unwrap();
    }
    Registry::start().await.save_archive("vm/box:1", "echo from the image > etc/motd", &directory.join("image.tar"));
}

#[tokio::test]
async fn the_debian_package_passes_its_life_cycle_on_cgroup_v2() {
    if !(vm::can_run_vms()
        && is_root()
        && is_installed("mmdebstrap")
        && is_installed("dpkg-buildpackage")
        && is_installed("umoci"))
    {
        return;
    }
    let work = tempfile::Builder::new().prefix("nomadd-machine-").tempdir().unwrap();
    let (steps, console) = (work.path().join("steps"), work.path().join("console"));
    prepare_guest_files(&steps, work.path()).await;
    let expected: usize = ["1", "2"].iter().map(|boot| fs::read_dir(steps.join(boot)).unwrap().count()).sum();
    let mut machine = Vm::boot(&vm::debian_vm_config(&steps, work.path()), &console);
    let started_at = Instant::now();
    let mut reported = BTreeSet::new();
    loop {
        let text = machine.console();
        // The last line may be half written.
        for line in text.split_inclusive('\n').filter(|line| line.starts_with("STEP ") && line.ends_with('\n')) {
            if reported.insert(line.trim().to_owned()) {
                println!("{:4} s {}", started_at.elapsed().as_secs(), line.trim());
            }
        }
        let failed = text.find("STEP failed");
        if let Some(offset) = failed.filter(|_| text.contains("STEPS failed") || !machine.is_running()) {
            panic!("{}", &text[offset..]);
        }
        if text.contains("STEPS done") {
            break;
        }
        assert!(machine.is_running(), "the machine powered off before the last step: {}", machine.console_tail());
        assert!(started_at.elapsed() < TIMEOUT, "the machine did not finish: {}", machine.console_tail());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let passed = reported.iter().filter(|line| line.starts_with("STEP ok")).count();
    assert_eq!(passed, expected, "{reported:#?}");
}
