//! Rollouts in the deterministic cluster simulation: an operator registers versions of a service with a canary, and
//! promotes, fails, pauses and reverts them at random.
//!
//! An update may make at most `max_parallel` healthy allocations unavailable, and none before a promotion. Allocations
//! that fail or are lost with their node do not count.
//!
//! "Healing" is the end of all injected faults. Runs with a mutant (a deliberate defect to be detected) have no
//! rollouts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Allocation, ClientStatus, DeploymentId, DeploymentStatus, JobRevertRequest};
use nomadd_scheduler::reconcile::canary::is_canary;
use nomadd_scheduler::reconcile::classify::{is_healthy, is_terminal};
use nomadd_scheduler::reconcile::reason;
use nomadd_server::deployments::{self, PauseAction};
use nomadd_server::{Caller, jobs};
use nomadd_state::State;
use serde_json::{Value, json};

use super::random::Random;
use super::workload::Workload;

pub const JOB_ID: &str = "roll";
const COUNT: usize = 3;
const MAX_PARALLEL: usize = 1;

fn job(version_marker: u64, auto_promote: bool) -> Value {
    json!({
        "ID": JOB_ID, "Type": "service", "Meta": { "mark": version_marker.to_string() },
        "TaskGroups": [{
            "Name": "g", "Count": COUNT,
            "Update": { "MaxParallel": MAX_PARALLEL, "Canary": 1, "AutoRevert": true, "AutoPromote": auto_promote },
            "ReschedulePolicy": { "Delay": 5_000_000_000_i64, "DelayFunction": "constant", "Unlimited": true },
            "Tasks": [{ "Name": "t", "Driver": "mock_driver", "Resources": { "CPU": 10, "MemoryMB": 10 } }],
        }],
    })
}

/// Changes the job and its deployments until the faults end.
pub async fn run_operator(workload: Arc<Workload>, random: Random) {
    let (caller, mut version_marker) = (&Caller::anonymous(), 0);
    while !workload.is_stopped() {
        tokio::time::sleep(random.duration_between_ms(100, 500)).await;
        let Some(state) = workload.leader_state() else { continue };
        let active = state.latest_deployment("default", JOB_ID).filter(|found| found.status.is_active());
        let version = state.job("default", JOB_ID).map_or(0, |job| job.version);
        let (counter, succeeded) = match (active.map(|found| (found.id, found.status)), random.below(10)) {
            (Some((id, DeploymentStatus::Paused)), 0..=6) => {
                ("resumptions", set_paused(&workload, id, PauseAction::Resume).await)
            }
            (Some((id, _)), 0..=5) => (
                "promotions",
                workload
                    .call_leader(async |server| deployments::promote(&server, caller, id, None).await)
                    .await
                    .is_some(),
            ),
            (Some((id, _)), 6) => ("pauses", set_paused(&workload, id, PauseAction::Pause).await),
            (Some((id, _)), 7) => (
                "failed deployments",
                workload.call_leader(async |server| deployments::fail(&server, caller, id).await).await.is_some(),
            ),
            (_, 8) if version > 0 => {
                let request =
                    JobRevertRequest { job_id: JOB_ID.into(), job_version: version - 1, ..JobRevertRequest::default() };
                (
                    "reverts",
                    workload.call_leader(async |server| jobs::revert(&server, caller, request).await).await.is_some(),
                )
            }
            _ => {
                version_marker += 1;
                ("versions", workload.register_job(job(version_marker, random.chance_per_thousand(300))).await)
            }
        };
        if succeeded {
            workload.increment_counter(counter);
            workload.trace.log(format!("the operator of {JOB_ID} made a change ({counter}) at version {version}"));
        }
    }
}

async fn set_paused(workload: &Workload, id: DeploymentId, action: PauseAction) -> bool {
    workload
        .call_leader(async |server| deployments::set_paused(&server, &Caller::anonymous(), id, action).await)
        .await
        .is_some()
}

/// Registers a final version, which must roll out without intervention.
pub async fn register_final_version(workload: &Workload) -> Result<(), Vec<String>> {
    for _ in 0..100 {
        if workload.mutant.is_some() || workload.register_job(job(u64::MAX, true)).await {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(vec![format!("{JOB_ID} cannot be registered after healing")])
}

/// The violations of the rollout invariants in a state.
pub fn check(state: &State) -> Vec<String> {
    let updated_predecessor = |alloc: &&Allocation| {
        let previous = state.allocation(alloc.previous_allocation).map(AsRef::as_ref);
        previous.filter(|previous| previous.desired_description == reason::UPDATING)
    };
    let (mut violations, mut unavailable) = (Vec::new(), Vec::new());
    for alloc in state.allocations_by_job("default", JOB_ID).map(AsRef::as_ref).filter(|alloc| !is_terminal(alloc)) {
        let group_state = state.deployment(alloc.deployment_id).and_then(|found| found.task_groups.get("g"));
        if updated_predecessor(&alloc).is_some()
            && group_state.is_some_and(|group_state| group_state.desired_canaries > 0 && !group_state.promoted)
            && alloc.create_index == alloc.alloc_modify_index
        {
            violations.push(format!("{} was updated before its deployment was promoted", alloc.name));
        }
        let mut predecessors = std::iter::successors(updated_predecessor(&alloc), updated_predecessor);
        let was_serving =
            |previous: &Allocation| is_healthy(previous) && previous.client_status != ClientStatus::Failed;
        if alloc.client_status == ClientStatus::Pending
            && predecessors.find(|previous| is_healthy(previous)).is_some_and(was_serving)
        {
            unavailable.push(&alloc.name);
        }
    }
    if unavailable.len() > MAX_PARALLEL {
        violations.push(format!("updates have made {unavailable:?} unavailable at once"));
    }
    violations
}

/// The conditions not yet met after healing: the last version is rolled out, and no canary or old allocation is left.
pub fn unmet_conditions(state: &State) -> Vec<String> {
    let Some(job) = state.job("default", JOB_ID) else { return Vec::new() };
    let deployment = state.latest_deployment("default", JOB_ID);
    let live: Vec<_> = state.allocations_by_job("default", JOB_ID).filter(|alloc| !is_terminal(alloc)).collect();
    let up_to_date = live.iter().filter(|alloc| {
        alloc.belongs_to_job_version(job) && alloc.client_status == ClientStatus::Running && !is_canary(alloc)
    });
    let names: BTreeSet<_> = up_to_date.map(|alloc| &alloc.name).collect();
    let has_succeeded = deployment
        .is_some_and(|found| found.belongs_to_job_version(job) && found.status == DeploymentStatus::Successful);
    if has_succeeded && names.len() == COUNT && live.len() == COUNT {
        return Vec::new();
    }
    let lines = live.iter().map(|alloc| {
        format!(
            "  {} {} of version {}: {:?}",
            alloc.name, alloc.client_status, alloc.job_version, alloc.deployment_status
        )
    });
    [format!("{JOB_ID} is not rolled out at version {}: {deployment:?}", job.version)]
        .into_iter()
        .chain(lines)
        .collect()
}
