//! Runs every fuzz target over its committed inputs and thousands of deterministic mutations. FUZZ_SEED and FUZZ_ROUNDS
//! select other or more mutations.
//!
//! Among the target names, an executor is the per-task monitor process, a command is an entry of the Raft log, and an
//! archive is a snapshot file.

#![expect(clippy::expect_used, reason = "a test that cannot read its input has failed")]

mod corpus {
    mod seeds;
}

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use nomadd_fuzz::TARGETS;

/// Mutations per target, unless FUZZ_ROUNDS is set.
const ROUNDS: u64 = 6000;
/// The dictionary for mutations of text.
const DICTIONARY: &[&str] = &[
    "{",
    "}",
    "[",
    "]",
    "(",
    ")",
    "\"",
    "${",
    "%{",
    "}}",
    "{{",
    "<<EOT\n",
    "<<-E\n",
    "EOT\n",
    "\n",
    "\\",
    "\u{0}",
    "\u{feff}",
    "é",
    "=",
    "==",
    "!=",
    " in ",
    " and ",
    " not ",
    "for ",
    "null",
    "-1",
    "1e999",
    "9223372036854775808",
    "0x",
    "...",
    "*",
    "/*",
    "//",
    "#",
    "?",
    ":",
    "job \"x\" {",
    "group \"g\" {",
    "variable \"v\" {",
    "locals {",
    "dynamic \"x\" {",
    "server {",
    "client {",
    "\"a\":",
    "matches \"(a*)*\"",
];

/// A small deterministic random number generator.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit.max(1) as u64) as usize
    }
}

fn mutate(inputs: &[Vec<u8>], random: &mut Random) -> Vec<u8> {
    let mut bytes = inputs[random.below(inputs.len())].clone();
    for _ in 0..=random.below(6) {
        let offset = random.below(bytes.len() + 1);
        let end = (offset + 1 + random.below(16)).min(bytes.len());
        match random.below(8) {
            0 if offset < bytes.len() => bytes[offset] ^= 1 << random.below(8),
            1 if offset < bytes.len() => bytes[offset] = [0, 1, 0x7f, 0x80, 0xff, b'0', b'"', b'\n'][random.below(8)],
            2 => drop(bytes.drain(offset..end)),
            3 => {
                let repeated = bytes[offset..end].repeat(1 + random.below(40));
                bytes.splice(offset..offset, repeated);
            }
            4 => {
                let other = &inputs[random.below(inputs.len())];
                let from = random.below(other.len() + 1);
                let to = (from + random.below(64)).min(other.len());
                bytes.splice(offset..end, other[from..to].iter().copied());
            }
            5 => bytes.truncate(offset),
            _ => drop(bytes.splice(offset..offset, DICTIONARY[random.below(DICTIONARY.len())].bytes())),
        }
    }
    bytes.truncate(1 << 16);
    bytes
}

fn run_target(name: &str, target: fn(&[u8]) -> bool, input: &[u8]) -> bool {
    catch_unwind(AssertUnwindSafe(|| target(input))).unwrap_or_else(|panic| {
        eprintln!("target {name} fails for {:?}", input.escape_ascii().to_string());
        std::panic::resume_unwind(panic);
    })
}

fn check_target(name: &str) {
    let (_, target) = TARGETS.iter().find(|(target_name, _)| *target_name == name).expect("the target is listed");
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
    let mut files: Vec<_> =
        std::fs::read_dir(&directory).expect("a corpus").map(|entry| entry.expect("a file").path()).collect();
    files.sort();
    assert!(files.len() >= 2, "too few inputs in {}", directory.display());
    let inputs: Vec<Vec<u8>> = files.iter().map(|path| std::fs::read(path).expect("a readable input")).collect();
    for input in &inputs {
        run_target(name, *target, input);
        for length in 0..input.len().min(400) {
            run_target(name, *target, &input[..length]);
        }
    }
    let env_number = |variable| std::env::var(variable).ok().and_then(|text| text.parse::<u64>().ok());
    let mut random = Random(0x9e37_79b9_7f4a_7c15 ^ env_number("FUZZ_SEED").unwrap_or(0));
    let rounds = env_number("FUZZ_ROUNDS").unwrap_or(ROUNDS);
    let mut parsed = 0;
    for _ in 0..rounds {
        let input = mutate(&inputs, &mut random);
        parsed += u64::from(run_target(name, *target, &input));
    }
    // Mutations that always fail the first check, or never break the input, would test nothing.
    assert!((rounds / 1000..rounds).contains(&parsed), "{parsed} of {rounds} mutated inputs parsed");
}

macro_rules! targets {
    ($($target:ident)*) => {
        $(#[test]
        fn $target() {
            check_target(stringify!($target));
        })*

        #[test]
        fn every_target_is_tested_and_has_a_fuzzer() {
            let tested = [$(stringify!($target)),*];
            for (name, _) in TARGETS {
                assert!(tested.contains(name), "{name} is not run");
                let fuzzer = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../fuzz/fuzz_targets/{name}.rs"));
                assert!(fuzzer.is_file(), "{} is missing", fuzzer.display());
            }
        }
    };
}

targets! {
    address agent_config archive command executor_record filter gossip_message gossip_packet job_file job_hcl1 job_json
    log_segment raft_message rpc_frame snapshot
}
