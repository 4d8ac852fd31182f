//! The control stream, through which the servers reach this node although it only dials out. It opens the tunnels that
//! a server requests, and serves the agent's API on them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Bytes, VolumeOperation, VolumeOutcome};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Method, NodeControlMessage, NodeControlRequest, NodeVolumeResult, Tunnel, TunnelHello,
    encode,
};
use nomadd_runtime::TaskKind;

use crate::client::{Client, ClientInner};
use crate::context::Context;

/// Serves the agent's HTTP API over a byte stream.
pub type TunnelHandler = Arc<dyn Fn(Tunnel) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The delay before the stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// How long the server may take to acknowledge the result of a volume operation.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Reports to the servers, with a short timeout, that this agent is stopping gracefully and will come back.
    pub async fn announce_stop(&self, connection: &dyn Connection) {
        crate::server_sync::report_stopping(&self.0, connection).await;
    }

    /// Keeps the control stream open for as long as the client runs.
    pub fn serve_control_stream(&self, connection: Arc<dyn Connection>, handler: TunnelHandler) {
        let inner = Arc::clone(&self.0);
        let tasks = inner.context.runtime.tasks.clone();
        tasks.spawn(TaskKind::ClientStream, control_loop(inner, connection, handler));
    }
}

async fn control_loop(inner: Arc<ClientInner>, connection: Arc<dyn Connection>, handler: TunnelHandler) {
    let mut registrations = inner.registration_count.subscribe();
    let (node_id, secret) = (inner.context.identity.id, inner.context.identity.secret);
    let Ok(request) = encode(&NodeControlRequest { node_id, secret }) else { return };
    loop {
        if registrations.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        match connection.subscribe(Method::NodeControl, request.clone()).await {
            Ok(mut messages) => {
                // The servers may have missed heartbeats while the stream was closed.
                inner.heartbeat_now.notify_one();
                let serving = async {
                    while let Some(Ok(message)) = messages.next::<NodeControlMessage>().await {
                        let id = match message {
                            NodeControlMessage::OpenTunnel { id } => id,
                            NodeControlMessage::Volume { id, operation } => {
                                let run = run_volume_request(Arc::clone(&inner.context), id, operation);
                                inner.context.runtime.tasks.spawn(TaskKind::Background, run);
                                continue;
                            }
                            NodeControlMessage::Ping => continue,
                        };
                        let (connection, handler) = (Arc::clone(&connection), Arc::clone(&handler));
                        inner.context.runtime.tasks.spawn(TaskKind::HttpConnection, async move {
                            match connection.tunnel(TunnelHello::Reverse { id, node_id, secret }).await {
                                Ok(tunnel) => handler(tunnel).await,
                                Err(error) => tracing::debug!(%error, "cannot open a tunnel that a server requested"),
                            }
                        });
                    }
                };
                // If another agent registers under this node's ID, this one closes its stream, which would otherwise
                // make the node look alive.
                tokio::select! {
                    () = serving => {}
                    () = crate::server_sync::wait_for_id_takeover(&inner) => {}
                }
            }
            Err(error) => tracing::debug!(%error, "cannot open this node's control stream; retrying"),
        }
        tokio::time::sleep(RECONNECT_DELAY + inner.context.runtime.random.jitter(RECONNECT_DELAY)).await;
    }
}

/// Runs a volume operation for a server, and sends it the result. A server that gets none repeats the request.
async fn run_volume_request(context: Arc<Context>, id: [u8; 16], operation: Box<VolumeOperation>) {
    let (outcome, error) = match context.storage.run_operation(*operation).await {
        Ok(outcome) => (outcome, None),
        Err(error) => (VolumeOutcome::default(), Some(error.into())),
    };
    let request_id = Bytes(id.to_vec());
    let result =
        NodeVolumeResult { node_id: context.identity.id, secret: context.identity.secret, request_id, outcome, error };
    let send = call::<_, Acknowledged>(&*context.connection, Method::NodeVolumeResult, &result);
    if !matches!(tokio::time::timeout(RESULT_TIMEOUT, send).await, Ok(Ok(_))) {
        tracing::warn!("the result of a volume operation did not reach the server");
    }
}
