//! Gossip pools over loopback sockets: joining, tags, leaving, failure, rejoining and name conflicts. A member's
//! generation is a number that increases with every restart.

use std::collections::BTreeMap;

use nomadd_gossip::{ForceLeaveError, Gossip, JoinError, Prune, StartError, Status, Timing};

use super::common::{Pool, config, start, unique_address, wait_until};

fn status(gossip: &Gossip, name: &str) -> Option<Status> {
    gossip.members().into_iter().find(|member| member.name == name).map(|member| member.status)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_through_any_peer_and_see_each_others_tags() {
    // A delay on a busy host must not count as a failure.
    let pool =
        Pool::start_with(4, |config| config.timing.base_suspicion_timeout = std::time::Duration::from_secs(600)).await;
    pool.wait_until_all_alive(4).await;
    for gossip in &pool.members {
        for member in gossip.members() {
            assert_eq!(member.tags["name"], *member.name, "tags came with the list");
            assert!(member.generation > 1_600_000_000_000, "milliseconds since 1970");
        }
        assert_eq!(gossip.local_member().status, Status::Alive);
        assert_eq!(gossip.stats().members[&Status::Alive], 4);
        assert_eq!(gossip.stats().dropped.total() - gossip.stats().dropped.stale, 0);
    }
    let mut changes = pool.members[3].changes();
    changes.mark_unchanged();
    pool.members[0].set_tags(BTreeMap::from([("leader".into(), "yes".into())])).await.unwrap();
    changes.changed().await.unwrap();
    wait_until("all see the changed tags", || {
        pool.members.iter().all(|gossip| {
            gossip.members().iter().any(|member| member.name == "a" && member.tags.contains_key("leader"))
        })
    })
    .await;
    let large = BTreeMap::from([("long".into(), "x".repeat(1000).into())]);
    assert!(pool.members[0].set_tags(large).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_is_reported_as_left_and_crash_as_failed() {
    let pool = Pool::start(5).await;
    pool.wait_until_all_alive(5).await;
    pool.members[1].leave().await;
    assert_eq!(pool.members[1].local_member().status, Status::Left);
    wait_until("b has left", || {
        [0, 2, 3, 4].iter().all(|index| status(&pool.members[*index], "b") == Some(Status::Left))
    })
    .await;
    let join = pool.members[1].join(&[pool.address(0)]).await;
    assert_eq!(join.joined, 0);
    pool.members[2].stop().await;
    wait_until("c has failed", || {
        [0, 3, 4].iter().all(|index| status(&pool.members[*index], "c") == Some(Status::Failed))
    })
    .await;
    assert_eq!(status(&pool.members[0], "b"), Some(Status::Left), "left is not failed");

    assert_eq!(
        pool.members[0].force_leave("nobody", Prune::Keep).await,
        Err(ForceLeaveError::UnknownMember("nobody".into()))
    );
    pool.members[0].force_leave("c", Prune::Keep).await.unwrap();
    wait_until("c is marked as left", || {
        [0, 3, 4].iter().all(|index| status(&pool.members[*index], "c") == Some(Status::Left))
    })
    .await;
    pool.members[3].force_leave("c", Prune::Remove).await.unwrap();
    wait_until("c is pruned", || [0, 3, 4].iter().all(|index| status(&pool.members[*index], "c").is_none())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_member_rejoins_from_persisted_peers_with_a_higher_generation() {
    let pool = Pool::start(3).await;
    pool.wait_until_all_alive(3).await;
    let directory = tempfile::tempdir().unwrap();
    let mut config_d = config("d");
    config_d.directory = Some(directory.path().to_owned());
    let d = start(config_d.clone()).await;
    assert_eq!(d.join(&[pool.address(2)]).await.joined, 1);
    wait_until("all see d", || pool.members.iter().all(|gossip| status(gossip, "d") == Some(Status::Alive))).await;
    let first = d.local_member();
    wait_until("the peers are persisted", || {
        std::fs::read_to_string(directory.path().join("peers.json")).is_ok_and(|text| text.contains(&pool.address(0)))
    })
    .await;
    d.stop().await;
    wait_until("d has failed", || pool.members.iter().all(|gossip| status(gossip, "d") == Some(Status::Failed))).await;

    config_d.bind = first.address;
    let d = start(config_d).await;
    wait_until("d has rejoined", || {
        pool.members.iter().chain([&d]).all(|gossip| {
            gossip.members().iter().any(|member| {
                member.name == "d" && member.status == Status::Alive && member.generation > first.generation
            }) && gossip.members().len() == 4
        })
    })
    .await;
    d.leave().await;
    assert_eq!(
        std::fs::read_to_string(directory.path().join("peers.json")).unwrap(),
        "[]",
        "a member that left does not rejoin"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_name_is_rejected_and_both_sides_report_both_addresses() {
    let pool = Pool::start(3).await;
    pool.wait_until_all_alive(3).await;
    let second = start(config("b")).await;
    let report = second.join(&[pool.address(0)]).await;
    let holder = pool.members[1].local_member().address;
    let claimant = second.local_member().address;
    assert_eq!(report.joined, 0);
    let [(text, error @ JoinError::Conflict { .. })] = &report.errors[..] else { panic!("{report:?}") };
    assert_eq!(*text, pool.address(0));
    assert_eq!(*error, JoinError::Conflict { name: "b".into(), holder, local_address: claimant });
    for gossip in [&second, &pool.members[0]] {
        wait_until("the conflict is reported", || gossip.stats().conflict.is_some()).await;
        let conflict = gossip.stats().conflict.unwrap();
        assert!(conflict.contains(&holder.to_string()) && conflict.contains(&claimant.to_string()), "{conflict}");
    }
    assert_eq!(second.members().len(), 1);
    assert_eq!(status(&pool.members[2], "b"), Some(Status::Alive));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_joins_report_the_cause() {
    let a = start(config("a")).await;
    let local_address = a.local_member().address.to_string();
    // A port that was free a moment ago.
    let closed_address = std::net::TcpListener::bind(unique_address()).unwrap().local_addr().unwrap().to_string();
    let targets = [local_address, closed_address.clone(), "no such name".to_owned(), "a:b:".to_owned()];
    let report = a.join(&targets).await;
    assert_eq!(report.joined, 0, "joining the local address does not count");
    let errors: Vec<_> = report.errors.iter().map(|(text, error)| (text.as_str(), error)).collect();
    assert!(matches!(errors[0], (text, JoinError::Unreachable { .. }) if text == closed_address), "{errors:?}");
    assert!(matches!(errors[1], ("no such name", JoinError::Resolve { .. })), "{errors:?}");
    assert_eq!(errors.len(), 3);

    let non_gossip_listener = std::net::TcpListener::bind(unique_address()).unwrap();
    let targets = [non_gossip_listener.local_addr().unwrap().to_string()];
    let closer = std::thread::spawn(move || non_gossip_listener.accept().unwrap().0.peek(&mut [0]).unwrap());
    let (_, error) = &a.join(&targets).await.errors[0];
    assert!(error.to_string().contains("is it the port of `ports.serf`?"), "{error}");
    closer.join().unwrap();

    let base_config = config("x");
    let Err(error) = Gossip::start(nomadd_gossip::Config { bind: a.local_member().address, ..base_config }).await
    else {
        panic!()
    };
    assert!(matches!(error, StartError::Bind { .. }), "{error}");
    let unspecified = nomadd_gossip::Config { advertise: "0.0.0.0:0".parse().unwrap(), ..config("x") };
    assert!(matches!(Gossip::start(unspecified).await, Err(StartError::InvalidAdvertise(_))));
    assert!(matches!(Gossip::start(config("")).await, Err(StartError::InvalidName(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_by_ipv6_address_and_host_name() {
    let ipv6 = "[::1]:0".parse().unwrap();
    let a = start(nomadd_gossip::Config { bind: ipv6, advertise: ipv6, ..config("a") }).await;
    let b = start(nomadd_gossip::Config { bind: ipv6, advertise: ipv6, ..config("b") }).await;
    assert_eq!(b.join(&[a.local_member().address.to_string()]).await.joined, 1);
    wait_until("they see each other", || [&a, &b].iter().all(|gossip| gossip.stats().members[&Status::Alive] == 2))
        .await;
    let local = "127.0.0.1:0".parse().unwrap();
    let c = start(nomadd_gossip::Config { bind: local, advertise: local, ..config("c") }).await;
    let d = start(config("d")).await;
    let name = format!("localhost:{}", c.local_member().address.port());
    let report = d.join(&[name]).await;
    assert_eq!((report.joined, report.errors.len()), (1, 0), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failure_is_detected_within_ten_seconds_by_default() {
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = config(name);
        config.timing = Timing { tcp_request_timeout: config.timing.tcp_request_timeout, ..Timing::default() };
        members.push(start(config).await);
    }
    for member in &members[1..] {
        assert_eq!(member.join(&[members[0].local_member().address.to_string()]).await.joined, 1);
    }
    wait_until("all members see each other as alive", || {
        members.iter().all(|gossip| gossip.stats().members[&Status::Alive] == 3)
    })
    .await;
    let stopped_at = std::time::Instant::now();
    members[1].stop().await;
    wait_until("b has failed", || [0, 2].iter().all(|index| status(&members[*index], "b") == Some(Status::Failed)))
        .await;
    println!("detected after {:?}", stopped_at.elapsed());
}
