//! Node shutdown: drains the node on a graceful leave if so configured, and stops tasks when the host shuts down.
//! `agent` calls this before it stops any component.
//!
//! The drain uses the agent's own API, as `node drain -self` does.

use std::time::Duration;

use nomadd_client::Client;
use nomadd_config::Drain;
use nomadd_http::{App, Method, ask};
use nomadd_model::NodeId;
use nomadd_rpc::Connection;
use serde_json::{Value, json};

use crate::agent::say;
use crate::sd_notify;

/// Servers migrate the last allocation slightly after the deadline.
const GRACE: Duration = Duration::from_secs(5);
/// The wait of each blocking query.
const LOOK: Duration = Duration::from_secs(2);
/// The interval between polls, and between retries of a failed request.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a host shutdown waits for tasks. It covers `kill_timeout` and `shutdown_delay`, in sequence for ordered
/// tasks, and poststop tasks, which have no other limit. systemd itself gives up after half an hour.
const LONGEST_END: Duration = Duration::from_secs(900);
/// How often the service manager's stop timeout is extended, and by how much.
const SIGN_OF_LIFE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));

/// Stops all tasks for a host shutdown, in the order that their jobs define and including poststop tasks.
pub async fn end_tasks(client: &Client, connection: &dyn Connection) {
    say(format_args!("==> The host shuts down: ending its tasks..."));
    let ended = client.stop_with_host(connection);
    tokio::pin!(ended);
    let (pause, patience) = SIGN_OF_LIFE;
    let deadline = tokio::time::Instant::now() + LONGEST_END;
    while tokio::time::Instant::now() < deadline {
        sd_notify::tell(&format!(
            "EXTEND_TIMEOUT_USEC={}\nSTATUS=The host shuts down; waiting for {} allocations",
            patience.as_micros(),
            client.running()
        ));
        if tokio::time::timeout(pause, &mut ended).await.is_ok() {
            say(format_args!("==> All tasks have ended"));
            return;
        }
    }
    let running = client.running();
    tracing::error!(running, "tasks did not end within {} s; systemd ends them", LONGEST_END.as_secs());
}

/// Drains the node. Returns when its tasks have stopped and their files have migrated, when the deadline passes, or if
/// the drain request fails.
pub async fn drain(app: &App, client: &Client, drain: Drain) {
    let deadline = drain.deadline.to_std() + GRACE;
    let end = tokio::time::Instant::now() + deadline;
    // The service manager's stop timeout does not allow for a drain.
    sd_notify::tell(&format!("EXTEND_TIMEOUT_USEC={}", (deadline + GRACE).as_micros()));
    say(format_args!("==> Draining this node (at most {} s)...", deadline.as_secs()));
    let empty = async {
        drained(app, client.node_id(), drain).await?;
        ended(app, client.node_id()).await;
        Ok::<_, String>(())
    };
    match tokio::time::timeout_at(end, empty).await {
        Ok(Ok(())) => match tokio::time::timeout_at(end, client.handed_over()).await {
            Ok(()) => say(format_args!("==> Drained")),
            Err(_) => tracing::warn!("this node was drained, but files of its allocations stay behind"),
        },
        Ok(Err(error)) => tracing::warn!("this node was not drained: {error}"),
        Err(_) => tracing::warn!("this node was not drained within {} s: its tasks go on", deadline.as_secs()),
    }
}

async fn drained(app: &App, node: NodeId, drain: Drain) -> Result<(), String> {
    let path = format!("/v1/node/{node}");
    // A negative deadline stops everything at once.
    let nanoseconds = if drain.force { -1 } else { drain.deadline.0 };
    let order = json!({
        "DrainSpec": { "Deadline": nanoseconds, "IgnoreSystemJobs": drain.ignore_system_jobs },
        "Meta": { "message": "shutting down" },
    });
    ask(app, Method::PUT, &format!("{path}/drain"), &order).await?;
    loop {
        match ask(app, Method::GET, &path, &Value::Null).await {
            Ok(node) if node["DrainStrategy"].is_null() => return Ok(()),
            Ok(node) => {
                let since = node["ModifyIndex"].as_u64().unwrap_or_default();
                let path = format!("{path}?index={since}&wait={}s", LOOK.as_secs());
                let _changed = ask(app, Method::GET, &path, &Value::Null).await;
            }
            Err(error) => {
                tracing::warn!("waiting for the drain of this node: {error}");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Waits until the drained allocations have stopped. A forced drain, or one at its deadline, completes before they do.
async fn ended(app: &App, node: NodeId) {
    loop {
        match ask(app, Method::GET, &format!("/v1/node/{node}/allocations"), &Value::Null).await {
            Ok(allocations) if !allocations.as_array().into_iter().flatten().any(is_leaving) => return,
            Ok(_) => {}
            Err(error) => tracing::warn!("waiting for the tasks of this node: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether an allocation, in its API form, must stop on this node and has not yet.
fn is_leaving(allocation: &Value) -> bool {
    let told = allocation["DesiredTransition"]["Migrate"] == true || allocation["DesiredStatus"] != "run";
    told && !["complete", "failed", "lost"].iter().any(|status| allocation["ClientStatus"] == *status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_told_to_go_is_waited_for_until_it_has_ended() {
        for (migrate, desired, client, leaving) in [
            (json!(null), "run", "running", false),
            (json!(true), "run", "running", true),
            (json!(true), "stop", "running", true),
            (json!(null), "evict", "pending", true),
            (json!(true), "stop", "complete", false),
            (json!(true), "run", "failed", false),
        ] {
            let allocation =
                json!({"DesiredTransition": {"Migrate": migrate}, "DesiredStatus": desired, "ClientStatus": client});
            assert_eq!(is_leaving(&allocation), leaving, "{allocation}");
        }
    }
}
