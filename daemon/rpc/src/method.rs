//! The method table: wire name, kind, required access and request size limit.
//!
//! The listener enforces these before a `Service` sees a call. The service checks node secrets and ACL tokens.

use crate::peer::Role;

macro_rules! methods {
    ($( $(#[$meta:meta])* $name:ident = $text:literal, $kind:ident, $access:ident, $limit:expr; )*) => {
        /// An RPC method: a call or a subscription.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Method { $( $(#[$meta])* $name, )* }

        impl Method {
            /// Every method.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
            /// The name on the wire.
            pub const fn as_str(self) -> &'static str { match self { $(Self::$name => $text),* } }
            /// Whether it is a call or a subscription.
            pub const fn kind(self) -> MethodKind { match self { $(Self::$name => MethodKind::$kind),* } }
            /// The credentials that the caller needs.
            pub const fn access(self) -> RequiredCredentials { match self { $(Self::$name => RequiredCredentials::$access),* } }
            /// The largest request, in bytes.
            pub const fn request_limit(self) -> usize { match self { $(Self::$name => $limit),* } }
            /// Looks up a method by its wire name.
            pub fn from_name(name: &str) -> Option<Self> { match name { $($text => Some(Self::$name),)* _ => None } }
        }
    };
}

/// How a method responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MethodKind {
    /// With one message.
    Call,
    /// With a stream of messages.
    Subscription,
}

/// The credentials that a method requires. Certificates are checked only if mutual TLS is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredCredentials {
    /// The certificate of any agent.
    Agent,
    /// The certificate of any agent, and the secret of the node that the request names.
    Node,
    /// The certificate of any agent, and an ACL token with the capability.
    Token,
    /// The certificate of a server of this region.
    Server,
    /// The certificate of a server of any region, and a management token.
    Replication,
}

const SMALL_REQUEST: usize = 1 << 20;
const MEDIUM_REQUEST: usize = 8 << 20;
const LARGE_REQUEST: usize = crate::codec::MAX_MESSAGE_BYTES;

methods! {
    /// `NodeRegisterRequest` → `NodeRegisterResponse`.
    NodeRegister = "node-register", Call, Node, MEDIUM_REQUEST;
    /// `NodeHeartbeatRequest` → `NodeHeartbeatResponse`.
    NodeHeartbeat = "node-heartbeat", Call, Node, SMALL_REQUEST;
    /// `NodeAllocationUpdateRequest` → `NodeAllocationUpdateResponse`; the whole batch is applied before the response.
    NodeUpdateAllocations = "node-update-allocations", Call, Node, LARGE_REQUEST;
    /// `NodeEventsRequest` → `Acknowledged`.
    NodeEvents = "node-events", Call, Node, MEDIUM_REQUEST;
    /// A subscription: `NodeAllocationsRequest` → a stream of `NodeAllocations`.
    NodeAllocations = "node-allocations", Subscription, Node, SMALL_REQUEST;
    /// A subscription: `NodeControlRequest` → a stream of `NodeControlMessage`. Servers reach a node over this "control
    /// stream".
    NodeControl = "node-control", Subscription, Node, SMALL_REQUEST;
    /// A subscription: `VolumeRelayRequest` → one `VolumeRelayResponse`. It is not a call, because a volume plugin may
    /// take longer than the call timeout.
    VolumeRelay = "volume-relay", Subscription, Server, SMALL_REQUEST;
    /// Raft's AppendEntries, encoded by the `raft` crate.
    RaftAppend = "raft-append", Call, Server, LARGE_REQUEST;
    /// A candidate asks for a vote.
    RaftVote = "raft-vote", Call, Server, SMALL_REQUEST;
    /// A would-be candidate asks whether it would get one.
    RaftPreVote = "raft-pre-vote", Call, Server, SMALL_REQUEST;
    /// A chunk of a snapshot.
    RaftSnapshot = "raft-snapshot", Call, Server, LARGE_REQUEST;
    /// A Raft control message, such as a leadership transfer.
    RaftControl = "raft-transfer", Call, Server, SMALL_REQUEST;
    /// `ServerHelloRequest` → `ServerHelloResponse`: identifies a server.
    ServerHello = "server-hello", Call, Agent, SMALL_REQUEST;
    /// `ReadIndexRequest` → `ReadIndexResponse`: the leader returns the index for a consistent read.
    ReadIndex = "read-index", Call, Server, SMALL_REQUEST;
    /// A scheduler worker's plan, for the leader's plan applier.
    PlanSubmit = "plan-submit", Call, Server, LARGE_REQUEST;
    /// A scheduler worker asks the leader's evaluation broker for an evaluation.
    EvaluationDequeue = "evaluation-dequeue", Call, Server, SMALL_REQUEST;
    /// A worker is done with an evaluation.
    EvaluationAck = "evaluation-acknowledge", Call, Server, SMALL_REQUEST;
    /// A worker could not process an evaluation.
    EvaluationNack = "evaluation-refuse", Call, Server, SMALL_REQUEST;
    /// A worker's changed and new evaluations.
    EvaluationsWrite = "evaluations-write", Call, Server, LARGE_REQUEST;
    /// `KeyringWrapRequest` → `KeyringWrapResponse`: the leader wraps the root keys for a new server.
    KeyringWrap = "keyring-wrap", Call, Server, SMALL_REQUEST;
    /// `NodeConnectionRequest` → `NodeConnectionResponse`: asks whether a server holds a node's control stream.
    NodeConnection = "node-here", Call, Server, SMALL_REQUEST;
    /// `NodeUnresponsiveRequest` → `Acknowledged`: a server reports to the leader that a node's stream closed or
    /// stopped responding.
    NodeUnresponsive = "node-silent", Call, Server, SMALL_REQUEST;
    /// A subscription to a service or variable: `NodeWatchRequest` → a stream of `SubscriptionValue`, the current one
    /// first.
    NodeWatch = "node-watch", Subscription, Node, SMALL_REQUEST;
    /// `VolumeClaimRequest` → `VolumeClaimResponse`.
    VolumeClaim = "volume-claim", Call, Node, SMALL_REQUEST;
    /// `VolumeReleaseRequest` → `Acknowledged`.
    VolumeRelease = "volume-release", Call, Node, SMALL_REQUEST;
    /// `NodeVolumeResult` → `Acknowledged`; sent to the server whose control stream carried the request.
    NodeVolumeResult = "node-volume-result", Call, Node, MEDIUM_REQUEST;
    /// A subscription: `hosts::Credentials` → a stream of `hosts::ServerPush`: the encryption keys of the gossip pool
    /// of all agents, and requests to probe a host.
    NodeGossip = "node-gossip", Subscription, Node, SMALL_REQUEST;
    /// `hosts::WitnessReport` → `Acknowledged`: a witness, an agent that probed a suspect host for the leader, reports
    /// to the server that requested the probe.
    NodeWitness = "node-witness", Call, Node, SMALL_REQUEST;
    /// `hosts::Credentials` → `Vec<Host>`: the members of that gossip pool that this server knows.
    NodeHosts = "node-hosts", Call, Node, SMALL_REQUEST;
    /// `hosts::WitnessRequest` → `Vec<hosts::WitnessObservation>`: the nodes connected to this server probe a host.
    WitnessRelay = "witness-relay", Call, Server, SMALL_REQUEST;
    /// `NodeIdentityRequest` → `NodeIdentityResponse`.
    NodeSignIdentity = "node-sign-identity", Call, Node, SMALL_REQUEST;
    /// `Acknowledged` → `Acknowledged`: the leader creates the key that signs identities, unless it exists.
    SigningKeyEnsure = "signing-key-ensure", Call, Server, SMALL_REQUEST;
    /// A subscription: `KvReadRequest` → a stream of `KvReadResponse`, the current one first.
    KvRead = "kv-read", Subscription, Token, SMALL_REQUEST;
    /// `KvWriteRequest` → `KvWriteResponse`.
    KvWrite = "kv-write", Call, Token, SMALL_REQUEST;
    /// A subscription: `AclReplicateRequest` → a stream of `AclReplica`, the current one first.
    AclReplicate = "acl-replicate", Subscription, Replication, SMALL_REQUEST;
}

impl Method {
    /// The roles that may call it. A client in a server's agent presents the server's certificate.
    pub const fn roles(self) -> &'static [Role] {
        match self.access() {
            RequiredCredentials::Agent | RequiredCredentials::Node | RequiredCredentials::Token => {
                &[Role::Client, Role::Server]
            }
            RequiredCredentials::Server | RequiredCredentials::Replication => &[Role::Server],
        }
    }

    /// Whether servers of other regions may call it.
    pub const fn allows_cross_region(self) -> bool {
        matches!(self.access(), RequiredCredentials::Agent | RequiredCredentials::Replication)
    }
}
impl std::fmt::Display for Method {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}
