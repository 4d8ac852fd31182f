//! Explains why a job's allocations are not placed or not running, and suggests remedies, for `nomadctl job why`.
//!
//! This is a pure function of the state. It uses the same feasibility checks and resource arithmetic as placement, and
//! the same table of nodes (`Fleet`, one row per node). A job's dependency gates are the states of its `depends_on`
//! blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, DependencyState, Deployment, DeploymentStatus, EvaluationId, EvaluationStatus, Job, Node,
    NodeId, NodeStatus, SharedStr, TaskEventKind, TaskGroup, TaskStatus,
};
use nomadd_state::{DependencyGates, State};

use crate::ask::Ask;
use crate::feasible;
use crate::fleet::Fleet;
use crate::generic::allocations_by_group;
use crate::ids::Random;
use crate::offer::ResourceTable;
use crate::reconcile::canary::is_canary;
use crate::reconcile::classify::{has_completed, has_successor, is_terminal};
use crate::reconcile::{deployment, reschedule};

mod capacity;
mod dependencies;
mod distinct;
mod obstacles;
mod services;
mod volumes;

/// The number of nodes with free capacity on which port, core and device assignment is tried.
const MAX_ASSIGNMENTS_TRIED: usize = 64;

/// The problem of one group or of the whole job, with suggested remedies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Explanation {
    /// The group, or empty for the whole job.
    pub group: SharedStr,
    /// A one-sentence summary.
    pub summary: String,
    /// The causes, most important first.
    pub reasons: Vec<String>,
    /// Suggested remedies.
    pub suggestions: Vec<String>,
}

/// Explains a job. Returns nothing if the job is in its desired state.
pub fn why(state: &State, job: &Job) -> Vec<Explanation> {
    let mut explanations = Vec::new();
    if job.stop {
        explanations.push(Explanation {
            summary: format!("job {:?} is stopped", job.id),
            reasons: vec!["the job was stopped, so none of its allocations run".to_owned()],
            suggestions: vec![format!("start it again with {}", format_command("job start", &job.namespace, &job.id))],
            ..Explanation::default()
        });
        return explanations;
    }
    // Its children have the allocations.
    if nomadd_state::is_parent_job(job) {
        return explanations;
    }
    explanations.extend(explain_evaluations(state, job));
    let gates = state.dependency_gates(job);
    let fleet = Fleet::new(state);
    let by_group: BTreeMap<_, _> =
        allocations_by_group(state, &job.namespace, &job.id, Some(job)).into_iter().collect();
    let evaluations = state.evaluations_by_job(&job.namespace, &job.id);
    let blocked = evaluations.filter(|evaluation| evaluation.status == EvaluationStatus::Blocked);
    let blocked: BTreeSet<&SharedStr> = blocked.flat_map(|evaluation| evaluation.failed_tg_allocs.keys()).collect();
    for group in &job.task_groups {
        let allocations = by_group.get(&group.name).map_or(&[][..], Vec::as_slice);
        let status = GroupStatus { allocations, is_blocked: blocked.contains(&group.name) };
        explanations.extend(explain_group(state, &fleet, job, group, &gates, status));
    }
    explanations
}

/// Reports an evaluation that is unprocessed or has failed.
fn explain_evaluations(state: &State, job: &Job) -> Option<Explanation> {
    let newest = state.evaluations_by_job(&job.namespace, &job.id).max_by_key(|evaluation| evaluation.modify_index)?;
    let (summary, suggestion) = match newest.status {
        EvaluationStatus::Pending if newest.wait_until.unix_nanos() == 0 => (
            "an evaluation of the job has not been processed yet",
            "wait a moment; if this persists, evaluate the job again",
        ),
        EvaluationStatus::Failed => ("the last evaluation of the job failed", "evaluate the job again"),
        // Failed placements are reported with their groups.
        EvaluationStatus::Blocked if newest.failed_tg_allocs.is_empty() && newest.waiting_groups.is_empty() => {
            ("an evaluation of the job is blocked", "wait a moment; if this persists, evaluate the job again")
        }
        _ => return None,
    };
    Some(Explanation {
        summary: summary.to_owned(),
        reasons: match newest.status_description.as_str() {
            "" => Vec::new(),
            description => vec![format!("evaluation {}: {description}", newest.id.short())],
        },
        suggestions: vec![format!("{suggestion} ({})", format_command("job eval", &job.namespace, &job.id))],
        ..Explanation::default()
    })
}

/// One group's allocations, and whether its placement is blocked.
#[derive(Clone, Copy)]
struct GroupStatus<'a> {
    allocations: &'a [Arc<Allocation>],
    /// Whether a blocked evaluation waits to place the group. During an update this can hold although no allocation is
    /// missing.
    is_blocked: bool,
}

fn explain_group(
    state: &State,
    fleet: &Fleet,
    job: &Job,
    group: &TaskGroup,
    gates: &DependencyGates,
    status: GroupStatus<'_>,
) -> Option<Explanation> {
    let GroupStatus { allocations, is_blocked } = status;
    let mut explanation = Explanation { group: group.name.clone(), ..Explanation::default() };
    let is_old = |allocation: &Allocation| allocation.job_version != job.version;
    let allocations: Vec<_> = allocations
        .iter()
        .filter(|allocation| allocation.job_create_index == job.create_index)
        // A batch allocation that finished under an older version does not count for this one.
        .filter(|allocation| !(job.kind.is_batch() && is_old(allocation) && is_terminal(allocation)))
        .collect();
    // The canaries of a service job are in addition to its count.
    let is_extra_canary = |allocation: &Allocation| !job.kind.is_system() && is_canary(allocation);
    let is_finished_batch = |allocation: &Allocation| job.kind.is_batch() && has_completed(allocation);
    let counted = allocations
        .iter()
        .filter(|allocation| !is_terminal(allocation) && !is_extra_canary(allocation) || is_finished_batch(allocation))
        .count();
    let old = allocations.iter().filter(|allocation| is_old(allocation) && !is_terminal(allocation)).count();
    let running = allocations
        .iter()
        .filter(|allocation| allocation.client_status == ClientStatus::Running && !is_terminal(allocation))
        .count();
    let completed = allocations.iter().filter(|allocation| is_finished_batch(allocation)).count();
    let ask = Ask::new(job, group, state);
    let desired = match job.kind.is_system() && group.count > 0 {
        true => fleet
            .rows()
            .iter()
            .zip(state.nodes())
            .filter(|(row, node)| {
                row.ready
                    && feasible::is_in_pool_and_datacenters(job, node)
                    && feasible::check_class_and_node(&ask, node).is_ok()
            })
            .count(),
        false => usize::try_from(group.count).unwrap_or(0),
    };
    let missing = desired.saturating_sub(counted);
    let outdated = desired.min(counted).saturating_sub(counted - old);
    // Failed allocations still count towards the group's count. Their own explanations, below, cover rescheduling.
    let failed = allocations.iter().filter(|allocation| is_failed_and_unreplaced(allocation)).count().min(missing);
    // A system job does not count the nodes that it cannot use, but those that only need an upgrade are worth naming.
    let awaits_upgrade = |node: &Arc<Node>| {
        obstacles::check_readiness_and_location(job, node).is_ok()
            && !feasible::missing_features(&ask, node).is_empty()
            && ask.rules().all(|rule| rule.matches(node))
    };
    let lacks_nodes =
        job.kind.is_system() && group.count > 0 && (desired == 0 && counted == 0 || state.nodes().any(awaits_upgrade));
    let dependency_state = gates.state_for_group(&group.name);
    if dependency_state != DependencyState::Met && missing + outdated > 0 {
        dependencies::explain(state, job, group, gates, &mut explanation);
    } else if missing > failed || is_blocked || lacks_nodes {
        // A system job needs no placement on a node that already runs it.
        let occupies_node = |allocation: &Allocation| {
            job.kind.is_system() && !is_old(allocation) && (!is_terminal(allocation) || is_finished_batch(allocation))
        };
        let occupied_nodes = allocations
            .iter()
            .filter(|allocation| occupies_node(allocation))
            .map(|allocation| allocation.node_id)
            .collect();
        explain_missing(state, fleet, job, &ask, &occupied_nodes, &mut explanation);
    }
    explain_allocations(state, job, &allocations, &mut explanation);
    if let Some(latest) = state.latest_deployment(&job.namespace, &job.id) {
        let is_current = latest.belongs_to_job_version(job);
        if is_current && matches!(latest.status, DeploymentStatus::Paused | DeploymentStatus::Failed) {
            explanation.reasons.push(format!("deployment {}: {}", latest.id.short(), latest.status_description));
            explanation.suggestions.push(match latest.status {
                DeploymentStatus::Paused => {
                    format!(
                        "resume it with {}",
                        format_command("deployment resume", &job.namespace, &latest.id.short())
                    )
                }
                _ => "fix the job and run it again, or revert to the previous version".to_owned(),
            });
        } else if is_current
            && latest.status == DeploymentStatus::Running
            && !deployment::is_healthy(latest, &group.name)
        {
            explain_deployment(state, latest, group, &mut explanation);
        }
    }
    explanation.reasons.dedup();
    explanation.suggestions.sort();
    explanation.suggestions.dedup();
    explanation.summary = match missing {
        0 if outdated > 0 => format!("{outdated} of {desired} still run an older version, {running} are running"),
        0 if explanation.reasons.is_empty() => return None,
        0 if job.kind.is_batch() => format!("{completed} of {desired} are complete, {running} are running"),
        0 => format!("{running} of {desired} are running"),
        _ if dependency_state == DependencyState::Failed => {
            format!("{missing} of {desired} will not run because a dependency failed")
        }
        _ if dependency_state == DependencyState::Waiting => {
            format!("{missing} of {desired} wait for dependencies, {running} are running")
        }
        _ if failed == missing => format!("{failed} of {desired} have failed, {running} are running"),
        _ if failed > 0 => {
            let unplaced = missing - failed;
            format!("{failed} of {desired} have failed, {unplaced} are not placed, {running} are running")
        }
        _ => format!("{missing} of {desired} are not placed, {running} are running"),
    };
    Some(explanation)
}

/// Whether an allocation has failed and has no replacement.
fn is_failed_and_unreplaced(allocation: &Allocation) -> bool {
    allocation.client_status == ClientStatus::Failed
        && !has_successor(allocation)
        && !allocation.desired_status.is_terminal()
}

/// Formats a command, with its namespace flag, so that it can be copied.
fn format_command(name: &str, namespace: &str, arguments: &str) -> String {
    match namespace {
        "" | "default" => format!("`nomadctl {name} {arguments}`"),
        namespace => format!("`nomadctl {name} -namespace {namespace} {arguments}`"),
    }
}

/// The deployment that the scheduler treats as current.
fn current_deployment<'a>(state: &'a State, job: &Job) -> Option<&'a Deployment> {
    let latest = state.latest_deployment(&job.namespace, &job.id).map(|deployment| &**deployment);
    deployment::current_and_cancellation(Some(job), latest).0
}

fn explain_deployment(
    state: &State,
    current_deployment: &Deployment,
    group: &TaskGroup,
    explanation: &mut Explanation,
) {
    let Some(group_state) = current_deployment.task_groups.get(&group.name) else { return };
    if deployment::is_canarying(Some(current_deployment), &group.name) {
        let (healthy, desired) = (state.healthy_canary_count(group_state), group_state.desired_canaries);
        explanation
            .reasons
            .push(format!("the update waits for a promotion; {healthy} of {desired} canaries are healthy"));
        if healthy >= desired {
            let promote =
                format_command("deployment promote", &current_deployment.namespace, &current_deployment.id.short());
            explanation.suggestions.push(format!("promote them with {promote}"));
        }
    }
    let waiting = group_state.placed_allocs - group_state.healthy_allocs - group_state.unhealthy_allocs;
    if group_state.unhealthy_allocs > 0 {
        explanation.reasons.push(format!(
            "{} of the new version are unhealthy, so no more are replaced",
            group_state.unhealthy_allocs
        ));
    } else if waiting > 0 && group.update.as_ref().is_some_and(|update| update.health_check == "manual") {
        explanation.reasons.push(format!("{waiting} of the new version wait for their health to be set manually"));
        explanation
            .suggestions
            .push(format!("set it with PUT /v1/deployment/allocation-health/{}", current_deployment.id));
    } else if waiting > 0 {
        let min_healthy_time = group.update.as_ref().map(|update| update.min_healthy_time).unwrap_or_default();
        explanation
            .reasons
            .push(format!("{waiting} of the new version have not been healthy for {min_healthy_time} yet"));
    } else if explanation.reasons.is_empty() {
        let (healthy, total) = (group_state.healthy_allocs, group_state.desired_total);
        explanation.reasons.push(format!("{healthy} of {total} of the new version are healthy so far"));
    }
}

/// Explains why no node accepts the group, and which node comes closest.
fn explain_missing(
    state: &State,
    fleet: &Fleet,
    job: &Job,
    ask: &Ask<'_>,
    occupied_nodes: &BTreeSet<NodeId>,
    explanation: &mut Explanation,
) {
    let nodes: Vec<&Node> = state.nodes().map(|node| &**node).collect();
    if nodes.is_empty() {
        explanation.reasons.push("the cluster has no nodes".to_owned());
        explanation.suggestions.push("start an agent with its client enabled".to_owned());
        return;
    }
    let total = nodes.len();
    let mut counts: BTreeMap<String, (usize, String)> = BTreeMap::new();
    let mut record = |reason: String, suggestion: String| {
        counts.entry(reason).or_insert((0, suggestion)).0 += 1;
    };
    let (mut feasible_nodes, mut excluded) = (Vec::new(), Vec::new());
    let unplaced = volumes::UnplacedVolumes::new(state, ask);
    let mut general_findings = BTreeSet::new();
    for node in nodes {
        if let Err((reason, suggestion)) = obstacles::check_readiness_and_location(job, node) {
            record(reason, suggestion);
            continue;
        }
        let mut node_obstacles = obstacles::collect(ask, node);
        let volume_findings =
            if occupied_nodes.contains(&node.id) { Vec::new() } else { unplaced.findings(state, ask, node) };
        let is_excluded = !node_obstacles.is_empty() || !volume_findings.is_empty();
        for finding in volume_findings {
            match finding {
                volumes::Finding::General(reason, suggestion) => drop(general_findings.insert((reason, suggestion))),
                volumes::Finding::PerNode(reason, suggestion) => node_obstacles.push((reason, suggestion)),
            }
        }
        if is_excluded {
            excluded.push(node);
        } else if !occupied_nodes.contains(&node.id) {
            feasible_nodes.push(node);
        }
        node_obstacles.into_iter().for_each(|(reason, suggestion)| record(reason, suggestion));
    }
    for (reason, suggestion) in general_findings {
        explanation.reasons.push(reason);
        explanation.suggestions.push(suggestion);
    }
    explanation.suggestions.extend(obstacles::upgrade_advice(ask, &excluded));
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
    for (reason, (count, suggestion)) in counts {
        explanation.reasons.push(format!("{count} of {total} nodes {reason}"));
        if !suggestion.is_empty() {
            explanation.suggestions.push(suggestion);
        }
    }
    if !feasible_nodes.is_empty() {
        capacity::explain_resources(state, fleet, ask, &feasible_nodes, explanation);
    } else if occupied_nodes.is_empty() {
        capacity::explain_capacity_also_missing(fleet, ask, &excluded, explanation);
    }
}

/// Explains a group that is unplaced despite free capacity: `distinct_*`, ports, devices or the deployment block it, or
/// the scheduler has not run yet.
fn explain_unplaced_with_capacity(
    state: &State,
    ask: &Ask<'_>,
    nodes: &[&Node],
    fitting: &[&Node],
    explanation: &mut Explanation,
) {
    let mut candidates = fitting.to_vec();
    let ruled_out = distinct::rule_out(state, ask, &mut candidates);
    if !ruled_out.is_empty() {
        explanation.suggestions.push("add nodes, or lower the count".to_owned());
    }
    for (rule, count) in ruled_out {
        explanation.reasons.push(format!("{rule}: that rules out {count} of {} suitable nodes", nodes.len()));
    }
    let ports = ask.network.into_iter().flat_map(|network| &network.reserved_ports);
    for port in ports.filter(|port| !port.ignore_collision) {
        let is_port_taken = |node: &Node| {
            let usage = state.node_usage(node.id);
            let number = u16::try_from(port.value).unwrap_or(0);
            usage.is_some_and(|usage| usage.addresses().any(|address| usage.port_use_count(address, number) > 0))
        };
        candidates.retain(|node| !is_port_taken(node));
        let count = nodes.iter().filter(|node| is_port_taken(node)).count();
        if count > 0 {
            explanation.reasons.push(format!(
                "static port {} is taken on {count} of {} suitable nodes",
                port.value,
                nodes.len()
            ));
            explanation.suggestions.push(format!("use a dynamic port instead of the static port {}", port.value));
        }
    }
    if candidates.is_empty() {
        return;
    }
    if let Some(failures) = assignment_failures(state, ask, &candidates) {
        let failures: Vec<String> = failures.into_iter().collect();
        explanation.reasons.push(format!(
            "nodes with free capacity cannot assign the requested ports, cores or devices: {}",
            failures.join("; ")
        ));
        return;
    }
    let (count, job) = (candidates.len(), ask.job);
    let current = current_deployment(state, job);
    // A system job is placed on new nodes regardless of its deployment's status.
    if !job.kind.is_system() && !deployment::allows_new_placements(current, &ask.group.name) {
        let status_text = match current.map(|deployment| deployment.status) {
            Some(DeploymentStatus::Failed) => "has failed; submit a changed version",
            _ => "allows no further placements",
        };
        explanation.reasons.push(format!("{count} nodes have capacity now, but the deployment {status_text}"));
        return;
    }
    explanation.reasons.push(format!("{count} nodes have capacity now, but the job has not been re-evaluated yet"));
    explanation
        .suggestions
        .push(format!("{} re-evaluates it now", format_command("job eval", &job.namespace, &job.id)));
}

/// The reasons that port, core or device assignment fails on these nodes, or `None` if it succeeds on one.
fn assignment_failures(state: &State, ask: &Ask<'_>, nodes: &[&Node]) -> Option<BTreeSet<String>> {
    let mut random = Random::new(0, EvaluationId::NONE);
    let mut assignment_error = |node: &Node| {
        let allocated = state.allocations_by_node(node.id).filter(|allocation| state.holds_resources(allocation));
        ResourceTable::new(node, allocated.map(|allocation| &*allocation.allocated_resources))
            .assign_resources(ask, node, &mut random)
            .err()
    };
    nodes.iter().take(MAX_ASSIGNMENTS_TRIED).map(|node| assignment_error(node)).collect()
}

/// Explains why allocations are not running. Identical reasons are reported once, for the first allocation.
fn explain_allocations(state: &State, job: &Job, allocations: &[&Arc<Allocation>], explanation: &mut Explanation) {
    let mut findings: BTreeMap<String, (String, Option<String>, usize)> = BTreeMap::new();
    for allocation in allocations {
        for (text, suggestion) in explain_allocation(state, job, allocation) {
            findings.entry(text).or_insert_with(|| (allocation.id.short(), suggestion, 0)).2 += 1;
        }
    }
    for (text, (first_id, suggestion, count)) in findings {
        explanation.reasons.push(match count {
            1 => format!("allocation {first_id}{text}"),
            _ => format!("allocation {first_id} (and {} more){text}", count - 1),
        });
        explanation.suggestions.extend(suggestion);
    }
}

/// Explains why an allocation is not running, as pairs of a text that follows its ID and an optional remedy.
fn explain_allocation(state: &State, job: &Job, allocation: &Allocation) -> Vec<(String, Option<String>)> {
    let mut findings = Vec::new();
    if allocation.desired_status.is_terminal() || has_successor(allocation) {
        return findings;
    }
    match allocation.client_status {
        ClientStatus::Failed => {
            for (name, task) in allocation.task_states.iter().filter(|(_, task)| task.failed) {
                findings.push((
                    format!(" failed: task {name}: {}", last_cause(task)),
                    logs_suggestion(allocation, name, task),
                ));
            }
            if findings.is_empty() {
                findings.push((format!(" failed: {}", allocation.client_description), None));
            }
            let policy = reschedule::policy(state.job_for_allocation(allocation).map(|job| &**job), allocation);
            let never_healthy_in_failed_deployment =
                deployment::never_healthy_in_failed_deployment(current_deployment(state, job), allocation);
            match reschedule::next_reschedule_time(policy, allocation, reschedule::failed_at(allocation)) {
                _ if never_healthy_in_failed_deployment && !job.kind.is_system() => {
                    let text = " stays failed: its deployment has failed; submit a changed version";
                    findings.push((text.to_owned(), None));
                }
                Some(due_at) => findings.push((format!(" will be rescheduled at {due_at}"), None)),
                None if !job.kind.is_system() => {
                    findings.push((" stays failed: its reschedule policy allows no further attempt".to_owned(), None));
                }
                None => {}
            }
        }
        ClientStatus::Unknown => {
            let is_unreachable = state.node(allocation.node_id).is_some_and(|node| node.status != NodeStatus::Ready);
            let suggestion = format!(
                "if its host is permanently gone, `nomadctl operator api -X PUT /v1/node/{}/purge` reschedules its work \
                 elsewhere now",
                allocation.node_id
            );
            let text = format!(" is unknown: node {} is disconnected", allocation.node_name);
            findings.push((text, is_unreachable.then_some(suggestion)));
        }
        ClientStatus::Pending | ClientStatus::Running => {
            let node = state.node(allocation.node_id);
            if let Some(node) = node.filter(|node| node.status != NodeStatus::Ready) {
                findings.push((format!(" is on node {}, which is {}", node.name, node.status), None));
            }
            for (name, task) in allocation.task_states.iter().filter(|(_, task)| task.state == TaskStatus::Pending) {
                if let Some(wait) = services::template_wait(&allocation.namespace, name, task) {
                    findings.push(wait);
                    continue;
                }
                let suggestion = logs_suggestion(allocation, name, task);
                let text = if suggestion.is_some() { "is restarting" } else { "has not started" };
                findings.push((format!(": task {name} {text}: {}", last_cause(task)), suggestion));
            }
            findings.extend(services::failing_checks(state, allocation));
            if allocation.client_status == ClientStatus::Pending {
                findings.extend(volumes::pending_reasons(state, allocation));
            }
            if allocation.task_states.is_empty() && allocation.client_status == ClientStatus::Pending {
                findings.push((format!(": node {} has not started it yet", allocation.node_name), None));
            }
        }
        ClientStatus::Complete | ClientStatus::Lost => {}
    }
    findings
}

/// The command that shows a task's logs, unless it never started.
fn logs_suggestion(allocation: &Allocation, name: &str, task: &nomadd_model::TaskState) -> Option<String> {
    if task.started_at.unix_nanos() == 0 {
        return None;
    }
    let arguments = format!("-stdout -stderr {} {name}", allocation.id.short());
    Some(format!("check its logs: {}", format_command("alloc logs", &allocation.namespace, &arguments)))
}

/// The message of the last task event that states a cause rather than a consequence.
fn last_cause(task: &nomadd_model::TaskState) -> String {
    let cause = task.events.iter().rev().find(|event| {
        !matches!(
            event.kind,
            TaskEventKind::Restarting
                | TaskEventKind::NotRestarting
                | TaskEventKind::AllocUnhealthy
                | TaskEventKind::Killing
                | TaskEventKind::Killed
        )
    });
    cause.or(task.events.last()).map_or_else(|| "no event yet".to_owned(), |event| event.display_message())
}
