//! The iptables rules that no CNI plugin adds.
//!
//! Traffic to the bridge is accepted, even on hosts that do not forward by default; operators can insert their own
//! rules earlier in the same chain. Traffic from the bridge to the host's loopback addresses is dropped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use crate::configuration::{ADMIN_CHAIN, Bridge};
use crate::plugin::{self, PluginError};

/// The timeout of iptables, which may wait for its lock.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The directories searched for firewall tools.
const TOOL_DIRECTORIES: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/local/sbin", "/usr/bin"];

/// An iptables table and chain.
type TableChain = [&'static str; 2];
/// The chain that the `firewall` plugin evaluates before its own rules.
const ADMIN_FILTER: TableChain = ["filter", ADMIN_CHAIN];
/// The chain that packets pass before NAT.
const MANGLE_PREROUTING: TableChain = ["mangle", "PREROUTING"];
/// Where packets for the host itself are filtered.
const INPUT: TableChain = ["filter", "INPUT"];

/// Accepts traffic to the bridge. Idempotent.
pub async fn allow_bridge_traffic(bridge: &Bridge) -> Result<(), PluginError> {
    let subnets = [("iptables", Some(&bridge.subnet)), ("ip6tables", bridge.subnet6.as_ref())];
    for (name, subnet) in subnets {
        let Some(subnet) = subnet else { continue };
        let program = find_firewall_tool(name)?;
        let rule = ["-o", bridge.name.as_str(), "-d", subnet.as_str(), "-j", "ACCEPT"];
        if run_iptables(&program, "-C", ADMIN_FILTER, &rule).await? {
            continue;
        }
        // The chain may already exist.
        run_iptables(&program, "-N", ADMIN_FILTER, &[]).await?;
        if !run_iptables(&program, "-A", ADMIN_FILTER, &rule).await? {
            let reason = format!("cannot add a rule to the chain {ADMIN_CHAIN}");
            return Err(PluginError::Failed { name: name.to_owned(), reason });
        }
    }
    Ok(())
}

/// Drops traffic from the bridge to the host's loopback addresses. The kernel would accept it, because the `portmap`
/// plugin enables `route_localnet` to map ports on those addresses. Idempotent.
pub async fn block_loopback_access(bridge: &Bridge) -> Result<(), PluginError> {
    let program = find_firewall_tool("iptables")?;
    let rule = ["-i", bridge.name.as_str(), "-d", "127.0.0.0/8", "-j", "DROP"];
    if run_iptables(&program, "-C", MANGLE_PREROUTING, &rule).await?
        || run_iptables(&program, "-I", MANGLE_PREROUTING, &rule).await?
    {
        return Ok(());
    }
    let reason = "cannot add a rule to the chain PREROUTING of the table mangle".to_owned();
    Err(PluginError::Failed { name: "iptables".to_owned(), reason })
}

/// Lets the DNS queries that are redirected to the agent pass a firewall that drops input by default.
pub(crate) async fn allow_redirected_dns(interface: &str) -> Result<(), PluginError> {
    let (program, rule) = (find_firewall_tool("iptables")?, redirected_dns_rule(interface));
    if run_iptables(&program, "-C", INPUT, &rule).await? || run_iptables(&program, "-I", INPUT, &rule).await? {
        return Ok(());
    }
    let reason = "cannot add a rule to the chain INPUT".to_owned();
    Err(PluginError::Failed { name: "iptables".to_owned(), reason })
}

/// Undoes [`allow_redirected_dns`].
pub(crate) async fn remove_redirected_dns_rule(interface: &str) -> Result<(), PluginError> {
    run_iptables(&find_firewall_tool("iptables")?, "-D", INPUT, &redirected_dns_rule(interface)).await.map(drop)
}

fn redirected_dns_rule(interface: &str) -> [&str; 10] {
    ["-i", interface, "-m", "conntrack", "--ctstate", "DNAT", "--ctorigdstport", "53", "-j", "ACCEPT"]
}

/// Finds a firewall binary such as `iptables` or `nft`.
pub fn find_firewall_tool(name: &str) -> Result<PathBuf, PluginError> {
    let directories = TOOL_DIRECTORIES.map(PathBuf::from);
    plugin::find(&directories, name)
}

async fn run_iptables(
    program: &Path,
    action: &str,
    table_chain: TableChain,
    rule: &[&str],
) -> Result<bool, PluginError> {
    let [table, chain] = table_chain;
    let mut command = Command::new(program);
    command.args(["-w", "10", "-t", table, action, chain]).args(rule);
    plugin::run(command, program, b"", TIMEOUT).await.map(|output| output.success)
}
