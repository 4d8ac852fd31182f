//! The invariants of every step and of the final state of the deterministic cluster simulation. Node usage is
//! recomputed here, because the state's own sums are under test too.
//!
//! A "report" is a fake node's status update for an allocation; it carries its sequence number in `client_description`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{AllocationId, ClientStatus, DesiredStatus};
use nomadd_raft::ServerId;
use nomadd_state::State;

use super::child_jobs::{self, PeriodicLaunches};
use super::host::Host;
use super::nemesis::ExtraFaults;
use super::node::{FakeNode, MEMORY_MB};
use super::rollout;
use super::workload::{self, Workload};

/// The errors of a server that was removed, or that came back with a new ID while its old one was still a member.
const REMOVAL_ERRORS: [&str; 2] = ["was removed from the cluster", "remove the old one first"];

/// The observations so far.
#[derive(Default)]
pub struct Invariants {
    extra_faults: ExtraFaults,
    /// The state at each index, from the first server that reached it.
    states: BTreeMap<u64, (usize, Arc<State>)>,
    /// Each server's incarnation (how often it has started) and last applied index.
    last_applied: BTreeMap<usize, (u64, u64)>,
    leaders: BTreeMap<u64, ServerId>,
    /// The sequence number of the client's latest report on each allocation.
    latest_report_numbers: BTreeMap<AllocationId, u64>,
    reports_checked_at_index: u64,
    pub periodic_launches: PeriodicLaunches,
    checked_states: u64,
    pub states_compared: u64,
    pub violations: Vec<String>,
}

impl Invariants {
    pub fn new(extra_faults: ExtraFaults) -> Self {
        Self { extra_faults, ..Self::default() }
    }
    /// Checks the invariants; called after every step.
    pub fn check_step(&mut self, hosts: &[Host]) {
        for host in hosts {
            let Some(running) = &host.running else { continue };
            let leadership = running.raft.leadership().borrow().clone();
            if leadership.is_leader {
                let leader = *self.leaders.entry(leadership.term).or_insert(running.raft.id());
                if leader != running.raft.id() {
                    self.violations.push(format!("term {} has two leaders", leadership.term));
                }
            }
            let is_expected = |text: &str| {
                host.log_lost
                    || self.extra_faults.membership_changes
                        && REMOVAL_ERRORS.iter().any(|fragment| text.contains(fragment))
            };
            if let Some(text) = running.raft.exclusion_reason().filter(|text| !is_expected(text)) {
                self.violations.push(format!("s{} refuses to participate: {text}", host.number));
            }
            let index = running.raft.applied_index();
            let (incarnation, previous) =
                self.last_applied.insert(host.number, (host.start_count, index)).unwrap_or_default();
            if incarnation == host.start_count && index == previous {
                continue;
            }
            if incarnation == host.start_count && index < previous {
                self.violations.push(format!("s{} went back from index {previous} to {index}", host.number));
            }
            let state = running.raft.state();
            match self.states.get(&index) {
                Some((other_server, reference)) => {
                    self.states_compared += 1;
                    if **reference != *state {
                        self.violations.push(format!(
                            "s{} and s{other_server} differ at index {index}: {}",
                            host.number,
                            differing_tables(reference, &state)
                        ));
                    }
                }
                None => {
                    self.check_state(host.number, index, &state);
                    self.states.insert(index, (host.number, state));
                }
            }
            while self.states.len() > 400 {
                self.states.pop_first();
            }
        }
    }

    /// Checks a state that was not seen before.
    fn check_state(&mut self, server: usize, index: u64, state: &State) {
        self.checked_states += 1;
        if self.checked_states.is_multiple_of(8) {
            self.violations.extend(
                state.verify().into_iter().map(|violation| format!("at index {index} on s{server} {violation}")),
            );
        }
        let mut memory: BTreeMap<_, i64> = BTreeMap::new();
        let mut ports = BTreeSet::new();
        let mut names = BTreeSet::new();
        let live = state
            .allocations()
            .filter(|alloc| alloc.desired_status == DesiredStatus::Run && !alloc.client_status.is_terminal());
        for alloc in live {
            let resources = &alloc.allocated_resources;
            *memory.entry(alloc.node_id).or_default() +=
                resources.tasks.values().map(|task| task.memory.memory_mb).sum::<i64>();
            for port in &resources.shared.ports {
                if !ports.insert((alloc.node_id, port.value)) {
                    self.violations.push(format!("at index {index} port {} of a node is assigned twice", port.value));
                }
            }
            let is_replaceable =
                alloc.client_status == ClientStatus::Unknown || alloc.desired_transition.migrate == Some(true);
            // A canary shares its name with an allocation of another version.
            let version = (alloc.job_id == rollout::JOB_ID).then_some(alloc.job_version);
            if !is_replaceable && !names.insert((alloc.name.clone(), version)) {
                self.violations.push(format!("at index {index} {} is desired to run twice", alloc.name));
            }
        }
        for (node, memory) in memory {
            if memory > MEMORY_MB {
                self.violations
                    .push(format!("at index {index} node {} has allocated {memory} MB of {MEMORY_MB}", node.short()));
            }
        }
        let violations = self
            .periodic_launches
            .check(state)
            .into_iter()
            .chain(child_jobs::check(state))
            .chain(rollout::check(state));
        self.violations.extend(violations.map(|violation| format!("at index {index} {violation}")));
        if index < self.reports_checked_at_index {
            return;
        }
        self.reports_checked_at_index = index;
        for alloc in state.allocations() {
            let Ok(report_number) = alloc.client_description.parse::<u64>() else { continue };
            let previous = self.latest_report_numbers.insert(alloc.id, report_number).unwrap_or(0);
            if report_number < previous {
                self.violations.push(format!(
                    "at index {index} allocation {} went back from its node's report {previous} to {report_number}",
                    alloc.id.short()
                ));
            }
        }
    }

    /// The conditions of the final state that are not yet met.
    pub fn unmet_conditions(&self, hosts: &[Host], nodes: &[FakeNode], workload: &Workload) -> Vec<String> {
        let mut unmet = Vec::new();
        let running: Vec<_> = hosts.iter().filter_map(|host| host.running.as_ref()).collect();
        if running.len() < hosts.len() {
            unmet.push("a server is down".to_owned());
            return unmet;
        }
        let index = running[0].raft.applied_index();
        if running.iter().any(|server| server.raft.applied_index() != index) {
            let indexes: Vec<u64> = running.iter().map(|server| server.raft.applied_index()).collect();
            unmet.push(format!("the servers are at {indexes:?}"));
        }
        let leaders = running.iter().filter(|running_server| running_server.server.is_leader()).count();
        if leaders != 1 {
            unmet.push(format!("{leaders} servers are leaders"));
        }
        let members = running[0].raft.configuration().members;
        let is_voter =
            |host: &Host| members.iter().any(|member| member.voter && host.has_identity(member.id, &member.server));
        if members.len() != hosts.len() || !hosts.iter().all(is_voter) {
            unmet.push(format!("the voters are not exactly the servers: {members:?}"));
        }
        let state = running[0].raft.state();
        for id in workload::JOBS {
            let Some(job) = state.job("default", id) else { continue };
            let desired: i64 = job.task_groups.iter().map(|group| group.count).sum();
            let job_allocs: Vec<_> = state.allocations_by_job("default", id).collect();
            let up_to_date = job_allocs
                .iter()
                .filter(|item| item.desired_status == DesiredStatus::Run && item.client_status == ClientStatus::Running)
                .filter(|item| item.job_version == job.version)
                .count();
            if up_to_date as i64 != desired {
                unmet.push(format!("{id} has {up_to_date} of {desired} running at version {}", job.version));
                unmet.extend(job_allocs.iter().filter(|item| item.desired_status == DesiredStatus::Run).map(|item| {
                    let (status, node) = (item.client_status, item.node_id.short());
                    let (version, create_index) = (item.job_version, item.create_index);
                    format!("  {} {status} on {node} of version {version}, created at {create_index}", item.name)
                }));
                unmet.extend(state.evaluations_by_job("default", id).map(|item| {
                    let (status, cause, index) = (item.status, &item.triggered_by, item.modify_index);
                    format!("  evaluation {} {status} by {cause} at {index}", item.id.short())
                }));
            }
            let pending = state.evaluations_by_job("default", id);
            let pending = pending.filter(|item| !item.status.is_terminal()).count();
            if pending > 0 {
                unmet.push(format!("{id} has {pending} open evaluations"));
            }
        }
        unmet.extend(child_jobs::unmet_conditions(&state, workload));
        unmet.extend(rollout::unmet_conditions(&state));
        for node in nodes {
            let (reported, unsent) = node.reports_and_backlog();
            if unsent > 0 {
                unmet.push(format!("{} has {unsent} unsent reports", node.address));
            }
            for (id, (report_number, status)) in reported {
                // It may have been garbage collected.
                let Some(alloc) = state.allocation(id) else { continue };
                // The servers mark allocations on a down node as lost.
                if alloc.client_status != status || alloc.client_description.as_ref() != report_number.to_string() {
                    unmet.push(format!(
                        "allocation {} is {} ({:?}) and its node last reported {status} ({report_number})",
                        id.short(),
                        alloc.client_status,
                        alloc.client_description
                    ));
                }
            }
        }
        let lost_namespaces: Vec<_> = workload
            .acknowledged_namespaces
            .lock()
            .unwrap()
            .iter()
            .filter(|name| state.namespace(name).is_none())
            .cloned()
            .collect();
        if !lost_namespaces.is_empty() {
            unmet.push(format!("acknowledged namespaces are gone: {}", lost_namespaces.join(" ")));
        }
        unmet
    }
}

/// Names the tables in which two states differ.
fn differing_tables(a: &State, b: &State) -> String {
    let mut parts = Vec::new();
    if !a.jobs().eq(b.jobs()) {
        parts.push("jobs");
    }
    if !a.nodes().eq(b.nodes()) {
        parts.push("nodes");
    }
    if !a.allocations().eq(b.allocations()) {
        parts.push("allocations");
    }
    if !a.evaluations().eq(b.evaluations()) {
        parts.push("evaluations");
    }
    if !a.namespaces().eq(b.namespaces()) {
        parts.push("namespaces");
    }
    if parts.is_empty() { "elsewhere".to_owned() } else { parts.join(", ") }
}
