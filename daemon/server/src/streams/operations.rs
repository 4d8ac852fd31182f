//! Volume operations that were sent to nodes over their control streams and wait for a result.

use std::time::Duration;

use nomadd_model::{NodeId, VolumeError, VolumeOperation, VolumeOutcome};
use nomadd_rpc::{NodeOrder, encode};
use tokio::sync::oneshot;

use super::Streams;

/// The timeout of an operation: the two minutes of a CSI call, plus time for transport.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(150);
/// The maximum number of operations in progress on this server.
const MAX_OPERATIONS: usize = 4096;

/// The result that a node returned.
pub(crate) type OperationResult = Result<VolumeOutcome, VolumeError>;

/// Removes the entry of an operation when its caller stops waiting.
struct Pending<'a> {
    streams: &'a Streams,
    id: [u8; 16],
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.streams.lock().operations.remove(&self.id);
    }
}

impl Streams {
    /// Runs an operation on a node that is connected here. `id` must be unique.
    pub(crate) async fn run_operation(
        &self,
        node: NodeId,
        id: [u8; 16],
        operation: VolumeOperation,
    ) -> OperationResult {
        let failed = |what: &str| VolumeError { message: format!("node {} {what}", node.short()), retryable: true };
        let order = encode(&NodeOrder::Volume { id, operation: Box::new(operation) })
            .map_err(|error| VolumeError { message: error.to_string(), retryable: false })?;
        let (sender, receiver) = oneshot::channel();
        let orders = {
            let mut inner = self.lock();
            let orders = inner.nodes.get(&node).ok_or_else(|| failed("is not connected"))?.orders.clone();
            if inner.operations.len() >= MAX_OPERATIONS {
                return Err(failed("was not called: too many volume operations are in progress"));
            }
            inner.operations.insert(id, (node, sender));
            orders
        };
        let _pending = Pending { streams: self, id };
        let result = async {
            orders.send(order).await.ok()?;
            tokio::select! {
                biased;
                result = receiver => result.ok(),
                () = orders.closed() => None,
            }
        };
        match tokio::time::timeout(OPERATION_TIMEOUT, result).await {
            Ok(result) => result.unwrap_or_else(|| Err(failed("disconnected during a volume operation"))),
            Err(_) => Err(failed("did not finish a volume operation in time")),
        }
    }

    /// Delivers a node's result. Returns whether a caller was waiting for it here.
    pub(crate) fn complete(&self, node: NodeId, id: &[u8], result: OperationResult) -> bool {
        let mut inner = self.lock();
        let id = <[u8; 16]>::try_from(id)
            .ok()
            .filter(|id| inner.operations.get(id).is_some_and(|(owner, _)| *owner == node));
        id.and_then(|id| inner.operations.remove(&id)).is_some_and(|(_, waiting)| waiting.send(result).is_ok())
    }
}
