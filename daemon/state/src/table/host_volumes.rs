//! Dynamic host volumes, the allocations that use them, and the sticky claims that bind groups to them.

use std::sync::Arc;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{Allocation, HostVolume, NodeId, SharedStr, TaskGroupHostVolumeClaim, api_struct};

use crate::key::{NamespacedKey, NamespacedKeyRef};
use crate::state::State;

/// The access mode that allows only one writing allocation.
const SINGLE_WRITER: &str = "single-node-single-writer";

api_struct! {
    /// A dynamic host volume as it is stored.
    pub struct StoredHostVolume {
        /// Without its state and its allocations, which are computed.
        pub volume: HostVolume = "Volume",
        /// Its plugin is deleting it, so nothing is placed on it.
        pub deleting: bool = "Deleting",
    }
}

impl StoredHostVolume {
    /// The node that has the volume.
    pub fn node_id(&self) -> NodeId {
        self.volume.node_id.parse().unwrap_or_default()
    }

    pub(crate) fn key(&self) -> NamespacedKey {
        NamespacedKey { namespace: (&self.volume.namespace).into(), id: (&self.volume.id).into() }
    }

    /// Its key in the index by name. Names are unique on a node, across namespaces.
    pub(crate) fn name_index_key(&self) -> (SharedStr, NodeId) {
        ((&self.volume.name).into(), self.node_id())
    }
}

/// The index in an allocation's name, such as 3 in `job.group[3]`.
pub fn allocation_name_index(allocation: &Allocation) -> u64 {
    let digits = allocation.name.rsplit_once('[').and_then(|(_, rest)| rest.strip_suffix(']'));
    digits.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Whether two requests for the same host volume exclude each other.
pub fn host_volume_requests_conflict(left: &VolumeRequest, right: &VolumeRequest) -> bool {
    !left.read_only && !right.read_only && (left.access_mode == SINGLE_WRITER || right.access_mode == SINGLE_WRITER)
}

impl State {
    /// A dynamic host volume.
    pub fn host_volume(&self, namespace: &str, id: &str) -> Option<&Arc<StoredHostVolume>> {
        self.host_volumes.get(&NamespacedKeyRef(namespace, id))
    }
    /// All dynamic host volumes by namespace and ID.
    pub fn host_volumes(&self) -> impl DoubleEndedIterator<Item = &Arc<StoredHostVolume>> {
        self.host_volumes.values()
    }
    /// The dynamic host volumes of a namespace with the given name, by node.
    pub fn host_volumes_with_name(&self, namespace: &str, name: &str) -> impl Iterator<Item = &Arc<StoredHostVolume>> {
        let name = SharedStr::from(name);
        let named = self.host_volumes_by_name.range((name.clone(), NodeId::NONE)..=(name, NodeId([0xff; 16])));
        named.filter(move |(_, key)| key.namespace == *namespace).filter_map(|(_, key)| self.host_volumes.get(key))
    }
    /// The dynamic host volume of a name on a node, in whichever namespace.
    pub fn host_volume_on_node(&self, node: NodeId, name: &str) -> Option<&Arc<StoredHostVolume>> {
        self.host_volumes.get(self.host_volumes_by_name.get(&(SharedStr::from(name), node))?)
    }
    /// The allocations that use a host volume and are not client-terminal.
    pub fn host_volume_users(&self, volume: &StoredHostVolume) -> impl Iterator<Item = &Arc<Allocation>> {
        let mut last_id = None;
        let requests = self.host_volume_requests(volume.node_id(), &volume.volume.namespace, &volume.volume.name);
        requests.map(|(allocation, _)| allocation).filter(move |user| last_id.replace(user.id) != Some(user.id))
    }
    /// The requests for a host volume by the allocations on a node that are not client-terminal.
    pub fn host_volume_requests(
        &self,
        node: NodeId,
        namespace: &str,
        name: &str,
    ) -> impl Iterator<Item = (&Arc<Allocation>, &VolumeRequest)> {
        let active = self.allocations_by_node(node).filter(|allocation| !allocation.client_status.is_terminal());
        active.filter(move |allocation| allocation.namespace == *namespace).flat_map(move |allocation| {
            let group = self.job_for_allocation(allocation).and_then(|job| job.group(&allocation.task_group));
            let requests = group.into_iter().flat_map(|group| group.volumes.values());
            requests
                .filter(move |request| {
                    !request.is_csi() && request.source_for(allocation_name_index(allocation)) == name
                })
                .map(move |request| (allocation, request))
        })
    }
    /// All sticky claims by namespace, job and volume.
    pub fn sticky_claims(&self) -> impl Iterator<Item = &Arc<TaskGroupHostVolumeClaim>> {
        self.sticky_claims.values()
    }
    /// The sticky claims of a job.
    pub fn sticky_claims_by_job(
        &self,
        namespace: &str,
        job: &str,
    ) -> impl Iterator<Item = &Arc<TaskGroupHostVolumeClaim>> {
        let job = NamespacedKey { namespace: namespace.into(), id: job.into() };
        let from_job = self.sticky_claims.range((job.clone(), SharedStr::default(), SharedStr::default())..);
        from_job.take_while(move |((claim_job, ..), _)| *claim_job == job).map(|(_, claim)| claim)
    }

    pub(crate) fn insert_host_volume(&mut self, stored: StoredHostVolume) {
        self.host_volumes_by_name.insert(stored.name_index_key(), stored.key());
        self.host_volumes.insert(stored.key(), Arc::new(stored));
    }
}

/// The job, the volume's ID and the group: a group has one claim on a volume.
pub(crate) type StickyClaimKey = (NamespacedKey, SharedStr, SharedStr);

pub(crate) fn sticky_claim_key(claim: &TaskGroupHostVolumeClaim) -> StickyClaimKey {
    let job = NamespacedKey { namespace: (&claim.namespace).into(), id: (&claim.job_id).into() };
    (job, (&claim.volume_id).into(), (&claim.task_group_name).into())
}
