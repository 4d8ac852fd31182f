//! Measures Raft on this disk: durable commands per second with 1, 16 and 1024 in flight, and the time to open the Raft
//! log.
//!
//! `cargo run --release -p nomadd-raft --example durable [DIRECTORY]`

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nomadd_model::Namespace;
use nomadd_raft::{Config, Durability, Raft, Server};
use nomadd_runtime::Runtime;
use nomadd_state::{Command, NamespaceUpsert};

fn config(directory: &Path, durability: Durability) -> Config {
    let server = Server { name: "bench.global".into(), address: "127.0.0.1:4647".into() };
    let mut config = Config::new(directory.to_owned(), server, durability, Runtime::with_blocking_threads(2));
    config.limits.min_free_bytes = 0;
    config
}

fn upsert_namespace(number: u64, size: usize) -> Command {
    let namespace =
        Namespace { name: format!("n{}", number % 1000), description: "x".repeat(size), ..Namespace::default() };
    Command::NamespaceUpsert(NamespaceUpsert { namespaces: vec![namespace] })
}

async fn measure(raft: &Raft, in_flight: u64, size: usize) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let duration = Duration::from_secs(2);
    let mut proposers = tokio::task::JoinSet::new();
    for proposer_index in 0..in_flight {
        let raft = raft.clone();
        proposers.spawn(async move {
            let mut latencies = Vec::new();
            let mut number = proposer_index;
            while started_at.elapsed() < duration {
                let start = Instant::now();
                raft.propose(upsert_namespace(number, size)).await?;
                latencies.push(start.elapsed());
                number += in_flight;
            }
            Ok::<_, nomadd_raft::ProposeError>(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(joined) = proposers.join_next().await {
        latencies.extend(joined??);
    }
    latencies.sort();
    let rate = latencies.len() as f64 / started_at.elapsed().as_secs_f64();
    let (p50, p99) = (latencies[latencies.len() / 2], latencies[latencies.len() * 99 / 100]);
    println!("{in_flight:>5} in flight, {size:>5} bytes: {rate:>9.0}/s  p50 {p50:>10.1?}  p99 {p99:>10.1?}");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let directory =
        std::env::args().nth(1).map_or_else(|| std::env::temp_dir().join("nomadd-raft-bench"), PathBuf::from);
    for durability in [Durability::Sync, Durability::NoSync] {
        let _ignored = std::fs::remove_dir_all(&directory);
        let start = Instant::now();
        let (raft, _) = Raft::open(config(&directory, durability)).await?;
        println!("{durability:?}: new directory opened in {:.1?}", start.elapsed());
        for number in 0..1000 {
            raft.propose(upsert_namespace(number, 1024)).await?;
        }
        let start = Instant::now();
        raft.shutdown().await;
        let shutdown_time = start.elapsed();
        let start = Instant::now();
        let (raft, recovered) = Raft::open(config(&directory, durability)).await?;
        println!(
            "shut down in {shutdown_time:.1?}, opened again in {:.1?}, {} entries applied",
            start.elapsed(),
            recovered.replayed
        );
        for (in_flight, size) in [(1, 256), (1, 1024), (16, 1024), (1024, 1024)] {
            measure(&raft, in_flight, size).await?;
        }
        raft.shutdown().await;
        let start = Instant::now();
        let (raft, recovered) = Raft::open(config(&directory, durability)).await?;
        println!(
            "opened again in {:.1?}, {} entries applied, snapshot {:?}",
            start.elapsed(),
            recovered.replayed,
            recovered.snapshot_index
        );
        raft.shutdown().await;
    }
    let _cleanup = std::fs::remove_dir_all(&directory);
    Ok(())
}
