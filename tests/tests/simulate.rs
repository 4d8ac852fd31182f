//! Deterministic cluster simulation: real Raft nodes, servers and schedulers on a simulated disk and network, with
//! simulated nodes, users and faults. A seed determines the whole run and its trace (event log); replay a failing seed
//! with `SEED=n`. A mutant is a deliberate defect that some seed must detect.
//!
//! Time is tokio's paused clock on one thread with a seeded scheduler; the `turmoil` crate is not used. The simulation
//! implements the traits `Disk`, `Connection` and `Dial`, so no socket is needed, mutants can alter decoded messages,
//! and seeds run fast. The layers below those traits (HTTP/2, TLS, sockets) have their own tests.
//!
//! `make simulate SEEDS=N [SEED=k] [MUTANT=name]`; without arguments (`make test-all`): 100 seeds, two of them twice,
//! every mutant.

#![expect(clippy::unwrap_used, reason = "a simulation that cannot go on has failed")]

mod simulate {
    pub mod autopilot;
    pub mod child_jobs;
    pub mod disk;
    pub mod history;
    pub mod host;
    pub mod invariants;
    pub mod mutant;
    pub mod mutual_exclusion;
    pub mod nemesis;
    pub mod net;
    pub mod node;
    pub mod random;
    pub mod rollout;
    pub mod run;
    pub mod tamper;
    pub mod workload;
}

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use simulate::history::test_linearizability_checker;
use simulate::mutant::Mutant;
use simulate::run::{Outcome, catch_panics, simulate as run};

const HELP: &str = "\
usage: make simulate SEEDS=N [SEED=first] [MUTANT=name]

Without MUTANT: runs N seeds from SEED on (1 if it is not given); exits 0 when all of them pass. With SEED and without
SEEDS it replays that seed and prints what happened.
With MUTANT: plants that defect and exits 0 as soon as a seed finds it, and 1 if none of the N seeds does.
make simulate-mutants prints the names.";

/// How many seeds may be needed to find a mutant.
const MAX_SEEDS_PER_MUTANT: u64 = 200;

fn thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs seeds on all cores until one fails, and returns the lowest failing seed.
fn run_seeds(first: u64, count: u64, mutant: Option<Mutant>) -> (Option<(u64, Outcome)>, BTreeMap<&'static str, u64>) {
    let next = Arc::new(AtomicU64::new(first));
    let failure: Arc<Mutex<Option<(u64, Outcome)>>> = Arc::default();
    let totals: Arc<Mutex<BTreeMap<&'static str, u64>>> = Arc::default();
    std::thread::scope(|scope| {
        for _ in 0..thread_count() {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= first + count || failure.lock().unwrap().is_some() {
                        return;
                    }
                    let outcome = run(seed, mutant);
                    for (counter, occurrences) in &outcome.counters {
                        *totals.lock().unwrap().entry(counter).or_default() += occurrences;
                    }
                    if !outcome.violations.is_empty() {
                        let mut failure = failure.lock().unwrap();
                        if failure.as_ref().is_none_or(|(lowest, _)| seed < *lowest) {
                            *failure = Some((seed, outcome));
                        }
                        return;
                    }
                }
            });
        }
    });
    let failure = failure.lock().unwrap().take();
    let totals = totals.lock().unwrap().clone();
    (failure, totals)
}

fn report_outcome(seed: u64, outcome: &Outcome, mutant: Option<Mutant>, max_lines: usize) {
    let skipped = outcome.trace_lines.len().saturating_sub(max_lines);
    if skipped > 0 {
        println!("… {skipped} lines before; replay the seed for all of them");
    }
    outcome.trace_lines.iter().skip(skipped).for_each(|line| println!("{line}"));
    let mutant = mutant.map(|mutant| format!(" MUTANT={}", mutant.name())).unwrap_or_default();
    let result = if outcome.violations.is_empty() { "passed" } else { "failed" };
    println!(
        "seed {seed} {result} (trace {:016x}); replay it with: make simulate SEED={seed}{mutant}",
        outcome.trace_hash
    );
}

fn check_seeds(first: u64, count: u64) -> bool {
    let started_at = Instant::now();
    let (failure, totals) = run_seeds(first, count, None);
    if let Some((seed, outcome)) = failure {
        report_outcome(seed, &outcome, None, 60);
        return false;
    }
    let seconds = started_at.elapsed().as_secs_f64();
    println!("{count} seeds from {first} on passed: {seconds:.1} s, {:.1} seeds/s; {totals:?}", count as f64 / seconds);
    true
}

fn finds_mutant(mutant: Mutant, first: u64, count: u64) -> bool {
    let started_at = Instant::now();
    let (failure, _) = run_seeds(first, count, Some(mutant));
    match failure {
        Some((seed, outcome)) => {
            let violation = outcome.violations.first().cloned().unwrap_or_default();
            println!(
                "{:<26} found by seed {seed} ({:.1} s): {violation}",
                mutant.name(),
                started_at.elapsed().as_secs_f64()
            );
            // A panic in the simulation itself does not count as detecting the mutant.
            !violation.starts_with("a panic: panicked at tests/")
        }
        None => {
            println!("{:<26} NOT found within {count} seeds: {}", mutant.name(), mutant.description());
            false
        }
    }
}

fn is_deterministic(seed: u64) -> bool {
    let (first, second) = (run(seed, None), run(seed, None));
    if first.trace_hash == second.trace_hash {
        println!(
            "seed {seed} gives the same trace twice ({:016x}, {} lines)",
            first.trace_hash,
            first.trace_lines.len()
        );
        return true;
    }
    let divergence = first.trace_lines.iter().zip(&second.trace_lines).find(|(a, b)| a != b);
    println!("seed {seed} gives two traces; they diverge at {divergence:?} (MESSAGES=1 shows every message)");
    false
}

fn main() -> ExitCode {
    catch_panics();
    test_linearizability_checker();
    let (mut count, mut first, mut mutant) = (None, None, None);
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next().and_then(|value| value.parse::<u64>().ok());
        match argument.as_str() {
            "--seeds" => count = number(),
            "--seed" => first = number(),
            "--mutant" => {
                let name = arguments.next().unwrap_or_default();
                let Some(found) = Mutant::from_name(&name) else {
                    eprintln!("there is no mutant {name:?}; make simulate-mutants prints the names");
                    return ExitCode::from(2);
                };
                mutant = Some(found);
            }
            "--mutants" => {
                Mutant::ALL.iter().for_each(|mutant| println!("{:<26} {}", mutant.name(), mutant.description()));
                return ExitCode::SUCCESS;
            }
            "--help" | "-h" => {
                println!("{HELP}");
                return ExitCode::SUCCESS;
            }
            // Flags that the test runner passes to every test.
            _ => {}
        }
    }
    let passed = match (count, first, mutant) {
        (None, None, None) => {
            let seeds_passed = check_seeds(1, 100) && is_deterministic(7) && is_deterministic(8);
            seeds_passed
                && Mutant::ALL.iter().filter(|mutant| !finds_mutant(**mutant, 1, MAX_SEEDS_PER_MUTANT)).count() == 0
        }
        (None, Some(seed), None) => {
            let outcome = run(seed, None);
            outcome.trace_lines.iter().for_each(|line| println!("{line}"));
            if outcome.violations.is_empty() {
                println!("seed {seed} passed (trace {:016x}); {:?}", outcome.trace_hash, outcome.counters);
            } else {
                report_outcome(seed, &outcome, None, 1);
            }
            outcome.violations.is_empty()
        }
        (None, Some(seed), Some(mutant)) => {
            let outcome = run(seed, Some(mutant));
            report_outcome(seed, &outcome, Some(mutant), usize::MAX);
            !outcome.violations.is_empty()
        }
        (count, first, Some(mutant)) => finds_mutant(mutant, first.unwrap_or(1), count.unwrap_or(MAX_SEEDS_PER_MUTANT)),
        (count, first, None) => check_seeds(first.unwrap_or(1), count.unwrap_or(100)),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
