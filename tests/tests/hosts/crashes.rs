//! Kills one, several and all agents, and does a rolling restart, while jobs run under a write workload.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use std::time::Duration;

use nomadd_tests::lab::{BackgroundWriter, Lab, LabCluster, with_lab};
use nomadd_tests::wait_until;

use super::network::assert_nodes_stay_ready_for;

/// The number of tasks of the service.
const TASKS: usize = 10;
/// Longer than the grace period of a missing node.
const PAST_GRACE_PERIOD: Duration = Duration::from_secs(25);

/// Asserts that the desired tasks still run in the same processes, and that no acknowledged write is lost.
pub async fn assert_no_restarts_or_lost_writes(cluster: &LabCluster, writer: &BackgroundWriter, phase: &str) {
    assert_recovered(cluster, writer, phase, TASKS).await;
}

/// Like [`assert_no_restarts_or_lost_writes`], given the expected total number of starts of the service's tasks.
pub async fn assert_recovered(cluster: &LabCluster, writer: &BackgroundWriter, phase: &str, expected_starts: usize) {
    println!("== {phase}: checking");
    cluster.leader().await;
    cluster.wait_for_ready_nodes().await;
    writer.wait_for_acknowledged_writes().await;
    cluster.wait_for_voters(3).await;
    cluster.wait_for_members().await;
    cluster.wait_for_running("web", TASKS).await;
    wait_until("the tasks have recorded their start", || async {
        let recorded = cluster.task_start_log().count_for("web");
        if recorded >= expected_starts { Ok(()) } else { Err(recorded) }
    })
    .await;
    cluster.task_start_log().assert_no_duplicates();
    assert_eq!(
        cluster.task_start_log().count_for("web"),
        expected_starts,
        "after {phase}: a task was replaced: {:?}",
        cluster.task_start_log()
    );
    writer.verify(cluster).await;
    println!("== {phase}: {} acknowledged, {} not", writer.acknowledged_count(), writer.failures().len());
}

#[test]
fn agent_crashes_lose_no_writes_and_restart_no_tasks() {
    with_lab(agent_crashes);
}

async fn agent_crashes(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 5, |_| ()).await;
    cluster.run_service("web", TASKS).await;
    let writer = BackgroundWriter::start(&cluster);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "start-up").await;

    let leader = cluster.leader().await;
    LabCluster::kill_agent(&cluster.servers[leader]);
    writer.wait_for_acknowledged_writes().await;
    LabCluster::start_agent(&cluster.servers[leader]);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a leader crash").await;

    let follower = (cluster.leader().await + 1) % 3;
    LabCluster::kill_agent(&cluster.servers[follower]);
    writer.wait_for_acknowledged_writes().await;
    LabCluster::start_agent(&cluster.servers[follower]);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a follower crash").await;

    for host in cluster.hosts() {
        LabCluster::kill_agent(host);
    }
    for host in cluster.hosts() {
        LabCluster::start_agent(host);
    }
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a crash of all agents").await;
    cluster.wait_for_voters(3).await;

    cluster.hosts().for_each(LabCluster::kill_agent);
    cluster.servers.iter().for_each(LabCluster::start_agent);
    cluster.leader().await;
    assert_nodes_stay_ready_for(&cluster, PAST_GRACE_PERIOD).await;
    cluster.clients.iter().for_each(LabCluster::start_agent);
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a start of the servers long before the clients").await;

    for host in cluster.hosts() {
        LabCluster::stop_agent(host).await;
        LabCluster::start_agent(host);
        wait_until("the agent responds again", || host.get("/v1/agent/self")).await;
        cluster.leader().await;
        cluster.wait_for_ready_nodes().await;
    }
    assert_no_restarts_or_lost_writes(&cluster, &writer, "a rolling restart").await;
    cluster.wait_for_voters(3).await;

    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// A full disk on a follower has no effect; on the leader, writes are rejected or go to a new leader.
#[test]
fn full_disk_rejects_writes_and_loses_none() {
    with_lab(full_disk);
}

async fn full_disk(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 1, |server| server.mount_tmpfs("/tmp/data", 300)).await;
    cluster.run_service("web", 2).await;
    let writer = BackgroundWriter::start(&cluster);
    for role in ["follower", "leader"] {
        println!("== the disk of a {role} is full");
        let leader = cluster.leader().await;
        let full_server = &cluster.servers[if role == "leader" { leader } else { (leader + 1) % 3 }];
        full_server.fill_disk("/tmp/data");
        // It still serves reads.
        wait_until("the server with the full disk serves a read", || full_server.get("/v1/namespaces?stale")).await;
        if role == "follower" {
            writer.wait_for_acknowledged_writes().await;
        } else {
            let failures_before = writer.failures().len();
            let acknowledged_before = writer.acknowledged_count();
            wait_until("writes are rejected with a reason, or another server is leader", || async {
                let new_failures = writer.failures().split_off(failures_before);
                let reported = new_failures.iter().any(|failure| failure.contains("disk") || failure.contains("space"));
                if reported
                    || (cluster.leader().await != leader && writer.acknowledged_count() > acknowledged_before + 3)
                {
                    Ok(())
                } else {
                    Err(new_failures)
                }
            })
            .await;
            wait_until("the server with the full disk serves a read", || full_server.get("/v1/namespaces?stale")).await;
        }
        assert_eq!(full_server.sh("pgrep -c -x nomadd").trim(), "1", "the agent exited: {}", full_server.log("agent"));
        full_server.free_filled_disk("/tmp/data");
        writer.wait_for_acknowledged_writes().await;
        cluster.leader().await;
        cluster.wait_for_ready_nodes().await;
        cluster.wait_for_running("web", 2).await;
        cluster.task_start_log().assert_no_duplicates();
        writer.verify(&cluster).await;
    }
    // The full disk left no damage: all servers restart.
    for server in &cluster.servers {
        LabCluster::kill_agent(server);
    }
    for server in &cluster.servers {
        LabCluster::start_agent(server);
    }
    cluster.leader().await;
    writer.wait_for_acknowledged_writes().await;
    let (count, failures) = writer.finish(&cluster).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}
