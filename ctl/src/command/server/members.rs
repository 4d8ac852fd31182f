//! `server members`: lists the servers that the agent knows, and marks the leaders.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_api::{ApiError, Request};
use nomadd_model::{AgentMember, ServerMembers};

use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::hint;
use crate::output::OutputFlags;
use crate::table::Table;

/// Arguments of `server members`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show all gossip tags of each server
    #[arg(long)]
    verbose: bool,
    /// Same as -verbose
    #[arg(long)]
    detailed: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("querying servers", &error);
    let response = context.client.call::<ServerMembers>(Request::get("/v1/agent/members")).await.map_err(to_failure)?;
    let mut members = response.value.members;
    members.sort_by(|a, b| (tag(a, "region"), &a.name).cmp(&(tag(b, "region"), &b.name)));
    let (leaders, leader_errors) = fetch_leaders(&members, &context).await;
    if args.output.is_machine_readable() {
        // Leadership is not a gossip tag, but scripts expect it among the tags.
        for member in &mut members {
            let leader_tag = is_leader(member, &leaders).to_string();
            member.tags.insert("Leader".to_owned(), leader_tag);
        }
        let value = serde_json::to_value(&members)
            .map_err(|error| Failure::new(format!("Error formatting the data: {error}")))?;
        print!("{}", args.output.render(&value)?.unwrap_or_default());
        return Ok(0);
    }
    if members.is_empty() {
        println!("Agent doesn't know about server members");
        return Ok(0);
    }
    println!("{}", format_table(&members, &leaders, args.verbose || args.detailed));
    if let Some(hint) = region_hint(&members).filter(|_| leaders.values().all(String::is_empty)) {
        eprintln!("{hint}");
    }
    if !leader_errors.is_empty() {
        let noun = if leader_errors.len() == 1 { "error" } else { "errors" };
        let list: String = leader_errors.iter().map(|text| format!("\n\t* {text}")).collect();
        return Err(Failure::new(format!("Error determining leaders: {} {noun} occurred:{list}", leader_errors.len())));
    }
    hint::print_web_ui_link(&context, "and manage Nomad servers", "/servers").await;
    Ok(0)
}

/// Explains a missing leader if the servers would reach `bootstrap_expect` together, but in no single region.
fn region_hint(members: &[AgentMember]) -> Option<String> {
    let alive = || members.iter().filter(|member| member.status == "alive");
    let expected: usize = alive().filter_map(|member| tag(member, "expect").parse().ok()).min()?;
    let mut regions = BTreeMap::<&str, usize>::new();
    for member in members {
        *regions.entry(tag(member, "region")).or_default() += 1;
    }
    (alive().count() >= expected && regions.values().all(|count| *count < expected)).then(|| {
        format!(
            "These servers are in different regions ({}), and bootstrap_expect = {expected} counts only those of one \
             region. To form one cluster, set the same region on all of them.",
            crate::text::printable(&Vec::from_iter(regions.into_keys()).join(", "))
        )
    })
}

fn tag<'a>(member: &'a AgentMember, name: &str) -> &'a str {
    member.tags.get(name).map(String::as_str).unwrap_or_default()
}

/// Returns the leader's RPC address per region, and an error for each region without one. Regions whose servers have
/// all left are skipped.
async fn fetch_leaders(members: &[AgentMember], context: &Context) -> (BTreeMap<String, String>, Vec<String>) {
    let not_left = members.iter().filter(|member| member.status != "left");
    let regions: BTreeSet<&str> = not_left.map(|member| tag(member, "region")).collect();
    let (mut addresses, mut errors) = (BTreeMap::new(), Vec::new());
    for region in regions {
        let request = Request::get("/v1/status/leader").query("region", region);
        match context.client.call::<String>(request).await {
            Ok(response) => _ = addresses.insert(region.to_owned(), response.value),
            Err(error) => errors.push(format!("Region {region:?}: {}", format_error_chain(&error))),
        }
    }
    (addresses, errors)
}

/// Whether this is the leader of its region.
fn is_leader(member: &AgentMember, leaders: &BTreeMap<String, String>) -> bool {
    let address = match tag(member, "rpc_addr") {
        "" => member.addr.as_str(),
        address => address,
    };
    let rpc_address = match address.contains(':') {
        true => format!("[{address}]:{}", tag(member, "port")),
        false => format!("{address}:{}", tag(member, "port")),
    };
    leaders.get(tag(member, "region")).is_some_and(|leader| *leader == rpc_address)
}

/// Formats members as a table, in the given order.
fn format_table(members: &[AgentMember], leaders: &BTreeMap<String, String>, detailed: bool) -> String {
    let mut header = vec!["Name", "Address", "Port", "Status", "Leader"];
    header.extend(detailed.then_some("Protocol"));
    header.extend(["Raft Version", "Build", "Datacenter", "Region"]);
    header.extend(detailed.then_some("Tags"));
    let mut table = Table::new(&header);
    for member in members {
        let mut row = vec![member.name.clone(), member.addr.clone(), member.port.to_string(), member.status.clone()];
        row.push(is_leader(member, leaders).to_string());
        row.extend(detailed.then(|| member.protocol_cur.to_string()));
        row.extend(["raft_vsn", "build", "dc", "region"].map(|name| tag(member, name).to_owned()));
        row.extend(
            detailed
                .then(|| member.tags.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")),
        );
        table.add_row(row);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_found_by_its_rpc_address() {
        let tags = [("rpc_addr", "127.0.0.1"), ("port", "14647"), ("raft_vsn", "3"), ("build", "2.0.5"), ("dc", "dc1")];
        let mut tags: BTreeMap<String, String> = tags.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        tags.insert("region".into(), "global".into());
        let member = AgentMember {
            name: "dev-node.global".into(),
            addr: "127.0.0.1".into(),
            port: 14648,
            status: "alive".into(),
            tags,
            ..AgentMember::default()
        };
        let leaders = BTreeMap::from([("global".to_owned(), "127.0.0.1:14647".to_owned())]);
        let expected = "Name             Address    Port   Status  Leader  Raft Version  Build  Datacenter  Region\n\
                        dev-node.global  127.0.0.1  14648  alive   true    3             2.0.5  dc1         global";
        assert_eq!(format_table(&[member], &leaders, false), expected);
    }

    #[test]
    fn missing_leader_is_attributed_to_servers_in_different_regions() {
        let server = |region: &str| -> AgentMember {
            serde_json::from_value(serde_json::json!({"Status": "alive", "Tags": {"region": region, "expect": "3"}}))
                .unwrap()
        };
        assert!(region_hint(&["a", "b", "c"].map(server)).unwrap().contains("different regions (a, b, c)"));
        assert_eq!(region_hint(&["a", "a", "a", "b"].map(server)), None);
        assert_eq!(region_hint(&["a", "a"].map(server)), None);
    }
}
