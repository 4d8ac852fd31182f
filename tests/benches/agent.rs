//! Black-box benchmarks of the real agent binary: start-up, memory, latency, throughput. `cargo bench -p nomadd-tests`.
//!
//! Prints one JSON object per line: {name, unit, better, samples, value, goal, command, load}, where "better" is
//! "lower" or "higher" and "load" describes the workload. Each benchmark has its own agent; `cargo bench -p
//! nomadd-tests -- FILTER` runs those with FILTER in their name.

#![expect(clippy::expect_used, reason = "a benchmark panics if it cannot continue")]

mod agent {
    pub mod acl;
    pub mod child_jobs;
    pub mod cluster;
    pub mod containers;
    pub mod discovery;
    pub mod footprint;
    pub mod gossip;
    pub mod identity;
    pub mod many_tasks;
    pub mod report;
    pub mod rollout;
    pub mod startup;
    pub mod tasks;
    pub mod throughput;
    pub mod ui;
    pub mod watch;
}

use std::pin::Pin;

type BenchmarkFuture = Pin<Box<dyn Future<Output = ()>>>;
/// A benchmark's name, which is only a short key for FILTER, and its entry point.
type Benchmark = (&'static str, fn() -> BenchmarkFuture);

fn main() {
    let filters: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    let benchmarks: &[Benchmark] = &[
        ("start", || Box::pin(agent::startup::time_to_ready())),
        ("idle", || Box::pin(agent::footprint::idle_agent())),
        ("helpers", || Box::pin(agent::footprint::helper_memory())),
        ("latency", || Box::pin(agent::tasks::raw_exec_latency())),
        ("isolated", || Box::pin(agent::tasks::exec_latency())),
        ("batch", || Box::pin(agent::tasks::batch_duration())),
        ("many", || Box::pin(agent::many_tasks::start_rate_and_adoption_time())),
        ("restart", || Box::pin(agent::startup::restart_after_kill())),
        ("read", || Box::pin(agent::throughput::read_throughput())),
        ("register", || Box::pin(agent::throughput::registration_throughput())),
        ("watch", || Box::pin(agent::watch::distinct_job_watchers())),
        ("list", || Box::pin(agent::watch::list_watchers())),
        ("failover", || Box::pin(agent::cluster::failover())),
        ("followed", || Box::pin(agent::cluster::follower_write_throughput())),
        ("client", || Box::pin(agent::cluster::client_join_and_idle_cost())),
        ("render", || Box::pin(agent::discovery::template_render_latency())),
        ("templated", || Box::pin(agent::discovery::templated_task_latency())),
        ("dns", || Box::pin(agent::discovery::dns_throughput())),
        ("checks", || Box::pin(agent::discovery::idle_check_cost())),
        ("status", || Box::pin(agent::startup::cli_latency())),
        ("containers", || Box::pin(agent::containers::startup_latency_and_memory())),
        ("rollout", || Box::pin(agent::rollout::rolling_update())),
        ("dispatch", || Box::pin(agent::child_jobs::dispatch_throughput())),
        ("periodic", || Box::pin(agent::child_jobs::periodic_launch_delay())),
        ("collected", || Box::pin(agent::child_jobs::memory_after_gc())),
        ("vanished", || Box::pin(agent::gossip::failure_detection_time())),
        ("lossy", || Box::pin(agent::gossip::false_positives_under_loss())),
        ("traffic", || Box::pin(agent::gossip::idle_traffic())),
        ("identity", || Box::pin(agent::identity::vault_task_latency())),
        ("acl", || Box::pin(agent::acl::overhead())),
        ("revoked", || Box::pin(agent::acl::revocation())),
        ("ui_jobs", || Box::pin(agent::ui::job_list())),
        ("ui_log", || Box::pin(agent::ui::fast_log())),
    ];
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a Tokio runtime");
    for (name, run) in benchmarks {
        if filters.is_empty() || filters.iter().any(|arg| name.contains(arg.as_str())) {
            runtime.block_on(run());
        }
    }
}
