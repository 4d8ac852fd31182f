//! Streams a long list as JSON in chunks, so that a million entries take no more memory than the keys by which they are
//! looked up in the cluster state. A slow reader is disconnected after a timeout, because it keeps an old snapshot of
//! that state in memory.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nomadd_runtime::{TaskKind, Tasks};
use nomadd_state::State;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::response;

/// The approximate size of a chunk, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// How long a reader may keep its snapshot of the state in memory.
const READ_TIMEOUT: Duration = Duration::from_secs(600);

/// The JSON formatting of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// On one line.
    Compact,
    /// Indented by four spaces.
    Pretty,
}

impl Format {
    /// The format for the value of the `pretty` parameter.
    pub(crate) fn from_pretty(pretty: bool) -> Self {
        if pretty { Self::Pretty } else { Self::Compact }
    }
    /// Serializes one entry, indented as an element of the list.
    pub(crate) fn serialize_entry(self, entry: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        let text = response::serialize(entry, self == Self::Pretty)?;
        Ok(match self {
            Self::Compact => text,
            // Newlines inside JSON strings are escaped, so splitting at them is safe.
            Self::Pretty => text.trim_ascii_end().split(|byte| *byte == b'\n').collect::<Vec<_>>().join(&b"\n    "[..]),
        })
    }
    /// The empty list, and the text before the first entry, between entries, and after the last.
    const fn delimiters(self) -> [&'static [u8]; 4] {
        match self {
            Self::Compact => [b"[]", b"[", b",", b"]"],
            Self::Pretty => [b"[]\n", b"[\n    ", b",\n    ", b"\n]\n"],
        }
    }
}

struct ChunkWriter<K, W> {
    state: Weak<State>,
    keys: Arc<Vec<K>>,
    /// How many keys have been written or skipped.
    position: usize,
    format: Format,
    serialize_entry: W,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing has been written.
    Start,
    /// At least one entry has been written.
    InList,
    /// The list is complete.
    Done,
}

/// Returns the list as a streamed body. `serialize_entry` serializes the entry for a key, or returns `None` if there is
/// none.
pub(crate) fn body<K, W>(
    tasks: &Tasks,
    state: Arc<State>,
    keys: Arc<Vec<K>>,
    format: Format,
    serialize_entry: W,
) -> Body
where
    K: Send + Sync + 'static,
    W: Fn(&State, &K) -> Option<serde_json::Result<Vec<u8>>> + Send + 'static,
{
    let writer =
        ChunkWriter { state: Arc::downgrade(&state), keys, position: 0, format, serialize_entry, stage: Stage::Start };
    let (reader_guard, reader_dropped) = oneshot::channel::<()>();
    // The timeout runs in its own async task, because a stalled reader never polls the body and would hold the state
    // forever.
    tasks.spawn(TaskKind::Request, async move {
        let _timed_out = tokio::time::timeout(READ_TIMEOUT, reader_dropped).await;
        drop(state);
    });
    let chunks = stream::unfold((writer, reader_guard), |(mut writer, reader_guard)| async move {
        let chunk = writer.next_chunk()?;
        Some((chunk, (writer, reader_guard)))
    });
    Body::from_stream(chunks.fuse())
}

impl<K, W: Fn(&State, &K) -> Option<serde_json::Result<Vec<u8>>>> ChunkWriter<K, W> {
    fn next_chunk(&mut self) -> Option<io::Result<Bytes>> {
        if self.stage == Stage::Done {
            return None;
        }
        let Some(state) = self.state.upgrade() else {
            self.stage = Stage::Done;
            let text = format!("the client did not read the list within {} s", READ_TIMEOUT.as_secs());
            return Some(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
        };
        let [empty, first, between, last] = self.format.delimiters();
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + (4 << 10));
        while chunk.len() < CHUNK_BYTES {
            let Some(key) = self.keys.get(self.position) else {
                chunk.extend_from_slice(if self.stage == Stage::Start { empty } else { last });
                self.stage = Stage::Done;
                break;
            };
            self.position += 1;
            match (self.serialize_entry)(&state, key) {
                None => {}
                Some(Ok(entry)) => {
                    chunk.extend_from_slice(if self.stage == Stage::Start { first } else { between });
                    chunk.extend_from_slice(&entry);
                    self.stage = Stage::InList;
                }
                Some(Err(error)) => {
                    self.stage = Stage::Done;
                    return Some(Err(error.into()));
                }
            }
        }
        Some(Ok(chunk.into()))
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::{Value, json};

    use super::*;

    fn entry(number: u32) -> Value {
        json!({ "Number": number, "Text": "two\nlines" })
    }

    /// The chunks of a list of the even numbers below a limit.
    fn chunks(limit: u32, format: Format) -> Vec<Bytes> {
        let state = Arc::new(State::new());
        let serialize_entry =
            |_: &State, number: &u32| (number & 1 == 0).then(|| format.serialize_entry(&entry(*number)));
        let keys = Arc::new((0..limit).collect());
        let mut writer = ChunkWriter {
            state: Arc::downgrade(&state),
            keys,
            position: 0,
            format,
            serialize_entry,
            stage: Stage::Start,
        };
        std::iter::from_fn(|| writer.next_chunk()).map(Result::unwrap).collect()
    }

    #[test]
    fn a_streamed_list_has_bounded_chunks_and_the_same_json() {
        for (format, pretty) in [(Format::Compact, false), (Format::Pretty, true)] {
            for limit in [0, 1, 2, 3, 20_000] {
                let chunks = chunks(limit, format);
                assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + (1 << 10)));
                let entries: Vec<Value> = (0..limit).step_by(2).map(entry).collect();
                let expected = response::serialize(&entries, pretty).unwrap();
                assert!(chunks.concat() == expected, "{limit} numbers, {format:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_does_not_keep_the_state_in_memory() {
        let (tasks, state) = (Tasks::new(), Arc::new(State::new()));
        let weak_state = Arc::downgrade(&state);
        let mut body = body(&tasks, state, Arc::new(vec![1]), Format::Compact, |_, _| None);
        assert_eq!(weak_state.strong_count(), 1);
        tokio::time::sleep(2 * READ_TIMEOUT).await;
        assert_eq!(weak_state.strong_count(), 0);
        assert!(body.frame().await.is_some_and(|chunk| chunk.is_err()));
        assert!(body.frame().await.is_none());
    }
}
