//! Applies registration and removal of dynamic host volumes, and checks and records placements on them.
//!
//! A *sticky claim* binds a task group to the host volume that it requested with `sticky = true`.

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{Allocation, AllocationId, HostVolume, Job, NodeId, ObjectId, TaskGroupHostVolumeClaim};

use super::placements::PendingPlacement;
use super::{Applier, jobs};
use crate::command::{HostVolumeDelete, HostVolumeDeleting, HostVolumeUpsert, StickyClaimDelete};
use crate::event::{EventKind, EventPayload, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::table::host_volumes::{
    StoredHostVolume, allocation_name_index, host_volume_requests_conflict, sticky_claim_key,
};
use crate::watch::Table;

impl Applier<'_> {
    pub(crate) fn host_volume_upsert(&mut self, command: HostVolumeUpsert) -> Result<Response, Refused> {
        let HostVolumeUpsert { volume, check_index } = command;
        self.check_namespace_and_root_key(&volume.namespace, None)?;
        let old = self.state.host_volume(&volume.namespace, &volume.id).cloned();
        let found = old.as_ref().map_or(0, |old| old.volume.modify_index);
        if let Some(expected) = check_index.filter(|expected| *expected != found) {
            return Err(Refused::IndexMismatch { kind: "host volume".into(), expected, found });
        }
        let now = self.now.unix_nanos();
        let volume = HostVolume {
            allocations: Vec::new(),
            state: String::new(),
            create_index: old.as_ref().map_or(self.index, |old| old.volume.create_index),
            create_time: old.as_ref().map_or(now, |old| old.volume.create_time),
            modify_index: self.index,
            modify_time: now,
            ..volume
        };
        let stored = StoredHostVolume { volume, deleting: false };
        match &old {
            Some(old) => self.check_host_volume_update(old, &stored)?,
            None => self.check_new_host_volume(&stored)?,
        }
        // An allocation with a `create` block is placed before its volume exists.
        let using_allocations: Vec<_> = self.state.host_volume_users(&stored).cloned().collect();
        self.host_volume_changed(&stored, EventKind::HostVolumeRegistered);
        self.state.insert_host_volume(stored);
        using_allocations.iter().for_each(|user| self.record_sticky_claims(user));
        Ok(self.ok_response())
    }

    fn check_new_host_volume(&self, new: &StoredHostVolume) -> Result<(), Refused> {
        let HostVolume { id, name, node_id, .. } = &new.volume;
        if id.is_empty() || name.is_empty() {
            return Err(Refused::InvalidState("a host volume needs an ID and a name".into()));
        }
        let node = self.state.node(new.node_id()).ok_or_else(|| jobs::not_found_error("node", node_id))?;
        let is_static = node.host_volumes.get(name).is_some_and(|advertised| advertised.id.is_empty());
        if is_static || self.state.host_volume_on_node(node.id, name).is_some() {
            return Err(Refused::InvalidState(
                format!("node {} already has a host volume named {name:?}", node.name).into(),
            ));
        }
        Ok(())
    }

    fn check_host_volume_update(&self, old: &StoredHostVolume, new: &StoredHostVolume) -> Result<(), Refused> {
        let (before, after, id) = (&old.volume, &new.volume, &old.volume.id);
        if old.deleting {
            return Err(Refused::InvalidState(format!("host volume {id} is being deleted").into()));
        }
        if old.name_index_key() != new.name_index_key() || before.plugin_id != after.plugin_id {
            return Err(Refused::InvalidState(
                format!("the name, node and plugin of host volume {id} cannot change").into(),
            ));
        }
        // A volume without a path is still being created, possibly for an allocation that waits for it.
        let unchanged =
            HostVolume { modify_index: after.modify_index, modify_time: after.modify_time, ..before.clone() };
        if before.host_path.is_empty() || unchanged == *after { Ok(()) } else { self.check_host_volume_unused(old) }
    }

    fn check_host_volume_unused(&self, stored: &StoredHostVolume) -> Result<(), Refused> {
        match self.state.host_volume_users(stored).next() {
            None => Ok(()),
            Some(user) => Err(Refused::InvalidState(
                format!(
                    "host volume {} is in use by allocation {} of job {:?}; stop the job first",
                    stored.volume.id,
                    user.id.short(),
                    user.job_id
                )
                .into(),
            )),
        }
    }

    pub(crate) fn host_volume_deleting(&mut self, command: &HostVolumeDeleting) -> Result<Response, Refused> {
        let mut stored = self.load_host_volume(&command.namespace, &command.id)?;
        if command.deleting {
            self.check_host_volume_unused(&stored)?;
        }
        stored.deleting = command.deleting;
        stored.volume.modify_index = self.index;
        self.host_volume_changed(&stored, EventKind::HostVolumeRegistered);
        self.state.insert_host_volume(stored);
        Ok(self.ok_response())
    }

    pub(crate) fn host_volume_delete(&mut self, command: &HostVolumeDelete) -> Result<Response, Refused> {
        let stored = self.load_host_volume(&command.namespace, &command.id)?;
        // A volume that was never created has no data, and its entry, which reserves the name, must not outlive a
        // failed create.
        if !stored.volume.host_path.is_empty() {
            self.check_host_volume_unused(&stored)?;
        }
        self.state.host_volumes.remove(&stored.key());
        self.state.host_volumes_by_name.remove(&stored.name_index_key());
        let is_for_volume = |claim: &&Arc<TaskGroupHostVolumeClaim>| {
            claim.volume_id == stored.volume.id && claim.namespace == stored.volume.namespace
        };
        self.remove_sticky_claims(self.state.sticky_claims().filter(is_for_volume).cloned().collect());
        self.host_volume_changed(&stored, EventKind::HostVolumeDeleted);
        Ok(self.ok_response())
    }

    pub(crate) fn sticky_claim_delete(&mut self, command: &StickyClaimDelete) -> Result<Response, Refused> {
        let StickyClaimDelete { namespace, id } = command;
        let claim = self.state.sticky_claims().find(|claim| *claim.id == **id && *claim.namespace == **namespace);
        let claim = claim.cloned().ok_or_else(|| jobs::not_found_error("host volume claim", id))?;
        // The event unblocks the evaluations that waited for the claim's node.
        let stored = self.load_host_volume(namespace, &claim.volume_id)?;
        self.remove_sticky_claims(vec![claim]);
        self.host_volume_changed(&stored, EventKind::HostVolumeClaimDeleted);
        Ok(self.ok_response())
    }

    /// Removes the sticky claims of a job that is being removed.
    pub(crate) fn drop_sticky_claims(&mut self, job: &NamespacedKey) {
        self.remove_sticky_claims(self.state.sticky_claims_by_job(&job.namespace, &job.id).cloned().collect());
    }

    fn remove_sticky_claims(&mut self, claims: Vec<Arc<TaskGroupHostVolumeClaim>>) {
        for claim in claims {
            self.state.sticky_claims.remove(&sticky_claim_key(&claim));
            self.mark_table_changed(Table::StickyClaims);
        }
    }

    /// Binds an allocation's group to the sticky volumes that it uses on its node.
    pub(crate) fn record_sticky_claims(&mut self, allocation: &Allocation) {
        if self.state.host_volumes.is_empty() {
            return;
        }
        let job = self.state.job(&allocation.namespace, &allocation.job_id);
        let Some(job) = job.filter(|job| job.create_index == allocation.job_create_index).cloned() else { return };
        let requests = job.group(&allocation.task_group).into_iter().flat_map(|group| group.volumes.values());
        for request in requests.filter(|request| request.sticky && !request.is_csi()) {
            let name = request.source_for(allocation_name_index(allocation));
            let found = self.state.host_volume_on_node(allocation.node_id, &name);
            let Some(stored) = found.filter(|stored| *stored.volume.namespace == *job.namespace) else { continue };
            let mut claim = TaskGroupHostVolumeClaim {
                alloc_id: allocation.id.to_string(),
                create_index: self.index,
                id: claim_id(allocation.id, &stored.volume.id).to_string(),
                job_id: job.id.to_string(),
                modify_index: self.index,
                namespace: job.namespace.to_string(),
                task_group_name: allocation.task_group.to_string(),
                volume_id: stored.volume.id.clone(),
                volume_name: name,
            };
            let key = sticky_claim_key(&claim);
            if let Some(old) = self.state.sticky_claims.get(&key) {
                (claim.id, claim.create_index) = (old.id.clone(), old.create_index);
            }
            self.state.sticky_claims.insert(key, Arc::new(claim));
            self.mark_table_changed(Table::StickyClaims);
        }
    }

    /// Whether placements on one node are allowed: none of their host volumes is being deleted, and none adds a second
    /// writer to an exclusive volume.
    pub(crate) fn host_volumes_allow<'w>(
        &self,
        job: &Job,
        node: NodeId,
        placements: impl Iterator<Item = &'w PendingPlacement<'w>>,
        stopping: &BTreeSet<AllocationId>,
    ) -> bool {
        let mut planned: Vec<(AllocationId, String, &VolumeRequest)> = Vec::new();
        for pending in placements {
            let (id, index) = (pending.placement.id, pending.placement.index);
            let requests = pending
                .older_job
                .as_deref()
                .unwrap_or(job)
                .group(&pending.group)
                .into_iter()
                .flat_map(|group| group.volumes.values());
            for request in requests.filter(|request| !request.is_csi()) {
                let name = request.source_for(index);
                let stored = self.state.host_volume_on_node(node, &name);
                if stored.is_some_and(|stored| stored.deleting) {
                    return false;
                }
                if stored.is_none() && request.create.is_none() {
                    continue;
                }
                // A client starts an allocation only after its predecessor of the same name is terminal.
                let is_replaced = |other: &Allocation| {
                    (other.desired_status.is_terminal() || stopping.contains(&other.id))
                        && (&other.job_id, &other.task_group, allocation_name_index(other))
                            == (&job.id, &pending.group, index)
                };
                let conflicts_with = |other: &VolumeRequest| host_volume_requests_conflict(request, other);
                let conflicts_in_plan = planned
                    .iter()
                    .any(|(used_by, used_name, other)| *used_by != id && *used_name == name && conflicts_with(other));
                let mut uses = self.state.host_volume_requests(node, &job.namespace, &name);
                if conflicts_in_plan || uses.any(|(user, other)| conflicts_with(other) && !is_replaced(user)) {
                    return false;
                }
                drop(uses);
                planned.push((id, name, request));
            }
        }
        true
    }

    fn load_host_volume(&self, namespace: &str, id: &str) -> Result<StoredHostVolume, Refused> {
        let found = self.state.host_volume(namespace, id);
        found.map(|found| (**found).clone()).ok_or_else(|| jobs::not_found_error("host volume", id))
    }

    fn host_volume_changed(&mut self, stored: &StoredHostVolume, kind: EventKind) {
        let volume = HostVolume { state: self.state.host_volume_state(stored).to_owned(), ..stored.volume.clone() };
        self.mark_table_changed(Table::HostVolumes);
        self.emit_event_with_payload(
            kind,
            EventSubject::HostVolume(stored.key()),
            EventPayload::HostVolume(Arc::new(volume)),
        );
    }
}

/// Derives a claim's ID from the random IDs of the first allocation and the volume, so that every server computes the
/// same one.
fn claim_id(allocation: AllocationId, volume_id: &str) -> ObjectId {
    let hash = volume_id.bytes().fold(u128::from_be_bytes(allocation.0), |state, byte| {
        (state ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
    });
    ObjectId::from_random(hash.to_be_bytes())
}
