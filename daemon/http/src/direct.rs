//! Decides which agent serves a request: this one, the leader, any server, a node, or another region.
//!
//! This is a pure function of the request and the agent's role; `forward` carries out the decision.

use axum::http::Method;
use nomadd_model::NodeId;

use crate::route::{self, Served};

/// The agent's current role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The only server of its cluster.
    Alone,
    /// The leader of several servers.
    Leader,
    /// A server that is not the leader.
    Follower,
    /// An agent without a server.
    Client,
}

/// The node that a request refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// No node in particular.
    Nobody,
    /// The node of this agent.
    ThisNode,
    /// Another node.
    Node(NodeId),
    /// An allocation that this agent does not know.
    Unknown,
}

/// The parts of a request that decide its target.
#[derive(Clone, Copy, Debug)]
pub struct Asked<'a> {
    /// The method.
    pub method: &'a Method,
    /// The path, not decoded.
    pub path: &'a str,
    /// The region that the caller names; "" is this one.
    pub region: &'a str,
    /// Whether stale data is acceptable.
    pub stale: bool,
    /// The node that the request refers to.
    pub about: About,
    /// The `server_id` parameter, or "".
    pub server: &'a str,
    /// How many times the request has been forwarded.
    pub hops: u8,
}

/// The agent that serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// This agent, immediately.
    Here,
    /// This agent, once it has applied all writes acknowledged so far.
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

/// Chooses the target of a request that reached an agent with this role in `region`.
pub fn direct<'a>(asked: &Asked<'a>, standing: Standing, region: &str) -> Target<'a> {
    let client = standing == Standing::Client;
    // A forwarded request reaches a client-only agent only from a server, and is meant for this node.
    if client && asked.hops > 0 {
        return Target::Here;
    }
    let served = route::served(asked.path);
    match served {
        Served::Agent | Served::ServerAgent if asked.about != About::Nobody => return node(asked, client),
        Served::Agent | Served::ServerAgent if !asked.server.is_empty() => {
            return if client { Target::AnyServer } else { Target::Server(asked.server) };
        }
        Served::ServerAgent if client => return Target::AnyServer,
        Served::Agent | Served::ServerAgent | Served::Locally => return Target::Here,
        _ => {}
    }
    if !asked.region.is_empty() && asked.region != region {
        return if client { Target::AnyServer } else { Target::Region(asked.region) };
    }
    let reads = served == Served::Query || matches!(*asked.method, Method::GET | Method::HEAD | Method::OPTIONS);
    match served {
        Served::Node => node(asked, client),
        _ if client => Target::AnyServer,
        Served::AnyServer => Target::Here,
        _ if standing == Standing::Alone => Target::Here,
        Served::Leader => at_leader(standing),
        Served::LeaderUnlessStale if !asked.stale => at_leader(standing),
        _ if !reads => at_leader(standing),
        _ if asked.stale => Target::Here,
        _ => Target::AfterReadIndex,
    }
}

fn at_leader<'a>(standing: Standing) -> Target<'a> {
    if standing == Standing::Leader { Target::Here } else { Target::Leader }
}

fn node<'a>(asked: &Asked<'a>, client: bool) -> Target<'a> {
    match asked.about {
        About::Nobody | About::ThisNode => Target::Here,
        About::Node(_) | About::Unknown if client => Target::AnyServer,
        About::Node(id) => Target::Node(id),
        About::Unknown => Target::Here,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([7; 16]);

    fn asked<'a>(method: &'a Method, path: &'a str) -> Asked<'a> {
        Asked { method, path, region: "", stale: false, about: About::Nobody, server: "", hops: 0 }
    }

    #[track_caller]
    fn check(asked: Asked<'_>, alone: Target<'_>, leader: Target<'_>, follower: Target<'_>, client: Target<'_>) {
        let all = [
            (Standing::Alone, alone),
            (Standing::Leader, leader),
            (Standing::Follower, follower),
            (Standing::Client, client),
        ];
        for (standing, expected) in all {
            assert_eq!(direct(&asked, standing, "global"), expected, "{standing:?} {asked:?}");
        }
    }

    #[test]
    fn writes_go_to_the_leader_and_reads_wait_for_what_it_has_acknowledged() {
        use Target::{AfterReadIndex, AnyServer, Here, Leader};
        check(asked(&Method::PUT, "/v1/jobs"), Here, Here, Leader, AnyServer);
        check(asked(&Method::DELETE, "/v1/job/a/b"), Here, Here, Leader, AnyServer);
        check(asked(&Method::GET, "/v1/jobs"), Here, AfterReadIndex, AfterReadIndex, AnyServer);
        check(Asked { stale: true, ..asked(&Method::GET, "/v1/jobs") }, Here, Here, Here, AnyServer);
        check(asked(&Method::POST, "/v1/search"), Here, AfterReadIndex, AfterReadIndex, AnyServer);
        check(asked(&Method::GET, "/v1/operator/snapshot"), Here, Here, Leader, AnyServer);
        check(asked(&Method::GET, "/v1/status/leader"), Here, Here, Here, AnyServer);
    }

    #[test]
    fn what_is_about_the_agent_stays_and_what_is_about_a_node_goes_there() {
        use Target::{AnyServer, Here, Node, Server};
        check(asked(&Method::GET, "/v1/agent/self"), Here, Here, Here, Here);
        check(asked(&Method::GET, "/v1/agent/members"), Here, Here, Here, AnyServer);
        check(asked(&Method::GET, "/ui/"), Here, Here, Here, Here);
        let logs = asked(&Method::GET, "/v1/client/fs/logs/x");
        check(Asked { about: About::ThisNode, ..logs }, Here, Here, Here, Here);
        check(Asked { about: About::Node(NODE), ..logs }, Node(NODE), Node(NODE), Node(NODE), AnyServer);
        check(Asked { about: About::Unknown, ..logs }, Here, Here, Here, AnyServer);
        check(Asked { about: About::Unknown, hops: 2, ..logs }, Here, Here, Here, Here);
        for path in ["/v1/agent/monitor", "/v1/metrics"] {
            let of_leader = Asked { server: "leader", ..asked(&Method::GET, path) };
            check(of_leader, Server("leader"), Server("leader"), Server("leader"), AnyServer);
            let of_node = Asked { about: About::Node(NODE), ..asked(&Method::GET, path) };
            check(of_node, Node(NODE), Node(NODE), Node(NODE), AnyServer);
        }
    }

    #[test]
    fn another_region_is_asked_by_a_server() {
        use Target::{AfterReadIndex, AnyServer, Here, Region};
        let jobs = asked(&Method::GET, "/v1/jobs");
        let eu = Asked { region: "eu", ..jobs };
        check(eu, Region("eu"), Region("eu"), Region("eu"), AnyServer);
        let own = Asked { region: "global", ..jobs };
        check(own, Here, AfterReadIndex, AfterReadIndex, AnyServer);
    }
}
