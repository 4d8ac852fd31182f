//! Test support: a network namespace per test, and checks of what is set up in it.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nomadd_network::{Config, Mode, NetworkAttachment, Networks, PortMapping, Request};
use nomadd_runtime::Runtime;
use tempfile::TempDir;

/// The simulated host of one test: a network namespace and its directories.
pub struct TestHost {
    pub directory: TempDir,
    pub runtime: Runtime,
}

/// Runs a test in a new network namespace, which its threads and processes inherit. Needs root.
pub fn in_new_namespace<F: Future<Output = ()>>(test: impl FnOnce(TestHost) -> F + Send + 'static) {
    let outcome = std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        sh("ip link set lo up && ip link add up0 type bridge && ip addr add 10.99.0.1/24 dev up0 && ip link set up0 up");
        let tokio_runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let test_host = TestHost { directory: tempfile::tempdir().unwrap(), runtime: Runtime::with_blocking_threads(2) };
        tokio_runtime.block_on(test(test_host));
    })
    .join();
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}

impl TestHost {
    /// The network settings for this test.
    pub fn config(&self) -> Config {
        let mut config = Config::new(self.directory.path().join("networks"), executor_path());
        config.config_dir = self.directory.path().join("configurations");
        config.bridge.ipam_dir = self.directory.path().join("addresses");
        config
    }
    /// A network manager as an agent would create it.
    pub fn networks(&self, config: Config) -> Arc<Networks> {
        Arc::new(Networks::new(config, self.runtime.clone()))
    }
    /// Writes a plugin that is a shell script.
    pub fn write_plugin(&self, name: &str, script: &str) -> PathBuf {
        let directory = self.directory.path().join("plugins");
        std::fs::create_dir_all(&directory).unwrap();
        let (temp_path, path) = (self.directory.path().join("draft"), directory.join(name));
        std::fs::write(&temp_path, format!("#!/bin/sh\n{script}\n")).unwrap();
        // Write the script from another process. A file that is open for writing cannot be executed, and a process
        // forked by a parallel test briefly inherits all of this process's open files.
        sh(&format!("install -m 755 {} {}", temp_path.display(), path.display()));
        directory
    }
    /// Simulates a reboot: the network's files remain, but its namespace, rules and address leases are gone.
    pub fn simulate_reboot(&self, attachment: &NetworkAttachment) {
        sh(&format!(
            "umount -l {} && iptables -F && iptables -t nat -F && iptables -t nat -X && rm -r {}",
            attachment.namespace.as_ref().unwrap().display(),
            self.directory.path().join("addresses").display()
        ));
    }
    /// Waits until the host is clean. The kernel removes a namespace's interfaces asynchronously.
    pub async fn wait_until_clean(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while self.leftovers() != NO_LEFTOVERS && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(self.leftovers(), NO_LEFTOVERS);
    }
    /// Lists everything that plugins leave on a host: namespaces, veth pairs, address leases and per-allocation rules
    /// (`rules` counts NAT rules, `admitted` the firewall's rules for single addresses).
    pub fn leftovers(&self) -> String {
        let addresses = self.directory.path().join("addresses");
        let networks = self.directory.path().join("networks");
        let links = "ip -o link show type veth | wc -l";
        let rules = "iptables -t nat -S | grep -cE 'CNI-(DN-|[0-9a-f])|--to-destination'";
        let output = sh(&format!(
            "echo veth=$({links}) rules=$({rules}) admitted=$(iptables -S | grep -c -- '-[sd] 172.26.[0-9.]*/32'); \
             find {} -name '172.*' 2>/dev/null; ls {} 2>/dev/null; true",
            addresses.display(),
            networks.display()
        ));
        output.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// The result of `TestHost::leftovers` on a clean host.
pub const NO_LEFTOVERS: &str = "veth=0 rules=0 admitted=0";

/// The path of `nomadd-executor`, the helper that creates network namespaces. A workspace build puts it above the
/// directory of test binaries.
fn executor_path() -> PathBuf {
    let test_binary = std::env::current_exe().unwrap();
    let executor = test_binary.parent().and_then(Path::parent).unwrap().join("nomadd-executor");
    assert!(executor.is_file(), "{} is missing: build the workspace's binaries first", executor.display());
    executor
}

/// Runs a shell command and returns its output.
#[track_caller]
pub fn sh(command: &str) -> String {
    let output = Command::new("sh").args(["-c", command]).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command}: {out}{err}");
    out.trim().to_owned()
}

/// Runs a shell command in a namespace and returns its output.
#[track_caller]
pub fn sh_in_namespace(namespace: &Path, command: &str) -> String {
    sh(&format!("nsenter --net={} sh -c '{command}'", namespace.display()))
}

pub fn attach_request(id: &str, mode: Mode) -> Request {
    Request { id: id.to_owned(), mode, hostname: "web".to_owned(), ..Request::default() }
}

pub fn port_mapping(host_port: u16, container_port: u16) -> PortMapping {
    PortMapping { host_port, container_port, protocol: "tcp".to_owned(), host_ip: String::new() }
}
