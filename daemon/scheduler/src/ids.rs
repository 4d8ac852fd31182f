//! Seeded IDs and random choices: the same evaluation, state and seed give the same plan.
//!
//! The caller supplies the seed. The evaluation's ID is mixed in, so workers that happen to share a seed still generate
//! different IDs.

use nomadd_model::{AllocationId, EvaluationId};

/// A small generator (xoshiro256**).
#[derive(Debug, Clone)]
pub struct Random {
    state: [u64; 4],
    /// The number of allocation IDs generated so far.
    allocation_count: u32,
    /// The two-byte prefix that the IDs of a large evaluation share, and the starting value of the next two bytes.
    shared_prefix: [u16; 2],
}

/// The first allocations of an evaluation, up to this many, get fully random IDs.
const FULLY_RANDOM_IDS: u32 = 32;

impl Random {
    /// A generator for one run over one evaluation.
    pub fn new(seed: u64, evaluation: EvaluationId) -> Self {
        let bytes = evaluation.0;
        let half = |range: std::ops::Range<usize>| {
            bytes.get(range).unwrap_or_default().iter().fold(0u64, |sum, byte| (sum << 8) | u64::from(*byte))
        };
        let mut state = [seed, half(0..8), half(8..16), 0x9e37_79b9_7f4a_7c15];
        let mut mixed = 0;
        for word in &mut state {
            mixed = mix(mixed ^ *word);
            *word = mixed;
        }
        let mut random = Self { state, allocation_count: 0, shared_prefix: [0; 2] };
        for _ in 0..4 {
            random.next_u64();
        }
        random
    }

    /// The next 64 bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let state = &mut self.state;
        let result = state[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = state[1] << 17;
        state[2] ^= state[0];
        state[3] ^= state[1];
        state[1] ^= state[2];
        state[0] ^= state[3];
        state[2] ^= shifted;
        state[3] = state[3].rotate_left(45);
        result
    }

    /// A number below `limit` (0 when that is 0).
    pub fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(limit)) >> 64) as u64
    }

    /// The bytes of a new id.
    pub fn next_id_bytes(&mut self) -> [u8; 16] {
        let mut bytes = [0; 16];
        let (high, low) = bytes.split_at_mut(8);
        high.copy_from_slice(&self.next_u64().to_be_bytes());
        low.copy_from_slice(&self.next_u64().to_be_bytes());
        bytes
    }

    /// Generates an allocation ID. The IDs of a large evaluation share a prefix, so that inserting them touches few
    /// nodes of the state's ordered maps on every server. Their eight-digit short forms are unique within the
    /// evaluation, and collide with others no more often than random IDs do.
    pub fn allocation_id(&mut self) -> AllocationId {
        let mut id = self.next_id_bytes();
        let number = self.allocation_count;
        self.allocation_count = number.wrapping_add(1);
        if let Some(number) = number.checked_sub(FULLY_RANDOM_IDS) {
            if number.is_multiple_of(1 << 16) {
                self.shared_prefix = [self.next_u64() as u16, self.next_u64() as u16];
            }
            let [first, second] = self.shared_prefix;
            // An odd step visits every value once, and does not look sequential.
            let second = second.wrapping_add((number as u16).wrapping_mul(0x9e37));
            id[..2].copy_from_slice(&first.to_be_bytes());
            id[2..4].copy_from_slice(&second.to_be_bytes());
        }
        AllocationId(id)
    }
}

/// The splitmix64 finaliser, which scrambles the bits of a number.
#[inline]
pub const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_of_one_evaluation_share_a_prefix_but_have_distinct_short_forms() {
        let mut random = Random::new(1, EvaluationId([1; 16]));
        let ids: Vec<AllocationId> = (0..FULLY_RANDOM_IDS + 60_000).map(|_| random.allocation_id()).collect();
        let (fully_random, prefixed) = ids.split_at(FULLY_RANDOM_IDS as usize);
        let prefixes = |ids: &[AllocationId], bytes: usize| -> BTreeSet<Vec<u8>> {
            ids.iter().map(|id| id.0[..bytes].to_vec()).collect()
        };
        assert_eq!((prefixes(fully_random, 2).len(), prefixes(prefixed, 2).len()), (fully_random.len(), 1));
        assert_eq!(prefixes(&ids, 4).len(), ids.len());
        let mut other = Random::new(2, EvaluationId([1; 16]));
        assert!((0..100).all(|_| !ids.contains(&other.allocation_id())));
    }
}
