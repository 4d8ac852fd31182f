//! Targets for what peers send: gossip datagrams and messages, RPC frames, Raft messages.

use nomadd_rpc::{
    EvaluationDequeueResponse, KeyringWrapRequest, NodeAllocationUpdateRequest, NodeAllocations, NodeHereRequest,
    NodeOrder, NodeRegisterRequest, NodeSilentRequest, PlanSubmitRequest, ServerHelloRequest, ServerHelloResponse,
    TunnelHello, decode, encode,
};

/// A gossip datagram, delivered to a member of a pool.
pub fn gossip_packet(data: &[u8]) -> bool {
    nomadd_gossip::check_packet(data)
}

/// A message of a gossip connection, delivered to a member of a pool.
pub fn gossip_message(data: &[u8]) -> bool {
    nomadd_gossip::check_message(data)
}

/// A Raft message.
pub fn raft_message(data: &[u8]) -> bool {
    nomadd_raft::check_message(data)
}

/// Asserts that a decoded value survives a round trip.
fn same<T: serde::Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(data: &[u8]) -> bool {
    let Ok(message) = decode::<T>(data) else { return false };
    let again = encode(&message).unwrap_or_else(|error| panic!("cannot encode a decoded message: {error}"));
    let again: T = decode(&again).unwrap_or_else(|error| panic!("cannot decode an encoded message: {error}"));
    assert_eq!(format!("{again:?}"), format!("{message:?}"), "a message survives a round trip");
    true
}

/// The frame of a call or a subscription; the first byte selects the method.
pub fn rpc_frame(data: &[u8]) -> bool {
    let Some((kind, data)) = data.split_first() else { return false };
    let kinds: [fn(&[u8]) -> bool; 12] = [
        same::<NodeRegisterRequest>,
        same::<NodeAllocationUpdateRequest>,
        same::<NodeAllocations>,
        same::<ServerHelloRequest>,
        same::<ServerHelloResponse>,
        same::<KeyringWrapRequest>,
        same::<NodeHereRequest>,
        same::<NodeSilentRequest>,
        same::<EvaluationDequeueResponse>,
        same::<PlanSubmitRequest>,
        same::<TunnelHello>,
        same::<NodeOrder>,
    ];
    kinds[usize::from(*kind) % kinds.len()](data)
}
