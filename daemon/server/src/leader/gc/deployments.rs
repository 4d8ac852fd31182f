//! Collects terminal deployments whose allocations are terminal.

use nomadd_model::{Deployment, DeploymentStatus};
use nomadd_scheduler::reconcile::classify::is_terminal;
use nomadd_state::{Command, DeploymentDelete, State};

use super::{Cutoffs, MAX_DELETES_PER_COMMAND};

pub(super) fn find(state: &State, cutoffs: &Cutoffs) -> Vec<Command> {
    let collectable = state.deployments().filter(|deployment| {
        !deployment.status.is_active()
            && deployment.modify_time <= cutoffs.deployments.0
            && !blocks_replacement(state, deployment)
            && state.allocations_by_deployment(deployment.id).all(|allocation| is_terminal(allocation))
    });
    let ids: Vec<_> = collectable.map(|deployment| deployment.id).collect();
    ids.chunks(MAX_DELETES_PER_COMMAND)
        .map(|chunk| Command::DeploymentDelete(DeploymentDelete { ids: chunk.to_vec() }))
        .collect()
}

/// Whether a failed deployment keeps allocations of earlier versions from being replaced. If it were deleted, the job's
/// next evaluation would resume rolling out the failed version.
fn blocks_replacement(state: &State, deployment: &Deployment) -> bool {
    let (namespace, job_id) = (&deployment.namespace, &deployment.job_id);
    let Some(job) = state.job(namespace, job_id).filter(|job| deployment.belongs_to_job_version(job)) else {
        return false;
    };
    deployment.status == DeploymentStatus::Failed
        && state
            .allocations_by_job(namespace, job_id)
            .any(|allocation| !is_terminal(allocation) && !allocation.belongs_to_job_version(job))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{
        AllocationId, DeploymentId, Job, Node, NodeId, NodeStatus, Placement, PlacementBatch, Plan, Task, TaskGroup,
        Time,
    };
    use nomadd_state::{JobDeregister, JobRegister, NodeRegister, PlanResults};

    use super::*;
    use crate::config::GcConfig;
    use crate::leader::AgePolicy;

    fn apply(state: &mut State, command: Command) {
        state.apply(state.index() + 1, Time(1), command);
    }

    fn register(state: &mut State, priority: i64) -> Plan {
        let group = TaskGroup { name: "g".into(), tasks: vec![Task::default()], ..TaskGroup::default() };
        let (id, namespace) = ("web".into(), "default".into());
        let job = Arc::new(Job { id, namespace, priority, task_groups: vec![group], ..Job::default() });
        apply(state, Command::JobRegister(JobRegister { job, ..JobRegister::default() }));
        let job = state.job("default", "web").unwrap();
        Plan {
            namespace: job.namespace.clone(),
            job_id: job.id.clone(),
            job_create_index: job.create_index,
            job_version: job.version,
            ..Plan::default()
        }
    }

    #[test]
    fn a_failed_deployment_is_retained_while_an_earlier_version_runs() {
        let (mut state, node_id, id) = (State::new(), NodeId([1; 16]), DeploymentId([2; 16]));
        let node = Arc::new(Node { id: node_id, status: NodeStatus::Ready, ..Node::default() });
        apply(&mut state, Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() }));
        let placements = vec![Placement { id: AllocationId([3; 16]), node_id, ..Placement::default() }];
        let placements = vec![PlacementBatch { task_group: "g".into(), placements, ..PlacementBatch::default() }];
        let first_version = Plan { placements, ..register(&mut state, 50) };
        apply(&mut state, Command::PlanResults(PlanResults { plans: vec![first_version], ..PlanResults::default() }));
        let plan = register(&mut state, 60);
        let deployment = Deployment {
            id,
            job_create_index: plan.job_create_index,
            job_version: plan.job_version,
            job_id: plan.job_id.clone(),
            namespace: plan.namespace.clone(),
            status: DeploymentStatus::Failed,
            ..Deployment::default()
        };
        let failed_version = Plan { deployment: Some(deployment), ..plan };
        apply(&mut state, Command::PlanResults(PlanResults { plans: vec![failed_version], ..PlanResults::default() }));
        assert!(state.deployment(id).is_some() && state.allocations().count() == 1);
        // The wall clock has been set back since.
        let cutoffs = Cutoffs::new(&GcConfig::default(), AgePolicy::Any, Time(0));
        assert_eq!(find(&state, &cutoffs), [], "otherwise the failed version would replace the running one");
        let (job, namespace) = ("web".into(), "default".into());
        apply(&mut state, Command::JobDeregister(JobDeregister { id: job, namespace, ..JobDeregister::default() }));
        assert_eq!(find(&state, &cutoffs), [Command::DeploymentDelete(DeploymentDelete { ids: vec![id] })]);
    }
}
