//! The cluster load test, modelled on Nomad's Million Container Challenge (`c1m`), at a small scale. It asserts counts,
//! never durations.

use std::time::Duration;

use nomadd_tests::load::c1m::{Scale, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_allocations_run_and_survive_killing_every_server() {
    let scale = Scale { nodes: 100, jobs: 10, allocations_per_job: 100, timeout: Duration::from_secs(600) };
    let outcome = run(scale, |line| println!("{line}")).await;
    assert_eq!(outcome.allocations, 1000, "{outcome}");
    assert!(outcome.placed_seconds > 0.0 && outcome.placed_seconds <= outcome.running_seconds, "{outcome}");
    assert_eq!(outcome.running_before_kill, [1000, 1000, 1000], "before the servers were killed");
    assert_eq!(outcome.running_after_restart, [1000, 1000, 1000], "after the servers were killed");
    assert_eq!(outcome.running_after_restore, [1000, 1000, 1000], "after a snapshot was restored");
    let line = outcome.to_string();
    assert!(line.starts_with("c1m allocations=1000 seconds=") && line.ends_with(" recounted=1000"), "{line}");
}
