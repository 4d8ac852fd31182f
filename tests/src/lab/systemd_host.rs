//! A lab host (a test host in Linux namespaces on a private bridge) booted by systemd: this machine's root under a
//! tmpfs overlay, with its own namespaces and cgroups. Its agent is `nomadd.service`, with the packaged unit file.
//!
//! Its PID 1 is killed when the pipe to an outer shell closes, as with other lab hosts. Needs systemd and dbus.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nomadd_api::{Client, Request};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Lab;
use crate::agent::binary_path;
use crate::ctl::CommandOutput;
use crate::process;
use crate::wait::wait_until;

/// Runs outside the host: enters the host's cgroups, boots it, and kills it when the pipe closes.
const OUTER_SCRIPT: &str = r#"set -e
name=$1; shift
hierarchies=$(awk -F: '$2 != "" { sub(/^name=/, "", $2); print $2 }' /proc/self/cgroup)
for controllers in $hierarchies; do
  own=/sys/fs/cgroup/$controllers/$name
  mkdir -p "$own"
  if [ -e "$own/cpuset.cpus" ]; then
    for file in cpuset.cpus cpuset.mems; do cat "$own/../$file" >"$own/$file"; done
  fi
done
unified=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
mkdir -p "$unified/$name"
for controller in $(cat "$unified/cgroup.controllers"); do echo "+$controller" >"$unified/cgroup.subtree_control" || true; done
(
  # Nothing is started here: unshare must have one child.
  for controllers in $hierarchies; do echo $BASHPID >"/sys/fs/cgroup/$controllers/$name/cgroup.procs"; done
  echo $BASHPID >"$unified/$name/cgroup.procs"
  exec setsid unshare --mount --net --uts --ipc --pid --cgroup --fork --kill-child "$@" </dev/null
) &
echo $!
read -r _ || true
kill -KILL $!
wait"#;

/// A host that runs systemd. Dropping it powers it off.
pub struct SystemdHost {
    number: u8,
    directory: PathBuf,
    cgroup: String,
    outer_shell: Child,
    /// The PID of the host's init in this machine's PID namespace.
    init_pid: u32,
}

impl SystemdHost {
    /// Boots a host with the next address and waits until systemd reports that it is running.
    pub async fn boot(lab: &Lab, name: &str) -> Self {
        let (number, directory) = (lab.next_host_number(), lab.directory().join(name));
        for part in ["", "disk", "root", "own"] {
            std::fs::create_dir(directory.join(part)).expect("host names are unique");
        }
        Self::power_on(number, directory, format!("{}-{number}", lab.id())).await
    }

    /// Waits until the host has powered off, and boots it again with the same address and persistent directory
    /// (`/lab/own`).
    pub async fn reboot(self) -> Self {
        let init_pid = self.init_pid;
        wait_until("the host powers off", || async {
            // An exiting process has no command line. Nothing may enter the host now, or its exit would wait for that
            // process.
            let command = std::fs::read(format!("/proc/{init_pid}/cmdline")).unwrap_or_default();
            let log = || std::fs::read_to_string(self.path("agent.log"));
            if command.is_empty() { Ok(()) } else { Err((String::from_utf8_lossy(&command).into_owned(), log())) }
        })
        .await;
        let (number, directory, cgroup) = (self.number, self.directory.clone(), self.cgroup.clone());
        drop(self);
        wait_until("its veth pair is removed", || async {
            let output = Command::new("ip").args(["link", "show", &format!("v{number}")]).output().expect("ip runs");
            if output.status.success() { Err(output) } else { Ok(()) }
        })
        .await;
        Self::power_on(number, directory, cgroup).await
    }

    async fn power_on(number: u8, directory: PathBuf, cgroup: String) -> Self {
        let name = directory.file_name().expect("the directory has a name").to_owned();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lab/boot.sh");
        let binaries = binary_path("nomadd");
        let mut outer_shell = Command::new("bash")
            .args(["-c", OUTER_SCRIPT, "outside", &cgroup, "bash"])
            .arg(script)
            .arg(&directory)
            .arg(&name)
            .arg(binaries.parent().expect("a directory of binaries"))
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(directory.join("own/boot.log")).expect("a log"))
            .spawn()
            .expect("bash starts");
        let mut line = String::new();
        let mut stdout = std::io::BufReader::new(outer_shell.stdout.take().expect("a pipe"));
        std::io::BufRead::read_line(&mut stdout, &mut line).expect("bash prints the PID");
        let unshare_pid: u32 = line.trim().parse().expect("a process id");
        let boot_log = directory.join("own/boot.log");
        let boot_log = || std::fs::read_to_string(&boot_log).unwrap_or_default();
        let init_pid = wait_until("unshare has forked", || async {
            // Until it executes unshare, it is a shell with children of its own.
            let program = std::fs::read_to_string(format!("/proc/{unshare_pid}/comm")).unwrap_or_default();
            let forked = process::children(unshare_pid).first().copied().filter(|_| program == "unshare\n");
            forked.ok_or_else(boot_log)
        });
        let host = Self { number, directory: directory.clone(), cgroup, outer_shell, init_pid: init_pid.await };
        wait_until("systemd runs", || async {
            // Until then the host shows this machine's root, which may have its own systemd.
            let program = std::fs::read_to_string(format!("/proc/{}/comm", host.init_pid)).unwrap_or_default();
            let state = host.run(&["systemctl", "is-system-running"]).await;
            let is_running = program == "systemd\n" && matches!(state.stdout.trim(), "running" | "degraded");
            if is_running { Ok(()) } else { Err((state, boot_log())) }
        })
        .await;
        super::ip(&format!("link add v{number} type veth peer name eth0 netns {init_pid}", init_pid = host.init_pid));
        super::ip(&format!("link set v{number} master br0 up"));
        let address = host.address();
        host.sh(&format!("ip addr add {address}/24 dev eth0 && ip link set eth0 up")).await;
        host.sh("ip route add default via 10.77.0.254").await;
        host
    }

    /// Its address.
    pub fn address(&self) -> String {
        format!("10.77.0.{}", self.number)
    }
    /// A path below the host's persistent directory `/lab/own`, as the test sees it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join("own").join(name)
    }

    /// Its network namespace file. A process started in it has the test's files and the host's addresses.
    pub fn netns_path(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.init_pid).into()
    }

    /// Runs a program on the host, as a logged-in user would.
    pub async fn run(&self, arguments: &[&str]) -> CommandOutput {
        let target = format!("-t{}", self.init_pid);
        let output = tokio::process::Command::new("nsenter")
            .args([&target, "-a", "env", "-i", "PATH=/lab/bin:/usr/sbin:/usr/bin:/sbin:/bin"])
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        output.await.expect("nsenter runs").into()
    }
    /// Runs a shell command on the host and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    pub async fn sh(&self, line: &str) -> String {
        self.run(&["sh", "-c", line]).await.expect_ok()
    }
    /// A property of a unit; "" when there is no such unit.
    pub async fn unit_property(&self, unit: &str, property: &str) -> String {
        self.run(&["systemctl", "show", "--value", "-p", property, unit]).await.stdout.trim().to_owned()
    }
    /// The sorted names of the tasks' service units.
    pub async fn task_units(&self) -> Vec<String> {
        let output = self.sh("systemctl list-units --all --plain --no-legend '*.*.*.*.*.service'").await;
        let mut units: Vec<_> = output.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect();
        units.sort();
        units
    }

    /// Installs the agent as the packages do, with this configuration in addition to `data_dir`, and starts it.
    pub async fn start_agent(&self, configuration: &str) {
        let unit = include_str!("../../../systemd/nomadd.service");
        let unit = unit
            .replace("/usr/bin/nomadd agent -config /etc/nomad.d", "/lab/bin/nomadd agent -config /lab/own/agent.hcl");
        std::fs::write(self.path("nomadd.service"), unit).expect("the unit is written");
        let text = format!("data_dir = \"/lab/own/data\"\n{configuration}");
        std::fs::write(self.path("agent.hcl"), text).expect("the configuration is written");
        self.sh("cp /lab/own/nomadd.service /run/systemd/system/ && systemctl daemon-reload && systemctl start nomadd")
            .await;
    }
    /// Kills the agent with SIGKILL and waits until systemd has restarted it and reports it active.
    pub async fn kill_and_restart_agent(&self) {
        let old_pid = self.unit_property("nomadd", "MainPID").await;
        self.sh("systemctl kill -s KILL --kill-whom=main nomadd").await;
        wait_until("the agent is restarted", || async {
            let (state, pid) =
                (self.unit_property("nomadd", "ActiveState").await, self.unit_property("nomadd", "MainPID").await);
            if state == "active" && pid != old_pid && pid != "0" { Ok(()) } else { Err((state, pid)) }
        })
        .await;
    }
    /// The agent's log so far.
    pub async fn agent_log(&self) -> String {
        self.run(&["journalctl", "--no-pager", "-o", "cat", "-u", "nomadd"]).await.stdout
    }

    /// The response of the API on port 4646, or the error.
    pub async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, String> {
        let client = Client::new(format!("http://{}:4646", self.address()).parse().expect("a valid address"));
        let response = tokio::time::timeout(super::host::REQUEST_TIMEOUT, client.call::<T>(request)).await;
        response
            .map_err(|_| "no response".to_owned())?
            .map(|response| response.value)
            .map_err(|error| format!("{error:?}"))
    }
    /// The JSON response to a GET, or the error.
    pub async fn get(&self, path: &str) -> Result<Value, String> {
        self.call(Request::get(path)).await
    }
}

impl Drop for SystemdHost {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let journal = Command::new("nsenter")
                .args([&format!("-t{}", self.init_pid), "-a", "journalctl", "-n80", "--no-pager"])
                .output();
            if let Ok(journal) = journal {
                println!("--- the end of the journal:\n{}", String::from_utf8_lossy(&journal.stdout));
            }
        }
        // `unshare --kill-child` kills PID 1, which terminates the whole host.
        drop(self.outer_shell.stdin.take());
        let _ignored = Command::new("kill").args(["-KILL", &self.init_pid.to_string()]).stderr(Stdio::null()).status();
        let _status = self.outer_shell.wait();
        super::remove_cgroups_with_prefix(&self.cgroup);
    }
}
