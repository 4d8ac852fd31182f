//! Parses the specification of a CSI or host volume, in HCL or JSON.

#[cfg(test)]
mod tests;

use nomadd_model::spec::{CSIMountOptions, Constraint};
use nomadd_model::{
    CSITopology, CSITopologyRequest, CSIVolume, CSIVolumeCapability, HostVolume, HostVolumeCapability, Redacted,
    parse_capacity,
};

use crate::failure::Failure;
use crate::specfile::SpecFields;

const ATTACHMENT_MODES: &[&str] = &["file-system", "block-device"];
const CSI_ACCESS_MODES: &[&str] = &[
    "single-node-reader-only",
    "single-node-writer",
    "multi-node-reader-only",
    "multi-node-single-writer",
    "multi-node-multi-writer",
];
const HOST_ACCESS_MODES: &[&str] =
    &["single-node-reader-only", "single-node-writer", "single-node-single-writer", "single-node-multi-writer"];

/// A parsed volume specification.
#[derive(Debug, PartialEq)]
pub enum VolumeSpec {
    Csi(Box<CSIVolume>),
    Host(Box<HostVolume>),
}

/// Parses a file. What depends on the cluster, or on whether the volume is created or registered, is left to the
/// servers.
pub fn parse(name: &str, text: &str) -> Result<VolumeSpec, Failure> {
    let mut fields = SpecFields::parse_keeping_number_text(name, text)?;
    let spec = match fields.take_choice("type", &["csi", "host"])?.as_deref() {
        Some("csi") => VolumeSpec::Csi(Box::new(parse_csi_volume(&mut fields)?)),
        Some(_) => VolumeSpec::Host(Box::new(parse_host_volume(&mut fields)?)),
        None => return Err(fields.missing_key_failure("type", "set type = \"csi\" or type = \"host\"")),
    };
    fields.reject_unknown_keys()?;
    Ok(spec)
}

fn string_or_default(fields: &mut SpecFields, key: &'static str) -> Result<String, Failure> {
    Ok(fields.take_string(key)?.unwrap_or_default())
}

fn capacity_field(fields: &mut SpecFields, key: &'static str) -> Result<i64, Failure> {
    Ok(fields.take_parsed(key, "a size such as \"10GiB\" or \"500MB\"", parse_capacity)?.unwrap_or_default())
}

/// Parses the access mode and the attachment mode of a block, which must have both or neither.
fn parse_modes(fields: &mut SpecFields, access_modes: &[&str]) -> Result<Option<(String, String)>, Failure> {
    const HINT: &str = "access_mode and attachment_mode must be set together";
    match (fields.take_choice("access_mode", access_modes)?, fields.take_choice("attachment_mode", ATTACHMENT_MODES)?) {
        (Some(access), Some(attachment)) => Ok(Some((access, attachment))),
        (None, None) => Ok(None),
        (Some(_), None) => Err(fields.missing_key_failure("attachment_mode", HINT)),
        (None, Some(_)) => Err(fields.missing_key_failure("access_mode", HINT)),
    }
}

/// Parses the `capability` blocks. Files from before Nomad 1.1 have one pair of modes at the top level instead.
fn parse_capabilities(fields: &mut SpecFields, access_modes: &[&str]) -> Result<Vec<(String, String)>, Failure> {
    let mut pairs = Vec::from_iter(parse_modes(fields, access_modes)?);
    for mut block in fields.take_blocks("capability")? {
        let pair = parse_modes(&mut block, access_modes)?;
        let pair = pair.ok_or_else(|| {
            block.missing_key_failure("access_mode", "a capability needs access_mode and attachment_mode")
        })?;
        block.reject_unknown_keys()?;
        if !pairs.contains(&pair) {
            pairs.push(pair);
        }
    }
    Ok(pairs)
}

fn parse_csi_volume(fields: &mut SpecFields) -> Result<CSIVolume, Failure> {
    let capability = |(access_mode, attachment_mode)| CSIVolumeCapability { access_mode, attachment_mode };
    let duration = |text: &str| nomadd_model::Duration::parse(text).ok().filter(|parsed| parsed.0 >= 0);
    Ok(CSIVolume {
        id: string_or_default(fields, "id")?,
        name: string_or_default(fields, "name")?,
        namespace: string_or_default(fields, "namespace")?,
        plugin_id: string_or_default(fields, "plugin_id")?,
        external_id: string_or_default(fields, "external_id")?,
        snapshot_id: string_or_default(fields, "snapshot_id")?,
        clone_id: string_or_default(fields, "clone_id")?,
        requested_capacity_min: capacity_field(fields, "capacity_min")?,
        requested_capacity_max: capacity_field(fields, "capacity_max")?,
        requested_capabilities: parse_capabilities(fields, CSI_ACCESS_MODES)?.into_iter().map(capability).collect(),
        mount_options: fields.take_block("mount_options")?.map(parse_mount_options).transpose()?,
        requested_topologies: fields.take_block("topology_request")?.map(parse_topology_request).transpose()?,
        secrets: Redacted(fields.take_map("secrets")?.unwrap_or_default()),
        parameters: fields.take_map("parameters")?.unwrap_or_default(),
        context: fields.take_map("context")?.unwrap_or_default(),
        force_detach_after: fields
            .take_parsed("force_detach_after", "a duration such as \"5m\"", duration)?
            .unwrap_or_default(),
        ..CSIVolume::default()
    })
}

fn parse_mount_options(mut fields: SpecFields) -> Result<CSIMountOptions, Failure> {
    let options = CSIMountOptions {
        fs_type: string_or_default(&mut fields, "fs_type")?,
        mount_flags: fields.take_strings("mount_flags")?,
    };
    fields.reject_unknown_keys()?;
    Ok(options)
}

fn parse_topology_request(mut fields: SpecFields) -> Result<CSITopologyRequest, Failure> {
    let required = parse_topologies(&mut fields, "required")?;
    let preferred = parse_topologies(&mut fields, "preferred")?;
    fields.reject_unknown_keys()?;
    Ok(CSITopologyRequest { preferred, required })
}

fn parse_topologies(fields: &mut SpecFields, key: &'static str) -> Result<Vec<CSITopology>, Failure> {
    let mut parsed = Vec::new();
    for mut list in fields.take_blocks(key)? {
        for mut topology in list.take_blocks("topology")? {
            parsed.push(CSITopology { segments: topology.take_map("segments")?.unwrap_or_default() });
            topology.reject_unknown_keys()?;
        }
        list.reject_unknown_keys()?;
    }
    Ok(parsed)
}

fn parse_host_volume(fields: &mut SpecFields) -> Result<HostVolume, Failure> {
    let capability = |(access_mode, attachment_mode)| HostVolumeCapability { access_mode, attachment_mode };
    Ok(HostVolume {
        id: string_or_default(fields, "id")?,
        name: string_or_default(fields, "name")?,
        namespace: string_or_default(fields, "namespace")?,
        plugin_id: string_or_default(fields, "plugin_id")?,
        node_id: string_or_default(fields, "node_id")?,
        node_pool: string_or_default(fields, "node_pool")?,
        host_path: string_or_default(fields, "host_path")?,
        capacity_bytes: capacity_field(fields, "capacity")?,
        requested_capacity_min_bytes: capacity_field(fields, "capacity_min")?,
        requested_capacity_max_bytes: capacity_field(fields, "capacity_max")?,
        requested_capabilities: parse_capabilities(fields, HOST_ACCESS_MODES)?.into_iter().map(capability).collect(),
        constraints: fields.take_blocks("constraint")?.into_iter().map(parse_constraint).collect::<Result<_, _>>()?,
        parameters: fields.take_map("parameters")?.unwrap_or_default(),
        ..HostVolume::default()
    })
}

fn parse_constraint(mut fields: SpecFields) -> Result<Constraint, Failure> {
    let mut constraint = Constraint {
        l_target: string_or_default(&mut fields, "attribute")?,
        r_target: fields.take_scalar("value")?.unwrap_or_default(),
        operand: fields.take_string("operator")?.unwrap_or_else(|| "=".to_owned()),
    };
    // As in job files, `regexp = "x"` is short for that operator with that value.
    for operator in ["regexp", "semver", "set_contains", "set_contains_any", "version"] {
        if let Some(value) = fields.take_string(operator)? {
            (constraint.operand, constraint.r_target) = (operator.to_owned(), value);
        }
    }
    fields.reject_unknown_keys()?;
    Ok(constraint)
}
