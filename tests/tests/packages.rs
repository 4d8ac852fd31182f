//! Tests of the .deb and .rpm packages: scripts and unit are valid, and install, upgrade and removal treat
//! configuration and data as docs/install.md says. The packages contain this build's binaries, uncompressed. The Debian
//! package also goes through its whole life cycle in a virtual machine.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

mod packages {
    pub mod deb;
    pub mod rpm;
    pub mod static_checks;
    #[cfg(target_arch = "x86_64")]
    pub mod vm;
}

use std::path::{Path, PathBuf};
use std::process::Command;

use nomadd_tests::agent::binary_path;

/// The root of the repository.
fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn run_ok(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    text
}

/// Whether a program is installed. If not, the test is reported as skipped, or fails in CI.
fn is_installed(program: &str) -> bool {
    let found = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|directory| directory.join(program).is_file()));
    assert!(found || std::env::var("CI").is_err(), "{program} is missing; run packaging/install-deps");
    if !found {
        eprintln!("skipped: {program} is not installed");
    }
    found
}

/// Whether this runs as root, which installing packages requires.
fn is_root() -> bool {
    let root = run_ok(Command::new("id").arg("-u")).trim() == "0";
    if !root {
        eprintln!("skipped: only root installs packages");
    }
    root
}

/// Builds a package of this build's binaries in a directory.
fn build_package(package_format: &str, version: &str, directory: &Path) -> PathBuf {
    let binaries = binary_path("nomadd-executor");
    let text = run_ok(
        Command::new(repo_root().join("packaging/make-packages"))
            .args([package_format.as_ref(), binaries.parent().unwrap().as_os_str(), directory.as_os_str()])
            .envs([("NOMADD_COMPRESSION", "none"), ("NOMADD_PAYLOAD", "w0.gzdio"), ("NOMADD_VERSION", version)]),
    );
    PathBuf::from(text.lines().last().unwrap())
}
