//! Checks that the RPC messages of every release still decode, field by field. `messages.json` has one sample of each
//! message with all of its fields. A new field needs a new sample.

#![expect(clippy::unwrap_used, reason = "tests panic if a fixture cannot be read")]

use std::fmt::Debug;

use nomadd_kept::Kept;
use nomadd_rpc::{NodeOrder, NodeSecret, TunnelHello, decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn sample<T: Serialize + DeserializeOwned + PartialEq + Debug>(kept: &mut Kept, name: &str, samples: &[T]) {
    let write = |message: &T| encode(message).unwrap();
    kept.check(name, samples, write, |bytes| {
        let message: T = decode(bytes).unwrap();
        // Unknown fields are ignored when decoding, so a renamed field would be missing here.
        assert_eq!(write(&message), bytes, "{message:?}");
        message
    });
}

macro_rules! messages {
    ($kept:ident: $($name:ident),* $(,)?) => {
        let mut samples: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(include_str!("messages.json")).unwrap();
        $(
            let value = samples.remove(stringify!($name)).unwrap();
            let messages: Vec<nomadd_rpc::$name> = serde_json::from_value(value).unwrap();
            sample(&mut $kept, stringify!($name), &messages);
        )*
        assert!(samples.is_empty(), "messages without a type: {samples:?}");
    };
}

#[test]
fn messages_of_every_release_decode() {
    let mut kept = Kept::of(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    messages!(kept:
        NodeRegisterRequest, NodeRegisterResponse, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeAllocationUpdateRequest,
        NodeAllocationUpdateResponse, NodeEventsRequest, Acknowledged, NodeAllocationsRequest, NodeAllocations,
        NodeControlRequest, ServerHelloRequest, ServerHelloResponse, ReadIndexRequest, ReadIndexResponse, KeyringWrapRequest,
        KeyringWrapResponse, NodeHereRequest, NodeHereResponse, NodeSilentRequest, EvaluationDequeueRequest,
        EvaluationDequeueResponse, EvaluationDoneRequest, PlanSubmitRequest, EvaluationsWriteRequest, NodeWatchRequest,
        VolumeClaimRequest, VolumeClaimResponse, VolumeReleaseRequest, NodeVolumeResult, VolumeRelayRequest, VolumeRelayResponse,
        NodeIdentityRequest, NodeIdentityResponse, KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse,
        AclReplicateRequest, AclReplica,
    );
    let node_id = nomadd_model::NodeId([2; 16]);
    let reverse = TunnelHello::Reverse { id: [7; 16], node_id, secret: NodeSecret([9; 16]) };
    sample(&mut kept, "TunnelHello", &[TunnelHello::Http, reverse]);
    let operation = Box::new(nomadd_model::VolumeOperation::ListVolumes {
        plugin_id: "p".into(),
        per_page: 2,
        next_token: "t".into(),
    });
    let orders = [NodeOrder::OpenTunnel { id: [7; 16] }, NodeOrder::Ping, NodeOrder::Volume { id: [7; 16], operation }];
    sample(&mut kept, "NodeOrder", &orders);
    kept.finish();
}
