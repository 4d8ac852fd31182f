//! The functions of the sprig library, which consul-template offers as `sprig_NAME`. They keep sprig's order of
//! arguments.

mod certificates;
mod collections;
mod encoding;
mod logic;
mod numbers;
mod paths;
mod text;
mod versions;

use ring::rand::{SystemRandom, generate};
pub(super) use versions::call_method;

use super::Function;
use crate::error::{CallError, CallResult};

pub(super) const FUNCTION_TABLES: [&[Function]; 8] = [
    certificates::FUNCTIONS,
    collections::FUNCTIONS,
    encoding::FUNCTIONS,
    logic::FUNCTIONS,
    numbers::FUNCTIONS,
    paths::FUNCTIONS,
    text::FUNCTIONS,
    versions::FUNCTIONS,
];

fn random_bytes() -> CallResult<[u8; 16]> {
    generate(&SystemRandom::new())
        .map(|random| random.expose())
        .map_err(|_| CallError::new("the random number generator failed"))
}

/// A random number in `0..end`. `end` must not be 0.
fn random_below(end: u64) -> CallResult<u64> {
    Ok((u128::from_le_bytes(random_bytes()?) % u128::from(end)) as u64)
}
