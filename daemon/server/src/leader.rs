//! The leader's loops, one per file. Each is a small reconciler that reads the state, decides and acts.
//!
//! `lifecycle` starts them when this server gains leadership and stops them when it loses it.

mod deployments;
mod drain;
mod enqueue;
mod feature_gate;
mod gauges;
mod gc;
mod heartbeats;
mod lifecycle;
mod outbox;
mod periodic;

use nomadd_model::{Duration, Time};

use crate::server::Server;

pub(crate) use deployments::new_evaluation as new_evaluation_for_deployment;
pub(crate) use enqueue::unblock_all;
pub(crate) use gc::{AgePolicy, collect_all_garbage};
pub(crate) use lifecycle::{follow_leadership, rebuild_after_restore};

/// The longest sleep while a wall clock deadline is pending, because that clock may jump in either direction.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// The monotonic time at which to wake for a wall clock deadline.
fn wake_time(server: &Server, due: Time) -> Time {
    server.monotonic_now().plus(due.since(server.now()).min(MAX_SLEEP))
}
