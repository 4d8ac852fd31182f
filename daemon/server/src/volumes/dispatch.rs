//! Runs a volume operation on a node, whichever server has the node's control stream (the long-lived RPC stream that
//! carries requests to it).

use nomadd_model::{NodeId, VolumeOperation};
use nomadd_rpc::{Method, NodeVolumeResult, RpcError, VolumeRelayRequest, VolumeRelayResponse, encode};
use nomadd_runtime::TaskKind;
use tokio::sync::mpsc;

use super::retryable_error;
use crate::peers::with_timeout;
use crate::server::Server;
use crate::streams::{OPERATION_TIMEOUT, OperationResult};

/// Runs an operation on a node and waits for its result. Errors of the transport are retryable.
pub(super) async fn run_on_node(server: &Server, node: NodeId, operation: VolumeOperation) -> OperationResult {
    if server.control_streams().is_live(node) {
        return run_locally(server, node, operation).await;
    }
    match server.find_server_for_node(node).await {
        Some(peer) => with_timeout(OPERATION_TIMEOUT, relay(server, &peer.address, node, operation))
            .await
            .unwrap_or_else(|error| {
                Err(retryable_error(format!("node {} cannot be reached through {}: {error}", node.short(), peer.name)))
            }),
        None => run_locally(server, node, operation).await,
    }
}

async fn run_locally(server: &Server, node: NodeId, operation: VolumeOperation) -> OperationResult {
    server.control_streams().run_operation(node, server.runtime().random.id(), operation).await
}

async fn relay(
    server: &Server,
    address: &str,
    node_id: NodeId,
    operation: VolumeOperation,
) -> Result<OperationResult, RpcError> {
    let request = encode(&VolumeRelayRequest { node_id, operation: Some(operation) })?;
    let mut updates = server.dial(address)?.subscribe(Method::VolumeRelay, request).await?;
    let VolumeRelayResponse { outcome, error } = updates.next().await.ok_or(RpcError::Unreachable)??;
    Ok(error.map_or(Ok(outcome), Err))
}

/// Runs an operation for another server on a node that is connected here.
pub(crate) fn serve_relay(
    server: &Server,
    request: VolumeRelayRequest,
    updates: mpsc::Sender<Vec<u8>>,
) -> Result<(), RpcError> {
    let VolumeRelayRequest { node_id, operation } = request;
    let operation = operation.ok_or_else(|| RpcError::Refused("the request has no volume operation".to_owned()))?;
    let (tasks, server) = (&server.runtime().tasks, server.clone());
    tasks.spawn(TaskKind::Request, async move {
        let response = match run_locally(&server, node_id, operation).await {
            Ok(outcome) => VolumeRelayResponse { outcome, error: None },
            Err(error) => VolumeRelayResponse { error: Some(error), ..VolumeRelayResponse::default() },
        };
        if let Ok(response) = encode(&response) {
            let _caller_gone = updates.send(response).await;
        }
    });
    Ok(())
}

/// Accepts the result of an authenticated node. A result without a waiting caller is dropped, and the operation will be
/// retried.
pub(crate) async fn handle_result(server: &Server, result: NodeVolumeResult) -> Result<(), RpcError> {
    let node = result.node_id;
    let outcome = result.error.clone().map_or_else(|| Ok(result.outcome.clone()), Err);
    if !server.control_streams().complete_operation(node, &result.request_id.0, outcome)
        && !server.control_streams().is_connected(node)
        && let Some(peer) = server.find_server_for_node(node).await
    {
        server.dial(&peer.address)?.call(Method::NodeVolumeResult, encode(&result)?).await?;
    }
    Ok(())
}
