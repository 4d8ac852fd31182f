//! Multiplexes many concurrent small calls over one stream.
//!
//! Otherwise each call is an HTTP/2 stream with its own headers and trailers, which costs several times as much as a 1
//! KiB write. A message batches whatever requests or responses ("parts") are ready when it is sent, so no call is
//! delayed, and responses arrive in any order. The `channel` module opens the stream and the `serve` module handles it.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, stream};
use tokio::sync::{mpsc, oneshot};

use super::dial::ConnectionFailure;

/// Calls are multiplexed only once this many are in flight on a connection.
pub(crate) const MIN_IN_FLIGHT: usize = 8;
/// The largest request that is multiplexed.
pub(crate) const MAX_REQUEST_BYTES: usize = 8 << 10;
/// A batch is sent once it reaches this size.
const FLUSH_SIZE: usize = 48 << 10;
/// The largest batch of requests. It is small enough that the limit on calls also bounds a listener's memory.
pub(crate) const MAX_BATCH_BYTES: usize = 64 << 10;
/// How many parts may wait for HTTP/2's window.
const MAX_QUEUED: usize = 1024;

/// A request or a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// Matches a response to its request.
    pub(crate) call_id: u32,
    /// The method of a request, or the error code of a response; empty on success.
    pub(crate) method_or_error: Bytes,
    pub(crate) body: Bytes,
}

impl Part {
    fn write(&self, message: &mut Vec<u8>) {
        let tag = self.method_or_error.get(..usize::from(u8::MAX)).unwrap_or(&self.method_or_error);
        message.put_u32(self.call_id);
        message.put_u8(u8::try_from(tag.len()).unwrap_or(u8::MAX));
        message.put_slice(tag);
        message.put_u32(u32::try_from(self.body.len()).unwrap_or(u32::MAX));
        message.put_slice(&self.body);
    }

    /// Splits the first part off a message. Returns `None` if it is incomplete.
    fn read(message: &mut Bytes) -> Option<Self> {
        let call_id = message.try_get_u32().ok()?;
        let length = message.try_get_u8().ok()?;
        let method_or_error = split(message, length.into())?;
        let length = message.try_get_u32().ok()?;
        let body = split(message, usize::try_from(length).ok()?)?;
        Some(Self { call_id, method_or_error, body })
    }
}

fn split(message: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= message.len()).then(|| message.split_to(length))
}

/// Iterates over the parts of a message, yielding `None` for a malformed one.
pub(crate) fn parts(mut message: Bytes) -> impl Iterator<Item = Option<Part>> {
    std::iter::from_fn(move || {
        (!message.is_empty()).then(|| {
            let part = Part::read(&mut message);
            if part.is_none() {
                message.clear();
            }
            part
        })
    })
}

/// Returns a sender for parts and the stream of batches that carries them.
pub(crate) fn outgoing() -> (mpsc::Sender<Part>, impl Stream<Item = Bytes> + Send + 'static) {
    let (sender, receiver) = mpsc::channel::<Part>(MAX_QUEUED);
    let messages = stream::unfold(receiver, |mut receiver| async move {
        let mut message = Vec::new();
        receiver.recv().await?.write(&mut message);
        while message.len() < FLUSH_SIZE
            && let Ok(part) = receiver.try_recv()
        {
            part.write(&mut message);
        }
        Some((Bytes::from(message), receiver))
    });
    (sender, messages)
}

/// Delivers a response, or the failure that ended the stream.
type Responder = oneshot::Sender<Result<Part, ConnectionFailure>>;

/// The calling side of a multiplexed stream.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    requests: mpsc::Sender<Part>,
    /// `None` once the stream has ended.
    pending: Mutex<Option<PendingCalls>>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last_id: u32,
    responders: HashMap<u32, Responder>,
}

impl Multiplexer {
    pub(crate) fn new(requests: mpsc::Sender<Part>) -> Self {
        Self { requests, pending: Mutex::new(Some(PendingCalls::default())) }
    }

    fn pending(&self) -> std::sync::MutexGuard<'_, Option<PendingCalls>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request and waits for its response. Returns `None` if the stream had already ended.
    pub(crate) async fn request_response(
        &self,
        method: &'static str,
        body: Bytes,
    ) -> Option<Result<Part, ConnectionFailure>> {
        let (sender, receiver) = oneshot::channel();
        let call_id = {
            let mut pending = self.pending();
            let pending = pending.as_mut()?;
            pending.last_id = pending.last_id.wrapping_add(1);
            pending.responders.insert(pending.last_id, sender);
            pending.last_id
        };
        // Fails only if the stream has ended, in which case the receiver gets the failure.
        let _ended =
            self.requests.send(Part { call_id, method_or_error: Bytes::from_static(method.as_bytes()), body }).await;
        Some(receiver.await.unwrap_or(Err(ConnectionFailure::Stopping)))
    }

    /// Delivers a response to its caller.
    pub(crate) fn complete(&self, response: Part) {
        let responder = self.pending().as_mut().and_then(|pending| pending.responders.remove(&response.call_id));
        if let Some(responder) = responder {
            // The caller may have timed out.
            let _caller_timed_out = responder.send(Ok(response));
        }
    }

    /// Marks the stream as ended and fails all pending calls.
    pub(crate) fn close(&self, failure: &ConnectionFailure) {
        let pending = self.pending().take().unwrap_or_default();
        for responder in pending.responders.into_values() {
            let _caller_timed_out = responder.send(Err(failure.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    fn part(call_id: u32, tag: &str, size: usize) -> Part {
        Part { call_id, method_or_error: Bytes::copy_from_slice(tag.as_bytes()), body: Bytes::from(vec![7; size]) }
    }

    #[tokio::test]
    async fn queued_parts_are_batched_and_round_trip() {
        let (sender, messages) = outgoing();
        let sent: Vec<Part> = (0..100).map(|call_id| part(call_id, "node-events", 1000)).collect();
        for part in &sent {
            sender.try_send(part.clone()).unwrap();
        }
        drop(sender);
        let messages: Vec<Bytes> = messages.collect().await;
        assert_eq!(messages.len(), 3, "100 KB in messages of 48 KiB");
        assert!(messages.iter().all(|message| message.len() <= MAX_BATCH_BYTES));
        let received: Vec<Part> = messages.into_iter().flat_map(parts).map(Option::unwrap).collect();
        assert_eq!(received, sent);
    }

    #[test]
    fn truncated_or_oversized_part_ends_the_message() {
        let mut message = Vec::new();
        part(1, "a", 3).write(&mut message);
        let first_part_size = message.len();
        part(2, "b", 5).write(&mut message);
        for end in first_part_size + 1..message.len() {
            let parts: Vec<Option<Part>> = parts(Bytes::copy_from_slice(&message[..end])).collect();
            assert_eq!(parts, [Some(part(1, "a", 3)), None], "cut at {end}");
        }
        let oversized = [0, 0, 0, 1, 0, 0xff, 0xff, 0xff, 0xff, 1, 2];
        assert_eq!(parts(Bytes::copy_from_slice(&oversized)).collect::<Vec<_>>(), [None]);
    }
}
