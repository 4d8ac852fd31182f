//! Child jobs in the deterministic cluster simulation: a periodic job that is launched every second, and a two-step
//! pipeline that is dispatched with idempotency tokens.
//!
//! No planned time may be launched twice, no token may have two children, and no step may be placed before the one that
//! it depends on is complete. Finished launches are purged, so that a second launch of the same time cannot hide behind
//! the first one's ID.
//!
//! A `Mutant` is a deliberate defect that these checks must detect. "Healing" is the end of all injected faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{ClientStatus, EvaluationId, JobDispatchRequest, JobStatus, SharedStr, Time};
use nomadd_server::Caller;
use nomadd_server::jobs::{self, StopOptions};
use nomadd_state::{Command, PeriodicLaunch, State};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::mutant::Mutant;
use super::random::Random;
use super::workload::{REQUEST_TIMEOUT, Workload};

const PERIODIC_JOB: &str = "tick";
const PIPELINE_JOB: &str = "pipeline";
const TOKEN_COUNT: u64 = 8;

fn task_group(name: &str, depends_on: &Value) -> Value {
    json!({
        "Name": name, "Count": 1, "DependsOn": depends_on, "ReschedulePolicy": { "Attempts": 0, "Unlimited": false },
        "Tasks": [{ "Name": "t", "Driver": "mock_driver", "Resources": { "CPU": 10, "MemoryMB": 10 } }],
    })
}

/// Starts the workload.
pub fn start(workload: &Arc<Workload>, random: Random) -> [JoinHandle<()>; 2] {
    [tokio::spawn(relaunch(Arc::clone(workload), random.clone())), tokio::spawn(dispatch(Arc::clone(workload), random))]
}

/// Purges a finished launch and proposes a launch for the same time again, as a deposed leader may.
async fn relaunch(workload: Arc<Workload>, random: Random) {
    let periodic =
        json!({ "Enabled": true, "Specs": ["* * * * * * *"], "ProhibitOverlap": random.chance_per_thousand(500) });
    let job = json!({ "ID": PERIODIC_JOB, "Type": "batch", "Periodic": periodic, "TaskGroups": [task_group("g", &Value::Null)] });
    while !workload.is_stopped() {
        tokio::time::sleep(random.duration_between_ms(100, 700)).await;
        let Some(state) = workload.leader_state() else { continue };
        if state.job("default", PERIODIC_JOB).is_none() {
            workload.register_job(job.clone()).await;
            continue;
        }
        let Some(child) =
            state.children("default", PERIODIC_JOB).find(|child| child.status == JobStatus::Dead).cloned()
        else {
            continue;
        };
        let seconds: i64 = child.id.rsplit('-').next().unwrap().parse().unwrap();
        stop_job(&workload, &child.id, StopOptions { purge: true, ..StopOptions::default() }).await;
        let mut id = [0xcc; 16];
        id[8..].copy_from_slice(&random.next_u64().to_be_bytes());
        let launch = Command::PeriodicLaunch(PeriodicLaunch {
            namespace: "default".into(),
            parent: PERIODIC_JOB.into(),
            time: Time(seconds * 1_000_000_000),
            forced: workload.mutant == Some(Mutant::NoLaunchCheck),
            evaluation_id: EvaluationId::from_random(id),
        });
        let Some((_, leader)) = workload.leader() else { continue };
        if let Ok(Ok(_)) = tokio::time::timeout(REQUEST_TIMEOUT, async move { leader.raft.propose(launch).await }).await
        {
            workload.increment_counter("repeated launches");
        }
    }
}

async fn dispatch(workload: Arc<Workload>, random: Random) {
    let steps = [
        task_group("first", &Value::Null),
        task_group("second", &json!([{ "Name": "first", "Condition": "complete" }])),
    ];
    let job = json!({ "ID": PIPELINE_JOB, "Type": "batch", "ParameterizedJob": {}, "TaskGroups": steps });
    while !workload.is_stopped() {
        tokio::time::sleep(random.duration_between_ms(100, 700)).await;
        if workload.leader_state().is_none_or(|state| state.job("default", PIPELINE_JOB).is_none()) {
            workload.register_job(job.clone()).await;
            continue;
        }
        let token = format!("token-{}", random.below(TOKEN_COUNT));
        let sent_token = if workload.mutant == Some(Mutant::NoTokenCheck) { "" } else { &token };
        let request = JobDispatchRequest { job_id: PIPELINE_JOB.to_owned(), ..JobDispatchRequest::default() };
        let call = async |server| jobs::dispatch(&server, &Caller::anonymous(), "default", request, sent_token).await;
        let Some((_, response)) = workload.call_leader(call).await else { continue };
        let child = response.dispatched_job_id;
        workload.increment_counter("dispatches");
        workload.trace.log(format!("{token} was dispatched as {child}"));
        let previous = workload.child_jobs_by_token.lock().unwrap().insert(token.clone(), child.clone());
        if let Some(previous) = previous.filter(|previous| *previous != child) {
            workload.violations.lock().unwrap().push(format!("{token} was dispatched as {previous} and as {child}"));
        }
    }
}

async fn stop_job(workload: &Workload, id: &str, options: StopOptions) -> bool {
    workload
        .call_leader(async |server| jobs::deregister(&server, &Caller::anonymous(), "default", id, options).await)
        .await
        .is_some()
}

/// Stops the periodic job, so that the cluster can converge.
pub async fn stop_periodic_job(workload: &Workload) -> Result<(), Vec<String>> {
    for _ in 0..100 {
        if stop_job(workload, PERIODIC_JOB, StopOptions::default()).await {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(vec!["the periodic job cannot be stopped after healing".to_owned()])
}

/// The index at which each launch was created.
#[derive(Default)]
pub struct PeriodicLaunches(BTreeMap<SharedStr, u64>);

impl PeriodicLaunches {
    /// Returns a violation for each launch that was seen before with a different create index.
    pub fn check(&mut self, state: &State) -> Vec<String> {
        let duplicates = state.children("default", PERIODIC_JOB).filter_map(|child| {
            let first = *self.0.entry(child.id.clone()).or_insert(child.create_index);
            (first != child.create_index)
                .then(|| format!("{} was launched at {first} and at {}", child.id, child.create_index))
        });
        duplicates.collect()
    }
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }
}

/// The violations of the dispatch invariants in a state.
pub fn check(state: &State) -> Vec<String> {
    let (mut violations, mut tokens) = (Vec::new(), BTreeSet::new());
    for child in state.children("default", PIPELINE_JOB) {
        let token = &child.dispatch_idempotency_token;
        if !token.is_empty() && !tokens.insert(token) {
            violations.push(format!("{token} has two children"));
        }
        let allocations_of = |group: &'static str| {
            state.allocations_by_job("default", &child.id).filter(move |alloc| alloc.task_group == group)
        };
        if allocations_of("second").next().is_some()
            && !allocations_of("first").any(|alloc| alloc.client_status == ClientStatus::Complete)
        {
            violations.push(format!("the second step of {} was placed before the first was complete", child.id));
        }
    }
    violations
}

/// The conditions not yet met after healing: every child is terminal, and every pipeline has completed or failed.
pub fn unmet_conditions(state: &State, workload: &Workload) -> Vec<String> {
    let children = state.children("default", PERIODIC_JOB).chain(state.children("default", PIPELINE_JOB));
    let unfinished = children.filter(|child| child.status != JobStatus::Dead);
    let mut unmet: Vec<String> = unfinished.map(|child| format!("{} is {}", child.id, child.status)).collect();
    for id in workload.child_jobs_by_token.lock().unwrap().values() {
        let last_step = state.job_summary("default", id).and_then(|summary| summary.summary.get("second"));
        if last_step.is_none_or(|last_step| last_step.complete + last_step.failed == 0) {
            unmet.push(format!("the last step of {id} has neither completed nor failed: {last_step:?}"));
        }
    }
    unmet
}
