//! Converts cloud metadata to attributes with Nomad's names. Those that start with `unique.` differ on every node.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Cloud;

/// The size limit of a user-defined value, which can be a whole script.
const MAX_VALUE_BYTES: usize = 256;
/// The maximum number of user-defined attributes.
const MAX_USER_ATTRIBUTES: usize = 256;

/// Attribute names with the location of their values: a path below `/latest/meta-data/` for AWS, a JSON pointer for the
/// others.
type AttributePaths = &'static [(&'static str, &'static str)];

pub(super) const AWS: AttributePaths = &[
    ("platform.aws.ami-id", "ami-id"),
    ("platform.aws.instance-life-cycle", "instance-life-cycle"),
    ("platform.aws.instance-type", "instance-type"),
    ("platform.aws.placement.availability-zone", "placement/availability-zone"),
    ("unique.platform.aws.hostname", "hostname"),
    ("unique.platform.aws.instance-id", "instance-id"),
    ("unique.platform.aws.local-hostname", "local-hostname"),
    ("unique.platform.aws.local-ipv4", "local-ipv4"),
    ("unique.platform.aws.mac", "mac"),
    ("unique.platform.aws.public-hostname", "public-hostname"),
    ("unique.platform.aws.public-ipv4", "public-ipv4"),
    ("unique.platform.aws.public-ipv6", "ipv6"),
];

const AZURE: AttributePaths = &[
    ("platform.azure.location", "/compute/location"),
    ("platform.azure.resource-group", "/compute/resourceGroupName"),
    ("platform.azure.scale-set", "/compute/vmScaleSetName"),
    ("platform.azure.vm-size", "/compute/vmSize"),
    ("platform.azure.zone", "/compute/zone"),
    ("unique.platform.azure.id", "/compute/vmId"),
    ("unique.platform.azure.local-ipv4", "/network/interface/0/ipv4/ipAddress/0/privateIpAddress"),
    ("unique.platform.azure.local-ipv6", "/network/interface/0/ipv6/ipAddress/0/privateIpAddress"),
    ("unique.platform.azure.mac", "/network/interface/0/macAddress"),
    ("unique.platform.azure.name", "/compute/name"),
    ("unique.platform.azure.public-ipv4", "/network/interface/0/ipv4/ipAddress/0/publicIpAddress"),
    ("unique.platform.azure.public-ipv6", "/network/interface/0/ipv6/ipAddress/0/publicIpAddress"),
];

const DIGITAL_OCEAN: AttributePaths = &[
    ("platform.digitalocean.region", "/region"),
    ("unique.platform.digitalocean.hostname", "/hostname"),
    ("unique.platform.digitalocean.id", "/droplet_id"),
    ("unique.platform.digitalocean.mac", "/interfaces/public/0/mac"),
    ("unique.platform.digitalocean.private-ipv4", "/interfaces/private/0/ipv4/ip_address"),
    ("unique.platform.digitalocean.private-ipv6", "/interfaces/private/0/ipv6/ip_address"),
    ("unique.platform.digitalocean.public-ipv4", "/interfaces/public/0/ipv4/ip_address"),
    ("unique.platform.digitalocean.public-ipv6", "/interfaces/public/0/ipv6/ip_address"),
];

const GCE: AttributePaths = &[
    ("platform.gce.cpu-platform", "/cpuPlatform"),
    ("platform.gce.machine-type", "/machineType"),
    ("platform.gce.scheduling.automatic-restart", "/scheduling/automaticRestart"),
    ("platform.gce.scheduling.on-host-maintenance", "/scheduling/onHostMaintenance"),
    ("platform.gce.zone", "/zone"),
    ("unique.platform.gce.hostname", "/hostname"),
    ("unique.platform.gce.id", "/id"),
];

/// The attributes of an instance. For AWS the input is an object of strings by path; for the others it is their
/// metadata document.
pub(super) fn from_metadata(cloud: Cloud, metadata: &Value) -> BTreeMap<String, String> {
    let paths = match cloud {
        Cloud::Aws => AWS,
        Cloud::Azure => AZURE,
        Cloud::DigitalOcean => DIGITAL_OCEAN,
        Cloud::Gce => GCE,
    };
    let standard = paths.iter().filter_map(|&(name, path)| {
        let value = if cloud == Cloud::Aws { metadata.get(path) } else { metadata.pointer(path) };
        Some((name.to_owned(), scalar_text(value?)?))
    });
    let user_defined = user_attributes(cloud, metadata).into_iter();
    let user_defined = user_defined
        .filter(|(_, value)| value.len() <= MAX_VALUE_BYTES && !value.contains('\n'))
        .take(MAX_USER_ATTRIBUTES);
    standard.chain(user_defined).filter(|(_, value)| !value.is_empty()).collect()
}

/// The user-defined attributes: tags, metadata and networks.
fn user_attributes(cloud: Cloud, metadata: &Value) -> Vec<(String, String)> {
    match cloud {
        Cloud::Aws | Cloud::DigitalOcean => Vec::new(),
        Cloud::Azure => {
            let tag_attribute = |tag: &Value| {
                let (name, value) = (tag.get("name")?.as_str()?, tag.get("value")?.as_str()?);
                Some((attribute_name("azure.tag", name), value.to_owned()))
            };
            array_items(metadata.pointer("/compute/tagsList")).iter().filter_map(tag_attribute).collect()
        }
        Cloud::Gce => {
            let tags = array_items(metadata.get("tags")).iter().filter_map(Value::as_str);
            let mut attributes: Vec<_> = tags.map(|tag| (attribute_name("gce.tag", tag), "true".to_owned())).collect();
            attributes.extend(array_items(metadata.get("networkInterfaces")).iter().flat_map(gce_network_attributes));
            for (name, value) in metadata.get("attributes").and_then(Value::as_object).into_iter().flatten() {
                attributes
                    .extend(value.as_str().map(|value| (attribute_name("gce.attr", name), value.trim().to_owned())));
            }
            attributes
        }
    }
}

/// The attributes of a GCE interface: its network and addresses.
fn gce_network_attributes(interface: &Value) -> Vec<(String, String)> {
    let Some(name) = interface.get("network").and_then(scalar_text) else { return Vec::new() };
    let name = format!("platform.gce.network.{name}");
    let internal = interface.get("ip").and_then(scalar_text).map(|address| (format!("unique.{name}.ip"), address));
    let external = array_items(interface.get("accessConfigs")).iter().enumerate().filter_map(|(number, access)| {
        let address = access.get("externalIp").and_then(scalar_text)?;
        Some((format!("unique.{name}.external-ip.{number}"), address))
    });
    let mut attributes: Vec<_> = internal.into_iter().chain(external).collect();
    attributes.push((name, "true".to_owned()));
    attributes
}

/// The attribute for a user-defined name. A `unique.` prefix moves to the front.
fn attribute_name(kind: &str, name: &str) -> String {
    match name.strip_prefix("unique.") {
        Some(name) => format!("unique.platform.{kind}.{name}"),
        None => format!("platform.{kind}.{name}"),
    }
}

fn array_items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// A string or number as text. GCE names zones, types and networks by project paths, of which only the last part is
/// used.
fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => {
            let text = text.trim();
            let last = text.strip_prefix("projects/").and_then(|path| path.rsplit('/').next());
            Some(last.unwrap_or(text).to_owned())
        }
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn attribute_pairs(cloud: Cloud, metadata: &Value) -> Vec<String> {
        from_metadata(cloud, metadata).iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn gce_zones_are_paths_and_tags_are_user_defined() {
        let metadata = json!({
            "attributes": { "role": "db", "startup-script": "#!/bin/sh\nreboot", "unique.rack": "r1" },
            "cpuPlatform": "AMD Milan",
            "id": 7_015_181_712_655_481_713_u64,
            "machineType": "projects/12/machineTypes/e2-medium",
            "networkInterfaces": [{
                "accessConfigs": [{ "externalIp": "35.0.0.1", "type": "ONE_TO_ONE_NAT" }],
                "ip": "10.0.0.2",
                "network": "projects/12/networks/default",
            }],
            "scheduling": { "automaticRestart": "TRUE", "onHostMaintenance": "MIGRATE", "preemptible": "FALSE" },
            "tags": ["web"],
            "zone": "projects/12/zones/europe-west1-b",
        });
        assert_eq!(
            attribute_pairs(Cloud::Gce, &metadata),
            [
                "platform.gce.attr.role=db",
                "platform.gce.cpu-platform=AMD Milan",
                "platform.gce.machine-type=e2-medium",
                "platform.gce.network.default=true",
                "platform.gce.scheduling.automatic-restart=TRUE",
                "platform.gce.scheduling.on-host-maintenance=MIGRATE",
                "platform.gce.tag.web=true",
                "platform.gce.zone=europe-west1-b",
                "unique.platform.gce.attr.rack=r1",
                "unique.platform.gce.id=7015181712655481713",
                "unique.platform.gce.network.default.external-ip.0=35.0.0.1",
                "unique.platform.gce.network.default.ip=10.0.0.2",
            ]
        );
    }

    #[test]
    fn azure_and_digitalocean_omit_missing_values() {
        let metadata = json!({
            "compute": {
                "location": "westeurope",
                "tagsList": [{ "name": "tier", "value": "gold" }],
                "vmId": "02aab8a4",
                "vmScaleSetName": "",
                "zone": "2",
            },
            "network": { "interface": [{
                "ipv4": { "ipAddress": [{ "privateIpAddress": "10.0.0.4", "publicIpAddress": "" }] },
                "ipv6": { "ipAddress": [] },
                "macAddress": "000D3AF806EC",
            }] },
        });
        let expected = [
            "platform.azure.location=westeurope",
            "platform.azure.tag.tier=gold",
            "platform.azure.zone=2",
            "unique.platform.azure.id=02aab8a4",
            "unique.platform.azure.local-ipv4=10.0.0.4",
            "unique.platform.azure.mac=000D3AF806EC",
        ];
        assert_eq!(attribute_pairs(Cloud::Azure, &metadata), expected);
        let metadata = json!({
            "droplet_id": 2_756_294,
            "interfaces": { "private": [], "public": [{ "ipv4": { "ip_address": "104.0.0.1" }, "mac": "04:01" }] },
            "region": "nyc3",
        });
        let expected = [
            "platform.digitalocean.region=nyc3",
            "unique.platform.digitalocean.id=2756294",
            "unique.platform.digitalocean.mac=04:01",
            "unique.platform.digitalocean.public-ipv4=104.0.0.1",
        ];
        assert_eq!(attribute_pairs(Cloud::DigitalOcean, &metadata), expected);
    }
}
