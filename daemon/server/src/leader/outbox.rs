//! Writes evaluations that ended without a worker: superseded, duplicate, delivered too often.

use std::time::Duration;

use nomadd_model::{Evaluation, EvaluationStatus};

use crate::error::EndpointResult;
use crate::evaluation;
use crate::queue::OutboxEntry;
use crate::server::Server;

/// The pause after a write that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes them as they come, for ever.
pub(super) async fn write(server: Server) {
    loop {
        let ended = server.queue().ended().await;
        // The broker has forgotten them and the state has them as open: nobody looks at them again before this is written.
        while let Err(error) = write_once(&server, &ended).await {
            tracing::warn!(%error, "failed to commit canceled or failed evaluations; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn write_once(server: &Server, ended: &[OutboxEntry]) -> EndpointResult<()> {
    // Not all in one entry: one that is too large would be refused again and again.
    for chunk in updates(server, ended).chunks(1024) {
        server.evaluations().write(chunk.to_vec()).await?;
    }
    Ok(())
}

fn updates(server: &Server, ended: &[OutboxEntry]) -> Vec<Evaluation> {
    let (state, runtime) = (server.state(), server.runtime());
    let mut updates = Vec::with_capacity(ended.len());
    for ended in ended {
        match ended {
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
            OutboxEntry::GaveUp(failed) => {
                let limit = server.config().broker.delivery_limit;
                let mut update = state.evaluation(failed.id).map_or_else(|| failed.clone(), Clone::clone);
                if update.status.is_terminal() {
                    continue;
                }
                let written = std::sync::Arc::make_mut(&mut update);
                written.status = EvaluationStatus::Failed;
                written.status_description = format!("evaluation reached delivery limit ({limit})").into();
                // Nobody else would stop what still runs of a purged job.
                let mut left = state.allocations_by_job(&failed.namespace, &failed.job_id);
                if state.job(&failed.namespace, &failed.job_id).is_some()
                    || left.any(|allocation| !allocation.client_status.is_terminal())
                {
                    let jitter = runtime.seeds.jitter(Duration::from_secs(5 * 60));
                    let wait = nomadd_model::Duration(60_000_000_000 + i64::try_from(jitter.as_nanos()).unwrap_or(0));
                    let next = evaluation::follow_up(failed, evaluation::id(&runtime.seeds), wait, runtime.clock.now());
                    written.next_eval = next.id;
                    updates.push(next);
                }
                updates.push(Evaluation::clone(written));
            }
        }
    }
    updates
}
