//! Resolves a token's secret to its grant, that is, its policies and identity. Servers read their state; other agents
//! subscribe to the token at a server, so that revocations are pushed to them. They use the client's `catalog`, its
//! cache of subscribed server data.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use nomadd_acl::AclCache;
use nomadd_model::{Grant, Redacted, SubscriptionKey, TokenRefusal};
use tokio::time::timeout;

use crate::app::App;
use crate::error::ApiError;
use crate::forward::AgentRole;

/// The maximum length of a token, in bytes.
const MAX_SECRET_LENGTH: usize = 16 << 10;
/// How long a client waits for its servers to resolve a token.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a token that was created a moment ago may take to reach this agent.
const REPLICATION_GRACE: Duration = Duration::from_millis(250);

/// The compiled rules of recent callers.
#[derive(Debug, Default)]
pub struct Authorizer {
    pub(super) acl_cache: AclCache,
}

/// The grant of a secret that is valid now, whether ACLs are on or not.
pub(crate) async fn resolve_valid_token(app: &App, secret: &str) -> Result<Arc<Grant>, ApiError> {
    let grant = match &app.server {
        _ if secret.len() > MAX_SECRET_LENGTH => Arc::new(Grant::refused(TokenRefusal::Invalid)),
        Some(server) => {
            let mut grant = server.resolve_token(secret);
            if grant.refusal.is_some()
                && let Some(forwarder) =
                    app.forwarder.as_ref().filter(|forwarder| forwarder.role() == AgentRole::Follower)
                && matches!(timeout(REPLICATION_GRACE, forwarder.catch_up()).await, Ok(Ok(())))
            {
                grant = server.resolve_token(secret);
            }
            grant
        }
        None => subscribe(app, secret).await?,
    };
    match grant.refusal_at(app.runtime.clock.now()) {
        Some(refusal) => Err(ApiError::forbidden(refusal.message())),
        None => Ok(grant),
    }
}

async fn subscribe(app: &App, secret: &str) -> Result<Arc<Grant>, ApiError> {
    let unavailable = |cause: &dyn std::fmt::Display| {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, format!("cannot check the token: {cause}; try again"))
    };
    let key = SubscriptionKey::Token { secret: Redacted(secret.to_owned()) };
    let mut watch = app.client()?.catalog().watch_on_demand(key).map_err(|error| unavailable(&error))?;
    let value =
        timeout(RESOLVE_TIMEOUT, watch.wait_for_value()).await.map_err(|_| unavailable(&"no server responded"))?;
    let is_unknown = value.grant.as_ref().is_some_and(|grant| grant.refusal == Some(TokenRefusal::NotFound));
    let replicated = is_unknown && timeout(REPLICATION_GRACE, watch.changed()).await.is_ok();
    let value = if replicated { watch.wait_for_value().await } else { value };
    value.grant.clone().ok_or_else(|| unavailable(&"the servers run a release without ACLs"))
}
