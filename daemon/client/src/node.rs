//! A narrow handle on the node: its ID and secret (`Identity`), its advertised state and its connection to servers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use nomadd_model::{AllocationId, Node, Redacted, SharedStr};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Connection, Method, NodeIdentityRequest, NodeIdentityResponse, RpcError};
use tokio::sync::watch;

use crate::identity::Identity;

/// The name of the workload identity that every task has.
pub const DEFAULT_IDENTITY: &str = "default";
const SIGN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

/// The node, for the parts of the client that change it or call servers on its behalf. Clones are cheap.
#[derive(Clone)]
pub struct NodeHandle {
    /// The node's ID and secret.
    pub identity: Identity,
    /// The connection to servers.
    pub connection: Arc<dyn Connection>,
    node: Arc<RwLock<Arc<Node>>>,
    registration_trigger: watch::Sender<u64>,
    active_allocations: Arc<Mutex<BTreeSet<AllocationId>>>,
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHandle").field("id", &self.identity.id).finish_non_exhaustive()
    }
}

impl NodeHandle {
    /// `registration_trigger` is incremented whenever the node has to register again.
    pub fn new(
        identity: Identity,
        connection: Arc<dyn Connection>,
        node: Node,
        registration_trigger: watch::Sender<u64>,
    ) -> Self {
        Self {
            identity,
            connection,
            node: Arc::new(RwLock::new(Arc::new(node))),
            registration_trigger,
            active_allocations: Arc::default(),
        }
    }

    /// Whether a task of the allocation is running on this node or may still start. It is false once `postrun` begins.
    pub fn is_allocation_active(&self, allocation: AllocationId) -> bool {
        self.active_allocations.lock().unwrap_or_else(PoisonError::into_inner).contains(&allocation)
    }

    pub(crate) fn set_allocation_active(&self, allocation: AllocationId, is_active: bool) {
        let mut active = self.active_allocations.lock().unwrap_or_else(PoisonError::into_inner);
        if is_active {
            active.insert(allocation);
        } else {
            active.remove(&allocation);
        }
    }

    /// The credential of the node's own requests to the HTTP API. It must reach no other client.
    pub fn api_token(&self) -> Redacted<String> {
        let secret: String = self.identity.secret.0.iter().map(|byte| format!("{byte:02x}")).collect();
        Redacted(format!("node:{}:{secret}", self.identity.id))
    }

    /// Requests a signed workload identity for a task on this node from a server.
    pub async fn sign_identity(
        &self,
        allocation: AllocationId,
        task: &SharedStr,
        name: &str,
    ) -> Result<Redacted<String>, RpcError> {
        let Identity { id: node_id, secret } = self.identity;
        let request = NodeIdentityRequest { node_id, secret, allocation, task: task.clone(), name: name.into() };
        let signed = call::<_, NodeIdentityResponse>(&*self.connection, Method::NodeSignIdentity, &request);
        Ok(tokio::time::timeout(SIGN_TIMEOUT, signed).await.unwrap_or(Err(RpcError::Unreachable))?.jwt)
    }

    /// The node as it is now.
    pub fn get(&self) -> Arc<Node> {
        Arc::clone(&self.node.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Changes the node. Servers see the change with its next registration.
    pub fn change(&self, change: impl FnOnce(&mut Node)) {
        change(Arc::make_mut(&mut self.node.write().unwrap_or_else(PoisonError::into_inner)));
    }

    /// Changes the node, and registers it again if that made a difference.
    pub fn change_and_reregister(&self, change: impl FnOnce(&mut Node)) {
        let before = self.get();
        self.change(change);
        if before != self.get() {
            self.registration_trigger.send_modify(|count| *count += 1);
        }
    }
}
