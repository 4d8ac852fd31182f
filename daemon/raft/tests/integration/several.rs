//! Clusters: writes acknowledged by a quorum survive kills, partitions and lagging servers.
//!
//! Tests that address one server as the leader run in virtual time, where delays cannot cost it the leadership.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_raft::{ProposeError, Role};

use crate::cluster::Cluster;
use crate::support::{DEADLINE, has_namespace, upsert, upsert_with_description, wait_until};

#[tokio::test(start_paused = true)]
async fn three_servers_become_a_cluster_replicate_and_restart_with_everything() {
    let mut cluster = Cluster::waiting(3, |_| {}).await;
    assert!(cluster.nodes.iter().all(|node| node.raft().configuration().members.is_empty()));
    let list = cluster.list();
    // Any server may bootstrap, and repeating it does nothing.
    let all = cluster.nodes.iter().map(|node| node.raft().bootstrap(list.clone()));
    for one in futures_util::future::join_all(all).await {
        one.unwrap();
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].raft().bootstrap(list.clone()).await.unwrap();
    let other = cluster.nodes[leader].raft().bootstrap(list[..2].to_vec()).await;
    assert!(other.is_err(), "a different member list is rejected");
    for number in 0..20 {
        cluster.write(&format!("n{number}")).await;
    }
    cluster.wait_applied_everywhere("n19").await;
    let follower = (leader + 1) % 3;
    let error = cluster.nodes[follower].raft().propose(upsert("refused")).await.unwrap_err();
    let ProposeError::NotLeader { leader: Some(result) } = &error else { panic!("{error}") };
    assert_eq!(result.id, cluster.nodes[leader].raft().id());
    assert!(cluster.nodes[follower].raft().read_barrier().await.is_err());
    let raft = cluster.nodes[leader].raft();
    assert_eq!(raft.read_barrier().await.unwrap(), raft.applied_index());
    wait_until("the leader is in contact with all servers", || {
        let health = raft.health();
        let is_recent = |since: Duration| since.as_secs() < 2;
        health.len() == 3 && health.iter().all(|peer| peer.voter && peer.last_contact.is_some_and(is_recent))
    })
    .await;
    assert_eq!(cluster.nodes[follower].raft().stats().role, Role::Follower);
    for at in 0..3 {
        cluster.stop(at).await;
    }
    for at in 0..3 {
        cluster.start(at).await;
    }
    cluster.write("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert!(cluster.nodes.iter().all(|node| (0..20).all(|number| has_namespace(node.raft(), &format!("n{number}")))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_comes_back_as_a_follower() {
    let mut cluster = Cluster::of(3, |_| {}).await;
    let mut gaps = Vec::new();
    for round in 0..5 {
        cluster.write(&format!("before-{round}")).await;
        let leader = cluster.leader().await;
        cluster.kill(leader);
        gaps.push(cluster.write(&format!("after-{round}")).await);
        cluster.revive(leader).await;
        cluster.wait_applied_everywhere(&format!("after-{round}")).await;
    }
    eprintln!("from the kill of the leader to the next accepted write: {gaps:?}");
    let names = (0..5).flat_map(|round| [format!("before-{round}"), format!("after-{round}")]);
    assert!(names.into_iter().all(|name| cluster.nodes.iter().all(|node| has_namespace(node.raft(), &name))));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_acknowledges_nothing_and_says_so() {
    let cluster = Cluster::of(3, |_| {}).await;
    cluster.write("before").await;
    let old = cluster.leader().await;
    cluster.partition(&[old]);
    let lost = cluster.nodes[old].raft().propose(upsert("lost"));
    let (lost, _) = tokio::join!(lost, async {
        let new = cluster.leader_other_than(Some(old)).await;
        cluster.nodes[new].raft().propose(upsert("kept")).await.unwrap();
        wait_until("the old leader steps down", || {
            let raft = cluster.nodes[old].raft();
            !raft.leadership().borrow().leading && !raft.configuration().members.iter().any(|member| member.leader)
        })
        .await;
        assert!(cluster.nodes[old].raft().read_barrier().await.is_err());
        assert!(cluster.nodes[old].raft().propose(upsert("refused")).await.is_err());
        cluster.links.heal();
    });
    assert!(lost.is_err(), "{lost:?}");
    cluster.wait_applied_everywhere("kept").await;
    cluster.write("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert!(
        cluster.nodes.iter().all(|node| !has_namespace(node.raft(), "lost") && !has_namespace(node.raft(), "refused"))
    );
}

#[tokio::test(start_paused = true)]
async fn write_returns_when_quorum_is_lost_for_good() {
    let cluster = Cluster::of(3, |_| {}).await;
    cluster.write("before").await;
    let leader = cluster.leader().await;
    cluster.partition(&[leader]);
    let lost = tokio::time::timeout(DEADLINE, cluster.nodes[leader].raft().propose(upsert("lost"))).await;
    assert!(matches!(lost, Ok(Err(ProposeError::Uncertain))), "{lost:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_and_reads_wait_for_a_slow_quorum() {
    let cluster = Cluster::of(3, |_| {}).await;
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
        tokio::join!(raft.propose(upsert("late")), raft.read_barrier(), raft.snapshot_restore(saved), heal);
    assert!(written.is_ok() && read.is_ok() && restored.is_ok(), "{written:?} {read:?} {restored:?}");
    assert_eq!(raft.leadership().borrow().term, term, "no other leader was elected");
}

#[tokio::test(start_paused = true)]
async fn large_entry_is_sent_once_over_a_slow_link() {
    let cluster = Cluster::of(3, |_| {}).await;
    let raft = cluster.nodes[cluster.leader().await].raft();
    cluster.links.bandwidth.store(2 << 20, Ordering::Relaxed);
    let large = upsert_with_description("large", &"x".repeat(10 << 20));
    let both = async { tokio::join!(raft.propose(large), raft.propose(upsert("next"))) };
    let written = tokio::time::timeout(DEADLINE, both).await;
    assert!(matches!(written, Ok((Ok(_), Ok(_)))), "{written:?}");
    cluster.wait_applied_everywhere("next").await;
    let sent = cluster.links.consensus_bytes.load(Ordering::Relaxed);
    assert!(sent < 30 << 20, "each of the two others needs 10 MiB: {sent}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_servers_live_with_two_dead_and_wait_with_three() {
    let mut cluster = Cluster::of(5, |_| {}).await;
    cluster.write("five").await;
    for _ in 0..2 {
        let leader = cluster.leader().await;
        cluster.kill(leader);
    }
    cluster.write("three").await;
    // A commit needs only two of the three, and the third may be queried below.
    wait_until("all three servers have the write", || {
        cluster.nodes.iter().filter_map(|node| node.raft.as_ref()).all(|raft| has_namespace(raft, "three"))
    })
    .await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    let left: Vec<usize> = (0..5).filter(|at| cluster.nodes[*at].raft.is_some()).collect();
    wait_until("no server leads or reports a leader", || {
        let named = |at: &usize| cluster.nodes[*at].raft().configuration().members.iter().any(|member| member.leader);
        cluster.leading().is_empty() && !left.iter().any(named)
    })
    .await;
    for at in &left {
        assert!(cluster.nodes[*at].raft().propose(upsert("refused")).await.is_err());
        assert!(has_namespace(cluster.nodes[*at].raft(), "three"), "reads continue");
    }
    for at in 0..5 {
        if cluster.nodes[at].raft.is_none() {
            cluster.revive(at).await;
        }
    }
    cluster.write("again").await;
    cluster.wait_applied_everywhere("again").await;
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "five") && has_namespace(node.raft(), "three")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_far_behind_gets_a_snapshot_over_the_bulk_connection_while_the_others_serve() {
    let mut cluster = Cluster::of(3, |config| {
        config.limits.trailing_logs = 5;
        config.limits.segment = 8 << 10;
        config.limits.snapshot_threshold = u64::MAX;
    })
    .await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    cluster.kill(away);
    for number in 0..200 {
        cluster.write(&format!("{}-{number}", "x".repeat(500))).await;
    }
    // Take snapshots until the log no longer connects to the absent server's. A leader purges its log only right after
    // an attempt to reach that server has failed.
    let (mut number, started) = (0, std::time::Instant::now());
    for at in [leader, (leader + 2) % 3] {
        while cluster.nodes[at].directory.count("log") > 4 {
            number += 1;
            assert!(started.elapsed() < DEADLINE, "the log was never compacted");
            cluster.write(&format!("more-{number}")).await;
            cluster.nodes[at].raft().snapshot_now().await.unwrap();
        }
    }
    cluster.write("last").await;
    cluster.revive(away).await;
    cluster.wait_applied_everywhere("last").await;
    assert!(cluster.links.bulk.load(Ordering::Relaxed) > 0);
    let raft = cluster.nodes[away].raft().clone();
    assert!(raft.stats().last_snapshot_index > 100, "{:?}", raft.stats());
    drop(raft);
    cluster.stop(away).await;
    cluster.start(away).await;
    cluster.write("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert_eq!(cluster.nodes[away].directory.count("snapshots"), 1);
}

#[tokio::test(start_paused = true)]
async fn graceful_shutdown_transfers_leadership_first() {
    let mut cluster = Cluster::of(3, |_| {}).await;
    let mut gaps = Vec::new();
    for round in 0..5 {
        cluster.write(&format!("before-{round}")).await;
        let leader = cluster.leader().await;
        let started = tokio::time::Instant::now();
        cluster.stop(leader).await;
        cluster.write(&format!("after-{round}")).await;
        gaps.push(started.elapsed());
        cluster.start(leader).await;
        cluster.wait_applied_everywhere(&format!("after-{round}")).await;
    }
    eprintln!("from a graceful stop of the leader to the next accepted write: {gaps:?}");
    let leader = cluster.leader().await;
    let to = cluster.nodes[(leader + 1) % 3].raft().id();
    cluster.nodes[leader].raft().transfer(Some(to)).await.unwrap();
    wait_until("the transfer target is the leader", || cluster.nodes[(leader + 1) % 3].raft().leadership().borrow().leading).await;
    assert!(cluster.nodes[leader].raft().transfer(None).await.is_err(), "it is no longer the leader");
    cluster.write("moved").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_hands_over_says_so_before_it_refuses_writes() {
    let cluster = Cluster::of(3, |_| {}).await;
    let leader = cluster.leader().await;
    let (raft, to) = (cluster.nodes[leader].raft(), cluster.nodes[(leader + 1) % 3].raft().id());
    let write = async {
        while raft.leads() {
            raft.propose(upsert("asked as the leader")).await.unwrap();
        }
        raft.propose(upsert("on its way")).await.unwrap();
    };
    let ((), moved) = tokio::join!(write, raft.transfer(Some(to)));
    moved.unwrap();
    cluster.wait_applied_everywhere("on its way").await;
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_to_a_server_with_disk_space() {
    // One of the two is the first that is asked to lead, the other the second.
    for other in [1, 2] {
        let cluster = Cluster::of(3, |config| config.limits.free = 1).await;
        let with_space = (cluster.leader().await + other) % 3;
        for (_, node) in cluster.nodes.iter().enumerate().filter(|(at, _)| *at != with_space) {
            node.faults.free.store(0, Ordering::SeqCst);
        }
        wait_until("the server with free space leads", || cluster.leading() == [with_space]).await;
        cluster.nodes[with_space].raft().propose(upsert("written")).await.unwrap();
        cluster.wait_applied_everywhere("written").await;
        // A server with a full disk leads again after more than a minute, as when the server with free space restarts.
        tokio::time::sleep(Duration::from_secs(62)).await;
        let full = (with_space + 1) % 3;
        cluster.nodes[with_space].raft().transfer(Some(cluster.nodes[full].raft().id())).await.unwrap();
        wait_until("a server with a full disk leads", || cluster.leading() == [full]).await;
        let again = wait_until("the server with free space leads again", || cluster.leading() == [with_space]);
        tokio::time::timeout(Duration::from_secs(60), again).await.expect("leadership moves back within a minute");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_restored_on_every_server() {
    let mut cluster = Cluster::of(3, |_| {}).await;
    cluster.write("kept").await;
    let leader = cluster.leader().await;
    let path = cluster.nodes[leader].directory.0.join("saved");
    let out = std::fs::File::create(&path).unwrap();
    cluster.nodes[leader].raft().snapshot_save(out).await.unwrap();
    cluster.write("gone").await;
    let follower = (leader + 1) % 3;
    let refused = cluster.nodes[follower].raft().snapshot_restore(std::fs::File::open(&path).unwrap()).await;
    assert!(refused.unwrap_err().to_string().contains("not the leader"));
    let mut events = cluster.nodes[follower].raft().events();
    let restored = cluster.nodes[leader].raft().snapshot_restore(std::fs::File::open(&path).unwrap()).await.unwrap();
    cluster.write("after").await;
    cluster.wait_applied_everywhere("after").await;
    while !events.try_recv().expect("a follower's subscribers see the restore").replaced {}
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "kept") && !has_namespace(node.raft(), "gone")));
    for at in 0..3 {
        cluster.kill(at);
    }
    for at in 0..3 {
        cluster.revive(at).await;
    }
    cluster.write("again").await;
    cluster.wait_applied_everywhere("again").await;
    assert!(cluster.nodes.iter().all(|node| has_namespace(node.raft(), "kept") && !has_namespace(node.raft(), "gone")));
    assert!(cluster.nodes.iter().all(|node| node.raft().state().oldest_table_index() == restored));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indexes_go_on_above_those_of_a_restored_snapshot() {
    let busy = Cluster::of(1, |_| {}).await;
    for number in 0..200 {
        busy.write(&format!("n{number}")).await;
    }
    let path = busy.nodes[0].directory.0.join("saved");
    busy.nodes[0].raft().snapshot_save(std::fs::File::create(&path).unwrap()).await.unwrap();
    let counted = busy.nodes[0].raft().applied_index();

    let mut cluster = Cluster::of(3, |_| {}).await;
    assert!(cluster.nodes.iter().all(|node| node.raft().applied_index() < counted));
    // Another server may become the leader at any moment.
    let started = std::time::Instant::now();
    let restored = loop {
        let raft = cluster.nodes[cluster.leader().await].raft();
        match raft.snapshot_restore(std::fs::File::open(&path).unwrap()).await {
            Ok(index) => break index,
            Err(error) => assert!(started.elapsed() < DEADLINE, "{error}"),
        }
    };
    assert!(restored > counted);
    cluster.write("after").await;
    let (barrier, written) = loop {
        let raft = cluster.nodes[cluster.leader().await].raft();
        match raft.read_barrier().await {
            Ok(index) => break (index, raft.wait_for(index).await.namespace("after").unwrap().modify_index),
            Err(error) => assert!(started.elapsed() < DEADLINE, "{error}"),
        }
    };
    assert!(written > restored && barrier >= written);
    for at in 0..3 {
        cluster.kill(at);
    }
    for at in 0..3 {
        cluster.revive(at).await;
    }
    cluster.write("again").await;
    cluster.wait_applied_everywhere("again").await;
    for node in &cluster.nodes {
        let state = node.raft().wait_for(written + 1).await;
        assert_eq!(state.namespace("after").unwrap().modify_index, written);
        assert!(state.namespace("again").unwrap().modify_index > written);
    }
}
