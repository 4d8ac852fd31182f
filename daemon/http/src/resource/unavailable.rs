//! Responses for Nomad routes that nomadd does not implement.

use axum::http::StatusCode;

use super::operator;
use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;

/// A route of Nomad Enterprise.
pub async fn enterprise(_: &App, _: Call) -> Answered {
    Err(Failure::not_implemented("Nomad Enterprise only endpoint"))
}

/// Pausing an allocation, for which Nomad's community edition has a special error.
pub async fn pause(_: &App, _: Call) -> Answered {
    Err(Failure::internal("Enterprise only"))
}

/// There is no license.
pub async fn license(_: &App, _: Call) -> Answered {
    Ok(answer::status(StatusCode::NO_CONTENT))
}

/// A route of a feature that is not implemented.
pub async fn not_yet(_: &App, call: Call) -> Answered {
    let path = call.uri.path();
    Err(Failure::not_implemented(format!("{path} is not there yet")))
}

/// An unknown path that must not be forwarded to the servers.
pub async fn unknown(_: &App, _: Call) -> Answered {
    Err(Failure::no_path())
}

/// The rehearsal route exists only in an agent that acts as the next release.
pub async fn unless_rehearsing(app: &App, call: Call) -> Answered {
    if operator::rehearses(app) { operator::rehearsal(app, call).await } else { Err(Failure::no_path()) }
}
