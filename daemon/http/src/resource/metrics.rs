//! Metrics, as JSON or in Prometheus' text format.
//!
//! Events are counted where they happen. State is sampled on request, so that deleted jobs and allocations leave no
//! series behind.

mod jobs;
mod node;
mod servers;

use std::sync::Arc;

use nomadd_server::{Caller, Server, operator};

use crate::app::{App, Gauge, MetricLabels};
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// Builds gauges that share their labels.
fn gauges<const N: usize>(labels: &MetricLabels, values: [(&'static str, f64); N]) -> [Gauge; N] {
    values.map(|(name, value)| Gauge { name, labels: Arc::clone(labels), value })
}

/// `GET /v1/metrics`.
pub async fn metrics(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let as_text = match req.parameter_or_empty("format") {
        "" => false,
        "prometheus" => true,
        other => {
            return Err(ApiError::bad_request(format!(
                "unknown metrics format {other:?}; prometheus, or none for JSON, is expected"
            )));
        }
    };
    let mut samples = match &app.client {
        Some(client) => node::sample(app, client).await,
        None => Vec::new(),
    };
    // Only the leader reports job metrics, so that sums across servers count each job once. It is also the only one
    // that knows the servers' health.
    let leader = app.server.clone().filter(Server::is_leader);
    // Metrics are public, so no permissions are checked.
    if let Some(server) = &leader
        && let Ok(health) = operator::autopilot_health(server, &Caller::anonymous())
    {
        samples.extend(servers::sample(&health));
    }
    let agent_handle = Arc::clone(&app.agent_handle);
    let collect_samples = move || {
        if let Some(server) = leader {
            samples.extend(jobs::sample(&server.state()));
        }
        samples
    };
    if as_text {
        let text = app
            .runtime
            .blocking_pool
            .run(move || agent_handle.prometheus_text(&collect_samples()))
            .await
            .map_err(ApiError::internal)?;
        return Ok(response::with_content_type("text/plain; version=0.0.4; charset=utf-8; escaping=underscores", text));
    }
    let summary = app
        .runtime
        .blocking_pool
        .run(move || agent_handle.metrics_summary(&collect_samples()))
        .await
        .map_err(ApiError::internal)?;
    response::json(&req, &summary)
}
