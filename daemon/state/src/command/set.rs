//! A command set is a numbered group of Raft commands. During a rolling upgrade, the leader must not write a command
//! that an older server cannot apply.
//!
//! Each release can apply all sets up to its own. The state stores the set that the cluster may use. The leader raises
//! it (`CommandSetRaise`) once every server supports the next one, and rejects newer commands until then. `raft`
//! compares `Command::required_set` with it both before proposing and before applying a command.

use std::fmt;

use nomadd_model::{Job, SharedStr, TaskEventKind, api_struct};

use super::{AllocationClientUpdate, Command, DeploymentAllocHealth, DeploymentStatusSet};

/// A set of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandSet(u32);

impl CommandSet {
    /// The commands of release 0.1.
    pub const FIRST: Self = Self(1);
    /// Release 0.2: services, variables, volumes, child jobs, canaries, dependencies, ACLs and KV.
    pub const SECOND: Self = Self(2);
    /// The newest set that this release can apply.
    pub const CURRENT: Self = Self::SECOND;
    /// The set of the next release. Its only command so far is `Rehearsal`, for upgrade tests.
    pub const NEXT: Self = Self(Self::CURRENT.0 + 1);

    /// The set with a number from a message or snapshot. A release that predates command sets sends 0.
    pub const fn from_number(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }
    /// Its number.
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for CommandSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

api_struct! {
    /// Enables a command set. The cluster's set never decreases.
    pub struct CommandSetRaise {
        pub set: u32 = "Set",
    }

    /// Stores a note in a field that the previous release lacks, to test rolling upgrades.
    pub struct Rehearsal {
        pub note: SharedStr = "Note",
    }
}

impl Command {
    /// The oldest command set that can apply this command. Every new command must be listed here, and every new field
    /// that changes behaviour must be checked here.
    pub fn required_set(&self) -> CommandSet {
        match self {
            Self::Batch(commands) => commands.iter().map(Self::required_set).max().unwrap_or(CommandSet::FIRST),
            Self::CommandSetRaise(raise) => CommandSet::from_number(raise.set),
            Self::Rehearsal(_) => CommandSet::NEXT,
            Self::JobRegister(register)
            | Self::DeploymentStatus(DeploymentStatusSet { revert: Some(register), .. })
            | Self::DeploymentAllocHealth(DeploymentAllocHealth { revert: Some(register), .. }) => {
                job_required_set(&register.job)
            }
            Self::AllocationClientUpdate(command) => {
                command.updates.iter().map(AllocationClientUpdate::required_set).max().unwrap_or(CommandSet::FIRST)
            }
            Self::RootKeyUpsert(command) if !command.key.rsa_public_key.0.is_empty() => CommandSet::SECOND,
            Self::AllocationDesiredTransition(command)
                if command.transitions.iter().any(|entry| entry.transition.force_stop.is_some()) =>
            {
                CommandSet::SECOND
            }
            Self::PlanResults(command) => {
                let mut batches = command.plans.iter().flat_map(|plan| &plan.placements);
                if batches.any(|batch| batch.job_version.is_some()) { CommandSet::SECOND } else { CommandSet::FIRST }
            }
            Self::ServiceDelete(_)
            | Self::PeriodicLaunch(_)
            | Self::JobDispatch(_)
            | Self::AclUpsert(_)
            | Self::AclDelete(_)
            | Self::AclBootstrap(_)
            | Self::KvSet(_)
            | Self::KvDelete(_)
            | Self::VariableSet(_)
            | Self::VariableDelete(_)
            | Self::VariableLockAcquire(_)
            | Self::VariableLockRelease(_)
            | Self::Reseal(_)
            | Self::CsiVolumeUpsert(_)
            | Self::CsiVolumeDeleting(_)
            | Self::CsiVolumeDeregister(_)
            | Self::CsiClaimTake(_)
            | Self::CsiClaimRelease(_)
            | Self::HostVolumeUpsert(_)
            | Self::HostVolumeDeleting(_)
            | Self::HostVolumeDelete(_)
            | Self::StickyClaimDelete(_) => CommandSet::SECOND,
            Self::Noop
            | Self::JobDeregister(_)
            | Self::JobDelete(_)
            | Self::JobStability(_)
            | Self::JobVersionTag(_)
            | Self::JobScale(_)
            | Self::JobSummariesReconcile
            | Self::NodeRegister(_)
            | Self::NodeDeregister(_)
            | Self::NodeStatus(_)
            | Self::NodeEligibility(_)
            | Self::NodeDrain(_)
            | Self::NodeEvents(_)
            | Self::EvaluationUpsert(_)
            | Self::EvaluationDelete(_)
            | Self::AllocationDesiredTransition(_)
            | Self::DeploymentStatus(_)
            | Self::DeploymentPromote(_)
            | Self::DeploymentAllocHealth(_)
            | Self::DeploymentDelete(_)
            | Self::SchedulerConfigurationSet(_)
            | Self::NamespaceUpsert(_)
            | Self::NamespaceDelete(_)
            | Self::NodePoolUpsert(_)
            | Self::NodePoolDelete(_)
            | Self::RootKeyUpsert(_)
            | Self::RootKeyDelete(_)
            | Self::AutopilotConfigurationSet(_)
            | Self::ClusterId(_) => CommandSet::FIRST,
        }
    }
}

impl AllocationClientUpdate {
    /// Removes what a server of the first set cannot apply. Returns whether it had services, which must be sent again
    /// later.
    pub fn downgrade_to_first_set(&mut self) -> bool {
        for task in self.task_states.values_mut() {
            task.events.retain(|event| event.kind != TaskEventKind::Template);
        }
        self.services.take().is_some()
    }

    fn required_set(&self) -> CommandSet {
        let mut events = self.task_states.values().flat_map(|task| &task.events);
        let needs_second_set = self.services.is_some() || events.any(|event| event.kind == TaskEventKind::Template);
        if needs_second_set { CommandSet::SECOND } else { CommandSet::FIRST }
    }
}

/// A server of the first set would drop a template's engine, a volume's `create` block and `depends_on` without
/// noticing, and places no canaries.
fn job_required_set(job: &Job) -> CommandSet {
    let needs_second_set = job.task_groups.iter().any(|group| {
        group.update.as_ref().is_some_and(|update| update.canary > 0)
            || group.volumes.values().any(|volume| volume.create.is_some())
            || group.tasks.iter().flat_map(|task| &task.templates).any(|template| !template.engine.is_empty())
    });
    if needs_second_set || crate::has_dependencies(job) { CommandSet::SECOND } else { CommandSet::FIRST }
}

#[cfg(test)]
mod tests {
    use nomadd_model::Time;

    use super::*;
    use crate::State;

    #[test]
    fn a_batch_requires_the_highest_set_of_its_commands() {
        let rehearsal = Command::Rehearsal(Rehearsal::default());
        let batch = Command::Batch(vec![Command::Noop, Command::Batch(vec![rehearsal])]);
        assert_eq!(batch.required_set(), CommandSet::NEXT);
        assert_eq!(Command::Batch(vec![Command::Noop]).required_set(), CommandSet::FIRST);
        let raise = Command::CommandSetRaise(CommandSetRaise { set: 7 });
        assert_eq!(
            raise.required_set(),
            CommandSet::from_number(7),
            "a server without set 7 must stop at the raise itself"
        );
    }

    #[test]
    fn the_cluster_command_set_never_decreases() {
        let mut state = State::new();
        assert_eq!(state.command_set(), CommandSet::FIRST);
        for (index, (set, expected)) in [(2, 2), (1, 2), (0, 2), (3, 3)].into_iter().enumerate() {
            state.apply(index as u64 + 1, Time(1), Command::CommandSetRaise(CommandSetRaise { set }));
            assert_eq!(state.command_set(), CommandSet::from_number(expected));
        }
    }
}
