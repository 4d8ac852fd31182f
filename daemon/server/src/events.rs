//! The event stream: a buffer of recently applied events, and the subscriptions to it.
//!
//! One bounded buffer serves all subscribers, each of which holds only a position. A subscriber that falls behind the
//! buffer gets an error and is dropped. An event's JSON is serialised once, by the first subscriber that needs it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nomadd_raft::AppliedEntry;
use nomadd_state::{Event, EventPayload, Topic};
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::{broadcast, watch};

use crate::server::Server;

/// The maximum estimated size of the buffered events, which serve lagging and resuming subscribers.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// This many batches are retained whatever their size, so that a subscriber that keeps up does not lose a large batch
/// to the next one.
const MIN_BATCHES: usize = 4;
/// JSON is cached only for this many of the newest batches, where most subscribers read. It takes several times the
/// memory of its event.
const JSON_CACHE_BATCHES: usize = 16;

/// The events of one Raft index.
#[derive(Debug)]
struct EventBatch {
    index: u64,
    events: Arc<[Event]>,
    /// The JSON of each event, serialised on demand.
    json_cache: OnceLock<Box<[OnceLock<Box<str>>]>>,
    /// The estimated size of the events.
    size: usize,
}

/// Estimates the bytes that an event keeps alive once the state no longer shares them. Without this bound, a buffer
/// full of purged jobs or long task histories would outweigh the rest of a small server.
fn estimated_size_bytes(event: &Event) -> usize {
    match &event.payload {
        Some(EventPayload::Job(job)) => {
            let tasks: usize = job.task_groups.iter().map(|group| group.tasks.len()).sum();
            4096 * (1 + tasks)
        }
        Some(EventPayload::Node(_)) => 8192,
        Some(EventPayload::Deployment(_)) => 2048,
        Some(EventPayload::Allocation(allocation)) => {
            let task_events = allocation.task_states.values().flat_map(|state| &state.events);
            1024 + task_events.map(|event| 32 + 160 * event.details().count()).sum::<usize>()
        }
        Some(
            EventPayload::Evaluation(_)
            | EventPayload::NodePool(_)
            | EventPayload::Service(_)
            | EventPayload::Variable { .. },
        )
        | None => 1024,
        Some(EventPayload::CsiVolume(_) | EventPayload::HostVolume(_) | EventPayload::Acl(_)) => 2048,
    }
}

#[derive(Debug, Default)]
struct BufferedBatches {
    batches: VecDeque<Arc<EventBatch>>,
    /// The sequence number of the first buffered batch.
    first_sequence: u64,
    /// The estimated size of the buffered events.
    size: usize,
}

/// The event buffer of this server. Clones share it.
#[derive(Clone, Debug)]
pub struct EventBuffer {
    buffer: Arc<Mutex<BufferedBatches>>,
    /// The sequence number of the next batch.
    next_sequence: Arc<watch::Sender<u64>>,
}

impl Default for EventBuffer {
    fn default() -> Self {
        Self { buffer: Arc::default(), next_sequence: Arc::new(watch::Sender::new(0)) }
    }
}

/// One topic and key of a filter; `None` matches all.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicFilter {
    topic: Option<String>,
    key: Option<String>,
}

/// The events that a subscriber requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventFilter {
    topic_filters: Vec<TopicFilter>,
    namespace: Option<String>,
}

/// The reason why a subscription ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionError {
    /// The subscriber's next events are no longer buffered.
    #[error(
        "subscription closed by server, client should resubscribe: it read too slowly, and the events after index \
         {after} are no longer buffered"
    )]
    TooSlow {
        /// The index of the last batch that this subscriber read.
        after: u64,
    },
    /// This server is shutting down.
    #[error("subscription closed by server, client should resubscribe: the server is shutting down")]
    Stopped,
}

/// A subscriber's position in the buffer, with its filter.
#[derive(Debug)]
pub struct Subscription {
    events: EventBuffer,
    filter: EventFilter,
    next_sequence: u64,
    index: u64,
    sequence_watch: watch::Receiver<u64>,
}

impl EventFilter {
    /// Builds a filter from `TOPIC` and `TOPIC:KEY` strings and a namespace. `*` matches all, and so does an empty
    /// list.
    pub fn new<'a>(topics: impl IntoIterator<Item = &'a str>, namespace: &str) -> Self {
        let unless_wildcard = |text: &str| Some(text.to_owned()).filter(|text| text != "*");
        let mut topic_filters: Vec<TopicFilter> = topics
            .into_iter()
            .map(|text| {
                let (topic, key) = text.split_once(':').unwrap_or((text, "*"));
                TopicFilter { topic: unless_wildcard(topic), key: unless_wildcard(key) }
            })
            .collect();
        if topic_filters.is_empty() {
            topic_filters.push(TopicFilter { topic: None, key: None });
        }
        Self { topic_filters, namespace: unless_wildcard(namespace) }
    }

    fn matches(&self, event: &Event) -> bool {
        let event_namespace = event.namespace();
        if self
            .namespace
            .as_deref()
            .is_some_and(|namespace| !event_namespace.is_empty() && event_namespace != namespace)
        {
            return false;
        }
        let topic: Topic = event.topic();
        self.topic_filters
            .iter()
            .filter(|topic_filter| topic_filter.topic.as_deref().is_none_or(|name| name == topic.as_str()))
            .any(|topic_filter| topic_filter.key.as_deref().is_none_or(|key| has_key(event, key)))
    }
}

fn has_key(event: &Event, key: &str) -> bool {
    event.key() == key || event.filter_keys().is_some_and(|keys| keys.iter().any(|other| other == key))
}

/// An event in Nomad's JSON form, with its keys sorted.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ApiEvent<'a> {
    filter_keys: Option<Vec<String>>,
    index: u64,
    key: String,
    namespace: &'a str,
    payload: Map<String, Value>,
    topic: &'a str,
    #[serde(rename = "Type")]
    kind: &'a str,
}

fn to_json(index: u64, event: &Event) -> serde_json::Result<String> {
    let mut payload = Map::new();
    if event.is_deletion() {
        payload.insert("Deleted".into(), true.into());
    }
    let (name, json) = match &event.payload {
        Some(EventPayload::Job(job)) => ("Job", serde_json::to_value(job)?),
        Some(EventPayload::Node(node)) => {
            let mut value = serde_json::to_value(node)?;
            // Nomad has the key and leaves it empty.
            value["SecretID"] = "".into();
            ("Node", value)
        }
        Some(EventPayload::NodePool(pool)) => ("NodePool", serde_json::to_value(pool)?),
        Some(EventPayload::Allocation(allocation)) => ("Allocation", serde_json::to_value(allocation)?),
        Some(EventPayload::Evaluation(evaluation)) => ("Evaluation", serde_json::to_value(evaluation)?),
        Some(EventPayload::Deployment(deployment)) => ("Deployment", serde_json::to_value(deployment)?),
        Some(EventPayload::Service(instance)) => ("Service", serde_json::to_value(instance.to_registration())?),
        Some(EventPayload::Variable { meta, deleted }) => {
            payload.insert("Deleted".into(), (*deleted).into());
            ("Metadata", serde_json::to_value(meta)?)
        }
        Some(EventPayload::CsiVolume(volume)) => ("Volume", serde_json::to_value(volume)?),
        Some(EventPayload::HostVolume(volume)) => ("Volume", serde_json::to_value(volume)?),
        Some(EventPayload::Acl(object)) => (object.payload_key(), serde_json::to_value(object)?),
        None => ("Deleted", true.into()),
    };
    payload.insert(name.into(), json);
    let kind = event.kind.as_str();
    let (filter_keys, key, namespace) = (event.filter_keys(), event.key(), event.namespace());
    serde_json::to_string(&ApiEvent {
        filter_keys,
        index,
        key,
        namespace,
        payload,
        topic: event.topic().as_str(),
        kind,
    })
}

impl EventBatch {
    fn new(index: u64, events: Arc<[Event]>) -> Self {
        let size = events.iter().map(estimated_size_bytes).sum();
        Self { index, events, json_cache: OnceLock::new(), size }
    }

    /// A copy of the batch without the cached JSON.
    fn without_json(&self) -> Self {
        Self { index: self.index, events: Arc::clone(&self.events), json_cache: OnceLock::new(), size: self.size }
    }

    /// The JSON of an event, serialised at the first call.
    fn json(&self, position: usize) -> &str {
        let json_cache = self.json_cache.get_or_init(|| self.events.iter().map(|_| OnceLock::new()).collect());
        let (Some(slot), Some(event)) = (json_cache.get(position), self.events.get(position)) else { return "null" };
        // API types have only string keys, so serialising them cannot fail.
        slot.get_or_init(|| to_json(self.index, event).unwrap_or_else(|_| "null".to_owned()).into_boxed_str())
    }

    /// The line for a subscriber, without a newline; `None` if no event matches.
    fn to_line(&self, filter: &EventFilter, is_visible: impl Fn(&Event) -> bool) -> Option<String> {
        let mut line = String::new();
        for (position, _) in
            self.events.iter().enumerate().filter(|(_, event)| filter.matches(event) && is_visible(event))
        {
            line.push_str(if line.is_empty() { "{\"Events\":[" } else { "," });
            line.push_str(self.json(position));
        }
        if line.is_empty() {
            return None;
        }
        line.push_str(&format!("],\"Index\":{}}}", self.index));
        Some(line)
    }
}

impl EventBuffer {
    fn buffer(&self) -> MutexGuard<'_, BufferedBatches> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ingest(&self, applied: AppliedEntry) {
        if applied.state_replaced {
            self.clear();
        }
        if !applied.events.is_empty() {
            self.push(applied.index, applied.events);
        }
    }

    /// Appends the events of one index.
    pub(crate) fn push(&self, index: u64, events: Arc<[Event]>) {
        let batch = EventBatch::new(index, events);
        // Evicted batches are dropped outside the lock.
        let mut evicted = Vec::new();
        let next = {
            let mut buffer = self.buffer();
            buffer.size += batch.size;
            buffer.batches.push_back(Arc::new(batch));
            if let Some(aged) = buffer.batches.iter_mut().nth_back(JSON_CACHE_BATCHES)
                && aged.json_cache.get().is_some()
            {
                let uncached = Arc::new(aged.without_json());
                evicted.push(std::mem::replace(aged, uncached));
            }
            while buffer.size > MAX_BUFFER_BYTES && buffer.batches.len() > MIN_BATCHES {
                let Some(oldest) = buffer.batches.pop_front() else { break };
                buffer.size -= oldest.size;
                buffer.first_sequence += 1;
                evicted.push(oldest);
            }
            buffer.first_sequence + buffer.batches.len() as u64
        };
        self.next_sequence.send_replace(next);
    }

    /// Clears the buffer after events were missed or the state was replaced. Subscribers must resubscribe.
    pub(crate) fn clear(&self) {
        let next = {
            let mut buffer = self.buffer();
            // Skip one sequence number, so that every subscriber notices the gap.
            buffer.first_sequence += buffer.batches.len() as u64 + 1;
            buffer.batches.clear();
            buffer.size = 0;
            buffer.first_sequence
        };
        self.next_sequence.send_replace(next);
    }

    /// Subscribes from an index. As in Nomad, 0 or an index older than the buffer starts at the oldest buffered event.
    pub fn subscribe(&self, filter: EventFilter, from: u64) -> Subscription {
        let sequence_watch = self.next_sequence.subscribe();
        let buffer = self.buffer();
        let offset = buffer.batches.partition_point(|batch| batch.index < from) as u64;
        Subscription {
            events: self.clone(),
            filter,
            next_sequence: buffer.first_sequence + offset,
            index: from,
            sequence_watch,
        }
    }
}

impl Subscription {
    /// Waits for the next line of matching events: `{"Events":[…],"Index":N}`, without a newline.
    ///
    /// This method is cancel-safe.
    pub async fn next_line(&mut self) -> Result<String, SubscriptionError> {
        self.next_line_where(&|_| true).await
    }

    /// [`Self::next_line`] with only the events that the subscriber may see.
    pub async fn next_line_where(
        &mut self,
        is_visible: &(dyn Fn(&Event) -> bool + Sync),
    ) -> Result<String, SubscriptionError> {
        loop {
            let seen = *self.sequence_watch.borrow_and_update();
            while let Some(batch) = self.next_batch()? {
                if let Some(line) = batch.to_line(&self.filter, is_visible) {
                    return Ok(line);
                }
                // Yield, so that a filter which matches few events does not block a thread.
                tokio::task::consume_budget().await;
            }
            if self.sequence_watch.wait_for(|next| *next != seen).await.is_err() {
                return Err(SubscriptionError::Stopped);
            }
        }
    }

    fn next_batch(&mut self) -> Result<Option<Arc<EventBatch>>, SubscriptionError> {
        let buffer = self.events.buffer();
        let Some(position) = self.next_sequence.checked_sub(buffer.first_sequence) else {
            return Err(SubscriptionError::TooSlow { after: self.index });
        };
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        // A subscriber that is far behind shares its position with no other, so its JSON is not cached.
        let is_far_behind = position.saturating_add(JSON_CACHE_BATCHES) < buffer.batches.len();
        let found = buffer.batches.get(position);
        let found = found.map(|batch| if is_far_behind { Arc::new(batch.without_json()) } else { Arc::clone(batch) });
        if let Some(batch) = &found {
            self.next_sequence += 1;
            self.index = batch.index;
        }
        Ok(found)
    }
}

/// Fills the buffer from applied Raft entries until Raft shuts down.
pub(crate) async fn ingest_loop(server: Server) {
    let mut applied = server.raft().events();
    loop {
        match applied.recv().await {
            Ok(entry) => server.events().ingest(entry),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "event stream lagged behind the Raft log; subscribers must resubscribe");
                server.events().clear();
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests;
