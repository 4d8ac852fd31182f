//! What other servers ask of this one: raft's messages, and the leader's half of the workers that run on followers.
//!
//! Decodes, does, encodes. Called by `surface`.

use std::time::Duration;

use nomadd_rpc::{
    Acknowledged, EvaluationDequeueRequest, EvaluationDequeueResponse, EvaluationDoneRequest, EvaluationsWriteRequest,
    KeyringWrapRequest, Method, PlanSubmitRequest, RpcError, decode, encode,
};

use crate::applier::Submission;
use crate::broker::{StaleDelivery, Token};
use crate::error::EndpointError;
use crate::keyring;
use crate::server::Server;
use crate::worker::reblock_if_unchanged;

/// The longest wait for an evaluation.
const MAX_DEQUEUE_WAIT: Duration = Duration::from_secs(5);
/// A token on the wire holds the term above these bits: a token of another leadership does not count.
const TERM_SHIFT: u32 = 40;

/// A message of the consensus.
pub(crate) async fn raft(server: &Server, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    server.raft().answer(method, request).await
}

/// What a worker on another server asks of the leader.
pub(crate) async fn scheduling(server: &Server, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    let leadership = server.raft().leadership().borrow().clone();
    if !leadership.leading {
        return Err(RpcError::NoLeader);
    }
    let term = leadership.term;
    let token = |wire: u64| {
        if wire >> TERM_SHIFT == term & (u64::MAX >> TERM_SHIFT) {
            Ok(Token(wire & ((1 << TERM_SHIFT) - 1)))
        } else {
            Err(stale(StaleDelivery))
        }
    };
    match method {
        Method::EvaluationDequeue => {
            let EvaluationDequeueRequest { wait, worker, schedulers } = decode(request)?;
            let next = async {
                match worker {
                    0 => server.queue().take_of(&schedulers).await,
                    worker => server.queue().take_for(worker, &schedulers).await,
                }
            };
            let taken = tokio::time::timeout(wait.to_std().min(MAX_DEQUEUE_WAIT), next).await;
            let answer = match taken {
                Ok(delivery) => {
                    // This server may have lost the leadership and won it again while the worker waited.
                    let term = server.raft().leadership().borrow().term;
                    EvaluationDequeueResponse {
                        evaluation: Some(nomadd_model::Evaluation::clone(&delivery.evaluation)),
                        token: (term << TERM_SHIFT) | delivery.token.0,
                        now: server.now(),
                    }
                }
                Err(_) => EvaluationDequeueResponse::default(),
            };
            Ok(encode(&answer)?)
        }
        Method::EvaluationAcknowledge => {
            let EvaluationDoneRequest { id, token: wire } = decode(request)?;
            server.queue().acknowledge(id, token(wire)?).map_err(stale)?;
            Ok(encode(&Acknowledged::default())?)
        }
        Method::EvaluationRefuse => {
            let EvaluationDoneRequest { id, token: wire } = decode(request)?;
            server.queue().nack(id, token(wire)?).map_err(stale)?;
            Ok(encode(&Acknowledged::default())?)
        }
        Method::PlanSubmit => {
            let PlanSubmitRequest { id, token: wire, plan, evaluations } = decode(request)?;
            let token = token(wire)?;
            // The worker's time stands still while its plan is written, and no longer than it waits for that.
            let pausing = server.queue().pausing(id, token).map_err(stale)?;
            let written = server.plans().write(Submission { plan, evaluations }).await;
            pausing.end().map_err(stale)?;
            Ok(encode(&written.map_err(of_endpoint)?)?)
        }
        Method::EvaluationsWrite => {
            let EvaluationsWriteRequest { evaluations, id, token: wire } = decode(request)?;
            // What a late worker has found is out of date. Until its outcome is written the delivery stays in its hands.
            let _pausing = match wire {
                0 => None,
                wire => Some(server.queue().pausing(id, token(wire)?).map_err(stale)?),
            };
            if reblock_if_unchanged(server, &evaluations) {
                return Ok(encode(&Acknowledged { index: server.state().index() })?);
            }
            let index = server.evaluations().write(evaluations).await.map_err(of_endpoint)?;
            Ok(encode(&Acknowledged { index })?)
        }
        other => Err(RpcError::Refused(format!("{other} is not a scheduling method"))),
    }
}

/// A server without root keys asks for them.
pub(crate) async fn keyring(server: &Server, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    let request: KeyringWrapRequest = decode(request)?;
    // Any server hands keys out, since a new leader may lack one; only the leader stores wrappings.
    if !request.wrapped.is_empty() && !server.leads() {
        return Err(RpcError::NoLeader);
    }
    let answer = keyring::replication::serve(server, request).await.map_err(of_endpoint)?;
    Ok(encode(&answer)?)
}

fn stale(stale: StaleDelivery) -> RpcError {
    RpcError::Refused(stale.to_string())
}

/// An endpoint's error as other agents understand it.
pub(crate) fn of_endpoint(error: EndpointError) -> RpcError {
    match error.status {
        429 => RpcError::Busy,
        503 => RpcError::Unreachable,
        _ if error.is_no_leader() => RpcError::NoLeader,
        _ => RpcError::Refused(error.message),
    }
}
