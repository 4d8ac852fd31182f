//! The node's side of the connection with servers: it registers, sends heartbeats, takes assignments and tells what became
//! of allocations. Never gives up; an unreachable server changes nothing on this node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_model::{Node, NodeEvent, NodeStatus};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    AGENT_STOPS, Acknowledged, AllocationUpdate, Connection, Method, NodeAllocationUpdateRequest,
    NodeAllocationUpdateResponse, NodeAllocations, NodeAllocationsRequest, NodeEventsRequest, NodeHeartbeatRequest,
    NodeHeartbeatResponse, NodeRegisterRequest, NodeRegisterResponse, RpcError,
};
use nomadd_runtime::{Backoff, TaskKind};
use nomadd_text::error_chain;

use crate::allocation::shared::Message;
use crate::client::Inner;
use crate::fingerprint;

/// The first retry comes quickly, because the server may be just starting.
fn backoff(inner: &Inner, max: Duration) -> Backoff {
    Backoff::new(Duration::from_millis(5), max).with_jitter(&inner.context.runtime.seeds, 0.25)
}

const LONGEST_REGISTER: Duration = Duration::from_secs(15);
const LONGEST_UPDATE: Duration = Duration::from_secs(5);
const LONGEST_SUBSCRIBE: Duration = Duration::from_secs(5);
/// How long a call may take before it counts as lost.
const CALL_LIMIT: Duration = Duration::from_secs(30);

/// How long services that servers could not store wait before they are sent again.
const RESEND_SERVICES: Duration = Duration::from_secs(10);

/// How often the time without contact is looked at.
const CONTACT_LOOK: Duration = Duration::from_secs(1);
/// How long the first registration waits for what a cloud platform says of the host.
const PLATFORM: Duration = Duration::from_secs(1);
/// How long a stop waits until servers know of it.
const TELLING: Duration = Duration::from_millis(500);

async fn limited<T>(future: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
    tokio::time::timeout(CALL_LIMIT, future).await.unwrap_or(Err(RpcError::Unreachable))
}

/// Resolves when servers take another agent for the node.
pub async fn displaced(inner: &Inner) {
    let mut registered = inner.registered.subscribe();
    // The sender lives as long as the client.
    drop(registered.wait_for(|count| *count == 0).await);
}

/// Registers, then sends heartbeats; registers anew when a server does not know the node.
pub async fn keep_registered(inner: Arc<Inner>, connection: Arc<dyn Connection>) {
    let mut changed = inner.context.metadata.changed();
    // Jobs are kept off machines by what a platform says of them: it has a moment to do so before the node is there.
    let told = fingerprint::cloud(Arc::clone(&inner.context));
    let told = inner.context.runtime.tasks.spawn(TaskKind::Background, told);
    drop(tokio::time::timeout(PLATFORM, told).await);
    loop {
        changed.mark_unchanged();
        let mut ttl = register(&inner, &*connection).await;
        inner.registered.send_modify(|count| *count += 1);
        let mut failures = 0_u32;
        loop {
            // Half of what is allowed, with jitter, so that one lost heartbeat does no harm.
            let rest = ttl / 2;
            let pause = if failures > 0 { (rest / 4).min(Duration::from_secs(5)) } else { rest };
            let pause = pause + inner.context.runtime.seeds.jitter(pause / 8);
            // What the node tells of itself has changed: it is registered with that.
            tokio::select! {
                _ = changed.changed() => break,
                () = inner.beat.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }
            let request = NodeHeartbeatRequest {
                node_id: inner.context.identity.id,
                secret: inner.context.identity.secret,
                status: inner.status(),
            };
            let answer = limited(call::<_, NodeHeartbeatResponse>(&*connection, Method::NodeHeartbeat, &request)).await;
            match answer {
                Ok(answer) if answer.unknown => {
                    tracing::info!("the servers do not know this node any more: registering anew");
                    break;
                }
                Ok(answer) => {
                    if failures > 0 {
                        tracing::info!("servers can be reached again");
                    }
                    failures = 0;
                    inner.contact();
                    ttl = inner.granted(answer.heartbeat_ttl);
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(%error, "a heartbeat did not reach a server; the tasks go on");
                    }
                    failures += 1;
                }
            }
        }
    }
}

async fn register(inner: &Inner, connection: &dyn Connection) -> Duration {
    let mut backoff = backoff(inner, LONGEST_REGISTER);
    let mut told = String::new();
    loop {
        let node = Node { status: inner.status(), ..(*inner.context.node()).clone() };
        let request = NodeRegisterRequest { node, secret: inner.context.identity.secret };
        match limited(call::<_, NodeRegisterResponse>(connection, Method::NodeRegister, &request)).await {
            Ok(answer) => {
                // Later registrations only update the node's attributes.
                if *inner.registered.borrow() == 0 {
                    tracing::info!(node_id = %request.node.id, name = %request.node.name, "node registered");
                }
                inner.contact();
                inner.context.updates.numbered(answer.reported);
                return inner.granted(answer.heartbeat_ttl);
            }
            Err(error) => {
                if !error.is_transient() {
                    // A server must not take this agent's own connection for that of another one.
                    inner.registered.send_replace(0);
                    let reason = error.to_string();
                    if reason != told {
                        tracing::error!(%error, "the servers refuse this node; it goes on asking");
                        told = reason;
                    }
                } else if backoff.is_at_max() {
                    tracing::warn!(%error, "cannot register this node; trying again");
                }
                backoff.sleep().await;
                inner.check_contact();
            }
        }
    }
}

/// Holds the subscription to the node's allocations.
pub async fn keep_subscribed(inner: Arc<Inner>, connection: Arc<dyn Connection>) {
    let mut registered = inner.registered.subscribe();
    let mut backoff = backoff(&inner, LONGEST_SUBSCRIBE);
    loop {
        if registered.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        let request = NodeAllocationsRequest {
            node_id: inner.context.identity.id,
            secret: inner.context.identity.secret,
            lean: true,
            address: inner.context.node().http_addr.as_str().into(),
            known: inner.known(),
        };
        let opened = match nomadd_rpc::encode(&request) {
            Ok(request) => limited(connection.subscribe(Method::NodeAllocations, request)).await,
            Err(error) => Err(error.into()),
        };
        match opened {
            Ok(mut updates) => {
                while let Some(message) = updates.next::<NodeAllocations>().await {
                    match message {
                        Ok(allocations) => {
                            backoff.reset();
                            inner.contact();
                            inner.apply(allocations);
                        }
                        Err(error) => {
                            tracing::error!(%error, "a message of a server cannot be read; subscribing anew");
                            break;
                        }
                    }
                }
            }
            Err(error @ RpcError::Refused(_)) => {
                tracing::debug!(%error, "servers do not take this agent for the node any more; registering anew");
                // First this: the registration that follows sets it again.
                inner.registered.send_replace(0);
                inner.context.metadata.register_anew();
            }
            Err(error) => tracing::debug!(%error, "cannot subscribe to this node's allocations; trying again"),
        }
        backoff.sleep().await;
    }
}

/// Ends what must not run without contact, for ever; a call that hangs delays nothing.
pub async fn keep_checking_contact(inner: Arc<Inner>) {
    loop {
        tokio::time::sleep(CONTACT_LOOK).await;
        inner.check_contact();
    }
}

/// Keeps on disk when servers last answered, as long as a job here wants its tasks to end after a silence: the next agent goes
/// on counting from there. Not every answer is worth a write: by a tenth of the time that a job allows they may end too early.
pub async fn keep_noting_contact(inner: Arc<Inner>) {
    let mut noted = Duration::ZERO;
    loop {
        tokio::time::sleep(CONTACT_LOOK).await;
        let (limits, heard) = (inner.needing_contact(), inner.contact.last());
        let Some(shortest) = limits.into_iter().map(|(_, limit)| limit).min() else { continue };
        if heard.saturating_sub(noted) <= shortest / 10 {
            continue;
        }
        let store = inner.context.store.clone();
        if let Ok(Err(error)) = inner.context.pool.run(move || store.put_contact(heard)).await {
            tracing::warn!(error = error_chain(&error), "the next agent will not know how long servers were silent");
        }
        noted = heard;
    }
}

/// Tells servers that this agent stops in order, so that they wait for it.
pub async fn tell_stopping(inner: &Inner, connection: &dyn Connection) {
    tell_event(inner, connection, AGENT_STOPS).await;
}

/// Tells servers what happens to the node, if one can be reached at once.
pub async fn tell_event(inner: &Inner, connection: &dyn Connection, message: &str) {
    let event = NodeEvent {
        message: message.to_owned(),
        subsystem: "Cluster".to_owned(),
        timestamp: inner.context.runtime.clock.now(),
        ..NodeEvent::default()
    };
    let identity = inner.context.identity;
    let request = NodeEventsRequest { node_id: identity.id, secret: identity.secret, events: vec![event] };
    let told = call::<_, Acknowledged>(connection, Method::NodeEvents, &request);
    if !matches!(tokio::time::timeout(TELLING, told).await, Ok(Ok(_))) {
        tracing::debug!(message, "no server was told what happens to this node");
    }
}

/// Tells servers what became of allocations, one batch at a time.
pub async fn keep_telling(inner: Arc<Inner>, connection: Arc<dyn Connection>) {
    let mut registered = inner.registered.subscribe();
    let mut backoff = backoff(&inner, LONGEST_UPDATE);
    loop {
        if registered.wait_for(|count| *count > 0).await.is_err() {
            return;
        }
        let batch = inner.context.updates.next().await;
        let request = NodeAllocationUpdateRequest {
            node_id: inner.context.identity.id,
            secret: inner.context.identity.secret,
            updates: batch.updates.clone(),
            number: inner.context.updates.number(inner.context.runtime.clock.now()),
        };
        let method = Method::NodeUpdateAllocations;
        match limited(call::<_, NodeAllocationUpdateResponse>(&*connection, method, &request)).await {
            Ok(answer) if answer.reported > request.number => {
                // A batch of before a restart of this agent, numbered by a clock that was ahead, came later.
                inner.context.updates.numbered(answer.reported);
                inner.context.updates.retry();
                inner.contact();
            }
            Ok(answer) => {
                tracing::trace!(index = answer.index, count = batch.updates.len(), "told what became of allocations");
                backoff.reset();
                inner.context.updates.acknowledge(&batch);
                if answer.services_deferred {
                    resend_services_later(&inner, &batch.updates);
                }
                inner.contact();
            }
            Err(error) => {
                if !error.is_transient() {
                    tracing::warn!(%error, "a server refuses what became of allocations; trying again");
                }
                inner.context.updates.retry();
                backoff.sleep().await;
            }
        }
    }
}

/// Servers store services only once all of them are upgraded. Until then the runners offer theirs again at intervals.
fn resend_services_later(inner: &Inner, updates: &[AllocationUpdate]) {
    let dropped = updates.iter().filter(|update| update.services.as_ref().is_some_and(|all| !all.is_empty()));
    let runners: Vec<_> = dropped.filter_map(|update| Some(inner.shared(update.id).ok()?.runner.clone())).collect();
    inner.context.runtime.tasks.spawn(TaskKind::Background, async move {
        tokio::time::sleep(RESEND_SERVICES).await;
        for runner in runners {
            // An allocation whose runner is gone has no services.
            drop(runner.send(Message::ResendServices).await);
        }
    });
}

impl Inner {
    /// What the node says of itself. A host that shuts down keeps what it has and takes nothing new.
    fn status(&self) -> NodeStatus {
        if self.host_stops.load(Ordering::Acquire) { NodeStatus::Initializing } else { NodeStatus::Ready }
    }

    /// Notes how long servers wait for the next heartbeat. None wants them without a pause.
    fn granted(&self, ttl: nomadd_model::Duration) -> Duration {
        self.heartbeat_ttl.store(ttl.0, Ordering::Relaxed);
        ttl.to_std().max(Duration::from_millis(100))
    }

    /// Notes that a server answered which is in contact with the leader: one that is cut off together with this node does not
    /// count.
    pub fn contact(&self) {
        self.last_contact.store(self.context.runtime.clock.now().0, Ordering::Relaxed);
        self.contact.renew();
    }
}
