//! Reads a snapshot frame by frame, rebuilding indexes, counts and usage.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;
use std::thread::ScopedJoinHandle;

use nomadd_model::{
    AllocatedResources, Allocation, AllocationId, AllocationMetric, Deployment, Evaluation, EvaluationStatus, NodeId,
    Text,
};

use super::frame::{Kind, Reader, SnapshotError};
use super::value::{Batch, Value, decode};
use super::{End, Header, KIND, StoredJob, StoredNode, StoredServiceName};
use crate::apply::{is_live, pin};
use crate::command::CommandSet;
use crate::key::{JobKey, Pair};
use crate::state::State;
use crate::table::dense_insert_order;
use crate::table::host_volumes::sticky_key;
use crate::table::jobs::{JobRecord, Pin};
use crate::table::nodes::NodeRecord;
use crate::usage::{Capacity, Footprint, NodeUsage};
use crate::watch::Table;

/// The number of decoder threads is capped, because each retains its own allocator arena.
const MAX_THREADS: usize = 8;

/// Reads a complete state.
pub fn read(mut source: impl Read) -> Result<State, SnapshotError> {
    read_from(&mut source)
}

/// Not generic, so that the decoders of all types are compiled only once.
fn read_from(source: &mut dyn Read) -> Result<State, SnapshotError> {
    let mut reader = Reader::new(source);
    let mut builder = Builder::start(&mut reader)?;
    // This thread uses one core itself.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = (cores - 1).clamp(1, MAX_THREADS);
    std::thread::scope(|scope| {
        let mut in_flight = VecDeque::new();
        loop {
            let batch = Batch::read(&mut reader)?;
            if batch.is_last() {
                in_flight.into_iter().try_for_each(|thread| builder.take(join_thread(thread)?))?;
                // Decode on this thread, so that a small state needs no other.
                return builder.take(batch.values()?);
            }
            let batch = Arc::new(batch);
            let thread_batch = Arc::clone(&batch);
            let thread = std::thread::Builder::new().name("snapshot".to_owned());
            match thread.spawn_scoped(scope, move || thread_batch.values()) {
                Ok(thread) => in_flight.push_back(thread),
                // If no thread can be spawned, decode on this thread, in order.
                Err(_) => {
                    in_flight.drain(..).try_for_each(|thread| builder.take(join_thread(thread)?))?;
                    builder.take(batch.values()?)?;
                }
            }
            if in_flight.len() > threads
                && let Some(oldest) = in_flight.pop_front()
            {
                builder.take(join_thread(oldest)?)?;
            }
        }
    })?;
    reader.at_end()?;
    builder.finish().map_err(|reason| SnapshotError::Inconsistent { frame: reader.count(), reason })
}

fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

struct Builder {
    state: State,
    /// The job whose allocations follow.
    job: Option<(JobKey, JobRecord)>,
    /// The allocations of that job.
    job_allocations: Vec<Arc<Allocation>>,
    /// All allocations so far. They are inserted together in key order, because inserting them one by one would miss
    /// the CPU cache every time.
    all: Vec<(AllocationId, Arc<Allocation>)>,
    /// Each allocation's node, and its footprint if it still holds resources.
    on_nodes: Vec<(NodeId, AllocationId, Option<Arc<Footprint>>)>,
    resources: Vec<(Arc<AllocatedResources>, Arc<Footprint>)>,
    metrics: Vec<Arc<AllocationMetric>>,
}

impl Builder {
    fn start(reader: &mut Reader<'_>) -> Result<Self, SnapshotError> {
        let mut bytes = Vec::new();
        let kind = reader.next(&mut bytes)?;
        let frame = reader.count();
        if kind != Kind::Header {
            return Err(SnapshotError::Inconsistent { frame, reason: "the first frame is not a header" });
        }
        let header: Header = decode(frame, &bytes)?;
        if header.kind != KIND {
            return Err(SnapshotError::Inconsistent { frame, reason: "the header is not that of a nomadd state" });
        }
        let mut state = State::new();
        state.index = header.index;
        state.index_offset = header.index_offset;
        state.next_number = header.next_number;
        state.namespaces.clear();
        state.node_pools.clear();
        for table in Table::ALL {
            state.table_indexes[table as usize] = header.table_indexes.get(table.name()).copied().unwrap_or(0);
        }
        state.scheduler_configuration = Arc::new(header.scheduler_configuration);
        state.autopilot_configuration = header.autopilot.map(Arc::new);
        state.cluster = header.cluster.map(Arc::new);
        state.command_set = CommandSet::of(header.command_set);
        state.rehearsal = header.rehearsal;
        state.second_set_index = header.second_set_index;
        state.services.removed_index = header.service_removed_index;
        state.acl.bootstrap_index = header.acl_bootstrap_index;
        Ok(Self {
            state,
            job: None,
            job_allocations: Vec::new(),
            all: Vec::new(),
            on_nodes: Vec::new(),
            resources: Vec::new(),
            metrics: Vec::new(),
        })
    }

    fn take(&mut self, values: Vec<(u64, Value)>) -> Result<(), SnapshotError> {
        for (frame, value) in values {
            self.value(frame, value).map_err(|reason| SnapshotError::Inconsistent { frame, reason })?;
        }
        Ok(())
    }

    fn value(&mut self, frame: u64, value: Value) -> Result<(), &'static str> {
        if !matches!(value, Value::Resources(_) | Value::Metrics(_) | Value::Allocation(..)) {
            self.end_job();
        }
        match value {
            Value::Namespace(namespace) => {
                self.state.namespaces.insert(Text::from(&namespace.name), Arc::new(namespace));
            }
            Value::NodePool(pool) => {
                self.state.node_pools.insert(Text::from(&pool.name), Arc::new(pool));
            }
            Value::RootKey(key) => {
                self.state.root_keys.insert(key.meta.key_id, Arc::new(key));
            }
            Value::Node(StoredNode { node, secret, generation, reported }) => {
                let capacity = Arc::new(Capacity::of(&node));
                let id = node.id;
                let record = NodeRecord { node, capacity, usage: NodeUsage::default(), secret, generation };
                self.state.nodes.insert(id, Arc::new(record));
                if reported > 0 {
                    self.state.update_sequences.insert(id, reported);
                }
            }
            Value::Job(job) => self.start_job(job),
            Value::Resources(resources) => {
                let footprint = Arc::new(Footprint::of(&resources));
                self.resources.push((Arc::new(resources), footprint));
            }
            Value::Metrics(metrics) => self.metrics.push(Arc::new(metrics)),
            Value::Allocation(allocation, resources, metrics, released) => {
                self.allocation(allocation, resources, metrics, released)?;
            }
            Value::Evaluation(evaluation) => self.evaluation(evaluation)?,
            Value::Deployment(deployment) => self.deployment(deployment)?,
            Value::Service(instance) => drop(self.state.services.insert(instance)),
            Value::ServiceName(StoredServiceName { key, index }) => {
                *self.state.services.names.get_mut(&key).ok_or("a service has no instances")? = index;
            }
            Value::Variable(variable) => {
                let key = JobKey::new(&variable.meta.namespace, &variable.meta.path);
                if variable.meta.lock.is_some() {
                    self.state.locked_variables.insert(key.clone());
                }
                self.state.variables.insert(key, Arc::new(variable));
            }
            Value::CsiVolume(volume) => self.state.insert_csi_volume(*volume),
            Value::HostVolume(volume) => self.state.insert_host_volume(*volume),
            Value::StickyClaim(claim) => drop(self.state.sticky_claims.insert(sticky_key(&claim), Arc::new(claim))),
            Value::AclPolicy(policy) => drop(self.state.acl.policies.insert(policy.name.clone(), Arc::new(policy))),
            Value::AclRole(role) => drop(self.state.acl.roles.insert(role.id, Arc::new(role))),
            Value::AclToken(token) => self.state.acl.insert_token(token),
            Value::AclAuthMethod(method) => {
                drop(self.state.acl.auth_methods.insert(method.name.clone(), method.into()))
            }
            Value::AclBindingRule(rule) => drop(self.state.acl.binding_rules.insert(rule.id, Arc::new(rule))),
            Value::OneTimeToken(token) => self.state.acl.insert_one_time_token(token),
            Value::Kv(entry) => drop(self.state.kv.insert(entry.key.clone(), Arc::new(entry))),
            Value::End(End { frames }) if frames + 1 != frame => {
                return Err("the frame count does not match the trailer");
            }
            Value::End(_) => {}
        }
        Ok(())
    }

    fn start_job(&mut self, stored: StoredJob) {
        let StoredJob {
            key,
            number,
            purged,
            versions,
            pinned,
            summary,
            submissions,
            scaling,
            has_history,
            last_plan_index,
            tracked_versions,
            last_launch,
            failed_groups,
        } = stored;
        let mut record = JobRecord {
            number,
            job: versions.first().filter(|_| !purged).cloned(),
            versions,
            summary,
            submissions,
            scaling,
            has_history,
            last_plan_index,
            tracked_versions,
            last_launch,
            failed_groups,
            ..JobRecord::default()
        };
        for job in pinned {
            record.pins.insert((job.create_index, job.version), Pin { allocations: 0, job: Some(job) });
        }
        if let Some(job) = &record.job
            && !job.parent_id.is_empty()
        {
            let parent = JobKey { namespace: key.namespace.clone(), id: job.parent_id.clone() };
            self.state.children.insert((parent, key.clone()));
        }
        record.job.iter().for_each(|job| self.state.index_job(job));
        self.job = Some((key, record));
    }

    fn end_job(&mut self) {
        if let Some((key, record)) = self.job.take() {
            self.index_job(record.number);
            self.state.jobs.insert(key, Arc::new(record));
        }
        self.resources.clear();
        self.metrics.clear();
    }

    fn allocation(
        &mut self,
        mut stored: Arc<Allocation>,
        resources: u64,
        metrics: u64,
        released: bool,
    ) -> Result<(), &'static str> {
        // This is the only reference, so nothing is copied.
        let allocation = Arc::make_mut(&mut stored);
        let Some((key, record)) = &mut self.job else { return Err("allocation record before any job record") };
        if allocation.namespace != key.namespace || allocation.job_id != key.id {
            return Err("allocation record after another job's record");
        }
        let to_index = |number: u64| usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
        let (resources, footprint) = to_index(resources)
            .and_then(|to_index| self.resources.get(to_index))
            .ok_or("the resources of an allocation are missing")?
            .clone();
        allocation.allocated_resources = resources;
        if let Some(to_index) = to_index(metrics) {
            allocation.metrics =
                Some(self.metrics.get(to_index).ok_or("the metrics of an allocation are missing")?.clone());
        }
        allocation.namespace = key.namespace.clone();
        allocation.job_id = key.id.clone();
        if let Some(group) = record
            .version_of(allocation.job_create_index, allocation.job_version)
            .and_then(|job| job.group(&allocation.task_group))
        {
            allocation.task_group = group.name.clone();
        }
        let tasks = allocation.allocated_resources.clone();
        allocation.task_states.replace_keys(|name| {
            tasks.tasks.get_key_value(name).map_or_else(|| name.clone(), |(shared, _)| shared.clone())
        });
        record.allocations += 1;
        record.live_allocations += u32::from(is_live(allocation));
        pin(record, allocation.job_create_index, allocation.job_version);

        let (id, node) = (allocation.id, allocation.node_id);
        if released {
            self.state.released.insert(id);
        }
        if let Some(record) = self.state.nodes.get(&node)
            && record.node.name == allocation.node_name
        {
            allocation.node_name = record.node.name.clone();
        }
        self.on_nodes.push((node, id, self.state.holds_resources(allocation).then_some(footprint)));
        self.job_allocations.push(Arc::clone(&stored));
        self.all.push((id, stored));
        Ok(())
    }

    /// Builds the indexes in which a job's allocations are adjacent.
    fn index_job(&mut self, number: u64) {
        let (state, all) = (&mut self.state, &mut self.job_allocations);
        all.sort_unstable_by_key(|allocation| allocation.id);
        state.allocations_by_job.extend(dense_insert_order(all).map(|allocation| (number, allocation.id)));
        all.sort_unstable_by_key(|allocation| (allocation.eval_id, allocation.id));
        state
            .allocations_by_evaluation
            .extend(dense_insert_order(all).map(|allocation| (allocation.eval_id, allocation.id)));
        all.retain(|allocation| allocation.deployment_id.is_some());
        all.sort_unstable_by_key(|allocation| (allocation.deployment_id, allocation.id));
        state
            .allocations_by_deployment
            .extend(dense_insert_order(all).map(|allocation| (allocation.deployment_id, allocation.id)));
        all.clear();
    }

    /// Builds the allocation table, the index by node and the nodes' usage.
    fn index_all(&mut self) -> Result<(), &'static str> {
        let (mut all, mut on_nodes) = (std::mem::take(&mut self.all), std::mem::take(&mut self.on_nodes));
        all.sort_unstable_by_key(|(id, _)| *id);
        if all.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err("duplicate allocation");
        }
        self.state.allocations.extend(dense_insert_order(&all).cloned());
        drop(all);
        on_nodes.sort_unstable_by_key(|(node, id, _)| (*node, *id));
        for on_node in on_nodes.chunk_by(|one, next| one.0 == next.0) {
            let Some((node, ..)) = on_node.first() else { continue };
            self.state.put_on_node(*node, dense_insert_order(on_node).map(|(_, id, _)| *id));
            let Some(record) = self.state.nodes.get_mut(node) else { continue };
            let usage = &mut Arc::make_mut(record).usage;
            on_node
                .iter()
                .filter_map(|(_, _, footprint)| footprint.as_ref())
                .for_each(|footprint| usage.add(footprint));
        }
        Ok(())
    }

    fn evaluation(&mut self, evaluation: Evaluation) -> Result<(), &'static str> {
        let record = self.record(&evaluation.namespace, &evaluation.job_id)?;
        record.evaluations += 1;
        record.live_evaluations += u32::from(!evaluation.status.is_terminal());
        record.blocked_evaluations += u32::from(evaluation.status == EvaluationStatus::Blocked);
        let number = record.number;
        self.state.evaluations_by_job.insert((number, evaluation.id));
        if self.state.evaluations.insert(evaluation.id, Arc::new(evaluation)).is_some() {
            return Err("duplicate evaluation");
        }
        Ok(())
    }

    fn deployment(&mut self, deployment: Deployment) -> Result<(), &'static str> {
        let record = self.record(&deployment.namespace, &deployment.job_id)?;
        record.deployments += 1;
        record.active_deployments += u32::from(deployment.status.is_active());
        let number = record.number;
        self.state.deployments_by_job.insert((number, deployment.create_index, deployment.id));
        if self.state.deployments.insert(deployment.id, Arc::new(deployment)).is_some() {
            return Err("duplicate deployment");
        }
        Ok(())
    }

    fn record(&mut self, namespace: &str, id: &str) -> Result<&mut JobRecord, &'static str> {
        let record = self.state.jobs.get_mut(&Pair(namespace, id)).ok_or("a referenced job is missing")?;
        Ok(Arc::make_mut(record))
    }

    fn finish(mut self) -> Result<State, &'static str> {
        self.index_all()?;
        if self.state.jobs.values().any(|record| record.number >= self.state.next_number) {
            return Err("a job has an unassigned record ID");
        }
        Ok(self.state)
    }
}
