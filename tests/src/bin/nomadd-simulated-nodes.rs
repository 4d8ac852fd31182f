//! Many simulated nodes in one process, for load tests: `nomadd-simulated-nodes COUNT SERVER:RPC…`. They speak the
//! client's RPC protocol but run no tasks. Prints its counts of nodes and allocations as a line of JSON five times a
//! second, until it is killed.

use std::time::Duration;

use anyhow::Context as _;
use nomadd_runtime::Runtime;
use nomadd_tests::simulation::{Settings, start};
use tikv_jemallocator::Jemalloc;

/// The same allocator as the agent's, since CPU that the nodes use is taken from the servers under measurement.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// How many connections all nodes share for each server.
const CONNECTIONS: usize = 16;

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let nodes = arguments
        .next()
        .context("the first argument, the number of nodes, is missing")?
        .parse()
        .context("the first argument must be a number")?;
    let servers: Vec<String> = arguments.collect();
    anyhow::ensure!(!servers.is_empty(), "pass the servers' RPC addresses as HOST:PORT");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let settings = Settings { servers, nodes, connections: CONNECTIONS, first_node_number: 0, tls: None };
        let counts = start(&settings, &Runtime::with_blocking_threads(1))?;
        println!("{nodes} simulated nodes over {CONNECTIONS} connections per server; they do not gossip");
        loop {
            println!("{}", counts.to_json_line());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    })
}
