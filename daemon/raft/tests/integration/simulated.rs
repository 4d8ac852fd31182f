//! Deterministic Raft tests on one thread in virtual time: the same seed gives the same history, including elections.
//!
//! Each test write creates a namespace. `exclusion_reason` says why a server is barred from Raft, such as lost or
//! copied data. `stats().restarts` counts how often a running server reopened its Raft log after a disk failure.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_raft::{Config, Durability, Raft};
use nomadd_runtime::Runtime;

use crate::cluster::Cluster;
use crate::support::{has_namespace, upsert_namespace, upsert_namespace_with_description, wait_until};

/// A single-threaded runtime whose time advances only when all tasks are idle.
fn virtual_time_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

/// A bootstrapped cluster of three servers.
async fn three_servers(seed: u64) -> Cluster {
    let mut cluster = Cluster::without_bootstrap(0, |_| {}).await;
    cluster.simulation_seed = Some(seed);
    for name in ["s0", "s1", "s2"] {
        cluster.add(name).await;
    }
    cluster.nodes[0].raft().bootstrap(cluster.members()).await.unwrap();
    cluster
}

/// Runs three servers on a lossy network and returns the history.
fn history(seed: u64) -> Vec<String> {
    virtual_time_runtime().block_on(async {
        let started = tokio::time::Instant::now();
        let mut events = Vec::new();
        let cluster = three_servers(seed).await;
        for round in 0..6 {
            let leader = cluster.wait_for_stable_leader().await;
            let raft = cluster.nodes[leader].raft();
            let committed = raft.propose(upsert_namespace(&format!("n{round}"))).await.unwrap();
            let term = raft.leadership().borrow().term;
            let elapsed_ms = started.elapsed().as_millis();
            events.push(format!("{elapsed_ms} ms: s{leader} leads term {term}, wrote index {}", committed.index));
            cluster.partition(&[leader]);
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.links.heal();
        }
        let leader = cluster.wait_for_stable_leader().await;
        cluster.nodes[leader].raft().propose(upsert_namespace("last")).await.unwrap();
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
fn history_is_determined_by_the_seed() {
    let first = history(1);
    assert_eq!(first, history(1));
    assert!(first.len() == 9 && (2..6).any(|seed| history(seed) != first), "{first:#?}");
}

#[test]
fn partitioned_server_does_not_disrupt_the_cluster_on_return() {
    virtual_time_runtime().block_on(async {
        let cluster = three_servers(1).await;
        let leader = cluster.wait_for_stable_leader().await;
        let term = cluster.nodes[leader].raft().leadership().borrow().term;
        cluster.partition(&[(leader + 1) % 3]);
        for number in 0..10 {
            cluster.create_namespace(&format!("n{number}")).await;
        }
        // Time for many elections.
        tokio::time::sleep(Duration::from_secs(20)).await;
        cluster.links.heal();
        cluster.wait_applied_everywhere("n9").await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        for node in &cluster.nodes {
            let current = node.raft().leadership().borrow().clone();
            assert_eq!(
                (current.term, current.leader),
                (term, Some(cluster.nodes[leader].raft().id())),
                "no election happened"
            );
        }
    });
}

#[test]
fn quick_restart_at_another_address_is_not_mistaken_for_a_duplicate() {
    virtual_time_runtime().block_on(async {
        let mut cluster = three_servers(9).await;
        let moved = (cluster.wait_for_stable_leader().await + 1) % 3;
        cluster.stop(moved).await;
        cluster.nodes[moved].server.address = "s9:4647".into();
        cluster.start(moved).await;
        // The leader still uses its old address, so it keeps requesting votes.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.nodes[moved].raft().exclusion_reason(), None);
        let (id, server) = cluster.members()[moved].clone();
        let leader = cluster.wait_for_stable_leader().await;
        cluster.nodes[leader].raft().update_address(id, server).await.unwrap();
        cluster.create_namespace("there").await;
        cluster.wait_applied_everywhere("there").await;
    });
}

/// Checks every leadership change of a server while it runs.
async fn check_leadership_changes(raft: &Raft) {
    let mut leadership = raft.leadership();
    while leadership.changed().await.is_ok() {
        let current = leadership.borrow_and_update().clone();
        let last_log_term = raft.stats().last_log_term;
        assert!(
            !current.is_leader || last_log_term >= current.term,
            "{current:?} with entries up to term {last_log_term}"
        );
    }
}

#[test]
fn reported_leader_has_applied_an_entry_of_its_term() {
    virtual_time_runtime().block_on(async {
        let cluster = three_servers(2).await;
        let elections = async {
            for _ in 0..6 {
                cluster.partition(&[cluster.wait_for_stable_leader().await]);
                tokio::time::sleep(Duration::from_secs(2)).await;
                cluster.links.heal();
            }
        };
        let [first, second, third] = [0, 1, 2].map(|index| check_leadership_changes(cluster.nodes[index].raft()));
        tokio::select! {
            () = elections => {}
            _ = async { tokio::join!(first, second, third) } => panic!("a server stopped"),
        }
    });
}

#[test]
fn single_server_runs_on_one_thread_and_persists_all_writes() {
    let directory = crate::support::TempDirectory::new();
    virtual_time_runtime().block_on(async {
        let config = || {
            let server = nomadd_raft::Server { name: "one.global".into(), address: "one:4647".into() };
            let mut config = Config::new(directory.0.clone(), server, Durability::Sync, Runtime::simulated(3));
            config.limits.min_free_bytes = 0;
            config
        };
        let (raft, _) = Raft::open(config()).await.unwrap();
        for number in 0..50 {
            raft.propose(upsert_namespace(&format!("n{number}"))).await.unwrap();
        }
        raft.snapshot_now().await.unwrap();
        let saved = Arc::new(directory.0.join("saved"));
        raft.snapshot_save(std::fs::File::create(&*saved).unwrap()).await.unwrap();
        raft.snapshot_restore(std::fs::File::open(&*saved).unwrap()).await.unwrap();
        raft.propose(upsert_namespace("after")).await.unwrap();
        raft.shutdown().await;
        let (raft, _) = Raft::open(config()).await.unwrap();
        assert!(has_namespace(&raft, "after") && (0..50).all(|number| has_namespace(&raft, &format!("n{number}"))));
    });
}

/// Three servers, with a follower that catches up while its disk fails. It still applies the entries, because a quorum
/// has them.
async fn cluster_with_unpersisted_follower(seed: u64) -> (Cluster, usize) {
    let cluster = three_servers(seed).await;
    let follower = (cluster.wait_for_stable_leader().await + 1) % 3;
    cluster.create_namespace("before").await;
    cluster.wait_applied_everywhere("before").await;
    cluster.partition(&[follower]);
    for number in 0..20 {
        cluster.create_namespace(&format!("n{number}")).await;
    }
    cluster.nodes[follower].faults.fail_write.store(true, Ordering::SeqCst);
    cluster.links.heal();
    wait_until("the follower applies entries that it could not persist", || {
        has_namespace(cluster.nodes[follower].raft(), "n19")
    })
    .await;
    wait_until("the follower detects the disk failure", || {
        let is_stopped = cluster.nodes[follower].raft().stats().role == nomadd_raft::Role::Stopped;
        is_stopped && cluster.nodes[follower].raft().stats().restarts == 0
    })
    .await;
    (cluster, follower)
}

#[test]
fn follower_that_applied_past_its_failed_disk_recovers_without_a_restart() {
    for seed in 1..6 {
        virtual_time_runtime().block_on(async {
            let (mut cluster, follower) = cluster_with_unpersisted_follower(seed).await;
            let (faults, directory) =
                (Arc::clone(&cluster.nodes[follower].faults), Arc::clone(&cluster.nodes[follower].directory));
            // The log can be opened again, but a snapshot cannot be written yet.
            let (snapshots, moved_path) = (directory.0.join("snapshots"), directory.0.join("aside"));
            std::fs::rename(&snapshots, &moved_path).unwrap();
            faults.fail_write.store(false, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_secs(10)).await;
            assert_eq!(cluster.nodes[follower].raft().stats().restarts, 0);
            let error =
                cluster.nodes[follower].raft().propose(upsert_namespace("refused")).await.unwrap_err().to_string();
            assert!(error.contains("cannot write a snapshot of the applied entries"), "{error}");
            std::fs::rename(&moved_path, &snapshots).unwrap();
            cluster.create_namespace("after").await;
            cluster.wait_applied_everywhere("after").await;
            let stats = cluster.nodes[follower].raft().stats();
            assert!(stats.restarts == 1 && stats.last_snapshot_index > 20, "{stats:?}");
            assert_eq!(cluster.nodes[follower].raft().exclusion_reason(), None);
            assert_eq!(directory.file_count("snapshots"), 1, "the log does not connect to older snapshots");
            // Everything is on its disk, so the cluster can lose another server.
            let other = (follower + 1) % 3;
            cluster.kill(other);
            cluster.kill(follower);
            cluster.restart(follower).await;
            cluster.create_namespace("last").await;
            cluster.wait_applied_everywhere("last").await;
            assert!((0..20).all(|number| has_namespace(cluster.nodes[follower].raft(), &format!("n{number}"))));
            assert_eq!(cluster.nodes[follower].raft().exclusion_reason(), None);
        });
    }
}

#[test]
fn restart_during_a_disk_failure_recovers_from_disk() {
    virtual_time_runtime().block_on(async {
        let (mut cluster, follower) = cluster_with_unpersisted_follower(7).await;
        cluster.kill(follower);
        cluster.nodes[follower].faults.fail_write.store(false, Ordering::SeqCst);
        cluster.restart(follower).await;
        // It lost nothing that it had synced, so it remains a member.
        assert_eq!(cluster.nodes[follower].raft().exclusion_reason(), None);
        cluster.create_namespace("after").await;
        cluster.wait_applied_everywhere("after").await;
        assert!(has_namespace(cluster.nodes[follower].raft(), "before"));
        assert!((0..20).all(|number| has_namespace(cluster.nodes[follower].raft(), &format!("n{number}"))));
    });
}

#[test]
fn follower_that_lost_synced_entries_stays_stopped_with_an_error() {
    virtual_time_runtime().block_on(async {
        let cluster = three_servers(8).await;
        let follower = (cluster.wait_for_stable_leader().await + 1) % 3;
        cluster.create_namespace("first").await;
        cluster.wait_applied_everywhere("first").await;
        let log = cluster.nodes[follower].directory.newest_file("log");
        let earlier_contents = std::fs::read(&log).unwrap();
        for number in 0..20 {
            cluster.create_namespace(&format!("n{number}")).await;
        }
        cluster.wait_applied_everywhere("n19").await;
        let faults = Arc::clone(&cluster.nodes[follower].faults);
        faults.fail_write.store(true, Ordering::SeqCst);
        cluster.create_namespace("missed").await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        std::fs::write(&log, earlier_contents).unwrap();
        faults.fail_write.store(false, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(30)).await;
        let raft = cluster.nodes[follower].raft();
        let error = raft.propose(upsert_namespace("refused")).await.unwrap_err().to_string();
        assert!(error.contains("was acknowledged") && error.contains("lost synced data"), "{error}");
        assert!(raft.stats().restarts == 0 && has_namespace(raft, "n19"), "reads continue");
        cluster.create_namespace("without it").await;
    });
}

#[test]
fn idle_server_snapshots_before_the_interval() {
    virtual_time_runtime().block_on(async {
        let mut cluster = Cluster::without_bootstrap(0, |config| config.limits.snapshot_threshold = 20).await;
        cluster.simulation_seed = Some(1);
        cluster.add("s0").await;
        let raft = cluster.nodes[0].raft();
        raft.bootstrap(cluster.members()).await.unwrap();
        cluster.wait_for_stable_leader().await;
        for number in 0..30 {
            cluster.create_namespace(&format!("n{number}")).await;
        }
        assert_eq!(raft.stats().last_snapshot_index, 0);
        tokio::time::sleep(Duration::from_secs(11)).await;
        assert!(raft.stats().last_snapshot_index >= 30, "{:?}", raft.stats());
    });
}

#[test]
fn idle_server_snapshots_large_entries_even_from_a_previous_run() {
    virtual_time_runtime().block_on(async {
        let mut cluster = Cluster::without_bootstrap(0, |config| {
            config.limits.snapshot_threshold = u64::MAX;
            config.limits.snapshot_bytes = 20_000;
        })
        .await;
        cluster.simulation_seed = Some(1);
        cluster.add("s0").await;
        cluster.nodes[0].raft().bootstrap(cluster.members()).await.unwrap();
        cluster.wait_for_stable_leader().await;
        let large: String = (0..3000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string()).collect();
        cluster.nodes[0].raft().propose(upsert_namespace_with_description("first", &large)).await.unwrap();
        // On a server that is not idle, the next snapshot would come only after entries of eight times this snapshot's
        // size.
        cluster.nodes[0].raft().snapshot_now().await.unwrap();
        for name in ["second", "third"] {
            let written =
                cluster.nodes[0].raft().propose(upsert_namespace_with_description(name, &large)).await.unwrap().index;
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
