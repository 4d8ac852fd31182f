//! Fuzz targets for what peers send: gossip datagrams and messages, RPC frames, Raft messages.

use nomadd_rpc::{
    EvaluationDequeueResponse, KeyringWrapRequest, NodeAllocationUpdateRequest, NodeAllocations, NodeConnectionRequest,
    NodeControlMessage, NodeRegisterRequest, NodeUnresponsiveRequest, PlanSubmitRequest, ServerHelloRequest,
    ServerHelloResponse, TunnelHello, decode, encode,
};

/// A gossip datagram, delivered to a member of a gossip pool.
pub fn gossip_packet(data: &[u8]) -> bool {
    nomadd_gossip::fuzz_packet(data)
}

/// A message of a gossip connection, delivered to a member of a gossip pool.
pub fn gossip_message(data: &[u8]) -> bool {
    nomadd_gossip::fuzz_message(data)
}

/// A Raft message.
pub fn raft_message(data: &[u8]) -> bool {
    nomadd_raft::fuzz_message(data)
}

/// Asserts that a decoded value survives a round trip.
fn round_trips<T: serde::Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(data: &[u8]) -> bool {
    let Ok(message) = decode::<T>(data) else { return false };
    let encoded = encode(&message).unwrap_or_else(|error| panic!("cannot encode a decoded message: {error}"));
    let round_tripped: T = decode(&encoded).unwrap_or_else(|error| panic!("cannot decode an encoded message: {error}"));
    assert_eq!(format!("{round_tripped:?}"), format!("{message:?}"), "a message survives a round trip");
    true
}

/// The frame of an RPC or a subscription; the first byte selects the message type.
pub fn rpc_frame(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    let decoders: [fn(&[u8]) -> bool; 12] = [
        round_trips::<NodeRegisterRequest>,
        round_trips::<NodeAllocationUpdateRequest>,
        round_trips::<NodeAllocations>,
        round_trips::<ServerHelloRequest>,
        round_trips::<ServerHelloResponse>,
        round_trips::<KeyringWrapRequest>,
        round_trips::<NodeConnectionRequest>,
        round_trips::<NodeUnresponsiveRequest>,
        round_trips::<EvaluationDequeueResponse>,
        round_trips::<PlanSubmitRequest>,
        round_trips::<TunnelHello>,
        round_trips::<NodeControlMessage>,
    ];
    decoders[usize::from(*kind) % decoders.len()](data)
}
