//! The endpoint that deletes evaluations while the broker is paused.

use nomadd_model::{EvalDeleteResponse, EvaluationId};
use nomadd_state::{Command, EvaluationDelete};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// The maximum number of evaluations deleted in one Raft log entry.
const MAX_DELETES_PER_COMMAND: usize = 2048;

/// Deletes evaluations. Their allocations must be terminal, and the broker must be paused.
pub async fn delete(
    server: &Server,
    _caller: &Caller,
    ids: &[EvaluationId],
) -> EndpointResult<(u64, EvalDeleteResponse)> {
    let state = server.state();
    if !state.scheduler_configuration().pause_eval_broker {
        return Err(EndpointError::server_error("eval broker is enabled; eval broker must be paused to delete evals"));
    }
    for &id in ids {
        if state.evaluation(id).is_none() {
            return Err(EndpointError::not_found("eval not found"));
        }
        if !state.allocations_by_evaluation(id).all(|allocation| allocation.client_status.is_terminal()) {
            return Err(EndpointError::server_error(format!("eval {id} is not safe to delete")));
        }
    }
    let mut index = state.index();
    for chunk in ids.chunks(MAX_DELETES_PER_COMMAND) {
        let command = EvaluationDelete { evaluations: chunk.to_vec(), ..EvaluationDelete::default() };
        index = server.commit(Command::EvaluationDelete(command)).await?.index;
        server.eval_queue().forget(chunk);
    }
    Ok((index, EvalDeleteResponse { count: ids.len() as i64 }))
}
