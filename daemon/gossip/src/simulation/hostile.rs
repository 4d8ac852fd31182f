//! Random, corrupted, truncated and replayed gossip packets and member lists must only be counted and dropped.
//!
//! The members run on a simulated network. `core` is a member's state machine, foca is the SWIM library, and a member's
//! generation increases with every restart.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use foca::Codec as _;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Simulation, address, name};
use crate::codec::Codec;
use crate::core::ExchangeReason;
use crate::identity::MemberIdentity;
use crate::member::Status;
use crate::wire::{Announcement, AnnouncementBody, MemberEntry, MemberState, Request, Response, decode, encode};

const SECOND: Duration = Duration::from_secs(1);

fn workload_multiplier() -> usize {
    std::env::var("GOSSIP_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// A pool, and every packet that went to its first member.
fn pool_with_recorded_packets() -> (Simulation, Vec<Vec<u8>>) {
    let mut sim = Simulation::with_joined_members(21, 4);
    sim.recorded = Some(Vec::new());
    let tags = std::collections::BTreeMap::from([("a".into(), "b".into())]);
    sim.with_core(2, |core, now| core.set_tags(now, tags)).unwrap();
    sim.run_for(20 * SECOND);
    let recorded = sim.recorded.take().unwrap();
    let packets = recorded.into_iter().filter(|(to, _)| *to == address(0)).map(|(_, packet)| packet).collect();
    (sim, packets)
}

fn corrupt(rng: &mut SmallRng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.random_range(1..4) {
        match rng.random_range(0..5) {
            0 if !bytes.is_empty() => {
                let index = rng.random_range(0..bytes.len());
                bytes[index] = rng.random();
            }
            1 if !bytes.is_empty() => {
                let index = rng.random_range(0..bytes.len());
                bytes[index] ^= 1 << rng.random_range(0..8);
            }
            2 => bytes.truncate(rng.random_range(0..=bytes.len())),
            3 => {
                let index = rng.random_range(0..=bytes.len());
                bytes.insert(index, rng.random());
            }
            _ => {
                let suffix: Vec<u8> = (0..rng.random_range(0..40)).map(|_| rng.random()).collect();
                bytes.extend(suffix);
            }
        }
    }
    bytes
}

#[test]
fn replayed_packet_is_counted_and_dropped() {
    let (mut sim, packets) = pool_with_recorded_packets();
    assert!(packets.len() > 50);
    let before = sim.hosts[0].core.dropped_packets();
    for packet in &packets {
        sim.with_core(0, |core, now| core.handle_packet(now, packet));
    }
    let after = sim.hosts[0].core.dropped_packets();
    assert_eq!((after.replayed - before.replayed) as usize, packets.len());
    // After a restart they are addressed to an earlier generation.
    sim.run_for(SECOND);
    sim.start(0, &name(0));
    for packet in &packets {
        sim.with_core(0, |core, now| core.handle_packet(now, packet));
    }
    assert_eq!(sim.hosts[0].core.dropped_packets().stale as usize, packets.len());
    assert_eq!(sim.count_members(0, Status::Alive), 1);
}

#[test]
fn random_and_corrupted_packets_are_counted_and_dropped() {
    let (mut sim, packets) = pool_with_recorded_packets();
    let mut rng = SmallRng::seed_from_u64(3);
    for round in 0..20_000 * workload_multiplier() {
        let packet = if round % 4 == 0 {
            let mut packet: Vec<u8> = (0..rng.random_range(0..200)).map(|_| rng.random()).collect();
            if let Some(kind) = packet.first_mut() {
                *kind = rng.random_range(0..4);
            }
            packet
        } else {
            let index = rng.random_range(0..packets.len());
            corrupt(&mut rng, &packets[index])
        };
        sim.with_core(0, |core, now| core.handle_packet(now, &packet));
        if round % 1000 == 0 {
            sim.run_for(SECOND);
        }
    }
    let dropped = sim.hosts[0].core.dropped_packets();
    assert!(dropped.malformed > 100 && dropped.replayed > 10 && dropped.stale > 100, "{dropped:?}");
    // These packets are not authenticated, so corrupted names may have been added. One packet can hold only a few, and
    // they are detected as dead.
    assert!(sim.hosts[0].core.member_table().len() < 2000, "{}", sim.hosts[0].core.member_table().len());
    sim.run_for(20 * SECOND);
    for host in 0..4 {
        assert_eq!(sim.status(1, &name(host)), Some(Status::Alive), "the real members are unharmed");
    }
}

#[test]
fn oversized_packets_are_counted_and_dropped() {
    let mut sim = Simulation::with_joined_members(22, 2);
    sim.with_core(0, |core, now| core.handle_packet(now, &[1; 1390]));
    assert_eq!(sim.hosts[0].core.dropped_packets().oversized, 1);
}

#[test]
fn corrupted_requests_never_stop_a_member() {
    let mut sim = Simulation::with_joined_members(23, 4);
    let mut rng = SmallRng::seed_from_u64(4);
    let join = encode(&sim.hosts[1].core.join_request()).unwrap();
    let now = sim.now();
    let encoded_response = {
        let request = sim.hosts[1].core.join_request();
        encode(&sim.hosts[0].core.handle_request(now, request)).unwrap()
    };
    let (mut decoded, mut rejected) = (0, 0);
    for round in 0..5_000 * workload_multiplier() {
        match decode::<Request>(&corrupt(&mut rng, &join)) {
            Some(request) => {
                decoded += 1;
                sim.with_core(0, |core, now| core.handle_request(now, request));
            }
            None => rejected += 1,
        }
        if let Some(response) = decode::<Response>(&corrupt(&mut rng, &encoded_response)) {
            decoded += 1;
            sim.with_core(0, |core, now| core.handle_response(now, ExchangeReason::Sync, response));
        }
        if round % 500 == 0 {
            sim.run_for(SECOND);
        }
    }
    assert!(decoded > 100 && rejected > 100, "{decoded} decoded, {rejected} rejected");
    // A holder of the key is trusted, so such lists can remove members. New members must still get a response.
    sim.start(4, "fresh.global");
    sim.join(4, 0);
    sim.run_for(SECOND);
    assert_eq!(sim.status(4, &name(0)), Some(Status::Alive));
    assert_eq!(sim.status(0, "fresh.global"), Some(Status::Alive));
}

fn forged_identity(number: u32, generation: u64) -> MemberIdentity {
    let address = SocketAddr::from((Ipv4Addr::from(0x0a01_0000 + number), 1));
    MemberIdentity { name: format!("made-up-{number}").into(), address, generation }
}

fn forged_entry(number: u32, state: MemberState, state_since: i64) -> MemberEntry {
    let identity = forged_identity(number, 1);
    MemberEntry { identity, incarnation: 0, state, state_since, tags_version: (1, 0), tags: Default::default() }
}

#[test]
fn flood_of_forged_members_stops_at_the_limit() {
    let mut sim = Simulation::new(24);
    sim.timing.max_members = 100;
    sim.start(0, &name(0));
    let sender = MemberIdentity { name: "x".into(), address: address(9), generation: 5 };
    let entries = (0..1000).map(|number| forged_entry(number, MemberState::Alive, 0)).collect();
    sim.with_core(0, |core, now| core.handle_request(now, Request::Join { sender, entries }));
    assert_eq!(sim.hosts[0].core.member_table().len(), 100);
    assert!(sim.hosts[0].core.dropped_packets().overload >= 900);
    // They are detected as dead, which frees capacity for new members.
    sim.run_for(120 * SECOND);
    sim.start(1, &name(1));
    sim.join(1, 0);
    sim.run_for(SECOND);
    assert_eq!(sim.status(0, &name(1)), Some(Status::Alive));
}

/// The sizes of the state that a member retains after thousands of forged packets: foca's members, down members, and
/// pending broadcasts. `payload` generates each packet's payload.
fn state_sizes_after_packets(payload: impl Fn(u32) -> Vec<u8>) -> [usize; 3] {
    let mut sim = Simulation::new(25);
    sim.timing.max_members = 100;
    sim.start(0, &name(0));
    let dst = sim.hosts[0].core.identity().clone();
    let header = foca::Header { src: forged_identity(0, 1), src_incarnation: 0, dst, message: foca::Message::Gossip };
    for number in 0..5000_u32 {
        let mut packet = vec![1_u8];
        packet.extend_from_slice(&u64::from(number).to_be_bytes());
        Codec::default().encode_header(&header, &mut packet).unwrap();
        packet.extend(payload(number));
        sim.with_core(0, |core, now| core.handle_packet(now, &packet));
    }
    sim.hosts[0].core.state_sizes_for_test()
}

#[test]
fn forged_packets_leave_bounded_state() {
    // Each dead member appears in two generations.
    let sizes_after_dead_members = state_sizes_after_packets(|number| {
        let mut payload = vec![0_u8, 1];
        let member = foca::Member::down(forged_identity(1 + number / 2, 1 + u64::from(number)));
        Codec::default().encode_member(&member, &mut payload).unwrap();
        payload
    });
    assert!(sizes_after_dead_members[0] <= 100 && sizes_after_dead_members[1] < 100, "{sizes_after_dead_members:?}");
    let sizes_after_announcements = state_sizes_after_packets(|number| {
        let body = AnnouncementBody::Tags { version: (1, 1), tags: Default::default() };
        let announcement =
            encode(&Announcement { name: format!("made-up-{number}").into(), generation: 1, body }).unwrap();
        [&[0, 0, 0, announcement.len() as u8], &announcement[..]].concat()
    });
    assert!(sizes_after_announcements[2] <= 101, "{sizes_after_announcements:?}");
}

#[test]
fn failure_dated_in_the_future_is_reaped_on_time() {
    let mut sim = Simulation::new(26);
    sim.timing.reap_timeout = 60 * SECOND;
    sim.start(0, &name(0));
    let sender = MemberIdentity { name: "x".into(), address: address(9), generation: 5 };
    let entries = vec![forged_entry(1, MemberState::Failed, i64::MAX)];
    sim.with_core(0, |core, now| core.handle_request(now, Request::Entries { sender, entries }));
    assert_eq!(sim.status(0, "made-up-1"), Some(Status::Failed));
    sim.run_for(80 * SECOND);
    assert_eq!(sim.status(0, "made-up-1"), None);
}
