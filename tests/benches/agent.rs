//! Black-box benchmarks of the real agent binary: start-up, memory, latency, throughput. `cargo bench -p nomadd-tests`.
//!
//! Prints one JSON object per line: {name, unit, better, samples, value, goal, command, load}. Each benchmark has its
//! own agent; `cargo bench -p nomadd-tests -- FILTER` runs those with FILTER in their name.

#![expect(clippy::expect_used, reason = "a benchmark panics if it cannot continue")]

mod agent {
    pub mod acl;
    pub mod children;
    pub mod cluster;
    pub mod containers;
    pub mod discovery;
    pub mod gossip;
    pub mod identity;
    pub mod load;
    pub mod many;
    pub mod rollout;
    pub mod rows;
    pub mod size;
    pub mod start;
    pub mod tasks;
    pub mod ui;
    pub mod watch;
}

use std::pin::Pin;

type Measured = Pin<Box<dyn Future<Output = ()>>>;
/// A benchmark's name and entry point.
type Measurement = (&'static str, fn() -> Measured);

fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let all: &[Measurement] = &[
        ("start", || Box::pin(agent::start::ready())),
        ("idle", || Box::pin(agent::size::idle())),
        ("helpers", || Box::pin(agent::size::helpers())),
        ("latency", || Box::pin(agent::tasks::latency())),
        ("isolated", || Box::pin(agent::tasks::isolated())),
        ("batch", || Box::pin(agent::tasks::batch())),
        ("many", || Box::pin(agent::many::started_and_adopted())),
        ("restart", || Box::pin(agent::start::after_kill())),
        ("read", || Box::pin(agent::load::reads())),
        ("register", || Box::pin(agent::load::registrations())),
        ("watch", || Box::pin(agent::watch::distinct())),
        ("list", || Box::pin(agent::watch::one_list())),
        ("failover", || Box::pin(agent::cluster::failover())),
        ("followed", || Box::pin(agent::cluster::followed())),
        ("client", || Box::pin(agent::cluster::client())),
        ("render", || Box::pin(agent::discovery::renders())),
        ("templated", || Box::pin(agent::discovery::starts())),
        ("dns", || Box::pin(agent::discovery::dns())),
        ("checks", || Box::pin(agent::discovery::checks())),
        ("status", || Box::pin(agent::start::command())),
        ("containers", || Box::pin(agent::containers::start_and_memory())),
        ("rollout", || Box::pin(agent::rollout::rolling_update())),
        ("dispatch", || Box::pin(agent::children::dispatches())),
        ("periodic", || Box::pin(agent::children::launches())),
        ("collected", || Box::pin(agent::children::collected())),
        ("vanished", || Box::pin(agent::gossip::vanished())),
        ("lossy", || Box::pin(agent::gossip::lossy())),
        ("traffic", || Box::pin(agent::gossip::traffic())),
        ("identity", || Box::pin(agent::identity::starts())),
        ("acl", || Box::pin(agent::acl::overhead())),
        ("revoked", || Box::pin(agent::acl::revocation())),
        ("ui_jobs", || Box::pin(agent::ui::job_list())),
        ("ui_log", || Box::pin(agent::ui::fast_log())),
    ];
    let reactor = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("threads");
    for (name, measure) in all {
        if wanted.is_empty() || wanted.iter().any(|word| name.contains(word.as_str())) {
            reactor.block_on(measure());
        }
    }
}
