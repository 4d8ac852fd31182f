//! A linearizability checker for a register with check-and-set: Wing and Gong's search with Lowe's memoisation.
//!
//! A value is a number that identifies the write that produced it. A write with an unknown outcome may take effect at
//! any time after its call, or never.

use std::collections::{BTreeMap, HashSet};

/// The kind and result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Read this value; 0 if there was no write yet.
    Read { value: u64 },
    /// Replaced the value `expected`.
    Write { expected: u64, new_value: u64 },
    /// Was rejected because `expected` is no longer current.
    RejectedWrite { expected: u64 },
    /// Tried to replace `expected`, with an unknown outcome.
    Indeterminate { expected: u64, new_value: u64 },
}

/// An operation; `returned_at` is `u64::MAX` if its outcome is unknown.
#[derive(Clone, Debug)]
#[expect(dead_code, reason = "the client is only printed")]
pub struct Operation {
    pub client: String,
    pub called_at: u64,
    pub returned_at: u64,
    pub effect: Effect,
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
    pub fn record(&mut self, key: &str, client: &str, called_at: u64, effect: Effect) {
        let returned_at = if matches!(effect, Effect::Indeterminate { .. }) { u64::MAX } else { self.next_timestamp() };
        let operation = Operation { client: client.to_owned(), called_at, returned_at, effect };
        self.keys.entry(key.to_owned()).or_default().push(operation);
    }
    /// Describes each history that is not linearizable.
    pub fn violations(&self) -> Vec<String> {
        let violations = self.keys.iter().filter_map(|(key, operations)| match check_linearizable(operations) {
            Verdict::Linearizable => None,
            Verdict::NotLinearizable(unplaceable_operation) => Some(format!(
                "the history of {key} is not linearizable: no position fits {unplaceable_operation:?} ({} operations)",
                operations.len()
            )),
            Verdict::Unknown => Some(format!("the history of {key} is too complex to check")),
        });
        violations.collect()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    NotLinearizable(String),
    Unknown,
}

/// The maximum number of search steps.
const MAX_STEPS: usize = 3_000_000;

fn apply(effect: &Effect, current: u64) -> Option<u64> {
    match *effect {
        Effect::Read { value } => (value == current).then_some(current),
        Effect::Write { expected, new_value } | Effect::Indeterminate { expected, new_value } => {
            (expected == current).then_some(new_value)
        }
        Effect::RejectedWrite { expected } => (expected != current).then_some(current),
    }
}

/// Searches for a linearization.
pub fn check_linearizable(operations: &[Operation]) -> Verdict {
    let mut operations: Vec<&Operation> = operations.iter().collect();
    operations.sort_by_key(|operation| operation.called_at);
    let completed = operations.iter().filter(|operation| operation.returned_at != u64::MAX).count();
    let bitset_words = operations.len().div_ceil(64);
    let mut seen: HashSet<(Vec<u64>, u64)> = HashSet::new();
    let mut stack = vec![(vec![0_u64; bitset_words], 0_u64, 0_usize)];
    let (mut steps, mut max_depth, mut unplaceable_operation) = (0, 0, String::new());
    while let Some((linearized, value, count)) = stack.pop() {
        if count == completed {
            return Verdict::Linearizable;
        }
        steps += 1;
        if steps > MAX_STEPS {
            return Verdict::Unknown;
        }
        let is_linearized = |index: usize| linearized[index / 64] >> (index % 64) & 1 == 1;
        let remaining = || operations.iter().enumerate().filter(|(index, _)| !is_linearized(*index));
        let Some(first_return) = remaining().map(|(_, operation)| operation.returned_at).min() else { continue };
        if count >= max_depth {
            max_depth = count;
            let blocking = remaining().find(|(_, operation)| operation.returned_at == first_return);
            unplaceable_operation =
                format!("{:?} while the value was {value}", blocking.map(|(_, operation)| operation));
        }
        for (index, operation) in remaining() {
            if operation.called_at > first_return {
                break;
            }
            let Some(next) = apply(&operation.effect, value) else { continue };
            let mut linearized = linearized.clone();
            linearized[index / 64] |= 1 << (index % 64);
            if seen.insert((linearized.clone(), next)) {
                stack.push((linearized, next, count + usize::from(operation.returned_at != u64::MAX)));
            }
        }
    }
    Verdict::NotLinearizable(unplaceable_operation)
}

/// Verifies the checker on histories with known verdicts.
pub fn test_linearizability_checker() {
    let operation = |called_at, returned_at, effect| Operation { client: "c".into(), called_at, returned_at, effect };
    let write = |called_at, returned_at, expected, new_value| {
        operation(called_at, returned_at, Effect::Write { expected, new_value })
    };
    let read = |called_at, returned_at, value| operation(called_at, returned_at, Effect::Read { value });
    let assert_linearizable =
        |operations: &[Operation]| assert_eq!(check_linearizable(operations), Verdict::Linearizable);
    let assert_not_linearizable =
        |operations: &[Operation]| assert!(matches!(check_linearizable(operations), Verdict::NotLinearizable(_)));
    assert_linearizable(&[write(1, 2, 0, 5), read(3, 4, 5)]);
    assert_not_linearizable(&[write(1, 2, 0, 5), read(3, 4, 0)]);
    assert_linearizable(&[write(1, 4, 0, 5), read(2, 3, 0), read(5, 6, 5)]);
    assert_not_linearizable(&[write(1, 6, 0, 5), read(2, 3, 5), read(4, 5, 0)]);
    assert_not_linearizable(&[write(1, 2, 0, 5), write(3, 4, 0, 6)]);
    let indeterminate = || operation(1, u64::MAX, Effect::Indeterminate { expected: 0, new_value: 9 });
    assert_linearizable(&[indeterminate(), read(2, 3, 0), read(4, 5, 9)]);
    assert_not_linearizable(&[indeterminate(), read(2, 3, 9), read(4, 5, 0)]);
    assert_linearizable(&[indeterminate(), read(2, 3, 0)]);
    assert_not_linearizable(&[operation(1, 2, Effect::RejectedWrite { expected: 0 })]);
}
