//! Cluster status: the leader, the voters and the regions.

use nomadd_server::status;

use crate::app::App;
use crate::error::ApiError;
use crate::forward::ForwardError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// `GET /v1/status/leader`.
pub async fn leader(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    match status::leader(app.server()?).as_str() {
        "" => Err(ApiError::internal(
            app.server()?.no_leader_cause().map_or(ForwardError::NoLeader, ForwardError::NoLeaderWithReason),
        )),
        leader => response::json(&req, leader),
    }
}

/// `GET /v1/status/peers`.
pub async fn peers(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    app.check_region(req.parameter_or_empty("region"))?;
    response::json(&req, &status::peers(app.server()?))
}

/// `GET /v1/regions`.
pub async fn regions(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    response::json(&req, &status::regions(app.server()?))
}
