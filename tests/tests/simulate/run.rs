//! One simulation run: a cluster forms, serves a workload while the `Nemesis` injects faults, heals (all faults end),
//! and is checked. The seed determines everything. A `Mutant` is a deliberate defect that the checks must detect.
//!
//! The filler job competes with the other jobs for node capacity. A marker is a number in a job's meta that identifies
//! the write.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::autopilot;
use super::child_jobs;
use super::host::Host;
use super::invariants::Invariants;
use super::mutant::Mutant;
use super::mutual_exclusion;
use super::nemesis::{ExtraFaults, Nemesis};
use super::net::Net;
use super::node::FakeNode;
use super::random::{Random, Trace};
use super::rollout;
use super::workload::{self, Workload};

/// The result of a run.
pub struct Outcome {
    pub trace_hash: u64,
    pub trace_lines: Vec<String>,
    /// The violated invariants; empty on success.
    pub violations: Vec<String>,
    pub counters: BTreeMap<&'static str, u64>,
}

/// How long faults are injected, in virtual time.
const FAULT_DURATION: Duration = Duration::from_secs(10);
/// How long the cluster may take to converge afterwards.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
const STEP_INTERVAL: Duration = Duration::from_millis(5);

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics of tokio tasks as violations instead of printing them.
pub fn catch_panics() {
    std::panic::set_hook(Box::new(|info| PANICS.with_borrow_mut(|panics| panics.push(info.to_string()))));
}

/// Runs a seed.
pub fn simulate(seed: u64, mutant: Option<Mutant>) -> Outcome {
    let mut bytes = seed.to_le_bytes().to_vec();
    bytes.resize(32, 7);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&bytes))
        .build()
        .unwrap();
    PANICS.with_borrow_mut(Vec::clear);
    let mut outcome = runtime.block_on(run_cluster(seed, mutant));
    drop(runtime);
    outcome
        .violations
        .extend(PANICS.with_borrow_mut(std::mem::take).into_iter().map(|panic| format!("a panic: {panic}")));
    outcome
}

async fn run_cluster(seed: u64, mutant: Option<Mutant>) -> Outcome {
    let trace = Trace::start();
    let random = Random::new(seed, 1);
    let server_count = [3, 3, 4, 5][random.below(4) as usize];
    let (server_faults, clock_faults) = (random.chance_per_thousand(400), random.chance_per_thousand(400));
    // A mutant is found sooner without the faults that it does not need.
    let extra_faults = ExtraFaults {
        membership_changes: server_faults && mutant.is_none(),
        clock_jumps: mutant.map_or(clock_faults, |mutant| mutant == Mutant::OneClock),
    };
    let net = Net::new(Random::new(seed, 2), trace.clone(), extra_faults, mutant);
    // One server joins later.
    let host_count = server_count + usize::from(extra_faults.membership_changes);
    let mut hosts: Vec<Host> =
        (0..host_count).map(|number| Host::new(number, &net, Random::new(seed, 10 + number as u64))).collect();
    let mut invariants = Invariants::new(extra_faults);
    let workload = Arc::new(Workload {
        running_servers: Mutex::default(),
        history: Mutex::default(),
        acknowledged_namespaces: Mutex::default(),
        markers_by_modify_index: Mutex::default(),
        child_jobs_by_token: Mutex::default(),
        violations: Mutex::default(),
        stop: false.into(),
        node_count: 4,
        mutant,
        random: Random::new(seed, 3),
        trace: trace.clone(),
        counters: Mutex::default(),
    });
    let mut nodes = Vec::new();
    let violations = async {
        bootstrap_cluster(&mut hosts[..server_count], &trace).await?;
        publish_servers(&hosts, &workload);
        nodes.extend((0..workload.node_count as u8).map(|number| FakeNode::start(number, &net)));
        wait_for_nodes(&hosts).await?;
        net.mutant_armed.store(true, Ordering::SeqCst);
        nodes.iter().for_each(|node| node.set_fails_allocations(true));
        let users: Vec<_> = (0..3 + random.below(3))
            .map(|number| tokio::spawn(workload::run_user(Arc::clone(&workload), number)))
            .collect();
        for _ in 0..2 {
            tokio::spawn(workload::run_rival_scheduler_worker(Arc::clone(&workload)));
        }
        tokio::spawn(workload::run_filler_job(Arc::clone(&workload)));
        mutual_exclusion::start(&workload, &Random::new(seed, 4));
        let child_job_tasks =
            mutant.is_none_or(Mutant::needs_child_jobs).then(|| child_jobs::start(&workload, Random::new(seed, 5)));
        let operator =
            mutant.is_none().then(|| tokio::spawn(rollout::run_operator(Arc::clone(&workload), Random::new(seed, 6))));
        if matches!(mutant, None | Some(Mutant::AppliedTwice)) {
            tokio::spawn(workload::run_autoscaler(Arc::clone(&workload), Random::new(seed, 7)));
        }
        if extra_faults.membership_changes {
            tokio::spawn(autopilot::remove_replaced_servers(Arc::clone(&workload), Arc::clone(&net)));
        }
        let mut nemesis = Nemesis::new(random.clone(), &net, &workload, &nodes);
        let deadline = Instant::now() + FAULT_DURATION;
        while Instant::now() < deadline {
            nemesis.step(&mut hosts).await?;
            publish_servers(&hosts, &workload);
            check_step(&mut invariants, &hosts, &workload, &net)?;
            sleep(STEP_INTERVAL).await;
        }
        trace.log("everything is healed".to_owned());
        workload.stop.store(true, Ordering::SeqCst);
        nodes.iter().for_each(|node| node.set_fails_allocations(false));
        nemesis.heal(&mut hosts).await?;
        publish_servers(&hosts, &workload);
        for actor in users.into_iter().chain(child_job_tasks.into_iter().flatten()).chain(operator) {
            // A pending operation may still take effect, so it must enter the history that is checked for
            // linearizability. Panics are reported separately.
            let _result = actor.await;
        }
        if !workload::stop_filler_job(&workload).await {
            return Err(vec!["a job cannot be stopped after healing".to_owned()]);
        }
        child_jobs::stop_periodic_job(&workload).await?;
        rollout::register_final_version(&workload).await?;
        if extra_faults.clock_jumps {
            workload::reregister_jobs(&workload).await;
        }
        publish_servers(&hosts, &workload);
        wait_for_convergence(&mut invariants, &hosts, &nodes, &workload, &net).await?;
        for host in &hosts {
            let Some(running) = &host.running else { continue };
            for job in workload::JOBS {
                if workload.read("the end", host.number, running, job).await.is_none() {
                    return Err(vec![format!("s{} serves no reads after healing", host.number)]);
                }
            }
        }
        check_step(&mut invariants, &hosts, &workload, &net)?;
        let violations = workload.history.lock().unwrap().violations();
        if violations.is_empty() { Ok(()) } else { Err(violations) }
    };
    let violations = violations.await.err().unwrap_or_default();
    for line in &violations {
        trace.log(format!("VIOLATION: {line}"));
    }
    let mut counters = workload.counters.lock().unwrap().clone();
    counters.insert("states compared", invariants.states_compared);
    counters.insert("launches", invariants.periodic_launches.count());
    counters.insert(
        "entries",
        hosts.iter().filter_map(|host| Some(host.running.as_ref()?.raft.applied_index())).max().unwrap_or(0),
    );
    counters.insert("server starts", hosts.iter().map(|host| host.start_count).sum());
    counters.insert("virtual ms", trace.started_at().elapsed().as_millis() as u64);
    Outcome { trace_hash: trace.hash(), trace_lines: trace.lines(), violations, counters }
}

/// Publishes the running servers to the workload.
fn publish_servers(hosts: &[Host], workload: &Workload) {
    let mut running = workload.running_servers.lock().unwrap();
    running.clear();
    running.extend(hosts.iter().filter_map(|host| Some((host.number, host.running.clone()?))));
}

fn check_step(invariants: &mut Invariants, hosts: &[Host], workload: &Workload, net: &Net) -> Result<(), Vec<String>> {
    invariants.check_step(hosts);
    let mut violations = std::mem::take(&mut invariants.violations);
    violations.append(&mut workload.violations.lock().unwrap());
    violations.append(&mut net.violations.lock().unwrap());
    PANICS.with_borrow_mut(|panics| violations.extend(panics.drain(..).map(|panic| format!("a panic: {panic}"))));
    if violations.is_empty() { Ok(()) } else { Err(violations) }
}

async fn bootstrap_cluster(hosts: &mut [Host], trace: &Trace) -> Result<(), Vec<String>> {
    for host in hosts.iter_mut() {
        host.start().await.map_err(|error| vec![error])?;
    }
    let members = hosts.iter().filter_map(Host::id_and_raft_server).collect();
    let Some(first) = &hosts[0].running else { return Err(vec!["the first server is not running".to_owned()]) };
    first.raft.bootstrap(members).await.map_err(|error| vec![error.to_string()])?;
    trace.log(format!("{} servers have formed a cluster", hosts.len()));
    Ok(())
}

async fn wait_for_nodes(hosts: &[Host]) -> Result<(), Vec<String>> {
    for _ in 0..4000 {
        sleep(STEP_INTERVAL).await;
        let states: Vec<_> = hosts.iter().filter_map(|host| Some(host.running.as_ref()?.raft.state())).collect();
        if states.iter().all(|state| state.nodes().count() == 4) {
            return Ok(());
        }
    }
    Err(vec!["the nodes do not register".to_owned()])
}

/// Waits until the cluster has converged.
async fn wait_for_convergence(
    invariants: &mut Invariants,
    hosts: &[Host],
    nodes: &[FakeNode],
    workload: &Workload,
    net: &Net,
) -> Result<(), Vec<String>> {
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    let mut stable_checks = 0;
    loop {
        check_step(invariants, hosts, workload, net)?;
        let unmet = invariants.unmet_conditions(hosts, nodes, workload);
        stable_checks = if unmet.is_empty() { stable_checks + 1 } else { 0 };
        if stable_checks == 10 {
            return Ok(());
        }
        if Instant::now() > deadline {
            let mut unmet = unmet;
            unmet.insert(0, format!("not converged {} s after healing:", CONVERGENCE_TIMEOUT.as_secs()));
            for host in hosts {
                let Some(running) = &host.running else { continue };
                if let Err(error) = running.raft.read_barrier().await {
                    unmet.push(format!("s{}: {error}", host.number));
                }
            }
            return Err(unmet);
        }
        sleep(STEP_INTERVAL * 10).await;
    }
}
