//! Streams a long list as JSON in chunks, so that a million entries take no more memory than their keys. A slow reader
//! is disconnected after a timeout, because it pins an old state.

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

use crate::answer;

/// The approximate size of a chunk, in bytes.
const PIECE: usize = 64 << 10;
/// How long a reader may pin a state.
const PATIENCE: Duration = Duration::from_secs(600);

/// The JSON formatting of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// On one line.
    Compact,
    /// Indented by four spaces.
    Pretty,
}

impl Form {
    /// The format for the value of the `pretty` parameter.
    pub(crate) fn of(pretty: bool) -> Self {
        if pretty { Self::Pretty } else { Self::Compact }
    }
    /// Serializes one entry, indented for its place in the list.
    pub(crate) fn entry(self, entry: &impl Serialize) -> serde_json::Result<Vec<u8>> {
        let text = answer::text(entry, self == Self::Pretty)?;
        Ok(match self {
            Self::Compact => text,
            // Newlines inside JSON strings are escaped, so splitting at them is safe.
            Self::Pretty => text.trim_ascii_end().split(|byte| *byte == b'\n').collect::<Vec<_>>().join(&b"\n    "[..]),
        })
    }
    /// The empty list, and the text before the first entry, between entries, and after the last.
    const fn marks(self) -> [&'static [u8]; 4] {
        match self {
            Self::Compact => [b"[]", b"[", b",", b"]"],
            Self::Pretty => [b"[]\n", b"[\n    ", b",\n    ", b"\n]\n"],
        }
    }
}

struct Rest<K, W> {
    state: Weak<State>,
    keys: Arc<Vec<K>>,
    /// How many keys have been written or skipped.
    done: usize,
    form: Form,
    write: W,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing has been written.
    Before,
    /// At least one entry has been written.
    Within,
    /// The list is complete.
    Over,
}

/// Returns the list as a streamed body. `write` serializes the entry for a key, or returns `None` if there is none.
pub(crate) fn body<K, W>(tasks: &Tasks, state: Arc<State>, keys: Arc<Vec<K>>, form: Form, write: W) -> Body
where
    K: Send + Sync + 'static,
    W: Fn(&State, &K) -> Option<serde_json::Result<Vec<u8>>> + Send + 'static,
{
    let rest = Rest { state: Arc::downgrade(&state), keys, done: 0, form, write, stage: Stage::Before };
    let (reader, gone) = oneshot::channel::<()>();
    // The timeout runs in its own task. A stalled reader never polls the body, which would pin the state forever.
    tasks.spawn(TaskKind::Request, async move {
        let _either = tokio::time::timeout(PATIENCE, gone).await;
        drop(state);
    });
    let pieces = stream::unfold((rest, reader), |(mut rest, reader)| async move {
        let piece = rest.piece()?;
        Some((piece, (rest, reader)))
    });
    Body::from_stream(pieces.fuse())
}

impl<K, W: Fn(&State, &K) -> Option<serde_json::Result<Vec<u8>>>> Rest<K, W> {
    fn piece(&mut self) -> Option<io::Result<Bytes>> {
        if self.stage == Stage::Over {
            return None;
        }
        let Some(state) = self.state.upgrade() else {
            self.stage = Stage::Over;
            let text = format!("the list was not taken within {} s", PATIENCE.as_secs());
            return Some(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
        };
        let [none, first, between, last] = self.form.marks();
        let mut piece = Vec::with_capacity(PIECE + (4 << 10));
        while piece.len() < PIECE {
            let Some(key) = self.keys.get(self.done) else {
                piece.extend_from_slice(if self.stage == Stage::Before { none } else { last });
                self.stage = Stage::Over;
                break;
            };
            self.done += 1;
            match (self.write)(&state, key) {
                None => {}
                Some(Ok(entry)) => {
                    piece.extend_from_slice(if self.stage == Stage::Before { first } else { between });
                    piece.extend_from_slice(&entry);
                    self.stage = Stage::Within;
                }
                Some(Err(error)) => {
                    self.stage = Stage::Over;
                    return Some(Err(error.into()));
                }
            }
        }
        Some(Ok(piece.into()))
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
    fn pieces(most: u32, form: Form) -> Vec<Bytes> {
        let state = Arc::new(State::new());
        let write = |_: &State, number: &u32| (number & 1 == 0).then(|| form.entry(&entry(*number)));
        let keys = Arc::new((0..most).collect());
        let mut rest = Rest { state: Arc::downgrade(&state), keys, done: 0, form, write, stage: Stage::Before };
        std::iter::from_fn(|| rest.piece()).map(Result::unwrap).collect()
    }

    #[test]
    fn a_long_list_comes_in_pieces_of_bounded_size_and_reads_as_if_it_was_made_whole() {
        for (form, pretty) in [(Form::Compact, false), (Form::Pretty, true)] {
            for most in [0, 1, 2, 3, 20_000] {
                let pieces = pieces(most, form);
                assert!(pieces.iter().all(|piece| piece.len() < PIECE + (1 << 10)));
                let whole: Vec<Value> = (0..most).step_by(2).map(entry).collect();
                let expected = answer::text(&whole, pretty).unwrap();
                assert!(pieces.concat() == expected, "{most} numbers, {form:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_state_is_held_for_a_reader_that_takes_nothing() {
        let (tasks, state) = (Tasks::new(), Arc::new(State::new()));
        let held = Arc::downgrade(&state);
        let mut body = body(&tasks, state, Arc::new(vec![1]), Form::Compact, |_, _| None);
        assert_eq!(held.strong_count(), 1);
        tokio::time::sleep(2 * PATIENCE).await;
        assert_eq!(held.strong_count(), 0);
        assert!(body.frame().await.is_some_and(|piece| piece.is_err()));
        assert!(body.frame().await.is_none());
    }
}
