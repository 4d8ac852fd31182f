//! The event stream: what was applied lately, kept for who comes later and handed to who listens.
//!
//! One bounded buffer serves all: a subscriber is a place in it and holds no event of its own. Who falls behind its end is told
//! so and dropped. An event's JSON is made once for all who listen, by the first who needs it. Called by `http::resource::events`.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nomadd_raft::Happened;
use nomadd_state::{Event, Payload, Topic};
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::{broadcast, watch};

use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// What the events that are kept may weigh, in bytes: for subscribers that lag, and those who resume.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// So many batches are kept whatever they weigh: who keeps up must not lose a large one because the next came with it.
const MIN_BATCHES: usize = 4;
/// Of so many batches, the newest, the JSON is kept: who listens is about there. It takes several times the room of its event.
const JSON_CACHE_BATCHES: usize = 16;

/// What happened at one index.
#[derive(Debug)]
struct Batch {
    index: u64,
    events: Arc<[Event]>,
    /// The JSON of each event, once somebody wanted it.
    written: OnceLock<Box<[OnceLock<Box<str>>]>>,
    /// What its events weigh.
    weight: usize,
}

/// What an event weighs: about how many bytes it holds when the state has gone on without it. A buffer full of jobs that were
/// purged long ago, or of all that ever happened to the tasks of a service, would be larger than all the rest of a small server.
fn weight(event: &Event) -> usize {
    match &event.payload {
        Some(Payload::Job(job)) => {
            let tasks: usize = job.task_groups.iter().map(|group| group.tasks.len()).sum();
            4096 * (1 + tasks)
        }
        Some(Payload::Node(_)) => 8192,
        Some(Payload::Deployment(_)) => 2048,
        Some(Payload::Allocation(allocation)) => {
            let told = allocation.task_states.values().flat_map(|state| &state.events);
            1024 + told.map(|event| 32 + 160 * event.details().count()).sum::<usize>()
        }
        Some(Payload::Evaluation(_) | Payload::NodePool(_) | Payload::Service(_) | Payload::Variable { .. }) | None => {
            1024
        }
        Some(Payload::CsiVolume(_) | Payload::HostVolume(_) | Payload::Acl(_)) => 2048,
    }
}

#[derive(Debug, Default)]
struct Buffer {
    batches: VecDeque<Arc<Batch>>,
    /// The number of the first batch that is kept; batches are numbered as they come.
    first: u64,
    /// What the kept events weigh.
    weight: usize,
}

/// The events of this server. A clone is the same one.
#[derive(Clone, Debug)]
pub struct Events {
    buffer: Arc<Mutex<Buffer>>,
    /// The number of the next batch.
    next: Arc<watch::Sender<u64>>,
}

impl Default for Events {
    fn default() -> Self {
        Self { buffer: Arc::default(), next: Arc::new(watch::Sender::new(0)) }
    }
}

/// Which topics and keys somebody wants: `None` is every one.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TopicFilter {
    topic: Option<String>,
    key: Option<String>,
}

/// Which events somebody wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    wanted: Vec<TopicFilter>,
    namespace: Option<String>,
}

/// Why a subscription ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionError {
    /// The events that come next are no longer kept.
    #[error(
        "subscription closed by server, client should resubscribe: it read too slowly, and the events after index \
         {after} are no longer buffered"
    )]
    TooSlow {
        /// The index of the last batch that was looked at for this subscriber.
        after: u64,
    },
    /// This server stops.
    #[error("subscription closed by server, client should resubscribe: the server is shutting down")]
    Stopped,
}

/// One who listens.
#[derive(Debug)]
pub struct Subscription {
    events: Events,
    filter: Filter,
    next: u64,
    index: u64,
    changed: watch::Receiver<u64>,
}

impl Filter {
    /// From texts `TOPIC` and `TOPIC:KEY` (`*` is every one; none at all is everything) and a namespace (`*` is every one).
    pub fn new<'a>(topics: impl IntoIterator<Item = &'a str>, namespace: &str) -> Self {
        let any = |text: &str| Some(text.to_owned()).filter(|text| text != "*");
        let mut wanted: Vec<TopicFilter> = topics
            .into_iter()
            .map(|text| {
                let (topic, key) = text.split_once(':').unwrap_or((text, "*"));
                TopicFilter { topic: any(topic), key: any(key) }
            })
            .collect();
        if wanted.is_empty() {
            wanted.push(TopicFilter { topic: None, key: None });
        }
        Self { wanted, namespace: any(namespace) }
    }

    /// [`Self::new`], but rejects a topic with more than one colon, as Nomad does.
    pub fn parse<'a>(topics: impl IntoIterator<Item = &'a str>, namespace: &str) -> EndpointResult<Self> {
        let topics: Vec<&str> = topics.into_iter().collect();
        match topics.iter().find(|topic| topic.matches(':').count() > 1) {
            Some(topic) => Err(EndpointError::bad_request(format!(
                "Invalid topic query: error parsing topics: Invalid key value pair for topic, topic: {topic}"
            ))),
            None => Ok(Self::new(topics, namespace)),
        }
    }

    fn matches(&self, event: &Event) -> bool {
        let of = event.namespace();
        if self.namespace.as_deref().is_some_and(|namespace| !of.is_empty() && of != namespace) {
            return false;
        }
        let topic: Topic = event.topic();
        self.wanted
            .iter()
            .filter(|wanted| wanted.topic.as_deref().is_none_or(|wanted| wanted == topic.as_str()))
            .any(|wanted| wanted.key.as_deref().is_none_or(|key| has_key(event, key)))
    }
}

fn has_key(event: &Event, key: &str) -> bool {
    event.key() == key || event.filter_keys().is_some_and(|keys| keys.iter().any(|other| other == key))
}

/// An event as Nomad writes it, names in order.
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

fn write(index: u64, event: &Event) -> serde_json::Result<String> {
    let mut payload = Map::new();
    if event.is_deletion() {
        payload.insert("Deleted".into(), true.into());
    }
    let (name, thing) = match &event.payload {
        Some(Payload::Job(job)) => ("Job", serde_json::to_value(job)?),
        Some(Payload::Node(node)) => {
            let mut value = serde_json::to_value(node)?;
            // Nomad has the key and leaves it empty.
            value["SecretID"] = "".into();
            ("Node", value)
        }
        Some(Payload::NodePool(pool)) => ("NodePool", serde_json::to_value(pool)?),
        Some(Payload::Allocation(allocation)) => ("Allocation", serde_json::to_value(allocation)?),
        Some(Payload::Evaluation(evaluation)) => ("Evaluation", serde_json::to_value(evaluation)?),
        Some(Payload::Deployment(deployment)) => ("Deployment", serde_json::to_value(deployment)?),
        Some(Payload::Service(instance)) => ("Service", serde_json::to_value(instance.registration())?),
        Some(Payload::Variable { meta, deleted }) => {
            payload.insert("Deleted".into(), (*deleted).into());
            ("Metadata", serde_json::to_value(meta)?)
        }
        Some(Payload::CsiVolume(volume)) => ("Volume", serde_json::to_value(volume)?),
        Some(Payload::HostVolume(volume)) => ("Volume", serde_json::to_value(volume)?),
        Some(Payload::Acl(object)) => (object.name(), serde_json::to_value(object)?),
        None => ("Deleted", true.into()),
    };
    payload.insert(name.into(), thing);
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

impl Batch {
    fn new(index: u64, events: Arc<[Event]>) -> Self {
        let weight = events.iter().map(weight).sum();
        Self { index, events, written: OnceLock::new(), weight }
    }

    /// The same without its JSON.
    fn without_json(&self) -> Self {
        Self { index: self.index, events: Arc::clone(&self.events), written: OnceLock::new(), weight: self.weight }
    }

    /// The JSON of an event, made by the first who asks.
    fn json(&self, at: usize) -> &str {
        let written = self.written.get_or_init(|| self.events.iter().map(|_| OnceLock::new()).collect());
        let (Some(slot), Some(event)) = (written.get(at), self.events.get(at)) else { return "null" };
        // Nouns are maps with texts as keys: writing them does not fail.
        slot.get_or_init(|| write(self.index, event).unwrap_or_else(|_| "null".to_owned()).into_boxed_str())
    }

    /// The line for a subscriber, without its end; `None` when nothing here is wanted.
    fn line(&self, filter: &Filter, is_visible: impl Fn(&Event) -> bool) -> Option<String> {
        let mut line = String::new();
        for (at, _) in self.events.iter().enumerate().filter(|(_, event)| filter.matches(event) && is_visible(event)) {
            line.push_str(if line.is_empty() { "{\"Events\":[" } else { "," });
            line.push_str(self.json(at));
        }
        if line.is_empty() {
            return None;
        }
        line.push_str(&format!("],\"Index\":{}}}", self.index));
        Some(line)
    }
}

impl Events {
    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, happened: Happened) {
        if happened.replaced {
            self.forget();
        }
        if !happened.events.is_empty() {
            self.push(happened.index, happened.events);
        }
    }

    /// Adds what happened at an index.
    pub(crate) fn push(&self, index: u64, events: Arc<[Event]>) {
        let batch = Batch::new(index, events);
        // What leaves the buffer is let go of outside the lock.
        let mut gone = Vec::new();
        let next = {
            let mut buffer = self.buffer();
            buffer.weight += batch.weight;
            buffer.batches.push_back(Arc::new(batch));
            if let Some(read) = buffer.batches.iter_mut().nth_back(JSON_CACHE_BATCHES)
                && read.written.get().is_some()
            {
                let unwritten = Arc::new(read.without_json());
                gone.push(std::mem::replace(read, unwritten));
            }
            while buffer.weight > MAX_BUFFER_BYTES && buffer.batches.len() > MIN_BATCHES {
                let Some(oldest) = buffer.batches.pop_front() else { break };
                buffer.weight -= oldest.weight;
                buffer.first += 1;
                gone.push(oldest);
            }
            buffer.first + buffer.batches.len() as u64
        };
        self.next.send_replace(next);
    }

    /// Forgets everything: events were missed, or the whole state was replaced. Who listens is told to come again.
    pub(crate) fn forget(&self) {
        let next = {
            let mut buffer = self.buffer();
            // One number is left out: nobody's place is before a gap unseen.
            buffer.first += buffer.batches.len() as u64 + 1;
            buffer.batches.clear();
            buffer.weight = 0;
            buffer.first
        };
        self.next.send_replace(next);
    }

    /// Listens from an index on: what is kept of it first, then what comes. An index older than what is kept begins with the
    /// oldest that is kept, as in Nomad; 0, too.
    pub fn subscribe(&self, filter: Filter, from: u64) -> Subscription {
        let changed = self.next.subscribe();
        let buffer = self.buffer();
        let before = buffer.batches.partition_point(|batch| batch.index < from) as u64;
        Subscription { events: self.clone(), filter, next: buffer.first + before, index: from, changed }
    }
}

impl Subscription {
    /// The next line with events that are wanted: `{"Events":[…],"Index":N}`, without a line end.
    ///
    /// Waits as long as there is none. May be dropped and called again: nothing is lost.
    pub async fn next(&mut self) -> Result<String, SubscriptionError> {
        self.next_where(&|_| true).await
    }

    /// [`Self::next`] with only the events that the subscriber may see.
    pub async fn next_where(
        &mut self,
        is_visible: &(dyn Fn(&Event) -> bool + Sync),
    ) -> Result<String, SubscriptionError> {
        loop {
            let seen = *self.changed.borrow_and_update();
            while let Some(batch) = self.take()? {
                if let Some(line) = batch.line(&self.filter, is_visible) {
                    return Ok(line);
                }
                // A filter that little passes must not hold a thread.
                tokio::task::consume_budget().await;
            }
            if self.changed.wait_for(|next| *next != seen).await.is_err() {
                return Err(SubscriptionError::Stopped);
            }
        }
    }

    fn take(&mut self) -> Result<Option<Arc<Batch>>, SubscriptionError> {
        let buffer = self.events.buffer();
        let Some(at) = self.next.checked_sub(buffer.first) else {
            return Err(SubscriptionError::TooSlow { after: self.index });
        };
        let at = usize::try_from(at).unwrap_or(usize::MAX);
        // Who is far behind is alone there, and leaves no JSON behind.
        let is_alone = at.saturating_add(JSON_CACHE_BATCHES) < buffer.batches.len();
        let found = buffer.batches.get(at);
        let found = found.map(|batch| if is_alone { Arc::new(batch.without_json()) } else { Arc::clone(batch) });
        if let Some(batch) = &found {
            self.next += 1;
            self.index = batch.index;
        }
        Ok(found)
    }
}

/// Fills the buffer from the log, for ever.
pub(crate) async fn follow(server: Server) {
    let mut happened = server.raft().events();
    loop {
        match happened.recv().await {
            Ok(batch) => server.events().take(batch),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "event stream lagged behind the Raft log; subscribers must resubscribe");
                server.events().forget();
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests;
