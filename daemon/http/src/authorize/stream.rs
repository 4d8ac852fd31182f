//! Ends streamed responses, exec sessions and blocking queries when their permission is revoked. A caller's `grant` is
//! the policies and identity that its token resolved to.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use futures_util::{StreamExt as _, stream};
use hyper::body::Body as _;

use super::{Authorization, RequestedObject, authenticate, check_access};
use crate::app::App;
use crate::error::ApiError;
use crate::route::Access;

/// How often an open stream's token is resolved again. That reads only local data.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The permission of a request that is still open.
pub(crate) struct PermissionGuard {
    app: App,
    required_access: Access,
    requested_object: RequestedObject,
    caller: Authorization,
}

impl PermissionGuard {
    pub(super) fn new(
        app: &App,
        required_access: Access,
        requested_object: RequestedObject,
        caller: &Authorization,
    ) -> Self {
        Self { app: app.clone(), required_access, requested_object, caller: caller.clone() }
    }

    /// Checks the permission again.
    pub(crate) async fn recheck(&self) -> Result<(), ApiError> {
        let current = authenticate(&self.app, &self.caller.secret_id).await?;
        if Arc::ptr_eq(&current.grant, &self.caller.grant) || current.grant == self.caller.grant {
            return Ok(());
        }
        match self.required_access {
            // These handlers check each item themselves, with the ACL rules that the request started with.
            Access::FilteredPerItem | Access::List(_) | Access::Services | Access::Variables | Access::Kv => {
                Err(ApiError::forbidden("Permission denied: the token's policies have changed; repeat the request"))
            }
            required_access => check_access(required_access, &self.requested_object, &current),
        }
    }

    /// Completes when the permission is revoked.
    pub(crate) async fn wait_until_revoked(self) -> ApiError {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(error) = self.recheck().await {
                return error;
            }
        }
    }

    /// Aborts a streamed body when the permission is revoked, so that the reader sees an error and not a normal end.
    pub(crate) fn abort_on_revocation(self, response: Response<Body>) -> Response<Body> {
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        response.map(|body| {
            let stream_state = Some((body.into_data_stream(), Box::pin(self.wait_until_revoked())));
            let chunks = stream::unfold(stream_state, |stream_state| async {
                let (mut body, mut revoked) = stream_state?;
                let chunk = tokio::select! {
                    biased;
                    error = &mut revoked => return Some((Err(axum::Error::new(error.to_string())), None)),
                    chunk = body.next() => chunk?,
                };
                Some((chunk, Some((body, revoked))))
            });
            Body::from_stream(chunks.fuse())
        })
    }
}
