//! Checks that the RPC messages of every release still decode, field by field. `messages.json` has one sample of each
//! message with all of its fields. A new field needs a new sample.

#![expect(clippy::unwrap_used, reason = "tests panic if a fixture cannot be read")]

use std::fmt::Debug;

use nomadd_rpc::{NodeControlMessage, NodeSecret, TunnelHello, decode, encode};
use nomadd_testkit::GoldenFiles;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn check_samples<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    golden: &mut GoldenFiles,
    name: &str,
    samples: &[T],
) {
    let write = |message: &T| encode(message).unwrap();
    golden.check(name, samples, write, |bytes| {
        let message: T = decode(bytes).unwrap();
        // Unknown fields are ignored when decoding, so a renamed field would be missing here.
        assert_eq!(write(&message), bytes, "{message:?}");
        message
    });
}

/// Checks each message type against its fixture. `Type as "Name"` is for a type that was renamed after its fixture was
/// stored.
macro_rules! messages {
    ($golden:ident: $($name:ident $(as $stored:literal)?),* $(,)?) => {
        let mut samples: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(include_str!("messages.json")).unwrap();
        $(
            let name = [$($stored,)? stringify!($name)][0];
            let value = samples.remove(name).unwrap();
            let messages: Vec<nomadd_rpc::$name> = serde_json::from_value(value).unwrap();
            check_samples(&mut $golden, name, &messages);
        )*
        assert!(samples.is_empty(), "messages without a type: {samples:?}");
    };
}

#[test]
fn messages_of_every_release_decode() {
    let mut golden = GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    messages!(golden:
        NodeRegisterRequest, NodeRegisterResponse, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeAllocationUpdateRequest,
        NodeAllocationUpdateResponse, NodeEventsRequest, Acknowledged, NodeAllocationsRequest, NodeAllocations,
        NodeControlRequest, ServerHelloRequest, ServerHelloResponse, ReadIndexRequest, ReadIndexResponse, KeyringWrapRequest,
        KeyringWrapResponse, NodeConnectionRequest as "NodeHereRequest", NodeConnectionResponse as "NodeHereResponse",
        NodeUnresponsiveRequest as "NodeSilentRequest", EvaluationDequeueRequest,
        EvaluationDequeueResponse, EvaluationAckRequest as "EvaluationDoneRequest", PlanSubmitRequest,
        EvaluationsWriteRequest, NodeWatchRequest,
        VolumeClaimRequest, VolumeClaimResponse, VolumeReleaseRequest, NodeVolumeResult, VolumeRelayRequest, VolumeRelayResponse,
        NodeIdentityRequest, NodeIdentityResponse, KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse,
        AclReplicateRequest, AclReplica,
    );
    let node_id = nomadd_model::NodeId([2; 16]);
    let reverse = TunnelHello::Reverse { id: [7; 16], node_id, secret: NodeSecret([9; 16]) };
    check_samples(&mut golden, "TunnelHello", &[TunnelHello::Http, reverse]);
    let operation = Box::new(nomadd_model::VolumeOperation::ListVolumes {
        plugin_id: "p".into(),
        per_page: 2,
        next_token: "t".into(),
    });
    let control_messages = [
        NodeControlMessage::OpenTunnel { id: [7; 16] },
        NodeControlMessage::Ping,
        NodeControlMessage::Volume { id: [7; 16], operation },
    ];
    check_samples(&mut golden, "NodeOrder", &control_messages);
    golden.finish();
}
