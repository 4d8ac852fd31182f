//! Feeds arbitrary bytes to `Core`, the state machine of one gossip member, without sockets or a clock. For fuzz
//! targets and tools.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use nomadd_model::Time;

use crate::config::Timing;
use crate::core::{Action, Core, ExchangeReason, Now};
use crate::identity::MemberIdentity;
use crate::seal::{self, DATAGRAM_AAD};
use crate::wire::{Request, Response, decode, encode};

const SECOND: Duration = Duration::from_secs(1);

fn time_at(seconds: u32) -> Now {
    Now { monotonic: SECOND * seconds, wall: Time(1_700_000_000_000_000_000 + i64::from(seconds) * 1_000_000_000) }
}

fn new_member(number: u8) -> Core {
    let address = SocketAddr::from(([10, 0, 0, number], 4648));
    let identity = MemberIdentity { name: format!("s{number}.global").into(), address, generation: 7 };
    let tags = BTreeMap::from([("role".into(), "nomad".into())]);
    Core::new(identity, tags, Timing { max_members: 100, ..Timing::default() }, number.into(), time_at(0))
}

/// Two members that know each other.
fn joined_pair() -> (Core, Core) {
    let (mut first, mut second) = (new_member(1), new_member(2));
    let response = first.handle_request(time_at(0), second.join_request());
    second.handle_response(time_at(0), ExchangeReason::Join, response);
    (first, second)
}

/// Feeds a datagram to a member without a keyring and returns whether it was accepted. Asserts that the member limit
/// holds.
pub fn fuzz_packet(datagram: &[u8]) -> bool {
    let Ok(packet) = seal::open(None, DATAGRAM_AAD, datagram) else { return false };
    let (mut member, _) = joined_pair();
    let before = member.dropped_packets();
    member.handle_packet(time_at(1), &packet);
    let after = member.dropped_packets();
    for seconds in 2..6 {
        member.tick(time_at(seconds));
        drop(member.take_actions());
    }
    assert!(member.member_table().len() <= 100, "a packet must not raise the member count above the limit");
    before == after
}

/// Feeds a TCP message to a member, both as a request and as a response. Returns whether it decoded as either.
pub fn fuzz_message(message: &[u8]) -> bool {
    let (mut member, _) = joined_pair();
    let decoded_request = decode::<Request>(message);
    let decoded_response = decode::<Response>(message);
    let is_decoded = decoded_request.is_some() || decoded_response.is_some();
    if let Some(request) = decoded_request {
        drop(member.handle_request(time_at(1), request));
    }
    if let Some(response) = decoded_response {
        drop(member.handle_response(time_at(1), ExchangeReason::Sync, response));
    }
    member.tick(time_at(2));
    assert!(member.member_table().len() <= 100, "a member list must not raise the member count above the limit");
    is_decoded
}

/// Real datagrams and TCP messages, as seeds for a fuzz corpus.
pub fn sample_messages() -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let (mut first, mut second) = joined_pair();
    let mut messages =
        vec![encode(&second.join_request()), encode(&first.handle_request(time_at(0), second.join_request()))];
    let mut packets = Vec::new();
    for seconds in 1..20 {
        second.tick(time_at(seconds));
        for action in second.take_actions() {
            match action {
                Action::Send { packet, .. } => packets.extend(seal::seal(None, DATAGRAM_AAD, &packet)),
                Action::Exchange { request, .. } => messages.push(encode(&request)),
                Action::PersistGeneration { .. } | Action::Warn(_) => {}
            }
        }
    }
    (packets, messages.into_iter().flatten().collect())
}
