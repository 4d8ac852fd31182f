//! A scheduler worker: dequeues an evaluation, runs the scheduler, submits the plan and commits the evaluation's
//! outcome.
//!
//! Workers run on the leader and on followers; a worker's *slot* is its number on its server. After a partial commit,
//! the plan is recomputed from the newer state, a limited number of times. The scheduler runs on the runtime's thread
//! pool. On the leader, outcomes are committed and acknowledged in the background (`EvaluationWriter`), so the worker
//! can dequeue the next evaluation at once.

pub(crate) mod pool;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{
    AllocationMetric, Duration as SignedDuration, Evaluation, EvaluationStatus, PlanResult, SharedStr, Time,
};
use nomadd_raft::ServerId;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, EvaluationAckRequest, EvaluationDequeueRequest, EvaluationDequeueResponse,
    EvaluationsWriteRequest, Method, PlanSubmitRequest, RpcError,
};
use nomadd_runtime::{TaskKind, Tasks};
use nomadd_scheduler::{Context, Outcome, Scheduler};
use nomadd_state::{Command, EvaluationUpsert, Response};
use tokio::sync::{RwLockReadGuard, RwLockWriteGuard, oneshot};
use tokio::time::timeout;

use crate::applier::{PlanSubmission, split_at_entry_limit};
use crate::batch::BatchWriter;
use crate::broker::Delivery;
use crate::error::{EndpointError, EndpointResult};
use crate::peers::with_timeout;
use crate::server::Server;

/// The timeout of a worker's RPC to the leader.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a follower worker sleeps while there is no leader to work for.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failed RPC to the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Writes evaluations.
pub(crate) struct EvaluationWriter;

impl BatchWriter for EvaluationWriter {
    type Item = Vec<Evaluation>;
    type Output = u64;
    type Metadata = usize;
    // Only the job's next evaluation waits for these, so all that finish during one write are batched into the next.
    const MAX_IN_FLIGHT: usize = 1;
    const MAX_WEIGHT: usize = 1024;

    fn weight(item: &Vec<Evaluation>) -> usize {
        item.len().max(1)
    }
    fn command(&mut self, items: Vec<Vec<Evaluation>>) -> (Command, usize) {
        let count = items.len();
        let evaluations = items.into_iter().flatten().collect();
        (Command::EvaluationUpsert(EvaluationUpsert { evaluations }), count)
    }
    fn outputs(&mut self, index: u64, _: Response, count: usize) -> Vec<u64> {
        vec![index; count]
    }
}

/// Starts the leader's workers in `leader_tasks`, and more when the count is raised.
pub(crate) async fn run_leader_pool(server: Server, leader_tasks: Tasks) {
    pool::spawn_workers(&server, |slot| {
        let server = server.clone();
        leader_tasks
            .spawn_restarting(TaskKind::Worker, "scheduler-worker", move || run_leader_worker(server.clone(), slot));
    })
    .await;
}

/// Starts the workers that run while this server is a follower, and more when the count is raised.
pub(crate) async fn run_follower_pool(server: Server) {
    pool::spawn_workers(&server, |slot| {
        let (tasks, server) = (&server.runtime().tasks, server.clone());
        tasks.spawn_restarting(TaskKind::Worker, "follower-worker", move || run_follower_worker(server.clone(), slot));
    })
    .await;
}

/// Runs a worker on the leader. Never returns.
async fn run_leader_worker(server: Server, slot: usize) {
    let mut scheduler = Scheduler::default();
    let mut config = server.worker_config_sender().subscribe();
    loop {
        let kinds = pool::wait_until_active(&mut config, slot).await;
        let started = std::time::Instant::now();
        let delivery = tokio::select! {
            biased;
            () = pool::wait_for_change(&mut config) => continue,
            delivery = server.eval_queue().dequeue_matching(&kinds) => delivery,
        };
        metrics::histogram!("nomad.nomad.worker.dequeue_eval").record(started.elapsed().as_secs_f64() * 1e3);
        let id = delivery.evaluation.id;
        let written = match process_evaluation(&server, &PlanTarget::Local, &mut scheduler, &delivery).await {
            Ok(evaluations) if evaluations.is_empty() || reblock_if_unchanged(&server, &evaluations) => {
                let _ = server.eval_queue().acknowledge(id, delivery.token);
                continue;
            }
            // A delivery (one hand-out of an evaluation to a worker) is stale once the evaluation was redelivered, and
            // its result is then outdated. For a current one, the nack timer is paused during the commit.
            Ok(evaluations) => match server.eval_queue().pause_nack_timer(id, delivery.token) {
                Ok(()) => server.evaluation_write_queue().send(evaluations).await,
                Err(stale) => Err(EndpointError::server_error(stale.to_string())),
            },
            Err(error) => Err(error),
        };
        match written {
            Ok(written) => {
                let task_server = server.clone();
                let acknowledgement = acknowledge_when_committed(task_server, delivery, written);
                server.leader_tasks().spawn(TaskKind::LeaderLoop, acknowledgement);
            }
            Err(error) => {
                tracing::warn!(evaluation = %id, %error, "failed to process an evaluation; retrying");
                // A stale delivery has already been redelivered.
                let _ = server.eval_queue().nack(id, delivery.token);
            }
        }
    }
}

/// A worker's ID, which is stable across restarts of its server. The leader can then redeliver the previous worker's
/// evaluation at the first request, without waiting for the nack timeout.
fn worker_id(server: ServerId, slot: usize) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = server.0.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h]).wrapping_add(slot as u64).max(1)
}

/// Runs a worker that processes the leader's evaluations, and idles while this server is the leader. Never returns.
async fn run_follower_worker(server: Server, slot: usize) {
    let mut scheduler = Scheduler::default();
    let worker = worker_id(server.raft().id(), slot);
    let mut leadership = server.raft().leadership();
    let mut is_caught_up = false;
    let mut config = server.worker_config_sender().subscribe();
    loop {
        let kinds = pool::wait_until_active(&mut config, slot).await;
        let is_idle = { leadership.borrow_and_update().is_leader || server.leader().is_none() };
        if is_idle {
            is_caught_up = false;
            // A membership change does not signal a leadership change, so check again after a while.
            let _timeout_or_change = timeout(IDLE_INTERVAL, leadership.changed()).await;
            continue;
        }
        // Catch up before dequeuing: on a lagging server the evaluation would wait, and block all others of its job.
        let result = match is_caught_up {
            true => process_for_leader(&server, worker, kinds, &mut scheduler).await,
            false => server.wait_for_read_index().await,
        };
        is_caught_up = result.is_ok();
        if let Err(error) = result {
            tracing::debug!(%error, "follower worker failed to process an evaluation");
            tokio::time::sleep(RETRY_INTERVAL + server.runtime().random.jitter(RETRY_INTERVAL)).await;
        }
    }
}

/// Processes one evaluation from the leader, if it has one.
async fn process_for_leader(
    server: &Server,
    worker: u64,
    schedulers: Vec<SharedStr>,
    scheduler: &mut Scheduler,
) -> Result<(), RpcError> {
    let leader = server.leader_connection()?;
    let request = EvaluationDequeueRequest { wait: SignedDuration::from_secs(2), worker, schedulers };
    let rpc = call::<_, EvaluationDequeueResponse>(&*leader, Method::EvaluationDequeue, &request);
    let EvaluationDequeueResponse { evaluation, token, now } = with_timeout(RPC_TIMEOUT, rpc).await?;
    let Some(evaluation) = evaluation else { return Ok(()) };
    let id = evaluation.id;
    let target =
        PlanTarget::Leader { connection: Arc::clone(&leader), token, clock_offset: clock_offset(now, server.now()) };
    // The broker's own token stays on the leader. This worker uses the wire token in `target`.
    let delivery = Delivery { evaluation: Arc::new(evaluation), token: crate::broker::DeliveryToken(0) };
    let ack_request = EvaluationAckRequest { id, token };
    let written = match process_evaluation(server, &target, scheduler, &delivery).await {
        Ok(evaluations) if evaluations.is_empty() => Ok(()),
        Ok(evaluations) => {
            let request = EvaluationsWriteRequest { evaluations, id, token };
            let rpc = call::<_, Acknowledged>(&*leader, Method::EvaluationsWrite, &request);
            with_timeout(RPC_TIMEOUT, rpc).await.map(|_| ())
        }
        Err(error) => Err(RpcError::Refused(error.message)),
    };
    let method = if written.is_ok() { Method::EvaluationAck } else { Method::EvaluationNack };
    let reported = with_timeout(RPC_TIMEOUT, call::<_, Acknowledged>(&*leader, method, &ack_request)).await;
    written.and(reported.map(|_| ()))
}

/// The destination of a worker's plans: this server, or the leader over RPC.
enum PlanTarget {
    Local,
    Leader {
        connection: Arc<dyn Connection>,
        token: u64,
        /// How far the leader's clock is ahead of this server's.
        clock_offset: SignedDuration,
    },
}

/// How far the leader's clock is ahead of this server's; zero if the leader did not send its time.
fn clock_offset(leader: Time, local: Time) -> SignedDuration {
    if leader == Time::default() { SignedDuration::default() } else { leader.since(local) }
}

/// Acknowledges an evaluation once its outcome is durable.
async fn acknowledge_when_committed(
    server: Server,
    delivery: Delivery,
    written: oneshot::Receiver<EndpointResult<u64>>,
) {
    let id = delivery.evaluation.id;
    let outcome = match written.await {
        Ok(Ok(_)) => server.eval_queue().acknowledge(id, delivery.token),
        Ok(Err(error)) => {
            tracing::warn!(evaluation = %id, %error, "failed to commit the outcome of an evaluation; retrying");
            server.eval_queue().nack(id, delivery.token)
        }
        Err(_) => server.eval_queue().nack(id, delivery.token),
    };
    if let Err(stale) = outcome {
        tracing::debug!(evaluation = %id, %stale, "stale acknowledgement");
    }
}

/// Blocks an unblocked evaluation again without a commit, if its result is unchanged, and returns whether it did.
/// Thousands are unblocked whenever capacity frees up, and committing them all would evict unread events from the event
/// stream.
pub(crate) fn reblock_if_unchanged(server: &Server, updated: &[Evaluation]) -> bool {
    let [updated] = updated else { return false };
    let state = server.state();
    let is_unchanged = state.evaluation(updated.id).is_some_and(|stored| is_blocked_unchanged(stored, updated));
    if is_unchanged {
        // Set the index as if it were committed, so that the next worker's state is at least as new as this server's.
        server.eval_queue().enqueue(Arc::new(Evaluation { modify_index: state.index(), ..updated.clone() }));
    }
    is_unchanged
}

fn is_blocked_unchanged(stored: &Evaluation, updated: &Evaluation) -> bool {
    let both_blocked = [stored, updated].iter().all(|evaluation| evaluation.status == EvaluationStatus::Blocked);
    both_blocked && placement_failures(stored).eq(placement_failures(updated))
}

/// For each group, the number of failed placements and their reasons.
fn placement_failures(evaluation: &Evaluation) -> impl Iterator<Item = (&SharedStr, i64, Vec<&String>)> {
    evaluation.failed_tg_allocs.iter().map(|(group, metric)| {
        let reasons = metric.constraint_filtered.keys().chain(metric.dimension_exhausted.keys());
        (group, metric.coalesced_failures, reasons.collect())
    })
}

/// Processes one evaluation. Returns the evaluations to commit, or none if it was already terminal.
async fn process_evaluation(
    server: &Server,
    target: &PlanTarget,
    scheduler: &mut Scheduler,
    delivery: &Delivery,
) -> EndpointResult<Vec<Evaluation>> {
    let evaluation = &delivery.evaluation;
    let max_attempts = nomadd_scheduler::max_attempts(evaluation.kind.parse().unwrap_or_default());
    let (mut failed_attempts, mut min_index) = (0, evaluation.modify_index.max(evaluation.snapshot_index));
    loop {
        let started = std::time::Instant::now();
        // Hold no state snapshot during the commit: it would keep replaced objects in memory, and this worker would
        // have to free them.
        let stored = server.raft().wait_for_index(min_index).await.evaluation(evaluation.id).cloned();
        if stored.is_none_or(|stored| stored.status.is_terminal()) {
            return Ok(Vec::new());
        }
        metrics::histogram!("nomad.nomad.worker.wait_for_index").record(started.elapsed().as_secs_f64() * 1e3);
        // Workers agree on the best nodes, and can repeatedly take the last capacity from each other. A worker whose
        // plan was rejected without progress therefore retries under an exclusive lock.
        let _retry_guard = if failed_attempts == 0 {
            PlanRetryGuard::Shared(server.plan_retry_lock().read().await)
        } else {
            PlanRetryGuard::Exclusive(server.plan_retry_lock().write().await)
        };
        let outcome = schedule(server, target, scheduler, evaluation).await?;
        let updated = outcome.evaluation;
        let (delayed, mut updates): (Vec<_>, Vec<_>) = outcome
            .created_evaluations
            .into_iter()
            .partition(|created_evaluations| created_evaluations.wait_until.0 != 0);
        let Some(mut plan) = outcome.plan else {
            updates.extend(delayed);
            updates.insert(0, updated);
            return Ok(updates);
        };
        // An `all_at_once` plan cannot be split.
        let mut remaining_plan = if plan.all_at_once { None } else { split_at_entry_limit(&mut plan) };
        let mut result = submit(server, target, delivery, PlanSubmission { plan, evaluations: delayed }).await?;
        let mut placed = result.placed;
        while result.refresh_index == 0
            && let Some(mut plan) = remaining_plan.take()
        {
            // The job was unchanged up to this index. A later change gets the remaining plan rejected and recomputed.
            plan.snapshot_index = result.index;
            remaining_plan = split_at_entry_limit(&mut plan);
            result = submit(server, target, delivery, PlanSubmission { plan, evaluations: Vec::new() }).await?;
            placed += result.placed;
        }
        if result.refresh_index == 0 {
            updates.insert(0, updated);
            return Ok(updates);
        }
        metrics::counter!("nomad.nomad.plan.node_rejected").increment(result.rejected_nodes.len() as u64);
        failed_attempts = if placed > 0 { 0 } else { failed_attempts + 1 };
        if failed_attempts >= max_attempts {
            let context = scheduler_context(server, target);
            let Outcome { evaluation: failed, mut created_evaluations, .. } =
                nomadd_scheduler::max_attempts_outcome(&updated, max_attempts, &context);
            created_evaluations.insert(0, failed);
            return Ok(created_evaluations);
        }
        min_index = min_index.max(result.refresh_index).max(result.index);
    }
}

/// A shared or exclusive guard of the plan retry lock.
enum PlanRetryGuard<'a> {
    Shared(#[expect(dead_code, reason = "held, not read")] RwLockReadGuard<'a, ()>),
    Exclusive(#[expect(dead_code, reason = "held, not read")] RwLockWriteGuard<'a, ()>),
}

/// Uses the leader's time, because the leader's clock times delayed evaluations, such as the one that replaces a
/// disconnected allocation after its client has stopped it.
fn scheduler_context(server: &Server, target: &PlanTarget) -> Context {
    let clock_offset = match target {
        PlanTarget::Local => SignedDuration::default(),
        PlanTarget::Leader { clock_offset, .. } => *clock_offset,
    };
    Context { now: server.now().plus(clock_offset), seed: server.runtime().random.next_u64() }
}

/// Runs the scheduler on the thread pool, or inline if there is almost nothing to do. The `Scheduler` is moved there
/// and back because it caches node data. A panic loses only that cache.
async fn schedule(
    server: &Server,
    target: &PlanTarget,
    scheduler: &mut Scheduler,
    evaluation: &Arc<Evaluation>,
) -> EndpointResult<Outcome> {
    let (context, state, task_evaluation) = (scheduler_context(server, target), server.state(), Arc::clone(evaluation));
    let mut owned_scheduler = std::mem::take(scheduler);
    let started = tokio::time::Instant::now();
    let has_nothing_to_schedule =
        nomadd_scheduler::job_needs_no_nodes(&state, &evaluation.namespace, &evaluation.job_id);
    let compute = move || {
        let outcome = owned_scheduler.process(&state, &task_evaluation, &context);
        (outcome, owned_scheduler)
    };
    let computed = match has_nothing_to_schedule {
        true => std::panic::catch_unwind(AssertUnwindSafe(compute)).map_err(|_| nomadd_runtime::pool::WorkAborted),
        false => server.runtime().blocking_pool.run(compute).await,
    };
    let (mut outcome, owned_scheduler) =
        computed.map_err(|aborted| EndpointError::server_error(aborted.to_string()))?;
    *scheduler = owned_scheduler;
    let elapsed = started.elapsed();
    set_allocation_time(&mut outcome, elapsed);
    let millis = elapsed.as_secs_f64() * 1e3;
    metrics::histogram!(format!("nomad.nomad.worker.invoke_scheduler.{}", evaluation.kind)).record(millis);
    Ok(outcome)
}

/// Sets `allocation_time` in every metric to the run's duration divided by its allocations. The scheduler itself has no
/// clock.
fn set_allocation_time(outcome: &mut Outcome, elapsed: Duration) {
    let failed_count = outcome.evaluation.failed_tg_allocs.len();
    let batches = outcome.plan.as_ref().map_or(&[][..], |plan| &plan.placements);
    let count = failed_count + batches.iter().map(|batch| batch.placements.len()).sum::<usize>();
    let per_allocation = elapsed / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
    let per_allocation = SignedDuration(i64::try_from(per_allocation.as_nanos()).unwrap_or(i64::MAX));
    let set_time = |metric: &mut Arc<AllocationMetric>| Arc::make_mut(metric).allocation_time = per_allocation;
    for batch in outcome.plan.iter_mut().flat_map(|plan| &mut plan.placements) {
        batch.metrics.iter_mut().for_each(set_time);
        batch.placements.iter_mut().filter_map(|placement| placement.metrics.as_mut()).for_each(set_time);
    }
    for evaluation in std::iter::once(&mut outcome.evaluation).chain(&mut outcome.created_evaluations) {
        evaluation.failed_tg_allocs.values_mut().for_each(set_time);
    }
}

/// Submits a plan. The nack timer is paused during the commit.
async fn submit(
    server: &Server,
    target: &PlanTarget,
    delivery: &Delivery,
    submission: PlanSubmission,
) -> EndpointResult<PlanResult> {
    if let PlanTarget::Leader { connection, token, .. } = target {
        let PlanSubmission { plan, evaluations } = submission;
        let request = PlanSubmitRequest { id: delivery.evaluation.id, token: *token, plan, evaluations };
        let rpc = call::<_, PlanResult>(&**connection, Method::PlanSubmit, &request);
        return with_timeout(RPC_TIMEOUT, rpc).await.map_err(|error| EndpointError::server_error(error.to_string()));
    }
    let (queue, id) = (server.eval_queue(), delivery.evaluation.id);
    let stale_error = |stale: crate::broker::StaleDelivery| EndpointError::server_error(stale.to_string());
    let pause_guard = queue.pause_guard(id, delivery.token).map_err(stale_error)?;
    let started = std::time::Instant::now();
    let result = server.plan_queue().write(submission).await;
    metrics::histogram!("nomad.nomad.plan.submit").record(started.elapsed().as_secs_f64() * 1e3);
    pause_guard.resume().map_err(stale_error)?;
    result
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Placement, PlacementBatch};

    use super::*;

    #[test]
    fn a_follower_worker_uses_the_leaders_clock() {
        let [earlier, later] = [300, 600].map(|seconds| Time(seconds * 1_000_000_000));
        for (leader, local) in [(later, earlier), (earlier, later)] {
            assert_eq!(local.plus(clock_offset(leader, local)), leader);
        }
        assert_eq!(
            clock_offset(Time::default(), earlier),
            SignedDuration::default(),
            "an earlier release sends no time"
        );
    }

    #[test]
    fn a_reblocked_evaluation_is_written_only_if_it_changed() {
        let blocked_on = |dimension: &str, nodes, coalesced_failures| {
            let dimension_exhausted = [(dimension.to_owned(), nodes)].into();
            let metric = AllocationMetric { dimension_exhausted, coalesced_failures, ..AllocationMetric::default() };
            let failed_tg_allocs = [("g".into(), Arc::new(metric))].into();
            Evaluation { status: EvaluationStatus::Blocked, failed_tg_allocs, ..Evaluation::default() }
        };
        let stored = blocked_on("memory", 500, 9);
        let placed = Evaluation { status: EvaluationStatus::Complete, ..Evaluation::default() };
        let (same_reason, fewer_failures, other_reason) =
            (blocked_on("memory", 499, 9), blocked_on("memory", 500, 4), blocked_on("cpu", 500, 9));
        for (updated, is_unchanged) in
            [(same_reason, true), (fewer_failures, false), (other_reason, false), (placed, false)]
        {
            assert_eq!(is_blocked_unchanged(&stored, &updated), is_unchanged, "{updated:?}");
        }
    }

    #[test]
    fn every_metric_gets_the_average_allocation_time() {
        let metrics = || Some(Arc::new(AllocationMetric::default()));
        let batch = PlacementBatch {
            metrics: metrics(),
            placements: vec![Placement { metrics: metrics(), ..Placement::default() }, Placement::default()],
            ..PlacementBatch::default()
        };
        let mut outcome = Outcome {
            plan: Some(nomadd_model::Plan { placements: vec![batch], ..Default::default() }),
            evaluation: Evaluation::default(),
            created_evaluations: vec![Evaluation::default()],
            annotations: None,
        };
        let shared = Arc::new(AllocationMetric::default());
        outcome.evaluation.failed_tg_allocs.insert("g".into(), Arc::clone(&shared));
        outcome.created_evaluations[0].failed_tg_allocs.insert("g".into(), shared);
        set_allocation_time(&mut outcome, Duration::from_nanos(300));
        let batch = &outcome.plan.as_ref().unwrap().placements[0];
        assert_eq!(batch.metrics.as_ref().unwrap().allocation_time, SignedDuration(100));
        assert_eq!(batch.placements[0].metrics.as_ref().unwrap().allocation_time, SignedDuration(100));
        assert_eq!(outcome.evaluation.failed_tg_allocs["g"].allocation_time, SignedDuration(100));
        assert_eq!(outcome.created_evaluations[0].failed_tg_allocs["g"].allocation_time, SignedDuration(100));
    }
}
