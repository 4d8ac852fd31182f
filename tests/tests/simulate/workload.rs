//! The workload of the deterministic cluster simulation: users who register jobs with check-and-set, read from any
//! server and write namespaces, and rival scheduler workers that submit plans from stale snapshots.
//!
//! A "marker" is a number in a job's meta that identifies the write. A `Mutant` is a deliberate defect that the
//! simulation must detect. An incarnation is one run of a server, from start to crash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_model::{
    Evaluation, EvaluationId, EvaluationStatus, JobRegisterRequest, Namespace, NodeId, Plan, Time, Trigger, spec,
};
use nomadd_scheduler::{Context, process};
use nomadd_server::{Caller, EndpointError, Server};
use nomadd_state::{Command, JobRegister, NodeRegister, PlanResults, State};

use super::history::{Effect, History};
use super::host::RunningServer;
use super::mutant::Mutant;
use super::node;
use super::random::{Random, Trace};

/// The request timeout of a simulated user.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The workload's shared state: running servers, the history that is checked for linearizability, and acknowledged
/// writes.
pub struct Workload {
    pub running_servers: Mutex<BTreeMap<usize, RunningServer>>,
    pub history: Mutex<History>,
    /// Namespaces whose write was acknowledged.
    pub acknowledged_namespaces: Mutex<Vec<String>>,
    /// The marker of the write that produced each modify index of each job.
    pub markers_by_modify_index: Mutex<BTreeMap<(String, u64), u64>>,
    /// The child job that was acknowledged for each idempotency token.
    pub child_jobs_by_token: Mutex<BTreeMap<String, String>>,
    pub violations: Mutex<Vec<String>>,
    pub stop: std::sync::atomic::AtomicBool,
    pub node_count: usize,
    pub mutant: Option<Mutant>,
    pub random: Random,
    pub trace: Trace,
    pub counters: Mutex<BTreeMap<&'static str, u64>>,
}

/// The job IDs: `web` has dynamic ports, `fixed` a static port, and `large` needs more memory.
pub const JOBS: [&str; 3] = ["web", "fixed", "large"];

/// One of `JOBS`, with `marker` in its meta.
pub fn job(id: &str, marker: u64, nodes: usize) -> spec::Job {
    let (count, memory, network) = match id {
        "web" => (3, 300, serde_json::json!([{ "DynamicPorts": [{ "Label": "a" }, { "Label": "b" }] }])),
        "fixed" => (nodes as i64 - 1, 100, serde_json::json!([{ "ReservedPorts": [{ "Label": "f", "Value": 9000 }] }])),
        _ => (2, 600, serde_json::json!([])),
    };
    let update =
        if id == "web" { serde_json::json!({ "MaxParallel": 2 }) } else { serde_json::json!({ "MaxParallel": 0 }) };
    let reschedule = serde_json::json!({ "Delay": 5_000_000_000_i64, "DelayFunction": "constant", "Unlimited": true });
    let job = serde_json::json!({
        "ID": id, "Name": id, "Type": "service", "Datacenters": ["dc1"], "Meta": { "mark": marker.to_string() },
        "TaskGroups": [{
            "Name": "g", "Count": count, "Networks": network, "Update": update, "ReschedulePolicy": reschedule,
            "Tasks": [{ "Name": "t", "Driver": "mock_driver", "Resources": { "CPU": 50, "MemoryMB": memory } }],
        }],
    });
    serde_json::from_value(job).unwrap()
}

/// The modify index and marker of a job; zeros if it does not exist.
pub fn job_index_and_marker(state: &State, id: &str) -> (u64, u64) {
    state.job("default", id).map_or((0, 0), |job| {
        let marker = job.meta.iter().find(|(key, _)| key.as_str() == "mark");
        (job.job_modify_index, marker.and_then(|(_, marker)| marker.parse().ok()).unwrap_or(0))
    })
}

impl Workload {
    pub fn is_stopped(&self) -> bool {
        self.stop.load(std::sync::atomic::Ordering::SeqCst)
    }
    pub fn increment_counter(&self, counter: &'static str) {
        *self.counters.lock().unwrap().entry(counter).or_default() += 1;
    }
    fn any_server(&self) -> Option<(usize, RunningServer)> {
        let running = self.running_servers.lock().unwrap();
        let indexes: Vec<usize> = running.keys().copied().collect();
        (!indexes.is_empty())
            .then(|| *self.random.pick(&indexes))
            .and_then(|server_index| Some((server_index, running.get(&server_index)?.clone())))
    }
    pub fn leader(&self) -> Option<(usize, RunningServer)> {
        let running = self.running_servers.lock().unwrap();
        let leaders: Vec<usize> = running
            .iter()
            .filter(|(_, candidate)| candidate.server.is_leader())
            .map(|(server_index, _)| *server_index)
            .collect();
        (!leaders.is_empty())
            .then(|| *self.random.pick(&leaders))
            .and_then(|server_index| Some((server_index, running.get(&server_index)?.clone())))
    }
    /// Calls the leader. Returns `None` if the call fails or its outcome is unknown.
    pub async fn call_leader<T, F: Future<Output = Result<T, EndpointError>>>(
        &self,
        call: impl FnOnce(Server) -> F,
    ) -> Option<T> {
        let (_, leader) = self.leader()?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, call(leader.server.clone())).await;
        response.ok()?.ok().filter(|_| leader.incarnation.is_alive())
    }
    /// Registers a job that is given as JSON, and returns whether that was acknowledged.
    pub async fn register_job(&self, job: serde_json::Value) -> bool {
        let request =
            JobRegisterRequest { job: Some(serde_json::from_value(job).unwrap()), ..JobRegisterRequest::default() };
        self.call_leader(async |server| nomadd_server::jobs::register(&server, &Caller::anonymous(), request).await)
            .await
            .is_some()
    }
    /// The leader's state.
    pub fn leader_state(&self) -> Option<Arc<State>> {
        self.leader().map(|(_, leader)| leader.server.state())
    }
    /// Records which write produced an index. Two writes for one index are a violation.
    fn record_marker(&self, job: &str, index: u64, marker: u64) {
        if index == 0 {
            return;
        }
        let previous = self.markers_by_modify_index.lock().unwrap().insert((job.to_owned(), index), marker);
        if previous.is_some_and(|previous| previous != marker) {
            self.violations
                .lock()
                .unwrap()
                .push(format!("job {job} at index {index} was written by {previous:?} and {marker}"));
        }
    }

    /// Reads a job's index and marker from a server; `None` on failure.
    pub async fn read(&self, user: &str, server_index: usize, source: &RunningServer, job: &str) -> Option<(u64, u64)> {
        let called_at = self.history.lock().unwrap().next_timestamp();
        let stale = match self.mutant {
            Some(Mutant::StaleRead) => true,
            Some(Mutant::LeaseRead) => source.server.is_leader(),
            _ => false,
        };
        if !stale {
            match tokio::time::timeout(REQUEST_TIMEOUT, source.server.wait_for_read_index()).await {
                Ok(Ok(())) if source.incarnation.is_alive() => {}
                _ => return None,
            }
        }
        let (index, marker) = job_index_and_marker(&source.server.state(), job);
        self.record_marker(job, index, marker);
        self.history.lock().unwrap().record(job, user, called_at, Effect::Read { value: marker });
        self.trace.log(format!("{user} reads {job} at s{server_index}: {marker} at index {index}"));
        self.increment_counter("reads");
        Some((index, marker))
    }

    /// Registers a job with check-and-set against the version that was read.
    async fn write(
        &self,
        user: &str,
        server_index: usize,
        target: &RunningServer,
        job: &str,
        expected: (u64, u64),
        marker: u64,
    ) {
        let called_at = self.history.lock().unwrap().next_timestamp();
        let request = JobRegisterRequest {
            job: Some(self::job(job, marker, self.node_count)),
            enforce_index: self.mutant != Some(Mutant::ForgottenCheck),
            job_modify_index: expected.0,
            ..JobRegisterRequest::default()
        };
        let server = target.server.clone();
        let register = async move { nomadd_server::jobs::register(&server, &Caller::anonymous(), request).await };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, register).await;
        let effect = match response {
            Ok(Ok((_, response))) if target.incarnation.is_alive() => {
                self.record_marker(job, response.job_modify_index, marker);
                self.increment_counter("writes");
                Effect::Write { expected: expected.1, new_value: marker }
            }
            Ok(Err(error))
                if error.message.starts_with("Enforcing job modify index") && target.incarnation.is_alive() =>
            {
                self.increment_counter("refused");
                Effect::RejectedWrite { expected: expected.1 }
            }
            other => {
                if let Ok(Err(error)) = other {
                    self.trace.log(format!("{user} got an error: {error}"));
                }
                self.increment_counter("unknown");
                Effect::Indeterminate { expected: expected.1, new_value: marker }
            }
        };
        self.trace.log(format!("{user} writes {job} at s{server_index}: {effect:?}"));
        self.history.lock().unwrap().record(job, user, called_at, effect);
    }

    async fn write_namespace(&self, server_index: usize, target: &RunningServer, name: String) {
        let namespace = Namespace { name: name.as_str().into(), ..Namespace::default() };
        let server = target.server.clone();
        let write =
            async move { nomadd_server::namespaces::upsert(&server, &Caller::anonymous(), vec![namespace]).await };
        if self.mutant == Some(Mutant::AcknowledgeBeforeCommit) {
            tokio::spawn(write);
            self.acknowledged_namespaces.lock().unwrap().push(name);
            return;
        }
        if let Ok(Ok(index)) = tokio::time::timeout(REQUEST_TIMEOUT, write).await
            && target.incarnation.is_alive()
        {
            self.trace.log(format!("namespace {name} was acknowledged by s{server_index} at index {index}"));
            self.acknowledged_namespaces.lock().unwrap().push(name);
            self.increment_counter("namespaces");
        }
    }
}

/// A simulated user.
pub async fn run_user(workload: Arc<Workload>, number: u64) {
    let name = format!("c{number}");
    let mut written = 0;
    while !workload.is_stopped() {
        tokio::time::sleep(workload.random.duration_between_ms(5, 120)).await;
        let job = *workload.random.pick(&JOBS);
        match workload.random.below(10) {
            0..=3 => {
                let Some((server_index, source)) = workload.any_server() else { continue };
                let Some(expected) = workload.read(&name, server_index, &source, job).await else { continue };
                drop(source);
                if workload.random.chance_per_thousand(300) {
                    tokio::time::sleep(workload.random.duration_between_ms(1, 50)).await;
                }
                let Some((server_index, target)) = workload.leader() else { continue };
                written += 1;
                workload.write(&name, server_index, &target, job, expected, number * 1_000_000 + written).await;
            }
            4..=6 => {
                let is_lease_read = workload.mutant == Some(Mutant::LeaseRead);
                let Some((server_index, source)) =
                    (if is_lease_read { workload.leader() } else { workload.any_server() })
                else {
                    continue;
                };
                workload.read(&name, server_index, &source, job).await;
            }
            7..=8 => {
                let Some((server_index, target)) = workload.leader() else { continue };
                written += 1;
                workload.write_namespace(server_index, &target, format!("{name}-{written}")).await;
            }
            _ => {
                let Some((_, target)) = workload.leader() else { continue };
                let evaluate = async move {
                    let options = nomadd_model::EvalOptions::default();
                    nomadd_server::jobs::evaluate(&target.server, &Caller::anonymous(), "default", job, options).await
                };
                let _result = tokio::time::timeout(REQUEST_TIMEOUT, evaluate).await;
            }
        }
    }
}

/// A worker that bypasses the evaluation broker: it plans from a stale state and submits to the current leader, as a
/// deposed leader's worker may.
pub async fn run_rival_scheduler_worker(workload: Arc<Workload>) {
    let mut number = 0_u64;
    while !workload.is_stopped() {
        tokio::time::sleep(workload.random.duration_between_ms(100, 500)).await;
        let Some((server_index, source)) = workload.any_server() else { continue };
        let (state, now) = (source.server.state(), source.server.runtime().clock.now());
        drop(source);
        let job = *workload.random.pick(&JOBS);
        let Some(stored_job) = state.job("default", job) else { continue };
        number += 1;
        let plan = build_plan(&workload, &state, stored_job, (0xaa, number), now);
        submit_plan(&workload, server_index, plan).await;
    }
}

/// An autoscaler that records events and changes no count. Each write appends to a list, so unlike nearly every other
/// command it changes the state again when a server applies it twice.
pub async fn run_autoscaler(workload: Arc<Workload>, random: Random) {
    while !workload.is_stopped() {
        tokio::time::sleep(random.duration_between_ms(100, 500)).await;
        let target = [("Group".to_owned(), "g".to_owned())].into();
        let request = nomadd_model::ScalingRequest { target, ..Default::default() };
        let scale = async |server: Server| {
            nomadd_server::jobs::scale(&server, &Caller::anonymous(), "default", "web", request).await
        };
        if workload.call_leader(scale).await.is_some() {
            workload.increment_counter("scaling events");
        }
    }
}

/// A job that only uses up node capacity.
const FILLER_JOB: &str = "squat";

/// Repeatedly places the filler job, which no other worker plans for. Its plans are never stale for the job, but often
/// for the nodes, whose capacity other workers have used meanwhile.
pub async fn run_filler_job(workload: Arc<Workload>) {
    let mut number = 0_u64;
    while !workload.is_stopped() {
        tokio::time::sleep(workload.random.duration_between_ms(50, 300)).await;
        let Some((server_index, leader)) = workload.leader() else { continue };
        let Some(template) = leader.server.state().job("default", "large").cloned() else { continue };
        number += 1;
        let mut job = nomadd_model::Job::clone(&template);
        (job.id, job.name) = (FILLER_JOB.into(), FILLER_JOB.into());
        job.meta.insert("mark".to_owned(), number.to_string());
        for task in job.task_groups.iter_mut().flat_map(|group| &mut group.tasks) {
            task.resources.memory_mb = 400;
        }
        let register = Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() });
        let raft = leader.raft.clone();
        let registered = tokio::time::timeout(REQUEST_TIMEOUT, async move { raft.propose(register).await }).await;
        let (state, now) = (leader.server.state(), leader.server.runtime().clock.now());
        drop(leader);
        let Some(stored_job) = state.job("default", FILLER_JOB).filter(|_| matches!(registered, Ok(Ok(_)))) else {
            continue;
        };
        let plan = build_plan(&workload, &state, stored_job, (0xbb, number), now);
        submit_plan(&workload, server_index, plan).await;
    }
}

/// Stops the filler job, and returns whether that was acknowledged.
pub async fn stop_filler_job(workload: &Workload) -> bool {
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let Some((_, target)) = workload.leader() else { continue };
        let stop = async move {
            let options = nomadd_server::jobs::StopOptions::default();
            nomadd_server::jobs::deregister(&target.server, &Caller::anonymous(), "default", FILLER_JOB, options).await
        };
        if matches!(tokio::time::timeout(REQUEST_TIMEOUT, stop).await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

/// Registers every job again, as users would after fixing the clocks: a wrong clock may have expired a deployment or
/// delayed a reschedule by hours.
pub async fn reregister_jobs(workload: &Workload) {
    const FIRST_MARKER: u64 = 9_000_000;
    for job in JOBS {
        for marker in FIRST_MARKER..FIRST_MARKER + 100 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let Some((server_index, target)) = workload.leader() else { continue };
            match workload.read("the operator", server_index, &target, job).await {
                Some((_, current_marker)) if current_marker >= FIRST_MARKER => break,
                Some(expected) => workload.write("the operator", server_index, &target, job, expected, marker).await,
                None => {}
            }
        }
    }
}

/// Schedules a job for an evaluation that is not in the state. Returns the plan and its follow-up evaluations, which a
/// real worker also commits in one entry.
fn build_plan(
    workload: &Workload,
    state: &State,
    job: &nomadd_model::Job,
    (id_prefix, number): (u8, u64),
    now: Time,
) -> Option<(Plan, Vec<Evaluation>)> {
    let mut id = [id_prefix; 16];
    id[8..].copy_from_slice(&number.to_be_bytes());
    let evaluation = Evaluation {
        id: EvaluationId::from_random(id),
        namespace: "default".into(),
        job_id: job.id.clone(),
        kind: job.kind.as_str().into(),
        priority: job.priority,
        triggered_by: Trigger::JobRegister,
        status: EvaluationStatus::Pending,
        ..Evaluation::default()
    };
    let outcome = process(state, &evaluation, &Context { now, seed: workload.random.next_u64() });
    let follow_ups = outcome.created_evaluations.into_iter().filter(|created| created.wait_until.0 != 0).collect();
    Some((outcome.plan?, follow_ups))
}

/// Submits a plan to the current leader after a delay.
async fn submit_plan(workload: &Workload, server_index: usize, planned: Option<(Plan, Vec<Evaluation>)>) {
    let Some((mut plan, evaluations)) = planned else { return };
    let job = plan.job_id.clone();
    tokio::time::sleep(workload.random.duration_between_ms(1, 400)).await;
    let Some((leader_index, leader)) = workload.leader() else { return };
    let node_ids: Vec<NodeId> =
        plan.placements.iter().flat_map(|batch| &batch.placements).map(|placement| placement.node_id).collect();
    if workload.mutant == Some(Mutant::NoStaleCheck) {
        plan.snapshot_index = 0;
    }
    let results = PlanResults { plans: vec![plan], evaluations };
    let command = match workload.mutant {
        Some(Mutant::NoFitCheck) => without_fit_check(&leader.server.state(), &node_ids, results),
        _ => Command::PlanResults(results),
    };
    let proposal = async move { leader.raft.propose(command).await };
    if let Ok(Ok(committed)) = tokio::time::timeout(REQUEST_TIMEOUT, proposal).await {
        workload.increment_counter("rival plans");
        workload.trace.log(format!(
            "a rival's plan for {job} from s{server_index} was committed at s{leader_index}, index {}",
            committed.index
        ));
    }
}

/// A command that applies a plan as if the nodes had unlimited capacity, within this one Raft entry.
fn without_fit_check(state: &State, nodes: &[NodeId], results: PlanResults) -> Command {
    let register = |is_enlarged: bool| {
        nodes.iter().filter_map(move |id| {
            let mut node = nomadd_model::Node::clone(state.node(*id)?);
            if is_enlarged {
                node.node_resources.memory.memory_mb = node::MEMORY_MB * 1000;
                node.node_resources.cpu.cpu_shares *= 1000;
            }
            let secret = state.node_secret(*id).unwrap_or_default();
            Some(Command::NodeRegister(NodeRegister { node: Arc::new(node), secret, ..NodeRegister::default() }))
        })
    };
    let mut commands: Vec<Command> = register(true).collect();
    commands.push(Command::PlanResults(results));
    commands.extend(register(false));
    Command::Batch(commands)
}
