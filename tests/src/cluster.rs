//! A cluster of real agents, each on its own loopback address.

use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};

use serde_json::Value;

use crate::agent::Agent;
use crate::wait::wait_until;

/// A counter, so that the tests of one process never reuse an address.
static NEXT_ADDRESS: AtomicU16 = AtomicU16::new(0);

/// A loopback address that no other test of this process uses.
pub fn unique_address() -> String {
    let number = NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}", 10 + std::process::id() % 200, number / 200, 1 + number % 200)
}

/// Server agents and client-only agents.
pub struct Cluster {
    /// The servers.
    pub servers: Vec<Agent>,
    /// The clients.
    pub clients: Vec<Agent>,
}

/// Additions to the agents' configurations.
#[derive(Clone, Debug, Default)]
pub struct ExtraConfig {
    /// Inserted into the `server` block.
    pub server_block: String,
    /// Prepended to each server's file.
    pub server_preamble: String,
    /// Prepended to each client's file.
    pub client_preamble: String,
}

/// Prepares a server with the given `bootstrap_expect`; `extra` goes into its `server` block.
pub fn prepare_server(name: &str, bootstrap_expect: usize, extra: &str) -> Agent {
    let host = unique_address();
    let text = format!(
        "name = \"{name}\"\nbind_addr = \"{host}\"\nserver {{\n  enabled = true\n  num_schedulers = 1\n  bootstrap_expect = {bootstrap_expect}\n{extra}}}\n"
    );
    Agent::prepare_at(&host, &[], &text)
}

/// Prepares a client named `name` that connects to the given servers.
pub fn prepare_client(name: &str, servers: &[Agent]) -> Agent {
    let host = unique_address();
    let addresses: Vec<String> = servers.iter().map(|server| format!("\"{}\"", server.rpc_address())).collect();
    let text = format!(
        "name = \"{name}\"\nbind_addr = \"{host}\"\nclient {{\n  enabled = true\n  network_interface = \"lo\"\n  servers = [{}]\n}}\nplugin \"raw_exec\" {{\n  config {{\n    enabled = true\n  }}\n}}\n",
        addresses.join(", ")
    );
    Agent::prepare_at(&host, &[], &text)
}

/// The `tls` block for a role, `server` or `client`, with the certificates that `nomadctl tls` created in a directory.
pub fn tls_config(directory: &Path, role: &str) -> String {
    let path = |name: &str| directory.join(name).display().to_string();
    format!(
        "tls {{\n  rpc = true\n  verify_server_hostname = true\n  ca_file = \"{}\"\n  cert_file = \"{}\"\n  key_file = \"{}\"\n}}\n",
        path("nomad-agent-ca.pem"),
        path(&format!("global-{role}-nomad.pem")),
        path(&format!("global-{role}-nomad-key.pem")),
    )
}

impl Cluster {
    /// Starts servers, joined by `retry_join`, and clients. Waits for a leader and for all nodes to be ready.
    pub async fn form(servers: usize, clients: usize) -> Self {
        Self::form_with(servers, clients, &ExtraConfig::default()).await
    }

    /// Like [`Self::form`], with extra configuration.
    pub async fn form_with(servers: usize, clients: usize, extra: &ExtraConfig) -> Self {
        let mut agents: Vec<Agent> =
            (1..=servers).map(|number| prepare_server(&format!("s{number}"), servers, &extra.server_block)).collect();
        let join_addresses: Vec<String> =
            agents.iter().map(|server| format!("\"{}\"", server.serf_address())).collect();
        for server in &mut agents {
            let file = server.path().join("agent.hcl");
            let text = std::fs::read_to_string(&file).expect("the configuration is readable");
            let block = format!(
                "  server_join {{\n    retry_join = [{}]\n    retry_interval = \"1s\"\n  }}\n}}\n",
                join_addresses.join(", ")
            );
            let text = text.trim_end().strip_suffix('}').expect("the server block is the last").to_owned() + &block;
            std::fs::write(&file, extra.server_preamble.clone() + &text).expect("the configuration is written");
            server.spawn();
        }
        let mut cluster = Self { servers: agents, clients: Vec::new() };
        cluster.leader().await;
        for number in 1..=clients {
            let mut client = prepare_client(&format!("c{number}"), &cluster.servers);
            let file = client.path().join("agent.hcl");
            let text = std::fs::read_to_string(&file).expect("the configuration is readable");
            std::fs::write(&file, extra.client_preamble.clone() + &text).expect("the configuration is written");
            client.restart().await;
            cluster.clients.push(client);
        }
        if let Some(client) = cluster.clients.first() {
            cluster.wait_for_ready_nodes(client, clients).await;
        }
        cluster
    }

    /// Waits until an agent reports `count` ready nodes.
    pub async fn wait_for_ready_nodes(&self, agent: &Agent, count: usize) {
        wait_until("all nodes are ready", || async {
            let nodes = try_get(agent, "/v1/nodes").await?;
            let ready = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == "ready").count();
            if ready == count { Ok(()) } else { Err(nodes.to_string()) }
        })
        .await;
    }

    /// Waits until all running servers agree on a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        wait_until("the servers agree on a leader", || async {
            let mut leaders = Vec::new();
            for server in self.servers.iter().filter(|server| server.is_running()) {
                let leader = try_get(server, "/v1/status/leader").await?;
                leaders.push(leader.as_str().unwrap_or_default().to_owned());
            }
            let first = leaders.first().cloned().unwrap_or_default();
            let index = self.servers.iter().position(|server| server.rpc_address() == first && server.is_running());
            match index {
                Some(index) if leaders.iter().all(|leader| *leader == first) => Ok(index),
                _ => Err(format!("{leaders:?}")),
            }
        })
        .await
    }
}

/// The JSON response to a GET, or the error.
pub async fn try_get(agent: &Agent, path: &str) -> Result<Value, String> {
    let response = agent.api().call::<Value>(nomadd_api::Request::get(path)).await;
    response.map(|response| response.value).map_err(|error| format!("{error:?} at {}", agent.address()))
}
