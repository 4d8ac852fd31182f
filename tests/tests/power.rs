//! Power cuts: a server in a virtual machine is killed repeatedly with its kernel during writes, and every acknowledged
//! write must survive. A negative control without fdatasync shows that the test detects losses.
//!
//! Unlike `kill -9` of the agent, this loses the guest's page cache and the disk's cache
//! (`nomadd_tests::vm::Disk`). Background writeback is off in the guest, so only what the server or its file
//! system synced is on the disk.
//!
//! `make power-cut` cuts 20 times; `POWER_CUTS` and `SEED` in the environment set the number and the timing.

#![cfg(target_arch = "x86_64")]
#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

mod power {
    pub mod ledger;
    pub mod server;
}

use power::ledger::Ledger;
use power::server::{CutTiming, Durability, Server};

use nomadd_tests::vm::{self, splitmix64};

/// The default number of power cuts.
const DEFAULT_CUTS: u64 = 4;
/// The range of the number of acknowledged writes before a cut.
const WRITES_PER_CUT: std::ops::Range<u64> = 10..200;
/// The maximum number of cuts before a server without fdatasync must have lost a write; usually one is enough.
const MAX_CUTS_WITHOUT_SYNC: u64 = 3;

/// A number from the environment.
fn env_number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// Writes until the power is cut at a moment that the seed chooses. `ledger` records which writes were acknowledged.
async fn write_and_cut(server: &mut Server, ledger: &Ledger, seed: u64, cut_number: u64, timing: CutTiming) {
    let seed = splitmix64(seed ^ splitmix64(cut_number));
    let writes = WRITES_PER_CUT.start + seed % (WRITES_PER_CUT.end - WRITES_PER_CUT.start);
    let writers = ledger.spawn_writers(&server.api());
    ledger.wait_for_acks(writes, || server.console_tail()).await;
    ledger.expect_failures();
    let raft_log_summary = server.raft_log_summary();
    let cut_result = server.cut_power(timing, seed).await;
    for writer in writers {
        writer.await.unwrap();
    }
    println!(
        "cut {cut_number}: {} acknowledged in total, {} in flight, {} flushes; not flushed: {} sectors kept, {} lost; log \
         at boot: {}",
        ledger.acknowledged_count(),
        ledger.in_flight_count(),
        server.flushes(),
        cut_result.survived,
        cut_result.lost,
        raft_log_summary,
    );
}

#[tokio::test]
async fn acknowledged_writes_survive_power_cuts() {
    if !vm::can_run_vms() {
        return;
    }
    let (cuts, seed) = (env_number("POWER_CUTS", DEFAULT_CUTS), env_number("SEED", 1));
    let ledger = Ledger::default();
    let mut server = Server::new(Durability::Sync);
    server.boot().await.unwrap_or_else(|console| panic!("the server did not start: {console}"));
    for cut in 1..=cuts {
        let timing = if cut.is_multiple_of(2) { CutTiming::AtFlush } else { CutTiming::Immediate };
        write_and_cut(&mut server, &ledger, seed, cut, timing).await;
        let booted = server.boot().await;
        booted.unwrap_or_else(|console| panic!("the server did not start after cut {cut} (seed {seed}): {console}"));
        let lost = ledger.verify(&server.stored_objects().await);
        assert!(lost.is_empty(), "after cut {cut} (seed {seed}): {lost:#?}\n{}", server.console_tail());
    }
    println!("{cuts} power cuts: all {} acknowledged writes survived", ledger.acknowledged_count());
}

#[tokio::test]
async fn power_cuts_lose_acknowledged_writes_without_fdatasync() {
    if !vm::can_run_vms() {
        return;
    }
    let seed = env_number("SEED", 1);
    let ledger = Ledger::default();
    let mut server = Server::new(Durability::NoSync);
    server.boot().await.unwrap_or_else(|console| panic!("the server did not start: {console}"));
    for cut in 1..=MAX_CUTS_WITHOUT_SYNC {
        // Not at a flush, which may never come.
        write_and_cut(&mut server, &ledger, seed, cut, CutTiming::Immediate).await;
        // A server that does not start because its files are corrupt counts as having lost writes.
        let lost = match server.boot().await {
            Ok(()) => ledger.verify(&server.stored_objects().await),
            Err(console) => vec![console],
        };
        if let Some(first) = lost.first() {
            println!("without fdatasync cut {cut} lost {} of {}: {first}", lost.len(), ledger.acknowledged_count());
            return;
        }
    }
    panic!(
        "{MAX_CUTS_WITHOUT_SYNC} power cuts lost none of {} writes: this test cannot detect a loss",
        ledger.acknowledged_count()
    );
}
