//! Checks the state's consistency by recomputing every index, count and total from the stored objects.
//!
//! Tests use this, including the deterministic whole-cluster simulation. It is never called while serving requests. A
//! pin counts the allocations that refer to a job version. An allocation is live if neither its desired nor its client
//! status is terminal. A released allocation holds no resources although it is not terminal.

mod workloads;

use std::collections::BTreeMap;

use imbl::OrdSet;
use nomadd_model::{EvaluationStatus, NodeId};

use crate::apply::is_live;
use crate::dependency::dependency_edges;
use crate::state::State;
use crate::table::acl::secret_index_key;
use crate::table::children::{DispatchTokenKey, dispatch_token_key};
use crate::usage::{ComparableResources, NodeUsage};

impl State {
    /// Describes each inconsistency. Empty if the state is consistent.
    pub fn verify(&self) -> Vec<String> {
        let mut problems = Vec::new();
        self.verify_usage(&mut problems);
        self.verify_allocations(&mut problems);
        self.verify_jobs(&mut problems);
        self.verify_services(&mut problems);
        self.verify_variables(&mut problems);
        self.verify_volumes(&mut problems);
        if self.acl.secret_index != self.acl_tokens().map(|token| secret_index_key(token)).collect::<OrdSet<(_, _)>>() {
            problems.push("the index of ACL tokens by secret differs from the tokens".to_owned());
        }
        for entry in self.kv.values().filter(|entry| self.root_key(entry.value.key_id).is_none()) {
            problems.push(format!("the root key of KV key {:?} is missing", entry.key));
        }
        problems
    }

    fn verify_usage(&self, problems: &mut Vec<String>) {
        let mut sums: BTreeMap<NodeId, NodeUsage> = BTreeMap::new();
        for allocation in self.allocations().filter(|allocation| self.holds_resources(allocation)) {
            sums.entry(allocation.node_id)
                .or_default()
                .add(&ComparableResources::from_resources(&allocation.allocated_resources));
        }
        for (id, record) in &self.nodes {
            let sum = sums.remove(id).unwrap_or_default();
            if record.usage != sum {
                problems
                    .push(format!("node {id} records the usage {:?}, but its allocations hold {sum:?}", record.usage));
            }
        }
        for id in &self.released_allocations {
            if self.allocations.get(id).is_none_or(|allocation| allocation.client_status.is_terminal()) {
                problems.push(format!("allocation {id} is marked as released, but is terminal or deleted"));
            }
        }
    }

    fn verify_allocations(&self, problems: &mut Vec<String>) {
        let (mut by_job, mut by_node, mut by_evaluation, mut by_deployment) = (0, 0, 0, 0);
        for allocation in self.allocations() {
            let id = allocation.id;
            let Some(record) = self.job_record(&allocation.namespace, &allocation.job_id) else {
                problems.push(format!("allocation {id} has no job record"));
                continue;
            };
            by_job += usize::from(self.allocations_by_job.contains(&(record.record_id, id)));
            by_node += usize::from(
                self.allocations_by_node.get(&allocation.node_id).is_some_and(|on_node| on_node.contains(&id)),
            );
            by_evaluation += usize::from(self.allocations_by_evaluation.contains(&(allocation.eval_id, id)));
            if allocation.deployment_id.is_some() {
                by_deployment += usize::from(self.allocations_by_deployment.contains(&(allocation.deployment_id, id)));
            }
            if self.job_for_allocation(allocation).is_none() {
                problems.push(format!("the job version of allocation {id} cannot be read"));
            }
        }
        let with_deployment = self.allocations().filter(|allocation| allocation.deployment_id.is_some()).count();
        for (name, expected, found, size) in [
            ("job", self.allocations.len(), by_job, self.allocations_by_job.len()),
            ("node", self.allocations.len(), by_node, self.allocations_by_node.values().map(OrdSet::len).sum()),
            ("evaluation", self.allocations.len(), by_evaluation, self.allocations_by_evaluation.len()),
            ("deployment", with_deployment, by_deployment, self.allocations_by_deployment.len()),
        ] {
            if expected != found || expected != size {
                problems.push(format!(
                    "{expected} allocations, of which {found} are in the index by {name}, which has {size} entries"
                ));
            }
        }
    }

    fn verify_jobs(&self, problems: &mut Vec<String>) {
        for (key, record) in &self.jobs {
            let allocations: Vec<_> = self.allocations_by_job(&key.namespace, &key.id).collect();
            let evaluations: Vec<_> = self.evaluations_by_job(&key.namespace, &key.id).collect();
            let deployments: Vec<_> = self.deployments_by_job(&key.namespace, &key.id).collect();
            let live = allocations.iter().filter(|allocation| is_live(allocation)).count();
            let pending = evaluations.iter().filter(|evaluation| !evaluation.status.is_terminal()).count();
            let blocked =
                evaluations.iter().filter(|evaluation| evaluation.status == EvaluationStatus::Blocked).count();
            let active = deployments.iter().filter(|deployment| deployment.status.is_active()).count();
            let referring_allocations: u32 = record.pins.values().map(|pin| pin.allocation_count).sum();
            for (label, count, recorded) in [
                ("allocations", allocations.len(), record.allocation_count),
                ("referring allocations", allocations.len(), referring_allocations),
                ("live allocations", live, record.live_allocations),
                ("evaluations", evaluations.len(), record.evaluation_count),
                ("live evaluations", pending, record.live_evaluations),
                ("blocked evaluations", blocked, record.blocked_evaluations),
                ("deployments", deployments.len(), record.deployment_count),
                ("active deployments", active, record.active_deployments),
            ] {
                if count != recorded as usize {
                    problems.push(format!("job {key} has {count} {label}, but its record counts {recorded}"));
                }
            }
            if record.is_empty() {
                problems.push(format!("job {key} has an empty record"));
            }
            if record.job.is_some() && record.job.as_ref() != record.versions.first() {
                problems.push(format!("job {key} is not its newest version"));
            }
        }
        if self.dependents != self.jobs().flat_map(|job| dependency_edges(job)).collect::<OrdSet<(_, _)>>() {
            problems.push("the index of dependents differs from the jobs".to_owned());
        }
        if self.dispatch_tokens
            != self.jobs().filter_map(|job| dispatch_token_key(job)).collect::<OrdSet<DispatchTokenKey>>()
        {
            problems.push("the index of idempotency tokens differs from the jobs".to_owned());
        }
        let (indexed, evaluations) = (self.evaluations_by_job.len(), self.evaluations.len());
        if indexed != evaluations {
            problems.push(format!("{evaluations} evaluations, and {indexed} in the index by job"));
        }
    }

    /// The nodes whose usage exceeds their capacity. Empty unless a node has shrunk.
    pub fn overcommitted_nodes(&self) -> Vec<NodeId> {
        let exceeds_capacity = |usage: &NodeUsage, record: &crate::table::nodes::NodeRecord| {
            usage.cpu_shares > record.capacity.cpu_shares
                || usage.memory_mb > record.capacity.memory_mb
                || usage.disk_mb > record.capacity.disk_mb
                || record.capacity.max_allocations > 0 && u64::from(usage.allocations) > record.capacity.max_allocations
                || usage.has_collision()
        };
        self.nodes.iter().filter(|(_, record)| exceeds_capacity(&record.usage, record)).map(|(id, _)| *id).collect()
    }
}
