//! Reorders pipelined Raft AppendEntries requests that arrived out of order. A stream is one pipeline of them, numbered
//! in sequence.
//!
//! This is only an optimization: openraft would respond to an early append with a conflict, and the leader would
//! resend.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// How many streams are tracked. Each heartbeat is a stream of one append.
const MAX_STREAMS: usize = 128;
/// How long an early append waits for its predecessors.
const REORDER_TIMEOUT: Duration = Duration::from_millis(300);

type NextSequence = Arc<watch::Sender<u64>>;

/// The next expected sequence number of the most recent streams, by sending process and stream.
#[derive(Debug, Default)]
pub(crate) struct AppendOrder(Mutex<VecDeque<((u64, u64), NextSequence)>>);

/// A guard for one append. Dropping it lets the next one proceed.
#[derive(Debug)]
pub(crate) struct OrderGuard {
    next: NextSequence,
    sequence: u64,
}

impl Drop for OrderGuard {
    fn drop(&mut self) {
        self.next.send_modify(|next| *next = (*next).max(self.sequence + 1));
    }
}

impl AppendOrder {
    /// Waits until the preceding appends of the stream have been submitted.
    pub(crate) async fn wait_for_predecessors(&self, sender_instance: u64, stream: u64, sequence: u64) -> OrderGuard {
        let next = {
            let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match streams.iter().rev().find(|(key, _)| *key == (sender_instance, stream)) {
                Some((_, next)) => Arc::clone(next),
                None => {
                    let next = NextSequence::default();
                    if streams.len() == MAX_STREAMS {
                        streams.pop_front();
                    }
                    streams.push_back(((sender_instance, stream), Arc::clone(&next)));
                    next
                }
            }
        };
        let mut receiver = next.subscribe();
        // A lost append delays its successors only until the timeout.
        let _timed_out = tokio::time::timeout(REORDER_TIMEOUT, receiver.wait_for(|next| *next >= sequence)).await;
        OrderGuard { next, sequence }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn appends_are_reordered_and_a_lost_one_does_not_block_later_ones() {
        let order = AppendOrder::default();
        let submitted = Mutex::new(Vec::new());
        let submit = async |sequence| {
            let _guard = order.wait_for_predecessors(1, 7, sequence).await;
            submitted.lock().unwrap().push(sequence);
        };
        tokio::join!(submit(2), submit(1), submit(0), submit(4), async {
            let _other_stream = order.wait_for_predecessors(1, 8, 0).await;
            submitted.lock().unwrap().push(100);
        });
        let submitted = submitted.into_inner().unwrap();
        assert_eq!(submitted.iter().filter(|sequence| **sequence < 100).copied().collect::<Vec<_>>(), [0, 1, 2, 4]);
    }
}
