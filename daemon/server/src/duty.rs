//! What only the leader does, one file each: small reconcilers that read the state, decide, act.
//!
//! `lead` starts them when this server becomes the leader and stops them when it no longer is.

mod collection;
mod commands;
mod deployments;
mod drain;
mod feeder;
mod gauges;
mod heartbeats;
mod lead;
mod outbox;
mod periodic;

use nomadd_model::{Duration, Time};

use crate::server::Server;

pub(crate) use collection::{Ages, collect};
pub(crate) use deployments::evaluation_of as evaluation_of_deployment;
pub(crate) use feeder::unblock_all;
pub(crate) use lead::{begin_anew, lead};

/// The longest time without a look at the clock while something is due at a time of day: that may be set, forward and back.
const LOOK: Duration = Duration::from_secs(10);

/// When to look again, on the steady clock, for what is due at a time of day.
fn look_for(server: &Server, due: Time) -> Time {
    server.steady().plus(due.since(server.now()).min(LOOK))
}
