//! Reads a snapshot frame by frame, rebuilding indexes, counts and usage.
//!
//! A pin keeps a job version stored while allocations refer to it. A released allocation holds no resources although it
//! is not terminal. A node's generation is the Raft index of its last change that affects whether an allocation fits. A
//! command set is a numbered group of Raft commands, and `rehearsal_note` is a string that only upgrade tests write.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;
use std::thread::ScopedJoinHandle;

use nomadd_model::{
    AllocatedResources, Allocation, AllocationId, AllocationMetric, Deployment, Evaluation, EvaluationStatus, NodeId,
    SharedStr,
};

use super::frame::{FrameKind, FrameReader, SnapshotError};
use super::value::{FrameBatch, FrameValue, decode};
use super::{HEADER_MARKER, Header, StoredJob, StoredNode, StoredServiceName, Trailer};
use crate::apply::{is_live, pin_job_version};
use crate::command::CommandSet;
use crate::key::{NamespacedKey, NamespacedKeyRef};
use crate::state::State;
use crate::table::btree_packing_order;
use crate::table::host_volumes::sticky_claim_key;
use crate::table::jobs::{JobRecord, VersionPin};
use crate::table::nodes::NodeRecord;
use crate::usage::{Capacity, ComparableResources, NodeUsage};
use crate::watch::Table;

/// The number of decoder threads is capped, because each retains its own allocator arena.
const MAX_THREADS: usize = 8;

/// Reads a complete state.
pub fn read(mut source: impl Read) -> Result<State, SnapshotError> {
    read_from(&mut source)
}

/// Not generic, so that the decoders of all types are compiled only once.
fn read_from(source: &mut dyn Read) -> Result<State, SnapshotError> {
    let mut reader = FrameReader::new(source);
    let mut builder = StateBuilder::from_header(&mut reader)?;
    // This thread uses one core itself.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = (cores - 1).clamp(1, MAX_THREADS);
    std::thread::scope(|scope| {
        let mut in_flight = VecDeque::new();
        loop {
            let batch = FrameBatch::read(&mut reader)?;
            if batch.is_last() {
                in_flight.into_iter().try_for_each(|thread| builder.add_values(join_thread(thread)?))?;
                // Decode on this thread, so that a small state needs no other.
                return builder.add_values(batch.decode_values()?);
            }
            let batch = Arc::new(batch);
            let thread_batch = Arc::clone(&batch);
            let thread = std::thread::Builder::new().name("snapshot".to_owned());
            match thread.spawn_scoped(scope, move || thread_batch.decode_values()) {
                Ok(thread) => in_flight.push_back(thread),
                // If no thread can be spawned, decode on this thread, in order.
                Err(_) => {
                    in_flight.drain(..).try_for_each(|thread| builder.add_values(join_thread(thread)?))?;
                    builder.add_values(batch.decode_values()?)?;
                }
            }
            if in_flight.len() > threads
                && let Some(oldest) = in_flight.pop_front()
            {
                builder.add_values(join_thread(oldest)?)?;
            }
        }
    })?;
    reader.expect_eof()?;
    builder.finish().map_err(|reason| SnapshotError::Inconsistent { frame: reader.count(), reason })
}

fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

struct StateBuilder {
    state: State,
    /// The job whose allocations follow.
    job: Option<(NamespacedKey, JobRecord)>,
    /// The allocations of that job.
    job_allocations: Vec<Arc<Allocation>>,
    /// All allocations so far. They are inserted together in key order, because inserting them one by one would miss
    /// the CPU cache every time.
    all_allocations: Vec<(AllocationId, Arc<Allocation>)>,
    /// Each allocation's node, and its footprint (what it adds to the node's usage) if it still holds resources.
    node_allocations: Vec<(NodeId, AllocationId, Option<Arc<ComparableResources>>)>,
    resources: Vec<(Arc<AllocatedResources>, Arc<ComparableResources>)>,
    metrics: Vec<Arc<AllocationMetric>>,
}

impl StateBuilder {
    fn from_header(reader: &mut FrameReader<'_>) -> Result<Self, SnapshotError> {
        let mut bytes = Vec::new();
        let kind = reader.read_value(&mut bytes)?;
        let frame = reader.count();
        if kind != FrameKind::Header {
            return Err(SnapshotError::Inconsistent { frame, reason: "the first frame is not a header" });
        }
        let header: Header = decode(frame, &bytes)?;
        if header.marker != HEADER_MARKER {
            return Err(SnapshotError::Inconsistent { frame, reason: "the header is not that of a nomadd state" });
        }
        let mut state = State::new();
        state.index = header.index;
        state.index_offset = header.index_offset;
        state.next_record_id = header.next_record_id;
        state.namespaces.clear();
        state.node_pools.clear();
        for table in Table::ALL {
            state.table_indexes[table as usize] = header.table_indexes.get(table.name()).copied().unwrap_or(0);
        }
        state.scheduler_configuration = Arc::new(header.scheduler_configuration);
        state.autopilot_configuration = header.autopilot.map(Arc::new);
        state.cluster_identity = header.cluster.map(Arc::new);
        state.command_set = CommandSet::from_number(header.command_set);
        state.rehearsal_note = header.rehearsal_note;
        state.command_set_2_index = header.command_set_2_index;
        state.services.removed_index = header.service_removed_index;
        state.acl.bootstrap_index = header.acl_bootstrap_index;
        Ok(Self {
            state,
            job: None,
            job_allocations: Vec::new(),
            all_allocations: Vec::new(),
            node_allocations: Vec::new(),
            resources: Vec::new(),
            metrics: Vec::new(),
        })
    }

    fn add_values(&mut self, values: Vec<(u64, FrameValue)>) -> Result<(), SnapshotError> {
        for (frame, value) in values {
            self.add_value(frame, value).map_err(|reason| SnapshotError::Inconsistent { frame, reason })?;
        }
        Ok(())
    }

    fn add_value(&mut self, frame: u64, value: FrameValue) -> Result<(), &'static str> {
        if !matches!(value, FrameValue::Resources(_) | FrameValue::Metrics(_) | FrameValue::Allocation(..)) {
            self.end_job();
        }
        match value {
            FrameValue::Namespace(namespace) => {
                self.state.namespaces.insert(SharedStr::from(&namespace.name), Arc::new(namespace));
            }
            FrameValue::NodePool(pool) => {
                self.state.node_pools.insert(SharedStr::from(&pool.name), Arc::new(pool));
            }
            FrameValue::RootKey(key) => {
                self.state.root_keys.insert(key.meta.key_id, Arc::new(key));
            }
            FrameValue::Node(StoredNode { node, secret, generation, last_alloc_update_sequence }) => {
                let capacity = Arc::new(Capacity::from_node(&node));
                let id = node.id;
                let record = NodeRecord { node, capacity, usage: NodeUsage::default(), secret, generation };
                self.state.nodes.insert(id, Arc::new(record));
                if last_alloc_update_sequence > 0 {
                    self.state.allocation_update_sequences.insert(id, last_alloc_update_sequence);
                }
            }
            FrameValue::Job(job) => self.start_job(job),
            FrameValue::Resources(resources) => {
                let footprint = Arc::new(ComparableResources::from_resources(&resources));
                self.resources.push((Arc::new(resources), footprint));
            }
            FrameValue::Metrics(metrics) => self.metrics.push(Arc::new(metrics)),
            FrameValue::Allocation(allocation, resources, metrics, released) => {
                self.add_allocation(allocation, resources, metrics, released)?;
            }
            FrameValue::Evaluation(evaluation) => self.add_evaluation(evaluation)?,
            FrameValue::Deployment(deployment) => self.add_deployment(deployment)?,
            FrameValue::Service(instance) => drop(self.state.services.insert(instance)),
            FrameValue::ServiceName(StoredServiceName { key, index }) => {
                *self.state.services.names.get_mut(&key).ok_or("a service has no instances")? = index;
            }
            FrameValue::Variable(variable) => {
                let key = NamespacedKey::new(&variable.meta.namespace, &variable.meta.path);
                if variable.meta.lock.is_some() {
                    self.state.locked_variables.insert(key.clone());
                }
                self.state.variables.insert(key, Arc::new(variable));
            }
            FrameValue::CsiVolume(volume) => self.state.insert_csi_volume(*volume),
            FrameValue::HostVolume(volume) => self.state.insert_host_volume(*volume),
            FrameValue::StickyClaim(claim) => {
                drop(self.state.sticky_claims.insert(sticky_claim_key(&claim), Arc::new(claim)))
            }
            FrameValue::AclPolicy(policy) => {
                drop(self.state.acl.policies.insert(policy.name.clone(), Arc::new(policy)))
            }
            FrameValue::AclRole(role) => drop(self.state.acl.roles.insert(role.id, Arc::new(role))),
            FrameValue::AclToken(token) => self.state.acl.insert_token(token),
            FrameValue::AclAuthMethod(method) => {
                drop(self.state.acl.auth_methods.insert(method.name.clone(), method.into()))
            }
            FrameValue::AclBindingRule(rule) => drop(self.state.acl.binding_rules.insert(rule.id, Arc::new(rule))),
            FrameValue::OneTimeToken(token) => self.state.acl.insert_one_time_token(token),
            FrameValue::Kv(entry) => drop(self.state.kv.insert(entry.key.clone(), Arc::new(entry))),
            FrameValue::End(Trailer { frames }) if frames + 1 != frame => {
                return Err("the frame count does not match the trailer");
            }
            FrameValue::End(_) => {}
        }
        Ok(())
    }

    fn start_job(&mut self, stored: StoredJob) {
        let StoredJob {
            key,
            record_id,
            purged,
            versions,
            pinned,
            summary,
            submissions,
            scaling: scaling_events,
            was_ever_scheduled,
            last_plan_index,
            tracked_versions,
            last_launch,
            dependency_failed_groups,
        } = stored;
        let mut record = JobRecord {
            record_id,
            job: versions.first().filter(|_| !purged).cloned(),
            versions,
            summary,
            submissions,
            scaling_events,
            was_ever_scheduled,
            last_plan_index,
            tracked_versions,
            last_launch,
            dependency_failed_groups,
            ..JobRecord::default()
        };
        for job in pinned {
            record.pins.insert((job.create_index, job.version), VersionPin { allocation_count: 0, job: Some(job) });
        }
        if let Some(job) = &record.job
            && !job.parent_id.is_empty()
        {
            let parent = NamespacedKey { namespace: key.namespace.clone(), id: job.parent_id.clone() };
            self.state.child_jobs.insert((parent, key.clone()));
        }
        record.job.iter().for_each(|job| self.state.index_job(job));
        self.job = Some((key, record));
    }

    fn end_job(&mut self) {
        if let Some((key, record)) = self.job.take() {
            self.index_job_allocations(record.record_id);
            self.state.jobs.insert(key, Arc::new(record));
        }
        self.resources.clear();
        self.metrics.clear();
    }

    fn add_allocation(
        &mut self,
        mut stored: Arc<Allocation>,
        resources_position: u64,
        metrics_position: u64,
        released: bool,
    ) -> Result<(), &'static str> {
        // This is the only reference, so nothing is copied.
        let allocation = Arc::make_mut(&mut stored);
        let Some((key, record)) = &mut self.job else { return Err("allocation record before any job record") };
        if allocation.namespace != key.namespace || allocation.job_id != key.id {
            return Err("allocation record after another job's record");
        }
        let to_index = |position: u64| usize::try_from(position).ok().and_then(|position| position.checked_sub(1));
        let (resources, footprint) = to_index(resources_position)
            .and_then(|index| self.resources.get(index))
            .ok_or("the resources of an allocation are missing")?
            .clone();
        allocation.allocated_resources = resources;
        if let Some(index) = to_index(metrics_position) {
            allocation.metrics =
                Some(self.metrics.get(index).ok_or("the metrics of an allocation are missing")?.clone());
        }
        allocation.namespace = key.namespace.clone();
        allocation.job_id = key.id.clone();
        if let Some(group) = record
            .find_version(allocation.job_create_index, allocation.job_version)
            .and_then(|job| job.group(&allocation.task_group))
        {
            allocation.task_group = group.name.clone();
        }
        let allocated_resources = allocation.allocated_resources.clone();
        allocation.task_states.replace_keys(|name| {
            allocated_resources.tasks.get_key_value(name).map_or_else(|| name.clone(), |(shared, _)| shared.clone())
        });
        record.allocation_count += 1;
        record.live_allocations += u32::from(is_live(allocation));
        pin_job_version(record, allocation.job_create_index, allocation.job_version);

        let (id, node) = (allocation.id, allocation.node_id);
        if released {
            self.state.released_allocations.insert(id);
        }
        if let Some(record) = self.state.nodes.get(&node)
            && record.node.name == allocation.node_name
        {
            allocation.node_name = record.node.name.clone();
        }
        self.node_allocations.push((node, id, self.state.holds_resources(allocation).then_some(footprint)));
        self.job_allocations.push(Arc::clone(&stored));
        self.all_allocations.push((id, stored));
        Ok(())
    }

    /// Builds the indexes in which a job's allocations are adjacent.
    fn index_job_allocations(&mut self, record_id: u64) {
        let (state, allocations) = (&mut self.state, &mut self.job_allocations);
        allocations.sort_unstable_by_key(|allocation| allocation.id);
        state.allocations_by_job.extend(btree_packing_order(allocations).map(|allocation| (record_id, allocation.id)));
        allocations.sort_unstable_by_key(|allocation| (allocation.eval_id, allocation.id));
        state
            .allocations_by_evaluation
            .extend(btree_packing_order(allocations).map(|allocation| (allocation.eval_id, allocation.id)));
        allocations.retain(|allocation| allocation.deployment_id.is_some());
        allocations.sort_unstable_by_key(|allocation| (allocation.deployment_id, allocation.id));
        state
            .allocations_by_deployment
            .extend(btree_packing_order(allocations).map(|allocation| (allocation.deployment_id, allocation.id)));
        allocations.clear();
    }

    /// Builds the allocation table, the index by node and the nodes' usage.
    fn index_all_allocations(&mut self) -> Result<(), &'static str> {
        let (mut allocations, mut node_allocations) =
            (std::mem::take(&mut self.all_allocations), std::mem::take(&mut self.node_allocations));
        allocations.sort_unstable_by_key(|(id, _)| *id);
        if allocations.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("duplicate allocation");
        }
        self.state.allocations.extend(btree_packing_order(&allocations).cloned());
        drop(allocations);
        node_allocations.sort_unstable_by_key(|(node, id, _)| (*node, *id));
        for on_node in node_allocations.chunk_by(|left, right| left.0 == right.0) {
            let Some((node, ..)) = on_node.first() else { continue };
            self.state.add_to_node_index(*node, btree_packing_order(on_node).map(|(_, id, _)| *id));
            let Some(record) = self.state.nodes.get_mut(node) else { continue };
            let usage = &mut Arc::make_mut(record).usage;
            on_node
                .iter()
                .filter_map(|(_, _, footprint)| footprint.as_ref())
                .for_each(|footprint| usage.add(footprint));
        }
        Ok(())
    }

    fn add_evaluation(&mut self, evaluation: Evaluation) -> Result<(), &'static str> {
        let record = self.record_mut(&evaluation.namespace, &evaluation.job_id)?;
        record.evaluation_count += 1;
        record.live_evaluations += u32::from(!evaluation.status.is_terminal());
        record.blocked_evaluations += u32::from(evaluation.status == EvaluationStatus::Blocked);
        let record_id = record.record_id;
        self.state.evaluations_by_job.insert((record_id, evaluation.id));
        if self.state.evaluations.insert(evaluation.id, Arc::new(evaluation)).is_some() {
            return Err("duplicate evaluation");
        }
        Ok(())
    }

    fn add_deployment(&mut self, deployment: Deployment) -> Result<(), &'static str> {
        let record = self.record_mut(&deployment.namespace, &deployment.job_id)?;
        record.deployment_count += 1;
        record.active_deployments += u32::from(deployment.status.is_active());
        let record_id = record.record_id;
        self.state.deployments_by_job.insert((record_id, deployment.create_index, deployment.id));
        if self.state.deployments.insert(deployment.id, Arc::new(deployment)).is_some() {
            return Err("duplicate deployment");
        }
        Ok(())
    }

    fn record_mut(&mut self, namespace: &str, id: &str) -> Result<&mut JobRecord, &'static str> {
        let record = self.state.jobs.get_mut(&NamespacedKeyRef(namespace, id)).ok_or("a referenced job is missing")?;
        Ok(Arc::make_mut(record))
    }

    fn finish(mut self) -> Result<State, &'static str> {
        self.index_all_allocations()?;
        if self.state.jobs.values().any(|record| record.record_id >= self.state.next_record_id) {
            return Err("a job has an unassigned record ID");
        }
        Ok(self.state)
    }
}
