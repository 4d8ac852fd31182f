//! Network checks: obstacles to bridge traffic, and an unprotected API.

use super::{Finding, Verdict, install};
use crate::doctor::facts::{Facts, Family, Firewalld};

/// The firewalld zones that accept all traffic by default.
const OPEN_ZONES: [&str; 2] = ["trusted", "docker"];

/// Runs the network checks.
pub fn findings(facts: &Facts) -> impl Iterator<Item = Finding> {
    [modules(facts), facts.firewalld.as_ref().map(firewalld), nft(facts), api(facts)].into_iter().flatten()
}

fn modules(facts: &Facts) -> Option<Finding> {
    let names = Some(facts.missing_modules.join(" ")).filter(|names| !names.is_empty())?;
    let message = format!("the kernel lacks the modules {names}: networks of mode \"bridge\" cannot be set up");
    let repair = match facts.family {
        Family::Rpm => format!("dnf install kernel-modules-extra-$(uname -r) && modprobe -a {names}"),
        _ => format!("modprobe -a {names}, or boot a kernel that has them"),
    };
    Some(Finding::bad(Verdict::Advice, "netfilter", message, repair))
}

fn firewalld(Firewalld { bridge, zone }: &Firewalld) -> Finding {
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
    Finding::bad(Verdict::Advice, "firewalld", message, repair)
}

fn nft(facts: &Facts) -> Option<Finding> {
    let message = "nft is missing: isolated tasks cannot resolve the names of services";
    facts
        .lacks_nft
        .then(|| Finding::bad(Verdict::Advice, "nft", message, install(facts.family, "nftables", "nftables")))
}

fn api(facts: &Facts) -> Option<Finding> {
    let addresses = Some(facts.open_api.join(", ")).filter(|addresses| !addresses.is_empty())?;
    let message = format!(
        "the API listens on {addresses} without ACLs or client certificates: anyone who can reach it can run code \
         on every node and read all variables"
    );
    let repair = "set acl { enabled = true } on every agent and run `nomadctl acl bootstrap`; or set \
        tls { http = true, verify_https_client = true }; or addresses { http = \"127.0.0.1\" }";
    Some(Finding::bad(Verdict::Advice, "api", message, repair))
}
