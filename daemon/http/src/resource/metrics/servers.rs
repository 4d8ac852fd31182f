//! Server health metrics, from autopilot on the leader.

use nomadd_server::operator::ServerHealth;

use super::gauges;
use crate::app::{Gauge, MetricLabels};
use crate::resource::operator::cluster_health;

/// The autopilot gauges.
pub(super) fn sample(servers: &[ServerHealth]) -> [Gauge; 2] {
    let (healthy, tolerance) = cluster_health(servers);
    gauges(
        &MetricLabels::default(),
        [
            ("nomad.nomad.autopilot.healthy", f64::from(u8::from(healthy))),
            ("nomad.nomad.autopilot.failure_tolerance", tolerance as f64),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_cluster_health_and_failure_tolerance() {
        let server = |healthy| ServerHealth {
            id: String::new(),
            server: Default::default(),
            status: "alive",
            leader: false,
            voter: true,
            healthy,
            last_contact: None,
            last_index: 0,
            stable_since: Default::default(),
        };
        let reported = |healthy: &[bool]| {
            let servers: Vec<_> = healthy.iter().map(|healthy| server(*healthy)).collect();
            sample(&servers).map(|gauge| gauge.value)
        };
        assert_eq!(reported(&[true]), [1.0, 0.0]);
        assert_eq!(reported(&[true, true, true]), [1.0, 1.0]);
        assert_eq!(reported(&[true, false, true]), [0.0, 0.0]);
    }
}
