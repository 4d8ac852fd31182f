//! Encrypted gossip pools over real sockets: key rotation without packet loss, key mismatches, and traffic that is not
//! valid gossip.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use nomadd_gossip::{Config, GossipKey, JoinError, Keyring, KeyringError, generate_key};

use super::common::{Pool, config, start, wait_until};

fn keyring_with(key: &str) -> Option<Keyring> {
    Some(Keyring::in_memory(key).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_rotation_drops_no_packets() {
    let (old, new) = (generate_key().unwrap(), generate_key().unwrap());
    // A delay on a busy host must not count as a failure.
    let configure = |config: &mut Config| {
        config.keyring = keyring_with(&old);
        config.timing.base_suspicion_timeout = std::time::Duration::from_secs(600);
    };
    let pool = Pool::start_with(4, configure).await;
    pool.wait_until_all_alive(4).await;
    let a = &pool.members[0];
    let key = |text: &str| GossipKey::from_base64(text).unwrap();

    let list_report = a.keyring_list().await.unwrap();
    assert_eq!((list_report.member_count, list_report.response_count, list_report.errors.len()), (4, 4, 0));
    assert_eq!(list_report.keys, BTreeMap::from([(key(&old), 4)]));
    assert!(!format!("{list_report:?}").contains(&old), "Debug output must not contain the key");

    assert!(matches!(a.keyring_use(&new).await, Err(KeyringError::UnknownKey)));
    assert!(matches!(a.keyring_remove(&old).await, Err(KeyringError::RemovingPrimary)));
    assert!(matches!(a.keyring_install("short").await, Err(KeyringError::Key(_))));
    let install_report = a.keyring_install(&new).await.unwrap();
    assert_eq!((install_report.response_count, install_report.keys[&key(&new)]), (4, 4));
    let use_report = pool.members[2].keyring_use(&new).await.unwrap();
    assert_eq!((use_report.response_count, use_report.primary_keys.clone()), (4, BTreeMap::from([(key(&new), 4)])));
    assert!(pool.members.iter().all(|gossip| gossip.stats().dropped.wrong_key == 0), "both keys are known");
    let remove_report = pool.members[3].keyring_remove(&old).await.unwrap();
    assert_eq!(
        (remove_report.response_count, remove_report.errors.len(), remove_report.keys),
        (4, 0, BTreeMap::from([(key(&new), 4)]))
    );
    // Packets encrypted with the old key may arrive after it is removed. After those, none may be dropped for a wrong
    // key.
    let wrong_key_drops = || pool.members.iter().map(|gossip| gossip.stats().dropped.wrong_key).sum::<u64>();
    let (mut last_count, mut rounds) = (u64::MAX, 0);
    while wrong_key_drops() != last_count {
        (last_count, rounds) = (wrong_key_drops(), rounds + 1);
        assert!(rounds < 20, "packets are still lost: {last_count}");
        let before: Vec<u64> = pool.members.iter().map(|gossip| gossip.stats().received).collect();
        wait_until("packets pass under the new key", || {
            pool.members.iter().zip(&before).all(|(gossip, before)| gossip.stats().received > before + 20)
        })
        .await;
    }
    pool.wait_until_all_alive(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyring_report_names_unreachable_members() {
    let old = generate_key().unwrap();
    let pool = Pool::start_with(3, |config| {
        config.keyring = keyring_with(&old);
        // It must still count as alive when it is queried.
        config.timing.base_suspicion_timeout = std::time::Duration::from_secs(600);
    })
    .await;
    pool.wait_until_all_alive(3).await;
    pool.members[1].stop().await;
    let report = pool.members[0].keyring_install(&generate_key().unwrap()).await.unwrap();
    assert_eq!((report.member_count, report.response_count), (3, 2));
    assert_eq!(report.errors.keys().map(|name| &**name).collect::<Vec<_>>(), ["b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn use_key_is_rejected_if_a_member_may_lack_the_key() {
    let (old, new) = (generate_key().unwrap(), generate_key().unwrap());
    let mut pool = Pool::start_with(2, |config| {
        config.keyring = keyring_with(&old);
        // The stopped member must still count as alive.
        config.timing.base_suspicion_timeout = std::time::Duration::from_secs(600);
    })
    .await;
    pool.wait_until_all_alive(2).await;
    pool.members[0].keyring_install(&new).await.unwrap();
    // A member that missed the installation.
    let mut late_joiner = config("late");
    late_joiner.keyring = keyring_with(&old);
    let late_joiner = start(late_joiner).await;
    assert_eq!(late_joiner.join(&[pool.address(0)]).await.joined, 1);
    pool.members.push(late_joiner);
    pool.wait_until_all_alive(3).await;

    let key = GossipKey::from_base64(&old).unwrap();
    let assert_use_rejected = async |message: &str| {
        let error = pool.members[0].keyring_use(&new).await.unwrap_err();
        assert!(matches!(&error, KeyringError::WouldIsolateMember { member, .. } if *member == "late"), "{error:?}");
        assert!(error.to_string().contains(message), "{error}");
        let list_report = pool.members[0].keyring_list().await.unwrap();
        assert_eq!(
            list_report.primary_keys,
            BTreeMap::from([(key.clone(), list_report.response_count)]),
            "no member may use the new key"
        );
    };
    assert_use_rejected("install it first").await;
    assert_eq!(pool.members[0].keyring_install(&new).await.unwrap().response_count, 3);
    pool.members[2].stop().await;
    assert_use_rejected("cannot reach").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_reports_the_kind_of_key_mismatch() {
    let (key_a, key_b) = (generate_key().unwrap(), generate_key().unwrap());
    let mut config_a = config("a");
    config_a.keyring = keyring_with(&key_a);
    let a = start(config_a).await;
    let address = a.local_member().address;
    let unencrypted = start(config("clear")).await;
    let mut config_mismatched = config("other");
    config_mismatched.keyring = keyring_with(&key_b);
    let mismatched = start(config_mismatched).await;

    for (from, to, expected) in [
        (&unencrypted, address, JoinError::EncryptionRequired { address }),
        (&mismatched, address, JoinError::KeyMismatch { address }),
        (
            &a,
            unencrypted.local_member().address,
            JoinError::PeerUnencrypted { address: unencrypted.local_member().address },
        ),
    ] {
        let report = from.join(&[to.to_string()]).await;
        assert_eq!(report.joined, 0);
        assert_eq!(report.errors[0].1, expected);
        assert!(report.errors[0].1.to_string().contains("`encrypt`"), "the error must name the setting");
    }
    let text = JoinError::KeyMismatch { address }.to_string();
    assert!(text.contains("remove `server/serf.keyring`"), "the file takes precedence over the setting: {text}");
    // Each peer gets its rejection before the counter is incremented.
    wait_until("all three mismatches are counted", || {
        let dropped = a.stats().dropped;
        (dropped.unencrypted, dropped.wrong_key, unencrypted.stats().dropped.encrypted) == (1, 1, 1)
    })
    .await;
    assert_eq!(a.members().len(), 1);
    assert!(matches!(unencrypted.keyring_list().await, Err(KeyringError::NoKeyring)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_traffic_is_counted_by_kind_and_ignored() {
    let mut config_a = config("a");
    config_a.keyring = keyring_with(&generate_key().unwrap());
    let a = start(config_a).await;
    let address = a.local_member().address;
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for packet in [&b"hello"[..], &[0xd1; 40], &[0xd2; 100], &[7; 1600], &[]] {
        socket.send_to(packet, address).unwrap();
    }
    wait_until("datagrams are counted", || {
        let dropped = a.stats().dropped;
        (dropped.unknown_protocol, dropped.unencrypted, dropped.wrong_key, dropped.oversized) == (2, 1, 1, 1)
    })
    .await;
    // HTTP at the gossip port.
    let response = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        response
    })
    .await
    .unwrap();
    assert!(response.is_empty());
    wait_until("the connection is counted", || a.stats().dropped.unknown_protocol == 3).await;
    assert_eq!(a.members().len(), 1);
}
