//! Service instances. Clients register them with their allocation updates; an operator can only delete one.

use nomadd_state::{Command, Refused, ServiceDelete};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// Removes one instance from the registry; it comes back when its client next reports a change of the allocation's
/// services.
pub async fn delete(server: &Server, _caller: &Caller, namespace: &str, name: &str, id: &str) -> EndpointResult<u64> {
    let delete = ServiceDelete { namespace: namespace.into(), name: name.into(), id: id.into() };
    let committed = server.propose(Command::ServiceDelete(delete)).await?;
    match committed.response.refused() {
        None => Ok(committed.index),
        Some(Refused::NotFound { .. }) => Err(EndpointError::not_found("service registration not found")),
        Some(rejection) => Err(rejection.clone().into()),
    }
}
