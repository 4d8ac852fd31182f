//! Deployment health of an allocation. It is healthy when all tasks have run and all checks have passed for
//! `min_healthy_time`, and unhealthy when a task fails or the deadline passes.
//!
//! Pure. With `health_check = "task_states"` checks do not count, and with `manual` an operator decides.

use nomadd_model::{Duration, TaskStatus, Time, UpdateStrategy};

use crate::allocation::rules::LifecycleRole;
use crate::allocation::task::{TaskStateMachine, shift_time};

/// The parameters of a health evaluation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthInputs {
    /// How long all tasks must have run.
    pub min_healthy: Duration,
    /// When the allocation becomes unhealthy unless it is healthy.
    pub deadline: Time,
    /// The configured duration behind `deadline`, for messages.
    pub healthy_deadline: Duration,
    /// Since when all checks have passed; `None` while one does not.
    pub checks_passing_since: Option<Time>,
}

impl HealthInputs {
    /// The rules of an `update` block for an allocation that started at `start_time`; `None` for manual health checks.
    pub fn from_update(update: &UpdateStrategy, start_time: Time) -> Option<Self> {
        (update.health_check != "manual").then(|| Self {
            min_healthy: update.min_healthy_time,
            deadline: start_time.plus(update.healthy_deadline),
            healthy_deadline: update.healthy_deadline,
            checks_passing_since: Some(Time(0)),
        })
    }
}

/// The state of an allocation's checks as far as its health depends on them.
#[derive(Clone, Debug, Default)]
pub struct ChecksHealth {
    /// The services that have a check which does not pass.
    unhealthy: Vec<String>,
    /// The last non-empty value of `unhealthy`.
    last_unhealthy: Vec<String>,
    /// When all checks last started to pass.
    last_recovered_at: Time,
}

impl ChecksHealth {
    /// Records the services that are currently unhealthy.
    pub fn observe(&mut self, unhealthy: Vec<String>, now: Time) {
        let previous = std::mem::replace(&mut self.unhealthy, unhealthy);
        if !previous.is_empty() {
            (self.last_unhealthy, self.last_recovered_at) = (previous, now);
        }
    }

    /// Since when all checks have passed.
    pub fn passing_since(&self) -> Option<Time> {
        self.unhealthy.is_empty().then_some(self.last_recovered_at)
    }

    /// Shifts the stored time after a step of the wall clock.
    pub fn adjust_for_clock_step(&mut self, step: Duration) {
        shift_time(&mut self.last_recovered_at, step);
    }

    /// The message for checks that have not passed for long enough by the deadline.
    pub fn unhealthy_reason(&self, rules: &HealthInputs, now: Time) -> Option<String> {
        let services = if self.unhealthy.is_empty() { &self.last_unhealthy } else { &self.unhealthy };
        let misses_deadline =
            rules.checks_passing_since.is_none_or(|since| since.plus(rules.min_healthy) > rules.deadline);
        (misses_deadline && now >= rules.deadline && !services.is_empty())
            .then(|| format!("Services not healthy by deadline: {}", services.join(", ")))
    }
}

/// The result of a health evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Every task ran for long enough.
    Healthy,
    /// A task failed or exited, or the deadline has passed.
    Unhealthy,
    /// Not decided yet.
    Undecided {
        /// When the result can change without any event.
        recheck_at: Time,
    },
}

/// Evaluates the health of an allocation's tasks. A task's `rules` are its settings from the job.
pub fn evaluate<'a>(rules: &HealthInputs, tasks: impl Iterator<Item = &'a TaskStateMachine>, now: Time) -> Health {
    let mut since = rules.checks_passing_since;
    for task in tasks {
        let state = task.state();
        match (task.rules().role, state.state) {
            (LifecycleRole::Poststop, _) => {}
            _ if state.failed => return Health::Unhealthy,
            (LifecycleRole::Prestart | LifecycleRole::Poststart, TaskStatus::Dead) => {}
            (_, TaskStatus::Dead) => return Health::Unhealthy,
            (_, TaskStatus::Running) => since = since.map(|since| since.max(state.started_at)),
            (_, TaskStatus::Pending) => since = None,
        }
    }
    let healthy_at = since.map(|since| since.plus(rules.min_healthy));
    match healthy_at {
        Some(healthy_at) if healthy_at <= now => Health::Healthy,
        _ if now >= rules.deadline => Health::Unhealthy,
        Some(healthy_at) => Health::Undecided { recheck_at: healthy_at.min(rules.deadline) },
        None => Health::Undecided { recheck_at: rules.deadline },
    }
}

/// Why a task makes its allocation unhealthy, in Nomad's words; `None` when it does not.
pub fn unhealthy_reason(rules: &HealthInputs, task: &TaskStateMachine) -> Option<String> {
    let (state, healthy_deadline) = (task.state(), rules.healthy_deadline);
    match (task.rules().role, state.state) {
        (LifecycleRole::Poststop, _) => None,
        _ if state.failed => Some("Unhealthy because of failed task".to_owned()),
        (_, TaskStatus::Pending) => Some(format!("Task not running by healthy_deadline of {healthy_deadline}")),
        (LifecycleRole::Prestart | LifecycleRole::Poststart, TaskStatus::Dead) => None,
        (_, TaskStatus::Dead) => Some("Unhealthy because of dead task".to_owned()),
        (_, TaskStatus::Running) if state.started_at.plus(rules.min_healthy) > rules.deadline => {
            let min_healthy_time = rules.min_healthy;
            Some(format!(
                "Task not running for min_healthy_time of {min_healthy_time} by healthy_deadline of {healthy_deadline}"
            ))
        }
        (_, TaskStatus::Running) => None,
    }
}
