//! Explains why a new cluster has not bootstrapped, from what gossip reports. Pure.

use nomadd_gossip::Status;

use super::GossipServer;

/// How many servers a message lists by name.
const MAX_SERVERS_NAMED: usize = 5;

/// Why fewer than `bootstrap_expect` servers of `region` are ready to bootstrap. `join_failure` is the last error of a
/// gossip join.
pub(super) fn explain_missing_servers(
    servers: &[GossipServer],
    region: &str,
    bootstrap_expect: u32,
    join_failure: Option<&str>,
) -> String {
    let (local, foreign): (Vec<&GossipServer>, Vec<&GossipServer>) =
        servers.iter().partition(|server| server.region == region);
    let is_alive = |server: &GossipServer| server.status == Status::Alive;
    let ready = local.iter().filter(|server| is_alive(server) && server.bootstrap_expect == bootstrap_expect).count();
    let mut causes = Vec::new();
    let other_regions = foreign.iter().filter(|server| is_alive(server));
    if let Some(names) =
        format_names(other_regions.map(|server| format!("{} (region {:?})", server.name, server.region.as_str())))
    {
        causes.push(format!(
            "servers of other regions do not count: {names}; give all servers of one cluster the same `region`"
        ));
    }
    let without_expect = local.iter().filter(|server| is_alive(server) && server.bootstrap_expect == 0);
    if let Some(names) = format_names(without_expect.map(|server| server.name.to_string())) {
        causes.push(format!(
            "servers without bootstrap_expect do not count: {names}; set bootstrap_expect = {bootstrap_expect} there"
        ));
    }
    let failed = local.iter().filter(|server| server.status == Status::Failed);
    if let Some(names) = format_names(failed.map(|server| server.name.to_string())) {
        causes.push(format!("failed servers do not count: {names}; start them, or check their gossip port"));
    }
    causes.extend(join_failure.map(|error| format!("the last join failed: {error}")));
    if causes.is_empty() {
        causes.push("add the others with server_join, or with 'nomadctl server join ADDRESS'".to_owned());
    }
    format!(
        "{ready} of the {bootstrap_expect} servers of bootstrap_expect have joined in region {region:?}; {}",
        causes.join("; ")
    )
}

/// Why a server without `bootstrap_expect` is in no cluster. `servers` includes that server.
pub(super) fn explain_not_added(servers: &[GossipServer], region: &str, join_failure: Option<&str>) -> String {
    let alive = || servers.iter().filter(|server| server.status == Status::Alive);
    let foreign = format_names(alive().filter(|server| server.region != region).map(|server| server.name.to_string()));
    let cause = match (foreign, join_failure) {
        _ if alive().filter(|server| server.region == region).count() > 1 => {
            "if the cluster is new, set bootstrap_expect on its servers".to_owned()
        }
        (Some(names), _) => format!("all servers that it knows belong to other regions: {names}; check `region`"),
        (None, Some(error)) => format!("the last join failed: {error}"),
        (None, None) => "it knows no other server yet".to_owned(),
    };
    format!("this server has no bootstrap_expect and waits for the leader of region {region:?} to add it; {cause}")
}

/// Why a server that gossip reports alive does not respond to an RPC.
pub(super) fn explain_unreachable_rpc(server: &GossipServer, error: &impl std::fmt::Display) -> String {
    format!(
        "{} is alive in gossip, but RPC to {} fails ({error}); check that both servers have the same `tls` settings and CA, and check its advertise.rpc and the firewall",
        server.name, server.rpc_address
    )
}

fn format_names(names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<String> = names.collect();
    names.sort();
    if names.len() > MAX_SERVERS_NAMED {
        let rest = names.split_off(MAX_SERVERS_NAMED);
        names.push(format!("and {} more", rest.len()));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

#[cfg(test)]
mod tests {
    use nomadd_model::NodeId;
    use nomadd_raft::ServerId;

    use super::*;

    fn server(name: &str, region: &str, bootstrap_expect: u32) -> GossipServer {
        GossipServer {
            id: ServerId(NodeId([1; 16])),
            name: format!("{name}.{region}").into(),
            region: region.into(),
            rpc_address: "127.0.0.1:4647".to_owned(),
            bootstrap_expect,
            status: Status::Alive,
        }
    }

    #[test]
    fn names_servers_of_other_regions_and_advises_no_join() {
        let servers = [server("a", "north", 3), server("b", "south", 3), server("c", "west", 3)];
        let text = explain_missing_servers(&servers, "north", 3, None);
        assert!(text.starts_with("1 of the 3 servers"), "{text}");
        assert!(text.contains(r#"b.south (region "south"), c.west (region "west")"#), "{text}");
        assert!(!text.contains("server join"), "{text}");
    }

    #[test]
    fn servers_without_bootstrap_expect_failed_servers_and_join_errors_are_named() {
        let failed = GossipServer { status: Status::Failed, ..server("c", "global", 3) };
        let servers = [server("a", "global", 3), server("b", "global", 0), failed];
        let text = explain_missing_servers(&servers, "global", 3, Some("wrong gossip key"));
        for cause in ["without bootstrap_expect do not count: b.global", "do not count: c.global", "wrong gossip key"] {
            assert!(text.contains(cause), "{text}");
        }
    }

    #[test]
    fn reports_that_all_known_servers_are_in_other_regions() {
        let text = explain_not_added(&[server("a", "north", 0), server("b", "south", 1)], "north", None);
        assert!(text.contains("belong to other regions: b.south"), "{text}");
    }

    #[test]
    fn a_join_is_advised_when_no_other_server_is_known() {
        assert!(
            explain_missing_servers(&[server("a", "global", 3)], "global", 3, None).contains("nomadctl server join")
        );
    }
}
