//! The routes below `/v1/agent`: configuration, health, membership, schedulers and the agent's log output.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use base64::Engine as _;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_runtime::log::Level;
use nomadd_server::members::KeyringChange;
use nomadd_server::{members as server_members, status};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;

use crate::app::App;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// The heartbeat interval of an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// `GET /v1/agent/self`.
pub async fn read_self(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    response::json(&req, &app.agent_handle.agent_self())
}

/// `GET /v1/agent/health`; 500 if the requested server or client is unhealthy.
pub async fn health(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let kind = req.parameter_or_empty("type");
    if !matches!(kind, "" | "server" | "client") {
        return Err(ApiError::bad_request(format!("unknown type {kind:?}; server or client is expected")));
    }
    let mut checks = serde_json::Map::new();
    let mut healthy = true;
    if kind == "client" || (kind.is_empty() && app.client.is_some()) {
        let check = match &app.client {
            None => Err("client not enabled"),
            Some(client) if client.heartbeat_ttl().0 > 0 => Ok(()),
            Some(_) => Err("no known servers"),
        };
        healthy &= check.is_ok();
        checks.insert("client".into(), health_json(check));
    }
    if kind == "server" || (kind.is_empty() && app.server.is_some()) {
        let check = match &app.server {
            None => Err("server not enabled"),
            Some(server) if status::has_leader(server) => Ok(()),
            Some(_) => Err("No cluster leader"),
        };
        healthy &= check.is_ok();
        checks.insert("server".into(), health_json(check));
    }
    let mut response = response::json(&req, &checks)?;
    if !healthy {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    Ok(response)
}

fn health_json(check: Result<(), &str>) -> serde_json::Value {
    json!({ "ok": check.is_ok(), "message": check.err().unwrap_or("ok") })
}

/// `GET /v1/agent/hosts` (not in Nomad): all machines that run an agent, server or client, as this agent knows them. It
/// needs no leader.
pub async fn hosts(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    response::json(&req, &app.agent_handle.hosts().await)
}

/// `GET /v1/agent/members`.
pub async fn members(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let info = &app.info;
    let members = app.agent_handle.members();
    let name = info.name.strip_suffix(&format!(".{}", info.region)).unwrap_or(&info.name);
    response::json(
        &req,
        &json!({ "ServerName": name, "ServerRegion": info.region, "ServerDC": info.datacenter, "Members": members }),
    )
}

/// `/v1/agent/servers`: reads or sets the client's server list.
pub async fn servers(app: &App, req: ApiRequest) -> ApiResult {
    if req.is_put_or_post() {
        app.client()?;
        let addresses: Vec<String> =
            req.parameters.iter().filter(|(key, _)| key == "address").map(|(_, value)| value.clone()).collect();
        if addresses.is_empty() {
            return Err(ApiError::bad_request("missing server address"));
        }
        app.agent_handle.set_servers(addresses).await.map_err(ApiError::internal)?;
        return Ok(response::empty());
    }
    req.require_get()?;
    app.client()?;
    response::json(&req, &app.agent_handle.servers())
}

/// `PUT /v1/agent/join`: makes this agent's server join others.
pub async fn join(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let (server, caller) = (app.server()?, app.caller(&req)?);
    let addresses: Vec<String> =
        req.parameters.iter().filter(|(key, _)| key == "address").map(|(_, value)| value.clone()).collect();
    if addresses.is_empty() {
        return Err(ApiError::bad_request("missing address to join"));
    }
    let (joined, errors) = server_members::join(server, &caller, &addresses).await?;
    let error = if joined == 0 { nomadd_text::without_errno(&errors.join("; ")).into_owned() } else { String::new() };
    let warning = if joined == 0 { String::new() } else { nomadd_text::without_errno(&errors.join("; ")).into_owned() };
    response::json(&req, &json!({ "num_joined": joined, "error": error, "warning": warning }))
}

/// `PUT /v1/agent/force-leave`.
pub async fn force_leave(app: &App, req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let (server, caller) = (app.server()?, app.caller(&req)?);
    match req.parameter_or_empty("node") {
        "" => Err(ApiError::bad_request("missing node to force leave")),
        // As in Nomad, an unknown name is not an error, since that server is already not a member. Without gossip
        // (`cluster` is `None`) there are no members.
        name => {
            if server.cluster().is_some() {
                server_members::force_leave(server, &caller, name, req.flag("prune")?).await?;
            }
            Ok(response::empty())
        }
    }
}

/// `/v1/agent/keyring/list|install|use|remove`: the gossip keys on all servers.
pub async fn keyring(app: &App, mut req: ApiRequest, operation: &str) -> ApiResult {
    let (server, caller) = (app.server()?, app.caller(&req)?);
    let keys = if operation == "list" {
        server_members::list_keys(server, &caller).await?
    } else {
        let change = match operation {
            "install" => KeyringChange::Install,
            "use" => KeyringChange::Use,
            "remove" => KeyringChange::Remove,
            _ => return Err(ApiError::unknown_path()),
        };
        let is_delete = req.method == axum::http::Method::DELETE;
        if !(req.is_put_or_post() || (is_delete && change == KeyringChange::Remove)) {
            return Err(ApiError::method_not_allowed());
        }
        let request: serde_json::Value = req.json().await?;
        let key = request["Key"].as_str().unwrap_or_default().to_owned();
        server_members::change_keys(server, &caller, change, &key).await?
    };
    response::json(
        &req,
        &json!({ "Messages": keys.messages, "Keys": keys.keys, "PrimaryKeys": keys.primary_keys, "NumNodes": keys.server_count }),
    )
}

/// `GET /v1/agent/schedulers`.
pub async fn schedulers(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let config = app.server()?.worker_config();
    let started = app.agent_handle.started_at();
    let workers: Vec<_> = (0..config.count)
        .map(|index| {
            json!({
                "id": format!("worker-{index}"), "enabled_schedulers": config.enabled,
                "started": started, "status": "Started", "workload_status": "WaitingToDequeue",
            })
        })
        .collect();
    response::json(&req, &json!({ "server_id": app.info.name, "schedulers": workers }))
}

/// The body of `PUT /v1/agent/schedulers/config`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SchedulerWorkersRequest {
    num_schedulers: i64,
    enabled_schedulers: Option<Vec<String>>,
}

/// `/v1/agent/schedulers/config`: reads or sets this server's scheduler workers. A change lasts until the agent
/// restarts.
pub async fn scheduler_workers(app: &App, mut req: ApiRequest) -> ApiResult {
    let server = app.server()?;
    let config = if req.is_put_or_post() {
        let request: SchedulerWorkersRequest = req.json().await?;
        server.set_worker_config(request.num_schedulers, request.enabled_schedulers.unwrap_or_default())?
    } else {
        req.require_get()?;
        server.worker_config()
    };
    let body =
        json!({ "server_id": app.info.name, "num_schedulers": config.count, "enabled_schedulers": config.enabled });
    response::json(&req, &body)
}

/// `GET /v1/agent/pprof/…`.
pub async fn pprof(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    if !app.info.debug {
        return Err(ApiError::forbidden("Permission denied"));
    }
    Err(ApiError::not_implemented("Go runtime profiles are not available; see /v1/agent/tasks"))
}

/// `GET /v1/agent/monitor`: streams the agent's log output, as JSON frames or plain text.
pub async fn monitor(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let level = match req.parameter_or_empty("log_level") {
        "" => Level::Info,
        text => Level::parse(text).ok_or_else(|| ApiError::bad_request(format!("Unknown log level: {text}")))?,
    };
    if let Some(node_id) = req.parameter("node_id").filter(|id| !id.is_empty())
        && app.client.as_ref().is_none_or(|client| client.node_id().to_string() != node_id)
    {
        return Err(ApiError::not_found(format!("Unknown node {node_id}")));
    }
    let (plain, as_json) = (req.flag("plain")?, req.flag("log_json")?);
    let lines = app.log.subscribe();
    let body = stream::unfold(lines, move |mut lines| async move {
        loop {
            let text = match tokio::time::timeout(HEARTBEAT_INTERVAL, lines.recv()).await {
                Ok(Ok(line)) if line.level > level => continue,
                Ok(Ok(line)) if as_json => format!("{}\n", line.json),
                Ok(Ok(line)) => format!("{}\n", line.text),
                Ok(Err(RecvError::Lagged(missed))) => {
                    format!("[{missed} log lines were dropped: this monitor reads too slowly]\n")
                }
                Ok(Err(RecvError::Closed)) => return None,
                Err(_) if plain => continue,
                Err(_) => return Some((Ok::<_, Infallible>(Bytes::from_static(b"{}")), lines)),
            };
            let bytes = if plain {
                Bytes::from(text)
            } else {
                let data = base64::engine::general_purpose::STANDARD.encode(text);
                Bytes::from(json!({ "Data": data, "FileEvent": "log" }).to_string())
            };
            return Some((Ok(bytes), lines));
        }
    });
    let content_type = if plain { "text/plain" } else { "application/json" };
    Ok(response::with_content_type(content_type, Body::from_stream(body.fuse())))
}
