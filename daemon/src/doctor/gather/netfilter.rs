//! Detects what can break the bridge even though iptables works: missing kernel modules and firewalld.

use std::process::Command;

use super::host::run_command;
use crate::doctor::facts::Firewalld;

/// The modules that the CNI plugins' rules need, each with a rule that uses it.
const MODULES: [(&str, &str); 7] = [
    ("xt_comment", "-m comment --comment nomadd-doctor"),
    ("xt_addrtype", "-m addrtype --dst-type LOCAL"),
    ("xt_conntrack", "-m conntrack --ctstate RELATED"),
    ("xt_multiport", "-p tcp -m multiport --dports 1,2"),
    ("xt_mark", "-m mark --mark 1"),
    ("xt_MASQUERADE", "-j MASQUERADE"),
    ("xt_nat", "-j DNAT --to-destination 127.0.0.1"),
];

/// The modules that iptables cannot load. Checking for a rule (`-C`) makes it load them without changing any rule.
pub fn missing_modules() -> Vec<&'static str> {
    let program =
        nomadd_network::firewall::find_firewall_tool("iptables").ok().filter(|_| rustix::process::geteuid().is_root());
    let Some(program) = program else { return Vec::new() };
    let is_missing = |rule: &str| {
        let mut command = Command::new(&program);
        command.args(["-w", "5", "-t", "nat", "-C", "POSTROUTING"]).args(rule.split(' '));
        run_command(&mut command).is_err_and(|message| is_missing_module_error(&message))
    };
    MODULES.into_iter().filter(|(_, rule)| is_missing(rule)).map(|(module, _)| module).collect()
}

/// Distinguishes a missing module from the usual error that the rule does not exist.
fn is_missing_module_error(message: &str) -> bool {
    message.contains("missing kernel module") || message.contains("Couldn't load")
}

/// How firewalld treats the bridge, if it runs.
pub fn firewalld(bridge: &str, subnet: &str) -> Option<Firewalld> {
    let firewall_cmd = |argument: &str| {
        run_command(Command::new("firewall-cmd").arg(argument)).ok().map(|output| output.trim().to_owned())
    };
    firewall_cmd("--state")?;
    // The source's zone takes precedence over the interface's.
    let zone = firewall_cmd(&format!("--get-zone-of-source={subnet}"))
        .or_else(|| firewall_cmd(&format!("--get-zone-of-interface={bridge}")));
    Some(Firewalld { bridge: bridge.to_owned(), zone })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonexistent_rule_is_not_a_missing_module() {
        assert!(is_missing_module_error("Warning: Extension comment revision 0 not supported, missing kernel module?"));
        assert!(is_missing_module_error(
            "iptables v1.8.9 (legacy): Couldn't load match `addrtype':No such file or directory"
        ));
        assert!(!is_missing_module_error("iptables: Bad rule (does a matching rule exist in that chain?)."));
    }
}
