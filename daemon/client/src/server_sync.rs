//! The client's RPC loops: registration, heartbeats, the allocation watch and allocation updates. They retry forever,
//! and tasks keep running while the servers are unreachable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_model::{Node, NodeEvent, NodeStatus};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    AGENT_STOPPING_EVENT, Acknowledged, AllocationUpdate, Connection, Method, NodeAllocationUpdateRequest,
    NodeAllocationUpdateResponse, NodeAllocations, NodeAllocationsRequest, NodeEventsRequest, NodeHeartbeatRequest,
    NodeHeartbeatResponse, NodeRegisterRequest, NodeRegisterResponse, RpcError,
};
use nomadd_runtime::{Backoff, TaskKind};
use nomadd_text::error_chain;

use crate::allocation::shared::RunnerMessage;
use crate::client::ClientInner;
use crate::fingerprint;

/// The first retry comes quickly, because the server may be just starting.
fn new_backoff(inner: &ClientInner, max: Duration) -> Backoff {
    Backoff::new(Duration::from_millis(5), max).with_jitter(&inner.context.runtime.random, 0.25)
}

const MAX_REGISTER_BACKOFF: Duration = Duration::from_secs(15);
const MAX_UPDATE_BACKOFF: Duration = Duration::from_secs(5);
const MAX_SUBSCRIBE_BACKOFF: Duration = Duration::from_secs(5);
/// The timeout of one RPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long services that servers could not store wait before they are sent again.
const RESEND_SERVICES_DELAY: Duration = Duration::from_secs(10);

/// How often the time since the last server contact is checked.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first registration waits for the cloud metadata.
const CLOUD_FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for reporting a node event during a shutdown.
const EVENT_REPORT_TIMEOUT: Duration = Duration::from_millis(500);

async fn with_timeout<T>(future: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
    tokio::time::timeout(CALL_TIMEOUT, future).await.unwrap_or(Err(RpcError::Unreachable))
}

/// Resolves when the servers accept another agent as this node.
pub async fn wait_for_id_takeover(inner: &ClientInner) {
    let mut registration_count = inner.registration_count.subscribe();
    // The sender lives as long as the client.
    drop(registration_count.wait_for(|count| *count == 0).await);
}

/// Registers the node and sends heartbeats. Registers again when a server does not know the node.
pub async fn heartbeat_loop(inner: Arc<ClientInner>, connection: Arc<dyn Connection>) {
    let mut registration_requests = inner.context.node_meta.registration_requests();
    // Constraints use cloud attributes to exclude nodes, so these get a moment to arrive before the node is
    // schedulable.
    let cloud_fingerprint = fingerprint::cloud(Arc::clone(&inner.context));
    let cloud_fingerprint = inner.context.runtime.tasks.spawn(TaskKind::Background, cloud_fingerprint);
    drop(tokio::time::timeout(CLOUD_FINGERPRINT_TIMEOUT, cloud_fingerprint).await);
    loop {
        registration_requests.mark_unchanged();
        let mut ttl = register(&inner, &*connection).await;
        inner.registration_count.send_modify(|count| *count += 1);
        let mut failures = 0_u32;
        loop {
            // Half the TTL, with jitter, so that one lost heartbeat does no harm.
            let interval = ttl / 2;
            let delay = if failures > 0 { (interval / 4).min(Duration::from_secs(5)) } else { interval };
            let delay = delay + inner.context.runtime.random.jitter(delay / 8);
            // A change of the fingerprint leads to a new registration.
            tokio::select! {
                _ = registration_requests.changed() => break,
                () = inner.heartbeat_now.notified() => {}
                () = tokio::time::sleep(delay) => {}
            }
            let request = NodeHeartbeatRequest {
                node_id: inner.context.identity.id,
                secret: inner.context.identity.secret,
                status: inner.node_status(),
            };
            let response =
                with_timeout(call::<_, NodeHeartbeatResponse>(&*connection, Method::NodeHeartbeat, &request)).await;
            match response {
                Ok(response) if response.node_unknown => {
                    tracing::info!("the servers no longer know this node; registering again");
                    break;
                }
                Ok(response) => {
                    if failures > 0 {
                        tracing::info!("servers are reachable again");
                    }
                    failures = 0;
                    inner.record_contact();
                    ttl = inner.update_heartbeat_ttl(response.heartbeat_ttl);
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(%error, "a heartbeat did not reach a server; tasks keep running");
                    }
                    failures += 1;
                }
            }
        }
    }
}

async fn register(inner: &ClientInner, connection: &dyn Connection) -> Duration {
    let mut backoff = new_backoff(inner, MAX_REGISTER_BACKOFF);
    let mut logged_reason = String::new();
    loop {
        let node = Node { status: inner.node_status(), ..(*inner.context.node()).clone() };
        let request = NodeRegisterRequest { node, secret: inner.context.identity.secret };
        match with_timeout(call::<_, NodeRegisterResponse>(connection, Method::NodeRegister, &request)).await {
            Ok(response) => {
                // Later registrations only update the node's attributes.
                if *inner.registration_count.borrow() == 0 {
                    tracing::info!(node_id = %request.node.id, name = %request.node.name, "node registered");
                }
                inner.record_contact();
                inner.context.updates.observe_batch_number(response.last_sequence);
                return inner.update_heartbeat_ttl(response.heartbeat_ttl);
            }
            Err(error) => {
                if !error.is_transient() {
                    // Close the streams, so that a server does not mistake them for another agent's.
                    inner.registration_count.send_replace(0);
                    let reason = error.to_string();
                    if reason != logged_reason {
                        tracing::error!(%error, "the servers reject this node; retrying");
                        logged_reason = reason;
                    }
                } else if backoff.is_at_max() {
                    tracing::warn!(%error, "cannot register this node; retrying");
                }
                backoff.sleep().await;
                inner.enforce_disconnect_limits();
            }
        }
    }
}

/// Keeps the subscription to the node's allocations open, and applies its messages.
pub async fn alloc_watch_loop(inner: Arc<ClientInner>, connection: Arc<dyn Connection>) {
    let mut registration_count = inner.registration_count.subscribe();
    let mut backoff = new_backoff(&inner, MAX_SUBSCRIBE_BACKOFF);
    loop {
        if registration_count.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        let request = NodeAllocationsRequest {
            node_id: inner.context.identity.id,
            secret: inner.context.identity.secret,
            deduplicate_jobs: true,
            address: inner.context.node().http_addr.as_str().into(),
            known_allocations: inner.known_allocations(),
        };
        let opened = match nomadd_rpc::encode(&request) {
            Ok(request) => with_timeout(connection.subscribe(Method::NodeAllocations, request)).await,
            Err(error) => Err(error.into()),
        };
        match opened {
            Ok(mut updates) => {
                while let Some(message) = updates.next::<NodeAllocations>().await {
                    match message {
                        Ok(allocations) => {
                            backoff.reset();
                            inner.record_contact();
                            inner.apply_assignments(allocations);
                        }
                        Err(error) => {
                            tracing::error!(%error, "cannot decode a message from a server; resubscribing");
                            break;
                        }
                    }
                }
            }
            Err(error @ RpcError::Refused(_)) => {
                tracing::debug!(%error, "the servers no longer accept this agent as the node; registering again");
                // Reset this first; the following registration sets it again.
                inner.registration_count.send_replace(0);
                inner.context.node_meta.request_registration();
            }
            Err(error) => tracing::debug!(%error, "cannot subscribe to this node's allocations; retrying"),
        }
        backoff.sleep().await;
    }
}

/// Enforces `stop_on_client_after`. It is a separate loop, so that a hanging RPC cannot delay it.
pub async fn disconnect_loop(inner: Arc<ClientInner>) {
    loop {
        tokio::time::sleep(CONTACT_CHECK_INTERVAL).await;
        inner.enforce_disconnect_limits();
    }
}

/// Persists the time of the last server contact while a job has `stop_on_client_after`, so that the next agent
/// continues from it. To save writes it may lag by a tenth of that duration, by which tasks may stop early.
pub async fn persist_contact_loop(inner: Arc<ClientInner>) {
    let mut persisted = Duration::ZERO;
    loop {
        tokio::time::sleep(CONTACT_CHECK_INTERVAL).await;
        let (limits, last_response) =
            (inner.allocations_with_disconnect_limit(), inner.server_contact.last_response_at());
        let Some(shortest) = limits.into_iter().map(|(_, limit)| limit).min() else { continue };
        if last_response.saturating_sub(persisted) <= shortest / 10 {
            continue;
        }
        let store = inner.context.store.clone();
        if let Ok(Err(error)) =
            inner.context.file_io_pool.run(move || store.put_last_server_contact(last_response)).await
        {
            tracing::warn!(error = error_chain(&error), "cannot persist the time of the last server contact");
        }
        persisted = last_response;
    }
}

/// Reports that this agent is stopping gracefully, so that the servers wait for it.
pub async fn report_stopping(inner: &ClientInner, connection: &dyn Connection) {
    report_event(inner, connection, AGENT_STOPPING_EVENT).await;
}

/// Reports a node event, if a server is reachable right now.
pub async fn report_event(inner: &ClientInner, connection: &dyn Connection, message: &str) {
    let event = NodeEvent {
        message: message.to_owned(),
        subsystem: "Cluster".to_owned(),
        timestamp: inner.context.runtime.clock.now(),
        ..NodeEvent::default()
    };
    let identity = inner.context.identity;
    let request = NodeEventsRequest { node_id: identity.id, secret: identity.secret, events: vec![event] };
    let response = call::<_, Acknowledged>(connection, Method::NodeEvents, &request);
    if !matches!(tokio::time::timeout(EVENT_REPORT_TIMEOUT, response).await, Ok(Ok(_))) {
        tracing::debug!(message, "cannot report a node event to the servers");
    }
}

/// Sends allocation updates to the servers, one batch at a time.
pub async fn alloc_sync_loop(inner: Arc<ClientInner>, connection: Arc<dyn Connection>) {
    let mut registration_count = inner.registration_count.subscribe();
    let mut backoff = new_backoff(&inner, MAX_UPDATE_BACKOFF);
    loop {
        if registration_count.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        let batch = inner.context.updates.next_batch().await;
        let request = NodeAllocationUpdateRequest {
            node_id: inner.context.identity.id,
            secret: inner.context.identity.secret,
            updates: batch.updates.clone(),
            sequence: inner.context.updates.next_batch_number(inner.context.runtime.clock.now()),
        };
        let method = Method::NodeUpdateAllocations;
        match with_timeout(call::<_, NodeAllocationUpdateResponse>(&*connection, method, &request)).await {
            Ok(response) if response.last_sequence > request.sequence => {
                // The servers have a higher batch number (`sequence`) from before an agent restart, when the clock was
                // ahead.
                inner.context.updates.observe_batch_number(response.last_sequence);
                inner.context.updates.retry();
                inner.record_contact();
            }
            Ok(response) => {
                tracing::trace!(index = response.index, count = batch.updates.len(), "sent allocation updates");
                backoff.reset();
                inner.context.updates.acknowledge(&batch);
                if response.services_deferred {
                    resend_services_later(&inner, &batch.updates);
                }
                inner.record_contact();
            }
            Err(error) => {
                if !error.is_transient() {
                    tracing::warn!(%error, "a server rejected allocation updates; retrying");
                }
                inner.context.updates.retry();
                backoff.sleep().await;
            }
        }
    }
}

/// Servers store services only once all of them are upgraded. Until then the allocation runners resend theirs at
/// intervals.
fn resend_services_later(inner: &ClientInner, updates: &[AllocationUpdate]) {
    let deferred =
        updates.iter().filter(|update| update.services.as_ref().is_some_and(|services| !services.is_empty()));
    let runners: Vec<_> =
        deferred.filter_map(|update| Some(inner.shared_alloc(update.id).ok()?.runner_inbox.clone())).collect();
    inner.context.runtime.tasks.spawn(TaskKind::Background, async move {
        tokio::time::sleep(RESEND_SERVICES_DELAY).await;
        for runner in runners {
            // An allocation whose runner is gone has no services.
            drop(runner.send(RunnerMessage::ResendServices).await);
        }
    });
}

impl ClientInner {
    /// The status that the node reports. During a host shutdown it keeps its allocations and accepts no new ones.
    fn node_status(&self) -> NodeStatus {
        if self.host_shutdown.load(Ordering::Acquire) { NodeStatus::Initializing } else { NodeStatus::Ready }
    }

    /// Stores the heartbeat TTL, and returns it with a lower bound that prevents a busy loop.
    fn update_heartbeat_ttl(&self, ttl: nomadd_model::Duration) -> Duration {
        self.heartbeat_ttl.store(ttl.0, Ordering::Relaxed);
        ttl.to_std().max(Duration::from_millis(100))
    }

    /// Records a response from a server that is in contact with the leader. One that is partitioned together with this
    /// node does not count.
    pub fn record_contact(&self) {
        self.last_contact.store(self.context.runtime.clock.now().0, Ordering::Relaxed);
        self.server_contact.record_response();
    }
}
