//! The event loop of one allocation: feeds events to the state machine, performs its actions, and reports and persists
//! the state.
//!
//! There is one tokio task per allocation. It sets the desired state of one `TaskRunner` per task (module `tasks`) and
//! calls the allocation's hooks (module `hooks`). Before a first start, `prev_alloc` waits for the allocation's
//! predecessors and `memory_gate` for free memory on the node. `adopt` reattaches to running tasks after a restart of
//! the agent, `request` serves restarts and signals, and `report` updates the servers.
//!
//! An *assignment* is the allocation as the servers send it to the node, with its job. A *suspended* allocation was
//! stopped by a host shutdown or reboot. It starts again once a server *confirms* it, by sending it to the node again.
//! An *executor* is the monitor process of one task.

mod adopt;
mod event_log;
mod hooks;
mod host_shutdown;
mod memory_gate;
mod prev_alloc;
mod report;
mod request;
mod services;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{Allocation, ClientStatus, Duration, JobType, MigrateStrategy, SharedStr, Time, UpdateStrategy};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation};
use nomadd_runtime::{Clock, Tasks};
use nomadd_supervisor::TaskHandleId;
use nomadd_text::error_chain;
use tokio::sync::{mpsc, oneshot};

use crate::allocation::assignment::last_disconnect_time;
use crate::allocation::rules::{GroupRules, HealthPurpose, group_task_rules};
use crate::allocation::shared::{
    AssignmentReason, RequestError, RestartRequest, RunnerMessage, SharedAllocState, is_canary, job_and_group,
};
use crate::allocation::state_machine::{AllocationInput, AllocationStateMachine, StoredRunnerState};
use crate::allocation::task::{KillMode, TaskInput};
use crate::allocation::task_runner::{TaskControl, driver};
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::hooks::{PostrunReason, PrerunReason};
use crate::updates::Urgency;
use hooks::Hooks;
use host_shutdown::HostState;
pub use memory_gate::MemoryGate;
pub use prev_alloc::{Predecessor, StartBarrier, must_wait_for, writes_to_volumes};
pub use report::failure_update;
use services::ServicesSync;

/// The capacity of a runner's inbox.
const INBOX_CAPACITY: usize = 64;

/// Whether an allocation is new or restored.
#[derive(Debug)]
pub enum RunnerOrigin {
    /// Newly assigned. It starts once the allocations that it waits for have stopped.
    New(StartBarrier),
    /// Persisted before the agent restarted.
    Restored(StoredRunnerState),
}

/// Why an allocation cannot run at all.
#[derive(Debug, thiserror::Error)]
pub enum InvalidAssignment {
    /// The assignment has no job.
    #[error("the job of the allocation is missing")]
    NoJob,
    /// The job has no such group.
    #[error("the job has no task group {0:?}")]
    NoGroup(SharedStr),
}

/// The event loop of one allocation.
#[derive(Debug)]
pub struct AllocRunner {
    context: Arc<Context>,
    shared_state: Arc<SharedAllocState>,
    state_machine: AllocationStateMachine,
    assignment: Arc<AssignedAllocation>,
    inbox: mpsc::Receiver<RunnerMessage>,
    async_tasks: Tasks,
    last_reported: Option<AllocationUpdate>,
    last_persisted: Option<StoredRunnerState>,
    /// Whether the last write of the state failed.
    persist_failed: bool,
    /// Task inputs that are applied only once a server confirms the restored allocation.
    unconfirmed_inputs: Vec<(SharedStr, TaskInput)>,
    removal: Removal,
    /// The runners of the tasks that were started or adopted.
    task_runners: BTreeMap<SharedStr, TaskControl>,
    hooks: Hooks,
    services: ServicesSync,
    /// Messages that arrived while the runner was waiting for something else.
    deferred_messages: Vec<RunnerMessage>,
    host_state: HostState,
    /// Whether the agent is exiting and stops all tasks (`-dev`).
    agent_exiting: bool,
    /// The wall-clock time at the origin of the monotonic clock.
    clock_epoch: Time,
}

/// A larger drift between the wall clock and the monotonic clock counts as a clock step.
const CLOCK_STEP_THRESHOLD: Duration = Duration::from_secs(1);

/// Bounds how long a clock step goes unnoticed. An agent that restarts in that time would misread the persisted times.
const MAX_SLEEP: std::time::Duration = std::time::Duration::from_secs(60);

/// The delay before a failed write of the state is retried.
const PERSIST_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

fn clock_epoch(clock: &Clock) -> Time {
    Time(clock.now().0.saturating_sub(clock.monotonic_now().0))
}

#[derive(Debug, PartialEq, Eq)]
enum Removal {
    NotRequested,
    WhenTerminal,
}

impl AllocRunner {
    /// Prepares the runner of an allocation.
    pub fn new(
        context: Arc<Context>,
        assignment: AssignedAllocation,
        origin: &RunnerOrigin,
    ) -> Result<(Self, Arc<SharedAllocState>), InvalidAssignment> {
        let job = assignment.job.as_ref().ok_or(InvalidAssignment::NoJob)?;
        let (_, group) = job_and_group(&assignment)
            .ok_or_else(|| InvalidAssignment::NoGroup(assignment.allocation.task_group.clone()))?;
        let now = context.runtime.clock.now();
        let epoch = clock_epoch(&context.runtime.clock);
        let rules = group_task_rules(job, group, context.config.max_kill_timeout);
        let group_rules = group_rules(&assignment);
        let (state_machine, last_persisted, host_state) = match origin {
            RunnerOrigin::New(_) => (AllocationStateMachine::new(group_rules, rules, now), None, HostState::Up),
            RunnerOrigin::Restored(stored_state) => {
                let state_machine = AllocationStateMachine::restore(group_rules, rules, stored_state.clone(), now);
                (state_machine, Some(stored_state.clone()), HostState::Unconfirmed)
            }
        };
        let (sender, inbox) = mpsc::channel(INBOX_CAPACITY);
        let directory = AllocationDirectory::new(&context.config.alloc_dir, assignment.allocation.id);
        let assignment = Arc::new(assignment);
        let shared_state = Arc::new(SharedAllocState::new(directory, Arc::clone(&assignment), sender));
        let async_tasks = context.runtime.tasks.child();
        let hooks = Hooks::new(&context, &shared_state);
        let (last_reported, unconfirmed_inputs, removal) = (None, Vec::new(), Removal::NotRequested);
        let mut runner = Self {
            context,
            shared_state: Arc::clone(&shared_state),
            state_machine,
            assignment,
            inbox,
            async_tasks,
            last_reported,
            last_persisted,
            persist_failed: false,
            unconfirmed_inputs,
            removal,
            task_runners: BTreeMap::new(),
            hooks,
            services: ServicesSync::default(),
            deferred_messages: Vec::new(),
            host_state,
            agent_exiting: false,
            clock_epoch: epoch,
        };
        runner.context.node.set_allocation_active(shared_state.id, !runner.state_machine.is_done());
        runner.publish_state();
        Ok((runner, shared_state))
    }

    /// Runs the allocation until it is terminal. One-time steps are boxed, so that a long-running allocation does not
    /// hold their memory.
    pub async fn run(mut self, origin: RunnerOrigin) {
        match origin {
            RunnerOrigin::New(mut barrier) => {
                self.shared_state.finish_adoption();
                // `barrier` holds the predecessor's files until they have been moved.
                let inherited_dir = Box::pin(self.wait_for_predecessors(&mut barrier)).await;
                if self.is_host_stopping() {
                    // Nothing is persisted: the servers assign it again after the boot, and its files are migrated
                    // then.
                    return;
                }
                if let Err(error) = Box::pin(self.prepare(inherited_dir)).await {
                    if self.is_host_stopping() {
                        return;
                    }
                    tracing::error!(id = %self.shared_state.id, error, "cannot add an allocation");
                    self.report_failure(&error);
                    Box::pin(self.finish()).await;
                    return;
                }
                if !self.is_cancelled() && self.prerun(PrerunReason::Fresh).await.is_continue() {
                    self.handle_input(AllocationInput::Start);
                } else {
                    self.abandon();
                }
            }
            RunnerOrigin::Restored(stored_state) => {
                if !self.state_machine.is_done() {
                    Box::pin(self.restore_services()).await;
                }
                if !self.state_machine.is_done() && !self.state_machine.is_suspended() {
                    // Tasks that are running have to be adopted even in order to stop them.
                    let _cancelled = self.prerun(PrerunReason::Restored).await;
                }
                Box::pin(self.adopt(&stored_state)).await;
                self.finish_restoring_services();
                self.shared_state.finish_adoption();
                self.handle_input(AllocationInput::Tick);
            }
        }
        self.handle_deferred_messages();
        loop {
            self.resume_if_confirmed().await;
            let suspended = self.is_ready_for_host_shutdown();
            if suspended || self.state_machine.is_done() && self.unconfirmed_inputs.is_empty() {
                self.persist().await;
                // This precedes the report, so that the ports are free when servers learn that the allocation is
                // terminal.
                Box::pin(self.postrun(if suspended { PostrunReason::HostShutdown } else { PostrunReason::Terminal }))
                    .await;
            } else {
                self.run_due_hooks().await;
            }
            self.publish_state();
            self.report_to_servers();
            self.persist().await;
            Box::pin(self.persist_checks()).await;
            if suspended {
                return;
            }
            if self.state_machine.is_done() && self.unconfirmed_inputs.is_empty() {
                break;
            }
            self.wait_for_event().await;
        }
        Box::pin(self.finish()).await;
    }

    /// Handles the messages that arrived while the runner was waiting for something else.
    fn handle_deferred_messages(&mut self) {
        for message in std::mem::take(&mut self.deferred_messages) {
            self.handle_message(message);
        }
        if !Arc::ptr_eq(&self.assignment, &self.shared_state.assignment()) {
            // The inbox was too full for the message that announces it.
            self.handle_assignment(AssignmentReason::Resync);
        }
    }

    fn report_failure(&mut self, error: &str) {
        // A deployment replaces an unhealthy allocation, but waits for one whose health is unset.
        let mut status = self.assignment.allocation.deployment_status.clone().unwrap_or_default();
        status.healthy = status.healthy.or(Some(false));
        let failure = failure_update(self.shared_state.id, error, self.context.runtime.clock.now());
        let client_state = AllocationUpdate { deployment_status: Some(status), ..failure };
        self.context.updates.enqueue(client_state.clone(), Urgency::Immediate);
        self.shared_state.lock().client_state = client_state;
    }

    /// Returns the current time, after adjusting the state machine for a clock step.
    fn now(&mut self) -> Time {
        let clock = &self.context.runtime.clock;
        let (now, epoch) = (clock.now(), clock_epoch(clock));
        let step = Duration(epoch.0.saturating_sub(self.clock_epoch.0));
        if step.0.abs() > CLOCK_STEP_THRESHOLD.0 {
            self.clock_epoch = epoch;
            self.state_machine.adjust_for_clock_step(step);
        }
        now
    }

    /// Waits for the next message or deadline, then drains the inbox.
    async fn wait_for_event(&mut self) {
        let now = self.now();
        self.observe_checks(now);
        let until_deadline =
            self.state_machine.deadline(now).map(|deadline| deadline.since(now).to_std().min(MAX_SLEEP));
        let first = match until_deadline.into_iter().chain(self.persist_failed.then_some(PERSIST_RETRY_INTERVAL)).min()
        {
            Some(timeout) => tokio::time::timeout(timeout, self.inbox.recv()).await.unwrap_or(None),
            None => self.inbox.recv().await,
        };
        match first {
            Some(message) => self.handle_message(message),
            None => self.handle_input(AllocationInput::Tick),
        }
        while let Ok(message) = self.inbox.try_recv() {
            self.handle_message(message);
        }
        self.handle_deferred_messages();
        let now = self.now();
        if self.state_machine.deadline(now).is_some_and(|deadline| deadline <= now) {
            self.handle_input(AllocationInput::Tick);
        }
    }

    fn handle_message(&mut self, message: RunnerMessage) {
        match message {
            RunnerMessage::Assigned(update_kind) => self.handle_assignment(update_kind),
            RunnerMessage::TaskStarted(task, handle, warnings) => {
                let started_at = handle.started_at();
                self.handle_input(AllocationInput::Task(task, TaskInput::Started { started_at, warnings }));
            }
            RunnerMessage::StartFailed(task, mut failure) => {
                failure.message = self.shared_state.redact(&task, failure.message);
                self.handle_input(AllocationInput::Task(task, TaskInput::StartFailed(failure)));
            }
            RunnerMessage::TaskExited(task, exit) => {
                self.shared_state.lock().running.remove(&task);
                self.handle_input(AllocationInput::Task(task, TaskInput::Exited(exit)));
            }
            RunnerMessage::DriverEvent(task, driver_event) => {
                let [message, image] =
                    [driver_event.message, driver_event.image].map(|text| self.shared_state.redact(&task, text));
                self.handle_input(AllocationInput::DriverEvent(task, message, image));
            }
            RunnerMessage::ServicesChanged => {}
            RunnerMessage::ResendServices => self.services.resend(),
            RunnerMessage::StartCancelled(task) => {
                self.handle_input(AllocationInput::Task(task, TaskInput::StartCancelled))
            }
            RunnerMessage::Event(task, event) => self.handle_input(AllocationInput::Event(task, event)),
            RunnerMessage::HookRestart(None, reason, mode) => {
                self.prepare_restart(RestartRequest::ByHook(reason, mode), oneshot::channel().0);
            }
            RunnerMessage::HookRestart(task, reason, mode) => {
                self.handle_input(AllocationInput::HookRestart(task, reason, mode))
            }
            RunnerMessage::HookKill(task, reason) => self.handle_input(AllocationInput::HookKill(task, reason)),
            RunnerMessage::RestartRequest(request, reply) => self.prepare_restart(request, reply),
            RunnerMessage::RestartNow(request, reply) => self.restart(request, reply),
            RunnerMessage::RestartFinished => self.hooks.end_restart(),
            RunnerMessage::Signal(task, signal, reply) => self.signal(task.as_ref(), &signal, reply),
            // Nothing is running, and nothing starts before the servers confirm it.
            RunnerMessage::DisconnectTimeout if self.state_machine.is_suspended() => {}
            RunnerMessage::DisconnectTimeout => self.handle_input(AllocationInput::Stop(KillMode::Delayed)),
            RunnerMessage::AgentShutdown => {
                self.agent_exiting = true;
                self.handle_input(AllocationInput::Stop(KillMode::Immediate));
                self.handle_input(AllocationInput::ForceStop);
                self.cancel_unconfirmed_inputs();
            }
            RunnerMessage::HostShutdown => self.handle_host_shutdown(),
            RunnerMessage::Remove => {
                self.removal = Removal::WhenTerminal;
                self.handle_input(AllocationInput::Stop(KillMode::Delayed));
                // Force the stop, because users cannot do that for an allocation that the servers no longer know.
                self.handle_input(AllocationInput::ForceStop);
                self.cancel_unconfirmed_inputs();
            }
        }
    }

    /// Drops the inputs that waited for a server. Those tasks have no process to stop.
    fn cancel_unconfirmed_inputs(&mut self) {
        for (task, _) in std::mem::take(&mut self.unconfirmed_inputs) {
            self.handle_input(AllocationInput::Task(task, TaskInput::LostWhileStopping));
        }
    }

    /// Feeds an input to the state machine and performs the resulting actions.
    fn handle_input(&mut self, input: AllocationInput) {
        let (now, seed) = (self.now(), self.context.runtime.random.next_u64());
        self.observe_checks(now);
        let actions = self.state_machine.handle(input, now, seed);
        self.log_new_events();
        self.update_desired_task_states(&actions);
    }

    fn observe_checks(&mut self, now: Time) {
        if self.state_machine.waits_for_checks() {
            self.state_machine.set_unhealthy_services(self.unhealthy_services(), now);
        }
    }

    /// Marks an allocation without processes as terminal.
    fn abandon(&mut self) {
        let server_states = self.shared_state.lock().assignment.allocation.task_states.clone();
        self.handle_input(AllocationInput::Abandon(server_states));
    }

    fn stop(&mut self) {
        let skip_delay = self.assignment.allocation.desired_transition.no_shutdown_delay == Some(true);
        let mode = if skip_delay { KillMode::Immediate } else { KillMode::Delayed };
        self.handle_input(AllocationInput::Stop(mode));
        if self.assignment.allocation.desired_transition.force_stop == Some(true) {
            self.handle_input(AllocationInput::ForceStop);
        }
    }

    /// Handles a new assignment: a stop or an in-place update.
    fn handle_assignment(&mut self, update_kind: AssignmentReason) {
        let previous = std::mem::replace(&mut self.assignment, Arc::clone(&self.shared_state.lock().assignment));
        let version_of =
            |assignment: &AssignedAllocation| (assignment.allocation.job_version, assignment.allocation.deployment_id);
        let version_changed = version_of(&previous) != version_of(&self.assignment);
        if version_changed || is_canary(&previous) != is_canary(&self.assignment) {
            self.hooks.schedule_update();
            self.task_runners.values().for_each(TaskControl::update);
        }
        if update_kind == AssignmentReason::Resync {
            // Servers may have been restored from a snapshot, and nothing else would correct their service registry.
            self.services.resend();
        }
        let server_status = self.status_on_servers();
        // Health that the servers already have is not sent again, because an operator may have overridden it.
        let health = self.assignment.allocation.deployment_status.as_ref().and_then(|status| status.healthy);
        let server_is_stale =
            server_status != self.state_machine.status().0 || health.is_none() && self.state_machine.health().is_some();
        if update_kind == AssignmentReason::Resync && server_is_stale {
            self.last_reported = None;
        }
        // The status alone would miss a disconnect: this node's first update may replace `unknown` before the servers
        // send the allocation.
        if last_disconnect_time(&self.assignment) > last_disconnect_time(&previous) {
            self.handle_input(AllocationInput::Reconnected);
        }
        if server_status == ClientStatus::Unknown {
            self.last_reported = None;
        }
        if self.state_machine.is_suspended() && server_status.is_terminal() {
            // A power loss erased the local record of its exit.
            self.abandon();
        } else if self.assignment.allocation.desired_status.is_terminal() {
            self.stop();
        } else if version_changed && let Some((job, group)) = job_and_group(&self.assignment) {
            let rules = group_task_rules(job, group, self.context.config.max_kill_timeout);
            let (group, now) = (group_rules(&self.assignment), self.now());
            self.state_machine.replace_rules(group, rules, now);
            self.handle_input(AllocationInput::Tick);
        }
        if assignment_changed(&previous, &self.assignment) {
            self.last_persisted = None;
        }
        self.mark_confirmed();
        if !self.state_machine.is_suspended() {
            self.apply_unconfirmed_inputs();
        }
    }

    /// Applies the inputs that waited for a server.
    fn apply_unconfirmed_inputs(&mut self) {
        for (task, input) in std::mem::take(&mut self.unconfirmed_inputs) {
            self.handle_input(AllocationInput::Task(task, input));
        }
    }

    /// Persists the state if it has changed.
    async fn persist(&mut self) {
        let stored_state = self.state_machine.to_stored();
        if self.last_persisted.as_ref() == Some(&stored_state) {
            return;
        }
        let unsaved_assignment = self.last_persisted.is_none().then(|| Arc::clone(&self.assignment));
        self.last_persisted = Some(stored_state.clone());
        let (store, id) = (self.context.store.clone(), self.shared_state.id);
        let write = self.context.file_io_pool.run(move || {
            if let Some(assignment) = unsaved_assignment {
                store.put_assignment(&assignment)?;
            }
            store.put_runner_state(id, &stored_state)
        });
        let already_failing = std::mem::take(&mut self.persist_failed);
        if let Ok(Err(error)) = write.await {
            // The tasks keep running and the write is retried; only the first failure is logged.
            if !already_failing {
                let (id, error) = (self.shared_state.id, error_chain(&error));
                tracing::error!(%id, error, "cannot persist the state of an allocation");
            }
            (self.last_persisted, self.persist_failed) = (None, true);
        }
    }

    /// Finishes a terminal allocation, and removes its files if the servers have deleted it.
    async fn finish(mut self) {
        self.inbox.close();
        self.context.node.set_allocation_active(self.shared_state.id, false);
        // The servers may have deleted it while it waited to start.
        let deleted = self.deferred_messages.iter().any(|message| matches!(message, RunnerMessage::Remove));
        let mut should_remove = deleted || self.removal == Removal::WhenTerminal;
        while let Some(message) = self.inbox.recv().await {
            match message {
                RunnerMessage::Remove => should_remove = true,
                RunnerMessage::RestartRequest(_, reply) | RunnerMessage::RestartNow(_, reply) => {
                    drop(reply.send(Err(RequestError::ShouldNotRun)))
                }
                RunnerMessage::Signal(_, _, reply) => drop(reply.send(Err(RequestError::NotRunning))),
                _ => {}
            }
        }
        let finished_at = self.state_machine.tasks().values().map(|task| task.state().finished_at).max();
        let terminated_at = finished_at.filter(|time| time.0 > 0).unwrap_or_else(|| self.context.runtime.clock.now());
        self.shared_state.mark_terminal(terminated_at);
        if should_remove {
            remove_allocation(&self.context, &self.shared_state).await;
        }
    }
}

/// Removes the files of a terminal allocation, and anything left by executors that were killed before they could clean
/// up.
pub async fn remove_allocation(context: &Arc<Context>, shared_state: &Arc<SharedAllocState>) {
    let _exclusive = shared_state.lock_files().await;
    let (directory, store, id) = (shared_state.directory.clone(), context.store.clone(), shared_state.id);
    let listing_store = context.store.clone();
    for task in context.file_io_pool.run(move || listing_store.tasks_with_executors(id)).await.unwrap_or_default() {
        let files = context.store.executor_dir(id, &task);
        let assignment = Arc::clone(&shared_state.lock().assignment);
        driver::destroy_task(context, &assignment, &task).await;
        context.supervisor.remove_leftovers(&TaskHandleId::new(id.to_string(), task), &files).await;
    }
    Hooks::new(context, shared_state).destroy().await;
    let removal = context.dir_removal_pool.run(move || {
        let destroyed = directory.destroy().map_err(|error| error_chain(&error));
        if destroyed.is_err() {
            // The rest goes to the trash directory, whose removal is retried periodically, and where no successor can
            // mistake it for the complete data.
            drop(directory.move_to_trash());
        }
        store.remove(id).map_err(|error| error_chain(&error)).and(destroyed)
    });
    if let Ok(Err(error)) = removal.await {
        tracing::error!(%id, error, "cannot remove an allocation's files");
    }
}

/// Whether the persisted assignment differs. Client status and health are ignored, because the servers resend them each
/// time.
fn assignment_changed(persisted: &AssignedAllocation, current: &AssignedAllocation) -> bool {
    let (client_status, deployment_status) =
        (current.allocation.client_status, current.allocation.deployment_status.clone());
    persisted.job != current.job
        || is_canary(persisted) != is_canary(current)
        || Allocation { client_status, deployment_status, ..persisted.allocation.clone() } != current.allocation
}

fn group_rules(assignment: &AssignedAllocation) -> GroupRules {
    let Some((job, group)) = job_and_group(assignment) else { return GroupRules::default() };
    let in_deployment = assignment.allocation.deployment_id.is_some();
    let migration_health =
        || group.migrate.as_ref().filter(|_| job.kind == JobType::Service).map(migration_as_update_strategy);
    GroupRules {
        shutdown_delay: group.shutdown_delay.unwrap_or_default(),
        max_run_duration: group.max_run_duration,
        health: if in_deployment { group.update.clone() } else { migration_health() },
        health_purpose: if in_deployment { HealthPurpose::Deployment } else { HealthPurpose::Migration },
    }
}

/// A migration evaluates health like an update.
fn migration_as_update_strategy(migrate: &MigrateStrategy) -> UpdateStrategy {
    let MigrateStrategy { health_check, healthy_deadline, min_healthy_time, max_parallel: _ } = migrate;
    UpdateStrategy {
        health_check: health_check.clone(),
        healthy_deadline: *healthy_deadline,
        min_healthy_time: *min_healthy_time,
        ..UpdateStrategy::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of a function's future.
    fn future_size<A, B, F: Future>(_: impl FnOnce(A, B) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn run_future_stays_small() {
        let size = future_size(AllocRunner::run);
        assert!(size < 8 << 10, "{size} bytes");
    }
}
