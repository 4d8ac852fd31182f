//! Commits the status of evaluations that ended without a worker: superseded, duplicate, or at the delivery limit. The
//! evaluation queue collects them in its *outbox*.

use std::time::Duration;

use nomadd_model::{Evaluation, EvaluationStatus};

use crate::error::EndpointResult;
use crate::evaluation;
use crate::queue::OutboxEntry;
use crate::server::Server;

/// The delay before retrying a failed commit.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Commits outbox entries as they arrive. Never returns.
pub(super) async fn run(server: Server) {
    loop {
        let entries = server.eval_queue().take_outbox().await;
        // The broker has dropped them while they are not yet terminal in the state, so they are stuck until this commit
        // succeeds.
        while let Err(error) = commit_entries(&server, &entries).await {
            tracing::warn!(%error, "failed to commit canceled or failed evaluations; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn commit_entries(server: &Server, entries: &[OutboxEntry]) -> EndpointResult<()> {
    // Commit in chunks, because an oversized Raft log entry would be rejected on every retry.
    for chunk in status_updates(server, entries).chunks(1024) {
        server.evaluation_write_queue().write(chunk.to_vec()).await?;
    }
    Ok(())
}

fn status_updates(server: &Server, outbox: &[OutboxEntry]) -> Vec<Evaluation> {
    let (state, runtime) = (server.state(), server.runtime());
    let mut updates = Vec::with_capacity(outbox.len());
    for entry in outbox {
        match entry {
            OutboxEntry::Superseded(id) => {
                if let Some(evaluation) = state.evaluation(*id).filter(|evaluation| !evaluation.status.is_terminal()) {
                    updates.push(Evaluation {
                        status: EvaluationStatus::Canceled,
                        status_description: "canceled after more recent eval was processed".into(),
                        ..Evaluation::clone(evaluation)
                    });
                }
            }
            OutboxEntry::Duplicate(duplicate) => {
                if let Some(evaluation) =
                    state.evaluation(duplicate.id).filter(|evaluation| !evaluation.status.is_terminal())
                {
                    let description = format!("existing blocked evaluation exists for job {:?}", &*duplicate.job_id);
                    updates.push(Evaluation {
                        status: EvaluationStatus::Canceled,
                        status_description: description.into(),
                        ..Evaluation::clone(evaluation)
                    });
                }
            }
            OutboxEntry::DeliveryLimitReached(failed) => {
                let limit = server.config().broker.delivery_limit;
                let mut update = state.evaluation(failed.id).map_or_else(|| failed.clone(), Clone::clone);
                if update.status.is_terminal() {
                    continue;
                }
                let failed_evaluation = std::sync::Arc::make_mut(&mut update);
                failed_evaluation.status = EvaluationStatus::Failed;
                failed_evaluation.status_description = format!("evaluation reached delivery limit ({limit})").into();
                // Nothing else would stop the remaining allocations of a purged job.
                let mut allocations = state.allocations_by_job(&failed.namespace, &failed.job_id);
                if state.job(&failed.namespace, &failed.job_id).is_some()
                    || allocations.any(|allocation| !allocation.client_status.is_terminal())
                {
                    let jitter = runtime.random.jitter(Duration::from_secs(5 * 60));
                    let wait = nomadd_model::Duration(60_000_000_000 + i64::try_from(jitter.as_nanos()).unwrap_or(0));
                    let next =
                        evaluation::follow_up(failed, evaluation::new_id(&runtime.random), wait, runtime.clock.now());
                    failed_evaluation.next_eval = next.id;
                    updates.push(next);
                }
                updates.push(Evaluation::clone(failed_evaluation));
            }
        }
    }
    updates
}
