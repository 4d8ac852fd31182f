//! Reorders pipelined appends that arrived out of order.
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

type Next = Arc<watch::Sender<u64>>;

/// The next expected sequence number of the most recent streams, by sender and stream.
#[derive(Debug, Default)]
pub(crate) struct AppendOrder(Mutex<VecDeque<((u64, u64), Next)>>);

/// A guard for one append. Dropping it lets the next one proceed.
#[derive(Debug)]
pub(crate) struct Turn {
    next: Next,
    sequence: u64,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.next.send_modify(|next| *next = (*next).max(self.sequence + 1));
    }
}

impl AppendOrder {
    /// Waits until the preceding appends of the stream have been submitted.
    pub(crate) async fn turn(&self, sender: u64, stream: u64, sequence: u64) -> Turn {
        let next = {
            let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match streams.iter().rev().find(|(key, _)| *key == (sender, stream)) {
                Some((_, next)) => Arc::clone(next),
                None => {
                    let next = Next::default();
                    if streams.len() == MAX_STREAMS {
                        streams.pop_front();
                    }
                    streams.push_back(((sender, stream), Arc::clone(&next)));
                    next
                }
            }
        };
        let mut reached = next.subscribe();
        // A lost append delays its successors only until the timeout.
        let _lost = tokio::time::timeout(REORDER_TIMEOUT, reached.wait_for(|next| *next >= sequence)).await;
        Turn { next, sequence }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn appends_pass_in_their_order_and_a_lost_one_does_not_stop_the_others() {
        let order = AppendOrder::default();
        let passed = Mutex::new(Vec::new());
        let pass = async |sequence| {
            let _turn = order.turn(1, 7, sequence).await;
            passed.lock().unwrap().push(sequence);
        };
        tokio::join!(pass(2), pass(1), pass(0), pass(4), async {
            let _another = order.turn(1, 8, 0).await;
            passed.lock().unwrap().push(100);
        });
        let passed = passed.into_inner().unwrap();
        assert_eq!(passed.iter().filter(|sequence| **sequence < 100).copied().collect::<Vec<_>>(), [0, 1, 2, 4]);
    }
}
