//! Implements the API's [`AgentHandle`] trait: the agent's description, members (servers), hosts (all agents of the
//! region) and metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_client::Client;
use nomadd_client::servers::ServerList;
use nomadd_config::Config;
use nomadd_gossip::Status;
use nomadd_http::{AgentHandle, Gauge};
use nomadd_model::{AgentMember, AgentSelf, Host, MetricsSummary, Time};
use nomadd_raft::{Configuration, Member};
use nomadd_runtime::Runtime;
use nomadd_server::Server;

use crate::component_config;
use crate::hosts::Hosts;
use crate::join;
use crate::metrics_recorder::MetricsRecorder;

/// The agent's implementation of [`AgentHandle`].
pub struct AgentControl {
    pub config: Config,
    pub name: String,
    pub server: Option<Server>,
    /// The server list of a client-only agent.
    pub server_list: Option<ServerList>,
    /// Whether gossip is encrypted.
    pub gossip_encrypted: bool,
    pub client: Option<Client>,
    pub hosts: Hosts,
    pub recorder: MetricsRecorder,
    pub start_time: Time,
    pub runtime: Runtime,
}

impl AgentControl {
    /// This agent's member entry, synthesized if gossip has none.
    fn local_member(&self) -> AgentMember {
        let Some(server) = &self.server else { return AgentMember::default() };
        let full_name = format!("{}.{}", self.name, self.config.region);
        let member = nomadd_server::members::list(server).into_iter().flatten().find(|member| member.name == full_name);
        member.unwrap_or_else(|| {
            let tags = component_config::gossip_tags(&self.config, &server.raft().id().to_string());
            let host = self.config.advertise_rpc.rsplit_once(':').map_or("", |(host, _)| host);
            AgentMember {
                name: full_name,
                addr: host.to_owned(),
                port: u64::from(self.config.ports.serf),
                tags: tags.into_iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
                status: "alive".to_owned(),
                protocol_min: 1,
                protocol_max: 5,
                protocol_cur: 2,
                delegate_min: 2,
                delegate_max: 5,
                delegate_cur: 4,
            }
        })
    }

    fn stats(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let to_map =
            |fields: Vec<(&str, String)>| fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let mut stats = BTreeMap::from([("runtime".to_owned(), self.runtime_stats())]);
        if let Some(server) = &self.server {
            let raft = server.raft().stats();
            let regions = server.cluster().map_or(1, |cluster| cluster.regions().len());
            let nomad = to_map(vec![
                ("server", "true".into()),
                ("leader", raft.role.to_string().eq("Leader").to_string()),
                ("leader_addr", nomadd_server::status::leader(server)),
                ("bootstrap", (self.config.server.bootstrap_expect == 1).to_string()),
                ("known_regions", regions.to_string()),
            ]);
            stats.insert("nomad".to_owned(), nomad);
            let configuration = server.raft().configuration();
            let raft = to_map(vec![
                ("state", raft.role.to_string()),
                ("term", raft.term.to_string()),
                ("last_log_index", raft.last_log_index.to_string()),
                ("last_log_term", raft.last_log_term.to_string()),
                ("commit_index", raft.commit_index.to_string()),
                ("applied_index", raft.applied_index.to_string()),
                ("fsm_pending", raft.fsm_pending.to_string()),
                ("last_snapshot_index", raft.last_snapshot_index.to_string()),
                ("last_snapshot_term", raft.last_snapshot_term.to_string()),
                ("num_peers", raft.num_peers.to_string()),
                ("last_contact", format_last_contact(server.raft().last_contact())),
                ("latest_configuration", members(&configuration)),
                ("latest_configuration_index", configuration.index.to_string()),
                ("protocol_version", "3".into()),
                ("protocol_version_min", "3".into()),
                ("protocol_version_max", "3".into()),
            ]);
            stats.insert("raft".to_owned(), raft);
            // A development agent does not gossip, and is its own only member.
            let gossip = server.cluster().map(|cluster| cluster.gossip().stats()).unwrap_or_default();
            let count = |status| gossip.members.get(&status).copied().unwrap_or(0).to_string();
            let serf = to_map(vec![
                ("members", gossip.members.values().sum::<usize>().max(1).to_string()),
                ("failed", count(Status::Failed)),
                ("left", count(Status::Left)),
                ("packets_received", gossip.received.to_string()),
                ("packets_sent", gossip.sent.to_string()),
                ("packets_dropped", gossip.dropped.total().to_string()),
                ("encrypted", self.gossip_encrypted.to_string()),
            ]);
            stats.insert("serf".to_owned(), serf);
        }
        if let Some(client) = &self.client {
            let fields = to_map(vec![
                ("node_id", client.node_id().to_string()),
                ("known_servers", self.known_servers().join(",")),
                ("num_allocations", client.allocations().len().to_string()),
                ("last_heartbeat", self.runtime.clock.now().since(client.last_contact()).to_string()),
                ("heartbeat_ttl", client.heartbeat_ttl().to_string()),
            ]);
            stats.insert("client".to_owned(), fields);
        }
        stats
    }

    fn runtime_stats(&self) -> BTreeMap<String, String> {
        let async_task_count: usize = self.runtime.tasks.running_counts().values().sum();
        BTreeMap::from([
            ("arch".to_owned(), std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64")),
            ("kernel.name".to_owned(), "linux".to_owned()),
            ("version".to_owned(), crate::VERSION.to_owned()),
            ("tasks".to_owned(), async_task_count.to_string()),
            ("cpu_count".to_owned(), std::thread::available_parallelism().map_or(1, usize::from).to_string()),
        ])
    }
}

#[async_trait]
impl AgentHandle for AgentControl {
    fn agent_self(&self) -> AgentSelf {
        AgentSelf {
            config: crate::agent_self::configuration(&self.config, &self.name),
            member: self.local_member(),
            stats: self.stats(),
        }
    }
    fn started_at(&self) -> Time {
        self.start_time
    }
    fn members(&self) -> Vec<AgentMember> {
        let member = self.server.as_ref().and_then(nomadd_server::members::list);
        member.unwrap_or_else(|| vec![self.local_member()])
    }
    async fn hosts(&self) -> Vec<Host> {
        self.hosts.list().await
    }
    fn servers(&self) -> Vec<String> {
        self.known_servers()
    }
    async fn set_servers(&self, addresses: Vec<String>) -> Result<(), String> {
        let Some(servers) = &self.server_list else {
            return Err(
                "the server list cannot be changed, because this agent's client uses the server in the same process"
                    .to_owned(),
            );
        };
        let port = self.config.ports.rpc;
        let replaced = servers
            .replace_if_responding(addresses.iter().map(|address| join::with_port(address, port)).collect())
            .await;
        replaced.map_err(|error| format!("none of these servers responded, so the list is unchanged: {error}"))
    }
    fn prometheus_text(&self, sampled_gauges: &[Gauge]) -> String {
        self.update_gauges();
        self.recorder.prometheus(sampled_gauges)
    }
    fn metrics_summary(&self, sampled_gauges: &[Gauge]) -> MetricsSummary {
        self.update_gauges();
        self.recorder.summary(self.runtime.clock.now(), sampled_gauges)
    }
}

impl AgentControl {
    fn known_servers(&self) -> Vec<String> {
        match &self.server_list {
            Some(servers) => servers.addresses(),
            None => vec![self.config.advertise_rpc.clone()],
        }
    }

    /// Updates the gauges that are only sampled on request.
    fn update_gauges(&self) {
        if let Some(server) = &self.server {
            metrics::gauge!("nomad.raft.appliedIndex").set(server.state().index() as f64);
        }
    }
}

/// The time since the last contact with the leader, in Nomad's format. The leader itself reports 0.
fn format_last_contact(since: Duration) -> String {
    if since.is_zero() {
        "0".to_owned()
    } else if since == nomadd_raft::NEVER_CONTACTED {
        "never".to_owned()
    } else {
        format!("{since:?}")
    }
}

/// The servers of a Raft configuration, in Nomad's format.
fn members(configuration: &Configuration) -> String {
    let format_member = |member: &Member| {
        let suffrage = if member.voter { "Voter" } else { "Nonvoter" };
        format!("{{Suffrage:{suffrage} ID:{} Address:{}}}", member.id, member.server.address)
    };
    format!("[{}]", configuration.members.iter().map(format_member).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raft_configuration_and_last_contact_use_nomads_format() {
        let id: nomadd_model::NodeId = "d6af8ebe-143f-0b41-920a-da9cab82961b".parse().unwrap();
        let server = nomadd_raft::Server { name: "a.global".to_owned(), address: "127.0.0.1:14647".to_owned() };
        let member = Member { id: nomadd_raft::ServerId(id), server, voter: true, leader: true };
        let configuration = Configuration { index: 1, members: vec![member], is_joint: false };
        let expected = "[{Suffrage:Voter ID:d6af8ebe-143f-0b41-920a-da9cab82961b Address:127.0.0.1:14647}]";
        assert_eq!(members(&configuration), expected);
        assert_eq!(format_last_contact(Duration::ZERO), "0");
        assert_eq!(format_last_contact(Duration::from_micros(52_476)), "52.476ms");
        assert_eq!(format_last_contact(nomadd_raft::NEVER_CONTACTED), "never");
    }
}
