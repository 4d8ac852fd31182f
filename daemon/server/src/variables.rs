//! Variables: reads, writes and check-and-set. Items are encrypted before they enter the Raft log; lists come from the
//! state.

pub(crate) mod locks;
mod validate;

use nomadd_model::{SharedStr, Variable, VariableMetadata};
use nomadd_state::{Command, Refused, Response, State, VariableDelete, VariableSet};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::keyring::{self, EncryptionContext};
use crate::server::Server;

pub use locks::{acquire_lock, release_lock, renew_lock};

/// The outcome of a write.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteOutcome {
    /// It was applied.
    Applied {
        /// The index of the write.
        index: u64,
        /// The variable as it is now; only its namespace and path after a delete.
        variable: Variable,
    },
    /// The check-and-set index did not match, or another client holds the lock.
    Conflict {
        /// The index at which the conflict was found.
        index: u64,
        /// The stored variable; only its namespace and path if there is none, or if it is locked.
        current: Variable,
    },
}

/// Reads a variable with its items.
pub fn read(
    server: &Server,
    _caller: &Caller,
    state: &State,
    namespace: &str,
    path: &str,
) -> EndpointResult<Option<Variable>> {
    read_decrypted(server, state, namespace, path)
}

/// Creates a variable or replaces all its items. With `cas` it must have that modify index, and 0 means that it must
/// not exist.
pub async fn put(
    server: &Server,
    _caller: &Caller,
    variable: Variable,
    cas: Option<u64>,
) -> EndpointResult<WriteOutcome> {
    validate::check_location(&server.state(), &variable)?;
    if variable.items.is_empty() {
        return Err(EndpointError::bad_request("empty variables are invalid"));
    }
    validate::check_items(&variable.items)?;
    let items = keyring::encrypt(server, encryption_context(&variable), &variable.items).await?;
    let (namespace, path) = (variable.namespace.clone(), variable.path.clone());
    let set = VariableSet { namespace, path, items, check_index: cas, lock_id: lock_id(&variable) };
    write(server, Command::VariableSet(set), variable).await
}

/// Deletes a variable; one that does not exist is no error.
pub async fn delete(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    path: &str,
    cas: Option<u64>,
) -> EndpointResult<WriteOutcome> {
    let (namespace, path) = (SharedStr::from(namespace), SharedStr::from(path));
    let variable = Variable { namespace: namespace.clone(), path: path.clone(), ..Variable::default() };
    let delete = VariableDelete { namespace, path, check_index: cas, lock_id: SharedStr::default() };
    write(server, Command::VariableDelete(delete), variable).await
}

pub(crate) fn read_decrypted(
    server: &Server,
    state: &State,
    namespace: &str,
    path: &str,
) -> EndpointResult<Option<Variable>> {
    let Some(stored) = state.variable(namespace, path) else { return Ok(None) };
    let items =
        keyring::decrypt(server, state, EncryptionContext::Variable { namespace, path }, stored.items.as_ref())?;
    Ok(Some(Variable::new(stored.meta.clone(), items)))
}

/// Commits a command about the variable of a request.
async fn write(server: &Server, command: Command, request: Variable) -> EndpointResult<WriteOutcome> {
    let committed = server.propose(command).await?;
    let index = committed.index;
    match committed.response {
        Response::Variable(meta) => {
            Ok(WriteOutcome::Applied { index, variable: Variable::new(VariableMetadata::clone(&meta), request.items) })
        }
        Response::Refused(Refused::Conflict(_)) => conflict_outcome(server, index, request),
        Response::Refused(rejection @ Refused::NotFound { .. }) => Err(EndpointError::not_found(rejection.to_string())),
        Response::Refused(rejection) => Err(rejection.into()),
        _ => Ok(WriteOutcome::Applied { index, variable: request }),
    }
}

fn conflict_outcome(server: &Server, index: u64, request: Variable) -> EndpointResult<WriteOutcome> {
    let Variable { namespace, path, .. } = request;
    let current = read_decrypted(server, &server.state(), &namespace, &path)?.filter(|current| current.lock.is_none());
    Ok(WriteOutcome::Conflict {
        index,
        current: current.unwrap_or(Variable { namespace, path, ..Variable::default() }),
    })
}

fn encryption_context(variable: &Variable) -> EncryptionContext<'_> {
    EncryptionContext::Variable { namespace: &variable.namespace, path: &variable.path }
}

fn lock_id(variable: &Variable) -> SharedStr {
    variable.lock.as_ref().map(|lock| lock.id.as_str().into()).unwrap_or_default()
}
