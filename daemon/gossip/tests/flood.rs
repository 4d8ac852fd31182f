//! Floods of packets and connections from a hostile peer must neither leak memory nor stop a gossip member.
//!
//! This is a separate binary because it measures the whole process.

#![expect(clippy::unwrap_used, reason = "a test that cannot start a member has failed")]

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use nomadd_gossip::{Config, Gossip, Keyring, Status, Timing, generate_key};
use nomadd_runtime::Runtime;

/// Resident bytes of this process.
fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap();
    text.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4096
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends every kind of packet that an attacker can forge, and opens connections that send garbage or nothing.
fn attack(address: SocketAddr, rounds: u64) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut rng_state = 0x9e37_79b9_u64;
    let mut packet = [0; 1500];
    let mut idle_connections = Vec::new();
    for round in 0..rounds {
        for byte in &mut packet {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            *byte = (rng_state >> 56) as u8;
        }
        packet[0] = [0xd1, 0xd2, 0xd3, packet[0]][(round % 4) as usize];
        let _ = socket.send_to(&packet[..(rng_state % 1500) as usize], address);
        if round % 100 == 0
            && let Ok(mut stream) = TcpStream::connect(address)
        {
            let _ = match round % 300 {
                0 => stream.write_all(&[0xff; 64]),
                100 => stream.write_all(&[&[0, 0, 0, 49], &packet[..49]].concat()),
                _ => Ok(()),
            };
            idle_connections.push(stream);
            if idle_connections.len() > 20 {
                idle_connections.remove(0);
            }
        }
        // A peer that fills the socket faster than it is read only loses its own packets.
        if round % 50 == 0 {
            std::thread::yield_now();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_peer_leaks_no_memory_and_stops_no_member() {
    let key = generate_key().unwrap();
    let mut members: Vec<Gossip> = Vec::new();
    for name in ["a", "b", "c"] {
        let any_port = "127.0.0.1:0".parse().unwrap();
        let config = Config {
            name: name.into(),
            bind: any_port,
            advertise: any_port,
            tags: BTreeMap::from([("name".into(), name.into())]),
            keyring: Some(Keyring::in_memory(&key).unwrap()),
            directory: None,
            timing: Timing::default(),
            runtime: Runtime::with_blocking_threads(1),
        };
        let member = Gossip::start(config).await.unwrap();
        if let Some(first) = members.first() {
            let to = [first.local_member().address.to_string()];
            let joins = async { while member.join(&to).await.joined == 0 {} };
            tokio::time::timeout(Duration::from_secs(60), joins).await.unwrap();
        }
        members.push(member);
    }
    let all_alive = || members.iter().all(|member| member.stats().members == BTreeMap::from([(Status::Alive, 3)]));
    wait_until("all members see each other as alive", all_alive).await;
    let address = members[0].local_member().address;
    tokio::task::spawn_blocking(move || attack(address, 2_000)).await.unwrap();
    let before = resident_bytes();
    // `make hostile` runs this for minutes.
    let seconds = std::env::var("HOSTILE_SECONDS").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let end = Instant::now() + Duration::from_secs(seconds);
    let dropped = loop {
        tokio::task::spawn_blocking(move || attack(address, 50_000)).await.unwrap();
        let dropped = members[0].stats().dropped;
        // A slow member's socket drops most of the flood before it is read.
        let has_enough_drops = dropped.unencrypted > 100
            && dropped.wrong_key > 100
            && dropped.unknown_protocol > 100
            && dropped.oversized > 10;
        if Instant::now() >= end && has_enough_drops {
            break dropped;
        }
        assert!(Instant::now() < end + Duration::from_secs(60), "{dropped:?}");
    };
    println!("gossip: {dropped:?}, grown by {} KiB", resident_bytes().saturating_sub(before) / 1024);
    assert!(resident_bytes().saturating_sub(before) < 5 << 20);
    members[0].set_tags(BTreeMap::from([("after".into(), "it".into())])).await.unwrap();
    let has_new_tags = |member: &Gossip| member.members().iter().any(|other| other.tags.contains_key("after"));
    wait_until("its new tags reach all members, and all are alive", || all_alive() && members.iter().all(has_new_tags))
        .await;
}
