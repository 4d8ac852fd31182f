//! Kills one, several and all agents, and restarts them in turn, while jobs run under a write workload.

use std::time::Duration;

use nomadd_tests::lab::{Lab, LabCluster, Writer, on_hosts};
use nomadd_tests::until;

use super::network::assert_stable_for;

/// The number of tasks of the service.
const TASKS: usize = 10;
/// Longer than the grace period of a missing node.
const PAST_GRACE_PERIOD: Duration = Duration::from_secs(25);

/// Asserts that the desired tasks still run in the same processes, and that no acknowledged write is lost.
pub async fn assert_undisturbed(fleet: &LabCluster, writer: &Writer, what: &str) {
    assert_settled(fleet, writer, what, TASKS).await;
}

/// Like [`assert_undisturbed`], given the expected total number of starts of the service's tasks.
pub async fn assert_settled(fleet: &LabCluster, writer: &Writer, what: &str, starts: usize) {
    println!("== {what}: checking");
    fleet.leader().await;
    fleet.ready().await;
    writer.until_acknowledged().await;
    fleet.voters(3).await;
    fleet.members().await;
    fleet.runs("web", TASKS).await;
    until("the tasks have recorded their start", || async {
        let recorded = fleet.starts().count_for("web");
        if recorded >= starts { Ok(()) } else { Err(recorded) }
    })
    .await;
    fleet.starts().assert_no_duplicates();
    assert_eq!(fleet.starts().count_for("web"), starts, "after {what}: a task was replaced: {:?}", fleet.starts());
    writer.verify(fleet).await;
    println!("== {what}: {} acknowledged, {} not", writer.count(), writer.failures().len());
}

#[test]
fn nothing_is_lost_and_no_task_is_touched_while_agents_die() {
    on_hosts(deaths);
}

async fn deaths(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 5, |_| ()).await;
    fleet.service("web", TASKS).await;
    let writer = Writer::start(&fleet);
    assert_undisturbed(&fleet, &writer, "start-up").await;

    let leader = fleet.leader().await;
    LabCluster::kill(&fleet.servers[leader]);
    writer.until_acknowledged().await;
    LabCluster::start(&fleet.servers[leader]);
    assert_undisturbed(&fleet, &writer, "a leader crash").await;

    let follower = (fleet.leader().await + 1) % 3;
    LabCluster::kill(&fleet.servers[follower]);
    writer.until_acknowledged().await;
    LabCluster::start(&fleet.servers[follower]);
    assert_undisturbed(&fleet, &writer, "a follower crash").await;

    for host in fleet.all() {
        LabCluster::kill(host);
    }
    for host in fleet.all() {
        LabCluster::start(host);
    }
    assert_undisturbed(&fleet, &writer, "a crash of all agents").await;
    fleet.voters(3).await;

    fleet.all().for_each(LabCluster::kill);
    fleet.servers.iter().for_each(LabCluster::start);
    fleet.leader().await;
    assert_stable_for(&fleet, PAST_GRACE_PERIOD).await;
    fleet.clients.iter().for_each(LabCluster::start);
    assert_undisturbed(&fleet, &writer, "a start of the servers long before the clients").await;

    for host in fleet.all() {
        LabCluster::stop(host).await;
        LabCluster::start(host);
        until("the agent responds again", || host.get("/v1/agent/self")).await;
        fleet.leader().await;
        fleet.ready().await;
    }
    assert_undisturbed(&fleet, &writer, "a rolling restart").await;
    fleet.voters(3).await;

    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}

/// A full disk on a follower has no effect; on the leader, writes are rejected or go to a new leader.
#[test]
fn a_full_disk_refuses_writes_and_loses_nothing() {
    on_hosts(full_disk);
}

async fn full_disk(lab: Lab) {
    let fleet = LabCluster::form(lab, 3, 1, |server| server.disk("/tmp/data", 300)).await;
    fleet.service("web", 2).await;
    let writer = Writer::start(&fleet);
    for role in ["follower", "leader"] {
        println!("== the disk of a {role} is full");
        let leader = fleet.leader().await;
        let full = &fleet.servers[if role == "leader" { leader } else { (leader + 1) % 3 }];
        full.fill("/tmp/data");
        // It still serves reads.
        until("the server with the full disk serves a read", || full.get("/v1/namespaces?stale")).await;
        if role == "follower" {
            writer.until_acknowledged().await;
        } else {
            let failed = writer.failures().len();
            let acknowledged = writer.count();
            until("writes are rejected with a reason, or another server is leader", || async {
                let new = writer.failures().split_off(failed);
                let reported = new.iter().any(|failure| failure.contains("disk") || failure.contains("space"));
                if reported || (fleet.leader().await != leader && writer.count() > acknowledged + 3) {
                    Ok(())
                } else {
                    Err(new)
                }
            })
            .await;
            until("the server with the full disk serves a read", || full.get("/v1/namespaces?stale")).await;
        }
        assert_eq!(full.sh("pgrep -c -x nomadd").trim(), "1", "the agent exited: {}", full.log("agent"));
        full.remove_filler("/tmp/data");
        writer.until_acknowledged().await;
        fleet.leader().await;
        fleet.ready().await;
        fleet.runs("web", 2).await;
        fleet.starts().assert_no_duplicates();
        writer.verify(&fleet).await;
    }
    // The full disk left no damage: all servers restart.
    for server in &fleet.servers {
        LabCluster::kill(server);
    }
    for server in &fleet.servers {
        LabCluster::start(server);
    }
    fleet.leader().await;
    writer.until_acknowledged().await;
    let (count, failures) = writer.finish(&fleet).await;
    println!("{count} writes were acknowledged; these were not: {failures:#?}");
}
