//! Commands about nodes.

use std::sync::Arc;

use nomadd_model::{
    DrainMetadata, DrainStrategy, Eligibility, Evaluation, Node, NodeEvent, NodeId, NodeStatus, SecretId, SharedStr,
    api_struct,
};

api_struct! {
    /// Registers or updates a node. A known node keeps its eligibility, drain and events, and takes the status given
    /// here.
    pub struct NodeRegister {
        pub node: Arc<Node> = "Node",
        /// The node's secret ID. A known node must present the same one.
        pub secret: SecretId = "Secret",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// Removes nodes; unknown ones are ignored.
    pub struct NodeDeregister {
        pub ids: Vec<NodeId> = "IDs",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// Sets the status of a node.
    pub struct NodeStatusSet {
        pub id: NodeId = "ID",
        pub status: NodeStatus = "Status",
        pub description: SharedStr = "Description",
        pub event: Option<NodeEvent> = "Event",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// Sets a node's scheduling eligibility.
    pub struct NodeEligibilitySet {
        pub id: NodeId = "ID",
        pub eligibility: Eligibility = "Eligibility",
        pub event: Option<NodeEvent> = "Event",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// Starts or changes (`strategy`) or ends the drain of a node.
    pub struct NodeDrainSet {
        pub id: NodeId = "ID",
        pub strategy: Option<DrainStrategy> = "Strategy",
        /// Ending the drain makes the node eligible again.
        pub mark_eligible: bool = "MarkEligible",
        /// If set, the command applies only while the node has this drain strategy. This keeps the drainer from
        /// completing a drain that an operator has just changed.
        pub expected_strategy: Option<DrainStrategy> = "Of",
        /// The drain metadata to store. Absent means unchanged.
        pub last_drain: Option<DrainMetadata> = "LastDrain",
        pub event: Option<NodeEvent> = "Event",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// An event of one node.
    pub struct NodeEventEntry {
        pub id: NodeId = "ID",
        pub event: NodeEvent = "Event",
    }

    /// Records node events. Each node retains its last ten.
    pub struct NodeEvents {
        pub events: Vec<NodeEventEntry> = "Events",
    }
}
