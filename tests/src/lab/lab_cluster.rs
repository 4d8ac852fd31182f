//! A cluster in a lab (test hosts in Linux namespaces on a private bridge), with each server and client on its own
//! host, and long-running jobs.

use nomadd_api::Request;
use serde_json::{Value, json};

use super::ground_truth::{TaskStartLog, running_allocations};
use super::{Host, Lab};
use crate::wait::wait_until;

/// The name of the only agent on a host.
const AGENT_NAME: &str = "agent";
const AGENT_ARGUMENTS: &str = "-config=/tmp/agent.hcl";

/// A client's configuration, except for its name and its servers.
pub const CLIENT_CONFIG: &str =
    "data_dir = \"/tmp/data\"\nplugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";

/// The configuration of a server with the given `bootstrap_expect`. `extra` goes into its `server` block, `top_level`
/// outside it.
pub fn server_config(name: &str, bootstrap_expect: usize, extra: &str, top_level: &str) -> String {
    format!(
        "name = \"{name}\"\ndata_dir = \"/tmp/data\"\n{top_level}server {{\n  enabled = true\n  num_schedulers = 1\n  bootstrap_expect = {bootstrap_expect}\n{extra}}}\n"
    )
}

/// Servers and clients, each on its own host.
pub struct LabCluster {
    /// The servers.
    pub servers: Vec<Host>,
    /// The client-only agents.
    pub clients: Vec<Host>,
    /// The lab, which outlives the hosts.
    pub lab: Lab,
}

impl LabCluster {
    /// Boots hosts, starts agents, and waits for a leader and all nodes. `prepare` runs on each server's host before
    /// its agent starts.
    pub async fn form(lab: Lab, servers: usize, clients: usize, prepare: impl Fn(&Host)) -> Self {
        let servers: Vec<Host> = (1..=servers).map(|number| lab.add_host(&format!("s{number}"))).collect();
        let clients: Vec<Host> = (1..=clients).map(|number| lab.add_host(&format!("c{number}"))).collect();
        let addresses: Vec<String> = servers.iter().map(|server| format!("\"{}\"", server.address())).collect();
        let addresses = addresses.join(", ");
        let join_block =
            format!("  server_join {{\n    retry_join = [{addresses}]\n    retry_interval = \"1s\"\n  }}\n");
        for server in &servers {
            prepare(server);
            server.write_file("agent.hcl", &server_config(server.name(), servers.len(), &join_block, ""));
        }
        for client in &clients {
            let config = format!(
                "name = \"{}\"\n{CLIENT_CONFIG}client {{\n  enabled = true\n  servers = [{addresses}]\n}}\n",
                client.name()
            );
            client.write_file("agent.hcl", &config);
        }
        let cluster = Self { servers, clients, lab };
        cluster.hosts().for_each(Self::start_agent);
        cluster.leader().await;
        cluster.wait_for_ready_nodes().await;
        cluster
    }

    /// All hosts, servers first.
    pub fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.servers.iter().chain(&self.clients)
    }
    /// The servers whose agent runs.
    pub fn running_servers(&self) -> impl Iterator<Item = &Host> {
        self.servers.iter().filter(|server| server.is_agent_running(AGENT_NAME))
    }
    /// Starts the agent of a host.
    pub fn start_agent(host: &Host) {
        host.start_agent(AGENT_NAME, AGENT_ARGUMENTS);
    }
    /// Like [`Self::start_agent`], with additional environment variables.
    pub fn start_agent_with_env(host: &Host, environment: &str) {
        host.start_agent_with_env(environment, AGENT_NAME, AGENT_ARGUMENTS);
    }
    /// Kills the agent of a host with SIGKILL.
    pub fn kill_agent(host: &Host) {
        host.kill_agent(AGENT_NAME);
    }
    /// Sends a signal to the agent of a host.
    pub fn signal_agent(host: &Host, signal: &str) {
        host.signal_agent(AGENT_NAME, signal);
    }
    /// Stops the agent of a host gracefully.
    pub async fn stop_agent(host: &Host) -> i32 {
        host.stop_agent(AGENT_NAME, "TERM").await
    }

    /// Waits until these servers agree on one of them as leader, and returns its index among all servers.
    pub async fn leader_among(&self, servers: &[&Host]) -> usize {
        wait_until("the servers agree on a leader", || async {
            let mut leaders = Vec::new();
            for server in servers {
                leaders.push(server.get("/v1/status/leader").await?.as_str().unwrap_or_default().to_owned());
            }
            let is_leader = |server: &Host| format!("{}:4647", server.address()) == leaders[0];
            let is_among_servers = servers.iter().any(|server| is_leader(server));
            match self.servers.iter().position(is_leader) {
                Some(index) if is_among_servers && leaders.iter().all(|other| *other == leaders[0]) => Ok(index),
                _ => Err(format!("{leaders:?}")),
            }
        })
        .await
    }
    /// Waits until all running servers agree on a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let running: Vec<&Host> = self.running_servers().collect();
        self.leader_among(&running).await
    }
    /// Waits until every server reports all nodes as ready.
    pub async fn wait_for_ready_nodes(&self) {
        for server in self.running_servers() {
            wait_until("all nodes are ready", || async {
                let nodes = server.get("/v1/nodes").await?;
                let ready = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == "ready").count();
                if ready == self.clients.len() { Ok(()) } else { Err(format!("{}: {nodes}", server.name())) }
            })
            .await;
        }
    }
    /// Waits until there are `count` voters, all alive.
    pub async fn wait_for_voters(&self, count: usize) {
        for server in self.running_servers() {
            wait_until("the expected number of servers are voters", || async {
                let configuration = server.get("/v1/operator/raft/configuration").await?;
                let voters = configuration["Servers"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|entry| entry["Voter"] == true)
                    .count();
                if voters == count { Ok(()) } else { Err(format!("{}: {configuration}", server.name())) }
            })
            .await;
        }
    }

    /// Waits until every server sees every server alive.
    pub async fn wait_for_members(&self) {
        for server in self.running_servers() {
            wait_until("the servers see each other", || async {
                let response = server.get("/v1/agent/members").await?;
                let alive =
                    response["Members"].as_array().into_iter().flatten().filter(|member| member["Status"] == "alive");
                if alive.count() == self.servers.len() { Ok(()) } else { Err(format!("{}: {response}", server.name())) }
            })
            .await;
        }
    }

    /// Registers a service of `count` tasks, spread over the nodes, and waits until they run.
    pub async fn run_service(&self, name: &str, count: usize) {
        let job = self.job(name, "service", count, "exec sleep 100000");
        self.register(&job).await;
        self.wait_for_running(name, count).await;
    }
    /// Registers a job, retrying after a leader change; registration is idempotent.
    pub async fn register(&self, job: &Value) {
        wait_until("the job is registered", || async {
            let response: Value = self.servers[0].call(put_request("/v1/jobs", job)).await?;
            if response["EvalID"].as_str().is_some_and(|id| !id.is_empty()) {
                Ok(())
            } else {
                Err(response.to_string())
            }
        })
        .await;
    }
    /// A job whose tasks record their start and then run `script`.
    pub fn job(&self, name: &str, job_type: &str, count: usize, script: &str) -> Value {
        job(&self.lab.id(), name, job_type, count, script)
    }
    /// Waits until exactly `count` allocations of a service run, according to every server and to the process table.
    pub async fn wait_for_running(&self, name: &str, count: usize) {
        let lab_id = self.lab.id();
        for server in self.running_servers() {
            wait_until(&format!("{count} allocations of {name} are running"), || async {
                let stubs = server.get(&format!("/v1/job/{name}/allocations")).await?;
                let stubs = stubs.as_array().into_iter().flatten();
                let reported = stubs.filter(|stub| stub["ClientStatus"] == "running" && stub["DesiredStatus"] == "run");
                let mut reported: Vec<(String, String)> =
                    reported.map(|stub| (json_string(&stub["ID"]), json_string(&stub["Name"]))).collect();
                reported.sort();
                let mut names: Vec<&String> = reported.iter().map(|(_, name)| name).collect();
                names.sort();
                names.dedup();
                let processes = running_allocations(&lab_id, name);
                if reported.len() == count && names.len() == count && processes == reported {
                    Ok(())
                } else {
                    Err(format!("{} reports {reported:?}; running: {processes:?}", server.name()))
                }
            })
            .await;
        }
    }
    /// The task starts recorded so far.
    pub fn task_start_log(&self) -> TaskStartLog {
        TaskStartLog::read(&self.lab.shared_dir())
    }
}

/// A PUT with a JSON body.
pub(super) fn put_request(path: &str, body: &Value) -> Request {
    Request::put(path).json(body).expect("JSON")
}

pub(super) fn json_string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// A raw_exec job; every task start appends a line to a file in the directory that all hosts share.
pub(super) fn job(lab_id: &str, name: &str, job_type: &str, count: usize, script: &str) -> Value {
    let line = format!("echo \"$NOMAD_ALLOC_ID $NOMAD_ALLOC_NAME $(hostname)\" >>/tmp/shared/starts; {script}");
    json!({ "Job": {
        "ID": name, "Name": name, "Type": job_type, "Datacenters": ["*"],
        "TaskGroups": [{
            "Name": "g", "Count": count,
            "Spreads": [{ "Attribute": "${node.unique.name}", "Weight": 50 }],
            "RestartPolicy": { "Attempts": 0, "Mode": "fail", "Interval": 60_000_000_000_u64, "Delay": 1_000_000_000 },
            "EphemeralDisk": { "SizeMB": 10 },
            "Tasks": [{
                "Name": "t", "Driver": "raw_exec", "Env": { "LAB": lab_id },
                "Config": { "command": "/bin/sh", "args": ["-c", line] },
                "Resources": { "CPU": 20, "MemoryMB": 16 },
                "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
            }],
        }],
    } })
}
