//! Selects the servers and nodes to capture, and records why others are skipped.

use nomadd_api::{ApiError, Client, Request};
use serde_json::Value;

use super::Args;
use crate::failure::{Failure, chain};

/// A node.
pub(super) struct Node {
    pub id: String,
    class: String,
    status: String,
}

/// The agents to capture.
#[derive(Default)]
pub(super) struct Targets {
    /// Names of servers.
    pub servers: Vec<String>,
    pub nodes: Vec<Node>,
    /// The total numbers of servers and nodes.
    pub known_servers: usize,
    pub known_nodes: usize,
    /// One message for each skipped agent or set of agents.
    pub skipped: Vec<String>,
}

/// A server as gossip knows it.
struct Member {
    name: String,
    id: String,
    status: String,
    region: String,
}

/// The maximum number of nodes that are listed.
const MAX_NODES: usize = 10_000;

/// Lists the servers and nodes, and selects among them.
pub(super) async fn choose(client: &Client, args: &Args, agent_info: &Value) -> Result<Targets, Failure> {
    let mut targets = Targets::default();
    let stale = if args.stale { "true" } else { "" };
    let members_result = client.call::<Value>(Request::get("/v1/agent/members")).await;
    match members_result {
        Ok(response) => {
            let members = members(&response.value);
            let region = if client.region.is_empty() {
                agent_info["config"]["Region"].as_str().unwrap_or_default()
            } else {
                &client.region
            };
            choose_servers(&mut targets, &members, &args.server_id, region)?;
        }
        // A degraded cluster may fail to list its members. The rest of the capture is still useful.
        Err(error) => record_list_error(&mut targets, "servers", &error),
    }
    let request = Request::get("/v1/nodes").query("per_page", MAX_NODES).query("stale", stale);
    match client.call::<Value>(request).await {
        Ok(response) => choose_nodes(&mut targets, nodes(&response.value), args)?,
        Err(error) => record_list_error(&mut targets, "nodes", &error),
    }
    Ok(targets)
}

fn record_list_error(targets: &mut Targets, what: &str, error: &ApiError) {
    targets.skipped.push(format!("{what}: listing failed: {}", chain(error)));
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn members(response: &Value) -> Vec<Member> {
    let member = |member: &Value| Member {
        name: text(&member["Name"]),
        id: text(&member["Tags"]["id"]),
        status: text(&member["Status"]),
        region: text(&member["Tags"]["region"]),
    };
    response["Members"].as_array().into_iter().flatten().map(member).collect()
}

fn nodes(response: &Value) -> Vec<Node> {
    let node =
        |node: &Value| Node { id: text(&node["ID"]), class: text(&node["NodeClass"]), status: text(&node["Status"]) };
    response.as_array().into_iter().flatten().map(node).collect()
}

fn choose_servers(targets: &mut Targets, members: &[Member], selector: &str, region: &str) -> Result<(), Failure> {
    targets.known_servers = members.len();
    match selector {
        "" | "none" => return Ok(()),
        "leader" => targets.servers.push("leader".to_owned()),
        "all" => {
            for Member { name, status, region: member_region, .. } in members {
                if status != "alive" {
                    targets.skipped.push(format!("server {name}: it is {status}"));
                } else if member_region != region {
                    targets
                        .skipped
                        .push(format!("server {name}: it is in region {member_region}; use -region to capture it"));
                } else {
                    targets.servers.push(name.clone());
                }
            }
        }
        list => {
            for word in list.split(',').map(str::trim).filter(|word| !word.is_empty()) {
                let full_name = format!("{word}.{region}");
                let found =
                    members.iter().find(|member| member.name == word || member.name == full_name || member.id == word);
                let found = found
                    .ok_or_else(|| Failure::new(format!("Error: unknown server {word:?}; see 'server members'")))?;
                targets.servers.push(found.name.clone());
            }
        }
    }
    Ok(())
}

fn choose_nodes(targets: &mut Targets, nodes: Vec<Node>, args: &Args) -> Result<(), Failure> {
    targets.known_nodes = nodes.len();
    match args.node_id.as_str() {
        "" | "none" => {}
        "all" => {
            let mut over_limit = 0;
            for node in nodes.into_iter().filter(|node| args.node_class.is_empty() || node.class == args.node_class) {
                if node.status == "down" || node.status == "disconnected" {
                    targets.skipped.push(format!("node {}: it is {}", node.id, node.status));
                } else if args.max_nodes > 0 && targets.nodes.len() >= args.max_nodes {
                    over_limit += 1;
                } else {
                    targets.nodes.push(node);
                }
            }
            if over_limit > 0 {
                targets.skipped.push(format!("{over_limit} more nodes: -max-nodes is {}", args.max_nodes));
            }
        }
        list => {
            let words: Vec<&str> = list.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
            for word in &words {
                match nodes.iter().filter(|node| node.id.starts_with(word)).count() {
                    0 => return Err(Failure::new(format!("No node(s) with prefix \"{word}\" found"))),
                    1 => {}
                    count => {
                        return Err(Failure::new(format!(
                            "Prefix \"{word}\" matched {count} nodes: use a longer prefix"
                        )));
                    }
                }
            }
            targets.nodes =
                nodes.into_iter().filter(|node| words.iter().any(|word| node.id.starts_with(word))).collect();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::json;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Words {
        #[command(flatten)]
        args: Args,
    }

    fn args(words: &[&str]) -> Args {
        Words::try_parse_from(std::iter::once("debug").chain(words.iter().copied())).unwrap().args
    }

    fn check(words: &[&str]) -> Result<Targets, String> {
        let reported = json!({ "Members": [
            { "Name": "a.global", "Status": "alive", "Tags": { "region": "global", "id": "1" } },
            { "Name": "b.global", "Status": "failed", "Tags": { "region": "global", "id": "2" } },
            { "Name": "c.west", "Status": "alive", "Tags": { "region": "west", "id": "3" } },
        ]});
        let list = json!([
            { "ID": "aa11", "NodeClass": "big", "Status": "ready" },
            { "ID": "aa22", "NodeClass": "", "Status": "ready" },
            { "ID": "bb33", "NodeClass": "", "Status": "down" },
        ]);
        let (args, mut targets) = (args(words), Targets::default());
        choose_servers(&mut targets, &members(&reported), &args.server_id, "global")
            .map_err(|failure| failure.message)?;
        choose_nodes(&mut targets, nodes(&list), &args).map_err(|failure| failure.message)?;
        Ok(targets)
    }

    fn ids(targets: &Targets) -> Vec<&str> {
        targets.nodes.iter().map(|node| node.id.as_str()).collect()
    }

    #[test]
    fn unreachable_agents_are_skipped() {
        let all = check(&[]).unwrap();
        assert_eq!((all.servers.as_slice(), ids(&all)), (&["a.global".to_owned()][..], vec!["aa11", "aa22"]));
        assert_eq!(all.skipped.len(), 3, "{:?}", all.skipped);
        let few = check(&["--max-nodes", "1"]).unwrap();
        assert_eq!(ids(&few), ["aa11"]);
        assert!(few.skipped.iter().any(|text| text == "1 more nodes: -max-nodes is 1"), "{:?}", few.skipped);
        assert_eq!(ids(&check(&["--node-class", "big"]).unwrap()), ["aa11"]);
    }

    #[test]
    fn named_agents_are_selected_and_unknown_ones_reported() {
        let named = check(&["--server-id", "b", "--node-id", "bb,aa2"]).unwrap();
        assert_eq!((named.servers.as_slice(), ids(&named)), (&["b.global".to_owned()][..], vec!["aa22", "bb33"]));
        assert_eq!(check(&["--server-id", "leader", "--node-id", "none"]).unwrap().servers, ["leader"]);
        assert!(check(&["--server-id", "x"]).err().unwrap().contains("unknown server \"x\""));
        assert_eq!(check(&["--node-id", "zz"]).err().unwrap(), "No node(s) with prefix \"zz\" found");
        assert!(check(&["--node-id", "aa"]).err().unwrap().contains("matched 2 nodes"));
    }
}
