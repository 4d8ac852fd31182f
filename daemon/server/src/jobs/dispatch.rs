//! Dispatches of parameterized jobs. The request is checked here; `apply` builds the child and checks the idempotency
//! token.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

mod validate;

use nomadd_model::{EvaluationId, JobDispatchRequest, JobDispatchResponse, SharedStr};
use nomadd_state::{Command, CommandSet, JobDispatch, Refused, Response};

use super::check_registration_allowed;
use crate::batch::BatchWriter;
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

pub use validate::MAX_PAYLOAD_BYTES;

/// The maximum number of attempts. A dispatch is retried if its parent changes, or its child's ID is taken, before it
/// is applied.
const MAX_ATTEMPTS: usize = 8;

/// Creates a child of a parameterized job. If a stored child has the idempotency token, that child is returned without
/// an evaluation.
pub async fn dispatch(
    server: &Server,
    caller: &Caller,
    namespace: &str,
    request: JobDispatchRequest,
    idempotency_token: &str,
) -> EndpointResult<(u64, JobDispatchResponse)> {
    check_registration_allowed(server, caller, &server.state())?;
    for _ in 0..MAX_ATTEMPTS {
        let command = build_command(server, namespace, &request, idempotency_token)?;
        let response = if server.state().command_set() >= CommandSet::SECOND {
            server.dispatch_queue().write(command).await?
        } else {
            // This path waits for an upgrade to complete, or names the outdated servers.
            Box::pin(server.propose(Command::JobDispatch(command))).await?.response
        };
        match response {
            Response::Child { index, id, create_index, evaluation_id, outcome: _ } => {
                return Ok((index, dispatch_response(&id, create_index, evaluation_id)));
            }
            Response::Refused(Refused::JobModified { .. } | Refused::JobExists | Refused::NotFound { .. }) => {}
            Response::Refused(refused) => return Err(refused.into()),
            _ => {
                return Err(EndpointError::server_error(
                    "the dispatch was applied, but the response names no child job",
                ));
            }
        }
    }
    Err(EndpointError::new(503, format!("job {:?} kept changing during the dispatch: try again", request.job_id)))
}

fn dispatch_response(id: &str, create_index: u64, eval_id: EvaluationId) -> JobDispatchResponse {
    JobDispatchResponse {
        dispatched_job_id: id.to_owned(),
        eval_create_index: if eval_id.is_some() { create_index } else { 0 },
        eval_id,
        job_create_index: create_index,
    }
}

fn build_command(
    server: &Server,
    namespace: &str,
    request: &JobDispatchRequest,
    token: &str,
) -> EndpointResult<JobDispatch> {
    let state = server.state();
    let parent = state
        .job(namespace, &request.job_id)
        .ok_or_else(|| EndpointError::server_error("parameterized job not found"))?;
    validate::check(parent, request, token, server.config().job_max_priority)
        .map_err(|error| EndpointError::server_error(error.to_string()))?;
    let random = &server.runtime().random;
    let prefix = &request.id_prefix_template;
    let separator = if prefix.is_empty() { "" } else { "-" };
    let seconds = server.now().unix_nanos() / 1_000_000_000;
    Ok(JobDispatch {
        namespace: parent.namespace.clone(),
        parent: parent.id.clone(),
        parent_modify_index: parent.job_modify_index,
        id: SharedStr::from(format!(
            "{}/dispatch-{prefix}{separator}{seconds}-{:08x}",
            parent.id,
            random.next_u64() >> 32
        )),
        meta: request.meta.clone(),
        payload: request.payload.clone(),
        priority: request.priority,
        idempotency_token: token.into(),
        evaluation_id: evaluation::new_id(random),
    })
}

/// Writes the dispatches that arrive during one write as one Raft log entry.
pub(crate) struct DispatchWriter;

impl BatchWriter for DispatchWriter {
    type Item = JobDispatch;
    type Output = Response;
    type Metadata = ();
    const MAX_IN_FLIGHT: usize = 2;
    /// The size at which a batch is closed: KiB of payload and meta, plus one for each dispatch.
    const MAX_WEIGHT: usize = 512;

    fn weight(item: &JobDispatch) -> usize {
        1 + (item.payload.0.len() + validate::meta_bytes(&item.meta)) / 1024
    }

    fn command(&mut self, items: Vec<JobDispatch>) -> (Command, ()) {
        (Command::Batch(items.into_iter().map(Command::JobDispatch).collect()), ())
    }

    fn outputs(&mut self, _: u64, response: Response, (): ()) -> Vec<Response> {
        match response {
            Response::Batch(responses) => responses,
            _ => Vec::new(),
        }
    }
}
