//! Runs the real agent binary on free loopback ports, in a temporary directory.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use nomadd_api::{Client, Request};
use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::{BackgroundCommand, CommandOutput, ctl};
use crate::wait::wait_until;

/// The configuration of an agent with its state on disk.
pub const PERSISTENT_STATE_CONFIG: &str = "server {\n  enabled = true\n}\nclient {\n  enabled = true\n  network_interface = \"lo\"\n}\nplugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\nbind_addr = \"127.0.0.1\"\n";

/// Agents share this machine's network, so they serve DNS and the Consul API only if a test assigns ports.
const NO_DISCOVERY_CONFIG: &str = "discovery {\n  dns_address = \"off\"\n  consul_api_address = \"off\"\n}\n";

/// A running agent. Dropping it kills the agent and its tasks.
pub struct Agent {
    child: Option<Child>,
    /// The address that it is bound to.
    pub host: String,
    /// The HTTP port.
    pub port: u16,
    /// The RPC port.
    pub rpc_port: u16,
    /// The gossip port.
    pub serf_port: u16,
    /// The directory with its configuration, data and log.
    pub directory: TempDir,
    /// The network namespace that it runs in, or `None` for this machine's.
    pub network_namespace: Option<String>,
    /// The binary that it is started from.
    pub program: PathBuf,
    arguments: Vec<String>,
}

/// The path of a binary of this build.
pub fn binary_path(name: &str) -> PathBuf {
    let mut directory = std::env::current_exe().expect("the test has a path");
    // target/release/deps/test-123 → target/release
    while directory.pop() {
        let candidate = directory.join(name);
        if candidate.is_file() {
            return candidate;
        }
    }
    panic!("{name} is not built; run: cargo build --release --workspace --bins");
}

/// Ports for tests. They are below the kernel's ephemeral range and the jobs' dynamic range, so that nothing takes one
/// between the check and the bind.
const PORTS: std::ops::Range<u16> = 10_000..19_000;

/// Reserves a free loopback port until this process exits, so it survives agent restarts. A lock file excludes other
/// test processes.
pub fn free_port() -> u16 {
    static PORT_LOCKS: Mutex<Vec<File>> = Mutex::new(Vec::new());
    let directory = std::env::temp_dir().join("nomadd-test-ports");
    std::fs::create_dir_all(&directory).expect("a directory for the locks of ports");
    let mut locks = PORT_LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    // Test processes start at different offsets, so that they seldom try the same ports.
    let offset = (std::process::id() as usize * 37 + locks.len()) % PORTS.len();
    for port in PORTS.skip(offset).chain(PORTS) {
        let lock = File::options().create(true).truncate(false).write(true).open(directory.join(port.to_string()));
        let Ok(lock) = lock else { continue };
        if lock.try_lock().is_ok() && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            locks.push(lock);
            return port;
        }
    }
    panic!("no port of {PORTS:?} is free");
}

impl Agent {
    /// Starts `agent -dev` and waits until its node is ready.
    pub async fn dev() -> Self {
        let agent = Self::start(&["-dev"], "").await;
        agent.wait_until_node_ready().await;
        agent
    }

    /// An agent with its state on disk, so that it can be killed and started again.
    pub async fn with_persistent_state() -> Self {
        let agent = Self::start(&[], PERSISTENT_STATE_CONFIG).await;
        agent.wait_until_node_ready().await;
        agent
    }

    /// Starts an agent with flags and configuration, and waits until its API responds.
    pub async fn start(flags: &[&str], configuration: &str) -> Self {
        let mut agent = Self::prepare(flags, configuration);
        agent.restart().await;
        agent
    }

    /// Prepares an agent's directory, ports and configuration without starting it.
    pub fn prepare(flags: &[&str], configuration: &str) -> Self {
        Self::prepare_at("127.0.0.1", flags, configuration)
    }

    /// Like [`Self::prepare`], on another address of this host.
    pub fn prepare_at(host: &str, flags: &[&str], configuration: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("nomadd-test-").tempdir().expect("a temporary directory");
        let (port, rpc_port, serf_port) = (free_port(), free_port(), free_port());
        let data_dir_line = if flags.contains(&"-dev") {
            String::new()
        } else {
            format!("data_dir = \"{}\"\n", directory.path().join("data").display())
        };
        let text = format!(
            "{data_dir_line}ports {{\n  http = {port}\n  rpc = {rpc_port}\n  serf = {serf_port}\n}}\n{configuration}"
        );
        let file = directory.path().join("agent.hcl");
        std::fs::write(&file, text).expect("the configuration is written");
        let mut arguments = vec!["agent".to_owned(), format!("-config={}", file.display())];
        if !configuration.contains("discovery {") {
            // A separate file, because tests append to the main one and assert its line numbers.
            let file = directory.path().join("no-discovery.hcl");
            std::fs::write(&file, NO_DISCOVERY_CONFIG).expect("the configuration is written");
            arguments.push(format!("-config={}", file.display()));
        }
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Self {
            child: None,
            host: host.to_owned(),
            port,
            rpc_port,
            serf_port,
            directory,
            network_namespace: None,
            program: binary_path("nomadd"),
            arguments,
        }
    }

    /// Its RPC address, as `HOST:PORT`.
    pub fn rpc_address(&self) -> String {
        format!("{}:{}", self.host, self.rpc_port)
    }
    /// Its gossip address, as `HOST:PORT`.
    pub fn serf_address(&self) -> String {
        format!("{}:{}", self.host, self.serf_port)
    }

    /// Starts or restarts the process without waiting for it.
    pub fn spawn(&mut self) {
        let log = File::options().create(true).append(true).open(self.log_path()).expect("the log opens");
        let mut command = Command::new(&self.program);
        if let Some(namespace) = &self.network_namespace {
            command = Command::new("nsenter");
            // Only the network namespace is entered; cgroups and files are this machine's.
            command.arg(format!("--net=/run/netns/{namespace}")).arg(&self.program);
        }
        let child = command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("the log handle is cloned"))
            .stderr(log)
            .spawn()
            .expect("nomadd starts");
        self.child = Some(child);
    }

    /// Starts the process (again) and waits for its API.
    pub async fn restart(&mut self) {
        self.spawn();
        let pid = self.pid();
        wait_until("the API responds", || async {
            assert!(crate::process::is_running(pid), "the agent exited; log: {}", self.log());
            let response = self.api().call::<Value>(Request::get("/v1/agent/self")).await;
            match response {
                // With ACLs enabled, a 403 also shows that the API is up.
                Err(error) if !error.to_string().contains("Permission denied") => {
                    Err(format!("{error}; log: {}", self.log()))
                }
                _ => Ok(()),
            }
        })
        .await;
    }

    /// Kills the process with SIGKILL; its tasks keep running.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the child process is killed");
            child.wait().expect("the process is reaped");
        }
    }

    /// Stops the process with SIGINT and returns its exit code.
    pub fn interrupt(&mut self) -> Option<i32> {
        let mut child = self.child.take()?;
        let status = Command::new("kill").args(["-INT", &child.id().to_string()]).status();
        assert!(status.expect("kill runs").success());
        child.wait().expect("the process is reaped").code()
    }

    /// Makes the process reload its configuration.
    pub fn reload(&self) {
        let id = self.child.as_ref().expect("the agent is running").id().to_string();
        assert!(Command::new("kill").args(["-HUP", &id]).status().expect("kill runs").success());
    }

    /// Starts nomadctl in the background. Its output goes to `NAME.out` and `NAME.err` in the agent's directory.
    pub fn spawn_ctl(&self, name: &str, arguments: &[&str]) -> BackgroundCommand {
        BackgroundCommand::start(&self.address(), arguments, self.path(), name)
    }
    /// The JSON response to a GET.
    pub async fn get(&self, path: &str) -> Value {
        let response = self.api().call::<Value>(Request::get(path)).await;
        response.unwrap_or_else(|error| panic!("GET {path}: {error}; log: {}", self.log())).value
    }
    /// The full allocations of a job.
    pub async fn allocations(&self, job: &str) -> Vec<Value> {
        let stubs = self.get(&format!("/v1/job/{job}/allocations")).await;
        let ids = stubs.as_array().into_iter().flatten().filter_map(|stub| stub["ID"].as_str());
        let mut allocations = Vec::new();
        for id in ids {
            allocations.push(self.get(&format!("/v1/allocation/{id}")).await);
        }
        allocations
    }
    /// Waits until the job's allocations satisfy a predicate, and returns them.
    pub async fn wait_for_allocations(
        &self,
        job: &str,
        description: &str,
        condition: impl Fn(&[Value]) -> bool,
    ) -> Vec<Value> {
        wait_until(description, || async {
            let allocations = self.allocations(job).await;
            if condition(&allocations) {
                Ok(allocations)
            } else {
                Err(serde_json::to_string(&allocations).unwrap_or_default())
            }
        })
        .await
    }

    /// Whether the process was started and not killed.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }
    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the agent is running").id()
    }
    /// A client of its API.
    pub fn api(&self) -> Client {
        Client::new(self.address().parse().expect("a valid address"))
    }
    /// `http://HOST:PORT`.
    pub fn address(&self) -> String {
        format!("http://{}:{}", self.host, self.port)
    }
    /// Runs nomadctl against it.
    pub async fn ctl(&self, arguments: &[&str]) -> CommandOutput {
        ctl(&self.address(), arguments, self.directory.path()).await
    }
    /// Runs nomadctl until it succeeds, since requests fail during a leader change. Returns its output.
    pub async fn ctl_with_retry(&self, arguments: &[&str]) -> String {
        wait_until("the command succeeds", || async {
            let output = self.ctl(arguments).await;
            if output.code == 0 { Ok(output.stdout) } else { Err(output) }
        })
        .await
    }
    /// The agent's log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }
    fn log_path(&self) -> PathBuf {
        self.directory.path().join("agent.log")
    }
    /// Writes a file into the agent's directory.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).expect("the file is written");
        path
    }
    /// The agent's directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Waits until the node is ready for allocations.
    pub async fn wait_until_node_ready(&self) {
        wait_until("the node is ready", || async {
            let nodes =
                self.api().call::<Value>(Request::get("/v1/nodes")).await.map_err(|error| error.to_string())?.value;
            if nodes[0]["Status"] == "ready" { Ok(()) } else { Err(format!("{nodes}; log: {}", self.log())) }
        })
        .await;
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // A graceful stop comes first, because it also stops a development agent's tasks.
        if let Some(child) = &mut self.child {
            let _ignored = Command::new("kill").args(["-TERM", &child.id().to_string()]).status();
            let _status = child.wait();
        }
        // The tasks of an agent without `-dev` outlive it, so kill those whose allocation is in this directory.
        let mut pids = crate::process::pids_with_environment(&self.directory.path().display().to_string());
        // An isolated task's environment has no host path, so it is found as the child of its executor.
        for executor in crate::process::pids_with_open_file(&self.directory.path().join("data/client/allocations")) {
            pids.extend(crate::process::children(executor));
            pids.push(executor);
        }
        for pid in pids {
            let _ignored = Command::new("kill").args(["-KILL", &pid.to_string()]).status();
        }
        // Mounts of remaining allocations would prevent the removal of the directory.
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let mount_points = mounts
            .lines()
            .filter_map(|line| line.split(' ').nth(1))
            .filter(|mount_point| Path::new(mount_point).starts_with(self.directory.path()));
        for mount_point in mount_points {
            let _ignored = Command::new("umount").args(["-l", mount_point]).status();
        }
    }
}
