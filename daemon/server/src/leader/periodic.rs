//! Launches periodic jobs: proposes a launch for each one that is due.
//!
//! The state holds each job's last launch, and `apply` accepts only later times. A launch that two leaders propose, or
//! that is retried after a write with an unknown outcome, therefore creates only one child.

mod timers;

use std::time::Duration;

use nomadd_model::Time;
use nomadd_raft::AppliedEntry;
use nomadd_state::{ChildOutcome, Command, EventSubject, NamespacedKey, PeriodicLaunch, Response, State};
use tokio::sync::broadcast::error::RecvError;

use crate::error::EndpointResult;
use crate::evaluation;
use crate::server::Server;
use timers::Timers;

/// The maximum number of launches in one Raft log entry.
const MAX_BATCH_SIZE: usize = 1024;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The wall clock may be set while this loop sleeps, so it wakes at least this often while a launch is planned.
const MAX_SLEEP: Duration = Duration::from_secs(1);

pub(super) async fn run(server: Server) {
    let mut events = server.raft().events();
    let mut timers = Timers::default();
    rescan(&mut timers, &server.state());
    loop {
        let now = server.now();
        let due = timers.due(now, MAX_BATCH_SIZE);
        if !due.is_empty() {
            if let Err(error) = launch(&server, &mut timers, due).await {
                tracing::warn!(%error, "failed to launch periodic jobs; retrying");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            // A loop that is always behind with its launches must still learn of new jobs.
            for _ in 0..events.len() {
                match events.try_recv() {
                    Ok(applied) => update_timers_from_entry(&mut timers, &server.state(), &applied),
                    Err(_) => {
                        events = events.resubscribe();
                        rescan(&mut timers, &server.state());
                        break;
                    }
                }
            }
            continue;
        }
        let wait = timers.next_due().map(|next| next.since(now).to_std().min(MAX_SLEEP));
        tokio::select! {
            () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            received = events.recv() => match received {
                Ok(applied) => update_timers_from_entry(&mut timers, &server.state(), &applied),
                Err(RecvError::Lagged(_)) => rescan(&mut timers, &server.state()),
                Err(RecvError::Closed) => return,
            },
        }
    }
}

async fn launch(server: &Server, timers: &mut Timers, due: Vec<(NamespacedKey, Time)>) -> EndpointResult<()> {
    let command = |(key, time): &(NamespacedKey, Time)| {
        Command::PeriodicLaunch(PeriodicLaunch {
            namespace: key.namespace.clone(),
            parent: key.id.clone(),
            time: *time,
            forced: false,
            evaluation_id: evaluation::new_id(&server.runtime().random),
        })
    };
    let committed = server.commit(Command::Batch(due.iter().map(command).collect())).await?;
    let Response::Batch(responses) = committed.response else { return Ok(()) };
    let state = server.state();
    for ((key, time), response) in due.into_iter().zip(responses) {
        match response {
            Response::Child { outcome: ChildOutcome::Overlap, .. } => {
                tracing::debug!(job = %key.id, "skipped a periodic launch, because the previous child is still running");
            }
            Response::Refused(reason) if state.last_launch(&key.namespace, &key.id).is_some() => {
                tracing::warn!(namespace = %key.namespace, job = %key.id, %reason, "a periodic launch was rejected");
            }
            _ => {}
        }
        // The timer also moves past a rejected launch, or it would be proposed again at once.
        refresh_timer(timers, &state, &key, time);
    }
    Ok(())
}

fn update_timers_from_entry(timers: &mut Timers, state: &State, applied: &AppliedEntry) {
    if applied.state_replaced {
        *timers = Timers::default();
        return rescan(timers, state);
    }
    for event in applied.events.iter() {
        match &event.subject {
            EventSubject::Job(key) => refresh_timer(timers, state, key, Time::default()),
            EventSubject::DeletedJob(job) if job.periodic.is_some() => {
                refresh_timer(timers, state, &NamespacedKey::new(&job.namespace, &job.id), Time::default());
            }
            _ => {}
        }
    }
}

fn refresh_timer(timers: &mut Timers, state: &State, key: &NamespacedKey, attempted: Time) {
    match state.last_launch(&key.namespace, &key.id).zip(state.job(&key.namespace, &key.id)) {
        Some((last_launch, job)) => timers.set(job, last_launch.max(attempted)),
        None => timers.remove(key),
    }
}

fn rescan(timers: &mut Timers, state: &State) {
    timers.retain(|key| state.last_launch(&key.namespace, &key.id).is_some());
    for (job, last_launch) in state.periodic_jobs() {
        timers.set(job, last_launch);
    }
}
