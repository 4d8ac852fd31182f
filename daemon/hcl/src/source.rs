//! Source text and positions in it.
//!
//! Spans are byte ranges. Lines and columns start at 1, columns count characters, and both are computed on demand.

use std::cell::OnceCell;

use unicode_segmentation::UnicodeSegmentation as _;

/// A byte range in a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub start: u32,
    pub end: u32,
}

impl Span {
    pub fn new(start: usize, end: usize) -> Self {
        Self { start: start as u32, end: end.max(start) as u32 }
    }
    /// From the start of this span to the end of another.
    pub fn to(self, other: Self) -> Self {
        Self { start: self.start, end: other.end.max(self.start) }
    }
}

impl From<std::ops::Range<usize>> for Span {
    fn from(range: std::ops::Range<usize>) -> Self {
        Self::new(range.start, range.end)
    }
}

/// A named text with its line starts.
pub struct File<'a> {
    pub name: &'a str,
    pub text: &'a str,
    lines: OnceCell<Lines>,
}

struct Lines {
    starts: Vec<u32>,
    /// Offsets and their columns within very long lines, so that a lookup need not scan a file that is one line.
    checkpoints: Vec<(u32, u32)>,
}

/// The distance between checkpoints, and the minimum length of a line that has any, in bytes.
const CHECKPOINT_INTERVAL: usize = 2_048;

impl Lines {
    fn index(text: &str) -> Self {
        let mut lines = Self { starts: Vec::new(), checkpoints: Vec::new() };
        let mut start = 0;
        for line in text.split_inclusive('\n') {
            lines.starts.push(start as u32);
            if line.len() > CHECKPOINT_INTERVAL {
                let mut next = CHECKPOINT_INTERVAL;
                for (column, (byte_offset, _)) in line.grapheme_indices(true).enumerate() {
                    if byte_offset >= next {
                        lines.checkpoints.push(((start + byte_offset) as u32, column as u32));
                        next = byte_offset + CHECKPOINT_INTERVAL;
                    }
                }
            }
            start += line.len();
        }
        if text.is_empty() || text.ends_with('\n') {
            lines.starts.push(start as u32);
        }
        lines
    }
}

impl<'a> File<'a> {
    pub fn new(name: &'a str, text: &'a str) -> Self {
        Self { name, text, lines: OnceCell::new() }
    }

    fn lines(&self) -> &Lines {
        self.lines.get_or_init(|| Lines::index(self.text))
    }

    /// Line and column of a byte offset.
    pub fn position(&self, offset: u32) -> (usize, usize) {
        let offset = self.floor_char_boundary(offset);
        let Lines { starts, checkpoints } = self.lines();
        let line = starts.partition_point(|start| *start as usize <= offset);
        let start = starts.get(line.wrapping_sub(1)).map_or(0, |start| *start as usize);
        let checkpoint = checkpoints
            .partition_point(|(byte_offset, _)| *byte_offset as usize <= offset)
            .checked_sub(1)
            .and_then(|index| checkpoints.get(index));
        let (scan_start, columns_before) = match checkpoint {
            Some((byte_offset, column)) if *byte_offset as usize > start => (*byte_offset as usize, *column as usize),
            _ => (start, 0),
        };
        (line, columns_before + self.text.get(scan_start..offset).unwrap_or_default().graphemes(true).count() + 1)
    }

    /// The text of a line, without its line ending.
    pub fn line(&self, line: usize) -> &'a str {
        let start = self.lines().starts.get(line.wrapping_sub(1)).map_or(0, |start| *start as usize);
        let rest = self.text.get(start..).unwrap_or_default();
        rest.split('\n').next().unwrap_or_default().trim_end_matches('\r')
    }

    /// The text of a span.
    pub fn slice(&self, span: Span) -> &'a str {
        self.text.get(span.start as usize..span.end as usize).unwrap_or_default()
    }

    /// Formats a span as Nomad does: `file:line,column-column`.
    pub fn format_span(&self, span: Span) -> String {
        let ((line, column), (end_line, end_column)) = (self.position(span.start), self.position(span.end));
        if line == end_line {
            format!("{}:{line},{column}-{end_column}", self.name)
        } else {
            format!("{}:{line},{column}-{end_line},{end_column}", self.name)
        }
    }

    fn floor_char_boundary(&self, offset: u32) -> usize {
        let mut offset = (offset as usize).min(self.text.len());
        while !self.text.is_char_boundary(offset) {
            offset -= 1;
        }
        offset
    }
}
