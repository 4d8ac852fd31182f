//! Tests of the host pool, the gossip pool of all agents, over loopback sockets. A server proves its role with a record
//! signed by the cluster's root key. To locate is to ask a member for the servers' addresses.

use nomadd_model::Bytes;
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use super::*;

fn root_key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn server_gossip_key(seed: u8) -> GossipKey {
    use base64::Engine as _;
    GossipKey::from_base64(&base64::engine::general_purpose::STANDARD.encode([seed; 32])).unwrap()
}

fn credentials(keys: &[GossipKey], server: Option<ServerRecord>) -> PoolCredentials {
    PoolCredentials::derive(keys, vec![Bytes(root_key(1).public_key().as_ref().to_vec())], server)
}

fn record(pool: &HostGossipPool, key: &Ed25519KeyPair) -> Option<ServerRecord> {
    let name = pool.0.local.member_name();
    let sign = |message: &[u8]| Some(key.sign(message).as_ref().to_vec());
    ServerRecord::signed("global", &name, pool.address(), &format!("{name}:4647"), sign)
}

async fn bind_sockets() -> (Sockets, SocketAddr) {
    let sockets = Sockets::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = ([127, 0, 0, 1], sockets.port()).into();
    (sockets, address)
}

fn host_on(name: &str, sockets: Sockets, advertise: SocketAddr) -> HostGossipPool {
    let is_server = name.starts_with("server");
    let local = LocalHost {
        name: name.to_owned(),
        region: "global".to_owned(),
        datacenter: "dc1".to_owned(),
        version: "1".to_owned(),
        server_id: is_server.then(|| name.to_owned()),
        node_id: (!is_server).then(|| name.to_owned()),
    };
    HostGossipPool::new(local, sockets, advertise, Timing::for_tests(), Runtime::with_blocking_threads(1))
}

async fn host(name: &str) -> HostGossipPool {
    let (sockets, address) = bind_sockets().await;
    host_on(name, sockets, address)
}

async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

fn roles(pool: &HostGossipPool) -> Vec<String> {
    pool.hosts().into_iter().map(|host| format!("{} {}", host.name, host.role)).collect()
}

#[tokio::test]
async fn server_role_requires_a_record_signed_with_a_root_key() {
    let keys = [server_gossip_key(7)];
    let [server, client, self_signed, impersonator] =
        [host("server").await, host("client").await, host("self-signed").await, host("impersonator").await];
    let genuine = record(&server, &root_key(1));
    server.apply_credentials(credentials(&keys, genuine.clone())).await.unwrap();
    client.apply_credentials(credentials(&keys, None)).await.unwrap();
    self_signed.apply_credentials(credentials(&keys, record(&self_signed, &root_key(2)))).await.unwrap();
    let copy = ServerRecord { member: "impersonator".to_owned(), ..genuine.clone().unwrap() };
    impersonator.apply_credentials(credentials(&keys, Some(copy))).await.unwrap();
    for member in [&self_signed, &impersonator, &client] {
        wait_until(async || member.join(&[server.address()]).await).await;
    }
    wait_until(async || roles(&client) == ["impersonator client", "self-signed client", "server server"]).await;
    assert_eq!(client.servers(), [genuine.unwrap()]);

    // A new client needs no key to locate servers, and a registered client rejects records that no root key signed.
    let verify_keys = client.credentials().verify_keys;
    let locate_via = async |pool: &HostGossipPool| locate(&pool.address().to_string()).await.unwrap();
    wait_until(async || locate_via(&client).await.trusted_addresses("global", &[]) == ["server:4647"]).await;
    wait_until(async || locate_via(&self_signed).await.trusted_addresses("global", &verify_keys) == ["server:4647"])
        .await;
    assert_eq!(locate_via(&client).await.trusted_addresses("other-region", &[]), [""; 0]);
}

#[tokio::test]
async fn pool_keys_derive_from_server_keys_and_members_cannot_change_them() {
    let (first, second) = (host("first").await, host("second").await);
    assert_ne!(server_gossip_key(7).for_host_pool(), server_gossip_key(7));
    first.apply_credentials(credentials(&[server_gossip_key(7)], None)).await.unwrap();
    for other_keys in [vec![], vec![server_gossip_key(8)]] {
        second.apply_credentials(credentials(&other_keys, None)).await.unwrap();
        assert!(!second.join(&[first.address()]).await);
    }
    second.apply_credentials(credentials(&[server_gossip_key(7), server_gossip_key(8)], None)).await.unwrap();
    wait_until(async || second.join(&[first.address()]).await).await;

    let report = second.gossip().unwrap().keyring_install(&server_gossip_key(9).to_base64()).await.unwrap();
    assert!(report.errors.contains_key("first"), "{report:?}");
    assert_eq!(first.gossip().unwrap().keyring().unwrap().keys(), [server_gossip_key(7).for_host_pool()]);
}

#[tokio::test]
async fn host_unreachable_at_its_advertised_address_does_not_join() {
    let member = host("member").await;
    let ((sockets, _), (_idle_sockets, advertised)) = (bind_sockets().await, bind_sockets().await);
    let behind_nat = host_on("behind-nat", sockets, advertised);
    for pool in [&member, &behind_nat] {
        pool.apply_credentials(credentials(&[], None)).await.unwrap();
    }
    assert!(!behind_nat.join(&[member.address()]).await);
    assert_eq!(member.hosts(), []);
}

#[test]
fn idle_traffic_does_not_grow_with_the_pool() {
    let (small, large) = (idle_bytes_per_second(50).unwrap(), idle_bytes_per_second(1000).unwrap());
    assert!(small > 100.0 && small < 1000.0 && large < small * 1.1, "{small} {large}");
}
