//! The routes below `/v1/system`: garbage collection and summary reconciliation.

use nomadd_server::system;

use crate::app::App;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `PUT /v1/system/gc`.
pub async fn collect_garbage(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    system::collect_garbage(app.server()?, &app.caller(&req)?).await?;
    Ok(response::empty())
}

/// `PUT /v1/system/reconcile/summaries`.
pub async fn reconcile_summaries(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    system::reconcile_summaries(app.server()?, &app.caller(&req)?).await?;
    Ok(response::empty())
}
