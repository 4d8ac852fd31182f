//! Crash test: a child process writes and reports each acknowledgement, the parent kills it at a random moment, and
//! every acknowledged write must survive.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use nomadd_raft::disk::RealDisk;
use nomadd_raft::{Config, Durability, Raft};

use crate::support::{TempDirectory, config_at, open_raft, upsert_namespace_with_description};

const DIRECTORY_ENV: &str = "NOMADD_RAFT_KILLED_DIRECTORY";
const SYNC_ENV: &str = "NOMADD_RAFT_KILLED_SYNC";
/// The minimum number of kills. More follow until the child has written enough.
const ROUNDS: u32 = 220;
const WRITERS: u64 = 8;

/// Small segments and frequent snapshots, so that kills interrupt every kind of work. A kill loses no page cache, so
/// most rounds skip syncs for speed; every fourth uses them.
fn small_config(directory: &Path, durability: Durability) -> Config {
    let mut config = config_at(directory);
    config.disk = Arc::new(RealDisk { durability });
    config.limits.segment_bytes = 8 << 10;
    config.limits.snapshot_threshold = 60;
    config.limits.snapshot_interval = Duration::from_millis(4);
    config.limits.trailing_logs = 30;
    config
}

/// The value of a writer's key (a namespace's name): the highest number written to its description.
fn value(raft: &Raft, key: &str) -> Option<u64> {
    raft.state().namespace(key).and_then(|found| found.description.parse().ok())
}

#[test]
#[ignore = "the child process of the crash test; it does nothing when run directly"]
fn a_child_that_writes_until_it_is_killed() {
    let Some(directory) = std::env::var_os(DIRECTORY_ENV) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let durability = if std::env::var_os(SYNC_ENV).is_some() { Durability::Sync } else { Durability::NoSync };
        let (raft, _) = open_raft(small_config(Path::new(&directory), durability)).await.unwrap();
        let report = Arc::new(|line: String| std::io::stdout().lock().write_all(line.as_bytes()).unwrap());
        report("\nready\n".to_owned());
        let writers = (0..WRITERS).map(|writer| {
            let (raft, report) = (raft.clone(), Arc::clone(&report));
            tokio::spawn(async move {
                let key = format!("writer-{writer}");
                let mut number = value(&raft, &key).unwrap_or(0);
                loop {
                    number += 1;
                    let committed =
                        raft.propose(upsert_namespace_with_description(&key, &number.to_string())).await.unwrap();
                    report(format!("ack {key} {number} {}\n", committed.index));
                }
            })
        });
        futures_util::future::join_all(writers).await;
    });
}

fn spawn(directory: &Path, durability: Durability) -> Child {
    let mut child = Process::new(std::env::current_exe().unwrap());
    child.args([
        "--exact",
        "crash::a_child_that_writes_until_it_is_killed",
        "--ignored",
        "--nocapture",
        "--test-threads=1",
    ]);
    if durability == Durability::Sync {
        child.env(SYNC_ENV, "1");
    }
    child.env(DIRECTORY_ENV, directory).stdout(Stdio::piped()).spawn().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_survives_kill_9_at_any_instant() {
    let directory = TempDirectory::new();
    let mut acknowledged: BTreeMap<String, u64> = BTreeMap::new();
    let (mut last_index, mut total_acknowledged, mut torn_write_count, mut snapshot_start_count) = (0, 0_u64, 0, 0);
    // The delays are a fixed sequence, but what they interrupt differs between runs.
    let mut random: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut round = 0;
    while round < ROUNDS || total_acknowledged <= u64::from(ROUNDS) || snapshot_start_count == 0 {
        assert!(round < 10 * ROUNDS, "the child writes too little to prove anything");
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let delay = Duration::from_micros((random >> 33) % 12_000);
        let durability = if round % 4 == 0 { Durability::Sync } else { Durability::NoSync };
        let mut child = spawn(&directory.0, durability);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let (ready_tx, ready_rx) = mpsc::channel();
        let reader = std::thread::spawn(move || {
            let mut output = Vec::new();
            for line in lines.map_while(Result::ok) {
                if line == "ready" {
                    let _ignored = ready_tx.send(());
                } else if let Some(ack) = line.strip_prefix("ack ") {
                    output.push(ack.to_owned());
                }
            }
            output
        });
        // Every tenth child is killed during startup.
        if round % 10 != 9 {
            ready_rx.recv_timeout(Duration::from_secs(60)).unwrap();
        }
        std::thread::sleep(delay);
        child.kill().unwrap();
        child.wait().unwrap();
        for ack in reader.join().unwrap() {
            let fields: Vec<&str> = ack.split(' ').collect();
            // Ignore a line that the kill truncated.
            if let [key, number, index] = fields[..]
                && let (Ok(number), Ok(index)) = (number.parse::<u64>(), index.parse::<u64>())
            {
                acknowledged.insert(key.to_owned(), number);
                last_index = last_index.max(index);
                total_acknowledged += 1;
            }
        }
        let (raft, recovered) = open_raft(small_config(&directory.0, durability))
            .await
            .unwrap_or_else(|error| panic!("round {round}: {error}"));
        for (key, number) in &acknowledged {
            let found = value(&raft, key);
            assert!(found >= Some(*number), "round {round}: {key} is {found:?}, {number} was acknowledged");
        }
        assert!(recovered.index > last_index, "round {round}: {recovered:?} after index {last_index}");
        torn_write_count += u32::from(recovered.torn_bytes > 0);
        snapshot_start_count += u32::from(recovered.snapshot_index.is_some());
        raft.shutdown().await;
        round += 1;
    }
    eprintln!(
        "{round} kills: {total_acknowledged} writes acknowledged, none lost; {torn_write_count} torn writes cut, {snapshot_start_count} starts from a snapshot"
    );
}
