//! The job settings ("rules") that the state machines of an allocation and of its tasks need.

use std::collections::BTreeMap;

use nomadd_model::{Duration, Job, JobType, RestartPolicy, SharedStr, Task, TaskGroup, UpdateStrategy};

use crate::allocation::restart::OnSuccess;

/// Why the health of an allocation is evaluated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HealthPurpose {
    /// For a deployment. Tasks get an event that says why they are unhealthy.
    #[default]
    Deployment,
    /// For the `migrate` block, which paces a drain.
    Migration,
}

/// The settings of the whole allocation.
#[derive(Clone, Debug, Default)]
pub struct GroupRules {
    /// The group's `shutdown_delay`.
    pub shutdown_delay: Duration,
    /// The group's `max_run_duration`.
    pub max_run_duration: Option<Duration>,
    /// The health settings, if health is evaluated.
    pub health: Option<UpdateStrategy>,
    /// Why health is evaluated.
    pub health_purpose: HealthPurpose,
}

/// When a task runs, relative to the main tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LifecycleRole {
    /// Must exit successfully before the main tasks start.
    Prestart,
    /// Must be running before the main tasks start, and runs alongside them.
    PrestartSidecar,
    /// A task without a `lifecycle` block.
    Main,
    /// Runs once the main tasks have started.
    Poststart,
    /// Starts once the main tasks have started, and runs alongside them.
    PoststartSidecar,
    /// Runs after all other tasks have exited.
    Poststop,
}

impl LifecycleRole {
    /// The role of a task by its lifecycle block.
    pub fn for_task(task: &Task) -> Self {
        match task.lifecycle.as_ref().map(|lifecycle| (lifecycle.hook.as_str(), lifecycle.sidecar)) {
            Some(("prestart", false)) => Self::Prestart,
            Some(("prestart", true)) => Self::PrestartSidecar,
            Some(("poststart", false)) => Self::Poststart,
            Some(("poststart", true)) => Self::PoststartSidecar,
            Some(("poststop", _)) => Self::Poststop,
            _ => Self::Main,
        }
    }
    /// Whether it runs for as long as the main tasks do.
    pub fn is_sidecar(self) -> bool {
        matches!(self, Self::PrestartSidecar | Self::PoststartSidecar)
    }
}

/// The settings of one task.
#[derive(Clone, Debug)]
pub struct TaskRules {
    /// Its role in the lifecycle.
    pub role: LifecycleRole,
    /// Whether its exit stops the other tasks.
    pub leader: bool,
    /// The restart policy.
    pub restart: RestartPolicy,
    /// Whether it restarts after a successful exit.
    pub on_success: OnSuccess,
    /// The time between the kill signal and SIGKILL.
    pub kill_timeout: Duration,
    /// The time between deregistering its services and the kill signal.
    pub shutdown_delay: Duration,
}

impl TaskRules {
    /// The task's position in the stop order: the leader, the other tasks, sidecars, poststop tasks.
    pub fn stop_rank(&self) -> u8 {
        match self.role {
            _ if self.leader => 0,
            LifecycleRole::Prestart | LifecycleRole::Main | LifecycleRole::Poststart => 1,
            LifecycleRole::PrestartSidecar | LifecycleRole::PoststartSidecar => 2,
            LifecycleRole::Poststop => 3,
        }
    }

    /// The rules of a task, with `kill_timeout` capped at `max_kill_timeout`.
    pub fn new(job_type: JobType, group: &TaskGroup, task: &Task, max_kill_timeout: Duration) -> Self {
        Self {
            role: LifecycleRole::for_task(task),
            leader: task.leader,
            restart: task.restart_policy.clone().unwrap_or_else(|| group.restart_policy.clone()),
            on_success: OnSuccess::for_task(job_type, task.lifecycle.as_ref()),
            kill_timeout: task.kill_timeout.min(max_kill_timeout),
            shutdown_delay: task.shutdown_delay,
        }
    }
}

/// The rules of all tasks of a group.
pub fn group_task_rules(job: &Job, group: &TaskGroup, max_kill_timeout: Duration) -> BTreeMap<SharedStr, TaskRules> {
    group
        .tasks
        .iter()
        .map(|task| (task.name.clone(), TaskRules::new(job.kind, group, task, max_kill_timeout)))
        .collect()
}
