//! Applies deployment changes: creation by plans, health, promotion, status updates and garbage collection.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocationId, Deployment, DeploymentId, DeploymentStatus, DeploymentStatusUpdate, SharedStr,
};

use super::evaluations::adjust_count;
use super::{Applier, jobs};
use crate::command::{DeploymentAllocHealth, DeploymentDelete, DeploymentPromote, DeploymentStatusSet};
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::watch::{Table, WatchKey};

impl Applier<'_> {
    /// Writes the deployment of a plan. The state's own counts take precedence over the scheduler's.
    pub(crate) fn put_deployment(&mut self, mut new: Deployment) {
        if new.id.is_none() {
            return;
        }
        let id = new.id;
        let old = self.state.deployments.get(&id).cloned();
        let key = match &old {
            Some(old) => NamespacedKey::new(&old.namespace, &old.job_id),
            None => NamespacedKey::new(&new.namespace, &new.job_id),
        };
        new.namespace = key.namespace.clone();
        new.job_id = key.id.clone();
        let nanos = self.now.unix_nanos();
        new.modify_index = self.index;
        new.modify_time = nanos;
        new.create_index = old.as_ref().map_or(self.index, |old| old.create_index);
        if new.create_time == 0 {
            new.create_time = old.as_ref().map_or(nanos, |old| old.create_time);
        }
        if let Some(old) = &old {
            for (name, group) in &mut new.task_groups {
                let Some(stored) = old.task_groups.get(name) else { continue };
                group.placed_allocs = stored.placed_allocs;
                group.healthy_allocs = stored.healthy_allocs;
                group.unhealthy_allocs = stored.unhealthy_allocs;
                group.placed_canaries.clone_from(&stored.placed_canaries);
                group.require_progress_by = stored.require_progress_by;
                group.promoted |= stored.promoted;
            }
            // A plan computed before the deployment was paused or became terminal must not undo that.
            new.status = old.status;
            new.status_description.clone_from(&old.status_description);
        }
        let record = self.job_record_mut(&key);
        let record_id = record.record_id;
        record.deployment_count += u32::from(old.is_none());
        let was_active = old.as_ref().is_some_and(|old| old.status.is_active());
        adjust_count(&mut record.active_deployments, was_active, new.status.is_active());
        if old.is_none() {
            self.state.deployments_by_job.insert((record_id, new.create_index, id));
        }
        self.state.deployments.insert(id, Arc::new(new));
        self.mark_job_changed(&key).deployments = true;
        self.mark_key_changed(WatchKey::Deployment(id));
        self.emit_event(EventKind::DeploymentStatusUpdate, EventSubject::Deployment(id));
    }

    /// Sets the status of an active deployment, and returns whether it did. Success marks the job version stable.
    pub(crate) fn update_deployment_status(&mut self, update: &DeploymentStatusUpdate) -> bool {
        let Some(deployment) = self.state.deployments.get(&update.deployment_id).cloned() else { return false };
        if !deployment.status.is_active() {
            return false;
        }
        let now = self.now;
        self.modify_deployment(update.deployment_id, |deployment| {
            if deployment.status == DeploymentStatus::Paused && update.status == DeploymentStatus::Running {
                // Time spent paused does not count against the progress deadline.
                for group in deployment.task_groups.values_mut().filter(|group| group.require_progress_by.0 != 0) {
                    group.require_progress_by = now.plus(group.progress_deadline);
                }
            }
            deployment.status = update.status;
            deployment.status_description = update.description.to_string();
        });
        if update.status == DeploymentStatus::Successful {
            let key = NamespacedKey::new(&deployment.namespace, &deployment.job_id);
            self.set_stable(&key, Some(deployment.job_create_index), deployment.job_version, true);
        }
        self.emit_event(EventKind::DeploymentStatusUpdate, EventSubject::Deployment(update.deployment_id));
        true
    }

    fn active_deployment(&self, id: DeploymentId) -> Result<Arc<Deployment>, Response> {
        let Some(deployment) = self.state.deployments.get(&id) else {
            return Err(jobs::not_found_response("deployment", &id.to_string().into()));
        };
        if deployment.status.is_active() {
            return Ok(deployment.clone());
        }
        let reason = format!("Deployment {:?} has terminal status {:?}", id.to_string(), deployment.status.as_str());
        Err(Response::Refused(Refused::InvalidState(reason.into())))
    }

    pub(crate) fn deployment_status(&mut self, command: DeploymentStatusSet) -> Response {
        let DeploymentStatusSet { update, evaluation, revert } = command;
        if let Err(response) = self.active_deployment(update.deployment_id) {
            return response;
        }
        self.update_deployment_status(&update);
        if let Some(revert) = revert {
            self.job_register(revert);
        }
        self.upsert_evaluations(evaluation);
        self.ok_response()
    }

    pub(crate) fn deployment_promote(&mut self, command: DeploymentPromote) -> Response {
        let DeploymentPromote { id, groups, evaluation } = command;
        let deployment = match self.active_deployment(id) {
            Ok(deployment) => deployment,
            Err(response) => return response,
        };
        let reject = |reason: String| Response::Refused(Refused::InvalidState(reason.into()));
        if let Some(unknown) = groups.iter().find(|name| !deployment.task_groups.contains_key(*name)) {
            return reject(format!("Task group {unknown:?} is not part of deployment {:?}", id.to_string()));
        }
        let selected: Vec<&SharedStr> = deployment
            .task_groups
            .iter()
            .filter(|(name, group)| group.desired_canaries > 0 && (groups.is_empty() || groups.contains(name)))
            .map(|(name, _)| name)
            .collect();
        if selected.is_empty() {
            return reject("no canaries to promote".to_owned());
        }
        let mut canaries: Vec<AllocationId> = Vec::new();
        for (name, group) in
            deployment.task_groups.iter().filter(|(name, group)| selected.contains(name) && !group.promoted)
        {
            let healthy = self.state.healthy_canary_count(group);
            if healthy < group.desired_canaries {
                return reject(format!(
                    "Task group {name:?} has {healthy}/{} healthy allocations",
                    group.desired_canaries
                ));
            }
            canaries.extend(&group.placed_canaries);
        }
        let now = self.now;
        self.modify_deployment(id, |deployment| {
            for (_, group) in
                deployment.task_groups.iter_mut().filter(|(name, group)| selected.contains(name) && !group.promoted)
            {
                group.promoted = true;
                if group.progress_deadline.as_nanos() > 0 {
                    group.require_progress_by = now.plus(group.progress_deadline);
                }
            }
            let all_promoted =
                deployment.task_groups.values().all(|group| group.desired_canaries == 0 || group.promoted);
            if all_promoted && deployment.status == DeploymentStatus::Running {
                deployment.status_description = "Deployment is running".to_owned();
            }
        });
        let index = self.index;
        for canary in canaries {
            let changed = self.update_allocation(canary, None, |allocation| {
                if let Some(status) = &mut allocation.deployment_status {
                    status.canary = false;
                }
                allocation.modify_index = index;
                allocation.alloc_modify_index = index;
            });
            if changed {
                self.emit_event(EventKind::DeploymentPromotion, EventSubject::Allocation(canary));
            }
        }
        self.emit_event(EventKind::DeploymentPromotion, EventSubject::Deployment(id));
        self.upsert_evaluations(evaluation);
        self.ok_response()
    }

    pub(crate) fn deployment_alloc_health(&mut self, command: DeploymentAllocHealth) -> Response {
        let DeploymentAllocHealth { id, healthy, unhealthy, update, evaluation, revert } = command;
        if let Err(response) = self.active_deployment(id) {
            return response;
        }
        let results = healthy.iter().map(|id| (*id, true)).chain(unhealthy.iter().map(|id| (*id, false)));
        for (alloc_id, health) in results {
            let Some(old) = self.state.allocations.get(&alloc_id).cloned() else { continue };
            if old.deployment_id != id {
                continue;
            }
            let mut new = (*old).clone();
            let status: &mut AllocDeploymentStatus = new.deployment_status.get_or_insert_default();
            status.healthy = Some(health);
            status.timestamp = self.now;
            status.modify_index = self.index;
            new.modify_index = self.index;
            self.update_health_counts(Some(&old), &new);
            self.put_allocation(Some(old), new, None);
            self.emit_event(EventKind::DeploymentAllocHealth, EventSubject::Allocation(alloc_id));
        }
        if let Some(update) = update.filter(|update| update.deployment_id == id) {
            self.update_deployment_status(&update);
        }
        if let Some(revert) = revert {
            self.job_register(revert);
        }
        self.emit_event(EventKind::DeploymentAllocHealth, EventSubject::Deployment(id));
        self.upsert_evaluations(evaluation);
        self.ok_response()
    }

    pub(crate) fn deployment_delete(&mut self, command: &DeploymentDelete) -> Response {
        let mut count = 0;
        for id in &command.ids {
            let Some(deployment) = self.state.deployments.get(id).cloned() else { continue };
            if deployment.status.is_active() {
                continue;
            }
            self.state.deployments.remove(id);
            let key = NamespacedKey::new(&deployment.namespace, &deployment.job_id);
            let record = self.job_record_mut(&key);
            record.deployment_count = record.deployment_count.saturating_sub(1);
            let record_id = record.record_id;
            self.state.deployments_by_job.remove(&(record_id, deployment.create_index, *id));
            self.mark_job_changed(&key).deployments = true;
            self.mark_changed(Table::Deployments, WatchKey::Deployment(*id));
            count += 1;
        }
        Response::Count { index: self.index, count }
    }
}
