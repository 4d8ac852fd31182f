//! Handlers for RPCs from other servers: Raft messages, requests of follower workers (scheduler workers on Raft
//! followers), and root key replication.

use std::time::Duration;

use nomadd_rpc::{
    Acknowledged, EvaluationAckRequest, EvaluationDequeueRequest, EvaluationDequeueResponse, EvaluationsWriteRequest,
    KeyringWrapRequest, Method, PlanSubmitRequest, RpcError, decode, encode,
};

use crate::applier::PlanSubmission;
use crate::broker::{DeliveryToken, StaleDelivery};
use crate::error::EndpointError;
use crate::keyring;
use crate::server::Server;
use crate::worker::reblock_if_unchanged;

/// The longest that a dequeue request waits for an evaluation.
const MAX_DEQUEUE_WAIT: Duration = Duration::from_secs(5);
/// The broker (the leader's queue of evaluations) gives each delivery of an evaluation a token. On the wire the token
/// carries the Raft term above these bits, so that a token from another term is rejected.
const TERM_SHIFT: u32 = 40;

/// Handles a Raft message.
pub(crate) async fn handle_raft(server: &Server, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    server.raft().handle_rpc(method, request).await
}

/// Handles a follower worker's request on the leader.
pub(crate) async fn handle_scheduling(server: &Server, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    let leadership = server.raft().leadership().borrow().clone();
    if !leadership.is_leader {
        return Err(RpcError::NoLeader);
    }
    let term = leadership.term;
    let token = |wire_token: u64| {
        if wire_token >> TERM_SHIFT == term & (u64::MAX >> TERM_SHIFT) {
            Ok(DeliveryToken(wire_token & ((1 << TERM_SHIFT) - 1)))
        } else {
            Err(stale_delivery_error(StaleDelivery))
        }
    };
    match method {
        Method::EvaluationDequeue => {
            let EvaluationDequeueRequest { wait, worker, schedulers } = decode(request)?;
            let next = async {
                match worker {
                    0 => server.eval_queue().dequeue_matching(&schedulers).await,
                    worker => server.eval_queue().dequeue_for_worker(worker, &schedulers).await,
                }
            };
            let dequeued = tokio::time::timeout(wait.to_std().min(MAX_DEQUEUE_WAIT), next).await;
            let response = match dequeued {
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
            Ok(encode(&response)?)
        }
        Method::EvaluationAck => {
            let EvaluationAckRequest { id, token: wire_token } = decode(request)?;
            server.eval_queue().acknowledge(id, token(wire_token)?).map_err(stale_delivery_error)?;
            Ok(encode(&Acknowledged::default())?)
        }
        Method::EvaluationNack => {
            let EvaluationAckRequest { id, token: wire_token } = decode(request)?;
            server.eval_queue().nack(id, token(wire_token)?).map_err(stale_delivery_error)?;
            Ok(encode(&Acknowledged::default())?)
        }
        Method::PlanSubmit => {
            let PlanSubmitRequest { id, token: wire_token, plan, evaluations } = decode(request)?;
            let token = token(wire_token)?;
            // Pause the nack timer during the commit, but only for as long as the worker waits for it.
            let pause_guard = server.eval_queue().pause_guard(id, token).map_err(stale_delivery_error)?;
            let written = server.plan_queue().write(PlanSubmission { plan, evaluations }).await;
            pause_guard.resume().map_err(stale_delivery_error)?;
            Ok(encode(&written.map_err(to_rpc_error)?)?)
        }
        Method::EvaluationsWrite => {
            let EvaluationsWriteRequest { evaluations, id, token: wire_token } = decode(request)?;
            // The result of a stale delivery is outdated. A current delivery must not time out until its result is
            // committed.
            let _pause_guard = match wire_token {
                0 => None,
                wire_token => {
                    Some(server.eval_queue().pause_guard(id, token(wire_token)?).map_err(stale_delivery_error)?)
                }
            };
            if reblock_if_unchanged(server, &evaluations) {
                return Ok(encode(&Acknowledged { index: server.state().index() })?);
            }
            let index = server.evaluation_write_queue().write(evaluations).await.map_err(to_rpc_error)?;
            Ok(encode(&Acknowledged { index })?)
        }
        other => Err(RpcError::Refused(format!("{other} is not a scheduling method"))),
    }
}

/// Handles a request for root keys.
pub(crate) async fn handle_keyring(server: &Server, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    let request: KeyringWrapRequest = decode(request)?;
    // Any server returns keys, because a new leader may lack one. Only the leader stores wrapped keys (a server's
    // encrypted copies).
    if !request.wrapped.is_empty() && !server.is_leader() {
        return Err(RpcError::NoLeader);
    }
    let response = keyring::replication::serve(server, request).await.map_err(to_rpc_error)?;
    Ok(encode(&response)?)
}

fn stale_delivery_error(error: StaleDelivery) -> RpcError {
    RpcError::Refused(error.to_string())
}

/// Converts an endpoint error to an RPC error.
pub(crate) fn to_rpc_error(error: EndpointError) -> RpcError {
    match error.status {
        429 => RpcError::Busy,
        503 => RpcError::Unreachable,
        _ if error.is_no_leader() => RpcError::NoLeader,
        _ => RpcError::Refused(error.message),
    }
}
