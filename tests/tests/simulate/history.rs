//! A linearizability checker for a register with check-and-set: Wing and Gong's search with Lowe's memoisation.
//!
//! A value is the index of the write that made it. A write with an unknown outcome may take effect at any time after
//! its call, or never.

use std::collections::{BTreeMap, HashSet};

/// The kind and result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Read this value; 0 if there was no write yet.
    Read { saw: u64 },
    /// Replaced the value `over`.
    Wrote { over: u64, mark: u64 },
    /// Was rejected because `over` is no longer current.
    Refused { over: u64 },
    /// Tried to replace `over`, with an unknown outcome.
    Indeterminate { over: u64, mark: u64 },
}

/// An operation; `returned` is `u64::MAX` if its outcome is unknown.
#[derive(Clone, Debug)]
#[expect(dead_code, reason = "the client is only printed")]
pub struct Operation {
    pub client: String,
    pub called: u64,
    pub returned: u64,
    pub what: Effect,
}

/// The operations of every key.
#[derive(Debug, Default)]
pub struct History {
    pub keys: BTreeMap<String, Vec<Operation>>,
    clock: u64,
}

impl History {
    /// The next logical timestamp.
    pub fn next_timestamp(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
    pub fn record(&mut self, key: &str, client: &str, called: u64, what: Effect) {
        let returned = if matches!(what, Effect::Indeterminate { .. }) { u64::MAX } else { self.next_timestamp() };
        let operation = Operation { client: client.to_owned(), called, returned, what };
        self.keys.entry(key.to_owned()).or_default().push(operation);
    }
    /// Describes each history that is not linearizable.
    pub fn violations(&self) -> Vec<String> {
        let violations = self.keys.iter().filter_map(|(key, operations)| match linearizable(operations) {
            Verdict::Yes => None,
            Verdict::No(stuck) => Some(format!(
                "the history of {key} is not linearizable: no position fits {stuck:?} ({} operations)",
                operations.len()
            )),
            Verdict::Unknown => Some(format!("the history of {key} is too complex to check")),
        });
        violations.collect()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Yes,
    No(String),
    Unknown,
}

/// The maximum number of search steps.
const STEPS: usize = 3_000_000;

fn apply(what: &Effect, current: u64) -> Option<u64> {
    match *what {
        Effect::Read { saw } => (saw == current).then_some(current),
        Effect::Wrote { over, mark } | Effect::Indeterminate { over, mark } => (over == current).then_some(mark),
        Effect::Refused { over } => (over != current).then_some(current),
    }
}

/// Searches for a linearization.
pub fn linearizable(operations: &[Operation]) -> Verdict {
    let mut operations: Vec<&Operation> = operations.iter().collect();
    operations.sort_by_key(|operation| operation.called);
    let completed = operations.iter().filter(|operation| operation.returned != u64::MAX).count();
    let words = operations.len().div_ceil(64);
    let mut seen: HashSet<(Vec<u64>, u64)> = HashSet::new();
    let mut stack = vec![(vec![0_u64; words], 0_u64, 0_usize)];
    let (mut steps, mut best, mut stuck) = (0, 0, String::new());
    while let Some((done, value, count)) = stack.pop() {
        if count == completed {
            return Verdict::Yes;
        }
        steps += 1;
        if steps > STEPS {
            return Verdict::Unknown;
        }
        let is_done = |index: usize| done[index / 64] >> (index % 64) & 1 == 1;
        let remaining = || operations.iter().enumerate().filter(|(index, _)| !is_done(*index));
        let Some(first_return) = remaining().map(|(_, operation)| operation.returned).min() else { continue };
        if count >= best {
            best = count;
            let blocking = remaining().find(|(_, operation)| operation.returned == first_return);
            stuck = format!("{:?} while the value was {value}", blocking.map(|(_, operation)| operation));
        }
        for (index, operation) in remaining() {
            if operation.called > first_return {
                break;
            }
            let Some(next) = apply(&operation.what, value) else { continue };
            let mut done = done.clone();
            done[index / 64] |= 1 << (index % 64);
            if seen.insert((done.clone(), next)) {
                stack.push((done, next, count + usize::from(operation.returned != u64::MAX)));
            }
        }
    }
    Verdict::No(stuck)
}

/// Verifies the checker on histories with known verdicts.
pub fn check_the_checker() {
    let operation = |called, returned, what| Operation { client: "c".into(), called, returned, what };
    let wrote = |called, returned, over, mark| operation(called, returned, Effect::Wrote { over, mark });
    let read = |called, returned, saw| operation(called, returned, Effect::Read { saw });
    let yes = |operations: &[Operation]| assert_eq!(linearizable(operations), Verdict::Yes);
    let no = |operations: &[Operation]| assert!(matches!(linearizable(operations), Verdict::No(_)));
    yes(&[wrote(1, 2, 0, 5), read(3, 4, 5)]);
    no(&[wrote(1, 2, 0, 5), read(3, 4, 0)]);
    yes(&[wrote(1, 4, 0, 5), read(2, 3, 0), read(5, 6, 5)]);
    no(&[wrote(1, 6, 0, 5), read(2, 3, 5), read(4, 5, 0)]);
    no(&[wrote(1, 2, 0, 5), wrote(3, 4, 0, 6)]);
    let indeterminate = || operation(1, u64::MAX, Effect::Indeterminate { over: 0, mark: 9 });
    yes(&[indeterminate(), read(2, 3, 0), read(4, 5, 9)]);
    no(&[indeterminate(), read(2, 3, 9), read(4, 5, 0)]);
    yes(&[indeterminate(), read(2, 3, 0)]);
    no(&[operation(1, 2, Effect::Refused { over: 0 })]);
}
