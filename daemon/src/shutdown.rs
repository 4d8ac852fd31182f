//! Node shutdown: drains the node on a graceful leave if so configured, and stops tasks when the host shuts down.
//! `agent` calls this before it stops any component.
//!
//! The drain uses the agent's own API, as `node drain -self` does.

use std::time::Duration;

use nomadd_client::Client;
use nomadd_config::Drain;
use nomadd_http::{App, Method, call_own_api};
use nomadd_model::NodeId;
use nomadd_rpc::Connection;
use serde_json::{Value, json};

use crate::agent::print_line;
use crate::sd_notify;

/// Extra time after the drain deadline, because servers migrate the last allocation slightly after it.
const DRAIN_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The wait of each blocking query.
const QUERY_WAIT: Duration = Duration::from_secs(2);
/// The interval between polls, and between retries of a failed request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a host shutdown waits for tasks. It covers `kill_timeout` and `shutdown_delay`, in sequence for ordered
/// tasks, and poststop tasks, which have no other limit. systemd itself gives up after half an hour.
const HOST_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(900);
/// How often the service manager's stop timeout is extended, and by how much.
const TIMEOUT_EXTENSION: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

/// Stops all tasks for a host shutdown, in the order that their jobs define and including poststop tasks.
pub async fn stop_tasks(client: &Client, connection: &dyn Connection) {
    print_line(format_args!("==> The host is shutting down; stopping tasks..."));
    let stopping = client.suspend_for_host_shutdown(connection);
    tokio::pin!(stopping);
    let (interval, extension) = TIMEOUT_EXTENSION;
    let deadline = tokio::time::Instant::now() + HOST_SHUTDOWN_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        sd_notify::notify(&format!(
            "EXTEND_TIMEOUT_USEC={}\nSTATUS=The host is shutting down; waiting for {} allocations",
            extension.as_micros(),
            client.running_allocation_count()
        ));
        if tokio::time::timeout(interval, &mut stopping).await.is_ok() {
            print_line(format_args!("==> All tasks have stopped"));
            return;
        }
    }
    let running = client.running_allocation_count();
    tracing::error!(running, "tasks did not stop within {} s; systemd will kill them", HOST_SHUTDOWN_TIMEOUT.as_secs());
}

/// Drains the node. Returns when its tasks have stopped and their files have migrated, when the deadline passes, or if
/// the drain request fails.
pub async fn drain(app: &App, client: &Client, drain: Drain) {
    let timeout = drain.deadline.to_std() + DRAIN_GRACE_PERIOD;
    let expires_at = tokio::time::Instant::now() + timeout;
    // The service manager's stop timeout does not allow for a drain.
    sd_notify::notify(&format!("EXTEND_TIMEOUT_USEC={}", (timeout + DRAIN_GRACE_PERIOD).as_micros()));
    print_line(format_args!("==> Draining this node (at most {} s)...", timeout.as_secs()));
    let drained = async {
        drain_and_wait(app, client.node_id(), drain).await?;
        wait_for_allocations_to_stop(app, client.node_id()).await;
        Ok::<_, String>(())
    };
    match tokio::time::timeout_at(expires_at, drained).await {
        Ok(Ok(())) => match tokio::time::timeout_at(expires_at, client.wait_for_migrations()).await {
            Ok(()) => print_line(format_args!("==> Drained")),
            Err(_) => tracing::warn!("this node was drained, but the files of some allocations were not migrated"),
        },
        Ok(Err(error)) => tracing::warn!("this node was not drained: {error}"),
        Err(_) => tracing::warn!("this node was not drained within {} s; its tasks keep running", timeout.as_secs()),
    }
}

async fn drain_and_wait(app: &App, node: NodeId, drain: Drain) -> Result<(), String> {
    let path = format!("/v1/node/{node}");
    // A negative deadline stops everything at once.
    let nanoseconds = if drain.force { -1 } else { drain.deadline.0 };
    let body = json!({
        "DrainSpec": { "Deadline": nanoseconds, "IgnoreSystemJobs": drain.ignore_system_jobs },
        "Meta": { "message": "shutting down" },
    });
    call_own_api(app, Method::PUT, &format!("{path}/drain"), &body).await?;
    loop {
        match call_own_api(app, Method::GET, &path, &Value::Null).await {
            Ok(node) if node["DrainStrategy"].is_null() => return Ok(()),
            Ok(node) => {
                let since = node["ModifyIndex"].as_u64().unwrap_or_default();
                let path = format!("{path}?index={since}&wait={}s", QUERY_WAIT.as_secs());
                let _changed = call_own_api(app, Method::GET, &path, &Value::Null).await;
            }
            Err(error) => {
                tracing::warn!("waiting for the drain of this node: {error}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Waits until the drained allocations have stopped. A forced drain, or one at its deadline, completes before they do.
async fn wait_for_allocations_to_stop(app: &App, node: NodeId) {
    loop {
        match call_own_api(app, Method::GET, &format!("/v1/node/{node}/allocations"), &Value::Null).await {
            Ok(allocations) if !allocations.as_array().into_iter().flatten().any(is_pending_stop) => return,
            Ok(_) => {}
            Err(error) => tracing::warn!("waiting for the tasks of this node: {error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether an allocation, in its API form, must stop on this node and has not yet.
fn is_pending_stop(allocation: &Value) -> bool {
    let must_stop = allocation["DesiredTransition"]["Migrate"] == true || allocation["DesiredStatus"] != "run";
    must_stop && !["complete", "failed", "lost"].iter().any(|status| allocation["ClientStatus"] == *status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_allocation_is_awaited_until_it_is_terminal() {
        for (migrate, desired, client, expected) in [
            (json!(null), "run", "running", false),
            (json!(true), "run", "running", true),
            (json!(true), "stop", "running", true),
            (json!(null), "evict", "pending", true),
            (json!(true), "stop", "complete", false),
            (json!(true), "run", "failed", false),
        ] {
            let allocation =
                json!({"DesiredTransition": {"Migrate": migrate}, "DesiredStatus": desired, "ClientStatus": client});
            assert_eq!(is_pending_stop(&allocation), expected, "{allocation}");
        }
    }
}
