//! The shutdown of the host: every allocation ends in order and begins again when the host is back.
//!
//! Called by the agent, which tells this from a stop of its own and knows how long the host waits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_rpc::Connection;

use crate::allocation::shared::{Message, Shared};
use crate::client::Client;
use crate::server;

/// How long servers may take to note what became of the last tasks.
const TELLING: Duration = Duration::from_secs(2);
/// How often it is looked whether they have.
const LOOK: Duration = Duration::from_millis(20);
/// How often it is looked whether an allocation cannot end.
const PATIENCE: Duration = Duration::from_secs(1);

/// What people read at the node.
const HOST_STOPS: &str = "Host shuts down";

impl Client {
    /// Ends all tasks as their jobs say, poststop tasks included. Servers are told that the allocations wait for the host;
    /// resolves when nothing runs any more that can end, and they know, or cannot be reached.
    pub async fn stop_with_host(&self, connection: &dyn Connection) {
        let inner = &self.0;
        inner.host_stops.store(true, Ordering::Release);
        // The next heartbeat says that nothing may be placed here any more.
        inner.beat.notify_one();
        server::tell_event(inner, connection, HOST_STOPS).await;
        for wave in inner.shutdown_waves() {
            suspend_all(&wave).await;
        }
        let told = async {
            while inner.context.updates.waiting() > 0 {
                tokio::time::sleep(LOOK).await;
            }
        };
        if tokio::time::timeout(TELLING, told).await.is_err() {
            tracing::warn!("servers do not know yet what became of all tasks; they learn it when the host is back");
        }
    }

    /// How many allocations still run something.
    pub fn running(&self) -> usize {
        self.0.lock().values().filter(|shared| !shared.runner.is_closed()).count()
    }
}

/// Stops allocations until the next boot, and waits for those that can exit.
async fn suspend_all(all: &[Arc<Shared>]) {
    for shared in all {
        // One that is over needs no telling.
        drop(shared.runner.send(Message::HostStops).await);
    }
    for shared in all {
        while tokio::time::timeout(PATIENCE, shared.runner.closed()).await.is_err() {
            if shared.lock().hangs() {
                tracing::warn!(id = %shared.id, "processes of an allocation hang in the kernel; they end with the host");
                break;
            }
        }
    }
}
