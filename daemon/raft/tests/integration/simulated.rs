//! Deterministic tests on one thread in virtual time: the same seed gives the same history, including elections.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_raft::{Config, Durability, Raft};
use nomadd_runtime::Runtime;

use crate::cluster::Cluster;
use crate::support::{has_namespace, upsert, upsert_with_description, wait_until};

/// A single-threaded runtime whose time advances only when all tasks are idle.
fn virtual_time() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

/// A bootstrapped cluster of three servers.
async fn three_servers(seed: u64) -> Cluster {
    let mut cluster = Cluster::waiting(0, |_| {}).await;
    cluster.simulated = Some(seed);
    for name in ["s0", "s1", "s2"] {
        cluster.add(name).await;
    }
    cluster.nodes[0].raft().bootstrap(cluster.list()).await.unwrap();
    cluster
}

/// Runs three servers on a lossy network and returns the history.
fn history(seed: u64) -> Vec<String> {
    virtual_time().block_on(async {
        let started = tokio::time::Instant::now();
        let mut events = Vec::new();
        let cluster = three_servers(seed).await;
        for round in 0..6 {
            let leader = cluster.settle().await;
            let raft = cluster.nodes[leader].raft();
            let committed = raft.propose(upsert(&format!("n{round}"))).await.unwrap();
            let term = raft.leadership().borrow().term;
            let at = started.elapsed().as_millis();
            events.push(format!("{at} ms: s{leader} leads term {term}, wrote index {}", committed.index));
            cluster.partition(&[leader]);
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.links.heal();
        }
        let leader = cluster.settle().await;
        cluster.nodes[leader].raft().propose(upsert("last")).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        for node in &cluster.nodes {
            assert!(
                has_namespace(node.raft(), "last")
                    && (0..6).all(|round| has_namespace(node.raft(), &format!("n{round}")))
            );
            events.push(format!("{} applied {}", node.server.name, node.raft().applied_index()));
        }
        events
    })
}

#[test]
fn the_same_seed_gives_the_same_history_and_another_seed_another() {
    let first = history(1);
    assert_eq!(first, history(1));
    assert!(first.len() == 9 && (2..6).any(|seed| history(seed) != first), "{first:#?}");
}

#[test]
fn partitioned_server_does_not_disrupt_the_cluster_on_return() {
    virtual_time().block_on(async {
        let cluster = three_servers(1).await;
        let leader = cluster.settle().await;
        let term = cluster.nodes[leader].raft().leadership().borrow().term;
        cluster.partition(&[(leader + 1) % 3]);
        for number in 0..10 {
            cluster.write(&format!("n{number}")).await;
        }
        // Time for many elections.
        tokio::time::sleep(Duration::from_secs(20)).await;
        cluster.links.heal();
        cluster.wait_applied_everywhere("n9").await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        for node in &cluster.nodes {
            let now = node.raft().leadership().borrow().clone();
            assert_eq!((now.term, now.leader), (term, Some(cluster.nodes[leader].raft().id())), "no election happened");
        }
    });
}

#[test]
fn a_server_that_is_back_at_once_at_another_address_is_not_taken_for_its_own_copy() {
    virtual_time().block_on(async {
        let mut cluster = three_servers(9).await;
        let moved = (cluster.settle().await + 1) % 3;
        cluster.stop(moved).await;
        cluster.nodes[moved].server.address = "s9:4647".into();
        cluster.start(moved).await;
        // The leader still uses its old address, so it keeps requesting votes.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.nodes[moved].raft().refused(), None);
        let (id, server) = cluster.list()[moved].clone();
        let leader = cluster.settle().await;
        cluster.nodes[leader].raft().update_address(id, server).await.unwrap();
        cluster.write("there").await;
        cluster.wait_applied_everywhere("there").await;
    });
}

/// Checks every leadership change of a server while it runs.
async fn check_leadership_changes(raft: &Raft) {
    let mut leadership = raft.leadership();
    while leadership.changed().await.is_ok() {
        let now = leadership.borrow_and_update().clone();
        let applied = raft.stats().last_log_term;
        assert!(!now.leading || applied >= now.term, "{now:?} with entries up to term {applied}");
    }
}

#[test]
fn reported_leader_has_applied_an_entry_of_its_term() {
    virtual_time().block_on(async {
        let cluster = three_servers(2).await;
        let elections = async {
            for _ in 0..6 {
                cluster.partition(&[cluster.settle().await]);
                tokio::time::sleep(Duration::from_secs(2)).await;
                cluster.links.heal();
            }
        };
        let [first, second, third] = [0, 1, 2].map(|at| check_leadership_changes(cluster.nodes[at].raft()));
        tokio::select! {
            () = elections => {}
            _ = async { tokio::join!(first, second, third) } => panic!("a server stopped"),
        }
    });
}

#[test]
fn a_single_server_runs_inline_and_keeps_everything() {
    let directory = crate::support::TempDirectory::new();
    virtual_time().block_on(async {
        let config = || {
            let server = nomadd_raft::Server { name: "one.global".into(), address: "one:4647".into() };
            let mut config = Config::new(directory.0.clone(), server, Durability::Sync, Runtime::simulated(3));
            config.limits.free = 0;
            config
        };
        let (raft, _) = Raft::open(config()).await.unwrap();
        for number in 0..50 {
            raft.propose(upsert(&format!("n{number}"))).await.unwrap();
        }
        raft.snapshot_now().await.unwrap();
        let saved = Arc::new(directory.0.join("saved"));
        raft.snapshot_save(std::fs::File::create(&*saved).unwrap()).await.unwrap();
        raft.snapshot_restore(std::fs::File::open(&*saved).unwrap()).await.unwrap();
        raft.propose(upsert("after")).await.unwrap();
        raft.shutdown().await;
        let (raft, _) = Raft::open(config()).await.unwrap();
        assert!(has_namespace(&raft, "after") && (0..50).all(|number| has_namespace(&raft, &format!("n{number}"))));
    });
}

/// Three servers, with a follower that catches up while its disk fails. It still applies the entries, because a quorum
/// has them.
async fn applied_and_not_written(seed: u64) -> (Cluster, usize) {
    let cluster = three_servers(seed).await;
    let away = (cluster.settle().await + 1) % 3;
    cluster.write("before").await;
    cluster.wait_applied_everywhere("before").await;
    cluster.partition(&[away]);
    for number in 0..20 {
        cluster.write(&format!("n{number}")).await;
    }
    cluster.nodes[away].faults.fail_write.store(true, Ordering::SeqCst);
    cluster.links.heal();
    wait_until("the follower applies entries that it could not persist", || has_namespace(cluster.nodes[away].raft(), "n19"))
        .await;
    wait_until("the follower detects the disk failure", || {
        let refused = cluster.nodes[away].raft().stats().role == nomadd_raft::Role::Stopped;
        refused && cluster.nodes[away].raft().stats().restarts == 0
    })
    .await;
    (cluster, away)
}

#[test]
fn a_follower_that_applied_more_than_its_failed_disk_took_goes_on_in_the_running_process() {
    for seed in 1..6 {
        virtual_time().block_on(async {
            let (mut cluster, away) = applied_and_not_written(seed).await;
            let (faults, directory) =
                (Arc::clone(&cluster.nodes[away].faults), Arc::clone(&cluster.nodes[away].directory));
            // The log can be opened again, but a snapshot cannot be written yet.
            let (snapshots, aside) = (directory.0.join("snapshots"), directory.0.join("aside"));
            std::fs::rename(&snapshots, &aside).unwrap();
            faults.fail_write.store(false, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert_eq!(cluster.nodes[away].raft().stats().restarts, 0);
            let error = cluster.nodes[away].raft().propose(upsert("refused")).await.unwrap_err().to_string();
            assert!(error.contains("cannot write a snapshot of the applied entries"), "{error}");
            std::fs::rename(&aside, &snapshots).unwrap();
            cluster.write("after").await;
            cluster.wait_applied_everywhere("after").await;
            let stats = cluster.nodes[away].raft().stats();
            assert!(stats.restarts == 1 && stats.last_snapshot_index > 20, "{stats:?}");
            assert_eq!(cluster.nodes[away].raft().refused(), None);
            assert_eq!(directory.count("snapshots"), 1, "the log does not connect to older snapshots");
            // Everything is on its disk, so the cluster can lose another server.
            let other = (away + 1) % 3;
            cluster.kill(other);
            cluster.kill(away);
            cluster.revive(away).await;
            cluster.write("last").await;
            cluster.wait_applied_everywhere("last").await;
            assert!((0..20).all(|number| has_namespace(cluster.nodes[away].raft(), &format!("n{number}"))));
            assert_eq!(cluster.nodes[away].raft().refused(), None);
        });
    }
}

#[test]
fn restart_during_a_disk_failure_recovers_from_disk() {
    virtual_time().block_on(async {
        let (mut cluster, away) = applied_and_not_written(7).await;
        cluster.kill(away);
        cluster.nodes[away].faults.fail_write.store(false, Ordering::SeqCst);
        cluster.revive(away).await;
        // It lost nothing that it had synced, so it remains a member.
        assert_eq!(cluster.nodes[away].raft().refused(), None);
        cluster.write("after").await;
        cluster.wait_applied_everywhere("after").await;
        assert!(has_namespace(cluster.nodes[away].raft(), "before"));
        assert!((0..20).all(|number| has_namespace(cluster.nodes[away].raft(), &format!("n{number}"))));
    });
}

#[test]
fn follower_that_lost_synced_entries_stays_out_with_an_error() {
    virtual_time().block_on(async {
        let cluster = three_servers(8).await;
        let follower = (cluster.settle().await + 1) % 3;
        cluster.write("first").await;
        cluster.wait_applied_everywhere("first").await;
        let log = cluster.nodes[follower].directory.newest("log");
        let earlier = std::fs::read(&log).unwrap();
        for number in 0..20 {
            cluster.write(&format!("n{number}")).await;
        }
        cluster.wait_applied_everywhere("n19").await;
        let faults = Arc::clone(&cluster.nodes[follower].faults);
        faults.fail_write.store(true, Ordering::SeqCst);
        cluster.write("missed").await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        std::fs::write(&log, earlier).unwrap();
        faults.fail_write.store(false, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(30)).await;
        let raft = cluster.nodes[follower].raft();
        let error = raft.propose(upsert("refused")).await.unwrap_err().to_string();
        assert!(error.contains("was acknowledged") && error.contains("lost synced data"), "{error}");
        assert!(raft.stats().restarts == 0 && has_namespace(raft, "n19"), "reads continue");
        cluster.write("without it").await;
    });
}

#[test]
fn idle_server_snapshots_before_the_interval() {
    virtual_time().block_on(async {
        let mut cluster = Cluster::waiting(0, |config| config.limits.snapshot_threshold = 20).await;
        cluster.simulated = Some(1);
        cluster.add("s0").await;
        let raft = cluster.nodes[0].raft();
        raft.bootstrap(cluster.list()).await.unwrap();
        cluster.settle().await;
        for number in 0..30 {
            cluster.write(&format!("n{number}")).await;
        }
        assert_eq!(raft.stats().last_snapshot_index, 0);
        tokio::time::sleep(Duration::from_secs(11)).await;
        assert!(raft.stats().last_snapshot_index >= 30, "{:?}", raft.stats());
    });
}

#[test]
fn idle_server_snapshots_large_entries_even_from_a_previous_run() {
    virtual_time().block_on(async {
        let mut cluster = Cluster::waiting(0, |config| {
            config.limits.snapshot_threshold = u64::MAX;
            config.limits.snapshot_bytes = 20_000;
        })
        .await;
        cluster.simulated = Some(1);
        cluster.add("s0").await;
        cluster.nodes[0].raft().bootstrap(cluster.list()).await.unwrap();
        cluster.settle().await;
        let large: String = (0..3000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        cluster.nodes[0].raft().propose(upsert_with_description("first", &large)).await.unwrap();
        // By size alone, the next snapshot comes after eight times as many bytes.
        cluster.nodes[0].raft().snapshot_now().await.unwrap();
        for name in ["second", "third"] {
            let written = cluster.nodes[0].raft().propose(upsert_with_description(name, &large)).await.unwrap().index;
            if name == "third" {
                cluster.stop(0).await;
                cluster.start(0).await;
            }
            tokio::time::sleep(Duration::from_secs(11)).await;
            let stats = cluster.nodes[0].raft().stats();
            assert!(stats.last_snapshot_index >= written, "{name}: {stats:?}");
        }
    });
}
