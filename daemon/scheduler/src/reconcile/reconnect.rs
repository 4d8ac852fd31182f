//! Decides whether the original allocation or its replacement keeps running after a client reconnects.

use std::sync::Arc;

use nomadd_model::{Allocation, ClientStatus, DesiredStatus, Job, NodeStatus, Time};

use crate::reconcile::AllocationChange;
use crate::reconcile::classify::{has_completed, is_healthy, is_healthy_or_unknown, is_terminal, needs_reconnect};
use crate::reconcile::{AllocationSet, GroupResult, ReconcileContext, deployment, reason};

/// Keeps treating allocations as unknown while their node is still disconnected. A client's update can arrive before
/// its heartbeat, and a flapping node is not marked ready at once. The replacement stays until the node is ready, and
/// only then is one of the two chosen.
pub fn keep_unknown_until_node_ready(cx: &ReconcileContext<'_>, allocations: &mut [Arc<Allocation>]) {
    for allocation in allocations {
        let has_reported = matches!(allocation.client_status, ClientStatus::Running | ClientStatus::Pending);
        let should_run = allocation.desired_status == DesiredStatus::Run;
        if has_reported && should_run && needs_reconnect(allocation) && is_still_disconnected(cx, allocation) {
            Arc::make_mut(allocation).client_status = ClientStatus::Unknown;
        }
    }
}

/// Whether an unknown allocation's node is still disconnected, without the allocation being lost.
fn is_still_disconnected(cx: &ReconcileContext<'_>, allocation: &Allocation) -> bool {
    let Some(node) = (cx.node_by_id)(allocation.node_id) else { return false };
    let rules = cx.disconnect_rules(allocation);
    if rules.replace {
        return node.status == NodeStatus::Disconnected && rules.lost_after.is_some();
    }
    // The `unknown` entry in the allocation's state history may be from an earlier disconnect, because not every
    // reconnect is recorded.
    let is_unreachable = matches!(node.status, NodeStatus::Disconnected | NodeStatus::Down);
    is_unreachable && allocation.alloc_modify_index > node.last_missed_heartbeat_index
}

/// Decides for every reconnecting allocation. Winners join the untainted set and losers leave it.
pub fn reconcile(
    cx: &ReconcileContext<'_>,
    reconnecting: AllocationSet,
    untainted: &mut AllocationSet,
    result: &mut GroupResult,
) {
    result.desired_updates.reconnect += reconnecting.len() as u64;
    // A replacement's node may have disconnected too, so each allocation is compared with its successors.
    let mut newest_first: Vec<_> = reconnecting.into_iter().collect();
    newest_first.sort_by_key(|(_, original)| std::cmp::Reverse(original.create_index));
    for (id, original) in newest_first {
        if original.client_status == ClientStatus::Failed {
            result.desired_updates.stop += 1;
            result.stop(&original, reason::RESCHEDULED, None);
            continue;
        }
        // If a replacement has completed the batch work, keeping the original would displace another part of that work.
        let is_redundant =
            cx.is_batch_job && untainted.values().any(|other| other.name == original.name && has_completed(other));
        let transition = &original.desired_transition;
        let must_stop = is_redundant
            || is_outdated(cx, &original)
            || original.desired_status != DesiredStatus::Run
            || [transition.migrate, transition.reschedule, transition.force_reschedule].contains(&Some(true));
        if must_stop {
            result.desired_updates.stop += 1;
            result.stop(&original, reason::NOT_NEEDED, None);
            continue;
        }
        let replacements: Vec<_> = untainted
            .values()
            .filter(|other| other.name == original.name && other.create_index > original.create_index)
            .filter(|other| !is_terminal(other))
            .cloned()
            .collect();
        let job = (cx.job_for_allocation)(&original);
        let original_loses = replacements.iter().any(|replacement| {
            let update_started = !cx.runs_current_version(&original)
                && cx.runs_current_version(replacement)
                && replacement.client_status != ClientStatus::Unknown;
            update_started && is_next_to_update(cx, &original, untainted)
                || replacement_wins(job.as_deref(), &original, replacement)
        });
        if original_loses {
            result.desired_updates.stop += 1;
            result.stop(&original, reason::NOT_NEEDED, None);
            continue;
        }
        for replacement in &replacements {
            result.desired_updates.stop += 1;
            result.stop(replacement, reason::RECONNECTED, None);
            untainted.remove(&replacement.id);
        }
        result.changes.push(AllocationChange {
            allocation: original.clone(),
            stop: false,
            description: "",
            client_status: Some(ClientStatus::Running),
            followup_eval_id: nomadd_model::EvaluationId::NONE,
        });
        untainted.insert(id, original);
    }
}

/// Whether an allocation must stop because of its version. Until the current deployment succeeds, an old version is
/// better than none, and the update replaces it in due course.
fn is_outdated(cx: &ReconcileContext<'_>, original: &Allocation) -> bool {
    let is_in_deployment = cx.deployment.is_some_and(|current| {
        current.job_create_index == original.job_create_index && current.task_groups.contains_key(&original.task_group)
    });
    !cx.runs_current_version(original) && !is_in_deployment
}

/// Whether the update would replace this old-version allocation immediately. If so, its existing replacement is kept.
fn is_next_to_update(cx: &ReconcileContext<'_>, original: &Allocation, untainted: &AllocationSet) -> bool {
    let Some(current) = cx.deployment.filter(|_| !deployment::blocks_progress(cx)) else { return false };
    let group = cx.job.and_then(|job| job.group(&original.task_group));
    let max_parallel = group.and_then(deployment::update_strategy).map_or(0, |update| update.max_parallel);
    let others: Vec<_> = untainted.values().filter(|other| other.name != original.name).collect();
    // The update replaces broken allocations first.
    let broken = others.iter().filter(|other| !cx.runs_current_version(other) && !is_healthy_or_unknown(other)).count();
    deployment::remaining_parallel_updates(current, others.into_iter(), usize::try_from(max_parallel).unwrap_or(0))
        > broken
}

fn replacement_wins(job: Option<&Job>, original: &Allocation, replacement: &Allocation) -> bool {
    let replacement_version = (replacement.job_create_index, replacement.job_version);
    match replacement_version.cmp(&(original.job_create_index, original.job_version)) {
        // A newer version may not work at all.
        std::cmp::Ordering::Greater => {
            return replacement.client_status == ClientStatus::Running && is_healthy(replacement);
        }
        std::cmp::Ordering::Less => return false,
        std::cmp::Ordering::Equal => {}
    }
    let group = job.and_then(|job| job.group(&original.task_group));
    let strategy = group.and_then(|group| group.disconnect.as_ref()).map_or("", |block| block.reconcile.as_str());
    match strategy {
        "keep_original" => false,
        "keep_replacement" => true,
        "longest_running" => match (start_time(job, original), start_time(job, replacement)) {
            (Some(original), Some(replacement)) => replacement < original,
            (original, replacement) => original.is_none() && replacement.is_some(),
        },
        _ => {
            let is_running = |allocation: &Allocation| allocation.client_status == ClientStatus::Running;
            placement_score(replacement) > placement_score(original)
                && (is_running(replacement) || !is_running(original))
        }
    }
}

/// The score with which an allocation was placed.
fn placement_score(allocation: &Allocation) -> f64 {
    let scores = allocation.metrics.as_ref().map_or(&[][..], |metrics| &metrics.score_meta_data);
    let own_node_score = scores.iter().find(|score| score.node_id == allocation.node_id);
    own_node_score.or_else(|| scores.first()).map_or(0.0, |score| score.norm_score)
}

/// The start time of the leader task, or else of the first main task.
fn start_time(job: Option<&Job>, allocation: &Allocation) -> Option<Time> {
    let group = job?.group(&allocation.task_group)?;
    let started_at =
        |name: &str| allocation.task_states.get(name).map(|state| state.started_at).filter(|time| time.0 > 0);
    match group.tasks.iter().find(|task| task.leader) {
        Some(leader) => started_at(&leader.name),
        None => {
            group.tasks.iter().filter(|task| task.lifecycle.is_none()).filter_map(|task| started_at(&task.name)).min()
        }
    }
}
