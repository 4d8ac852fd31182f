//! Preemption: selects allocations of lower-priority jobs to evict so that a placement fits.
//!
//! The generic and system schedulers try it when no node has capacity, for the job types that the scheduler
//! configuration enables. A row is a node's index in the fleet, the scheduler's cached table of nodes. An ask is what
//! one allocation of the group requires.

use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use nomadd_model::{Allocation, JobType, SchedulerConfiguration};
use nomadd_state::{ComparableResources, State};

use crate::offer::amount_on_node;
use crate::placer::{NodeChoice, PlacementRequest, PlacementRun, Placer};
use crate::rank::binpack::{self, ResourceAmount};

/// The minimum priority difference between the job and a victim.
const MIN_PRIORITY_DELTA: i64 = 10;
/// The maximum number of nodes whose victims are compared, because a fleet may have thousands.
const MAX_NODES_COMPARED: usize = 256;
/// The cost added to a victim for each eviction beyond its group's `max_parallel`. Victims with a lower cost are chosen
/// first.
const PARALLEL_PENALTY: f64 = 50.0;

/// Whether jobs of a kind may preempt.
pub fn is_enabled(configuration: &SchedulerConfiguration, kind: JobType) -> bool {
    let preemption = &configuration.preemption_config;
    match kind {
        JobType::Service => preemption.service_scheduler_enabled,
        JobType::Batch => preemption.batch_scheduler_enabled,
        JobType::System => preemption.system_scheduler_enabled,
        JobType::SystemBatch => preemption.sys_batch_scheduler_enabled,
    }
}

/// An allocation that could be preempted.
#[derive(Debug, Clone)]
struct Victim {
    allocation: Arc<Allocation>,
    priority: i64,
    amount: ResourceAmount,
    /// How many allocations of its group may be evicted at once; 0 means no limit.
    max_parallel_evictions: i64,
}

/// Places an allocation on the node where preemption costs least.
pub fn place(
    run: &mut PlacementRun<'_, '_>,
    placer: &mut Placer<'_>,
    request: &PlacementRequest,
) -> Option<NodeChoice> {
    let state = placer.state;
    if !is_enabled(state.scheduler_configuration(), run.ask.job.kind) {
        return None;
    }
    let rows = run.feasible_rows();
    let start = placer.random.below(rows.len() as u64) as usize;
    let mut options = Vec::new();
    for row in rows.iter().cycle().skip(start).take(rows.len()).copied() {
        if let Some((score, victims)) = victims_on(run, placer, row) {
            options.push((score, row, victims));
            if options.len() == MAX_NODES_COMPARED {
                break;
            }
        }
    }
    options.sort_by(|left, right| right.0.partial_cmp(&left.0).unwrap_or(Ordering::Equal).then(left.1.cmp(&right.1)));
    options.into_iter().find_map(|(_, row, victims)| evict_and_place(run, placer, request, row, victims))
}

/// Preempts on one specific node, for system jobs.
pub fn place_on(
    run: &mut PlacementRun<'_, '_>,
    placer: &mut Placer<'_>,
    request: &PlacementRequest,
    row: u32,
) -> Option<NodeChoice> {
    if !is_enabled(placer.state.scheduler_configuration(), run.ask.job.kind) {
        return None;
    }
    let (_, victims) = victims_on(run, placer, row)?;
    evict_and_place(run, placer, request, row, victims)
}

/// Whether preemption could free enough CPU, memory and disk on a node.
pub fn frees_enough_on(run: &PlacementRun<'_, '_>, placer: &Placer<'_>, row: u32) -> bool {
    is_enabled(placer.state.scheduler_configuration(), run.ask.job.kind)
        && victims_on(run, placer, row).is_some_and(|(_, victims)| !victims.is_empty())
}

/// The victims that free enough CPU, memory and disk on a node, and the node's score without them.
fn victims_on(run: &PlacementRun<'_, '_>, placer: &Placer<'_>, row: u32) -> Option<(f64, Vec<Victim>)> {
    let (node_row, node) = placer.fleet.row(row).zip(placer.fleet.node(row))?;
    if node_row.allocations == 0 {
        return None;
    }
    let amount = amount_on_node(run.ask, node);
    let candidates = candidates(placer, run, row);
    let free = node_row.capacity.minus(node_row.used);
    let preempted_count = |victim: &Victim| placer.preempted_count(&victim.allocation);
    let victims = choose_victims(amount, free, candidates, &preempted_count)?;
    let freed = victims.iter().fold(ResourceAmount::default(), |sum, victim| sum.plus(victim.amount));
    let used = node_row.used.minus(freed).plus(amount);
    let binpack_score = binpack::fit_score(placer.algorithm(), used, node_row.capacity);
    let score = match victims.is_empty() {
        true => binpack_score,
        false => (binpack_score + binpack::preemption_score(victims.iter().map(|victim| victim.priority))) / 2.0,
    };
    Some((score, victims))
}

/// Places on a node by evicting its victims. Ports, cores and devices may require further victims.
fn evict_and_place(
    run: &mut PlacementRun<'_, '_>,
    placer: &mut Placer<'_>,
    request: &PlacementRequest,
    row: u32,
    mut victims: Vec<Victim>,
) -> Option<NodeChoice> {
    for victim in &victims {
        run.stop(placer, &victim.allocation);
    }
    run.rescore(placer, row);
    let mut choice = run.place_on(placer, row, request);
    if choice.is_none() && run.ask.needs_assignment() {
        for victim in candidates(placer, run, row).into_iter().filter(holds_exclusive_resources) {
            run.stop(placer, &victim.allocation);
            victims.push(victim);
            run.rescore(placer, row);
            choice = run.place_on(placer, row, request);
            if let Some(initial_choice) = choice.take() {
                choice = spare_unneeded_victims(run, placer, request, initial_choice, &mut victims);
                break;
            }
        }
    }
    match &mut choice {
        Some(choice) if !victims.is_empty() => {
            choice.preempted = victims.iter().map(|victim| victim.allocation.id).collect();
            for victim in &victims {
                placer.record_preempted(&victim.allocation);
            }
        }
        _ => {
            for victim in &victims {
                run.undo_stop(placer, &victim.allocation);
            }
            if choice.is_none() {
                run.recompute_exclusion(placer, row, request);
            }
        }
    }
    choice
}

/// Spares the victims whose port, core or device is not needed; the last victim is always needed. Returns the resulting
/// choice.
fn spare_unneeded_victims(
    run: &mut PlacementRun<'_, '_>,
    placer: &mut Placer<'_>,
    request: &PlacementRequest,
    mut choice: NodeChoice,
    victims: &mut Vec<Victim>,
) -> Option<NodeChoice> {
    let row = choice.row;
    for index in (0..victims.len().saturating_sub(1)).rev() {
        if let Some(resources) = &choice.resources {
            placer.withdraw_offer(row, resources);
        }
        let allocation = victims[index].allocation.clone();
        run.undo_stop(placer, &allocation);
        choice = match run.place_on(placer, row, request) {
            Some(choice_without_victim) => {
                victims.remove(index);
                choice_without_victim
            }
            None => {
                run.stop(placer, &allocation);
                run.rescore(placer, row);
                run.place_on(placer, row, request)?
            }
        };
    }
    Some(choice)
}

/// Whether the victim holds a port, core or device.
fn holds_exclusive_resources(victim: &Victim) -> bool {
    let resources = ComparableResources::from_resources(&victim.allocation.allocated_resources);
    !(resources.ports.is_empty() && resources.cores.is_empty() && resources.devices.is_empty())
}

/// The possible victims on a node: other jobs' allocations of sufficiently lower priority, lowest first.
fn candidates(placer: &Placer<'_>, run: &PlacementRun<'_, '_>, row: u32) -> Vec<Victim> {
    let (state, job) = (placer.state, run.ask.job);
    let Some(node) = placer.fleet.node(row) else { return Vec::new() };
    let mut victims: Vec<Victim> = state
        .allocations_by_node(node.id)
        .filter(|allocation| {
            state.holds_resources(allocation)
                && !allocation.desired_status.is_terminal()
                && !placer.is_stopped(allocation.id)
                && (allocation.job_id != job.id || allocation.namespace != job.namespace)
        })
        .filter_map(|allocation| victim(state, allocation))
        .filter(|victim| victim.priority <= job.priority - MIN_PRIORITY_DELTA)
        .collect();
    victims.sort_by_key(|victim| (victim.priority, victim.allocation.id));
    victims
}

fn victim(state: &State, allocation: &Arc<Allocation>) -> Option<Victim> {
    let job = state.job_for_allocation(allocation)?;
    let group = job.group(&allocation.task_group);
    Some(Victim {
        allocation: allocation.clone(),
        priority: job.priority,
        amount: ResourceAmount::from_comparable(&ComparableResources::from_resources(&allocation.allocated_resources)),
        max_parallel_evictions: group
            .and_then(|group| group.migrate.as_ref())
            .map_or(0, |migrate| migrate.max_parallel),
    })
}

/// Chooses victims by priority, and then by how closely they match the shortfall. Returns `None` if they do not free
/// enough.
fn choose_victims(
    ask: ResourceAmount,
    mut free: ResourceAmount,
    candidates: Vec<Victim>,
    preempted_count: &dyn Fn(&Victim) -> i64,
) -> Option<Vec<Victim>> {
    let is_enough = |free: ResourceAmount| ResourceAmount::default().exceeded_dimension(ask, free).is_none();
    let mut needed = ask;
    let mut chosen: Vec<Victim> = Vec::new();
    let mut remaining = candidates;
    while !is_enough(free) {
        let lowest = remaining.iter().map(|victim| victim.priority).min()?;
        let cost = |victim: &Victim| {
            let in_same_group = |other: &&Victim| {
                let (this, other) = (&victim.allocation, &other.allocation);
                this.job_id == other.job_id && this.namespace == other.namespace && this.task_group == other.task_group
            };
            let count = preempted_count(victim) + chosen.iter().filter(in_same_group).count() as i64;
            resource_distance(needed, victim, count)
        };
        let (position, _) = remaining
            .iter()
            .enumerate()
            .filter(|(_, victim)| victim.priority == lowest)
            .map(|(position, victim)| (position, cost(victim)))
            .min_by(|left, right| left.1.partial_cmp(&right.1).unwrap_or(Ordering::Equal))?;
        let victim = remaining.remove(position);
        free = free.plus(victim.amount);
        needed = needed.minus(victim.amount);
        chosen.push(victim);
    }
    // A large victim may make earlier ones unnecessary. Spare those with the highest priority first.
    chosen.sort_by_key(|victim| Reverse(victim.priority));
    chosen.retain(|victim| {
        let free_without_victim = free.minus(victim.amount);
        let is_needed = !is_enough(free_without_victim);
        if !is_needed {
            free = free_without_victim;
        }
        is_needed
    });
    Some(chosen)
}

fn resource_distance(ask: ResourceAmount, victim: &Victim, preempted_count: i64) -> f64 {
    let relative_gap = |ask: i64, used: i64| if ask > 0 { (ask - used) as f64 / ask as f64 } else { 0.0 };
    let amount = victim.amount;
    let (cpu, memory, disk) = (
        relative_gap(ask.cpu, amount.cpu),
        relative_gap(ask.memory, amount.memory),
        relative_gap(ask.disk, amount.disk),
    );
    let penalty = match victim.max_parallel_evictions {
        limit if limit > 0 && preempted_count >= limit => (preempted_count + 1 - limit) as f64 * PARALLEL_PENALTY,
        _ => 0.0,
    };
    (cpu * cpu + memory * memory + disk * disk).sqrt() + penalty
}

#[cfg(test)]
mod tests {
    use super::*;

    fn victim(name: &str, priority: i64, cpu: i64, memory: i64) -> Victim {
        Victim {
            allocation: Arc::new(Allocation { name: name.into(), ..Allocation::default() }),
            priority,
            amount: ResourceAmount { cpu, memory, disk: 0 },
            max_parallel_evictions: 0,
        }
    }

    fn chosen_names(cpu: i64, free: i64, candidates: Vec<Victim>) -> Option<Vec<String>> {
        let free = ResourceAmount { cpu: free, memory: 10_000, disk: 10_000 };
        let victims = choose_victims(ResourceAmount { cpu, memory: 0, disk: 0 }, free, candidates, &|_| 0)?;
        Some(victims.iter().map(|victim| victim.allocation.name.to_string()).collect())
    }

    #[test]
    fn evicts_lowest_priority_first_and_no_more_than_needed() {
        let candidates = || vec![victim("small", 10, 100, 0), victim("close", 10, 480, 0), victim("big", 20, 5000, 0)];
        for (cpu, free, expected) in [
            (500, 20, Some(vec!["close"])),
            (500, 500, Some(vec![])),
            (560, 0, Some(vec!["close", "small"])),
            (600, 0, Some(vec!["big"])),
            (9000, 0, None),
        ] {
            let expected = expected.map(|names: Vec<&str>| names.iter().map(|name| (*name).to_owned()).collect());
            assert_eq!(chosen_names(cpu, free, candidates()), expected, "{cpu} with {free} free");
        }
    }
}
