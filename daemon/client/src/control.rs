//! The control stream: how servers reach this node, which only dials out. Opens the tunnels that a server orders and has the
//! agent's API served on them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Bytes, VolumeOperation, VolumeOutcome};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Method, NodeControlRequest, NodeOrder, NodeVolumeResult, Tunnel, TunnelHello, encode,
};
use nomadd_runtime::TaskKind;

use crate::client::{Client, Inner};
use crate::context::Context;

/// Serves the agent's HTTP API over a byte stream.
pub type ServeTunnel = Arc<dyn Fn(Tunnel) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The pause before the stream is opened again.
const PAUSE: Duration = Duration::from_millis(100);

/// How long the server may take to acknowledge the result of a volume operation.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Tells servers that this agent stops in order and is expected back. Takes no longer than a stop may.
    pub async fn announce_stop(&self, connection: &dyn Connection) {
        crate::server::tell_stopping(&self.0, connection).await;
    }

    /// Offers this node's API to servers over the connection, as long as the client runs.
    pub fn offer(&self, connection: Arc<dyn Connection>, serve: ServeTunnel) {
        let inner = Arc::clone(&self.0);
        let tasks = inner.context.runtime.tasks.clone();
        tasks.spawn(TaskKind::ClientStream, keep_offering(inner, connection, serve));
    }
}

async fn keep_offering(inner: Arc<Inner>, connection: Arc<dyn Connection>, serve: ServeTunnel) {
    let mut registered = inner.registered.subscribe();
    let (node_id, secret) = (inner.context.identity.id, inner.context.identity.secret);
    let Ok(request) = encode(&NodeControlRequest { node_id, secret }) else { return };
    loop {
        if registered.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        match connection.subscribe(Method::NodeControl, request.clone()).await {
            Ok(mut orders) => {
                // Servers may have missed this node meanwhile: they learn at once that it is here.
                inner.beat.notify_one();
                let serving = async {
                    while let Some(Ok(order)) = orders.next::<NodeOrder>().await {
                        let id = match order {
                            NodeOrder::OpenTunnel { id } => id,
                            NodeOrder::Volume { id, operation } => {
                                let run = run_volume_order(Arc::clone(&inner.context), id, operation);
                                inner.context.runtime.tasks.spawn(TaskKind::Background, run);
                                continue;
                            }
                            NodeOrder::Ping => continue,
                        };
                        let (connection, serve) = (Arc::clone(&connection), Arc::clone(&serve));
                        inner.context.runtime.tasks.spawn(TaskKind::HttpConnection, async move {
                            match connection.tunnel(TunnelHello::Reverse { id, node_id, secret }).await {
                                Ok(tunnel) => serve(tunnel).await,
                                Err(error) => tracing::debug!(%error, "a tunnel that a server ordered was not opened"),
                            }
                        });
                    }
                };
                // Its stream would show servers that the node is alive, whoever that is now.
                tokio::select! {
                    () = serving => {}
                    () = crate::server::displaced(&inner) => {}
                }
            }
            Err(error) => tracing::debug!(%error, "cannot open this node's control stream; trying again"),
        }
        tokio::time::sleep(PAUSE + inner.context.runtime.seeds.jitter(PAUSE)).await;
    }
}

/// Runs a volume operation for a server, and sends it the result. A server that gets none orders the operation again.
async fn run_volume_order(context: Arc<Context>, id: [u8; 16], operation: Box<VolumeOperation>) {
    let (outcome, error) = match context.storage.operation(*operation).await {
        Ok(outcome) => (outcome, None),
        Err(error) => (VolumeOutcome::default(), Some(error.into())),
    };
    let order = Bytes(id.to_vec());
    let result =
        NodeVolumeResult { node_id: context.identity.id, secret: context.identity.secret, order, outcome, error };
    let sent = call::<_, Acknowledged>(&*context.connection, Method::NodeVolumeResult, &result);
    if !matches!(tokio::time::timeout(RESULT_TIMEOUT, sent).await, Ok(Ok(_))) {
        tracing::warn!("the result of a volume operation did not reach the server");
    }
}
