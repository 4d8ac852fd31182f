//! The event loop of one allocation: feeds events to the state machine, performs its actions, and reports and persists
//! the state.
//!
//! There is one tokio task per allocation. It sets the desired state of one `TaskRunner` per task (module `tasks`) and
//! calls the allocation's hooks (module `hooks`). `prev_alloc` and `memory_gate` precede a first start, `adopt` follows
//! a restart of the agent, `request` serves restarts and signals, and `report` updates the servers.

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

use nomadd_model::{Allocation, ClientStatus, Duration, JobType, MigrateStrategy, Text, Time, UpdateStrategy};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation};
use nomadd_runtime::{Clock, Tasks};
use nomadd_supervisor::TaskHandleId;
use nomadd_text::error_chain;
use tokio::sync::{mpsc, oneshot};

use crate::allocation::machine::{AllocationInput, AllocationMachine, StoredProgress};
use crate::allocation::rules::{GroupRules, HealthPurpose, rules_of};
use crate::allocation::shared::{Message, RequestError, Restart, SharedAlloc, UpdateKind, group_of, is_canary};
use crate::allocation::task::{Input, KillMode};
use crate::allocation::task_runner::{TaskControl, driver};
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::hooks::{AllocEnd, AllocOrigin};
use crate::updates::Urgency;
use hooks::Hooks;
use host_shutdown::Host;
pub use memory_gate::MemoryGate;
pub use prev_alloc::{Previous, StartBarrier, has_volumes, must_wait_for};
pub use report::failure_update;
use services::ServicesSync;

/// The capacity of a runner's inbox.
const INBOX: usize = 64;

/// Whether an allocation is new or restored.
#[derive(Debug)]
pub enum Origin {
    /// Newly assigned. It starts once the barrier is passed.
    Fresh(StartBarrier),
    /// Persisted by an earlier agent.
    Restored(StoredProgress),
}

/// Why an allocation cannot run at all.
#[derive(Debug, thiserror::Error)]
pub enum AddError {
    /// The assignment has no job.
    #[error("the job of the allocation is missing")]
    NoJob,
    /// The job has no such group.
    #[error("the job has no task group {0:?}")]
    NoGroup(Text),
}

/// The event loop of one allocation.
#[derive(Debug)]
pub struct Runner {
    context: Arc<Context>,
    shared: Arc<SharedAlloc>,
    machine: AllocationMachine,
    assigned: Arc<AssignedAllocation>,
    inbox: mpsc::Receiver<Message>,
    tasks: Tasks,
    reported: Option<AllocationUpdate>,
    persisted: Option<StoredProgress>,
    /// Whether the last write of the state failed.
    persist_failed: bool,
    /// Task inputs that are applied only once a server confirms the restored allocation.
    unconfirmed_inputs: Vec<(Text, Input)>,
    removal: Removal,
    /// The runners of the tasks that were started or adopted.
    task_runners: BTreeMap<Text, TaskControl>,
    hooks: Hooks,
    services: ServicesSync,
    /// Messages that arrived while the runner was waiting for something else.
    deferred: Vec<Message>,
    host: Host,
    /// Whether the agent is exiting and stops all tasks (`-dev`).
    agent_exits: bool,
    /// The wall-clock time at the origin of the monotonic clock.
    epoch: Time,
}

/// A larger drift between the wall clock and the monotonic clock counts as a clock step.
const CLOCK_STEP_THRESHOLD: Duration = Duration::from_secs(1);

/// Bounds how long a clock step goes unnoticed. An agent that restarts in that time would misread the persisted times.
const MAX_SLEEP: std::time::Duration = std::time::Duration::from_secs(60);

/// The delay before a failed write of the state is retried.
const PERSIST_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

fn epoch(clock: &Clock) -> Time {
    Time(clock.now().0.saturating_sub(clock.monotonic_now().0))
}

#[derive(Debug, PartialEq, Eq)]
enum Removal {
    No,
    WhenTerminal,
}

impl Runner {
    /// Prepares the runner of an allocation.
    pub fn new(
        context: Arc<Context>,
        assigned: AssignedAllocation,
        origin: &Origin,
    ) -> Result<(Self, Arc<SharedAlloc>), AddError> {
        let job = assigned.job.as_ref().ok_or(AddError::NoJob)?;
        let (_, group) =
            group_of(&assigned).ok_or_else(|| AddError::NoGroup(assigned.allocation.task_group.clone()))?;
        let now = context.runtime.clock.now();
        let epoch = epoch(&context.runtime.clock);
        let rules = rules_of(job, group, context.config.max_kill_timeout);
        let group_rules = group_rules(&assigned);
        let (machine, persisted, host) = match origin {
            Origin::Fresh(_) => (AllocationMachine::new(group_rules, rules, now), None, Host::Up),
            Origin::Restored(progress) => {
                let machine = AllocationMachine::restored(group_rules, rules, progress.clone(), now);
                (machine, Some(progress.clone()), Host::Unconfirmed)
            }
        };
        let (sender, inbox) = mpsc::channel(INBOX);
        let directory = AllocationDirectory::new(&context.config.alloc_dir, assigned.allocation.id);
        let assigned = Arc::new(assigned);
        let shared = Arc::new(SharedAlloc::new(directory, Arc::clone(&assigned), sender));
        let tasks = context.runtime.tasks.child();
        let hooks = Hooks::new(&context, &shared);
        let (reported, unconfirmed_inputs, removal) = (None, Vec::new(), Removal::No);
        let mut runner = Self {
            context,
            shared: Arc::clone(&shared),
            machine,
            assigned,
            inbox,
            tasks,
            reported,
            persisted,
            persist_failed: false,
            unconfirmed_inputs,
            removal,
            task_runners: BTreeMap::new(),
            hooks,
            services: ServicesSync::default(),
            deferred: Vec::new(),
            host,
            agent_exits: false,
            epoch,
        };
        runner.context.node.set_active(shared.id, !runner.machine.is_done());
        runner.publish_state();
        Ok((runner, shared))
    }

    /// Runs the allocation until it is terminal. One-time steps are boxed, so that a long-running allocation does not
    /// hold their memory.
    pub async fn run(mut self, origin: Origin) {
        match origin {
            Origin::Fresh(mut barrier) => {
                self.shared.finish_adoption();
                // `barrier` holds the predecessor's files until they have been moved.
                let inherited = Box::pin(self.wait_for_predecessors(&mut barrier)).await;
                if self.is_host_stopping() {
                    // Nothing is persisted: the servers assign it again after the boot, and its files are migrated
                    // then.
                    return;
                }
                if let Err(error) = Box::pin(self.prepare(inherited)).await {
                    if self.is_host_stopping() {
                        return;
                    }
                    tracing::error!(id = %self.shared.id, error, "cannot add an allocation");
                    self.report_failure(&error);
                    Box::pin(self.finish()).await;
                    return;
                }
                if !self.is_cancelled() && self.prerun(AllocOrigin::Fresh).await.is_continue() {
                    self.input(AllocationInput::Begin);
                } else {
                    self.abandon();
                }
            }
            Origin::Restored(progress) => {
                if !self.machine.is_done() {
                    Box::pin(self.restore_services()).await;
                }
                if !self.machine.is_done() && !self.machine.is_suspended() {
                    // Tasks that are running have to be adopted even in order to stop them.
                    let _cancelled = self.prerun(AllocOrigin::Restored).await;
                }
                Box::pin(self.adopt(&progress)).await;
                self.finish_restoring_services();
                self.shared.finish_adoption();
                self.input(AllocationInput::Tick);
            }
        }
        self.handle_deferred();
        loop {
            self.resume().await;
            let suspended = self.is_suspended();
            if suspended || self.machine.is_done() && self.unconfirmed_inputs.is_empty() {
                self.persist().await;
                // This precedes the report, so that the ports are free when servers learn that the allocation is terminal.
                Box::pin(self.postrun(if suspended { AllocEnd::HostShutdown } else { AllocEnd::Finished })).await;
            } else {
                self.run_due_hooks().await;
            }
            self.publish_state();
            self.report();
            self.persist().await;
            Box::pin(self.persist_checks()).await;
            if suspended {
                return;
            }
            if self.machine.is_done() && self.unconfirmed_inputs.is_empty() {
                break;
            }
            self.wait().await;
        }
        Box::pin(self.finish()).await;
    }

    /// Handles the messages that arrived while the runner was waiting for something else.
    fn handle_deferred(&mut self) {
        for message in std::mem::take(&mut self.deferred) {
            self.message(message);
        }
        if !Arc::ptr_eq(&self.assigned, &self.shared.assigned()) {
            // The inbox was too full for the message that announces it.
            self.assign(UpdateKind::Resync);
        }
    }

    fn report_failure(&mut self, error: &str) {
        // A deployment replaces an unhealthy allocation, but waits for one whose health is unset.
        let mut status = self.assigned.allocation.deployment_status.clone().unwrap_or_default();
        status.healthy = status.healthy.or(Some(false));
        let failure = failure_update(self.shared.id, error, self.context.runtime.clock.now());
        let client_state = AllocationUpdate { deployment_status: Some(status), ..failure };
        self.context.updates.put(client_state.clone(), Urgency::Now);
        self.shared.lock().client_state = client_state;
    }

    /// Returns the current time, after adjusting the state machine for a clock step.
    fn now(&mut self) -> Time {
        let clock = &self.context.runtime.clock;
        let (now, epoch) = (clock.now(), epoch(clock));
        let step = Duration(epoch.0.saturating_sub(self.epoch.0));
        if step.0.abs() > CLOCK_STEP_THRESHOLD.0 {
            self.epoch = epoch;
            self.machine.adjust_for_clock_step(step);
        }
        now
    }

    /// Waits for the next message or deadline, then drains the inbox.
    async fn wait(&mut self) {
        let now = self.now();
        self.observe_checks(now);
        let due = self.machine.deadline(now).map(|deadline| deadline.since(now).to_std().min(MAX_SLEEP));
        let first = match due.into_iter().chain(self.persist_failed.then_some(PERSIST_RETRY_INTERVAL)).min() {
            Some(span) => tokio::time::timeout(span, self.inbox.recv()).await.unwrap_or(None),
            None => self.inbox.recv().await,
        };
        match first {
            Some(message) => self.message(message),
            None => self.input(AllocationInput::Tick),
        }
        while let Ok(message) = self.inbox.try_recv() {
            self.message(message);
        }
        self.handle_deferred();
        let now = self.now();
        if self.machine.deadline(now).is_some_and(|deadline| deadline <= now) {
            self.input(AllocationInput::Tick);
        }
    }

    fn message(&mut self, message: Message) {
        match message {
            Message::Assigned(update_kind) => self.assign(update_kind),
            Message::Started(task, handle, notes) => {
                let at = handle.started_at();
                self.input(AllocationInput::Task(task, Input::Started { at, notes }));
            }
            Message::Failed(task, mut failure) => {
                failure.message = self.shared.redact(&task, failure.message);
                self.input(AllocationInput::Task(task, Input::StartFailed(failure)));
            }
            Message::Exited(task, exit) => {
                self.shared.lock().running.remove(&task);
                self.input(AllocationInput::Task(task, Input::Exited(exit)));
            }
            Message::DriverEvent(task, notice) => {
                let [message, image] = [notice.message, notice.image].map(|text| self.shared.redact(&task, text));
                self.input(AllocationInput::DriverEvent(task, message, image));
            }
            Message::ServicesChanged => {}
            Message::ResendServices => self.services.resend(),
            Message::Cancelled(task) => self.input(AllocationInput::Task(task, Input::StartCancelled)),
            Message::Event(task, event) => self.input(AllocationInput::Event(task, event)),
            Message::HookRestart(None, reason, mode) => {
                self.prepare_restart(Restart::ByHook(reason, mode), oneshot::channel().0);
            }
            Message::HookRestart(task, reason, mode) => self.input(AllocationInput::HookRestart(task, reason, mode)),
            Message::HookKill(task, reason) => self.input(AllocationInput::HookKill(task, reason)),
            Message::Restart(which, reply) => self.prepare_restart(which, reply),
            Message::RestartNow(which, reply) => self.restart(which, reply),
            Message::RestartedAll => self.hooks.end_restart(),
            Message::Signal(task, signal, reply) => self.signal(task.as_ref(), &signal, reply),
            // Nothing is running, and nothing starts before the servers confirm it.
            Message::OutOfContact if self.machine.is_suspended() => {}
            Message::OutOfContact => self.input(AllocationInput::Stop(KillMode::Delayed)),
            Message::End => {
                self.agent_exits = true;
                self.input(AllocationInput::Stop(KillMode::Immediate));
                self.input(AllocationInput::ForceStop);
                self.cancel_unconfirmed_inputs();
            }
            Message::HostShutdown => self.host_shutdown(),
            Message::Remove => {
                self.removal = Removal::WhenTerminal;
                self.input(AllocationInput::Stop(KillMode::Delayed));
                // Force the stop, because users cannot do that for an allocation that the servers no longer know.
                self.input(AllocationInput::ForceStop);
                self.cancel_unconfirmed_inputs();
            }
        }
    }

    /// Drops the inputs that waited for a server. Those tasks have no process to stop.
    fn cancel_unconfirmed_inputs(&mut self) {
        for (task, _) in std::mem::take(&mut self.unconfirmed_inputs) {
            self.input(AllocationInput::Task(task, Input::LostWhileStopping));
        }
    }

    /// Feeds an input to the state machine and performs the resulting actions.
    fn input(&mut self, input: AllocationInput) {
        let (now, seed) = (self.now(), self.context.runtime.seeds.seed());
        self.observe_checks(now);
        let actions = self.machine.handle(input, now, seed);
        self.log_new_events();
        self.update_task_orders(&actions);
    }

    fn observe_checks(&mut self, now: Time) {
        if self.machine.waits_for_checks() {
            self.machine.set_unhealthy_services(self.unhealthy_services(), now);
        }
    }

    /// Marks an allocation without processes as terminal.
    fn abandon(&mut self) {
        let known = self.shared.lock().assigned.allocation.task_states.clone();
        self.input(AllocationInput::Abandon(known));
    }

    fn stop(&mut self) {
        let skip_delay = self.assigned.allocation.desired_transition.no_shutdown_delay == Some(true);
        let mode = if skip_delay { KillMode::Immediate } else { KillMode::Delayed };
        self.input(AllocationInput::Stop(mode));
        if self.assigned.allocation.desired_transition.force_stop == Some(true) {
            self.input(AllocationInput::ForceStop);
        }
    }

    /// Handles a new assignment: a stop or an in-place update.
    fn assign(&mut self, update_kind: UpdateKind) {
        let before = std::mem::replace(&mut self.assigned, Arc::clone(&self.shared.lock().assigned));
        let version =
            |assigned: &AssignedAllocation| (assigned.allocation.job_version, assigned.allocation.deployment_id);
        let changed = version(&before) != version(&self.assigned);
        if changed || is_canary(&before) != is_canary(&self.assigned) {
            self.hooks.schedule_update();
            self.task_runners.values().for_each(TaskControl::update);
        }
        if update_kind == UpdateKind::Resync {
            // Servers may have been restored from a snapshot, and nothing else would correct their registry.
            self.services.resend();
        }
        let server_status = self.server_status();
        // Health that the servers already have is not sent again, because an operator may have overridden it.
        let health = self.assigned.allocation.deployment_status.as_ref().and_then(|status| status.healthy);
        let server_is_stale =
            server_status != self.machine.status().0 || health.is_none() && self.machine.health().is_some();
        if update_kind == UpdateKind::Resync && server_is_stale {
            self.reported = None;
        }
        if server_status == ClientStatus::Unknown {
            self.input(AllocationInput::Reconnected);
            self.reported = None;
        }
        if self.machine.is_suspended() && server_status.is_terminal() {
            // A power loss erased the local record of its exit.
            self.abandon();
        } else if self.assigned.allocation.desired_status.is_terminal() {
            self.stop();
        } else if changed && let Some((job, group)) = group_of(&self.assigned) {
            let rules = rules_of(job, group, self.context.config.max_kill_timeout);
            let (group, now) = (group_rules(&self.assigned), self.now());
            self.machine.replace_rules(group, rules, now);
            self.input(AllocationInput::Tick);
        }
        if is_outdated(&before, &self.assigned) {
            self.persisted = None;
        }
        self.server_responded();
        if !self.machine.is_suspended() {
            self.apply_unconfirmed_inputs();
        }
    }

    /// Applies the inputs that waited for a server.
    fn apply_unconfirmed_inputs(&mut self) {
        for (task, input) in std::mem::take(&mut self.unconfirmed_inputs) {
            self.input(AllocationInput::Task(task, input));
        }
    }

    /// Persists the state if it has changed.
    async fn persist(&mut self) {
        let progress = self.machine.stored();
        if self.persisted.as_ref() == Some(&progress) {
            return;
        }
        let unsaved_assignment = self.persisted.is_none().then(|| Arc::clone(&self.assigned));
        self.persisted = Some(progress.clone());
        let (store, id) = (self.context.store.clone(), self.shared.id);
        let written = self.context.pool.run(move || {
            if let Some(assigned) = unsaved_assignment {
                store.put_assigned(&assigned)?;
            }
            store.put_progress(id, &progress)
        });
        let already_failing = std::mem::take(&mut self.persist_failed);
        if let Ok(Err(error)) = written.await {
            // The tasks keep running and the write is retried; only the first failure is logged.
            if !already_failing {
                let (id, error) = (self.shared.id, error_chain(&error));
                tracing::error!(%id, error, "cannot persist the state of an allocation");
            }
            (self.persisted, self.persist_failed) = (None, true);
        }
    }

    /// Finishes a terminal allocation, and removes its files if the servers have deleted it.
    async fn finish(mut self) {
        self.inbox.close();
        self.context.node.set_active(self.shared.id, false);
        // The servers may have deleted it while it waited to start.
        let deleted = self.deferred.iter().any(|message| matches!(message, Message::Remove));
        let mut removed = deleted || self.removal == Removal::WhenTerminal;
        while let Some(message) = self.inbox.recv().await {
            match message {
                Message::Remove => removed = true,
                Message::Restart(_, reply) | Message::RestartNow(_, reply) => {
                    drop(reply.send(Err(RequestError::ShouldNotRun)))
                }
                Message::Signal(_, _, reply) => drop(reply.send(Err(RequestError::NotRunning))),
                _ => {}
            }
        }
        let finished = self.machine.tasks().values().map(|task| task.state().finished_at).max();
        let terminated_at = finished.filter(|time| time.0 > 0).unwrap_or_else(|| self.context.runtime.clock.now());
        self.shared.end(terminated_at);
        if removed {
            remove(&self.context, &self.shared).await;
        }
    }
}

/// Removes the files of a terminal allocation, and anything left by executors that were killed before they could clean
/// up.
pub async fn remove(context: &Arc<Context>, shared: &Arc<SharedAlloc>) {
    let _exclusive = shared.lock_files().await;
    let (directory, store, id) = (shared.directory.clone(), context.store.clone(), shared.id);
    let persisted = context.store.clone();
    for task in context.pool.run(move || persisted.executors(id)).await.unwrap_or_default() {
        let files = context.store.executor(id, &task);
        let assigned = Arc::clone(&shared.lock().assigned);
        driver::destroy_task(context, &assigned, &task).await;
        context.supervisor.remove_leftovers(&TaskHandleId::new(id.to_string(), task), &files).await;
    }
    Hooks::new(context, shared).destroy().await;
    let removed = context.removal_pool.run(move || {
        let destroyed = directory.destroy().map_err(|error| error_chain(&error));
        if destroyed.is_err() {
            // Emptying the trash is retried periodically, and there no successor can mistake the remaining files for
            // the complete data.
            drop(directory.move_to_trash());
        }
        store.remove(id).map_err(|error| error_chain(&error)).and(destroyed)
    });
    if let Ok(Err(error)) = removed.await {
        tracing::error!(%id, error, "cannot remove an allocation's files");
    }
}

/// Whether the persisted assignment differs. Client status and health are ignored, because the servers resend them each
/// time.
fn is_outdated(persisted: &AssignedAllocation, now: &AssignedAllocation) -> bool {
    let (client_status, deployment_status) = (now.allocation.client_status, now.allocation.deployment_status.clone());
    persisted.job != now.job
        || is_canary(persisted) != is_canary(now)
        || Allocation { client_status, deployment_status, ..persisted.allocation.clone() } != now.allocation
}

fn group_rules(assigned: &AssignedAllocation) -> GroupRules {
    let Some((job, group)) = group_of(assigned) else { return GroupRules::default() };
    let deployed = assigned.allocation.deployment_id.is_some();
    let migrates = || group.migrate.as_ref().filter(|_| job.kind == JobType::Service).map(as_update);
    GroupRules {
        shutdown_delay: group.shutdown_delay.unwrap_or_default(),
        max_run: group.max_run_duration,
        health: if deployed { group.update.clone() } else { migrates() },
        health_purpose: if deployed { HealthPurpose::Deployment } else { HealthPurpose::Migration },
    }
}

/// A migration evaluates health like an update.
fn as_update(migrate: &MigrateStrategy) -> UpdateStrategy {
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
    fn the_runners_future_excludes_its_start_and_stop_steps() {
        let future_size = future_size(Runner::run);
        assert!(future_size < 8 << 10, "{future_size} bytes");
    }
}
