//! Multiplexes many concurrent small calls over one stream.
//!
//! Otherwise each call is an HTTP/2 stream with its own headers and trailers, which costs several times as much as a 1
//! KiB write. A message batches whatever is ready when it is sent, so no call is delayed, and responses arrive in any
//! order. `channel` opens the stream and `serve` handles it.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{Stream, stream};
use tokio::sync::{mpsc, oneshot};

use super::dial::Failure;

/// Calls are multiplexed only once this many are in flight on a connection.
pub(crate) const MIN_IN_FLIGHT: usize = 8;
/// The largest request that is multiplexed.
pub(crate) const MAX_REQUEST: usize = 8 << 10;
/// A batch is sent once it reaches this size.
const FLUSH_SIZE: usize = 48 << 10;
/// The largest batch of requests. It is small enough that the limit on calls also bounds a listener's memory.
pub(crate) const MAX_BATCH: usize = 64 << 10;
/// How many parts may wait for HTTP/2's window.
const MAX_QUEUED: usize = 1024;

/// A request or a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// Matches a response to its request.
    pub(crate) number: u32,
    /// The method of a request, or the error code of a response; empty on success.
    pub(crate) tag: Bytes,
    pub(crate) body: Bytes,
}

impl Part {
    fn write(&self, message: &mut Vec<u8>) {
        let tag = self.tag.get(..usize::from(u8::MAX)).unwrap_or(&self.tag);
        message.put_u32(self.number);
        message.put_u8(u8::try_from(tag.len()).unwrap_or(u8::MAX));
        message.put_slice(tag);
        message.put_u32(u32::try_from(self.body.len()).unwrap_or(u32::MAX));
        message.put_slice(&self.body);
    }

    /// Splits the first part off a message. Returns `None` if it is incomplete.
    fn read(message: &mut Bytes) -> Option<Self> {
        let number = message.try_get_u32().ok()?;
        let length = message.try_get_u8().ok()?;
        let tag = split(message, length.into())?;
        let length = message.try_get_u32().ok()?;
        let body = split(message, usize::try_from(length).ok()?)?;
        Some(Self { number, tag, body })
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
type Responder = oneshot::Sender<Result<Part, Failure>>;

/// The calling side of a multiplexed stream.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    requests: mpsc::Sender<Part>,
    /// `None` once the stream has ended.
    open: Mutex<Option<PendingCalls>>,
}

#[derive(Debug, Default)]
struct PendingCalls {
    last: u32,
    waiting: HashMap<u32, Responder>,
}

impl Multiplexer {
    pub(crate) fn new(requests: mpsc::Sender<Part>) -> Self {
        Self { requests, open: Mutex::new(Some(PendingCalls::default())) }
    }

    fn open(&self) -> std::sync::MutexGuard<'_, Option<PendingCalls>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request and waits for its response. Returns `None` if the stream had already ended.
    pub(crate) async fn request_response(&self, method: &'static str, body: Bytes) -> Option<Result<Part, Failure>> {
        let (sender, receiver) = oneshot::channel();
        let number = {
            let mut open = self.open();
            let open = open.as_mut()?;
            open.last = open.last.wrapping_add(1);
            open.waiting.insert(open.last, sender);
            open.last
        };
        // Fails only if the stream has ended, in which case the receiver gets the failure.
        let _ended = self.requests.send(Part { number, tag: Bytes::from_static(method.as_bytes()), body }).await;
        Some(receiver.await.unwrap_or(Err(Failure::Stopping)))
    }

    /// Delivers a response to its caller.
    pub(crate) fn complete(&self, response: Part) {
        let waiting = self.open().as_mut().and_then(|open| open.waiting.remove(&response.number));
        if let Some(waiting) = waiting {
            // The caller may have timed out.
            let _gone = waiting.send(Ok(response));
        }
    }

    /// Marks the stream as ended and fails all pending calls.
    pub(crate) fn end(&self, failure: &Failure) {
        let open = self.open().take().unwrap_or_default();
        for waiting in open.waiting.into_values() {
            let _gone = waiting.send(Err(failure.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    fn part(number: u32, tag: &str, size: usize) -> Part {
        Part { number, tag: Bytes::copy_from_slice(tag.as_bytes()), body: Bytes::from(vec![7; size]) }
    }

    #[tokio::test]
    async fn queued_parts_are_batched_and_round_trip() {
        let (sender, messages) = outgoing();
        let sent: Vec<Part> = (0..100).map(|number| part(number, "node-events", 1000)).collect();
        for part in &sent {
            sender.try_send(part.clone()).unwrap();
        }
        drop(sender);
        let messages: Vec<Bytes> = messages.collect().await;
        assert_eq!(messages.len(), 3, "100 KB in messages of 48 KiB");
        assert!(messages.iter().all(|message| message.len() <= MAX_BATCH));
        let received: Vec<Part> = messages.into_iter().flat_map(parts).map(Option::unwrap).collect();
        assert_eq!(received, sent);
    }

    #[test]
    fn a_message_that_ends_early_or_lies_about_its_lengths_has_no_further_parts() {
        let mut message = Vec::new();
        part(1, "a", 3).write(&mut message);
        let first = message.len();
        part(2, "b", 5).write(&mut message);
        for end in first + 1..message.len() {
            let parts: Vec<Option<Part>> = parts(Bytes::copy_from_slice(&message[..end])).collect();
            assert_eq!(parts, [Some(part(1, "a", 3)), None], "cut at {end}");
        }
        let endless = [0, 0, 0, 1, 0, 0xff, 0xff, 0xff, 0xff, 1, 2];
        assert_eq!(parts(Bytes::copy_from_slice(&endless)).collect::<Vec<_>>(), [None]);
    }
}
