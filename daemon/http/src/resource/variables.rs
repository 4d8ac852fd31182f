//! Variables: list, read, write, delete, and their locks.

use axum::http::{Method, StatusCode};
use nomadd_acl::VariableCapability::{self, Destroy, List, Read, Write};
use nomadd_model::{Variable, VariableLock, VariableMetadata};
use nomadd_server::variables::{self, WriteOutcome};
use nomadd_state::{NamespacedKey, Table, WatchKey};

use crate::app::App;
use crate::authorize::denied;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

const LOCK_OPERATIONS: [&str; 3] = ["lock-acquire", "lock-renew", "lock-release"];

/// `GET /v1/vars`: metadata only.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let (paging, namespace, prefix) = (Paging::from_request(&req)?, req.namespace(), req.parameter_or_empty("prefix"));
    blocking::list(app, &req, "vars", &[Table::Variables], |state| {
        let mut found: Vec<&VariableMetadata> = match namespace.as_str() {
            "*" => state.variables().map(|stored| &stored.meta).filter(|meta| meta.path.starts_with(prefix)).collect(),
            namespace => state.variables_by_prefix(namespace, prefix).map(|stored| &stored.meta).collect(),
        };
        found.retain(|meta| req.authorization.acl.allows_variable(&meta.namespace, &meta.path, List));
        let found: Vec<_> = found
            .into_iter()
            .map(|meta| VariableMetadata { lock: visible_lock(&req, meta.lock.clone()), ..meta.clone() })
            .collect();
        let page = paging.page(
            found.iter(),
            |meta| (meta.namespace.clone(), meta.path.clone()),
            |meta| format!("{}.{}", meta.namespace, meta.path),
            super::parse_namespaced_token,
            |paging, meta| paging.matches_filter(*meta, VariableMetadata::FIELDS),
            |meta| *meta,
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `/v1/var/PATH`: read, write, delete.
pub async fn handle(app: &App, req: ApiRequest, path: &str) -> ApiResult {
    if path.is_empty() {
        return Err(ApiError::bad_request("missing variable path"));
    }
    if req.is_put_or_post() {
        return write(app, req, path).await;
    }
    let (server, caller, namespace) = (app.server()?, app.caller(&req)?, req.namespace());
    if req.method == Method::DELETE {
        require_capability(&req, &namespace, path, Destroy)?;
        return match variables::delete(server, &caller, &namespace, path, req.numeric_parameter("cas")?).await? {
            WriteOutcome::Applied { index, .. } => {
                let mut response = response::status(StatusCode::NO_CONTENT);
                response::set_index_header(&mut response, index);
                Ok(response)
            }
            WriteOutcome::Conflict { index, current } => conflict_response(&req, index, &current),
        };
    }
    req.require_get()?;
    require_capability(&req, &namespace, path, Read)?;
    let key = WatchKey::Variable(NamespacedKey { namespace: namespace.clone(), id: path.into() });
    let (meta, found) = blocking::query(app, &req, &[key], |state| {
        let found = variables::read(server, &caller, state, &namespace, path)?;
        Ok((found.as_ref().map_or_else(|| state.table_index(Table::Variables), |found| found.modify_index), found))
    })
    .await?;
    let found = found.ok_or_else(|| ApiError::not_found("variable not found").with_meta(&meta))?;
    response::query_response(&req, &meta, &Variable { lock: visible_lock(&req, found.lock), ..found })
}

fn require_capability(
    req: &ApiRequest,
    namespace: &str,
    path: &str,
    capability: VariableCapability,
) -> Result<(), ApiError> {
    match req.authorization.acl.allows_variable(namespace, path, capability) {
        true => Ok(()),
        false => {
            Err(denied(format_args!("the capability {capability} on variable {path:?} in namespace {namespace:?}")))
        }
    }
}

/// A lock's ID is enough to release it, so only its holder and management tokens see it.
fn visible_lock(req: &ApiRequest, lock: Option<VariableLock>) -> Option<VariableLock> {
    lock.filter(|_| req.authorization.acl.is_management())
}

async fn write(app: &App, mut req: ApiRequest, path: &str) -> ApiResult {
    let (server, caller) = (app.server()?, app.caller(&req)?);
    let check_index: Option<u64> = req.numeric_parameter("cas")?;
    let mut operations = LOCK_OPERATIONS.into_iter().filter(|name| req.parameter(name).is_some());
    let operation = match (operations.next(), operations.next(), check_index) {
        (Some(_), Some(_), _) => return Err(ApiError::bad_request("multiple lock operations")),
        (Some(_), _, Some(_)) => return Err(ApiError::bad_request("CAS can't be used with lock operations")),
        (operation, ..) => operation,
    };
    let mut variable = decode(&req.bytes().await?)?;
    variable.namespace = req.namespace_for(Some(&variable.namespace));
    variable.path = path.into();
    require_capability(&req, &variable.namespace, path, Write)?;
    let may_read = req.authorization.acl.allows_variable(&variable.namespace, path, Read);
    let outcome = match operation {
        Some("lock-acquire") => variables::acquire_lock(server, &caller, variable).await?,
        Some("lock-renew") => variables::renew_lock(server, &caller, variable).await?,
        Some(_) => variables::release_lock(server, &caller, variable).await?,
        None if variable.items.is_empty() => {
            return Err(ApiError::bad_request("variable missing required Items object"));
        }
        None => variables::put(server, &caller, variable, check_index).await?,
    };
    match outcome {
        WriteOutcome::Applied { index, variable }
            if variable.items.is_empty() || (operation.is_some() && !may_read) =>
        {
            response::write_response(&req, index, &variable.metadata())
        }
        WriteOutcome::Applied { index, variable } => response::write_response(&req, index, &variable),
        WriteOutcome::Conflict { index, current } => conflict_response(&req, index, &current),
    }
}

/// Decodes a body. The decoder's own message is left out, because it can quote a value.
fn decode(body: &[u8]) -> Result<Variable, ApiError> {
    serde_json::from_slice(body).map_err(|error| {
        ApiError::bad_request(format!(
            "invalid variable at line {}, column {}: expected a JSON object whose Items are strings",
            error.line(),
            error.column()
        ))
    })
}

fn conflict_response(req: &ApiRequest, index: u64, current: &Variable) -> ApiResult {
    let may_read = req.authorization.acl.allows_variable(&current.namespace, &current.path, Read);
    let current = &Variable { lock: visible_lock(req, current.lock.clone()), ..current.clone() };
    let mut response = match current.items.is_empty() || !may_read {
        true => response::write_response(req, index, &current.metadata())?,
        false => response::write_response(req, index, current)?,
    };
    *response.status_mut() = StatusCode::CONFLICT;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoding_error_quotes_no_value() {
        let error = format!("{:?}", decode(br#"{"Items": {"pin": 918273}}"#).unwrap_err());
        assert!(error.contains("line 1") && !error.contains("918273"), "{error}");
    }
}
