//! Marks unresponsive nodes `down`, or `disconnected` if their allocations have a `lost_after`.
//!
//! This is the leader's loop around `liveness`. It probes suspect nodes (those that a server reported as unresponsive),
//! expires heartbeats, and commits status changes within the rate limit. A dead node is one that has been judged
//! unresponsive, but whose new status is not committed yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{Duration, Node, NodeEvent, NodeId, NodeStatus, Time};
use nomadd_raft::PeerHealth;
use nomadd_rpc::NodeUnresponsiveRequest;
use nomadd_runtime::TaskKind;
use nomadd_state::{Command, NodeStatusSet, State};

use crate::evaluation;
use crate::liveness::{self, HEARTBEAT_MISSED, PeerContact, unresponsive_status};
use crate::nodes::{self, keepalive, probe, registration};
use crate::peers::CONTACT_TIMEOUT;
use crate::server::Server;

/// The longest sleep of the loop.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// The longest sleep while there are suspect nodes.
const SUSPECT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Oversleeping by more than this means that this process was stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// The maximum number of nodes that are probed at a time.
const MAX_CONCURRENT_PROBES: usize = 128;
/// A server that stays out of contact for this long is considered lost.
const LOST_SERVER_DELAY: Duration = Duration::from_millis(500);
/// How often the nodes on the host of a lost server are reported as suspect.
const LOST_SERVER_INTERVAL: Duration = Duration::from_secs(5);

/// Detects unresponsive nodes. Never returns.
pub(super) async fn watch(server: Server) {
    server.restore_liveness();
    let mut lost_servers = LostServers::default();
    loop {
        let now = server.monotonic_now();
        let contact = lost_servers.check(&server, now);
        for id in step(&server, contact, now) {
            if let Err(error) = mark_unresponsive(&server, id).await {
                tracing::warn!(node = %id, %error, "failed to update the status of an unresponsive node; retrying");
                server.liveness().extend_deadline(id, server.config().heartbeats.grace, server.monotonic_now());
            }
        }
        sleep_until_next_deadline(&server).await;
    }
}

/// Evaluates the jobs that still have allocations on down nodes. The previous leader may have failed between marking a
/// node down and evaluating the allocations that were placed there meanwhile.
pub(super) async fn evaluate_down_nodes(server: Server) {
    loop {
        let evaluations = evaluation::new_for_down_nodes(&server.state(), &server.runtime().random);
        if evaluations.is_empty() {
            return;
        }
        let Err(error) = server.evaluation_write_queue().write(evaluations).await else { return };
        tracing::warn!(%error, "failed to create evaluations for allocations on down nodes; retrying");
        tokio::time::sleep(MAX_SLEEP.to_std()).await;
    }
}

/// Sleeps until the next deadline. If this process was stalled, all deadlines are extended by that time.
async fn sleep_until_next_deadline(server: &Server) {
    let started = server.monotonic_now();
    let sleep_time = {
        let mut liveness = server.liveness();
        let max_sleep = if liveness.suspects().is_empty() { MAX_SLEEP } else { SUSPECT_POLL_INTERVAL };
        liveness.next_deadline().map_or(max_sleep, |due| due.since(started)).clamp(Duration::from_millis(1), max_sleep)
    };
    let _timeout_or_wakeup = tokio::time::timeout(sleep_time.to_std(), server.liveness_wake().notified()).await;
    let overslept = Duration(server.monotonic_now().since(started).0.saturating_sub(sleep_time.0));
    if overslept > STALL_THRESHOLD {
        tracing::warn!(by = %overslept, "this server was stalled; extending heartbeat deadlines by the same time");
        server.liveness().postpone_deadlines(overslept);
    }
}

/// Starts the probes that are due, and returns the nodes to mark down.
fn step(server: &Server, contact: PeerContact, now: Time) -> Vec<NodeId> {
    let state = server.state();
    let heartbeats = &server.config().heartbeats;
    let mut liveness = server.liveness();
    for id in liveness.take_expired(now) {
        liveness.suspects().mark_dead(id, now);
    }
    let suspects = liveness.suspects();
    if suspects.is_empty() {
        return Vec::new();
    }
    let due_probes = suspects.start_due_probes(MAX_CONCURRENT_PROBES, now);
    // Down nodes stay in the state for a day, so only those that went down recently are counted.
    let recent_cutoff = server.now().unix_nanos() / 1_000_000_000 - 60;
    let is_counted = |node: &&Arc<Node>| node.status != NodeStatus::Down || node.status_updated_at >= recent_cutoff;
    let cluster_size = state.nodes().filter(is_counted).count();
    let dead = suspects.take_dead(cluster_size, contact, heartbeats.grace, now);
    // The status changes are committed one at a time. A node that sends a heartbeat from now on is skipped.
    dead.iter().for_each(|id| liveness.forget(*id));
    drop(liveness);
    for id in due_probes {
        let task_server = server.clone();
        server.leader_tasks().spawn(TaskKind::LeaderLoop, async move {
            let server = task_server;
            let probe_result = probe::probe_node(&server, id).await;
            let (state, now) = (server.state(), server.now());
            let heartbeats = &server.config().heartbeats;
            let grace_period =
                state.node(id).map_or(heartbeats.grace, |node| liveness::grace_period(node, heartbeats, now));
            tracing::debug!(node = %id, ?probe_result, "probed a suspect node");
            server.liveness().suspects().record_probe(id, probe_result, grace_period, server.monotonic_now());
            server.liveness_wake().notify_one();
        });
    }
    dead
}

/// The servers that the leader has no contact with. A node on such a server's host is connected only to that server, so
/// no other server would report it.
#[derive(Debug, Default)]
struct LostServers {
    /// For each host: since when it has been lost, and when its nodes were last reported.
    hosts: BTreeMap<String, (Time, Option<Time>)>,
}

impl LostServers {
    /// Counts the servers that the leader has contact with, and marks nodes on the hosts of the others as suspect. For
    /// a while after a period without a leader, nodes that have not reconnected (up to `outage_grace_index`) are
    /// skipped.
    fn check(&mut self, server: &Server, now: Time) -> PeerContact {
        let local_id = server.raft().id();
        let health = server.raft().peer_health();
        let other_voters: Vec<_> = health.into_iter().filter(|peer| peer.id != local_id && peer.voter).collect();
        record_last_contact(&other_voters);
        let missing =
            other_voters.iter().filter(|peer| peer.last_contact.is_none_or(|elapsed| elapsed >= CONTACT_TIMEOUT));
        let missing: Vec<String> = missing.map(|peer| host(&peer.server.address).to_owned()).collect();
        let contact = PeerContact { other_voters: other_voters.len(), in_contact: other_voters.len() - missing.len() };
        self.hosts.retain(|host, _| missing.contains(host));
        for host in missing {
            self.hosts.entry(host).or_insert((now, None));
        }
        for (lost_host, (since, last_reported)) in &mut self.hosts {
            // A new leader has no contact with any server at first.
            let due = last_reported
                .map_or_else(|| since.plus(LOST_SERVER_DELAY), |reported_at| reported_at.plus(LOST_SERVER_INTERVAL));
            if due > now {
                continue;
            }
            *last_reported = Some(now);
            let grace_index = server.outage_grace_index();
            let is_on_lost_host =
                |node: &&Arc<Node>| host(&node.http_addr) == lost_host && node.modify_index > grace_index;
            for node in server.state().nodes().filter(is_on_lost_host) {
                let closed = false;
                let request = NodeUnresponsiveRequest { node_id: node.id, last_contact: *since, closed };
                keepalive::mark_suspect(server, &request);
            }
        }
        contact
    }
}

/// Records the time since the last contact with each other voter.
fn record_last_contact(other_voters: &[PeerHealth]) {
    for elapsed in other_voters.iter().filter_map(|peer| peer.last_contact) {
        metrics::histogram!("nomad.raft.leader.lastContact").record(elapsed.as_secs_f64() * 1e3);
    }
}

/// The host of `HOST:PORT`.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

async fn mark_unresponsive(server: &Server, id: NodeId) -> crate::error::EndpointResult<()> {
    if server.liveness().has_deadline(id) {
        return Ok(());
    }
    let state = server.state();
    let Some(node) = state.node(id).filter(|node| node.status != NodeStatus::Down) else {
        server.liveness().forget(id);
        return Ok(());
    };
    let started = std::time::Instant::now();
    let result = commit_unresponsive_status(server, &state, node).await;
    metrics::histogram!("nomad.nomad.heartbeat.invalidate").record(started.elapsed().as_secs_f64() * 1e3);
    result
}

/// Commits the new status of an unresponsive node.
async fn commit_unresponsive_status(server: &Server, state: &State, node: &Node) -> crate::error::EndpointResult<()> {
    let (id, now) = (node.id, server.now());
    let status = unresponsive_status(state, id, now);
    let grace = server.config().heartbeats.grace;
    if status == node.status {
        // Still disconnected: check again later, when the `lost_after` of its allocations may have expired.
        server.liveness().extend_deadline(id, grace, server.monotonic_now());
        return Ok(());
    }
    let details = BTreeMap::new();
    let event = NodeEvent {
        message: HEARTBEAT_MISSED.into(),
        subsystem: "Cluster".into(),
        timestamp: now,
        details,
        create_index: 0,
    };
    let build_command = |evaluations| {
        let (description, event) = ("heartbeat missed".into(), Some(event));
        Command::NodeStatus(NodeStatusSet { id, status, description, event, evaluations })
    };
    nodes::commit_node_change(server, Some(node), build_command).await?;
    tracing::warn!(node = %id, name = %node.name, "node missed its heartbeats and is marked {status}");
    if server.liveness().has_deadline(id) {
        // A heartbeat arrived during the commit, and the next one may be minutes away.
        registration::heartbeat(server, id, NodeStatus::Ready).await?;
    } else if status == NodeStatus::Disconnected {
        // Delayed evaluations handle the allocations' deadlines. The node itself is checked again later.
        server.liveness().extend_deadline(id, grace, server.monotonic_now());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use nomadd_raft::ServerId;
    use nomadd_state::NodeRegister;

    use super::*;
    use crate::testing;

    /// All recorded timings by name, in milliseconds.
    #[derive(Clone, Default)]
    struct Timings(Arc<Mutex<Vec<(String, f64)>>>);

    struct Timer(Timings, String);

    impl HistogramFn for Timer {
        fn record(&self, value: f64) {
            self.0.0.lock().unwrap().push((self.1.clone(), value));
        }
    }

    impl Recorder for Timings {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }
        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }
        fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::from_arc(Arc::new(Timer(self.clone(), key.name().to_owned())))
        }
    }

    #[test]
    fn last_contact_is_recorded_for_each_voter_that_has_one() {
        let peer = |last_contact| PeerHealth {
            id: ServerId(NodeId([2; 16])),
            server: nomadd_raft::Server::default(),
            voter: true,
            leader: false,
            last_contact,
            match_index: 0,
            lag: 0,
        };
        let timings = Timings::default();
        let peers = [peer(Some(std::time::Duration::from_millis(250))), peer(None)];
        metrics::with_local_recorder(&timings, || record_last_contact(&peers));
        assert_eq!(*timings.0.lock().unwrap(), [("nomad.raft.leader.lastContact".to_owned(), 250.0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_to_mark_a_node_down_is_recorded() {
        let timings = Timings::default();
        let _recorder = metrics::set_default_local_recorder(&timings);
        let (_directory, server) = testing::open_server(|_, _| ()).await;
        // A new leader sets a failover deadline for every existing node.
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let id = NodeId([1; 16]);
        let node = Arc::new(Node { id, ..Node::default() });
        server.commit(Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() })).await.unwrap();
        mark_unresponsive(&server, id).await.unwrap();
        assert_eq!(server.state().node(id).unwrap().status, NodeStatus::Down);
        assert!(timings.0.lock().unwrap().iter().any(|(name, _)| name == "nomad.nomad.heartbeat.invalidate"));
    }
}
