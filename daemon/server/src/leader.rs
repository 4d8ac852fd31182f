//! What only the leader does, one file each: small reconcilers that read the state, decide, act.
//!
//! `lead` starts them when this server becomes the leader and stops them when it no longer is.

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

pub(crate) use deployments::evaluation_of as evaluation_of_deployment;
pub(crate) use enqueue::unblock_all;
pub(crate) use gc::{AgePolicy, collect};
pub(crate) use lifecycle::{follow_leadership, rebuild_after_restore};

/// The longest time without a look at the clock while something is due at a time of day: that may be set, forward and back.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// When to look again, on the steady clock, for what is due at a time of day.
fn wake_time(server: &Server, due: Time) -> Time {
    server.steady().plus(due.since(server.now()).min(MAX_SLEEP))
}
