//! What a cloud platform tells a machine of itself: its zone, its type, whether it is a spot machine. Jobs are spread
//! over nodes, and kept off them, by these attributes; their names are Nomad's.
//!
//! Only a host whose firmware names the platform asks, and its first registration waits a moment for the answer. When that
//! comes later, the node is registered anew with it.

mod attributes;
mod service;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nomadd_runtime::Backoff;
use nomadd_text::error_chain;

use crate::context::Context;
use crate::fingerprint::{read, set};

/// Where all of these platforms answer their machines, and nobody else.
const SERVICE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)), 80);
/// The pause after the first try that failed; it doubles with each.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest pause: after it a host that boots has its network.
const LONGEST_PAUSE: Duration = Duration::from_secs(64);
/// The chassis of Azure's machines.
const AZURE_CHASSIS: &str = "7783-7084-3265-9085-8269-3286-77";

/// A platform that tells its machines what they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    Aws,
    Azure,
    DigitalOcean,
    Gce,
}

impl Cloud {
    /// The platform that a host runs on. `firmware` reads a file of `/sys/class/dmi/id`, "" where there is none.
    fn find(firmware: impl Fn(&str) -> String) -> Option<Self> {
        let vendor = firmware("sys_vendor");
        // The older machines of AWS have Xen's name.
        if vendor == "Amazon EC2" || firmware("bios_version").ends_with(".amazon") {
            Some(Self::Aws)
        } else if firmware("chassis_asset_tag") == AZURE_CHASSIS {
            Some(Self::Azure)
        } else if vendor == "DigitalOcean" {
            Some(Self::DigitalOcean)
        } else if matches!(firmware("product_name").as_str(), "Google Compute Engine" | "Google") {
            Some(Self::Gce)
        } else {
            None
        }
    }

    /// Nomad's name of what asks the platform.
    const fn fingerprinter(self) -> &'static str {
        match self {
            Self::Aws => "env_aws",
            Self::Azure => "env_azure",
            Self::DigitalOcean => "env_digitalocean",
            Self::Gce => "env_gce",
        }
    }

    /// Whether `client.options` (`fingerprint.allowlist`, `fingerprint.denylist`) let the platform be asked.
    fn is_wanted(self, options: &BTreeMap<String, String>) -> bool {
        let lists = |names: [&str; 2]| {
            let list = names.iter().find_map(|name| options.get(*name)).filter(|list| !list.is_empty())?;
            Some(list.split(',').any(|name| name.trim() == self.fingerprinter()))
        };
        let allowed = lists(["fingerprint.allowlist", "fingerprint.whitelist"]).unwrap_or(true);
        allowed && !lists(["fingerprint.denylist", "fingerprint.blacklist"]).unwrap_or(false)
    }
}

/// Asks the platform, if there is one, and has the node registered anew with what it says.
pub async fn follow(context: Arc<Context>) {
    let found = Cloud::find(|file| read(&format!("/sys/class/dmi/id/{file}")));
    let Some(cloud) = found.filter(|cloud| cloud.is_wanted(&context.config.options)) else { return };
    // Gives up once the delay has passed the maximum.
    let mut backoff = Backoff::new(PAUSE, LONGEST_PAUSE * 2).with_jitter(&context.runtime.seeds, 1.0);
    let told = loop {
        let error = match service::ask(cloud, SERVICE).await {
            Ok(told) => break told,
            Err(error) => error_chain(&error),
        };
        let fingerprinter = cloud.fingerprinter();
        if backoff.is_at_max() {
            tracing::warn!(
                fingerprinter,
                error,
                "the platform does not say what this machine is; it is asked again when the agent starts anew"
            );
            return;
        }
        tracing::debug!(fingerprinter, error, "the platform does not say what this machine is; asking again");
        backoff.sleep().await;
    };
    let found = attributes::of(cloud, &told);
    context.change_node(|node| found.iter().for_each(|(name, value)| set(node, name, value)));
    context.metadata.register_anew();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_whose_firmware_names_a_platform_ask_it() {
        for (file, text, expected) in [
            ("sys_vendor", "Amazon EC2", Some(Cloud::Aws)),
            ("bios_version", "4.11.amazon", Some(Cloud::Aws)),
            ("chassis_asset_tag", AZURE_CHASSIS, Some(Cloud::Azure)),
            ("sys_vendor", "DigitalOcean", Some(Cloud::DigitalOcean)),
            ("product_name", "Google Compute Engine", Some(Cloud::Gce)),
            // A notebook, and a virtual machine on somebody's own host.
            ("sys_vendor", "Google", None),
            ("sys_vendor", "Microsoft Corporation", None),
            ("sys_vendor", "QEMU", None),
            ("", "", None),
        ] {
            let firmware = |asked: &str| if asked == file { text.to_owned() } else { String::new() };
            assert_eq!(Cloud::find(firmware), expected, "{file} {text}");
        }
    }

    #[test]
    fn options_keep_a_platform_from_being_asked() {
        for (option, list, expected) in [
            ("other", "env_aws", true),
            ("fingerprint.denylist", "env_gce, env_aws", false),
            ("fingerprint.blacklist", "env_aws", false),
            ("fingerprint.denylist", "env_gce", true),
            ("fingerprint.allowlist", "cpu,memory", false),
            ("fingerprint.allowlist", "cpu,env_aws", true),
            ("fingerprint.allowlist", "", true),
        ] {
            let options = BTreeMap::from([(option.to_owned(), list.to_owned())]);
            assert_eq!(Cloud::Aws.is_wanted(&options), expected, "{option} = {list}");
        }
    }
}
