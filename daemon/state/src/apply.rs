//! The only writer of the state: applies one committed command, and returns its response and what changed.
//!
//! `apply` is total and deterministic. For any commands in any order it never panics or fails half-way, and every
//! server reaches the same state. A command that cannot be applied changes nothing and returns `Refused`.
//!
//! An event's subject is the object that it is about. A command set is a numbered group of Raft commands.

mod acl;
mod allocations;
mod children;
mod client_updates;
mod csi;
mod dependencies;
mod deployments;
mod evaluations;
mod host_volumes;
mod jobs;
mod kv;
mod nodes;
mod placements;
mod plans;
mod records;
mod scale;
mod services;
mod settings;
mod status;
mod stops;
mod summaries;
mod variables;
mod versions;

pub(crate) use allocations::is_live;
pub use status::job_is_finished;
pub(crate) use versions::pin_job_version;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Allocation, AllocationId, DeploymentId, NodeId, Time};

use crate::command::Command;
use crate::event::{Event, EventKind, EventPayload, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{ApplyResult, Response};
use crate::state::State;
use crate::watch::{Table, WatchKey};

/// The maximum nesting of batches. Deeper ones, which no server writes, are skipped.
const MAX_BATCH_DEPTH: usize = 4;

impl State {
    /// Applies the command at a log index. `now` is the leader's time when it was proposed.
    pub fn apply(&mut self, index: u64, now: Time, command: Command) -> ApplyResult {
        let mut applier = Applier::new(self, index, now);
        let response = applier.apply_command(command, 0);
        applier.finish(response)
    }
}

/// The parts of a job that a command changed. Watchers are notified and the status is recomputed once, at the end.
#[derive(Clone, Copy, Default)]
pub(crate) struct JobChanges {
    pub(crate) job: bool,
    pub(crate) allocations: bool,
    pub(crate) evaluations: bool,
    pub(crate) deployments: bool,
    pub(crate) summary: bool,
}

/// The context for applying one command.
pub(crate) struct Applier<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) index: u64,
    pub(crate) now: Time,
    pub(crate) touched_jobs: BTreeMap<NamespacedKey, JobChanges>,
    changed_tables: [bool; Table::ALL.len()],
    changed_keys: Vec<WatchKey>,
    events: Vec<Event>,
    node_updates: Vec<(NodeId, AllocationId)>,
    /// The kind of all events of this command, unless it depends on their subjects.
    event_kind: Option<EventKind>,
    /// The allocation that was written last, which saves a table lookup for its event.
    last_written: Option<Arc<Allocation>>,
    /// Deployments that already have an event, so that many allocation updates produce only one.
    deployments_with_event: BTreeSet<DeploymentId>,
}

/// The event kind that Nomad uses for all events of a command.
const fn event_kind_for(command: &Command) -> Option<EventKind> {
    match command {
        Command::JobRegister(_) | Command::JobScale(_) | Command::PeriodicLaunch(_) | Command::JobDispatch(_) => {
            Some(EventKind::JobRegistered)
        }
        Command::JobDeregister(_) => Some(EventKind::JobDeregistered),
        Command::PlanResults(_) => Some(EventKind::PlanResult),
        Command::AllocationClientUpdate(_) => Some(EventKind::AllocationUpdated),
        Command::AllocationDesiredTransition(_) => Some(EventKind::AllocationUpdateDesiredStatus),
        Command::DeploymentStatus(_) => Some(EventKind::DeploymentStatusUpdate),
        Command::DeploymentPromote(_) => Some(EventKind::DeploymentPromotion),
        Command::DeploymentAllocHealth(_) => Some(EventKind::DeploymentAllocHealth),
        _ => None,
    }
}

impl<'a> Applier<'a> {
    pub(crate) fn new(state: &'a mut State, index: u64, now: Time) -> Self {
        Self {
            state,
            index,
            now,
            touched_jobs: BTreeMap::new(),
            changed_tables: [false; Table::ALL.len()],
            changed_keys: Vec::new(),
            events: Vec::new(),
            node_updates: Vec::new(),
            event_kind: None,
            last_written: None,
            deployments_with_event: BTreeSet::new(),
        }
    }

    fn apply_command(&mut self, command: Command, depth: usize) -> Response {
        self.event_kind = event_kind_for(&command);
        match command {
            Command::Noop => self.ok_response(),
            Command::Batch(commands) if depth < MAX_BATCH_DEPTH => Response::Batch(
                commands
                    .into_iter()
                    .map(|command| {
                        let response = self.apply_command(command, depth + 1);
                        // The next command must see the job statuses that result from this one.
                        self.update_touched_jobs();
                        response
                    })
                    .collect(),
            ),
            Command::Batch(_) => Response::Batch(Vec::new()),
            Command::JobRegister(command) => self.job_register(command),
            Command::JobDeregister(command) => self.job_deregister(command),
            Command::JobDelete(command) => self.job_delete(command),
            Command::JobStability(command) => self.job_stability(&command),
            Command::JobVersionTag(command) => self.job_version_tag(command),
            Command::JobScale(command) => self.job_scale(command),
            Command::JobSummariesReconcile => self.summaries_reconcile(),
            Command::NodeRegister(command) => self.node_register(command),
            Command::NodeDeregister(command) => self.node_deregister(command),
            Command::NodeStatus(command) => self.node_status(command),
            Command::NodeEligibility(command) => self.node_eligibility(command),
            Command::NodeDrain(command) => self.node_drain(command),
            Command::NodeEvents(command) => self.node_events(command),
            Command::EvaluationUpsert(command) => {
                self.upsert_evaluations(command.evaluations);
                self.ok_response()
            }
            Command::EvaluationDelete(command) => self.evaluation_delete(&command),
            Command::AllocationClientUpdate(command) => self.apply_client_updates(command),
            Command::AllocationDesiredTransition(command) => self.apply_desired_transitions(command),
            Command::PlanResults(command) => self.plan_results(command),
            Command::DeploymentStatus(command) => self.deployment_status(command),
            Command::DeploymentPromote(command) => self.deployment_promote(command),
            Command::DeploymentAllocHealth(command) => self.deployment_alloc_health(command),
            Command::DeploymentDelete(command) => self.deployment_delete(&command),
            Command::AutopilotConfigurationSet(command) => self.autopilot_configuration_set(command),
            Command::SchedulerConfigurationSet(command) => self.scheduler_configuration_set(command),
            Command::NamespaceUpsert(command) => self.namespace_upsert(command),
            Command::NamespaceDelete(command) => self.namespace_delete(&command),
            Command::NodePoolUpsert(command) => self.node_pool_upsert(command),
            Command::NodePoolDelete(command) => self.node_pool_delete(&command),
            Command::RootKeyUpsert(command) => self.root_key_upsert(command),
            Command::RootKeyDelete(command) => self.root_key_delete(&command),
            Command::ClusterId(command) => self.cluster_id_set(command),
            Command::CommandSetRaise(command) => self.command_set_raise(&command),
            Command::Rehearsal(command) => self.store_upgrade_test_note(command),
            Command::ServiceDelete(command) => self.service_delete(&command),
            Command::VariableSet(command) => self.variable_set(command).unwrap_or_else(Response::Refused),
            Command::VariableDelete(command) => self.variable_delete(command).unwrap_or_else(Response::Refused),
            Command::VariableLockAcquire(command) => {
                self.variable_lock_acquire(command).unwrap_or_else(Response::Refused)
            }
            Command::VariableLockRelease(command) => {
                self.variable_lock_release(command).unwrap_or_else(Response::Refused)
            }
            Command::Reseal(command) => self.reencrypt(command).unwrap_or_else(Response::Refused),
            Command::CsiVolumeUpsert(command) => self.csi_volume_upsert(command).unwrap_or_else(Response::Refused),
            Command::CsiVolumeDeleting(command) => self.csi_volume_deleting(&command).unwrap_or_else(Response::Refused),
            Command::CsiVolumeDeregister(command) => {
                self.csi_volume_deregister(&command).unwrap_or_else(Response::Refused)
            }
            Command::CsiClaimTake(command) => self.csi_claim_take(&command).unwrap_or_else(Response::Refused),
            Command::CsiClaimRelease(command) => self.csi_claim_release(command).unwrap_or_else(Response::Refused),
            Command::HostVolumeUpsert(command) => self.host_volume_upsert(command).unwrap_or_else(Response::Refused),
            Command::HostVolumeDeleting(command) => {
                self.host_volume_deleting(&command).unwrap_or_else(Response::Refused)
            }
            Command::HostVolumeDelete(command) => self.host_volume_delete(&command).unwrap_or_else(Response::Refused),
            Command::StickyClaimDelete(command) => self.sticky_claim_delete(&command).unwrap_or_else(Response::Refused),
            Command::PeriodicLaunch(command) => self.periodic_launch(command).unwrap_or_else(Response::Refused),
            Command::JobDispatch(command) => self.job_dispatch(command).unwrap_or_else(Response::Refused),
            Command::AclUpsert(command) => self.acl_upsert(command),
            Command::AclDelete(command) => self.acl_delete(command),
            Command::AclBootstrap(command) => self.acl_bootstrap(command),
            Command::KvSet(command) => self.kv_set(command).unwrap_or_else(Response::Refused),
            Command::KvDelete(command) => self.kv_delete(command).unwrap_or_else(Response::Refused),
        }
    }

    fn finish(mut self, response: Response) -> ApplyResult {
        self.update_touched_jobs();
        self.state.index = self.state.index.max(self.index);
        for table in Table::ALL {
            if self.changed_tables[table as usize] {
                self.state.table_indexes[table as usize] = self.index;
                self.changed_keys.push(WatchKey::Table(table));
            }
        }
        let state = &*self.state;
        self.events
            .iter_mut()
            .for_each(|event| event.payload = event.payload.take().or_else(|| event_payload(state, event)));
        self.node_updates.sort_unstable();
        self.node_updates.dedup();
        ApplyResult { response, changes: self.changed_keys, events: self.events, node_notifications: self.node_updates }
    }

    /// Recomputes the statuses of touched jobs, unblocks the jobs that depend on them, and drops each job record
    /// (everything stored under one job ID) that has become empty.
    fn update_touched_jobs(&mut self) {
        while let Some((key, touched)) = self.touched_jobs.pop_first() {
            let status_changed = self.update_status(&key);
            if status_changed && !touched.job {
                // A new version already has an event, which will show the job's final status.
                let kind = self.event_kind.unwrap_or(EventKind::EvaluationUpdated);
                self.emit_event(kind, EventSubject::Job(key.clone()));
            }
            if status_changed || touched.job {
                self.mark_table_changed(Table::Jobs);
                self.mark_key_changed(WatchKey::Job(key.clone()));
            }
            if touched.summary {
                self.mark_table_changed(Table::JobSummaries);
                self.mark_key_changed(WatchKey::JobSummary(key.clone()));
            }
            if touched.allocations {
                self.mark_table_changed(Table::Allocations);
                self.mark_key_changed(WatchKey::JobAllocations(key.clone()));
            }
            if touched.evaluations {
                self.mark_table_changed(Table::Evaluations);
                self.mark_key_changed(WatchKey::JobEvaluations(key.clone()));
            }
            if touched.deployments {
                self.mark_table_changed(Table::Deployments);
                self.mark_key_changed(WatchKey::JobDeployments(key.clone()));
            }
            self.wake_dependents(&key, touched);
            if self.state.jobs.get(&key).is_some_and(|record| record.is_empty()) {
                self.state.jobs.remove(&key);
            }
        }
    }

    /// Reserves capacity for the changes and events of this many allocations.
    pub(crate) fn reserve(&mut self, allocations: usize) {
        self.events.reserve(allocations);
        self.node_updates.reserve(allocations);
        self.changed_keys.reserve(2 * allocations);
    }
    pub(crate) fn ok_response(&self) -> Response {
        Response::Ok { index: self.index }
    }
    pub(crate) fn mark_table_changed(&mut self, table: Table) {
        self.changed_tables[table as usize] = true;
    }
    pub(crate) fn mark_key_changed(&mut self, key: WatchKey) {
        self.changed_keys.push(key);
    }
    pub(crate) fn emit_event(&mut self, kind: EventKind, subject: EventSubject) {
        let kind = self.event_kind.unwrap_or(kind);
        let payload = match &subject {
            EventSubject::Deployment(id) if !self.deployments_with_event.insert(*id) => return,
            EventSubject::Allocation(id) => {
                self.last_written.take_if(|allocation| allocation.id == *id).map(EventPayload::Allocation)
            }
            _ => None,
        };
        self.events.push(Event { kind, subject, payload });
    }
    /// Records that a node must be sent an allocation.
    pub(crate) fn notify_node(&mut self, node: NodeId, id: AllocationId) {
        self.node_updates.push((node, id));
    }
    /// Records an event with an explicit payload, for an object that is no longer stored.
    pub(crate) fn emit_event_with_payload(&mut self, kind: EventKind, subject: EventSubject, payload: EventPayload) {
        self.events.push(Event { kind, subject, payload: Some(payload) });
    }
    /// Remembers the allocation that was just written, for its event.
    pub(crate) fn remember_written_allocation(&mut self, allocation: &Arc<Allocation>) {
        self.last_written = Some(Arc::clone(allocation));
    }
    /// Marks a job as touched.
    pub(crate) fn mark_job_changed(&mut self, key: &NamespacedKey) -> &mut JobChanges {
        self.touched_jobs.entry(key.clone()).or_default()
    }
}

/// The object of an event in its state after the command.
fn event_payload(state: &State, event: &Event) -> Option<EventPayload> {
    Some(match &event.subject {
        EventSubject::Job(key) => EventPayload::Job(state.job(&key.namespace, &key.id)?.clone()),
        EventSubject::DeletedJob(job) => EventPayload::Job(job.clone()),
        EventSubject::Node(id) => EventPayload::Node(state.node(*id)?.clone()),
        EventSubject::DeletedNode(node) => EventPayload::Node(node.clone()),
        EventSubject::NodePool(name) => EventPayload::NodePool(state.node_pool(name)?.clone()),
        EventSubject::Allocation(id) => EventPayload::Allocation(state.allocation(*id)?.clone()),
        EventSubject::Evaluation(id) => EventPayload::Evaluation(state.evaluation(*id)?.clone()),
        EventSubject::Deployment(id) => EventPayload::Deployment(state.deployment(*id)?.clone()),
        // These events are emitted with their payload.
        EventSubject::Service(_)
        | EventSubject::Variable(_)
        | EventSubject::CsiVolume(_)
        | EventSubject::HostVolume(_)
        | EventSubject::Acl(..) => return None,
    })
}
