//! Clusters: writes acknowledged by a quorum survive kills, partitions and lagging servers.
//!
//! Tests that address one server as the leader run in virtual time, where delays cannot cost it the leadership.
//! `cluster.create_namespace(name)` creates a namespace through the leader.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_raft::{ProposeError, Role};

use crate::cluster::Cluster;
use crate::support::{WAIT_TIMEOUT, has_namespace, upsert_namespace, upsert_namespace_with_description, wait_until};

#[tokio::test(start_paused = true)]
async fn three_servers_bootstrap_replicate_and_keep_their_state_across_a_restart() {
    let mut cluster = Cluster::without_bootstrap(3, |_| {}).await;
    assert!(cluster.nodes.iter().all(|node| node.raft().configuration().members.is_empty()));
    let members = cluster.members();
    // Any server may bootstrap, and repeating it does nothing.
    let bootstraps = cluster.nodes.iter().map(|node| node.raft().bootstrap(members.clone()));
    for outcome in futures_util::future::join_all(bootstraps).await {
        outcome.unwrap();
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].raft().bootstrap(members.clone()).await.unwrap();
    let conflicting_bootstrap = cluster.nodes[leader].raft().bootstrap(members[..2].to_vec()).await;
    assert!(conflicting_bootstrap.is_err(), "a different member list is rejected");
    for number in 0..20 {
        cluster.create_namespace(&format!("n{number}")).await;
    }
    cluster.wait_applied_everywhere("n19").await;
    let follower = (leader + 1) % 3;
    let error = cluster.nodes[follower].raft().propose(upsert_namespace("refused")).await.unwrap_err();
    let ProposeError::NotLeader { leader: Some(reported_leader) } = &error else { panic!("{error}") };
    assert_eq!(reported_leader.id, cluster.nodes[leader].raft().id());
    assert!(cluster.nodes[follower].raft().read_barrier().await.is_err());
    let raft = cluster.nodes[leader].raft();
    assert_eq!(raft.read_barrier().await.unwrap(), raft.applied_index());
    wait_until("the leader is in contact with all servers", || {
        let health = raft.peer_health();
        let is_recent = |since: Duration| since.as_secs() < 2;
        health.len() == 3 && health.iter().all(|peer| peer.voter && peer.last_contact.is_some_and(is_recent))
    })
    .await;
    assert_eq!(cluster.nodes[follower].raft().stats().role, Role::Follower);
    for index in 0..3 {
        cluster.stop(index).await;
    }
    for index in 0..3 {
        cluster.start(index).await;
    }
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert!(cluster.nodes.iter().all(|node| (0..20).all(|number| has_namespace(node.raft(), &format!("n{number}")))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_leader_is_replaced_and_rejoins_as_a_follower() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    let mut failover_times = Vec::new();
    for round in 0..5 {
        cluster.create_namespace(&format!("before-{round}")).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        failover_times.push(cluster.create_namespace(&format!("after-{round}")).await);
        cluster.restart(leader).await;
        cluster.wait_applied_everywhere(&format!("after-{round}")).await;
    }
    eprintln!("from the kill of the leader to the next accepted write: {failover_times:?}");
    let names = (0..5).flat_map(|round| [format!("before-{round}"), format!("after-{round}")]);
    assert!(names.into_iter().all(|name| cluster.nodes.iter().all(|node| has_namespace(node.raft(), &name))));
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_acknowledges_nothing_and_steps_down() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("before").await;
    let old = cluster.leader().await;
    cluster.partition(&[old]);
    let lost = cluster.nodes[old].raft().propose(upsert_namespace("lost"));
    let (lost, _) = tokio::join!(lost, async {
        let new = cluster.leader_other_than(Some(old)).await;
        cluster.nodes[new].raft().propose(upsert_namespace("kept")).await.unwrap();
        wait_until("the old leader steps down", || {
            let raft = cluster.nodes[old].raft();
            !raft.leadership().borrow().is_leader && !raft.configuration().members.iter().any(|member| member.leader)
        })
        .await;
        assert!(cluster.nodes[old].raft().read_barrier().await.is_err());
        assert!(cluster.nodes[old].raft().propose(upsert_namespace("refused")).await.is_err());
        cluster.links.heal();
    });
    assert!(lost.is_err(), "{lost:?}");
    cluster.wait_applied_everywhere("kept").await;
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert!(
        cluster.nodes.iter().all(|node| !has_namespace(node.raft(), "lost") && !has_namespace(node.raft(), "refused"))
    );
}

#[tokio::test(start_paused = true)]
async fn write_fails_as_uncertain_when_quorum_is_lost_permanently() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("before").await;
    let leader = cluster.leader().await;
    cluster.partition(&[leader]);
    let lost = tokio::time::timeout(WAIT_TIMEOUT, cluster.nodes[leader].raft().propose(upsert_namespace("lost"))).await;
    assert!(matches!(lost, Ok(Err(ProposeError::Uncertain))), "{lost:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_and_reads_wait_for_a_slow_quorum() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let raft = cluster.nodes[leader].raft();
    let term = raft.leadership().borrow().term;
    let path = cluster.nodes[leader].directory.0.join("saved");
    raft.snapshot_save(std::fs::File::create(&path).unwrap()).await.unwrap();
    let saved = std::fs::File::open(&path).unwrap();
    for other in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.links.cut_one_way(&cluster.nodes[other].server.address, &cluster.nodes[leader].server.address);
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let heal = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.links.heal();
    };
    let (written, read, restored, ()) =
        tokio::join!(raft.propose(upsert_namespace("late")), raft.read_barrier(), raft.snapshot_restore(saved), heal);
    assert!(written.is_ok() && read.is_ok() && restored.is_ok(), "{written:?} {read:?} {restored:?}");
    assert_eq!(raft.leadership().borrow().term, term, "no other leader was elected");
}

#[tokio::test(start_paused = true)]
async fn large_entry_is_sent_once_over_a_slow_link() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    let raft = cluster.nodes[cluster.leader().await].raft();
    cluster.links.bandwidth.store(2 << 20, Ordering::Relaxed);
    let large = upsert_namespace_with_description("large", &"x".repeat(10 << 20));
    let both = async { tokio::join!(raft.propose(large), raft.propose(upsert_namespace("next"))) };
    let written = tokio::time::timeout(WAIT_TIMEOUT, both).await;
    assert!(matches!(written, Ok((Ok(_), Ok(_)))), "{written:?}");
    cluster.wait_applied_everywhere("next").await;
    let sent = cluster.links.consensus_bytes.load(Ordering::Relaxed);
    assert!(sent < 30 << 20, "each of the two others needs 10 MiB: {sent}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_servers_tolerate_two_failures_but_not_three() {
    let mut cluster = Cluster::bootstrap(5, |_| {}).await;
    cluster.create_namespace("five").await;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.kill(leader);
    }
    cluster.create_namespace("three").await;
    // A commit needs only two of the three, and the third may be queried below.
    wait_until("all three servers have the write", || {
        cluster.nodes.iter().filter_map(|node| node.raft.as_ref()).all(|raft| has_namespace(raft, "three"))
    })
    .await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let survivors: Vec<usize> = (0..5).filter(|index| cluster.nodes[*index].raft.is_some()).collect();
    wait_until("no server leads or reports a leader", || {
        let reports_leader =
            |index: &usize| cluster.nodes[*index].raft().configuration().members.iter().any(|member| member.leader);
        cluster.leaders().is_empty() && !survivors.iter().any(reports_leader)
    })
    .await;
    for index in &survivors {
        assert!(cluster.nodes[*index].raft().propose(upsert_namespace("refused")).await.is_err());
        assert!(has_namespace(cluster.nodes[*index].raft(), "three"), "reads continue");
    }
    for index in 0..5 {
        if cluster.nodes[index].raft.is_none() {
            cluster.restart(index).await;
        }
    }
    cluster.create_namespace("again").await;
    cluster.wait_applied_everywhere("again").await;
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "five") && has_namespace(node.raft(), "three")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_server_receives_a_snapshot_over_a_separate_connection() {
    let mut cluster = Cluster::bootstrap(3, |config| {
        config.limits.trailing_logs = 5;
        config.limits.segment_bytes = 8 << 10;
        config.limits.snapshot_threshold = u64::MAX;
    })
    .await;
    let leader = cluster.leader().await;
    let offline = (leader + 1) % 3;
    cluster.kill(offline);
    for number in 0..200 {
        cluster.create_namespace(&format!("{}-{number}", "x".repeat(500))).await;
    }
    // Take snapshots until the log no longer connects to the absent server's. A leader purges its log only right after
    // an attempt to reach that server has failed.
    let (mut number, started) = (0, std::time::Instant::now());
    for index in [leader, (leader + 2) % 3] {
        while cluster.nodes[index].directory.file_count("log") > 4 {
            number += 1;
            assert!(started.elapsed() < WAIT_TIMEOUT, "the log was never compacted");
            cluster.create_namespace(&format!("more-{number}")).await;
            cluster.nodes[index].raft().snapshot_now().await.unwrap();
        }
    }
    cluster.create_namespace("last").await;
    cluster.restart(offline).await;
    cluster.wait_applied_everywhere("last").await;
    assert!(cluster.links.snapshot_bytes.load(Ordering::Relaxed) > 0);
    let raft = cluster.nodes[offline].raft().clone();
    assert!(raft.stats().last_snapshot_index > 100, "{:?}", raft.stats());
    drop(raft);
    cluster.stop(offline).await;
    cluster.start(offline).await;
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert_eq!(cluster.nodes[offline].directory.file_count("snapshots"), 1);
}

#[tokio::test(start_paused = true)]
async fn graceful_shutdown_transfers_leadership_first() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    let mut failover_times = Vec::new();
    for round in 0..5 {
        cluster.create_namespace(&format!("before-{round}")).await;
        let leader = cluster.leader().await;
        let started = tokio::time::Instant::now();
        cluster.stop(leader).await;
        cluster.create_namespace(&format!("after-{round}")).await;
        failover_times.push(started.elapsed());
        cluster.start(leader).await;
        cluster.wait_applied_everywhere(&format!("after-{round}")).await;
    }
    eprintln!("from a graceful stop of the leader to the next accepted write: {failover_times:?}");
    let leader = cluster.leader().await;
    let to = cluster.nodes[(leader + 1) % 3].raft().id();
    cluster.nodes[leader].raft().transfer_leadership(Some(to)).await.unwrap();
    wait_until("the transfer target is the leader", || {
        cluster.nodes[(leader + 1) % 3].raft().leadership().borrow().is_leader
    })
    .await;
    assert!(cluster.nodes[leader].raft().transfer_leadership(None).await.is_err(), "it is no longer the leader");
    cluster.create_namespace("moved").await;
}

#[tokio::test(start_paused = true)]
async fn leader_reports_a_transfer_before_it_rejects_writes() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let (raft, to) = (cluster.nodes[leader].raft(), cluster.nodes[(leader + 1) % 3].raft().id());
    let write = async {
        while raft.is_leader() {
            raft.propose(upsert_namespace("asked as the leader")).await.unwrap();
        }
        raft.propose(upsert_namespace("on its way")).await.unwrap();
    };
    let ((), transferred) = tokio::join!(write, raft.transfer_leadership(Some(to)));
    transferred.unwrap();
    cluster.wait_applied_everywhere("on its way").await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_to_a_server_with_disk_space() {
    // Covers both cases: the server with free space is the first or the second transfer target.
    for offset in [1, 2] {
        let cluster = Cluster::bootstrap(3, |config| config.limits.min_free_bytes = 1).await;
        let with_space = (cluster.leader().await + offset) % 3;
        for (_, node) in cluster.nodes.iter().enumerate().filter(|(index, _)| *index != with_space) {
            node.faults.free_bytes.store(0, Ordering::SeqCst);
        }
        wait_until("the server with free space leads", || cluster.leaders() == [with_space]).await;
        cluster.nodes[with_space].raft().propose(upsert_namespace("written")).await.unwrap();
        cluster.wait_applied_everywhere("written").await;
        // A server with a full disk leads again after more than a minute, as when the server with free space restarts.
        tokio::time::sleep(Duration::from_secs(62)).await;
        let full = (with_space + 1) % 3;
        cluster.nodes[with_space].raft().transfer_leadership(Some(cluster.nodes[full].raft().id())).await.unwrap();
        wait_until("a server with a full disk leads", || cluster.leaders() == [full]).await;
        let moved_back = wait_until("the server with free space leads again", || cluster.leaders() == [with_space]);
        tokio::time::timeout(Duration::from_secs(60), moved_back).await.expect("leadership moves back within a minute");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_restored_on_every_server() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("kept").await;
    let leader = cluster.leader().await;
    let path = cluster.nodes[leader].directory.0.join("saved");
    let out = std::fs::File::create(&path).unwrap();
    cluster.nodes[leader].raft().snapshot_save(out).await.unwrap();
    cluster.create_namespace("gone").await;
    let follower = (leader + 1) % 3;
    let rejected = cluster.nodes[follower].raft().snapshot_restore(std::fs::File::open(&path).unwrap()).await;
    assert!(rejected.unwrap_err().to_string().contains("not the leader"));
    let mut events = cluster.nodes[follower].raft().events();
    let restore_index =
        cluster.nodes[leader].raft().snapshot_restore(std::fs::File::open(&path).unwrap()).await.unwrap();
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    while !events.try_recv().expect("a follower's subscribers see the restore").state_replaced {}
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "kept") && !has_namespace(node.raft(), "gone")));
    for index in 0..3 {
        cluster.kill(index);
    }
    for index in 0..3 {
        cluster.restart(index).await;
    }
    cluster.create_namespace("again").await;
    cluster.wait_applied_everywhere("again").await;
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "kept") && !has_namespace(node.raft(), "gone")));
    assert!(cluster.nodes.iter().all(|node| node.raft().state().min_table_index() == restore_index));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_continue_above_those_of_a_restored_snapshot() {
    let source_cluster = Cluster::bootstrap(1, |_| {}).await;
    for number in 0..200 {
        source_cluster.create_namespace(&format!("n{number}")).await;
    }
    let path = source_cluster.nodes[0].directory.0.join("saved");
    source_cluster.nodes[0].raft().snapshot_save(std::fs::File::create(&path).unwrap()).await.unwrap();
    let source_index = source_cluster.nodes[0].raft().applied_index();

    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    assert!(cluster.nodes.iter().all(|node| node.raft().applied_index() < source_index));
    // Another server may become the leader at any moment.
    let started = std::time::Instant::now();
    let restore_index = loop {
        let raft = cluster.nodes[cluster.leader().await].raft();
        match raft.snapshot_restore(std::fs::File::open(&path).unwrap()).await {
            Ok(index) => break index,
            Err(error) => assert!(started.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
    };
    assert!(restore_index > source_index);
    cluster.create_namespace("after").await;
    let (barrier_index, write_index) = loop {
        let raft = cluster.nodes[cluster.leader().await].raft();
        match raft.read_barrier().await {
            Ok(index) => break (index, raft.wait_for_index(index).await.namespace("after").unwrap().modify_index),
            Err(error) => assert!(started.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
    };
    assert!(write_index > restore_index && barrier_index >= write_index);
    for node_index in 0..3 {
        cluster.kill(node_index);
    }
    for node_index in 0..3 {
        cluster.restart(node_index).await;
    }
    cluster.create_namespace("again").await;
    cluster.wait_applied_everywhere("again").await;
    for node in &cluster.nodes {
        let state = node.raft().wait_for_index(write_index + 1).await;
        assert_eq!(state.namespace("after").unwrap().modify_index, write_index);
        assert!(state.namespace("again").unwrap().modify_index > write_index);
    }
}
