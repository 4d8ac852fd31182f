//! The attributes from a cloud's metadata service, such as zone, instance type and spot status, with Nomad's names.
//!
//! The service is queried only if the host's firmware names the cloud. The first registration waits briefly for the
//! response; if it arrives later, the node registers again.

mod attributes;
mod service;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nomadd_runtime::Backoff;
use nomadd_text::error_chain;

use crate::context::Context;
use crate::fingerprint::{read_trimmed, set_attribute};

/// The link-local address of the metadata service in all these clouds.
const METADATA_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)), 80);
/// The first retry delay.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// The last retry delay. By then a booting host has its network.
const MAX_BACKOFF: Duration = Duration::from_secs(64);
/// The chassis asset tag of Azure's machines.
const AZURE_CHASSIS: &str = "7783-7084-3265-9085-8269-3286-77";

/// A cloud with a metadata service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    Aws,
    Azure,
    DigitalOcean,
    Gce,
}

impl Cloud {
    /// Detects the cloud. `read_dmi` reads a file of `/sys/class/dmi/id`, and returns "" if it is missing.
    fn detect(read_dmi: impl Fn(&str) -> String) -> Option<Self> {
        let vendor = read_dmi("sys_vendor");
        // Older AWS instances report Xen as their vendor.
        if vendor == "Amazon EC2" || read_dmi("bios_version").ends_with(".amazon") {
            Some(Self::Aws)
        } else if read_dmi("chassis_asset_tag") == AZURE_CHASSIS {
            Some(Self::Azure)
        } else if vendor == "DigitalOcean" {
            Some(Self::DigitalOcean)
        } else if matches!(read_dmi("product_name").as_str(), "Google Compute Engine" | "Google") {
            Some(Self::Gce)
        } else {
            None
        }
    }

    /// The name of Nomad's fingerprinter for this cloud.
    const fn fingerprinter(self) -> &'static str {
        match self {
            Self::Aws => "env_aws",
            Self::Azure => "env_azure",
            Self::DigitalOcean => "env_digitalocean",
            Self::Gce => "env_gce",
        }
    }

    /// Whether `client.options` (`fingerprint.allowlist`, `fingerprint.denylist`) allow this fingerprinter.
    fn is_enabled(self, options: &BTreeMap<String, String>) -> bool {
        let is_listed = |names: [&str; 2]| {
            let list = names.iter().find_map(|name| options.get(*name)).filter(|list| !list.is_empty())?;
            Some(list.split(',').any(|name| name.trim() == self.fingerprinter()))
        };
        let allowed = is_listed(["fingerprint.allowlist", "fingerprint.whitelist"]).unwrap_or(true);
        allowed && !is_listed(["fingerprint.denylist", "fingerprint.blacklist"]).unwrap_or(false)
    }
}

/// Queries the cloud's metadata service, if there is one, and registers the node again with the attributes.
pub async fn fingerprint(context: Arc<Context>) {
    let detected = Cloud::detect(|file| read_trimmed(&format!("/sys/class/dmi/id/{file}")));
    let Some(cloud) = detected.filter(|cloud| cloud.is_enabled(&context.config.options)) else { return };
    // Gives up once the delay has passed the maximum.
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF * 2).with_jitter(&context.runtime.random, 1.0);
    let metadata = loop {
        let error = match service::query(cloud, METADATA_ADDRESS).await {
            Ok(metadata) => break metadata,
            Err(error) => error_chain(&error),
        };
        let fingerprinter = cloud.fingerprinter();
        if backoff.is_at_max() {
            tracing::warn!(fingerprinter, error, "cannot read the cloud metadata; giving up until the agent restarts");
            return;
        }
        tracing::debug!(fingerprinter, error, "cannot read the cloud metadata; retrying");
        backoff.sleep().await;
    };
    let found = attributes::from_metadata(cloud, &metadata);
    context.change_node(|node| found.iter().for_each(|(name, value)| set_attribute(node, name, value)));
    context.node_meta.request_registration();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cloud_is_detected_only_from_the_firmware() {
        for (file, text, expected) in [
            ("sys_vendor", "Amazon EC2", Some(Cloud::Aws)),
            ("bios_version", "4.11.amazon", Some(Cloud::Aws)),
            ("chassis_asset_tag", AZURE_CHASSIS, Some(Cloud::Azure)),
            ("sys_vendor", "DigitalOcean", Some(Cloud::DigitalOcean)),
            ("product_name", "Google Compute Engine", Some(Cloud::Gce)),
            // A laptop, and a virtual machine on a private host.
            ("sys_vendor", "Google", None),
            ("sys_vendor", "Microsoft Corporation", None),
            ("sys_vendor", "QEMU", None),
            ("", "", None),
        ] {
            let firmware = |name: &str| if name == file { text.to_owned() } else { String::new() };
            assert_eq!(Cloud::detect(firmware), expected, "{file} {text}");
        }
    }

    #[test]
    fn options_can_disable_a_cloud_fingerprinter() {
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
            assert_eq!(Cloud::Aws.is_enabled(&options), expected, "{option} = {list}");
        }
    }
}
