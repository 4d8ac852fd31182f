//! Encrypted pools over real sockets: key rotation without packet loss, key mismatches, and foreign traffic.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use nomadd_gossip::{Config, GossipKey, JoinError, Keyring, KeyringError, generate_key};

use super::common::{Pool, config, start, wait_until};

fn ring(key: &str) -> Option<Keyring> {
    Some(Keyring::in_memory(key).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_rotated_without_a_drop() {
    let (old, new) = (generate_key().unwrap(), generate_key().unwrap());
    // A delay on a busy host must not count as a failure.
    let configure = |config: &mut Config| {
        config.keyring = ring(&old);
        config.timing.suspicion = std::time::Duration::from_secs(600);
    };
    let pool = Pool::start_with(4, configure).await;
    pool.all_alive(4).await;
    let a = &pool.members[0];
    let key = |text: &str| GossipKey::from_base64(text).unwrap();

    let listed = a.keyring_list().await.unwrap();
    assert_eq!((listed.nodes, listed.responses, listed.errors.len()), (4, 4, 0));
    assert_eq!(listed.keys, BTreeMap::from([(key(&old), 4)]));
    assert!(!format!("{listed:?}").contains(&old), "no key in debug");

    assert!(matches!(a.keyring_use(&new).await, Err(KeyringError::Unknown)));
    assert!(matches!(a.keyring_remove(&old).await, Err(KeyringError::Primary)));
    assert!(matches!(a.keyring_install("short").await, Err(KeyringError::Key(_))));
    let installed = a.keyring_install(&new).await.unwrap();
    assert_eq!((installed.responses, installed.keys[&key(&new)]), (4, 4));
    let used = pool.members[2].keyring_use(&new).await.unwrap();
    assert_eq!((used.responses, used.primary.clone()), (4, BTreeMap::from([(key(&new), 4)])));
    assert!(pool.members.iter().all(|gossip| gossip.stats().dropped.wrong_key == 0), "both keys are known");
    let removed = pool.members[3].keyring_remove(&old).await.unwrap();
    assert_eq!((removed.responses, removed.errors.len(), removed.keys), (4, 0, BTreeMap::from([(key(&new), 4)])));
    // Packets encrypted with the old key may arrive after it is removed. After those, none may be dropped for a wrong
    // key.
    let lost = || pool.members.iter().map(|gossip| gossip.stats().dropped.wrong_key).sum::<u64>();
    let (mut known, mut rounds) = (u64::MAX, 0);
    while lost() != known {
        (known, rounds) = (lost(), rounds + 1);
        assert!(rounds < 20, "packets are still lost: {known}");
        let before: Vec<u64> = pool.members.iter().map(|gossip| gossip.stats().received).collect();
        wait_until("packets pass under the new key", || {
            pool.members.iter().zip(&before).all(|(gossip, before)| gossip.stats().received > before + 20)
        })
        .await;
    }
    pool.all_alive(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_down_is_named_when_keys_change() {
    let old = generate_key().unwrap();
    let pool = Pool::start_with(3, |config| {
        config.keyring = ring(&old);
        // It must still count as alive when it is queried.
        config.timing.suspicion = std::time::Duration::from_secs(600);
    })
    .await;
    pool.all_alive(3).await;
    pool.members[1].stop().await;
    let report = pool.members[0].keyring_install(&generate_key().unwrap()).await.unwrap();
    assert_eq!((report.nodes, report.responses), (3, 2));
    assert_eq!(report.errors.keys().map(|name| &**name).collect::<Vec<_>>(), ["b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_key_is_used_that_a_member_may_lack() {
    let (old, new) = (generate_key().unwrap(), generate_key().unwrap());
    let mut pool = Pool::start_with(2, |config| {
        config.keyring = ring(&old);
        // The stopped member must still count as alive.
        config.timing.suspicion = std::time::Duration::from_secs(600);
    })
    .await;
    pool.all_alive(2).await;
    pool.members[0].keyring_install(&new).await.unwrap();
    // A member that missed the installation.
    let mut late = config("late");
    late.keyring = ring(&old);
    let late = start(late).await;
    assert_eq!(late.join(&[pool.address(0)]).await.joined, 1);
    pool.members.push(late);
    pool.all_alive(3).await;

    let key = GossipKey::from_base64(&old).unwrap();
    let refused = async |message: &str| {
        let error = pool.members[0].keyring_use(&new).await.unwrap_err();
        assert!(matches!(&error, KeyringError::CutOff { member, .. } if *member == "late"), "{error:?}");
        assert!(error.to_string().contains(message), "{error}");
        let listed = pool.members[0].keyring_list().await.unwrap();
        assert_eq!(listed.primary, BTreeMap::from([(key.clone(), listed.responses)]), "no member may use the new key");
    };
    refused("install it first").await;
    assert_eq!(pool.members[0].keyring_install(&new).await.unwrap().responses, 3);
    pool.members[2].stop().await;
    refused("cannot reach").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_names_the_kind_of_key_mismatch() {
    let (one, two) = (generate_key().unwrap(), generate_key().unwrap());
    let mut config_a = config("a");
    config_a.keyring = ring(&one);
    let a = start(config_a).await;
    let address = a.local().address;
    let clear = start(config("clear")).await;
    let mut config_other = config("other");
    config_other.keyring = ring(&two);
    let other = start(config_other).await;

    for (from, to, expected) in [
        (&clear, address, JoinError::KeyWanted { address }),
        (&other, address, JoinError::OtherKey { address }),
        (&a, clear.local().address, JoinError::NoKeyThere { address: clear.local().address }),
    ] {
        let report = from.join(&[to.to_string()]).await;
        assert_eq!(report.joined, 0);
        assert_eq!(report.errors[0].1, expected);
        assert!(report.errors[0].1.to_string().contains("`encrypt`"), "the error must name the setting");
    }
    let text = JoinError::OtherKey { address }.to_string();
    assert!(text.contains("remove `server/serf.keyring`"), "the file takes precedence over the setting: {text}");
    // Each peer gets its rejection before the counter is incremented.
    wait_until("all three mismatches are counted", || {
        let dropped = a.stats().dropped;
        (dropped.unencrypted, dropped.wrong_key, clear.stats().dropped.encrypted) == (1, 1, 1)
    })
    .await;
    assert_eq!(a.members().len(), 1);
    assert!(matches!(clear.keyring_list().await, Err(KeyringError::NoKeyring)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_traffic_is_counted_by_kind_and_ignored() {
    let mut config_a = config("a");
    config_a.keyring = ring(&generate_key().unwrap());
    let a = start(config_a).await;
    let address = a.local().address;
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for packet in [&b"hello"[..], &[0xd1; 40], &[0xd2; 100], &[7; 1600], &[]] {
        socket.send_to(packet, address).unwrap();
    }
    wait_until("datagrams are counted", || {
        let dropped = a.stats().dropped;
        (dropped.foreign, dropped.unencrypted, dropped.wrong_key, dropped.oversized) == (2, 1, 1, 1)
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
    wait_until("the connection is counted", || a.stats().dropped.foreign == 3).await;
    assert_eq!(a.members().len(), 1);
}
