//! Variables and their locks. `Client::send_ignoring_body` sends a request and discards the response body.

use nomadd_model::{Variable, VariableLock, VariableMetadata};

use crate::{ApiError, ApiResponse, Client, ListOptions, Request, encode_path_segment};

/// The result of a write that another writer or a lock can prevent.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteOutcome<T> {
    /// It was applied.
    Applied(T),
    /// It was rejected. This is the variable's current metadata; the indexes are 0 if it is missing or locked.
    Conflict(VariableMetadata),
}

fn route(path: &str) -> String {
    format!("/v1/var/{}", path.split('/').map(encode_path_segment).collect::<Vec<_>>().join("/"))
}

/// Turns a 409 into a conflict. Its body has the variable's items, which must not end up in an error message.
fn to_outcome<T>(result: Result<T, ApiError>) -> Result<WriteOutcome<T>, ApiError> {
    match result {
        Ok(value) => Ok(WriteOutcome::Applied(value)),
        Err(ApiError::Status { status: 409, body }) => {
            Ok(WriteOutcome::Conflict(serde_json::from_str(&body).unwrap_or_default()))
        }
        Err(error) => Err(error),
    }
}

fn with_cas(request: Request, check_index: Option<u64>) -> Request {
    request.query("cas", check_index.map(|index| index.to_string()).unwrap_or_default())
}

fn lock_request(operation: &str, path: &str, lock_id: &str) -> Result<Request, ApiError> {
    let lock = VariableLock { id: lock_id.to_owned(), ..VariableLock::default() };
    let body = Variable { path: path.into(), lock: Some(lock), ..Variable::default() };
    Request::put(format!("{}?{operation}", route(path))).json(&body)
}

impl Client {
    /// Lists variables, without their items.
    pub async fn variables(&self, options: &ListOptions) -> Result<ApiResponse<Vec<VariableMetadata>>, ApiError> {
        self.list(options.apply(Request::get("/v1/vars"))).await
    }

    /// Reads a variable; `None` if there is none at this path.
    pub async fn variable(&self, path: &str) -> Result<Option<Variable>, ApiError> {
        match self.fetch_value(Request::get(route(path))).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result,
        }
    }

    /// Replaces a variable's items. With `check_index` its modify index must be that one; 0 means that it must not
    /// exist.
    pub async fn put_variable(
        &self,
        variable: &Variable,
        check_index: Option<u64>,
    ) -> Result<WriteOutcome<Variable>, ApiError> {
        to_outcome(self.fetch_value(with_cas(Request::put(route(&variable.path)), check_index).json(variable)?).await)
    }

    /// Deletes a variable; a missing one is no error.
    pub async fn delete_variable(&self, path: &str, check_index: Option<u64>) -> Result<WriteOutcome<()>, ApiError> {
        to_outcome(self.send_ignoring_body(with_cas(Request::delete(route(path)), check_index)).await)
    }

    /// Acquires a variable's lock. The response has the lock's ID.
    pub async fn acquire_lock(&self, variable: &Variable) -> Result<WriteOutcome<Variable>, ApiError> {
        to_outcome(
            self.fetch_value(Request::put(format!("{}?lock-acquire", route(&variable.path))).json(variable)?).await,
        )
    }

    /// Extends a lock by its TTL; a conflict means that it was lost.
    pub async fn renew_lock(&self, path: &str, lock_id: &str) -> Result<WriteOutcome<()>, ApiError> {
        to_outcome(self.send_ignoring_body(lock_request("lock-renew", path, lock_id)?).await)
    }

    /// Frees a lock and keeps the variable.
    pub async fn release_lock(&self, path: &str, lock_id: &str) -> Result<WriteOutcome<()>, ApiError> {
        to_outcome(self.send_ignoring_body(lock_request("lock-release", path, lock_id)?).await)
    }
}
