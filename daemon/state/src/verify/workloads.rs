//! The invariants of services, variables and volumes. A service row is one stored service instance. A sticky claim
//! binds a task group to the host volume that it used before.

use imbl::{OrdMap, OrdSet};

use crate::state::State;

impl State {
    pub(super) fn verify_services(&self, problems: &mut Vec<String>) {
        let table = &self.services;
        let mut by_name = OrdSet::new();
        for row in table.by_allocation.values().flat_map(|rows| rows.iter()) {
            by_name.insert((row.key().clone(), row.alloc_id));
            let id = &row.id;
            if self.allocation(row.alloc_id).is_none_or(|allocation| allocation.client_status.is_terminal()) {
                problems.push(format!("service instance {id} outlives its allocation"));
            }
            if !table.names.contains_key(row.key()) {
                problems.push(format!("service instance {id} belongs to no listed service"));
            }
        }
        if by_name != table.by_name {
            problems.push("the index of service instances by name differs from the instances".to_owned());
        }
        for key in table.names.keys().filter(|key| table.rows_by_service(key).next().is_none()) {
            problems.push(format!("service {} is listed without instances", key.name));
        }
    }

    pub(super) fn verify_variables(&self, problems: &mut Vec<String>) {
        let mut locked = OrdSet::new();
        for (key, variable) in &self.variables {
            let Some(lock) = &variable.meta.lock else { continue };
            locked.insert(key.clone());
            if lock.id.is_empty() {
                problems.push(format!("variable {key} has a lock without a holder"));
            }
        }
        if locked != self.locked_variables {
            problems.push("the index of locked variables differs from the variables".to_owned());
        }
        for id in self.root_keys_in_use().into_iter().filter(|id| self.root_key(*id).is_none()) {
            problems.push(format!("root key {id} encrypts data but does not exist"));
        }
        for key in self.variables.keys().chain(self.csi_volumes.keys()).chain(self.host_volumes.keys()) {
            if self.namespace(&key.namespace).is_none() {
                problems.push(format!("the namespace of {key} does not exist"));
            }
        }
    }

    pub(super) fn verify_volumes(&self, problems: &mut Vec<String>) {
        let mut by_node = OrdSet::new();
        for (key, stored) in &self.csi_volumes {
            by_node.extend(stored.claims.iter().map(|claim| (claim.node_id, key.clone())));
            let writers: Vec<_> = stored.claims.iter().filter(|claim| !claim.read_only).collect();
            if writers.len() > 1 && writers.iter().any(|claim| claim.access_mode != "multi-node-multi-writer") {
                problems.push(format!("single-writer CSI volume {key} has {} writers", writers.len()));
            }
            if stored.deleting && !stored.claims.is_empty() {
                problems.push(format!("CSI volume {key} is claimed while it is being deleted"));
            }
            if !stored.volume.secrets.is_empty() {
                problems.push(format!("CSI volume {key} has secrets in the clear"));
            }
        }
        if by_node != self.csi_volumes_by_node {
            problems.push("the index of CSI volumes by node differs from the claims".to_owned());
        }
        let by_name: OrdMap<_, _> = self.host_volumes().map(|stored| (stored.name_index_key(), stored.key())).collect();
        if by_name != self.host_volumes_by_name || by_name.len() != self.host_volumes.len() {
            problems.push("the index of host volumes by name differs from the volumes".to_owned());
        }
        for claim in self.sticky_claims() {
            let (volume, job) = (self.host_volume(&claim.namespace, &claim.volume_id), &claim.job_id);
            if volume.is_none() || self.job(&claim.namespace, job).is_none() {
                problems.push(format!("sticky claim {} outlives its volume or its job", claim.id));
            }
        }
    }
}
