//! Selects the servers and nodes whose data `operator debug` captures, and records why others are skipped.

use nomadd_api::{ApiError, Client, Request};
use serde_json::Value;

use super::Args;
use crate::failure::{Failure, format_error_chain};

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
    pub selected_servers: Vec<String>,
    pub selected_nodes: Vec<Node>,
    /// The total numbers of servers and nodes.
    pub total_servers: usize,
    pub total_nodes: usize,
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
pub(super) async fn select_targets(client: &Client, args: &Args, agent_info: &Value) -> Result<Targets, Failure> {
    let mut targets = Targets::default();
    let stale = if args.stale { "true" } else { "" };
    let members_result = client.call::<Value>(Request::get("/v1/agent/members")).await;
    match members_result {
        Ok(response) => {
            let members = parse_members(&response.value);
            let region = if client.region.is_empty() {
                agent_info["config"]["Region"].as_str().unwrap_or_default()
            } else {
                &client.region
            };
            select_servers(&mut targets, &members, &args.server_id, region)?;
        }
        // A degraded cluster may fail to list its members. The rest of the capture is still useful.
        Err(error) => record_list_error(&mut targets, "servers", &error),
    }
    let request = Request::get("/v1/nodes").query("per_page", MAX_NODES).query("stale", stale);
    match client.call::<Value>(request).await {
        Ok(response) => select_nodes(&mut targets, parse_nodes(&response.value), args)?,
        Err(error) => record_list_error(&mut targets, "nodes", &error),
    }
    Ok(targets)
}

fn record_list_error(targets: &mut Targets, resource: &str, error: &ApiError) {
    targets.skipped.push(format!("{resource}: listing failed: {}", format_error_chain(error)));
}

fn string_or_empty(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn parse_members(response: &Value) -> Vec<Member> {
    let parse_member = |member: &Value| Member {
        name: string_or_empty(&member["Name"]),
        id: string_or_empty(&member["Tags"]["id"]),
        status: string_or_empty(&member["Status"]),
        region: string_or_empty(&member["Tags"]["region"]),
    };
    response["Members"].as_array().into_iter().flatten().map(parse_member).collect()
}

fn parse_nodes(response: &Value) -> Vec<Node> {
    let parse_node = |node: &Value| Node {
        id: string_or_empty(&node["ID"]),
        class: string_or_empty(&node["NodeClass"]),
        status: string_or_empty(&node["Status"]),
    };
    response.as_array().into_iter().flatten().map(parse_node).collect()
}

fn select_servers(targets: &mut Targets, members: &[Member], selector: &str, region: &str) -> Result<(), Failure> {
    targets.total_servers = members.len();
    match selector {
        "" | "none" => return Ok(()),
        "leader" => targets.selected_servers.push("leader".to_owned()),
        "all" => {
            for Member { name, status, region: member_region, .. } in members {
                if status != "alive" {
                    targets.skipped.push(format!("server {name}: it is {status}"));
                } else if member_region != region {
                    targets
                        .skipped
                        .push(format!("server {name}: it is in region {member_region}; use -region to capture it"));
                } else {
                    targets.selected_servers.push(name.clone());
                }
            }
        }
        list => {
            for name_or_id in list.split(',').map(str::trim).filter(|name_or_id| !name_or_id.is_empty()) {
                let full_name = format!("{name_or_id}.{region}");
                let found = members
                    .iter()
                    .find(|member| member.name == name_or_id || member.name == full_name || member.id == name_or_id);
                let found = found.ok_or_else(|| {
                    Failure::new(format!("Error: unknown server {name_or_id:?}; see 'server members'"))
                })?;
                targets.selected_servers.push(found.name.clone());
            }
        }
    }
    Ok(())
}

fn select_nodes(targets: &mut Targets, nodes: Vec<Node>, args: &Args) -> Result<(), Failure> {
    targets.total_nodes = nodes.len();
    match args.node_id.as_str() {
        "" | "none" => {}
        "all" => {
            let mut over_limit = 0;
            for node in nodes.into_iter().filter(|node| args.node_class.is_empty() || node.class == args.node_class) {
                if node.status == "down" || node.status == "disconnected" {
                    targets.skipped.push(format!("node {}: it is {}", node.id, node.status));
                } else if args.max_nodes > 0 && targets.selected_nodes.len() >= args.max_nodes {
                    over_limit += 1;
                } else {
                    targets.selected_nodes.push(node);
                }
            }
            if over_limit > 0 {
                targets.skipped.push(format!("{over_limit} more nodes: -max-nodes is {}", args.max_nodes));
            }
        }
        list => {
            let prefixes: Vec<&str> = list.split(',').map(str::trim).filter(|prefix| !prefix.is_empty()).collect();
            for prefix in &prefixes {
                match nodes.iter().filter(|node| node.id.starts_with(prefix)).count() {
                    0 => return Err(Failure::new(format!("No node(s) with prefix \"{prefix}\" found"))),
                    1 => {}
                    count => {
                        return Err(Failure::new(format!(
                            "Prefix \"{prefix}\" matched {count} nodes: use a longer prefix"
                        )));
                    }
                }
            }
            targets.selected_nodes =
                nodes.into_iter().filter(|node| prefixes.iter().any(|prefix| node.id.starts_with(prefix))).collect();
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
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn args(argv: &[&str]) -> Args {
        TestCli::try_parse_from(std::iter::once("debug").chain(argv.iter().copied())).unwrap().args
    }

    fn select_from_fixture(argv: &[&str]) -> Result<Targets, String> {
        let members_json = json!({ "Members": [
            { "Name": "a.global", "Status": "alive", "Tags": { "region": "global", "id": "1" } },
            { "Name": "b.global", "Status": "failed", "Tags": { "region": "global", "id": "2" } },
            { "Name": "c.west", "Status": "alive", "Tags": { "region": "west", "id": "3" } },
        ]});
        let nodes_json = json!([
            { "ID": "aa11", "NodeClass": "big", "Status": "ready" },
            { "ID": "aa22", "NodeClass": "", "Status": "ready" },
            { "ID": "bb33", "NodeClass": "", "Status": "down" },
        ]);
        let (args, mut targets) = (args(argv), Targets::default());
        select_servers(&mut targets, &parse_members(&members_json), &args.server_id, "global")
            .map_err(|failure| failure.message)?;
        select_nodes(&mut targets, parse_nodes(&nodes_json), &args).map_err(|failure| failure.message)?;
        Ok(targets)
    }

    fn ids(targets: &Targets) -> Vec<&str> {
        targets.selected_nodes.iter().map(|node| node.id.as_str()).collect()
    }

    #[test]
    fn unreachable_agents_are_skipped() {
        let targets = select_from_fixture(&[]).unwrap();
        assert_eq!(
            (targets.selected_servers.as_slice(), ids(&targets)),
            (&["a.global".to_owned()][..], vec!["aa11", "aa22"])
        );
        assert_eq!(targets.skipped.len(), 3, "{:?}", targets.skipped);
        let limited = select_from_fixture(&["--max-nodes", "1"]).unwrap();
        assert_eq!(ids(&limited), ["aa11"]);
        assert!(limited.skipped.iter().any(|text| text == "1 more nodes: -max-nodes is 1"), "{:?}", limited.skipped);
        assert_eq!(ids(&select_from_fixture(&["--node-class", "big"]).unwrap()), ["aa11"]);
    }

    #[test]
    fn named_agents_are_selected_and_unknown_ones_reported() {
        let named = select_from_fixture(&["--server-id", "b", "--node-id", "bb,aa2"]).unwrap();
        assert_eq!(
            (named.selected_servers.as_slice(), ids(&named)),
            (&["b.global".to_owned()][..], vec!["aa22", "bb33"])
        );
        assert_eq!(
            select_from_fixture(&["--server-id", "leader", "--node-id", "none"]).unwrap().selected_servers,
            ["leader"]
        );
        assert!(select_from_fixture(&["--server-id", "x"]).err().unwrap().contains("unknown server \"x\""));
        assert_eq!(select_from_fixture(&["--node-id", "zz"]).err().unwrap(), "No node(s) with prefix \"zz\" found");
        assert!(select_from_fixture(&["--node-id", "aa"]).err().unwrap().contains("matched 2 nodes"));
    }
}
