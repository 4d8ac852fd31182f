//! A server in a virtual machine whose init only starts the agent.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nomadd_api::{Client, Request};
use nomadd_tests::agent::{binary_path, free_port};
use nomadd_tests::vm::{Disk, Initrd, Kernel, OnReboot, PowerCut, Vm, VmConfig, api_client};
use nomadd_tests::wait::{wait_until, wait_until_with_timeout};
use serde_json::Value;
use tempfile::TempDir;

use super::ledger::{ObjectKey, StoredObjects};

/// How long a machine may take to boot and its server to serve; an idle core does it in 5 s.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The request timeout during boot.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The disk size: a server requires 256 MiB free.
const DISK_MIB: u64 = 640;
/// The guest's memory.
const MEMORY_MIB: u32 = 512;

/// The agent's configuration: it takes a snapshot and truncates the Raft log every few writes.
const CONFIGURATION: &str = r#"name = "machine"
data_dir = "/data/nomadd"
bind_addr = "10.0.2.15"

server {
  enabled = true
  bootstrap_expect = 1
  num_schedulers = 1
  raft_snapshot_threshold = 50
  raft_snapshot_interval = "1s"
  raft_trailing_logs = 20
}
"#;

/// The console message when the agent has exited.
const EXIT_MESSAGE: &str = "the agent ended with";

/// The init script. The kernel keeps dirty pages until memory runs out, so that without fdatasync everything is lost,
/// not only the last 30 s.
const INIT_SCRIPT: &str = r#"mkdir /data
mount -t ext4 /dev/vda /data || exit 1
cd /proc/sys/vm
echo 90 >dirty_ratio
echo 80 >dirty_background_ratio
echo 0 >dirty_writeback_centisecs
cd /
[ ! -e /lib/no-sync.so ] || export LD_PRELOAD=/lib/no-sync.so
nomadd agent -config=/etc/agent.hcl
echo "the agent ended with $?"
sleep 1000000"#;

/// A preload library that disables fdatasync and related calls.
const NO_SYNC_SOURCE: &str = "
int fdatasync(int file) { (void)file; return 0; }
int fsync(int file) { (void)file; return 0; }
int syncfs(int file) { (void)file; return 0; }
void sync(void) {}
";

/// Whether the server's sync calls have an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    Sync,
    /// The sync functions are replaced in the guest; the agent is unchanged.
    NoSync,
}

/// When the power is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutTiming {
    /// Now.
    Immediate,
    /// When the guest next flushes after a write.
    AtFlush,
}

/// The machine with its disk.
pub struct Server {
    directory: TempDir,
    initrd: PathBuf,
    kernel: Kernel,
    disk: Disk,
    machine: Option<Vm>,
    port: u16,
    boots: u32,
}

impl Server {
    /// A machine that is off, with an empty disk.
    pub fn new(durability: Durability) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let kernel = Kernel::find();
        let mut initrd = Initrd::new(&kernel, INIT_SCRIPT);
        initrd.add_binary("bin/nomadd", &binary_path("nomadd"));
        initrd.add_file("etc/agent.hcl", CONFIGURATION.as_bytes());
        if durability == Durability::NoSync {
            let (source, library) = (directory.path().join("no-sync.c"), directory.path().join("no-sync.so"));
            std::fs::write(&source, NO_SYNC_SOURCE).unwrap();
            let compiled = Command::new("gcc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
            assert!(compiled.unwrap().success(), "gcc builds the library");
            initrd.add_binary("lib/no-sync.so", &library);
        }
        let archive = directory.path().join("initrd");
        initrd.write(&archive);
        let disk = Disk::ext4(DISK_MIB, directory.path());
        Self { initrd: archive, kernel, disk, machine: None, port: free_port(), boots: 0, directory }
    }

    /// Powers on and waits until the server serves. If the agent exits, the error is the tail of the console.
    pub async fn boot(&mut self) -> Result<(), String> {
        self.boots += 1;
        let vm_config = VmConfig {
            kernel: self.kernel.image(),
            initrd: self.initrd.clone(),
            kernel_args: String::new(),
            memory_mib: MEMORY_MIB,
            disk_sockets: vec![self.disk.attach(self.directory.path())],
            disk_images: Vec::new(),
            processors: 1,
            on_reboot: OnReboot::PowerOff,
            port_forwards: vec![(self.port, 4646)],
        };
        let console = self.directory.path().join(format!("console-{}", self.boots));
        let mut machine = Vm::boot(&vm_config, &console);
        let api = api_client(self.port);
        let boot_result = wait_until_with_timeout(TIMEOUT, "the server serves", || {
            assert!(machine.is_running(), "the machine powered off: {}", machine.console_tail());
            let exit_output = machine.console().contains(EXIT_MESSAGE).then(|| machine.console_tail());
            let console_tail = machine.console_tail();
            let api = &api;
            async move {
                if let Some(console_tail) = exit_output {
                    return Ok(Err(console_tail));
                }
                let request = api.call::<Value>(Request::get("/v1/status/leader"));
                match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
                    Ok(Ok(response)) if response.value.as_str().is_some_and(|leader| !leader.is_empty()) => Ok(Ok(())),
                    response => Err(format!("{response:?}\n{console_tail}")),
                }
            }
        })
        .await;
        self.machine = Some(machine);
        boot_result
    }

    /// Cuts the power of the disk first, so that nothing more becomes durable, and then of the machine.
    pub async fn cut_power(&mut self, timing: CutTiming, seed: u64) -> PowerCut {
        match timing {
            CutTiming::Immediate => self.disk.cut_power(seed),
            CutTiming::AtFlush => self.disk.cut_power_at_flush(seed),
        }
        let cut =
            wait_until("the power of the disk is cut", async || self.disk.last_power_cut().ok_or("not yet")).await;
        self.machine.take().unwrap().kill();
        cut
    }

    /// A client of its API.
    pub fn api(&self) -> Client {
        api_client(self.port)
    }
    /// The line that the server logged after reading its Raft log.
    pub fn raft_log_summary(&self) -> String {
        let console = self.machine.as_ref().map(Vm::console).unwrap_or_default();
        console
            .lines()
            .find_map(|line| line.split_once("opened the Raft log: "))
            .map_or_else(String::new, |(_, summary)| summary.to_owned())
    }
    /// How often its disk was flushed.
    pub fn flushes(&self) -> u64 {
        self.disk.flush_count()
    }
    /// The end of its console.
    pub fn console_tail(&self) -> String {
        self.machine.as_ref().map(Vm::console_tail).unwrap_or_default()
    }

    /// The namespaces and jobs that the server stores, without the built-in ones.
    pub async fn stored_objects(&self) -> StoredObjects {
        let mut objects = StoredObjects::new();
        let api = self.api();
        let list = async |path: &str| {
            wait_until_with_timeout(TIMEOUT, path, || api.call::<Vec<Value>>(Request::get(path))).await.value
        };
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for namespace in list("/v1/namespaces").await {
            if namespace["Name"] != "default" {
                objects.insert(ObjectKey::Namespace(text(&namespace["Name"])), text(&namespace["Description"]));
            }
        }
        for job in list("/v1/jobs").await {
            objects.insert(ObjectKey::Job(text(&job["ID"])), text(&job["Name"]));
        }
        objects
    }
}
