//! Parses the specification of a CSI or host volume, in HCL or JSON.

#[cfg(test)]
mod tests;

use nomadd_model::spec::{CSIMountOptions, Constraint};
use nomadd_model::{
    CSITopology, CSITopologyRequest, CSIVolume, CSIVolumeCapability, HostVolume, HostVolumeCapability, Redacted,
    parse_capacity,
};

use crate::failure::Failure;
use crate::specfile::Fields;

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
pub enum Spec {
    Csi(Box<CSIVolume>),
    Host(Box<HostVolume>),
}

/// Parses a file. What depends on the cluster, or on whether the volume is created or registered, is left to the servers.
pub fn parse(name: &str, text: &str) -> Result<Spec, Failure> {
    let mut fields = Fields::parse_exact(name, text)?;
    let spec = match fields.choice("type", &["csi", "host"])?.as_deref() {
        Some("csi") => Spec::Csi(Box::new(csi(&mut fields)?)),
        Some(_) => Spec::Host(Box::new(host(&mut fields)?)),
        None => return Err(fields.missing("type", "set type = \"csi\" or type = \"host\"")),
    };
    fields.finish()?;
    Ok(spec)
}

fn text(fields: &mut Fields, key: &'static str) -> Result<String, Failure> {
    Ok(fields.text(key)?.unwrap_or_default())
}

fn capacity(fields: &mut Fields, key: &'static str) -> Result<i64, Failure> {
    Ok(fields.parsed(key, "a size such as \"10GiB\" or \"500MB\"", parse_capacity)?.unwrap_or_default())
}

/// Parses the access mode and the attachment mode of a block, which must have both or neither.
fn modes(fields: &mut Fields, access_modes: &[&str]) -> Result<Option<(String, String)>, Failure> {
    const HINT: &str = "access_mode and attachment_mode must be set together";
    match (fields.choice("access_mode", access_modes)?, fields.choice("attachment_mode", ATTACHMENT_MODES)?) {
        (Some(access), Some(attachment)) => Ok(Some((access, attachment))),
        (None, None) => Ok(None),
        (Some(_), None) => Err(fields.missing("attachment_mode", HINT)),
        (None, Some(_)) => Err(fields.missing("access_mode", HINT)),
    }
}

/// Parses the `capability` blocks. Files from before Nomad 1.1 have one pair of modes at the top level instead.
fn capabilities(fields: &mut Fields, access_modes: &[&str]) -> Result<Vec<(String, String)>, Failure> {
    let mut all = Vec::from_iter(modes(fields, access_modes)?);
    for mut block in fields.blocks("capability")? {
        let pair = modes(&mut block, access_modes)?;
        let pair =
            pair.ok_or_else(|| block.missing("access_mode", "a capability needs access_mode and attachment_mode"))?;
        block.finish()?;
        if !all.contains(&pair) {
            all.push(pair);
        }
    }
    Ok(all)
}

fn csi(fields: &mut Fields) -> Result<CSIVolume, Failure> {
    let capability = |(access_mode, attachment_mode)| CSIVolumeCapability { access_mode, attachment_mode };
    let duration = |text: &str| nomadd_model::Duration::parse(text).ok().filter(|span| span.0 >= 0);
    Ok(CSIVolume {
        id: text(fields, "id")?,
        name: text(fields, "name")?,
        namespace: text(fields, "namespace")?,
        plugin_id: text(fields, "plugin_id")?,
        external_id: text(fields, "external_id")?,
        snapshot_id: text(fields, "snapshot_id")?,
        clone_id: text(fields, "clone_id")?,
        requested_capacity_min: capacity(fields, "capacity_min")?,
        requested_capacity_max: capacity(fields, "capacity_max")?,
        requested_capabilities: capabilities(fields, CSI_ACCESS_MODES)?.into_iter().map(capability).collect(),
        mount_options: fields.block("mount_options")?.map(mount_options).transpose()?,
        requested_topologies: fields.block("topology_request")?.map(topology_request).transpose()?,
        secrets: Redacted(fields.map("secrets")?.unwrap_or_default()),
        parameters: fields.map("parameters")?.unwrap_or_default(),
        context: fields.map("context")?.unwrap_or_default(),
        force_detach_after: fields
            .parsed("force_detach_after", "a duration such as \"5m\"", duration)?
            .unwrap_or_default(),
        ..CSIVolume::default()
    })
}

fn mount_options(mut fields: Fields) -> Result<CSIMountOptions, Failure> {
    let options = CSIMountOptions { fs_type: text(&mut fields, "fs_type")?, mount_flags: fields.texts("mount_flags")? };
    fields.finish()?;
    Ok(options)
}

fn topology_request(mut fields: Fields) -> Result<CSITopologyRequest, Failure> {
    let required = topologies(&mut fields, "required")?;
    let preferred = topologies(&mut fields, "preferred")?;
    fields.finish()?;
    Ok(CSITopologyRequest { preferred, required })
}

fn topologies(fields: &mut Fields, key: &'static str) -> Result<Vec<CSITopology>, Failure> {
    let mut all = Vec::new();
    for mut list in fields.blocks(key)? {
        for mut topology in list.blocks("topology")? {
            all.push(CSITopology { segments: topology.map("segments")?.unwrap_or_default() });
            topology.finish()?;
        }
        list.finish()?;
    }
    Ok(all)
}

fn host(fields: &mut Fields) -> Result<HostVolume, Failure> {
    let capability = |(access_mode, attachment_mode)| HostVolumeCapability { access_mode, attachment_mode };
    Ok(HostVolume {
        id: text(fields, "id")?,
        name: text(fields, "name")?,
        namespace: text(fields, "namespace")?,
        plugin_id: text(fields, "plugin_id")?,
        node_id: text(fields, "node_id")?,
        node_pool: text(fields, "node_pool")?,
        host_path: text(fields, "host_path")?,
        capacity_bytes: capacity(fields, "capacity")?,
        requested_capacity_min_bytes: capacity(fields, "capacity_min")?,
        requested_capacity_max_bytes: capacity(fields, "capacity_max")?,
        requested_capabilities: capabilities(fields, HOST_ACCESS_MODES)?.into_iter().map(capability).collect(),
        constraints: fields.blocks("constraint")?.into_iter().map(constraint).collect::<Result<_, _>>()?,
        parameters: fields.map("parameters")?.unwrap_or_default(),
        ..HostVolume::default()
    })
}

fn constraint(mut fields: Fields) -> Result<Constraint, Failure> {
    let mut constraint = Constraint {
        l_target: text(&mut fields, "attribute")?,
        r_target: fields.scalar("value")?.unwrap_or_default(),
        operand: fields.text("operator")?.unwrap_or_else(|| "=".to_owned()),
    };
    // As in job files, `regexp = "x"` is short for that operator with that value.
    for operator in ["regexp", "semver", "set_contains", "set_contains_any", "version"] {
        if let Some(value) = fields.text(operator)? {
            (constraint.operand, constraint.r_target) = (operator.to_owned(), value);
        }
    }
    fields.finish()?;
    Ok(constraint)
}
