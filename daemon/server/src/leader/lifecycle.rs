//! Leadership changes: starts the leader's loops when this server is elected, and stops them when it steps down.
//!
//! A command set is a numbered version of the Raft commands. The leader enables a newer one once all servers support it
//! (`feature_gate`). The `outbox` loop commits the status of evaluations that ended without a worker.

use std::time::Duration;

use nomadd_model::SchedulerConfiguration;
use nomadd_runtime::{TaskKind, Tasks};
use nomadd_state::{AutopilotConfigurationSet, ClusterIdSet, Command, SchedulerConfigurationSet};

use super::{deployments, drain, enqueue, feature_gate, gauges, gc, heartbeats, outbox, periodic};
use crate::autopilot::AutopilotSettings;
use crate::config::default_scheduler_configuration;
use crate::error::EndpointResult;
use crate::keyring;
use crate::nodes::keepalive;
use crate::server::Server;
use crate::{acl, variables, volumes, worker};

/// How often evaluations whose plans were rejected as conflicts are checked for a retry. The `blocked` module holds the
/// backoff of each.
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Follows leadership changes until Raft shuts down.
pub(crate) async fn follow_leadership(server: Server) {
    let mut leadership = server.raft().leadership();
    loop {
        while !leadership.borrow_and_update().is_leader {
            if leadership.changed().await.is_err() {
                return;
            }
        }
        let leader_tasks = establish_leadership(&server).await;
        while leadership.borrow_and_update().is_leader {
            if leadership.changed().await.is_err() {
                break;
            }
        }
        tracing::info!("cluster leadership lost");
        revoke_leadership(&server, &leader_tasks).await;
    }
}

/// Stops the leader's loops and clears the leader-only state.
async fn revoke_leadership(server: &Server, leader_tasks: &Tasks) {
    leader_tasks.shutdown().await;
    server.eval_queue().clear();
    server.liveness().clear();
    // A gauge keeps its last value, so this server would keep reporting the queue lengths that it had as leader.
    gauges::update_gauges(server);
}

async fn establish_leadership(server: &Server) -> Tasks {
    let leader_tasks = server.new_leader_tasks();
    server.record_leader_seen();
    server.update_cluster_mode();
    while let Err(error) = initialize_cluster(server).await {
        if !server.is_leader_or_transferring() {
            return leader_tasks;
        }
        tracing::warn!(%error, "failed to initialize the cluster state; retrying");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    warn_of_ignored_defaults(server);
    let loops = LoopSpawner { server, leader_tasks: &leader_tasks };
    loops.start("evaluation-enqueuer", enqueue::watch);
    loops.start("broker-timers", run_timers);
    loops.start("evaluation-outbox", outbox::run);
    loops.start("heartbeat-expiry", heartbeats::watch);
    loops.start("down-node-evaluator", evaluate_down_nodes_once);
    if server.can_dial_peers() {
        loops.start("unconnected-node-watcher", keepalive::watch_unconnected);
    }
    loops.start("deployment-watcher", deployments::watch);
    loops.start("periodic-launcher", periodic::run);
    loops.start("node-drainer", drain::watch);
    loops.start("garbage-collector", gc::run_periodically);
    loops.start("plan-conflict-retry", unblock_conflicts);
    loops.start("command-set-upgrade", feature_gate::upgrade_command_set);
    loops.start("leader-gauges", gauges::emit);
    loops.start("root-key-rekey", keyring::rekey::run);
    loops.start("identity-signing-key", keyring::signing_key::run);
    if server.config().acl.enabled && acl::remote_authoritative_region(server).is_some() {
        loops.start("acl-replication", acl::replication::replication_loop);
    }
    loops.start("variable-lock-expiry", variables::locks::release_expired_locks);
    loops.start("volume-claim-reconciler", volumes::reconciler::run);
    leader_tasks.spawn(TaskKind::Worker, worker::run_leader_pool(server.clone(), leader_tasks.clone()));
    tracing::info!(schedulers = server.worker_config().count, "cluster leadership acquired");
    leader_tasks
}

/// Starts the leader's loops for one term.
struct LoopSpawner<'a> {
    server: &'a Server,
    leader_tasks: &'a Tasks,
}

impl LoopSpawner<'_> {
    /// Every leader loop begins by reading the state, so one that ends is restarted.
    fn start<F: Future<Output = ()> + Send + 'static>(&self, name: &'static str, run: fn(Server) -> F) {
        let server = self.server.clone();
        self.leader_tasks.spawn_restarting(TaskKind::LeaderLoop, name, move || run(server.clone()));
    }
}

/// Rebuilds everything derived from the state after a snapshot restore. The in-memory part is rebuilt even if the
/// following writes fail.
pub(crate) async fn rebuild_after_restore(server: &Server, keys: keyring::KeysBeforeRestore) -> EndpointResult<()> {
    // Do this first, or workers would commit plans for the old state into the new one.
    if server.is_leader_or_transferring() {
        enqueue::restore_queue(server);
        let (index, now) = (server.state().index(), server.monotonic_now());
        // Restored nodes get time to reconnect, as after a period without a leader.
        server.outage_tracker().end_outage(index, now);
        server.restore_liveness();
        server.notify_state_replaced();
    }
    keyring::reapply_saved_keys(server, keys).await?;
    initialize_cluster(server).await
}

/// Writes whatever a cluster still lacks: its ID, the scheduler and Autopilot configurations, and a root key.
async fn initialize_cluster(server: &Server) -> EndpointResult<()> {
    server.read_barrier().await?;
    let state = server.state();
    let now = server.runtime().clock.now();
    if state.cluster_id().is_none() {
        // Writes wait for the cluster ID, so the first one already finds the newest command set.
        feature_gate::try_upgrade_command_set(server).await;
        let id = nomadd_model::ObjectId::from_random(server.runtime().random.id()).to_string().into();
        server.raft().propose(Command::ClusterId(ClusterIdSet { id, create_time: now.0 })).await?;
    }
    if state.scheduler_configuration().create_index == 0 {
        let config = server.config().scheduler.clone();
        let command = SchedulerConfigurationSet { config, check_index: Some(0) };
        // If an operator has set it meanwhile, that value stays.
        let _ = server.commit(Command::SchedulerConfigurationSet(command)).await;
    }
    if state.autopilot_configuration().is_none() {
        let command = AutopilotConfigurationSet { config: server.config().autopilot.into(), check_index: Some(0) };
        let _ = server.commit(Command::AutopilotConfigurationSet(command)).await;
    }
    keyring::ensure_active_key(server).await
}

/// The scheduler and Autopilot blocks of the agent's configuration only initialize a new cluster. Warns if one of them
/// is set and differs from the cluster's.
fn warn_of_ignored_defaults(server: &Server) {
    let (config, state) = (server.config(), server.state());
    let stored = SchedulerConfiguration { create_index: 0, modify_index: 0, ..state.scheduler_configuration().clone() };
    if config.scheduler != default_scheduler_configuration() && config.scheduler != stored {
        tracing::warn!(
            "server.default_scheduler_config differs from the cluster's scheduler configuration and applies to a new cluster only; use 'nomadctl operator scheduler set-config'"
        );
    }
    if config.autopilot != AutopilotSettings::default() && config.autopilot != server.autopilot_settings() {
        tracing::warn!(
            "the autopilot block differs from the cluster's Autopilot configuration and applies to a new cluster only; use 'nomadctl operator autopilot set-config'"
        );
    }
}

/// This runs once per term. It then stays idle, because a loop that returns is restarted.
async fn evaluate_down_nodes_once(server: Server) {
    heartbeats::evaluate_down_nodes(server).await;
    std::future::pending().await
}

async fn run_timers(server: Server) {
    server.eval_queue().run_timers().await;
}

async fn unblock_conflicts(server: Server) {
    loop {
        tokio::time::sleep(CONFLICT_RETRY_INTERVAL).await;
        server.eval_queue().unblock_conflicts();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
    use nomadd_model::NodeId;
    use nomadd_raft::Bootstrap;

    use super::*;
    use crate::testing;

    /// Records the gauge of active heartbeat timers.
    #[derive(Default)]
    struct HeartbeatGauge(Arc<AtomicU64>);

    impl HeartbeatGauge {
        fn value(&self) -> f64 {
            f64::from_bits(self.0.load(Ordering::SeqCst))
        }
    }

    impl Recorder for HeartbeatGauge {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }
        fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
            match key.name() {
                "nomad.nomad.heartbeat.active" => Gauge::from_arc(Arc::clone(&self.0)),
                _ => Gauge::noop(),
            }
        }
        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    #[tokio::test]
    async fn leader_gauges_are_reset_when_leadership_is_lost() {
        let (_directory, server) = testing::open_server(|raft_config, _| raft_config.bootstrap = Bootstrap::Wait).await;
        let gauge = HeartbeatGauge::default();
        let _recorder = metrics::set_default_local_recorder(&gauge);
        server.record_heartbeat(NodeId([1; 16]));
        gauges::update_gauges(&server);
        assert_eq!(gauge.value(), 1.0);
        revoke_leadership(&server, &server.new_leader_tasks()).await;
        assert_eq!(gauge.value(), 0.0);
    }
}
