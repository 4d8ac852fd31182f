//! The loop of one allocation: takes what happens, asks the machine, performs what it says, tells servers and the disk.
//!
//! One tokio task per allocation, which gives orders to one `TaskRunner` per task (`tasks`) and calls the allocation's hooks (`hooks`).
//! `prev_alloc` and `memory_gate` precede a fresh start, `adopt` follows a restart of the agent, `request` serves restarts and
//! signals, and `report` updates servers.

mod adopt;
mod event_log;
mod hooks;
mod host;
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
use crate::allocation::rules::{GroupRules, Judge, rules_of};
use crate::allocation::shared::{Message, Occasion, RequestError, Restart, Shared, group_of, is_canary};
use crate::allocation::task::{Input, KillWish};
use crate::allocation::task_runner::{TaskControl, driver};
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::hooks::{AllocEnd, AllocOrigin};
use crate::updates::Urgency;
use hooks::Hooks;
use host::Host;
pub use memory_gate::Crowd;
pub use prev_alloc::{Before, Previous, has_volumes, is_in_the_way};
pub use report::refusal;
use services::ServicesSync;

/// How many messages may wait for a runner.
const INBOX: usize = 64;

/// How an allocation comes to its runner.
#[derive(Debug)]
pub enum Origin {
    /// Servers have just assigned it. It begins only after that.
    Fresh(Before),
    /// It was kept on disk by an earlier agent.
    Kept(StoredProgress),
}

/// Why an allocation cannot run at all.
#[derive(Debug, thiserror::Error)]
pub enum AddError {
    /// Without its job nothing can be done.
    #[error("the job of the allocation is missing")]
    NoJob,
    /// The job has no such group.
    #[error("the job has no task group {0:?}")]
    NoGroup(Text),
}

/// The loop of one allocation.
#[derive(Debug)]
pub struct Runner {
    context: Arc<Context>,
    shared: Arc<Shared>,
    machine: AllocationMachine,
    assigned: Arc<AssignedAllocation>,
    inbox: mpsc::Receiver<Message>,
    tasks: Tasks,
    reported: Option<AllocationUpdate>,
    kept: Option<StoredProgress>,
    /// Whether the disk did not take what was to be kept.
    is_unkept: bool,
    /// What is not to happen before a server says that the allocation is still wanted.
    held: Vec<(Text, Input)>,
    removal: Removal,
    /// The runners of the tasks that were started or adopted.
    task_runners: BTreeMap<Text, TaskControl>,
    hooks: Hooks,
    services: ServicesSync,
    /// What came before it began.
    early: Vec<Message>,
    host: Host,
    /// Whether the agent exits and takes all tasks with it.
    agent_exits: bool,
    /// What the wall clock showed when the steady one began.
    epoch: Time,
}

/// By how much the wall clock may run ahead of the steady one, or behind, before it counts as set.
const CLOCK_WAS_SET: Duration = Duration::from_secs(1);

/// How long a clock that was set goes unnoticed at most: an agent that is restarted meanwhile would misread the times on disk.
const LONGEST_WAIT: std::time::Duration = std::time::Duration::from_secs(60);

/// The pause before state that the disk did not take is written again.
const KEEP_AGAIN: std::time::Duration = std::time::Duration::from_secs(5);

fn epoch(clock: &Clock) -> Time {
    Time(clock.now().0.saturating_sub(clock.steady().0))
}

#[derive(Debug, PartialEq, Eq)]
enum Removal {
    No,
    WhenOver,
}

impl Runner {
    /// Prepares the runner of an allocation.
    pub fn new(
        context: Arc<Context>,
        assigned: AssignedAllocation,
        origin: &Origin,
    ) -> Result<(Self, Arc<Shared>), AddError> {
        let job = assigned.job.as_ref().ok_or(AddError::NoJob)?;
        let (_, group) =
            group_of(&assigned).ok_or_else(|| AddError::NoGroup(assigned.allocation.task_group.clone()))?;
        let now = context.runtime.clock.now();
        let epoch = epoch(&context.runtime.clock);
        let rules = rules_of(job, group, context.config.max_kill_timeout);
        let group_rules = group_rules(&assigned);
        let (machine, kept, host) = match origin {
            Origin::Fresh(_) => (AllocationMachine::new(group_rules, rules, now), None, Host::Up),
            Origin::Kept(progress) => {
                let machine = AllocationMachine::restored(group_rules, rules, progress.clone(), now);
                (machine, Some(progress.clone()), Host::Back)
            }
        };
        let (sender, inbox) = mpsc::channel(INBOX);
        let directory = AllocationDirectory::new(&context.config.alloc_dir, assigned.allocation.id);
        let assigned = Arc::new(assigned);
        let shared = Arc::new(Shared::new(directory, Arc::clone(&assigned), sender));
        let tasks = context.runtime.tasks.child();
        let hooks = Hooks::new(&context, &shared);
        let (reported, held, removal) = (None, Vec::new(), Removal::No);
        let mut runner = Self {
            context,
            shared: Arc::clone(&shared),
            machine,
            assigned,
            inbox,
            tasks,
            reported,
            kept,
            is_unkept: false,
            held,
            removal,
            task_runners: BTreeMap::new(),
            hooks,
            services: ServicesSync::default(),
            early: Vec::new(),
            host,
            agent_exits: false,
            epoch,
        };
        runner.context.node.set_active(shared.id, !runner.machine.is_done());
        runner.show();
        Ok((runner, shared))
    }

    /// Runs the allocation to its end. What is done once is in boxes: who runs for months keeps no room for it.
    pub async fn run(mut self, origin: Origin) {
        match origin {
            Origin::Fresh(mut before) => {
                self.shared.settle();
                // Until what is kept of it is in its place.
                let inherited = Box::pin(self.inherit(&mut before)).await;
                if self.goes_with_host() {
                    // Nothing is kept of it: servers assign it anew when the host is back, and its files are fetched then.
                    return;
                }
                if let Err(error) = Box::pin(self.prepare(inherited)).await {
                    if self.goes_with_host() {
                        return;
                    }
                    tracing::error!(id = %self.shared.id, error, "cannot add an allocation");
                    self.refuse(&error);
                    Box::pin(self.finish()).await;
                    return;
                }
                if !self.is_given_up() && self.prerun(AllocOrigin::Fresh).await.is_continue() {
                    self.input(AllocationInput::Begin);
                } else {
                    self.give_up();
                }
            }
            Origin::Kept(progress) => {
                if !self.machine.is_done() {
                    Box::pin(self.restore_services()).await;
                }
                if !self.machine.is_done() && !self.machine.is_put_off() {
                    // Tasks that are running have to be adopted even in order to stop them.
                    let _cancelled = self.prerun(AllocOrigin::Restored).await;
                }
                Box::pin(self.adopt(&progress)).await;
                self.finish_restoring_services();
                self.shared.settle();
                self.input(AllocationInput::Tick);
            }
        }
        self.handle_deferred();
        loop {
            self.resume().await;
            let put_off = self.is_put_off();
            if put_off || self.machine.is_done() && self.held.is_empty() {
                self.persist().await;
                // This precedes the report, so that the ports are free when servers learn that the allocation is terminal.
                Box::pin(self.postrun(if put_off { AllocEnd::HostShutdown } else { AllocEnd::Finished })).await;
            } else {
                self.run_due_hooks().await;
            }
            self.show();
            self.report();
            self.persist().await;
            Box::pin(self.persist_checks()).await;
            if put_off {
                return;
            }
            if self.machine.is_done() && self.held.is_empty() {
                break;
            }
            self.wait().await;
        }
        Box::pin(self.finish()).await;
    }

    /// Handles the messages that arrived while the runner was waiting for something else.
    fn handle_deferred(&mut self) {
        for message in std::mem::take(&mut self.early) {
            self.message(message);
        }
        if !Arc::ptr_eq(&self.assigned, &self.shared.assigned()) {
            // The inbox was too full for the message that announces it.
            self.assign(Occasion::Resync);
        }
    }

    fn refuse(&mut self, error: &str) {
        // A deployment has another one placed for what is unhealthy, and waits for what nobody has judged.
        let mut status = self.assigned.allocation.deployment_status.clone().unwrap_or_default();
        status.healthy = status.healthy.or(Some(false));
        let refused = refusal(self.shared.id, error, self.context.runtime.clock.now());
        let said = AllocationUpdate { deployment_status: Some(status), ..refused };
        self.context.updates.put(said.clone(), Urgency::Now);
        self.shared.lock().said = said;
    }

    /// Now, after the machine was told if somebody has set the clock.
    fn now(&mut self) -> Time {
        let clock = &self.context.runtime.clock;
        let (now, epoch) = (clock.now(), epoch(clock));
        let set = Duration(epoch.0.saturating_sub(self.epoch.0));
        if set.0.abs() > CLOCK_WAS_SET.0 {
            self.epoch = epoch;
            self.machine.clock_was_set(set);
        }
        now
    }

    /// Waits for what happens next, and takes everything that is there.
    async fn wait(&mut self) {
        let now = self.now();
        self.observe_checks(now);
        let due = self.machine.deadline(now).map(|deadline| deadline.since(now).to_std().min(LONGEST_WAIT));
        let first = match due.into_iter().chain(self.is_unkept.then_some(KEEP_AGAIN)).min() {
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
            Message::Assigned(occasion) => self.assign(occasion),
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
            Message::Told(task, notice) => {
                let [message, image] = [notice.message, notice.image].map(|text| self.shared.redact(&task, text));
                self.input(AllocationInput::Told(task, message, image));
            }
            Message::ServicesChanged => {}
            Message::ResendServices => self.services.resend(),
            Message::Cancelled(task) => self.input(AllocationInput::Task(task, Input::StartCancelled)),
            Message::Event(task, event) => self.input(AllocationInput::Event(task, event)),
            Message::HookRestart(None, reason, wish) => {
                self.prepare_restart(Restart::ByHook(reason, wish), oneshot::channel().0);
            }
            Message::HookRestart(task, reason, wish) => self.input(AllocationInput::HookRestart(task, reason, wish)),
            Message::HookKill(task, reason) => self.input(AllocationInput::HookKill(task, reason)),
            Message::Restart(which, reply) => self.prepare_restart(which, reply),
            Message::RestartNow(which, reply) => self.restart(which, reply),
            Message::RestartedAll => self.hooks.end_restart(),
            Message::Signal(task, signal, reply) => self.signal(task.as_ref(), &signal, reply),
            // Nothing of it runs, and nothing begins before servers have spoken.
            Message::OutOfContact if self.machine.is_put_off() => {}
            Message::OutOfContact => self.input(AllocationInput::Stop(KillWish::Delayed)),
            Message::End => {
                self.agent_exits = true;
                self.input(AllocationInput::Stop(KillWish::AtOnce));
                self.input(AllocationInput::ForceStop);
                self.give_up_held();
            }
            Message::HostStops => self.host_stops(),
            Message::Remove => {
                self.removal = Removal::WhenOver;
                self.input(AllocationInput::Stop(KillWish::Delayed));
                // No user can force an allocation to stop that servers no longer know.
                self.input(AllocationInput::ForceStop);
                self.give_up_held();
            }
        }
    }

    /// What was held back for a server's word does not happen any more: those tasks have no process that could end.
    fn give_up_held(&mut self) {
        for (task, _) in std::mem::take(&mut self.held) {
            self.input(AllocationInput::Task(task, Input::Missing));
        }
    }

    /// Feeds the machine and performs what it says.
    fn input(&mut self, input: AllocationInput) {
        let (now, seed) = (self.now(), self.context.runtime.seeds.seed());
        self.observe_checks(now);
        let actions = self.machine.handle(input, now, seed);
        self.log_new_events();
        self.order_tasks(&actions);
    }

    fn observe_checks(&mut self, now: Time) {
        if self.machine.waits_for_checks() {
            self.machine.set_unhealthy_services(self.unhealthy_services(), now);
        }
    }

    /// Nothing of it runs, and nothing will.
    fn give_up(&mut self) {
        let known = self.shared.lock().assigned.allocation.task_states.clone();
        self.input(AllocationInput::GiveUp(known));
    }

    fn stop(&mut self) {
        let hurry = self.assigned.allocation.desired_transition.no_shutdown_delay == Some(true);
        let wish = if hurry { KillWish::AtOnce } else { KillWish::Delayed };
        self.input(AllocationInput::Stop(wish));
        if self.assigned.allocation.desired_transition.force_stop == Some(true) {
            self.input(AllocationInput::ForceStop);
        }
    }

    /// Servers sent the allocation again: stop it, or take what changed in place.
    fn assign(&mut self, occasion: Occasion) {
        let before = std::mem::replace(&mut self.assigned, Arc::clone(&self.shared.lock().assigned));
        let of = |assigned: &AssignedAllocation| (assigned.allocation.job_version, assigned.allocation.deployment_id);
        let changed = of(&before) != of(&self.assigned);
        if changed || is_canary(&before) != is_canary(&self.assigned) {
            self.hooks.schedule_update();
            self.task_runners.values().for_each(TaskControl::update);
        }
        if occasion == Occasion::Resync {
            // Servers may have been restored from a snapshot, and nothing else would correct their registry.
            self.services.resend();
        }
        let believed = self.believed();
        // Where they know of its health, people may have judged it otherwise: that stays.
        let health = self.assigned.allocation.deployment_status.as_ref().and_then(|status| status.healthy);
        let is_lost = believed != self.machine.status().0 || health.is_none() && self.machine.health().is_some();
        if occasion == Occasion::Resync && is_lost {
            self.reported = None;
        }
        if believed == ClientStatus::Unknown {
            self.input(AllocationInput::Reconnected);
            self.reported = None;
        }
        if self.machine.is_put_off() && believed.is_terminal() {
            // The power took from the disk here how it ended.
            self.give_up();
        } else if self.assigned.allocation.desired_status.is_terminal() {
            self.stop();
        } else if changed && let Some((job, group)) = group_of(&self.assigned) {
            let rules = rules_of(job, group, self.context.config.max_kill_timeout);
            let (group, now) = (group_rules(&self.assigned), self.now());
            self.machine.replace_rules(group, rules, now);
            self.input(AllocationInput::Tick);
        }
        if is_outdated(&before, &self.assigned) {
            self.kept = None;
        }
        self.wanted();
        if !self.machine.is_put_off() {
            self.release_held();
        }
    }

    /// What was held back for a server's word happens now.
    fn release_held(&mut self) {
        for (task, input) in std::mem::take(&mut self.held) {
            self.input(AllocationInput::Task(task, input));
        }
    }

    /// Keeps on disk what changed.
    async fn persist(&mut self) {
        let progress = self.machine.stored();
        if self.kept.as_ref() == Some(&progress) {
            return;
        }
        let again = self.kept.is_none().then(|| Arc::clone(&self.assigned));
        self.kept = Some(progress.clone());
        let (store, id) = (self.context.store.clone(), self.shared.id);
        let written = self.context.pool.run(move || {
            if let Some(assigned) = again {
                store.put_assigned(&assigned)?;
            }
            store.put_progress(id, &progress)
        });
        let before = std::mem::take(&mut self.is_unkept);
        if let Ok(Err(error)) = written.await {
            // The tasks go on, and it is tried again; one complaint is enough.
            if !before {
                let (id, error) = (self.shared.id, error_chain(&error));
                tracing::error!(%id, error, "cannot keep the state of an allocation");
            }
            (self.kept, self.is_unkept) = (None, true);
        }
    }

    /// Everything is over; when servers no longer have it, its files go as well.
    async fn finish(mut self) {
        self.inbox.close();
        self.context.node.set_active(self.shared.id, false);
        // Servers may have forgotten it while it still waited to begin.
        let forgotten = self.early.iter().any(|message| matches!(message, Message::Remove));
        let mut removed = forgotten || self.removal == Removal::WhenOver;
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
        let over = finished.filter(|time| time.0 > 0).unwrap_or_else(|| self.context.runtime.clock.now());
        self.shared.end(over);
        if removed {
            remove(&self.context, &self.shared).await;
        }
    }
}

/// Removes the files of an allocation that is over, and what is left of its executors (they clean up after themselves, unless
/// they were killed).
pub async fn remove(context: &Arc<Context>, shared: &Arc<Shared>) {
    let _alone = shared.alone().await;
    let (directory, store, id) = (shared.directory.clone(), context.store.clone(), shared.id);
    let kept = context.store.clone();
    for task in context.pool.run(move || kept.executors(id)).await.unwrap_or_default() {
        let files = context.store.executor(id, &task);
        let assigned = Arc::clone(&shared.lock().assigned);
        driver::destroy_task(context, &assigned, &task).await;
        context.supervisor.remove_leftovers(&TaskHandleId::new(id.to_string(), task), &files).await;
    }
    Hooks::new(context, shared).destroy().await;
    let removed = context.removals.run(move || {
        let destroyed = directory.destroy().map_err(|error| error_chain(&error));
        if destroyed.is_err() {
            // There it is tried again at intervals, and no later allocation takes what is left for all that there was.
            drop(directory.set_aside());
        }
        store.remove(id).map_err(|error| error_chain(&error)).and(destroyed)
    });
    if let Ok(Err(error)) = removed.await {
        tracing::error!(%id, error, "cannot remove an allocation's files");
    }
}

/// Whether the disk has something else of an assignment. Only servers say what they know of its status and health, and anew
/// each time.
fn is_outdated(kept: &AssignedAllocation, now: &AssignedAllocation) -> bool {
    let (client_status, deployment_status) = (now.allocation.client_status, now.allocation.deployment_status.clone());
    kept.job != now.job
        || is_canary(kept) != is_canary(now)
        || Allocation { client_status, deployment_status, ..kept.allocation.clone() } != now.allocation
}

fn group_rules(assigned: &AssignedAllocation) -> GroupRules {
    let Some((job, group)) = group_of(assigned) else { return GroupRules::default() };
    let deployed = assigned.allocation.deployment_id.is_some();
    let migrates = || group.migrate.as_ref().filter(|_| job.kind == JobType::Service).map(as_update);
    GroupRules {
        shutdown_delay: group.shutdown_delay.unwrap_or_default(),
        max_run: group.max_run_duration,
        health: if deployed { group.update.clone() } else { migrates() },
        judge: if deployed { Judge::Deployment } else { Judge::Migration },
    }
}

/// A migration judges like an update.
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

    /// How many bytes a future takes as long as it lives.
    fn room<A, B, F: Future>(_: impl FnOnce(A, B) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn an_allocation_that_runs_keeps_no_room_for_its_start_and_its_end() {
        let room = room(Runner::run);
        assert!(room < 8 << 10, "{room} bytes");
    }
}
