//! The messages between nodes and servers, and among servers. Raft's messages are defined in the `raft` crate.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocNetworkStatus, Allocation, AllocationId, Bytes, ClientStatus, DesiredStatus, Duration,
    Job, KeyId, Node, NodeEvent, NodeId, NodeStatus, ServiceInstance, SharedStr, TaskState, Time, api_struct,
};
use std::collections::BTreeMap;

/// The message of the node event with which a gracefully stopping agent announces that it will return.
pub const AGENT_STOPPING_EVENT: &str = "Agent stops and is expected back";

api_struct! {
    /// Registers a node. The secret proves that it is the node that first registered this ID.
    pub struct NodeRegisterRequest {
        pub node: Node = "Node",
        pub secret: NodeSecret = "Secret",
    }

    /// Confirms a registration.
    pub struct NodeRegisterResponse {
        pub index: u64 = "Index",
        /// How long until the next heartbeat is due.
        pub heartbeat_ttl: Duration = "HeartbeatTTL",
        /// The sequence number of the node's latest accepted update batch. Later batches must use higher numbers.
        pub last_sequence: u64 = "Reported",
    }

    /// A node's heartbeat.
    pub struct NodeHeartbeatRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub status: NodeStatus = "Status",
    }

    /// Confirms a heartbeat.
    pub struct NodeHeartbeatResponse {
        pub index: u64 = "Index",
        pub heartbeat_ttl: Duration = "HeartbeatTTL",
        /// The server does not know the node, which must register again.
        pub node_unknown: bool = "Unknown",
    }

    /// A batch of allocation status updates. A batch that arrives after a newer one from the same node is ignored.
    pub struct NodeAllocationUpdateRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub updates: Vec<AllocationUpdate> = "Updates",
        /// The sequence number. It increases with every batch, including retries. Zero disables the ordering check.
        pub sequence: u64 = "Number",
    }

    /// Confirms that the updates are durable, unless a newer batch had already arrived.
    pub struct NodeAllocationUpdateResponse {
        pub index: u64 = "Index",
        /// The sequence number of the node's latest batch. If it exceeds the request's, the request was ignored.
        pub last_sequence: u64 = "Reported",
        /// The cluster cannot store services until all its servers are upgraded: send them again later.
        pub services_deferred: bool = "ServicesDeferred",
    }

    /// The client's status of one allocation.
    pub struct AllocationUpdate {
        pub id: AllocationId = "ID",
        pub client_status: ClientStatus = "ClientStatus",
        pub client_description: SharedStr = "ClientDescription",
        pub task_states: BTreeMap<SharedStr, TaskState> = "TaskStates",
        pub deployment_status: Option<AllocDeploymentStatus> = "DeploymentStatus",
        pub network_status: Option<AllocNetworkStatus> = "NetworkStatus",
        pub time: Time = "Time",
        /// All service instances of the allocation, if they changed. Release 0.1 never sends them.
        pub services: Option<Vec<ServiceInstance>> = "Services",
    }

    /// Reports node events.
    pub struct NodeEventsRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        pub events: Vec<NodeEvent> = "Events",
    }

    /// A generic acknowledgement.
    pub struct Acknowledged {
        pub index: u64 = "Index",
    }

    /// Subscribes a node to its allocations: the full set first, then changes.
    pub struct NodeAllocationsRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
        /// The node supports the deduplicated format of `NodeAllocations::jobs`. Earlier releases do not set this.
        pub deduplicate_jobs: bool = "Lean",
        /// The HTTP address that the agent registered. It receives nothing once another agent has registered the node.
        /// Earlier releases leave it empty.
        pub address: SharedStr = "Address",
        /// The allocations that the node already has; see `NodeAllocations::unchanged`. Earlier releases leave it
        /// empty.
        pub known_allocations: Vec<KnownAllocation> = "Known",
    }

    /// The fields that show whether node and server agree on an allocation. The index alone is not enough: a restored
    /// snapshot may lack the node's updates, and indexes continue from the snapshot's.
    pub struct KnownAllocation {
        pub id: AllocationId = "ID",
        pub alloc_modify_index: u64 = "AllocModifyIndex",
        pub desired_status: DesiredStatus = "DesiredStatus",
        pub client_status: ClientStatus = "ClientStatus",
    }

    /// The allocations of a node. With `full`, the message is a resync, and allocations that it does not list are gone.
    pub struct NodeAllocations {
        pub index: u64 = "Index",
        pub full: bool = "Full",
        pub changed: Vec<AssignedAllocation> = "Changed",
        /// Allocations that the server no longer has: remove them.
        pub removed: Vec<AllocationId> = "Removed",
        /// The deduplicated format: each job version of `changed` is encoded here once, and `changed` has no `job`. A
        /// version that the node already received for the allocation is omitted, as are the scheduler's metrics.
        pub jobs: Vec<Bytes> = "Jobs",
        /// Allocations that are not sent in a full message but are not gone: those that the node reported as up to date
        /// when it subscribed, those that it reported as terminal earlier and did not list, and those deferred to the
        /// next message for size.
        pub unchanged: Vec<AllocationId> = "Same",
        /// When the cluster was created. Its servers know nothing of older allocations until a snapshot is restored.
        /// Earlier releases leave it zero.
        pub cluster_created_at: Time = "Founded",
    }

    /// An allocation and the job version that it runs. In the deduplicated format the job is in the message's `jobs`.
    pub struct AssignedAllocation {
        pub allocation: Allocation = "Allocation",
        pub job: Option<Arc<Job>> = "Job",
    }

    /// Opens a node's control stream, over which servers send it `NodeControlMessage` messages.
    pub struct NodeControlRequest {
        pub node_id: NodeId = "NodeID",
        pub secret: NodeSecret = "Secret",
    }

    /// Asks a server to identify itself. It names the caller, so that both sides can detect a foreign cluster.
    pub struct ServerHelloRequest {
        /// The calling server's ID; zero when a client calls.
        pub id: NodeId = "ID",
        pub region: SharedStr = "Region",
        /// Asks the server to promise that it will bootstrap a cluster only with the caller.
        pub bootstrap: bool = "Bootstrap",
    }

    /// A server's identity and cluster state.
    pub struct ServerHelloResponse {
        /// The server ID, from its Raft directory.
        pub id: NodeId = "ID",
        /// `NAME.REGION`.
        pub name: SharedStr = "Name",
        pub region: SharedStr = "Region",
        pub datacenter: SharedStr = "Datacenter",
        /// The release version.
        pub version: SharedStr = "Version",
        /// `bootstrap_expect`; 0 where it is not set.
        pub bootstrap_expect: u32 = "Expect",
        /// The leader, if known.
        pub leader: Option<ServerAddress> = "Leader",
        /// The servers of its raft configuration; empty before the bootstrap.
        pub members: Vec<ServerAddress> = "Members",
        /// Whether its raft log has a configuration.
        pub bootstrapped: bool = "Bootstrapped",
        /// Whether it grants the requested bootstrap promise.
        pub bootstrap_promised: bool = "Promised",
        /// The newest command set (a numbered group of Raft commands) that it can apply; 0 for releases without command
        /// sets.
        pub command_set: u32 = "Commands",
    }

    /// A server and where it listens for RPC and HTTP.
    pub struct ServerAddress {
        pub id: NodeId = "ID",
        pub name: SharedStr = "Name",
        /// `HOST:PORT` of the RPC port.
        pub rpc: SharedStr = "RPC",
        /// `HOST:PORT` of the HTTP API, for display.
        pub http: SharedStr = "HTTP",
        pub voter: bool = "Voter",
    }

    /// Asks the leader for the index that a follower needs for a consistent read.
    pub struct ReadIndexRequest {
    }

    /// The index that covers all acknowledged writes. The follower serves the read once it has applied it.
    pub struct ReadIndexResponse {
        pub index: u64 = "Index",
    }

    /// A server without the keyring's root keys asks for them, wrapped (encrypted) for its public key.
    pub struct KeyringWrapRequest {
        pub server: NodeId = "Server",
        /// The server's ephemeral public wrapping key; empty if `wrapped` is set.
        pub public_key: Bytes = "PublicKey",
        /// The keys as wrapped by the server's own keystore, for the leader to store.
        pub wrapped: Vec<WrappedKey> = "Wrapped",
    }

    /// The root keys, each wrapped for the request's public key.
    pub struct KeyringWrapResponse {
        pub keys: Vec<WrappedKey> = "Keys",
        /// The leader's ephemeral public key.
        pub public_key: Bytes = "PublicKey",
    }

    /// One root key, wrapped.
    pub struct WrappedKey {
        pub id: KeyId = "ID",
        pub wrapped: Bytes = "Wrapped",
    }

    /// Asks a server whether it holds a node's control stream (see `NodeControlRequest`).
    pub struct NodeConnectionRequest {
        pub node_id: NodeId = "NodeID",
        /// If set, the server also probes this `HOST:PORT`.
        pub probe_address: SharedStr = "Probe",
        /// Asks only for the list of all nodes that the server is in contact with.
        pub list_all: bool = "All",
        /// With `list_all`: nodes last modified at or before this index may still reconnect after a leaderless period;
        /// 0 for none.
        pub reconnect_grace_index: u64 = "Awaited",
    }

    /// Whether the server holds the node's control stream.
    pub struct NodeConnectionResponse {
        pub connected: bool = "Here",
        /// When the node stopped responding to this server; 0 if it has not.
        pub unresponsive_since: Time = "SilentSince",
        /// The probe's result: `answers`, `refuses`, `silent`, or empty.
        pub reachability: SharedStr = "Reach",
        /// All nodes in contact with this server. Valid only with `has_node_list`, which earlier releases never set.
        pub connected_nodes: Vec<NodeId> = "Heard",
        pub has_node_list: bool = "ToldAll",
    }

    /// Reports that a node's stream to a server closed or stopped responding.
    pub struct NodeUnresponsiveRequest {
        pub node_id: NodeId = "NodeID",
        /// The time of the last contact.
        pub last_contact: Time = "LastHeard",
        /// The node closed its stream or its port refuses connections, so the host is up and its agent may be
        /// restarting.
        pub closed: bool = "Closed",
    }
}

impl KnownAllocation {
    /// Summarizes an allocation with the client status that the caller knows.
    pub fn new(allocation: &Allocation, client_status: ClientStatus) -> Self {
        let Allocation { id, alloc_modify_index, desired_status, .. } = *allocation;
        Self { id, alloc_modify_index, desired_status, client_status }
    }
}

/// The secret that authenticates a node. `Debug` redacts it.
#[derive(Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodeSecret(pub [u8; 16]);

impl std::fmt::Debug for NodeSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeSecret(…)")
    }
}
impl nomadd_model::field::Field for NodeSecret {
    fn is_zero(&self) -> bool {
        self.0 == [0; 16]
    }
}
