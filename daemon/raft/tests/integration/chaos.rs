//! Kills and partitions servers and fails their disks during writes. Every acknowledged write must reach every server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nomadd_raft::Raft;

use crate::cluster::Cluster;
use crate::support::{upsert_namespace_with_description, wait_until};

/// The minimum number of faults. More are injected until the writers have made enough progress.
const ROUNDS: u64 = 12;
const WRITERS: u64 = 4;

/// The value of a writer's key (a namespace's name): the highest number written to its description.
fn stored_number(raft: &Raft, key: &str) -> u64 {
    raft.state().namespace(key).and_then(|found| found.description.parse().ok()).unwrap_or(0)
}

/// Writes increasing numbers through the current leader until stopped, and stores the last acknowledged one in
/// `last_acked`.
async fn write(
    rafts: Arc<std::sync::Mutex<Vec<Raft>>>,
    key: String,
    last_acked: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    let mut number = 0;
    while !stop.load(Ordering::SeqCst) {
        number += 1;
        let leader = rafts.lock().unwrap().iter().find(|raft| raft.leadership().borrow().is_leader).cloned();
        let Some(raft) = leader else {
            tokio::time::sleep(Duration::from_millis(2)).await;
            continue;
        };
        // The future owns the handle, so that a killed server is released with it.
        let command = upsert_namespace_with_description(&key, &number.to_string());
        let proposal = async move { raft.propose(command).await };
        match tokio::time::timeout(Duration::from_secs(1), proposal).await {
            Ok(Ok(_)) => last_acked.store(number, Ordering::SeqCst),
            // The outcome is unknown. Only acknowledged writes are counted.
            Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_reach_every_server_despite_faults() {
    let mut cluster = Cluster::bootstrap(3, |config| {
        config.limits.segment_bytes = 16 << 10;
        config.limits.snapshot_threshold = 100;
        config.limits.snapshot_interval = Duration::from_millis(20);
        config.limits.trailing_logs = 20;
    })
    .await;
    let rafts = Arc::new(std::sync::Mutex::new(Vec::new()));
    let running = |cluster: &Cluster| cluster.nodes.iter().filter_map(|node| node.raft.clone()).collect::<Vec<_>>();
    *rafts.lock().unwrap() = running(&cluster);
    let stop = Arc::new(AtomicBool::new(false));
    let last_acked: Vec<Arc<AtomicU64>> = (0..WRITERS).map(|_| Arc::default()).collect();
    let all_wrote = || last_acked.iter().all(|acked| acked.load(Ordering::SeqCst) > 20);
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let last_acked = Arc::clone(&last_acked[writer as usize]);
            tokio::spawn(write(Arc::clone(&rafts), format!("writer-{writer}"), last_acked, Arc::clone(&stop)))
        })
        .collect();
    let mut random: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut next_random = |max: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % max
    };
    let mut rounds = 0;
    while rounds < ROUNDS || !all_wrote() {
        rounds += 1;
        let victim =
            if next_random(2) == 0 { cluster.leaders().first().copied().unwrap_or(0) } else { next_random(3) as usize };
        let fault_duration = Duration::from_millis(next_random(700));
        match next_random(4) {
            0 => {
                rafts.lock().unwrap().clear();
                cluster.kill(victim);
                *rafts.lock().unwrap() = running(&cluster);
                tokio::time::sleep(fault_duration).await;
                cluster.restart(victim).await;
                *rafts.lock().unwrap() = running(&cluster);
            }
            1 => {
                cluster.partition(&[victim]);
                tokio::time::sleep(fault_duration).await;
                cluster.links.heal();
            }
            2 => {
                // Drop only its outgoing packets.
                let (from, to) = (&cluster.nodes[victim].server, &cluster.nodes[(victim + 1) % 3].server);
                cluster.links.cut_one_way(&from.address, &to.address);
                tokio::time::sleep(fault_duration).await;
                cluster.links.heal();
            }
            _ => {
                let faults = Arc::clone(&cluster.nodes[victim].faults);
                faults.fail_sync.store(true, Ordering::SeqCst);
                tokio::time::sleep(fault_duration).await;
                faults.fail_sync.store(false, Ordering::SeqCst);
            }
        }
        tokio::time::sleep(Duration::from_millis(next_random(300))).await;
        if rounds % 3 == 0 {
            // Otherwise a slow machine would complete no write between two faults.
            let before: Vec<u64> = last_acked.iter().map(|acked| acked.load(Ordering::SeqCst)).collect();
            let made_progress =
                || last_acked.iter().zip(&before).all(|(acked, previous)| acked.load(Ordering::SeqCst) > *previous);
            wait_until("every writer makes progress", made_progress).await;
        }
    }
    cluster.create_namespace("the end").await;
    stop.store(true, Ordering::SeqCst);
    futures_util::future::join_all(writers).await.into_iter().for_each(Result::unwrap);
    let acknowledged: Vec<u64> = last_acked.iter().map(|acked| acked.load(Ordering::SeqCst)).collect();
    cluster.create_namespace("after the end").await;
    cluster.wait_applied_everywhere("after the end").await;
    for (writer, number) in acknowledged.iter().enumerate() {
        let key = format!("writer-{writer}");
        let found: Vec<u64> = cluster.nodes.iter().map(|node| stored_number(node.raft(), &key)).collect();
        assert!(found.iter().all(|server_value| server_value == &found[0]), "{key} differs: {found:?}");
        assert!(found[0] >= *number, "{key} is {found:?}, {number} was acknowledged");
    }
    assert!(cluster.nodes.iter().all(|node| node.raft().exclusion_reason().is_none()));
    wait_until("all servers have caught up", || {
        let leader = cluster.leaders().first().copied();
        leader.is_some_and(|leader| cluster.nodes[leader].raft().peer_health().iter().all(|peer| peer.lag < 10))
    })
    .await;
    eprintln!("{rounds} failures: the last acknowledged writes are {acknowledged:?}, none lost");
}

/// A benchmark of 1 KiB writes with three servers on one disk. Run it with `--release -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark that needs a release build"]
async fn bench_durable_writes_with_three_servers() {
    let cluster = Cluster::bootstrap(3, |_| {}).await;
    let leader = cluster.leader().await;
    let raft = cluster.nodes[leader].raft().clone();
    let term = raft.leadership().borrow().term;
    let text = "x".repeat(1024);
    for in_flight in [1_u64, 64, 1024] {
        let started = std::time::Instant::now();
        let writers = (0..in_flight).map(|writer| {
            let (raft, text) = (raft.clone(), text.clone());
            tokio::spawn(async move {
                let mut written = 0_u64;
                while started.elapsed() < Duration::from_secs(4) {
                    raft.propose(upsert_namespace_with_description(&format!("w{writer}"), &text)).await.unwrap();
                    written += 1;
                }
                written
            })
        });
        let written: u64 = futures_util::future::join_all(writers).await.into_iter().map(Result::unwrap).sum();
        eprintln!("{in_flight} in flight: {:.0} writes/s", written as f64 / started.elapsed().as_secs_f64());
    }
    assert_eq!(raft.leadership().borrow().term, term, "no election under load");
}
