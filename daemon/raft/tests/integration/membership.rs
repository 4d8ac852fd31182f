//! Membership: adding, promoting, removing, moving and excluding servers. An excluded server takes no part in Raft,
//! because it was removed or its data was lost or copied.
//!
//! Tests that address one server as the leader run in virtual time, where delays cannot cost it the leadership.
//! `cluster.create_namespace(name)` creates a namespace through the leader.

use nomadd_raft::{Bootstrap, MembershipError, OpenError, PeerHealth, Raft, Server};

use crate::cluster::Cluster;
use crate::support::{has_namespace, upsert_namespace, wait_until};

#[tokio::test(start_paused = true)]
async fn one_server_grows_to_three_and_shrinks_to_one() {
    let mut cluster = Cluster::without_bootstrap(0, |config| {
        config.bootstrap = if config.server.name == "s0.global" { Bootstrap::SingleServer } else { Bootstrap::Wait };
    })
    .await;
    for name in ["s0", "s1", "s2"] {
        cluster.add(name).await;
    }
    cluster.create_namespace("alone").await;
    let members = cluster.members();
    let first = cluster.nodes[0].raft().clone();
    for (id, server) in &members[1..] {
        first.add_learner(*id, server.clone()).await.unwrap();
        first.add_learner(*id, server.clone()).await.unwrap();
    }
    cluster.wait_applied_everywhere("alone").await;
    assert!(first.configuration().members.iter().filter(|member| member.voter).count() == 1);
    wait_until("the leader is in contact with both", || {
        first.peer_health().iter().all(|peer| peer.last_contact.is_some())
    })
    .await;
    first.promote(&[members[1].0, members[2].0]).await.unwrap();
    assert!(first.configuration().members.iter().all(|member| member.voter));
    drop(first);
    cluster.kill(0);
    cluster.create_namespace("without the first").await;
    cluster.restart(0).await;
    cluster.wait_applied_everywhere("without the first").await;
    let leader = cluster.leader().await;
    let raft = cluster.nodes[leader].raft().clone();
    let others: Vec<_> = (0..3).filter(|index| *index != leader).collect();
    raft.demote(&[members[others[0]].0]).await.unwrap();
    assert_eq!(raft.configuration().members.iter().filter(|member| member.voter).count(), 2);
    for other in &others {
        raft.remove_server(members[*other].0).await.unwrap();
    }
    assert!(matches!(raft.remove_server(raft.id()).await, Err(MembershipError::LastVoter { .. })));
    cluster.create_namespace("alone again").await;
    for other in &others {
        let removed = cluster.nodes[*other].raft();
        removed.wait_until_removed().await;
        let reason = removed.exclusion_reason().unwrap();
        assert!(reason.contains("was removed from the cluster"), "{reason}");
        assert!(!has_namespace(removed, "alone again"));
    }
    drop(raft);
    cluster.stop(leader).await;
    cluster.start(leader).await;
    assert!(
        cluster.nodes[leader].raft().leadership().borrow().is_leader,
        "the only voter becomes the leader immediately"
    );
}

#[tokio::test(start_paused = true)]
async fn abandoned_joint_configuration_is_completed() {
    let mut cluster = Cluster::bootstrap(2, |_| {}).await;
    let third = cluster.add("s2").await;
    let (id, server) = cluster.members()[third].clone();
    let leader = cluster.leader().await;
    let raft = cluster.nodes[leader].raft().clone();
    raft.add_learner(id, server).await.unwrap();
    wait_until("the leader is in contact with the learner", || {
        raft.peer_health().iter().all(|peer| peer.last_contact.is_some())
    })
    .await;
    // A membership change takes two log entries. Without the other voter the first cannot be committed, and the caller
    // gives up.
    let (from, to) = (&cluster.nodes[leader].server.address, &cluster.nodes[1 - leader].server.address);
    cluster.links.cut_one_way(from, to);
    let result = tokio::time::timeout(std::time::Duration::from_millis(300), raft.promote(&[id])).await;
    assert!(result.is_err(), "{result:?}");
    cluster.links.heal();
    cluster.create_namespace("half-way").await;
    // Until the change is complete, both old voters are needed.
    let voters = |raft: &Raft| raft.configuration().members.iter().filter(|member| member.voter).count();
    let is_complete =
        || cluster.nodes.iter().all(|node| voters(node.raft()) == 3 && !node.raft().configuration().is_joint);
    wait_until("the change is finished", is_complete).await;
    drop(raft);
    cluster.kill(1 - leader);
    cluster.create_namespace("with one of the voters before").await;
}

#[tokio::test(start_paused = true)]
async fn server_removed_while_offline_learns_of_it_and_stops_voting() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let offline = (leader + 1) % 3;
    let id = cluster.nodes[offline].raft().id();
    cluster.kill(offline);
    cluster.nodes[leader].raft().remove_server(id).await.unwrap();
    cluster.create_namespace("without it").await;
    cluster.restart(offline).await;
    wait_until("the server learns that it was removed", || cluster.nodes[offline].raft().exclusion_reason().is_some())
        .await;
    let reason = cluster.nodes[offline].raft().exclusion_reason().unwrap();
    assert!(reason.contains("was removed from the cluster") && reason.contains("can join again"), "{reason}");
    assert!(!has_namespace(cluster.nodes[offline].raft(), "without it"));
    // It rejoins with its existing log and then participates.
    let leader = cluster.leader().await;
    let server = cluster.nodes[offline].server.clone();
    cluster.nodes[leader].raft().add_learner(id, server).await.unwrap();
    cluster.wait_applied_everywhere("without it").await;
    assert_eq!(cluster.nodes[offline].raft().exclusion_reason(), None);
    let is_in_contact =
        || cluster.nodes[leader].raft().peer_health().iter().any(|peer| peer.id == id && peer.last_contact.is_some());
    wait_until("the leader is in contact with the learner", is_in_contact).await;
    cluster.nodes[leader].raft().promote(&[id]).await.unwrap();
    cluster.create_namespace("with it again").await;
    cluster.wait_applied_everywhere("with it again").await;
}

#[tokio::test(start_paused = true)]
async fn voter_needed_for_quorum_is_removed_only_after_the_dead_one() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let (needed, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let [needed_id, dead_id] = [needed, dead].map(|index| cluster.nodes[index].raft().id());
    cluster.kill(dead);
    let raft = cluster.nodes[leader].raft().clone();
    let has_lost_contact =
        |peer: &PeerHealth| peer.id == dead_id && peer.last_contact.is_none_or(|since| since.as_secs() > 2);
    wait_until("the leader loses contact with the dead voter", || raft.peer_health().iter().any(has_lost_contact))
        .await;
    let removed = tokio::time::timeout(crate::support::WAIT_TIMEOUT, raft.remove_server(needed_id)).await;
    let error = removed.expect("the removal must not hang").unwrap_err().to_string();
    assert!(error.contains(&cluster.nodes[dead].server.name) && error.contains("first remove"), "{error}");
    cluster.create_namespace("with the majority").await;
    raft.remove_server(dead_id).await.unwrap();
    raft.remove_server(needed_id).await.unwrap();
    cluster.create_namespace("alone").await;
}

#[tokio::test(start_paused = true)]
async fn server_that_lost_its_disk_is_rejected_until_it_is_removed() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("before").await;
    cluster.wait_applied_everywhere("before").await;
    let leader = cluster.leader().await;
    let lost = (leader + 1) % 3;
    let old_id = cluster.nodes[lost].raft().id();
    wait_until("the file that marks it as a member exists", || cluster.nodes[lost].directory.0.join("member").exists())
        .await;

    // Only the log is lost, which leaves the same id with an empty log.
    cluster.stop(lost).await;
    std::fs::remove_dir_all(cluster.nodes[lost].directory.0.join("log")).unwrap();
    cluster.start(lost).await;
    let reason = cluster.nodes[lost].raft().exclusion_reason().unwrap();
    assert!(reason.contains("is empty") && reason.contains("operator raft remove-peer"), "{reason}");
    cluster.create_namespace("meanwhile").await;
    assert!(!has_namespace(cluster.nodes[lost].raft(), "meanwhile"), "nothing is replicated to it");

    // The whole directory is lost, which gives a new id under the old name.
    cluster.stop(lost).await;
    std::fs::remove_dir_all(&cluster.nodes[lost].directory.0).unwrap();
    cluster.start(lost).await;
    let (id, server) = (cluster.nodes[lost].raft().id(), cluster.nodes[lost].server.clone());
    assert_ne!(id, old_id);
    let leader = cluster.leader().await;
    let raft = cluster.nodes[leader].raft().clone();
    let error = raft.add_learner(id, server.clone()).await.unwrap_err();
    assert!(error.to_string().contains(&format!("operator raft remove-peer -peer-id {old_id}")), "{error}");
    assert!(cluster.nodes[lost].raft().exclusion_reason().unwrap().contains("its disk was lost"));
    raft.remove_server(old_id).await.unwrap();
    // Nothing has to be done on the new server.
    raft.add_learner(id, server).await.unwrap();
    wait_until("the leader is in contact with the learner", || {
        raft.peer_health().iter().any(|peer| peer.id == id && peer.last_contact.is_some())
    })
    .await;
    raft.promote(&[id]).await.unwrap();
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    assert_eq!(cluster.nodes[lost].raft().exclusion_reason(), None);
}

#[tokio::test(start_paused = true)]
async fn server_with_an_old_copy_of_its_directory_is_detected() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("before").await;
    cluster.wait_applied_everywhere("before").await;
    let leader = cluster.leader().await;
    let reverted = (leader + 1) % 3;
    cluster.stop(reverted).await;
    let directory = cluster.nodes[reverted].directory.0.clone();
    let copy = directory.with_extension("copy");
    assert!(std::process::Command::new("cp").arg("-a").arg(&directory).arg(&copy).status().unwrap().success());
    cluster.start(reverted).await;
    for number in 0..20 {
        cluster.create_namespace(&format!("n{number}")).await;
    }
    cluster.wait_applied_everywhere("n19").await;
    let previous_leader = cluster.leader().await;
    cluster.kill(reverted);
    // The killed server stops once virtual time advances.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&copy, &directory).unwrap();
    cluster.restart(reverted).await;
    assert_eq!(cluster.leader().await, previous_leader, "the leader that tracked the acknowledgements is unchanged");
    wait_until("the server is excluded", || cluster.nodes[reverted].raft().exclusion_reason().is_some()).await;
    let reason = cluster.nodes[reverted].raft().exclusion_reason().unwrap();
    assert!(reason.contains("lost entries that it had acknowledged"), "{reason}");
    cluster.create_namespace("the other servers continue").await;
}

#[tokio::test(start_paused = true)]
async fn stale_copy_from_before_other_servers_joined_is_excluded() {
    let mut cluster = Cluster::without_bootstrap(0, |config| {
        config.bootstrap = if config.server.name == "s0.global" { Bootstrap::SingleServer } else { Bootstrap::Wait };
    })
    .await;
    cluster.add("s0").await;
    cluster.create_namespace("alone").await;
    cluster.stop(0).await;
    let directory = cluster.nodes[0].directory.0.clone();
    let copy = directory.with_extension("copy");
    assert!(std::process::Command::new("cp").arg("-a").arg(&directory).arg(&copy).status().unwrap().success());
    cluster.start(0).await;
    for name in ["s1", "s2"] {
        cluster.add(name).await;
    }
    let members = cluster.members();
    let first = cluster.nodes[0].raft().clone();
    for (id, server) in &members[1..] {
        first.add_learner(*id, server.clone()).await.unwrap();
    }
    wait_until("the leader is in contact with both", || {
        first.peer_health().iter().all(|peer| peer.last_contact.is_some())
    })
    .await;
    first.promote(&[members[1].0, members[2].0]).await.unwrap();
    drop(first);
    cluster.create_namespace("together").await;
    cluster.wait_applied_everywhere("together").await;
    cluster.kill(0);
    cluster.stop(2).await;
    // The killed server stops once virtual time advances.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    std::fs::remove_dir_all(&directory).unwrap();
    std::fs::rename(&copy, &directory).unwrap();
    cluster.restart(0).await;

    // A server without a leader does not follow the stale copy.
    let stale_raft = cluster.nodes[0].raft().clone();
    let (id, server) = members[1].clone();
    let error = stale_raft.add_learner(id, server).await.unwrap_err().to_string();
    assert!(error.contains("old copy of its data directory"), "{error}");
    // Once the other servers have a leader, the stale copy learns that it is excluded.
    cluster.start(2).await;
    wait_until("the server is excluded", || stale_raft.exclusion_reason().is_some() && !stale_raft.is_leader()).await;
    let reason = stale_raft.exclusion_reason().unwrap();
    assert!(reason.contains("is an old copy"), "{reason}");
    cluster.create_namespace("without it").await;
    let has_all =
        |index: usize| ["together", "without it"].iter().all(|name| has_namespace(cluster.nodes[index].raft(), name));
    wait_until("the other servers continue", || has_all(1) && has_all(2)).await;
    assert!(!has_namespace(&stale_raft, "without it"));
}

#[tokio::test(start_paused = true)]
async fn copied_directory_is_rejected_and_the_original_continues() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("before").await;
    cluster.wait_applied_everywhere("before").await;
    let leader = cluster.leader().await;
    let original = (leader + 1) % 3;
    cluster.stop(original).await;
    let copied = cluster.nodes.len();
    cluster.add("copy").await;
    cluster.stop(copied).await;
    let (from, to) = (cluster.nodes[original].directory.0.clone(), cluster.nodes[copied].directory.0.clone());
    std::fs::remove_dir_all(&to).unwrap();
    assert!(std::process::Command::new("cp").arg("-a").arg(&from).arg(&to).status().unwrap().success());
    cluster.start(original).await;
    cluster.create_namespace("original is back").await;
    cluster.wait_applied_everywhere("original is back").await;
    cluster.start(copied).await;
    assert_eq!(cluster.nodes[copied].raft().id(), cluster.nodes[original].raft().id());
    let leader = cluster.leader().await;
    let (id, server) = (cluster.nodes[copied].raft().id(), cluster.nodes[copied].server.clone());
    let error = cluster.nodes[leader].raft().update_address(id, server).await.unwrap_err();
    assert!(matches!(error, MembershipError::DuplicateId { .. }), "{error}");
    wait_until("the copy is excluded", || cluster.nodes[copied].raft().exclusion_reason().is_some()).await;
    let reason = cluster.nodes[copied].raft().exclusion_reason().unwrap();
    assert!(reason.contains("was copied"), "{reason}");
    assert!(cluster.nodes[original].raft().exclusion_reason().is_none());
    cluster.create_namespace("after").await;
    wait_until("the original has the new write", || has_namespace(cluster.nodes[original].raft(), "after")).await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_moved_is_reached_at_its_new_address() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let moved = (leader + 1) % 3;
    cluster.stop(moved).await;
    cluster.nodes[moved].server = Server { name: "s9.global".into(), address: "s9:4647".into() };
    cluster.start(moved).await;
    let leader = cluster.leader().await;
    let (id, server) = (cluster.nodes[moved].raft().id(), cluster.nodes[moved].server.clone());
    cluster.nodes[leader].raft().update_address(id, server).await.unwrap();
    cluster.create_namespace("there").await;
    cluster.wait_applied_everywhere("there").await;
    assert!(cluster.nodes[moved].raft().exclusion_reason().is_none());
}

#[tokio::test(start_paused = true)]
async fn servers_that_all_moved_elect_a_leader_with_discovered_addresses() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    for index in 0..3 {
        cluster.stop(index).await;
    }
    for index in 0..3 {
        cluster.nodes[index].server.address = format!("m{index}:4647");
        cluster.start(index).await;
    }
    let members = cluster.members();
    for node in &cluster.nodes {
        for (id, server) in members.iter().filter(|(id, _)| *id != node.raft().id()) {
            node.raft().use_discovered_address(*id, server.clone()).await.unwrap();
        }
    }
    cluster.create_namespace("there").await;
    let leader = cluster.leader().await;
    for (id, server) in members {
        cluster.nodes[leader].raft().update_address(id, server).await.unwrap();
    }
    cluster.wait_applied_everywhere("there").await;

    // An address discovered without a leader overrides the recorded one only until a leader records another, even if
    // the server returns to its first address.
    let moved = (leader + 1) % 3;
    for (address, name) in [("m9:4647".to_owned(), "elsewhere"), (format!("s{moved}:4647"), "back")] {
        cluster.stop(moved).await;
        cluster.nodes[moved].server.address = address;
        cluster.start(moved).await;
        let leader = cluster.leader().await;
        let (id, server) = cluster.members()[moved].clone();
        cluster.nodes[leader].raft().update_address(id, server).await.unwrap();
        cluster.create_namespace(name).await;
        cluster.wait_applied_everywhere(name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_moved_updates_its_own_address() {
    let mut cluster = Cluster::bootstrap(1, |_| {}).await;
    cluster.stop(0).await;
    cluster.nodes[0].server.address = "s9:4647".into();
    cluster.start(0).await;
    let (id, server) = cluster.members()[0].clone();
    let raft = cluster.nodes[0].raft().clone();
    assert_ne!(raft.configuration().members[0].server, server);
    raft.update_address(id, server.clone()).await.unwrap();
    assert_eq!(raft.configuration().members[0].server, server);
    cluster.add("s1").await;
    let (id, server) = cluster.members()[1].clone();
    raft.add_learner(id, server).await.unwrap();
    cluster.create_namespace("there").await;
    cluster.wait_applied_everywhere("there").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_json_recovers_a_lost_quorum_with_all_acknowledged_writes() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    for number in 0..10 {
        cluster.create_namespace(&format!("n{number}")).await;
    }
    let leader = cluster.leader().await;
    let survivor_id = cluster.nodes[leader].raft().id();
    let address = cluster.nodes[leader].server.address.clone();
    for index in 0..3 {
        cluster.kill(index);
    }
    let path = cluster.nodes[leader].directory.0.join("peers.json");
    std::fs::write(&path, "[]").unwrap();
    let error = loop {
        match Raft::open(cluster.config(leader)).await {
            Err(OpenError::InUse { .. }) => {}
            other => break other.unwrap_err().to_string(),
        }
    };
    assert!(error.contains("peers.json") && error.contains("names no voter"), "{error}");
    std::fs::write(&path, format!(r#"[{{"id":"{survivor_id}","address":"{address}","non_voter":false}}]"#)).unwrap();
    cluster.restart(leader).await;
    assert!(!path.exists() && path.with_file_name("peers.applied.json").exists());
    let raft = cluster.nodes[leader].raft();
    assert!(raft.leadership().borrow().is_leader);
    assert_eq!(raft.configuration().members.len(), 1);
    assert!((0..10).all(|number| has_namespace(raft, &format!("n{number}"))));
    raft.propose(upsert_namespace("after")).await.unwrap();
    cluster.stop(leader).await;
    cluster.start(leader).await;
    assert!(has_namespace(cluster.nodes[leader].raft(), "after"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_of_two_servers_keeps_the_longer_log() {
    let mut cluster = Cluster::bootstrap(3, |_| {}).await;
    cluster.create_namespace("all").await;
    cluster.wait_applied_everywhere("all").await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    cluster.kill(lagging);
    for number in 0..10 {
        cluster.create_namespace(&format!("n{number}")).await;
    }
    let members: Vec<String> = [leader, lagging]
        .iter()
        .map(|index| {
            let node = &cluster.nodes[*index];
            let version = std::fs::read_to_string(node.directory.0.join("version.json")).unwrap();
            let version: serde_json::Value = serde_json::from_str(&version).unwrap();
            format!(r#"{{"id":{},"address":"{}"}}"#, version["server"], node.server.address)
        })
        .collect();
    cluster.kill(leader);
    cluster.kill((leader + 2) % 3);
    for index in [leader, lagging] {
        std::fs::write(cluster.nodes[index].directory.0.join("peers.json"), format!("[{}]", members.join(",")))
            .unwrap();
        cluster.restart(index).await;
    }
    cluster.create_namespace("after").await;
    cluster.wait_applied_everywhere("after").await;
    for index in [leader, lagging] {
        let raft = cluster.nodes[index].raft();
        assert!((0..10).all(|number| has_namespace(raft, &format!("n{number}"))));
        assert_eq!(raft.configuration().members.len(), 2);
    }
}
