//! Decides which agent serves a request: this one, the leader, any server, a node, or another region.
//!
//! This is a pure function of the request and the agent's role; `forward` carries out the decision. `ServedBy::Agent`
//! marks a route that the receiving agent serves, unless `node_id` or `server_id` names another.
//! `ServedBy::ServerAgent` is the same, except that a client-only agent forwards to a server.

use axum::http::Method;
use nomadd_model::NodeId;

use crate::route::{self, ServedBy};

/// The agent's current role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentRole {
    /// The only server of its cluster.
    Standalone,
    /// The leader of several servers.
    Leader,
    /// A server that is not the leader.
    Follower,
    /// An agent without a server.
    Client,
}

/// The node that a request refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRef {
    /// No node in particular.
    NoNode,
    /// The node of this agent.
    ThisNode,
    /// Another node.
    Node(NodeId),
    /// An allocation that this agent does not know.
    UnknownAllocation,
}

/// The parts of a request that decide its target.
#[derive(Clone, Copy, Debug)]
pub struct RequestInfo<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path, not decoded.
    pub path: &'a str,
    /// The region that the caller names; "" is this one.
    pub region: &'a str,
    /// Whether stale data is acceptable.
    pub stale: bool,
    /// The node that the request refers to.
    pub node_ref: NodeRef,
    /// The `server_id` parameter, or "".
    pub server_id: &'a str,
    /// How many times the request has been forwarded.
    pub hops: u8,
}

/// The agent that serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// This agent, immediately.
    Local,
    /// This agent, once it has applied all writes acknowledged so far (Raft's read index).
    AfterReadIndex,
    /// The leader.
    Leader,
    /// Any server.
    AnyServer,
    /// The server with this name or ID; `leader` means the leader.
    Server(&'a str),
    /// The agent of a node.
    Node(NodeId),
    /// A server of another region.
    Region(&'a str),
}

/// Chooses the target of a request that reached an agent with this role in the local region.
pub fn choose_target<'a>(info: &RequestInfo<'a>, role: AgentRole, local_region: &str) -> Target<'a> {
    let is_client = role == AgentRole::Client;
    // A forwarded request reaches a client-only agent only from a server, and is meant for this node.
    if is_client && info.hops > 0 {
        return Target::Local;
    }
    let served_by = route::served_by(info.path);
    match served_by {
        ServedBy::Agent | ServedBy::ServerAgent if info.node_ref != NodeRef::NoNode => {
            return node_target(info, is_client);
        }
        ServedBy::Agent | ServedBy::ServerAgent if !info.server_id.is_empty() => {
            return if is_client { Target::AnyServer } else { Target::Server(info.server_id) };
        }
        ServedBy::ServerAgent if is_client => return Target::AnyServer,
        ServedBy::Agent | ServedBy::ServerAgent | ServedBy::Local => return Target::Local,
        _ => {}
    }
    if !info.region.is_empty() && info.region != local_region {
        return if is_client { Target::AnyServer } else { Target::Region(info.region) };
    }
    let is_read =
        served_by == ServedBy::ReadOnlyQuery || matches!(*info.method, Method::GET | Method::HEAD | Method::OPTIONS);
    match served_by {
        ServedBy::Node => node_target(info, is_client),
        _ if is_client => Target::AnyServer,
        ServedBy::AnyServer => Target::Local,
        _ if role == AgentRole::Standalone => Target::Local,
        ServedBy::Leader => leader_target(role),
        ServedBy::LeaderUnlessStale if !info.stale => leader_target(role),
        _ if !is_read => leader_target(role),
        _ if info.stale => Target::Local,
        _ => Target::AfterReadIndex,
    }
}

fn leader_target<'a>(role: AgentRole) -> Target<'a> {
    if role == AgentRole::Leader { Target::Local } else { Target::Leader }
}

fn node_target<'a>(info: &RequestInfo<'a>, is_client: bool) -> Target<'a> {
    match info.node_ref {
        NodeRef::NoNode | NodeRef::ThisNode => Target::Local,
        NodeRef::Node(_) | NodeRef::UnknownAllocation if is_client => Target::AnyServer,
        NodeRef::Node(id) => Target::Node(id),
        NodeRef::UnknownAllocation => Target::Local,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([7; 16]);

    fn info<'a>(method: &'a Method, path: &'a str) -> RequestInfo<'a> {
        RequestInfo { method, path, region: "", stale: false, node_ref: NodeRef::NoNode, server_id: "", hops: 0 }
    }

    #[track_caller]
    fn assert_targets(
        info: RequestInfo<'_>,
        standalone: Target<'_>,
        leader: Target<'_>,
        follower: Target<'_>,
        client: Target<'_>,
    ) {
        let cases = [
            (AgentRole::Standalone, standalone),
            (AgentRole::Leader, leader),
            (AgentRole::Follower, follower),
            (AgentRole::Client, client),
        ];
        for (role, expected) in cases {
            assert_eq!(choose_target(&info, role, "global"), expected, "{role:?} {info:?}");
        }
    }

    #[test]
    fn writes_go_to_the_leader_and_reads_wait_for_the_read_index() {
        use Target::{AfterReadIndex, AnyServer, Leader, Local};
        assert_targets(info(&Method::PUT, "/v1/jobs"), Local, Local, Leader, AnyServer);
        assert_targets(info(&Method::DELETE, "/v1/job/a/b"), Local, Local, Leader, AnyServer);
        assert_targets(info(&Method::GET, "/v1/jobs"), Local, AfterReadIndex, AfterReadIndex, AnyServer);
        assert_targets(RequestInfo { stale: true, ..info(&Method::GET, "/v1/jobs") }, Local, Local, Local, AnyServer);
        assert_targets(info(&Method::POST, "/v1/search"), Local, AfterReadIndex, AfterReadIndex, AnyServer);
        assert_targets(info(&Method::GET, "/v1/operator/snapshot"), Local, Local, Leader, AnyServer);
        assert_targets(info(&Method::GET, "/v1/status/leader"), Local, Local, Local, AnyServer);
    }

    #[test]
    fn agent_routes_are_local_and_node_routes_go_to_the_node() {
        use Target::{AnyServer, Local, Node, Server};
        assert_targets(info(&Method::GET, "/v1/agent/self"), Local, Local, Local, Local);
        assert_targets(info(&Method::GET, "/v1/agent/members"), Local, Local, Local, AnyServer);
        assert_targets(info(&Method::GET, "/ui/"), Local, Local, Local, Local);
        let logs = info(&Method::GET, "/v1/client/fs/logs/x");
        assert_targets(RequestInfo { node_ref: NodeRef::ThisNode, ..logs }, Local, Local, Local, Local);
        assert_targets(
            RequestInfo { node_ref: NodeRef::Node(NODE), ..logs },
            Node(NODE),
            Node(NODE),
            Node(NODE),
            AnyServer,
        );
        assert_targets(RequestInfo { node_ref: NodeRef::UnknownAllocation, ..logs }, Local, Local, Local, AnyServer);
        assert_targets(
            RequestInfo { node_ref: NodeRef::UnknownAllocation, hops: 2, ..logs },
            Local,
            Local,
            Local,
            Local,
        );
        for path in ["/v1/agent/monitor", "/v1/metrics"] {
            let to_leader = RequestInfo { server_id: "leader", ..info(&Method::GET, path) };
            assert_targets(to_leader, Server("leader"), Server("leader"), Server("leader"), AnyServer);
            let to_node = RequestInfo { node_ref: NodeRef::Node(NODE), ..info(&Method::GET, path) };
            assert_targets(to_node, Node(NODE), Node(NODE), Node(NODE), AnyServer);
        }
    }

    #[test]
    fn a_server_forwards_to_another_region() {
        use Target::{AfterReadIndex, AnyServer, Local, Region};
        let jobs = info(&Method::GET, "/v1/jobs");
        let eu = RequestInfo { region: "eu", ..jobs };
        assert_targets(eu, Region("eu"), Region("eu"), Region("eu"), AnyServer);
        let same_region = RequestInfo { region: "global", ..jobs };
        assert_targets(same_region, Local, AfterReadIndex, AfterReadIndex, AnyServer);
    }
}
