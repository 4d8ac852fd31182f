//! Tests of the event buffer: filtering, resuming and dropping subscribers.

use nomadd_model::{
    Allocation, AllocationId, Evaluation, EvaluationId, Job, Node, NodeId, SharedStr, SmallMap, Task, TaskEvent,
    TaskEventKind, TaskGroup, TaskState, Time, detail,
};
use nomadd_state::{EventKind, EventSubject};
use serde_json::Value;

use super::*;

fn evaluation_event(number: u8, job: &str, namespace: &str) -> Event {
    let id = EvaluationId([number; 16]);
    let object = Evaluation { id, job_id: job.into(), namespace: namespace.into(), ..Evaluation::default() };
    Event {
        kind: EventKind::EvaluationUpdated,
        subject: EventSubject::Evaluation(id),
        payload: Some(EventPayload::Evaluation(Arc::new(object))),
    }
}

fn node_event(number: u8) -> Event {
    let id = NodeId([number; 16]);
    let object = Node { id, ..Node::default() };
    Event {
        kind: EventKind::NodeRegistration,
        subject: EventSubject::Node(id),
        payload: Some(EventPayload::Node(Arc::new(object))),
    }
}

/// The number of node events that fit into the buffer.
fn buffer_capacity() -> u64 {
    (MAX_BUFFER_BYTES / estimated_size_bytes(&node_event(1))) as u64
}

fn poll_next(subscription: &mut Subscription) -> Option<Result<Value, SubscriptionError>> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(subscription.next_line()).poll(&mut context) {
        std::task::Poll::Ready(line) => Some(line.map(|line| serde_json::from_str(&line).unwrap())),
        std::task::Poll::Pending => None,
    }
}

fn received_indexes(events: &EventBuffer, topics: &[&str], namespace: &str, from: u64) -> Vec<u64> {
    let mut subscription = events.subscribe(EventFilter::new(topics.iter().copied(), namespace), from);
    std::iter::from_fn(|| Some(poll_next(&mut subscription)?.unwrap()["Index"].as_u64().unwrap())).collect()
}

#[test]
fn filter_matches_topics_keys_filter_keys_and_namespace() {
    let events = EventBuffer::default();
    events.push(1, [evaluation_event(1, "web", "default")].into());
    events.push(2, [evaluation_event(2, "web", "team")].into());
    events.push(3, [node_event(3)].into());
    events.push(4, [evaluation_event(4, "other", "default")].into());
    let id = EvaluationId([1; 16]).to_string();
    for (topics, namespace, expected) in [
        (vec![], "*", vec![1, 2, 3, 4]),
        (vec!["*"], "default", vec![1, 3, 4]),
        (vec!["Evaluation"], "default", vec![1, 4]),
        (vec!["Evaluation:web"], "*", vec![1, 2]),
        (vec!["Evaluation:web", "Node"], "team", vec![2, 3]),
        (vec!["*:web"], "*", vec![1, 2]),
        (vec![format!("Evaluation:{id}").as_str()], "*", vec![1]),
        (vec!["Frog"], "*", vec![]),
    ] {
        assert_eq!(received_indexes(&events, &topics, namespace, 0), expected, "{topics:?} in {namespace}");
    }
}

#[test]
fn line_has_the_fields_of_nomads_event_stream() {
    let events = EventBuffer::default();
    events.push(7, [evaluation_event(1, "web", "default"), node_event(2)].into());
    let mut subscription = events.subscribe(EventFilter::new(["Evaluation"], "default"), 0);
    let line = poll_next(&mut subscription).unwrap().unwrap();
    assert_eq!(line["Index"], 7);
    let event = &line["Events"][0];
    assert_eq!(line["Events"].as_array().unwrap().len(), 1);
    assert_eq!(event["FilterKeys"], serde_json::json!(["web", ""]));
    assert_eq!((event["Topic"].as_str(), event["Type"].as_str()), (Some("Evaluation"), Some("EvaluationUpdated")));
    assert_eq!((event["Namespace"].as_str(), event["Index"].as_u64()), (Some("default"), Some(7)));
    assert_eq!(event["Payload"]["Evaluation"]["JobID"], "web");
    assert_eq!(event["Key"], EvaluationId([1; 16]).to_string());
}

#[test]
fn a_subscriber_resumes_at_its_index_or_at_the_oldest_buffered_event() {
    let events = EventBuffer::default();
    (1..=buffer_capacity() + 10).for_each(|index| events.push(index, [node_event(1)].into()));
    let last = buffer_capacity() + 10;
    assert_eq!(received_indexes(&events, &[], "*", last - 1), [last - 1, last]);
    assert_eq!(received_indexes(&events, &[], "*", 3).first(), Some(&11));
    assert_eq!(received_indexes(&events, &[], "*", last + 5), [] as [u64; 0]);
}

#[test]
fn a_slow_subscriber_gets_an_error_and_is_dropped() {
    let events = EventBuffer::default();
    events.push(1, [node_event(1)].into());
    let mut slow = events.subscribe(EventFilter::new([], "*"), 0);
    assert!(poll_next(&mut slow).unwrap().is_ok());
    (2..=buffer_capacity() + 2).for_each(|index| events.push(index, [node_event(1)].into()));
    assert_eq!(poll_next(&mut slow), Some(Err(SubscriptionError::TooSlow { after: 1 })));
    let mut caught_up = events.subscribe(EventFilter::new([], "*"), u64::MAX);
    events.clear();
    assert!(poll_next(&mut caught_up).unwrap().is_err(), "a gap is always reported");
}

#[test]
fn state_replacement_ends_only_earlier_subscriptions() {
    let events = EventBuffer::default();
    events.ingest(AppliedEntry {
        index: 1,
        events: [node_event(1)].into(),
        node_updates: Arc::default(),
        state_replaced: false,
    });
    let mut before = events.subscribe(EventFilter::new([], "*"), 0);
    events.ingest(AppliedEntry {
        index: 9,
        events: Arc::default(),
        node_updates: Arc::default(),
        state_replaced: true,
    });
    let mut after = events.subscribe(EventFilter::new([], "*"), 0);
    events.ingest(AppliedEntry {
        index: 10,
        events: [node_event(1)].into(),
        node_updates: Arc::default(),
        state_replaced: false,
    });
    assert!(poll_next(&mut before).unwrap().is_err());
    assert_eq!(poll_next(&mut after).unwrap().unwrap()["Index"], 10);
}

#[test]
fn buffer_is_bounded_by_estimated_event_size() {
    let events = EventBuffer::default();
    let batch: Arc<[Event]> = (0..buffer_capacity() / 8).map(|_| node_event(1)).collect();
    (1..=100).for_each(|index| events.push(index, Arc::clone(&batch)));
    let buffer = events.buffer();
    assert!(buffer.size <= MAX_BUFFER_BYTES && buffer.batches.len() == 8, "{}", buffer.size);
    drop(buffer);
    events.push(101, (0..100_000).map(|_| node_event(1)).collect());
    assert_eq!(events.buffer().batches.len(), MIN_BATCHES, "the newest are kept however large");
}

#[test]
fn larger_event_has_a_larger_estimated_size() {
    let size_with_task_events = |events: usize| {
        let event = TaskEvent::new(TaskEventKind::Terminated, Time(1)).with_detail(detail::EXIT_CODE, 3);
        let state = TaskState { events: vec![event; events], ..TaskState::default() };
        let allocation =
            Allocation { task_states: SmallMap::from([(SharedStr::from("t"), state)]), ..Allocation::default() };
        estimated_size_bytes(&Event {
            kind: EventKind::AllocationUpdated,
            subject: EventSubject::Allocation(AllocationId::NONE),
            payload: Some(EventPayload::Allocation(Arc::new(allocation))),
        })
    };
    assert!(size_with_task_events(0) + 10 * 100 < size_with_task_events(10));
    let size_with_tasks = |count: usize| {
        let group = TaskGroup { tasks: vec![Task::default(); count], ..TaskGroup::default() };
        let job = Arc::new(Job { task_groups: vec![group], ..Job::default() });
        let subject = EventSubject::DeletedJob(Arc::clone(&job));
        estimated_size_bytes(&Event {
            kind: EventKind::JobDeregistered,
            subject,
            payload: Some(EventPayload::Job(job)),
        })
    };
    assert!(size_with_task_events(10) < size_with_tasks(1) && size_with_tasks(1) + 1000 < size_with_tasks(2));
}

#[test]
fn json_is_cached_only_for_the_newest_batches() {
    let events = EventBuffer::default();
    let mut subscription = events.subscribe(EventFilter::new([], "*"), 0);
    let all_indexes: Vec<u64> = (1..=JSON_CACHE_BATCHES as u64 + 5).collect();
    for &index in &all_indexes {
        events.push(index, [node_event(1)].into());
        assert!(poll_next(&mut subscription).unwrap().is_ok());
    }
    let cached_count = || events.buffer().batches.iter().filter(|batch| batch.json_cache.get().is_some()).count();
    assert_eq!(cached_count(), JSON_CACHE_BATCHES);
    assert_eq!(received_indexes(&events, &[], "*", 0), all_indexes, "a resuming subscriber gets all events");
    assert_eq!(cached_count(), JSON_CACHE_BATCHES);
}

#[test]
fn event_json_is_serialised_once_for_all_subscribers() {
    let events = EventBuffer::default();
    events.push(1, [node_event(1)].into());
    let batch = events.buffer().batches[0].clone();
    assert!(batch.json_cache.get().is_none(), "JSON is serialised on demand");
    let first = batch.json(0).as_ptr();
    assert_eq!(received_indexes(&events, &[], "*", 0), [1]);
    assert_eq!(batch.json(0).as_ptr(), first);
}
