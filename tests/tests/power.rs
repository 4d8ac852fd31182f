//! Power cuts: a server in a virtual machine is killed repeatedly with its kernel during writes, and every acknowledged
//! write must survive. A negative control without fdatasync shows that the test detects losses.
//!
//! Unlike `kill -9` of the agent, this loses the guest's page cache and the disk's cache
//! (`nomadd_tests::machine::Disk`). Background writeback is off in the guest, so only what the server or its file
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
use power::server::{Durability, Moment, Server};

use nomadd_tests::machine::{self, splitmix64};

/// The default number of power cuts.
const CUTS: u64 = 4;
/// The range of the number of acknowledged writes before a cut.
const WRITES: std::ops::Range<u64> = 10..200;
/// The maximum number of cuts before a server without fdatasync must have lost a write; usually one is enough.
const CUTS_WITHOUT: u64 = 3;

/// A number from the environment.
fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// Writes until the power is cut at a moment that the seed chooses.
async fn write_and_cut(server: &mut Server, ledger: &Ledger, seed: u64, cut: u64, moment: Moment) {
    let seed = splitmix64(seed ^ splitmix64(cut));
    let writes = WRITES.start + seed % (WRITES.end - WRITES.start);
    let workers = ledger.write(&server.api());
    ledger.acknowledged_more(writes, || server.console_tail()).await;
    ledger.expect_failures();
    let log_summary = server.opened();
    let cut_result = server.cut(moment, seed).await;
    for worker in workers {
        worker.await.unwrap();
    }
    println!(
        "cut {cut}: {} acknowledged in total, {} in flight, {} flushes; not flushed: {} sectors kept, {} lost; log \
         at boot: {}",
        ledger.acknowledged(),
        ledger.in_flight(),
        server.flushes(),
        cut_result.kept,
        cut_result.lost,
        log_summary,
    );
}

#[tokio::test]
async fn what_was_acknowledged_survives_power_cuts() {
    if !machine::available() {
        return;
    }
    let (cuts, seed) = (number("POWER_CUTS", CUTS), number("SEED", 1));
    let ledger = Ledger::default();
    let mut server = Server::new(Durability::Sync);
    server.boot().await.unwrap_or_else(|console| panic!("the server did not start: {console}"));
    for cut in 1..=cuts {
        let moment = if cut.is_multiple_of(2) { Moment::Flush } else { Moment::Any };
        write_and_cut(&mut server, &ledger, seed, cut, moment).await;
        let booted = server.boot().await;
        booted.unwrap_or_else(|console| panic!("the server did not start after cut {cut} (seed {seed}): {console}"));
        let lost = ledger.compare(&server.content().await);
        assert!(lost.is_empty(), "after cut {cut} (seed {seed}): {lost:#?}\n{}", server.console_tail());
    }
    println!("{cuts} power cuts: all {} acknowledged writes survived", ledger.acknowledged());
}

#[tokio::test]
async fn without_fdatasync_power_cuts_take_what_was_acknowledged() {
    if !machine::available() {
        return;
    }
    let seed = number("SEED", 1);
    let ledger = Ledger::default();
    let mut server = Server::new(Durability::NoSync);
    server.boot().await.unwrap_or_else(|console| panic!("the server did not start: {console}"));
    for cut in 1..=CUTS_WITHOUT {
        // Not at a flush, which may never come.
        write_and_cut(&mut server, &ledger, seed, cut, Moment::Any).await;
        // A server that does not start because its files are corrupt counts as having lost writes.
        let lost = match server.boot().await {
            Ok(()) => ledger.compare(&server.content().await),
            Err(console) => vec![console],
        };
        if let Some(first) = lost.first() {
            println!("without fdatasync cut {cut} lost {} of {}: {first}", lost.len(), ledger.acknowledged());
            return;
        }
    }
    panic!("{CUTS_WITHOUT} power cuts lost none of {} writes: this test cannot detect a loss", ledger.acknowledged());
}
