//! Tests of the evaluation broker.

use super::*;

fn evaluation(number: u8, job: &str, priority: i64) -> Evaluation {
    Evaluation {
        id: EvaluationId([number; 16]),
        namespace: "default".into(),
        job_id: job.into(),
        priority,
        create_index: u64::from(number),
        modify_index: u64::from(number),
        kind: "service".into(),
        ..Evaluation::default()
    }
}

fn enqueue(broker: &mut Broker, evaluation: Evaluation, now: i64) -> Vec<Action> {
    broker.enqueue(Arc::new(evaluation), clocks(now))
}

fn time_at(seconds: i64) -> Time {
    Time(seconds * 1_000_000_000)
}

fn clocks(seconds: i64) -> Now {
    Now { wall: time_at(seconds), monotonic: time_at(seconds) }
}

fn dequeue(broker: &mut Broker, now: i64) -> Option<(u8, DeliveryToken)> {
    broker.dequeue(clocks(now)).map(|delivery| (delivery.evaluation.id.0[0], delivery.token))
}

fn id(number: u8) -> EvaluationId {
    EvaluationId([number; 16])
}

#[test]
fn dequeues_by_priority_then_by_age() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 1);
    enqueue(&mut broker, evaluation(2, "b", 70), 1);
    enqueue(&mut broker, evaluation(3, "c", 50), 1);
    let order: Vec<_> = std::iter::from_fn(|| dequeue(&mut broker, 1)).map(|(number, _)| number).collect();
    assert_eq!(order, [2, 1, 3]);
}

#[test]
fn new_and_unblocked_evaluations_alternate() {
    let mut broker = Broker::new(Limits::default());
    let unblocked = |number, job, priority| {
        let status = EvaluationStatus::Blocked;
        Evaluation { status, ..evaluation(number, job, priority) }
    };
    enqueue(&mut broker, unblocked(1, "a", 50), 1);
    enqueue(&mut broker, unblocked(2, "b", 70), 1);
    enqueue(&mut broker, evaluation(3, "c", 50), 1);
    // A user stops a blocked job.
    enqueue(&mut broker, evaluation(4, "a", 50), 1);
    assert_eq!(broker.stats(), Stats { ready: 3, pending: 1, ..Stats::default() });
    assert_eq!((dequeue(&mut broker, 1).unwrap().0, dequeue(&mut broker, 1).unwrap().0), (3, 2));
    let (stop, token) = dequeue(&mut broker, 1).unwrap();
    assert_eq!(stop, 4);
    assert_eq!(broker.acknowledge(id(4), token, clocks(1)).unwrap(), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 1).unwrap().0, 1);
    assert_eq!(broker.stats(), Stats { in_flight: 3, ..Stats::default() });
}

#[test]
fn a_job_has_one_evaluation_in_flight_and_only_the_newest_pending_one_follows() {
    let mut broker = Broker::new(Limits::default());
    for number in 1..=4 {
        enqueue(&mut broker, evaluation(number, "a", 50), 1);
    }
    let (first, token) = dequeue(&mut broker, 1).unwrap();
    assert_eq!(first, 1);
    assert_eq!(dequeue(&mut broker, 1), None);
    let actions = broker.acknowledge(id(1), token, clocks(2)).unwrap();
    assert_eq!(actions, [Action::Cancel(vec![id(2), id(3)]), Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 2).unwrap().0, 4);
    assert_eq!(broker.stats(), Stats { in_flight: 1, ..Stats::default() });
}

#[test]
fn an_older_evaluation_of_higher_priority_waits_for_the_index_of_those_it_supersedes() {
    let mut broker = Broker::new(Limits::default());
    for (number, priority) in [(1, 50), (2, 80), (3, 50)] {
        enqueue(&mut broker, evaluation(number, "a", priority), 1);
    }
    let (_, token) = dequeue(&mut broker, 1).unwrap();
    assert_eq!(broker.acknowledge(id(1), token, clocks(1)).unwrap(), [Action::Cancel(vec![id(3)]), Action::WakeWorker]);
    let next = broker.dequeue(clocks(1)).unwrap().evaluation;
    assert_eq!((next.id, next.snapshot_index), (id(2), 3), "workers wait for that index");
}

#[test]
fn tokens_are_not_reused_after_a_reset() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 1);
    let (_, old_token) = dequeue(&mut broker, 1).unwrap();
    broker.reset();
    assert_eq!((dequeue(&mut broker, 1), broker.stats()), (None, Stats::default()));
    enqueue(&mut broker, evaluation(1, "a", 50), 2);
    let (_, new_token) = dequeue(&mut broker, 2).unwrap();
    assert_eq!(broker.acknowledge(id(1), old_token, clocks(2)), Err(StaleDelivery));
    assert_eq!(broker.pause_nack_timer(id(1), old_token), Err(StaleDelivery));
    assert!(broker.acknowledge(id(1), new_token, clocks(2)).is_ok());
}

#[test]
fn the_same_job_id_in_another_namespace_is_another_job() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 1);
    enqueue(&mut broker, Evaluation { namespace: "other".into(), ..evaluation(2, "a", 50) }, 1);
    assert!(dequeue(&mut broker, 1).is_some() && dequeue(&mut broker, 1).is_some());
}

#[test]
fn a_delayed_evaluation_is_ready_at_its_time() {
    let mut broker = Broker::new(Limits::default());
    assert_eq!(enqueue(&mut broker, Evaluation { wait_until: time_at(10), ..evaluation(1, "a", 50) }, 1), []);
    assert_eq!(broker.next_due(), Some(time_at(10)));
    assert_eq!(broker.tick(clocks(9)), []);
    assert_eq!(broker.tick(clocks(10)), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 10).unwrap().0, 1);
}

#[test]
fn setting_the_wall_clock_back_does_not_extend_delays() {
    let mut broker = Broker::new(Limits::default());
    let delayed = |number, job| {
        let (create_time, wait_until) = (time_at(7200).unix_nanos(), time_at(7300));
        Arc::new(Evaluation { create_time, wait_until, ..evaluation(number, job, 50) })
    };
    let back_by_an_hour = |seconds: i64| Now { wall: time_at(seconds - 3600), monotonic: time_at(seconds) };
    broker.enqueue(delayed(1, "a"), clocks(7200));
    // A new leader enqueues it without knowing how long it has waited.
    broker.enqueue(delayed(2, "b"), back_by_an_hour(7250));
    assert_eq!(broker.tick(back_by_an_hour(7299)), []);
    assert_eq!(broker.tick(back_by_an_hour(7300)), [Action::WakeWorker]);
    let (first, token) = dequeue(&mut broker, 7300).unwrap();
    assert_eq!(first, 1);
    broker.nack(id(1), token, back_by_an_hour(7300)).unwrap();
    assert_eq!(broker.tick(back_by_an_hour(7301)), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 7301).unwrap().0, 1);
    assert_eq!(broker.next_due(), Some(time_at(7350)));
    assert_eq!(broker.tick(back_by_an_hour(7350)), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 7350).unwrap().0, 2);
}

#[test]
fn a_delayed_evaluation_is_not_superseded() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    let (_, token) = dequeue(&mut broker, 0).unwrap();
    enqueue(&mut broker, Evaluation { wait_until: time_at(10), ..evaluation(2, "a", 50) }, 0);
    assert_eq!(broker.tick(clocks(10)), []);
    enqueue(&mut broker, evaluation(3, "a", 50), 10);
    enqueue(&mut broker, evaluation(4, "a", 50), 10);
    assert_eq!(
        broker.acknowledge(id(1), token, clocks(10)).unwrap(),
        [Action::Cancel(vec![id(3)]), Action::WakeWorker]
    );
    let (newest, token) = dequeue(&mut broker, 10).unwrap();
    assert_eq!((newest, broker.stats().pending), (4, 1));
    assert_eq!(broker.acknowledge(id(4), token, clocks(10)).unwrap(), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 10).unwrap().0, 2);
}

#[test]
fn a_nacked_evaluation_is_redelivered_and_fails_at_the_delivery_limit() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    enqueue(&mut broker, evaluation(2, "a", 50), 0);
    let (_, token) = dequeue(&mut broker, 0).unwrap();
    assert_eq!(broker.nack(id(1), token, clocks(0)).unwrap(), []);
    assert_eq!(dequeue(&mut broker, 0), None, "it stays the job's current evaluation during the backoff");
    assert_eq!(broker.tick(clocks(1)), [Action::WakeWorker]);
    let (_, token) = dequeue(&mut broker, 1).unwrap();
    assert_eq!(broker.nack(id(1), token, clocks(1)).unwrap(), []);
    assert_eq!(broker.next_due(), Some(time_at(21)));
    broker.tick(clocks(21));
    let (_, token) = dequeue(&mut broker, 21).unwrap();
    let actions = broker.nack(id(1), token, clocks(21)).unwrap();
    assert!(matches!(&actions[..], [Action::Fail(failed), Action::WakeWorker] if failed.id == id(1)));
    assert_eq!(dequeue(&mut broker, 21).unwrap().0, 2);
}

#[test]
fn a_delivery_times_out_and_its_late_acknowledgement_is_rejected() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    let (_, token) = dequeue(&mut broker, 0).unwrap();
    broker.tick(clocks(60));
    broker.tick(clocks(61));
    let (_, second_token) = dequeue(&mut broker, 61).unwrap();
    assert_eq!(broker.acknowledge(id(1), token, clocks(62)), Err(StaleDelivery));
    assert!(broker.acknowledge(id(1), second_token, clocks(62)).is_ok());
}

#[test]
fn paused_delivery_does_not_time_out() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    let (_, token) = dequeue(&mut broker, 0).unwrap();
    broker.pause_nack_timer(id(1), token).unwrap();
    assert_eq!(broker.next_due(), None);
    assert_eq!(broker.tick(clocks(600)), []);
    broker.resume_nack_timer(id(1), token, clocks(600)).unwrap();
    assert_eq!(broker.next_due(), Some(time_at(660)));
    assert!(broker.acknowledge(id(1), token, clocks(601)).is_ok());
}

#[test]
fn an_evaluation_enqueued_while_in_flight_is_delivered_again() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    let (_, token) = dequeue(&mut broker, 0).unwrap();
    enqueue(&mut broker, evaluation(1, "a", 50), 1);
    assert_eq!(dequeue(&mut broker, 1), None);
    assert_eq!(broker.acknowledge(id(1), token, clocks(2)).unwrap(), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 2).unwrap().0, 1);
}

#[test]
fn forgetting_an_evaluation_releases_the_next_of_its_job() {
    let mut broker = Broker::new(Limits::default());
    enqueue(&mut broker, evaluation(1, "a", 50), 0);
    enqueue(&mut broker, evaluation(2, "a", 50), 0);
    assert_eq!(broker.forget(&[id(1)]), [Action::WakeWorker]);
    assert_eq!(dequeue(&mut broker, 0).unwrap().0, 2);
    broker.forget(&[id(2)]);
    assert_eq!(broker.stats(), Stats::default());
    assert_eq!(broker.next_due(), None);
}
