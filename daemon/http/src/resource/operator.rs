//! The routes below `/v1/operator`: scheduler configuration, Raft, snapshots, the keyring and autopilot.

mod archive;

use axum::http::{HeaderValue, Method};
use nomadd_model::{AutopilotConfiguration, SchedulerConfiguration};
use nomadd_server::operator::MissingKeys;
use nomadd_server::operator::PeerRef;
use nomadd_server::{keyring, operator, status};
use nomadd_state::CommandSet;
use serde_json::json;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult, QueryMeta};

/// `/v1/operator/scheduler/configuration`; `cas=INDEX` sets it only when it has not changed.
pub async fn scheduler_configuration(app: &App, mut req: ApiRequest) -> ApiResult {
    let caller = app.caller(&req)?;
    let server = app.server()?;
    if req.is_put_or_post() {
        let cas: Option<u64> = req.numeric_parameter("cas")?;
        let config: SchedulerConfiguration = req.json().await?;
        let (index, updated) = operator::set_scheduler_configuration(server, &caller, config, cas).await?;
        return response::write_response(&req, index, &json!({ "Updated": updated, "Index": index }));
    }
    req.require_get()?;
    let state = server.state();
    let config = state.scheduler_configuration();
    let index = config.modify_index;
    let meta = QueryMeta::new(server, &req, index);
    let body = json!({
        "SchedulerConfig": config, "Index": index, "KnownLeader": meta.known_leader,
        "LastContact": meta.last_contact_nanos(), "NextToken": "",
    });
    response::query_response(&req, &meta, &body)
}

/// Whether this agent simulates the next release, that is, it supports the next command set (the numbered set of Raft
/// commands that a release can apply).
pub fn simulates_next_release(app: &App) -> bool {
    app.server().is_ok_and(|server| server.raft().command_set() >= CommandSet::NEXT)
}

/// `/v1/operator/rehearsal`: lets tests rehearse an upgrade. It reads or writes a note, an arbitrary string that is
/// stored by a Raft command that only the simulated next release has. The route exists only in agents that simulate
/// that release.
pub async fn rehearsal(app: &App, mut req: ApiRequest) -> ApiResult {
    let caller = app.caller(&req)?;
    let server = app.server()?;
    if req.is_put_or_post() {
        let note: String = req.json().await?;
        let index = operator::commit_rehearsal(server, &caller, note).await?;
        return response::write_response(&req, index, &json!({ "Index": index }));
    }
    req.require_get()?;
    let state = server.state();
    response::json(&req, &json!({ "Note": state.rehearsal_note(), "CommandSet": state.command_set().number() }))
}

/// `GET /v1/operator/raft/configuration`.
pub async fn raft_configuration(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let configuration = operator::raft_configuration(app.server()?, &app.caller(&req)?)?;
    response::json(&req, &configuration)
}

/// `DELETE /v1/operator/raft/peer`.
pub async fn remove_peer(app: &App, req: ApiRequest) -> ApiResult {
    if req.method != Method::DELETE {
        return Err(ApiError::method_not_allowed());
    }
    let peer = peer_from_query(&req, "to remove")?;
    operator::remove_peer(app.server()?, &app.caller(&req)?, peer).await?;
    Ok(response::empty())
}

fn peer_from_query<'a>(req: &'a ApiRequest, purpose: &str) -> Result<PeerRef<'a>, ApiError> {
    match (req.parameter_or_empty("id"), req.parameter_or_empty("address")) {
        ("", "") => Err(ApiError::bad_request(format!(
            "Must specify either ?id with the server's ID or ?address with IP:port of peer {purpose}"
        ))),
        (id, "") => Ok(PeerRef::Id(id)),
        ("", address) => Ok(PeerRef::Address(address)),
        _ => Err(ApiError::bad_request("Must specify only one of ?id or ?address")),
    }
}

/// `PUT /v1/operator/raft/transfer-leadership`.
pub async fn transfer_leadership(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let (server, caller) = (app.server()?, app.caller(&req)?);
    let peer = peer_from_query(&req, "to transfer leadership to")?;
    if operator::raft_configuration(server, &caller)?.servers.len() == 1 {
        return Err(ApiError::internal("leadership cannot be transferred: this is the only server"));
    }
    operator::transfer_leadership(server, &caller, peer).await?;
    Ok(response::empty())
}

/// `GET` saves, `PUT` restores: `/v1/operator/snapshot`.
pub async fn snapshot(app: &App, mut req: ApiRequest) -> ApiResult {
    let caller = app.caller(&req)?;
    let server = app.server()?;
    if req.is_put_or_post() {
        let file = archive::receive(app, &mut req).await?;
        let missing_keys = if req.flag("force")? { MissingKeys::Force } else { MissingKeys::Reject };
        let index = operator::restore_snapshot_with(server, &caller, file, missing_keys).await?;
        let warnings: Vec<String> = keyring::list(server)
            .into_iter()
            .filter_map(|report| {
                report.decrypt_error.map(|reason| format!("root key {} is lost: {reason}", report.meta.key_id))
            })
            .collect();
        return response::write_response(&req, index, &json!({ "Index": index, "Warnings": warnings }));
    }
    req.require_get()?;
    let (file, writer) = archive::create_temp_file(app).await?;
    operator::save_snapshot(server, &caller, writer.clone()).await?;
    let mut response = response::with_content_type("application/octet-stream", archive::stream(file)?);
    if let Ok(value) = HeaderValue::from_str(&writer.digest()) {
        response.headers_mut().insert("Digest", value);
    }
    Ok(response)
}

/// `GET /v1/operator/keyring/keys`: key metadata, without key material.
pub async fn keyring(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let server = app.server()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let keys: Vec<_> = keyring::list(server).into_iter().map(|report| report.meta).collect();
    let index = keys.iter().map(|key| key.modify_index).max().unwrap_or(1);
    response::query_response(&req, &QueryMeta::new(server, &req, index), &keys)
}

/// `/v1/operator/autopilot/configuration`; `cas=INDEX` sets it only when it has not changed.
pub async fn autopilot_configuration(app: &App, mut req: ApiRequest) -> ApiResult {
    let (server, caller) = (app.server()?, app.caller(&req)?);
    if req.is_put_or_post() {
        let cas: Option<u64> = req.numeric_parameter("cas")?;
        let body: serde_json::Value = req.json().await?;
        let config = merge_autopilot_config(&body, server.autopilot_settings().into())?;
        let (index, updated) = operator::set_autopilot(server, &caller, config, cas).await?;
        // Nomad returns true for an unconditional write, and for a conditional one whether it was applied.
        return response::write_response(&req, index, &updated);
    }
    req.require_get()?;
    let state = server.state();
    let config = state.autopilot_configuration().cloned().unwrap_or_else(|| server.autopilot_settings().into());
    response::json(
        &req,
        &json!({
            "LastContactThreshold": config.last_contact_threshold.to_string(),
            "ServerStabilizationTime": config.server_stabilization_time.to_string(),
            "CleanupDeadServers": config.cleanup_dead_servers, "MaxTrailingLogs": config.max_trailing_logs,
            "MinQuorum": config.min_quorum, "EnableRedundancyZones": false, "DisableUpgradeMigration": false,
            "EnableCustomUpgrades": false, "CreateIndex": config.create_index, "ModifyIndex": config.modify_index,
        }),
    )
}

/// Merges a request into the current configuration. Enabling a Nomad Enterprise setting is rejected.
fn merge_autopilot_config(
    body: &serde_json::Value,
    mut config: AutopilotConfiguration,
) -> Result<AutopilotConfiguration, ApiError> {
    let invalid = |key: &str, value: &serde_json::Value| ApiError::bad_request(format!("{key} cannot be {value}"));
    let parse_duration = |key: &str, value: &serde_json::Value| match value {
        serde_json::Value::String(text) => {
            nomadd_model::Duration::parse(text).map_err(|error| ApiError::bad_request(format!("{key}: {error}")))
        }
        other => other.as_i64().map(nomadd_model::Duration).ok_or_else(|| invalid(key, other)),
    };
    let fields = body.as_object().ok_or_else(|| ApiError::bad_request("an object is expected"))?;
    for (key, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        match key.as_str() {
            "CleanupDeadServers" => config.cleanup_dead_servers = value.as_bool().ok_or_else(|| invalid(key, value))?,
            "LastContactThreshold" => config.last_contact_threshold = parse_duration(key, value)?,
            "ServerStabilizationTime" => config.server_stabilization_time = parse_duration(key, value)?,
            "MaxTrailingLogs" => config.max_trailing_logs = value.as_u64().ok_or_else(|| invalid(key, value))?,
            "MinQuorum" => config.min_quorum = value.as_u64().ok_or_else(|| invalid(key, value))?,
            "EnableRedundancyZones" | "DisableUpgradeMigration" | "EnableCustomUpgrades" if *value == true => {
                return Err(ApiError::not_implemented(format!("{key} requires Nomad Enterprise")));
            }
            _ => {}
        }
    }
    Ok(config)
}

/// Whether all servers are healthy, and how many voters can fail without losing quorum.
pub(super) fn cluster_health(servers: &[operator::ServerHealth]) -> (bool, usize) {
    let voters = servers.iter().filter(|server| server.voter).count();
    let healthy = servers.iter().filter(|server| server.voter && server.healthy).count();
    (servers.iter().all(|server| server.healthy), healthy.saturating_sub(voters / 2 + 1))
}

/// `GET /v1/operator/autopilot/health`: the health of each server.
pub async fn autopilot_health(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let server = app.server()?;
    let healths = operator::autopilot_health(server, &app.caller(&req)?)?;
    let (term, started) = (server.raft().stats().term, app.agent_handle.started_at());
    let servers: Vec<_> = healths
        .iter()
        .map(|health| {
            let since = if health.stable_since.0 == 0 { started } else { health.stable_since };
            let contact = nomadd_model::Duration(health.last_contact.map_or(0, |elapsed| elapsed.as_nanos() as i64));
            json!({
                "ID": health.id, "Name": health.server.name, "Address": health.server.address, "SerfStatus": health.status,
                "Version": app.info.nomad_version, "Leader": health.leader, "LastContact": contact.to_string(),
                "LastTerm": term, "LastIndex": health.last_index, "Healthy": health.healthy, "Voter": health.voter,
                "StableSince": since,
            })
        })
        .collect();
    let ids_where = |predicate: fn(&operator::ServerHealth) -> bool| -> Vec<&str> {
        healths.iter().filter(|health| predicate(health)).map(|health| health.id.as_str()).collect()
    };
    let (healthy, tolerance) = cluster_health(&healths);
    let is_healthy = status::has_leader(server) && healthy;
    let body = json!({
        "Healthy": is_healthy, "FailureTolerance": tolerance, "Servers": servers,
        "Leader": ids_where(|health| health.leader).first(), "Voters": ids_where(|health| health.voter),
    });
    let mut response = response::json(&req, &body)?;
    if !is_healthy {
        *response.status_mut() = axum::http::StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(response)
}
