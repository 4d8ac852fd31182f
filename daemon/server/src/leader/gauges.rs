//! Periodically emits the leader's gauges, such as queue lengths.

use std::time::Duration;

use crate::server::Server;

const INTERVAL: Duration = Duration::from_secs(10);

/// Sets the gauges at each interval. Never returns.
pub(super) async fn emit(server: Server) {
    loop {
        update_gauges(&server);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Sets all leader-only gauges.
pub(super) fn update_gauges(server: &Server) {
    let stats = server.eval_queue().stats();
    let active_heartbeats = server.liveness().active_count();
    for (name, value) in [
        ("nomad.nomad.broker.total_ready", stats.broker.ready),
        ("nomad.nomad.broker.total_unacked", stats.broker.in_flight),
        ("nomad.nomad.broker.total_pending", stats.broker.pending),
        ("nomad.nomad.broker.total_waiting", stats.broker.delayed),
        ("nomad.nomad.broker.total_cancelable", stats.cancelable),
        ("nomad.nomad.blocked_evals.total_blocked", stats.blocked.total),
        ("nomad.nomad.blocked_evals.total_escaped", stats.blocked.escaped),
        ("nomad.nomad.plan.queue_depth", server.plan_queue().depth()),
        ("nomad.nomad.heartbeat.active", active_heartbeats),
    ] {
        metrics::gauge!(name).set(value as f64);
    }
    let ready = server.eval_queue().ready_by_kind();
    for kind in ["service", "batch", "system", "sysbatch"] {
        metrics::gauge!(format!("nomad.nomad.broker.{kind}.ready")).set(ready.get(kind).copied().unwrap_or(0) as f64);
    }
}
