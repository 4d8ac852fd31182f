//! Volume operations that were sent to nodes over their control streams (the long-lived RPC streams that nodes open to
//! a server) and wait for a result.

use std::time::Duration;

use nomadd_model::{NodeId, VolumeError, VolumeOperation, VolumeOutcome};
use nomadd_rpc::{NodeControlMessage, encode};
use tokio::sync::oneshot;

use super::ControlStreams;

/// The timeout of an operation: the two minutes of a CSI call, plus time for transport.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(150);
/// The maximum number of operations in progress on this server.
const MAX_OPERATIONS: usize = 4096;

/// The result that a node returned.
pub(crate) type OperationResult = Result<VolumeOutcome, VolumeError>;

/// Removes the entry of an operation from `pending_operations` when its caller stops waiting.
struct PendingOperation<'a> {
    streams: &'a ControlStreams,
    id: [u8; 16],
}

impl Drop for PendingOperation<'_> {
    fn drop(&mut self) {
        self.streams.lock().pending_operations.remove(&self.id);
    }
}

impl ControlStreams {
    /// Runs an operation on a node that is connected here. `id` must be unique.
    pub(crate) async fn run_operation(
        &self,
        node: NodeId,
        id: [u8; 16],
        operation: VolumeOperation,
    ) -> OperationResult {
        let retryable_error =
            |reason: &str| VolumeError { message: format!("node {} {reason}", node.short()), retryable: true };
        let request = encode(&NodeControlMessage::Volume { id, operation: Box::new(operation) })
            .map_err(|error| VolumeError { message: error.to_string(), retryable: false })?;
        let (sender, receiver) = oneshot::channel();
        let requests = {
            let mut inner = self.lock();
            let requests = inner.nodes.get(&node).ok_or_else(|| retryable_error("is not connected"))?.requests.clone();
            if inner.pending_operations.len() >= MAX_OPERATIONS {
                return Err(retryable_error("was not called: too many volume operations are in progress"));
            }
            inner.pending_operations.insert(id, (node, sender));
            requests
        };
        let _pending = PendingOperation { streams: self, id };
        let result = async {
            requests.send(request).await.ok()?;
            tokio::select! {
                biased;
                result = receiver => result.ok(),
                () = requests.closed() => None,
            }
        };
        match tokio::time::timeout(OPERATION_TIMEOUT, result).await {
            Ok(result) => result.unwrap_or_else(|| Err(retryable_error("disconnected during a volume operation"))),
            Err(_) => Err(retryable_error("did not finish a volume operation in time")),
        }
    }

    /// Delivers a node's result. Returns whether a caller was waiting for it here.
    pub(crate) fn complete_operation(&self, node: NodeId, id: &[u8], result: OperationResult) -> bool {
        let mut inner = self.lock();
        let id = <[u8; 16]>::try_from(id)
            .ok()
            .filter(|id| inner.pending_operations.get(id).is_some_and(|(owner, _)| *owner == node));
        id.and_then(|id| inner.pending_operations.remove(&id)).is_some_and(|(_, reply)| reply.send(result).is_ok())
    }
}
