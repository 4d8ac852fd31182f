//! Applies CSI volume registration, claims, releases and removal. Claims are checked here, so the rules hold across
//! leader changes. A release takes one command per step; `Free` removes a claim that has nothing left to undo or needs
//! no confirmation, and `Force` is an operator's removal.

use std::sync::Arc;

use nomadd_model::{CSIVolume, SharedStr};

use super::{Applier, jobs};
use crate::claim::{ClaimPhase, ReleaseAction, StoredClaim};
use crate::command::{
    CsiClaimRelease, CsiClaimTake, CsiVolumeDeleting, CsiVolumeDeregister, CsiVolumeUpsert, ReleaseStep,
};
use crate::event::{EventKind, EventPayload, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::table::csi::StoredCsiVolume;
use crate::watch::Table;

impl Applier<'_> {
    pub(crate) fn csi_volume_upsert(&mut self, command: CsiVolumeUpsert) -> Result<Response, Refused> {
        let CsiVolumeUpsert { volume: new, secrets, check_index } = command;
        self.check_namespace_and_root_key(&new.namespace, secrets.as_ref())?;
        let stored = self.state.csi_volume(&new.namespace, &new.id).map(|old| (**old).clone());
        let found = stored.as_ref().map_or(0, |stored| stored.volume.modify_index);
        if let Some(expected) = check_index.filter(|expected| *expected != found) {
            return Err(Refused::IndexMismatch { kind: "CSI volume".into(), expected, found });
        }
        self.state.check_csi_volume(&new)?;
        let (old, claims) = match stored {
            Some(stored) => (stored.volume, stored.claims),
            None => {
                let created =
                    CSIVolume { create_index: self.index, create_time: self.now.unix_nanos(), ..CSIVolume::default() };
                (created, Vec::new())
            }
        };
        let volume = CSIVolume {
            capacity: new.capacity.max(old.capacity),
            clone_id: new.clone_id,
            context: if new.context.is_empty() { old.context } else { new.context },
            create_index: old.create_index,
            create_time: old.create_time,
            external_id: if new.external_id.is_empty() { old.external_id } else { new.external_id },
            force_detach_after: new.force_detach_after,
            id: new.id,
            mount_options: new.mount_options,
            name: if new.name.is_empty() { old.name } else { new.name },
            namespace: new.namespace,
            parameters: new.parameters,
            plugin_id: new.plugin_id,
            provider: new.provider,
            provider_version: new.provider_version,
            requested_capabilities: new.requested_capabilities,
            requested_capacity_max: new.requested_capacity_max,
            requested_capacity_min: new.requested_capacity_min,
            requested_topologies: new.requested_topologies,
            snapshot_id: new.snapshot_id,
            topologies: if new.topologies.is_empty() { old.topologies } else { new.topologies },
            ..CSIVolume::default()
        };
        Ok(self.put_csi_volume(
            StoredCsiVolume { volume, secrets, deleting: false, claims },
            EventKind::CsiVolumeRegistered,
        ))
    }

    pub(crate) fn csi_volume_deleting(&mut self, command: &CsiVolumeDeleting) -> Result<Response, Refused> {
        let mut stored = self.load_csi_volume(&command.namespace, &command.id)?;
        if let Some(claim) = stored.claims.first().filter(|_| command.deleting) {
            return Err(self.volume_in_use_error(&stored, claim));
        }
        stored.deleting = command.deleting;
        Ok(self.put_csi_volume(stored, EventKind::CsiVolumeRegistered))
    }

    pub(crate) fn csi_volume_deregister(&mut self, command: &CsiVolumeDeregister) -> Result<Response, Refused> {
        let stored = self.load_csi_volume(&command.namespace, &command.id)?;
        if let Some(claim) = stored.claims.iter().find(|claim| !command.force || !self.state.is_claim_terminal(claim)) {
            return Err(self.volume_in_use_error(&stored, claim));
        }
        self.remove_csi_volume(&stored.key());
        self.mark_csi_volume_changed(&stored, EventKind::CsiVolumeDeregistered);
        Ok(self.ok_response())
    }

    pub(crate) fn csi_claim_take(&mut self, command: &CsiClaimTake) -> Result<Response, Refused> {
        let CsiClaimTake { namespace, volume_id, alloc_id, access_mode, attachment_mode, read_only } = command;
        let reject = |text: String| Refused::InvalidState(text.into());
        let retry_later = |text: String| Refused::RetryLater(text.into());
        let mut stored = self.load_csi_volume(namespace, volume_id)?;
        let state = &*self.state;
        let allocation = state
            .allocation(*alloc_id)
            .filter(|found| found.namespace == *namespace && !found.client_status.is_terminal())
            .ok_or_else(|| {
                reject(format!("allocation {alloc_id} has ended or is unknown, so it cannot claim a volume"))
            })?;
        if stored.deleting {
            return Err(reject(format!("CSI volume {volume_id} is being deleted")));
        }
        let modes = stored.resolve_modes(access_mode, attachment_mode, *read_only).map_err(reject)?;
        match stored.claim(*alloc_id) {
            Some(existing) if existing.phase == ClaimPhase::Taken && (*read_only || !existing.read_only) => {
                return Ok(self.ok_response());
            }
            // A detach may be in progress, and it would undo the new attach.
            Some(existing) if existing.phase == ClaimPhase::NodeDetached => {
                return Err(retry_later(format!("CSI volume {volume_id} is still being detached from this node")));
            }
            _ => stored.claims.retain(|claim| claim.alloc_id != *alloc_id),
        }
        if let Some(other) = stored.conflicts(&modes.access_mode, *read_only).next() {
            return Err(retry_later(format!("volume max claims reached: {}", state.describe_claim(&stored, other))));
        }
        let is_releasing =
            |other: &&StoredClaim| other.node_id == allocation.node_id && other.phase != ClaimPhase::Taken;
        if let Some(other) = stored.claims.iter().find(is_releasing) {
            return Err(retry_later(state.describe_claim(&stored, other)));
        }
        let plugin = &stored.volume.plugin_id;
        let info = state.node(allocation.node_id).and_then(|node| node.csi_node_plugins.get(plugin));
        let Some((info, node_info)) = info.and_then(|info| Some((info, info.node_info.as_ref()?))) else {
            return Err(retry_later(format!("CSI plugin {plugin} is not running on node {}", allocation.node_name)));
        };
        // Only a controller can report whether it attaches volumes, and the release depends on that.
        let controller = state.csi_controllers(plugin).find_map(|(_, info)| info.controller_info.as_ref());
        if info.requires_controller_plugin && controller.is_none() {
            return Err(retry_later(format!("no healthy controllers for CSI plugin: {plugin}")));
        }
        stored.claims.push(StoredClaim {
            alloc_id: *alloc_id,
            job_id: allocation.job_id.clone(),
            node_id: allocation.node_id,
            external_node_id: node_info.id.clone(),
            access_mode: modes.access_mode,
            attachment_mode: modes.attachment_mode,
            read_only: *read_only,
            controller_publish: controller.is_some_and(|controller| controller.supports_attach_detach),
            create_index: self.index,
            ..StoredClaim::default()
        });
        Ok(self.put_csi_volume(stored, EventKind::CsiVolumeClaim))
    }

    pub(crate) fn csi_claim_release(&mut self, command: CsiClaimRelease) -> Result<Response, Refused> {
        let CsiClaimRelease { namespace, volume_id, alloc_id, claim_index, step, error } = command;
        let Ok(mut stored) = self.load_csi_volume(&namespace, &volume_id) else { return Ok(self.ok_response()) };
        let is_target = |claim: &StoredClaim| {
            claim.alloc_id == alloc_id && claim_index.is_none_or(|index| index == claim.create_index)
        };
        let Some(position) = stored.claims.iter().position(is_target) else { return Ok(self.ok_response()) };
        let old = &stored.claims[position];
        let next_action = self.state.next_release_action(&stored, old, self.now);
        let advance_to = |phase| {
            let release_time = if old.phase == ClaimPhase::Taken { self.now } else { old.release_time };
            Some(StoredClaim { phase, release_time, error: SharedStr::default(), ..old.clone() })
        };
        let new = match step {
            ReleaseStep::Failed => Some(StoredClaim { error, ..old.clone() }),
            ReleaseStep::Begin if old.phase != ClaimPhase::Taken => Some(old.clone()),
            ReleaseStep::Begin if next_action == ReleaseAction::Commit(step) => advance_to(ClaimPhase::Unpublishing),
            ReleaseStep::NodeUnpublished if old.controller_publish => advance_to(ClaimPhase::NodeDetached),
            ReleaseStep::NodeUnpublished => None,
            ReleaseStep::ControllerDetached
                if old.phase == ClaimPhase::NodeDetached || next_action == ReleaseAction::DetachController =>
            {
                None
            }
            ReleaseStep::Free if next_action == ReleaseAction::Commit(step) => None,
            ReleaseStep::Force if self.state.is_claim_terminal(old) => None,
            ReleaseStep::Begin | ReleaseStep::ControllerDetached | ReleaseStep::Free | ReleaseStep::Force => {
                let claim = self.state.describe_claim(&stored, old);
                return Err(Refused::InvalidState(format!("the claim cannot be released yet: {claim}").into()));
            }
        };
        match new {
            Some(new) if new == *old => return Ok(self.ok_response()),
            Some(new) => stored.claims[position] = new,
            None => drop(stored.claims.remove(position)),
        }
        Ok(self.put_csi_volume(stored, EventKind::CsiVolumeClaim))
    }

    fn load_csi_volume(&self, namespace: &str, id: &str) -> Result<StoredCsiVolume, Refused> {
        self.state
            .csi_volume(namespace, id)
            .map(|found| (**found).clone())
            .ok_or_else(|| jobs::not_found_error("volume", id))
    }

    fn volume_in_use_error(&self, stored: &StoredCsiVolume, claim: &StoredClaim) -> Refused {
        let claim = self.state.describe_claim(stored, claim);
        Refused::InvalidState(format!("volume in use: {}: {claim}", stored.volume.id).into())
    }

    fn remove_csi_volume(&mut self, key: &NamespacedKey) {
        let Some(old) = self.state.csi_volumes.remove(key) else { return };
        for claim in &old.claims {
            self.state.csi_volumes_by_node.remove(&(claim.node_id, key.clone()));
        }
    }

    fn put_csi_volume(&mut self, mut stored: StoredCsiVolume, kind: EventKind) -> Response {
        stored.volume.modify_index = self.index;
        stored.volume.modify_time = self.now.unix_nanos();
        self.remove_csi_volume(&stored.key());
        self.mark_csi_volume_changed(&stored, kind);
        self.state.insert_csi_volume(stored);
        self.ok_response()
    }

    fn mark_csi_volume_changed(&mut self, stored: &StoredCsiVolume, kind: EventKind) {
        self.mark_table_changed(Table::CsiVolumes);
        self.emit_event_with_payload(
            kind,
            EventSubject::CsiVolume(stored.key()),
            EventPayload::CsiVolume(Arc::new(stored.to_api())),
        );
    }
}
