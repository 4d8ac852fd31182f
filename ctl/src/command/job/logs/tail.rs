//! Buffers the last lines of a log.

use std::collections::VecDeque;

/// Buffers the last lines of a log's existing content. After `flush`, or without a limit, lines pass through.
#[derive(Debug)]
pub struct Tail {
    limit: Option<usize>,
    buffered_lines: VecDeque<String>,
}

impl Tail {
    /// Creates a buffer for the last `limit` lines. `None` passes all lines through.
    pub fn new(limit: Option<usize>) -> Self {
        Self { limit, buffered_lines: VecDeque::new() }
    }
    /// Adds a line. Returns it if it can be printed immediately.
    pub fn push(&mut self, line: String) -> Option<String> {
        let Some(limit) = self.limit else { return Some(line) };
        self.buffered_lines.push_back(line);
        if self.buffered_lines.len() > limit {
            self.buffered_lines.pop_front();
        }
        None
    }
    /// Adds several lines while buffering.
    pub fn extend(&mut self, lines: impl IntoIterator<Item = String>) {
        for line in lines {
            self.push(line);
        }
    }
    /// Returns the buffered lines, and passes later ones through.
    pub fn flush(&mut self) -> Vec<String> {
        self.limit = None;
        self.buffered_lines.drain(..).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_the_last_lines_until_flushed() {
        let mut tail = Tail::new(Some(2));
        for line in ["a", "b", "c"] {
            assert_eq!(tail.push(line.to_owned()), None);
        }
        assert_eq!(tail.flush(), ["b", "c"]);
        assert_eq!(tail.push("d".to_owned()).as_deref(), Some("d"));
        assert_eq!(Tail::new(None).push("a".to_owned()).as_deref(), Some("a"));
    }
}
