//! The few fields that a simulated node needs of the allocation lists that servers push. Skipping the rest saves CPU,
//! which the simulated nodes share with the servers under measurement.

use std::collections::BTreeMap;

use nomadd_model::{AllocationId, ClientStatus, DesiredStatus, SharedStr};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// A subset of `nomadd_rpc::NodeAllocations`. With `full`, the message lists all allocations of the node, not only
/// changes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AllocationsPush {
    pub full: bool,
    pub changed: Vec<PushedAllocation>,
    pub removed: Vec<AllocationId>,
    #[serde(rename = "Same")]
    pub unchanged: Vec<AllocationId>,
}

/// `nomadd_rpc::AssignedAllocation` without the job.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PushedAllocation {
    pub allocation: AllocationSummary,
}

/// The fields of an allocation that a simulated node uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AllocationSummary {
    #[serde(rename = "ID")]
    pub id: AllocationId,
    pub alloc_modify_index: u64,
    pub desired_status: DesiredStatus,
    pub client_status: ClientStatus,
    #[serde(rename = "DeploymentID")]
    pub deployment_id: Option<IgnoredAny>,
    pub allocated_resources: Resources,
}

/// Only the task names are decoded.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Resources {
    pub tasks: BTreeMap<SharedStr, IgnoredAny>,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{AllocatedResources, Allocation};
    use nomadd_rpc::{AssignedAllocation, NodeAllocations};

    use super::*;

    #[test]
    fn decodes_the_message_that_servers_send() {
        let mut resources = AllocatedResources::default();
        resources.tasks.insert("t".into(), Default::default());
        let allocation = Allocation {
            id: AllocationId::from_random([5; 16]),
            alloc_modify_index: 6,
            desired_status: DesiredStatus::Stop,
            client_status: ClientStatus::Running,
            allocated_resources: Arc::new(resources),
            ..Allocation::default()
        };
        let id = allocation.id;
        let changed = vec![AssignedAllocation { allocation, job: Some(Arc::default()) }];
        let (removed, unchanged, jobs) = (vec![id], vec![id], vec![Default::default()]);
        let sent = NodeAllocations { index: 7, full: true, changed, removed, jobs, unchanged, ..Default::default() };
        let decoded: AllocationsPush = nomadd_rpc::decode(&nomadd_rpc::encode(&sent).unwrap()).unwrap();
        let summary = &decoded.changed[0].allocation;
        assert!(decoded.full && decoded.removed == [id] && decoded.unchanged == [id]);
        assert!(summary.id == id && summary.alloc_modify_index == 6 && summary.deployment_id.is_none());
        assert_eq!((summary.desired_status, summary.client_status), (DesiredStatus::Stop, ClientStatus::Running));
        assert_eq!(summary.allocated_resources.tasks.keys().collect::<Vec<_>>(), ["t"]);
    }
}
