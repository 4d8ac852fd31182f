//! What a job says about how an allocation and its tasks run: what `machine` and `task` decide by.

use std::collections::BTreeMap;

use nomadd_model::{Duration, Job, JobType, RestartPolicy, Task, TaskGroup, Text, UpdateStrategy};

use crate::allocation::restart::OnSuccess;

/// For whom the health of an allocation is judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Judge {
    /// A deployment, which may fail: its tasks tell why they are unhealthy.
    #[default]
    Deployment,
    /// Those that take its place on another node one day, or whose place it takes.
    Migration,
}

/// What holds for the allocation as a whole.
#[derive(Clone, Debug, Default)]
pub struct GroupRules {
    /// How long the tasks go on after the allocation was told to end.
    pub shutdown_delay: Duration,
    /// How long the allocation may run at most.
    pub max_run: Option<Duration>,
    /// By what its health is judged, if anybody asks.
    pub health: Option<UpdateStrategy>,
    /// For whom.
    pub judge: Judge,
}

/// When a task runs, relative to the main tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Must end well before the main tasks start.
    Prestart,
    /// Must run before the main tasks start, and runs beside them.
    PrestartSidecar,
    /// What the group is for.
    Main,
    /// Runs once the main tasks have started.
    Poststart,
    /// Starts once the main tasks have started, and runs beside them.
    PoststartSidecar,
    /// Runs when everything else has ended.
    Poststop,
}

impl Role {
    /// The role of a task by its lifecycle block.
    pub fn of(task: &Task) -> Self {
        match task.lifecycle.as_ref().map(|lifecycle| (lifecycle.hook.as_str(), lifecycle.sidecar)) {
            Some(("prestart", false)) => Self::Prestart,
            Some(("prestart", true)) => Self::PrestartSidecar,
            Some(("poststart", false)) => Self::Poststart,
            Some(("poststart", true)) => Self::PoststartSidecar,
            Some(("poststop", _)) => Self::Poststop,
            _ => Self::Main,
        }
    }
    /// Whether it runs beside the main tasks for as long as they do.
    pub fn is_sidecar(self) -> bool {
        matches!(self, Self::PrestartSidecar | Self::PoststartSidecar)
    }
}

/// What the job says about how a task runs.
#[derive(Clone, Debug)]
pub struct Rules {
    /// When it runs.
    pub role: Role,
    /// Whether its end is the end of the others.
    pub leader: bool,
    /// How often it is restarted.
    pub restart: RestartPolicy,
    /// Whether it restarts when it ends well.
    pub on_success: OnSuccess,
    /// How long a stop waits before it kills.
    pub kill_timeout: Duration,
    /// How long it goes on after it was told to end.
    pub shutdown_delay: Duration,
}

impl Rules {
    /// The task's position in the stop order: the leader, the other tasks, sidecars, poststop tasks.
    pub fn stop_rank(&self) -> u8 {
        match self.role {
            _ if self.leader => 0,
            Role::Prestart | Role::Main | Role::Poststart => 1,
            Role::PrestartSidecar | Role::PoststartSidecar => 2,
            Role::Poststop => 3,
        }
    }

    /// The rules of a task of a group; no kill waits longer than `longest_kill`.
    pub fn of(kind: JobType, group: &TaskGroup, task: &Task, longest_kill: Duration) -> Self {
        Self {
            role: Role::of(task),
            leader: task.leader,
            restart: task.restart_policy.clone().unwrap_or_else(|| group.restart_policy.clone()),
            on_success: OnSuccess::of(kind, task.lifecycle.as_ref()),
            kill_timeout: task.kill_timeout.min(longest_kill),
            shutdown_delay: task.shutdown_delay,
        }
    }
}

/// The rules of all tasks of a group.
pub fn rules_of(job: &Job, group: &TaskGroup, longest_kill: Duration) -> BTreeMap<Text, Rules> {
    group.tasks.iter().map(|task| (task.name.clone(), Rules::of(job.kind, group, task, longest_kill))).collect()
}
