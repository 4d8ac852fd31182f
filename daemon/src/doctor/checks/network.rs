//! Network checks: obstacles to bridge traffic, and an unprotected API.

use super::{Finding, Severity, install_command};
use crate::doctor::facts::{DistroFamily, Facts, Firewalld};

/// The firewalld zones that accept all traffic by default.
const OPEN_ZONES: [&str; 2] = ["trusted", "docker"];

/// Runs the network checks.
pub fn findings(facts: &Facts) -> impl Iterator<Item = Finding> {
    [check_modules(facts), facts.firewalld.as_ref().map(check_firewalld), check_nft(facts), check_api(facts)]
        .into_iter()
        .flatten()
}

fn check_modules(facts: &Facts) -> Option<Finding> {
    let names = Some(facts.missing_modules.join(" ")).filter(|names| !names.is_empty())?;
    let message = format!("the kernel lacks the modules {names}: networks of mode \"bridge\" cannot be set up");
    let repair = match facts.distro_family {
        DistroFamily::Rpm => format!("dnf install kernel-modules-extra-$(uname -r) && modprobe -a {names}"),
        _ => format!("modprobe -a {names}, or boot a kernel that has them"),
    };
    Some(Finding::with_repair(Severity::Advice, "netfilter", message, repair))
}

fn check_firewalld(Firewalld { bridge, zone }: &Firewalld) -> Finding {
    let zone_text = match zone.as_deref() {
        Some(zone) if OPEN_ZONES.contains(&zone) => {
            return Finding::passed("firewalld", format!("the bridge {bridge} is in the zone {zone}"));
        }
        Some(zone) => format!("the zone {zone}"),
        None => "its default zone".to_owned(),
    };
    let message = format!(
        "firewalld has the bridge {bridge} in {zone_text}: unless that forwards, allocations on the bridge reach nothing outside, DNS included"
    );
    let repair =
        format!("firewall-cmd --permanent --zone=trusted --change-interface={bridge} && firewall-cmd --reload");
    Finding::with_repair(Severity::Advice, "firewalld", message, repair)
}

fn check_nft(facts: &Facts) -> Option<Finding> {
    let message = "nft is missing: isolated tasks cannot resolve the names of services";
    facts.lacks_nft.then(|| {
        Finding::with_repair(
            Severity::Advice,
            "nft",
            message,
            install_command(facts.distro_family, "nftables", "nftables"),
        )
    })
}

fn check_api(facts: &Facts) -> Option<Finding> {
    let addresses = Some(facts.unprotected_api_addresses.join(", ")).filter(|addresses| !addresses.is_empty())?;
    let message = format!(
        "the API listens on {addresses} without ACLs or client certificates: anyone who can reach it can run code \
         on every node and read all variables"
    );
    let repair = "set acl { enabled = true } on every agent and run `nomadctl acl bootstrap`; or set \
        tls { http = true, verify_https_client = true }; or addresses { http = \"127.0.0.1\" }";
    Some(Finding::with_repair(Severity::Advice, "api", message, repair))
}
