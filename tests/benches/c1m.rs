//! `make bench-c1m`: the c1m load test, which places a million allocations on three local servers that write their
//! state to disk, with simulated nodes. NODES, JOBS, COUNT and LIMIT (seconds per phase) in the environment change its
//! size. The last line of output is machine-readable.

#![expect(clippy::expect_used, reason = "a benchmark panics if it cannot continue")]

use std::time::Duration;

use nomadd_tests::load::c1m::{Scale, run};

fn main() {
    let full_scale = Scale { nodes: 5000, jobs: 1000, allocations_per_job: 1000, timeout: Duration::from_secs(300) };
    let scale = full_scale.with_env_overrides();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a Tokio runtime");
    println!(
        "c1m: {} nodes, {} jobs of {} allocations, three durable servers",
        scale.nodes, scale.jobs, scale.allocations_per_job
    );
    if scale.allocations() < full_scale.allocations() {
        println!("c1m: smaller than the full scale of {} allocations", full_scale.allocations());
    }
    let load_average = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("c1m: load of this machine at the start (1, 5, 15 minutes): {}", load_average.trim());
    let outcome = runtime.block_on(run(scale, |line| println!("{line}")));
    println!("{outcome}");
    let complete = outcome.allocations == scale.allocations();
    // The load must not cause an election.
    if !complete
        || outcome.running_after_restart.iter().any(|count| *count != outcome.allocations)
        || outcome.elections > 0
    {
        std::process::exit(1);
    }
}
