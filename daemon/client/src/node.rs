//! A narrow handle on the node: its identity, its advertised state and its connection to servers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use nomadd_model::{AllocationId, Node};
use nomadd_rpc::Connection;
use tokio::sync::watch;

use crate::identity::Identity;

/// The node, for the parts of the client that change it or call servers in its name. Clones are cheap.
#[derive(Clone)]
pub struct NodeHandle {
    /// The node's ID and secret.
    pub identity: Identity,
    /// The connection to servers.
    pub connection: Arc<dyn Connection>,
    node: Arc<RwLock<Arc<Node>>>,
    registration_due: watch::Sender<u64>,
    active: Arc<Mutex<BTreeSet<AllocationId>>>,
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHandle").field("id", &self.identity.id).finish_non_exhaustive()
    }
}

impl NodeHandle {
    /// `registration_due` is incremented whenever the node has to register again.
    pub fn new(
        identity: Identity,
        connection: Arc<dyn Connection>,
        node: Node,
        registration_due: watch::Sender<u64>,
    ) -> Self {
        Self {
            identity,
            connection,
            node: Arc::new(RwLock::new(Arc::new(node))),
            registration_due,
            active: Arc::default(),
        }
    }

    /// Whether a task of the allocation is running on this node or may still start. It is false once `postrun` begins.
    pub fn is_active(&self, allocation: AllocationId) -> bool {
        self.active.lock().unwrap_or_else(PoisonError::into_inner).contains(&allocation)
    }

    pub(crate) fn set_active(&self, allocation: AllocationId, is_active: bool) {
        let mut active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
        if is_active {
            active.insert(allocation);
        } else {
            active.remove(&allocation);
        }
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
    pub fn update(&self, change: impl FnOnce(&mut Node)) {
        let before = self.get();
        self.change(change);
        if before != self.get() {
            self.registration_due.send_modify(|count| *count += 1);
        }
    }
}
