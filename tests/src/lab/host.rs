//! One host of a lab (test hosts in Linux namespaces on a private bridge): its init shell, agents on it, its packet
//! filter.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use nomadd_api::{Client, Request};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::agent::binary_path;
use crate::ctl::CommandOutput;
use crate::process;
use crate::wait::wait_until;

/// PID 1: mounts the host's file systems, then runs commands from the pipe until it closes.
const INIT_SCRIPT: &str = r#"set -e
mkdir -p "$1/tmp/bin" "$1/tmp/shared"
mount --bind "$2" "$1/tmp/bin"
mount --bind "$1/../shared" "$1/tmp/shared"
mount --rbind "$1/tmp" /tmp
mount -t tmpfs tmpfs /run
mkdir /run/cgroup
mount --rbind /sys/fs/cgroup /run/cgroup
mount -t sysfs sysfs /sys
mount --rbind /run/cgroup /sys/fs/cgroup
umount -l /run/cgroup
hostname "$3"
ip link set lo up
cd /tmp
export PATH="/tmp/bin:$PATH" TMPDIR=/tmp
set +e
echo "@end 0"
while IFS= read -r line; do eval "$line"; echo "@end $?"; done"#;

/// The request timeout; longer than a server itself waits for a leader.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How many lines of each log a failing test prints.
const LOG_TAIL_LINES: usize = 60;

/// A lab host. Dropping it powers it off.
pub struct Host {
    name: String,
    number: u8,
    directory: PathBuf,
    init: Child,
    /// The PID of the host's init in this machine's PID namespace.
    init_pid: u32,
    shell: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    /// The PIDs of the running agents in the host's namespace, by name.
    agents: Mutex<BTreeMap<String, u32>>,
}

impl Host {
    pub(super) fn boot(lab_dir: &Path, name: &str, number: u8) -> Self {
        let directory = lab_dir.join(name);
        std::fs::create_dir(&directory).expect("host names are unique");
        let binaries = binary_path("nomadd");
        let mut init = Command::new("unshare")
            .args([
                "--net",
                "--mount",
                "--pid",
                "--uts",
                "--fork",
                "--kill-child",
                "--mount-proc",
                "bash",
                "-c",
                INIT_SCRIPT,
            ])
            .arg("init")
            .arg(&directory)
            .arg(binaries.parent().expect("a directory of binaries"))
            .arg(name)
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(directory.join("init.log")).expect("a log"))
            // Ctrl-C stops only the test; its hosts then exit because their pipes close.
            .process_group(0)
            .spawn()
            .expect("unshare starts: install util-linux");
        let stdin = init.stdin.take().expect("a pipe");
        let stdout = BufReader::new(init.stdout.take().expect("a pipe"));
        let mut host = Self {
            name: name.to_owned(),
            number,
            directory,
            init_pid: 0,
            shell: Mutex::new((stdin, stdout)),
            agents: Mutex::new(BTreeMap::new()),
            init,
        };
        host.read_output("boot");
        host.init_pid = process::children(host.init.id()).first().copied().expect("unshare has forked");
        super::ip(&format!("link add v{number} type veth peer name eth0 netns {}", host.init_pid));
        super::ip(&format!("link set v{number} master br0 up"));
        host.sh(&format!("ip addr add {}/24 dev eth0 && ip link set eth0 up", host.address()));
        host.sh("ip route add default via 10.77.0.254");
        host
    }

    /// Its address.
    pub fn address(&self) -> String {
        format!("10.77.0.{}", self.number)
    }
    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }
    pub(super) fn number(&self) -> u8 {
        self.number
    }

    /// Runs a command in the host's init shell and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn sh(&self, line: &str) -> String {
        self.shell
            .lock()
            .expect("the lock is not poisoned")
            .0
            .write_all(format!("{line}\n").as_bytes())
            .expect("the command is written to init");
        self.read_output(line)
    }
    #[track_caller]
    fn read_output(&self, line: &str) -> String {
        let mut output = String::new();
        let shell = &mut self.shell.lock().expect("the lock is not poisoned").1;
        loop {
            let mut output_line = String::new();
            let bytes_read = shell.read_line(&mut output_line).expect("init's output is readable");
            let init_log = || std::fs::read_to_string(self.directory.join("init.log")).unwrap_or_default();
            assert!(bytes_read > 0, "host {} exited during {line:?}: {}", self.name, init_log());
            match output_line.strip_prefix("@end ") {
                Some(code) => {
                    assert!(code.trim() == "0", "{line:?} on host {} exited with {code}: {}", self.name, init_log());
                    return output;
                }
                None => output.push_str(&output_line),
            }
        }
    }

    /// Writes a file into the host's `/tmp`, and returns its path as the host sees it.
    pub fn write_file(&self, name: &str, text: &str) -> String {
        std::fs::write(self.directory.join("tmp").join(name), text).expect("the file is written");
        format!("/tmp/{name}")
    }
    /// A path below the host's `/tmp`, as the test sees it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join("tmp").join(name)
    }
    /// An agent's log so far.
    pub fn log(&self, agent: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{agent}.log"))).unwrap_or_default()
    }

    /// Its network namespace file. A process started in it has the test's files and the host's addresses.
    pub fn netns_path(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.init_pid).into()
    }

    /// Runs a program on the host, as a logged-in user would.
    pub async fn run(&self, arguments: &[&str]) -> CommandOutput {
        let target = format!("-t{}", self.init_pid);
        let output = tokio::process::Command::new("nsenter")
            .args([&target, "-n", "-m", "-p", "-u", "env", "-i", "PATH=/tmp/bin:/usr/sbin:/usr/bin:/sbin:/bin"])
            .args(arguments)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        output.await.expect("nsenter runs").into()
    }
    /// Runs nomadctl on the host; files are in `/tmp`.
    pub async fn ctl(&self, arguments: &[&str]) -> CommandOutput {
        let mut command = vec!["env", "-C", "/tmp", "nomadctl"];
        command.extend(arguments);
        self.run(&command).await
    }

    /// Starts an agent under a name; its log is `/tmp/NAME.log`.
    pub fn start_agent(&self, agent: &str, arguments: &str) {
        self.start_agent_with_env("", agent, arguments);
    }
    /// Like [`Self::start_agent`], with additional environment variables, each `NAME=value`.
    pub fn start_agent_with_env(&self, environment: &str, agent: &str, arguments: &str) {
        let line =
            format!("setsid env {environment} nomadd agent {arguments} </dev/null >>/tmp/{agent}.log 2>&1 & echo $!");
        let pid = self.sh(&line).trim().parse().expect("a process id");
        let previous = self.agents.lock().expect("the lock is not poisoned").insert(agent.to_owned(), pid);
        assert!(previous.is_none(), "{agent} runs on {} already", self.name);
    }
    /// Sends a signal to an agent.
    pub fn signal_agent(&self, agent: &str, signal: &str) {
        let pid = self.agents.lock().expect("the lock is not poisoned").get(agent).copied().expect("the agent runs");
        self.sh(&format!("kill -{signal} {pid}"));
    }
    /// Kills an agent with SIGKILL; its tasks keep running.
    pub fn kill_agent(&self, agent: &str) {
        self.signal_agent(agent, "KILL");
        let pid = self.agents.lock().expect("the lock is not poisoned").remove(agent).expect("the agent ran");
        self.sh(&format!("wait {pid}; true"));
    }
    /// Stops an agent with a signal and returns its exit code.
    pub async fn stop_agent(&self, agent: &str, signal: &str) -> i32 {
        self.signal_agent(agent, signal);
        let pid = self.agents.lock().expect("the lock is not poisoned").remove(agent).expect("the agent ran");
        wait_until(&format!("{agent} on {} exits", self.name), || async {
            let exited = self.sh(&format!("kill -0 {pid} 2>/dev/null && echo runs; true")).is_empty();
            if exited { Ok(()) } else { Err(self.log(agent)) }
        })
        .await;
        self.sh(&format!("wait {pid}; echo $?")).trim().parse().expect("a code")
    }
    /// Runs `server join`, retrying on timeouts, and returns its output.
    pub async fn join_with_retry(&self, address: &str) -> String {
        wait_until("the join succeeds", || async {
            let output = self.ctl(&["server", "join", address]).await;
            if output.code == 0 { Ok(output.stdout) } else { Err(output) }
        })
        .await
    }
    /// Waits until joining the server at an address fails with this message.
    pub async fn wait_until_join_fails(&self, address: &str, message: &str) {
        wait_until("the join is rejected", || async {
            let output = self.ctl(&["server", "join", address]).await;
            if output.code == 1 && output.stderr.contains(message) { Ok(()) } else { Err(output) }
        })
        .await;
    }
    /// Whether an agent was started and neither killed nor stopped.
    pub fn is_agent_running(&self, agent: &str) -> bool {
        self.agents.lock().expect("the lock is not poisoned").contains_key(agent)
    }

    /// A client of the API on this port.
    pub fn api_at(&self, port: u16) -> Client {
        Client::new(format!("http://{}:{port}", self.address()).parse().expect("a valid address"))
    }
    /// The response of the API on port 4646, or the error or timeout.
    pub async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, String> {
        match tokio::time::timeout(REQUEST_TIMEOUT, self.api_at(4646).call::<T>(request)).await {
            Ok(Ok(response)) => Ok(response.value),
            Ok(Err(error)) => Err(format!("{}: {error:?}", self.name)),
            Err(_) => Err(format!("{}: no response within {REQUEST_TIMEOUT:?}", self.name)),
        }
    }
    /// The JSON response to a GET, or the error.
    pub async fn get(&self, path: &str) -> Result<Value, String> {
        self.call(Request::get(path)).await
    }

    /// Drops incoming packets that match an nft expression: `ip saddr 10.77.0.2`, `meta l4proto udp`.
    pub fn drop_incoming(&self, match_expr: &str) {
        self.add_drop_rule("in", match_expr);
    }
    /// Drops outgoing packets that match.
    pub fn drop_outgoing(&self, match_expr: &str) {
        self.add_drop_rule("out", match_expr);
    }
    fn add_drop_rule(&self, direction: &str, match_expr: &str) {
        let (hook, interface_match) = if direction == "in" { ("input", "iif") } else { ("output", "oif") };
        self.sh("nft add table inet cut");
        self.sh(&format!("nft 'add chain inet cut {direction} {{ type filter hook {hook} priority 0; }}'"));
        self.sh(&format!("nft 'add rule inet cut {direction} {interface_match} eth0 {match_expr} drop'"));
    }
    /// Removes all packet filter rules.
    pub fn clear_drop_rules(&self) {
        self.sh("nft flush ruleset");
    }

    /// Mounts a small tmpfs at a directory of the host. Call it before starting agents that use the directory.
    pub fn mount_tmpfs(&self, directory: &str, megabytes: u32) {
        self.sh(&format!("mkdir -p {directory} && mount -t tmpfs -o size={megabytes}m tmpfs {directory}"));
    }
    /// Fills a disk to the last byte.
    pub fn fill_disk(&self, directory: &str) {
        self.sh(&format!(
            "cat /dev/zero >{directory}/filler 2>/dev/null; cat /dev/zero >{directory}/filler2 2>/dev/null; true"
        ));
    }
    /// Frees the space that `fill_disk` took.
    pub fn free_filled_disk(&self, directory: &str) {
        self.sh(&format!("rm -f {directory}/filler {directory}/filler2"));
    }
}

impl Host {
    /// Prints the tail of each log, for diagnosing a failure.
    fn print_logs(&self) {
        for entry in std::fs::read_dir(self.path("")).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                let tail = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
                println!("--- the end of {} on {}:\n{}", path.display(), self.name, tail.join("\n"));
            }
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        // `unshare --kill-child` kills PID 1, which terminates the whole host.
        let _ignored = Command::new("kill").args(["-KILL", &self.init_pid.to_string()]).status();
        let _ignored = self.init.kill();
        let _status = self.init.wait();
    }
}
