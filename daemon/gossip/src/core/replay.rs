//! Replay protection: a sliding window of sequence numbers per address.
//!
//! A packet carries a sequence number and its sender's generation, which increases with every restart. Packets
//! addressed to an earlier generation of this agent are dropped before this check, so a packet recorded before a
//! restart is useless after it.

use std::collections::HashMap;
use std::net::SocketAddr;

use crate::identity::MemberIdentity;

/// How far out of order a packet may arrive.
const WINDOW_SIZE: u64 = 128;

#[derive(Debug)]
struct Window {
    generation: u64,
    highest_sequence: u64,
    seen_bitmap: u128,
}

/// Why a packet is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// It was seen before, or is older than the window.
    Replayed,
    /// Its sender has since started a new generation.
    Stale,
}

/// Windows of all senders.
#[derive(Debug)]
pub struct ReplayFilter {
    windows: HashMap<SocketAddr, Window>,
    max_senders: usize,
}

impl ReplayFilter {
    /// For at most `max_senders` senders.
    pub fn new(max_senders: usize) -> Self {
        Self { windows: HashMap::new(), max_senders }
    }

    /// Records a packet, or rejects it as a replay.
    pub fn check(&mut self, sender: &MemberIdentity, sequence: u64) -> Result<(), ReplayError> {
        if self.windows.len() >= self.max_senders && !self.windows.contains_key(&sender.address) {
            // Only a flood of forged senders gets here, which is possible only without encryption.
            self.windows.clear();
        }
        let fresh = Window { generation: sender.generation, highest_sequence: sequence, seen_bitmap: 1 };
        let Some(window) = self.windows.get_mut(&sender.address) else {
            self.windows.insert(sender.address, fresh);
            return Ok(());
        };
        if sender.generation > window.generation {
            *window = fresh;
            return Ok(());
        }
        if sender.generation < window.generation {
            return Err(ReplayError::Stale);
        }
        if sequence > window.highest_sequence {
            let shift = sequence - window.highest_sequence;
            window.seen_bitmap = if shift >= WINDOW_SIZE { 1 } else { (window.seen_bitmap << shift) | 1 };
            window.highest_sequence = sequence;
            return Ok(());
        }
        let behind = window.highest_sequence - sequence;
        if behind >= WINDOW_SIZE || window.seen_bitmap & (1 << behind) != 0 {
            return Err(ReplayError::Replayed);
        }
        window.seen_bitmap |= 1 << behind;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(generation: u64) -> MemberIdentity {
        MemberIdentity { name: "a".into(), address: "127.0.0.1:1".parse().unwrap(), generation }
    }

    #[test]
    fn reordered_packet_is_accepted_once() {
        let mut replay = ReplayFilter::new(10);
        for sequence in [5, 6, 9, 7, 8, 200, 73] {
            assert_eq!(replay.check(&sender(1), sequence), Ok(()), "{sequence}");
            assert_eq!(replay.check(&sender(1), sequence), Err(ReplayError::Replayed), "{sequence}");
        }
        assert_eq!(replay.check(&sender(1), 72), Err(ReplayError::Replayed), "too far behind to know");
        assert_eq!(replay.check(&sender(2), 1), Ok(()), "a new generation starts a new window");
        assert_eq!(replay.check(&sender(1), 300), Err(ReplayError::Stale));
    }

    #[test]
    fn forged_senders_use_bounded_memory() {
        let mut replay = ReplayFilter::new(10);
        for port in 1..1000 {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let _ = replay.check(&MemberIdentity { address, ..sender(1) }, 1);
        }
        assert!(replay.windows.len() <= 10);
    }
}
