//! The bodies of the volume routes, and how a job's `volume` block names its source.

use std::collections::BTreeMap;

use super::{CSIVolume, HostVolume};
use crate::api_struct;
use crate::spec::VolumeRequest;
use crate::value::Duration;
use crate::variable::SecretMap;

/// In a volume's `source`, this is replaced by each allocation's index.
pub const ALLOC_INDEX_PLACEHOLDER: &str = "${NOMAD_ALLOC_INDEX}";

api_struct! {
    /// The `create` block of a job's `volume`: how to create the volume if it is missing at placement.
    pub struct VolumeCreate {
        /// Required for CSI volumes; `mkdir` for host volumes if empty.
        pub plugin_id: String = "PluginID",
        /// Sizes as written, such as `10GiB`; see [`parse_capacity`].
        pub capacity_min: String = "CapacityMin",
        pub capacity_max: String = "CapacityMax",
        pub parameters: BTreeMap<String, String> = "Parameters",
        pub force_detach_after: Duration = "ForceDetachAfter" [omit_empty],
    }

    /// Registers or creates CSI volumes; the response to a create has the same form.
    pub struct CSIVolumesRequest {
        pub volumes: Vec<CSIVolume> = "Volumes",
        pub warnings: String = "Warnings",
    }

    /// Registers or creates a host volume; the response has the same form.
    pub struct HostVolumeRequest {
        pub volume: Option<HostVolume> = "Volume",
        pub warnings: String = "Warnings",
    }

    /// A snapshot of a CSI volume.
    pub struct CSISnapshot {
        pub create_time: i64 = "CreateTime",
        pub external_source_volume_id: String = "ExternalSourceVolumeID",
        pub id: String = "ID",
        pub is_ready: bool = "IsReady",
        pub name: String = "Name",
        pub parameters: BTreeMap<String, String> = "Parameters",
        pub plugin_id: String = "PluginID",
        pub secrets: SecretMap = "Secrets",
        pub size_bytes: i64 = "SizeBytes",
        pub source_volume_id: String = "SourceVolumeID",
    }

    /// Snapshots to create, or those that were created or listed.
    pub struct CSISnapshots {
        pub next_token: String = "NextToken",
        pub snapshots: Vec<CSISnapshot> = "Snapshots" [never_null],
    }

    /// A volume as its storage provider lists it.
    pub struct CSIVolumeExternalStub {
        pub capacity_bytes: i64 = "CapacityBytes",
        pub clone_id: String = "CloneID",
        pub external_id: String = "ExternalID",
        pub is_abnormal: bool = "IsAbnormal",
        pub published_external_node_ids: Vec<String> = "PublishedExternalNodeIDs",
        pub snapshot_id: String = "SnapshotID",
        pub status: String = "Status",
        pub volume_context: BTreeMap<String, String> = "VolumeContext",
    }

    /// A page of a storage provider's volumes.
    pub struct CSIVolumeListExternalResponse {
        pub next_token: String = "NextToken",
        pub volumes: Vec<CSIVolumeExternalStub> = "Volumes" [never_null],
    }

    /// A claim on a CSI volume, as the API shows it.
    pub struct CSIClaimStatus {
        pub alloc_id: String = "AllocID",
        pub node_id: String = "NodeID",
        pub job_id: String = "JobID",
        /// `read` or `write`.
        pub mode: String = "Mode",
        /// How far releasing the claim has progressed: `taken` (in use), `unpublishing` (the allocation is terminal) or
        /// `node-detached` (unmounted, but the controller has yet to detach it).
        pub step: String = "Step",
        pub last_error: String = "LastError",
    }

    /// Binds a group to a sticky host volume.
    pub struct TaskGroupHostVolumeClaim {
        pub alloc_id: String = "AllocID",
        pub create_index: u64 = "CreateIndex",
        pub id: String = "ID",
        pub job_id: String = "JobID",
        pub modify_index: u64 = "ModifyIndex",
        pub namespace: String = "Namespace",
        pub task_group_name: String = "TaskGroupName",
        pub volume_id: String = "VolumeID",
        pub volume_name: String = "VolumeName",
    }
}

impl VolumeRequest {
    /// Whether it requests a CSI volume rather than a host volume.
    pub fn is_csi(&self) -> bool {
        self.kind == "csi"
    }

    /// Whether the source contains [`ALLOC_INDEX_PLACEHOLDER`].
    pub fn source_has_alloc_index(&self) -> bool {
        self.source.contains(ALLOC_INDEX_PLACEHOLDER)
    }

    /// Whether each allocation gets a volume of its own.
    pub fn is_per_allocation(&self) -> bool {
        self.per_alloc || self.source_has_alloc_index()
    }

    /// The name or ID of the volume for the allocation with this index.
    pub fn source_for(&self, index: u64) -> String {
        let source = self.source.replace(ALLOC_INDEX_PLACEHOLDER, &index.to_string());
        if self.per_alloc { format!("{source}[{index}]") } else { source }
    }
}

/// Parses a size such as `10G` (decimal), `10GiB` (binary) or `1024`. An empty text is 0.
pub fn parse_capacity(text: &str) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    if text.is_empty() {
        return Some(0);
    }
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start();
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) = unit.strip_suffix('i').filter(|p| !p.is_empty()).map_or((unit, 1000f64), |p| (p, 1024f64));
    let power = ["", "k", "m", "g", "t", "p", "e"].iter().position(|candidate| *candidate == prefix)?;
    let bytes = number.parse::<f64>().ok()? * base.powi(i32::try_from(power).ok()?);
    (bytes < i64::MAX as f64).then_some(bytes as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_decimal_unless_the_unit_is_binary() {
        for (text, bytes) in [("", 0), ("12", 12), ("10G", 10_000_000_000), ("1.5 KiB", 1536), ("2mb", 2_000_000)] {
            assert_eq!(parse_capacity(text), Some(bytes), "{text}");
        }
        for text in ["G", "-1", "10 apples", "99EiB", "1i"] {
            assert_eq!(parse_capacity(text), None, "{text}");
        }
    }

    #[test]
    fn source_is_resolved_per_allocation() {
        let request =
            |source: &str, per_alloc| VolumeRequest { source: source.into(), per_alloc, ..Default::default() };
        assert_eq!(request("es-${NOMAD_ALLOC_INDEX}", false).source_for(2), "es-2");
        assert_eq!(request("es", true).source_for(2), "es[2]");
        assert_eq!(request("es", false).source_for(2), "es");
    }
}
