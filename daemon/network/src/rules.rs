//! The rules that no plugin makes. What is sent to the bridge is let through, also on hosts that forward nothing by default;
//! operators put theirs before it, into the same chain. What comes from the bridge for the host's loopback addresses is
//! dropped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;

use crate::configuration::{ADMIN_CHAIN, Bridge};
use crate::plugin::{self, PluginError};

/// How long iptables may wait for others.
const LIMIT: Duration = Duration::from_secs(30);
/// Where iptables is.
const FOLDERS: [&str; 4] = ["/usr/sbin", "/sbin", "/usr/local/sbin", "/usr/bin"];

/// A table of iptables and a chain in it.
type Place = [&'static str; 2];
/// Where the plugin `firewall` looks before its own rules.
const ADMITTED: Place = ["filter", ADMIN_CHAIN];
/// Where packets come before their addresses are changed.
const ARRIVED: Place = ["mangle", "PREROUTING"];
/// Where packets for the host itself are filtered.
const INPUT: Place = ["filter", "INPUT"];

/// Lets through what is sent to the bridge. Harmless where it was done before.
pub async fn admit(bridge: &Bridge) -> Result<(), PluginError> {
    let subnets = [("iptables", Some(&bridge.subnet)), ("ip6tables", bridge.subnet6.as_ref())];
    for (name, subnet) in subnets {
        let Some(subnet) = subnet else { continue };
        let program = find(name)?;
        let rule = ["-o", bridge.name.as_str(), "-d", subnet.as_str(), "-j", "ACCEPT"];
        if is_done(&program, "-C", ADMITTED, &rule).await? {
            continue;
        }
        // It may be there already.
        is_done(&program, "-N", ADMITTED, &[]).await?;
        if !is_done(&program, "-A", ADMITTED, &rule).await? {
            let message = format!("cannot add a rule to the chain {ADMIN_CHAIN}");
            return Err(PluginError::Failed { name: name.to_owned(), message });
        }
    }
    Ok(())
}

/// Drops what comes from the bridge for the host's loopback addresses. The plugin `portmap` makes the kernel take such
/// packets, since ports of the host lead in from these addresses, too. Harmless where it was done before.
pub async fn guard(bridge: &Bridge) -> Result<(), PluginError> {
    let program = find("iptables")?;
    let rule = ["-i", bridge.name.as_str(), "-d", "127.0.0.0/8", "-j", "DROP"];
    if is_done(&program, "-C", ARRIVED, &rule).await? || is_done(&program, "-I", ARRIVED, &rule).await? {
        return Ok(());
    }
    let message = "cannot add a rule to the chain PREROUTING of the table mangle".to_owned();
    Err(PluginError::Failed { name: "iptables".to_owned(), message })
}

/// Lets the DNS queries that are redirected to the agent pass a firewall that drops input by default.
pub(crate) async fn admit_redirected_dns(device: &str) -> Result<(), PluginError> {
    let (program, rule) = (find("iptables")?, redirected_dns(device));
    if is_done(&program, "-C", INPUT, &rule).await? || is_done(&program, "-I", INPUT, &rule).await? {
        return Ok(());
    }
    let message = "cannot add a rule to the chain INPUT".to_owned();
    Err(PluginError::Failed { name: "iptables".to_owned(), message })
}

/// Undoes [`admit_redirected_dns`].
pub(crate) async fn revoke_redirected_dns(device: &str) -> Result<(), PluginError> {
    is_done(&find("iptables")?, "-D", INPUT, &redirected_dns(device)).await.map(drop)
}

fn redirected_dns(device: &str) -> [&str; 10] {
    ["-i", device, "-m", "conntrack", "--ctstate", "DNAT", "--ctorigdstport", "53", "-j", "ACCEPT"]
}

/// Where a program of the host's firewall is.
pub fn find(name: &str) -> Result<PathBuf, PluginError> {
    let folders = FOLDERS.map(PathBuf::from);
    plugin::find(&folders, name)
}

async fn is_done(program: &Path, action: &str, place: Place, rule: &[&str]) -> Result<bool, PluginError> {
    let [table, chain] = place;
    let mut command = Command::new(program);
    command.args(["-w", "10", "-t", table, action, chain]).args(rule);
    plugin::run(command, program, b"", LIMIT).await.map(|said| said.success)
}
