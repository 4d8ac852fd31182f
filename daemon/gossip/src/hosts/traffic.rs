//! Measures the traffic of an idle member of a large host pool (the gossip pool of all agents), in simulated time.
//!
//! One member runs the real state machine, `Core`, with the full member list. The others respond to its probes and list
//! exchanges. Every member is probed as often as it probes, so the traffic that others start equals the traffic that
//! this one starts.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use foca::{Codec as _, Header, Message};
use nomadd_model::{NodeId, Time};

use super::LocalHost;
use crate::Timing;
use crate::codec::Codec;
use crate::core::{Action, Core, ExchangeReason, Now, PACKET_PREFIX_BYTES};
use crate::identity::MemberIdentity;
use crate::seal::ENCRYPTION_OVERHEAD;
use crate::wire::{MemberEntry, MemberState, Request, Response, encode};

/// The IPv4 and UDP headers.
const UDP_HEADERS: usize = 28;
/// The IPv4 and TCP headers of the twelve segments of an exchange, its two handshake frames, and the framing of its two
/// messages.
const TCP_EXCHANGE_OVERHEAD: usize = 12 * 52 + 2 * (20 + ENCRYPTION_OVERHEAD) + 2 * (5 + ENCRYPTION_OVERHEAD);
/// The time until the member has finished broadcasting its own tags.
const WARM_UP: Duration = Duration::from_secs(120);
const MEASUREMENT_PERIOD: Duration = Duration::from_secs(600);

/// The bytes per second, sent and received, of an idle client among `members` hosts with encryption on. `None` if the
/// member did not keep all others as alive, in which case it was not idle.
pub fn idle_bytes_per_second(members: u32) -> Option<f64> {
    let now = |monotonic| Now { monotonic, wall: Time(1_700_000_000_000_000_000) };
    let local = entry(0);
    let mut core = Core::new(local.identity, local.tags, Timing::for_host_pool(), 1, now(Duration::ZERO));
    core.handle_response(
        now(Duration::ZERO),
        ExchangeReason::Join,
        Response::Entries { entries: (1..members).map(entry).collect() },
    );
    let (mut bytes, mut sequence) = (0, 0_u64);
    while let Some(monotonic) = core.next_deadline().filter(|monotonic| *monotonic < WARM_UP + MEASUREMENT_PERIOD) {
        core.tick(now(monotonic));
        for action in core.take_actions() {
            let size = match action {
                Action::Send { packet, .. } => {
                    sequence += 1;
                    let reply = acknowledge(&packet, sequence);
                    reply.iter().for_each(|reply| core.handle_packet(now(monotonic), reply));
                    [Some(packet), reply]
                        .iter()
                        .flatten()
                        .map(|packet| packet.len() + ENCRYPTION_OVERHEAD + UDP_HEADERS)
                        .sum()
                }
                Action::Exchange { request: request @ Request::Digest { .. }, .. } => {
                    let in_sync = Response::Differs { buckets: Vec::new(), entries: Vec::new() };
                    encode(&request)?.len() + encode(&in_sync)?.len() + TCP_EXCHANGE_OVERHEAD
                }
                Action::Exchange { .. } => return None,
                Action::PersistGeneration { .. } | Action::Warn(_) => 0,
            };
            bytes += if monotonic >= WARM_UP { 2 * size } else { 0 };
        }
    }
    (core.live_peers().len() + 1 == members as usize).then(|| bytes as f64 / MEASUREMENT_PERIOD.as_secs_f64())
}

fn entry(number: u32) -> MemberEntry {
    let id = NodeId((u128::from(number) + 1).to_be_bytes()).to_string();
    let host = LocalHost {
        name: format!("client-{number}"),
        region: "global".to_owned(),
        datacenter: "dc1".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        server_id: None,
        node_id: Some(id),
    };
    let address = SocketAddr::from((Ipv4Addr::from(0x0a00_0001 + number), 4649));
    let identity = MemberIdentity { name: host.member_name(), address, generation: 1 };
    MemberEntry {
        identity,
        incarnation: 0,
        state: MemberState::Alive,
        state_since: 0,
        tags_version: (1, 0),
        tags: host.tags(None),
    }
}

/// The acknowledgement of a ping.
fn acknowledge(packet: &[u8], sequence: u64) -> Option<Vec<u8>> {
    let mut codec = Codec::default();
    let Header { src, dst, message: Message::Ping(number), .. } =
        codec.decode_header(packet.get(PACKET_PREFIX_BYTES..)?).ok()?
    else {
        return None;
    };
    let mut reply = [packet.get(..1)?, &sequence.to_be_bytes()].concat();
    let header = Header { src: dst, src_incarnation: 0, dst: src, message: Message::Ack(number) };
    codec.encode_header(&header, &mut reply).ok()?;
    Some(reply)
}
