//! The trait through which the agent gives Raft its connections. This crate opens no sockets.

use std::fmt::Debug;
use std::sync::Arc;

use nomadd_rpc::Connection;

use crate::membership::Server;

/// Provides connections to other servers. A lookup is cheap and does not dial.
pub trait Peers: Send + Sync + Debug {
    /// The connection to a server. `bulk` selects the one for snapshots, which must use a separate socket. The thread
    /// that runs Raft polls both connections.
    fn connection(&self, server: &Server, bulk: bool) -> Arc<dyn Connection>;
}
