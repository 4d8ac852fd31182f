//! Matches the segments of a path against a route's pattern, in which `{}` stands for one segment and `*` for one or
//! more.

use std::ops::Range;

/// What a pattern's wildcards matched, in order; unused slots are empty.
pub(super) type Captures<'a> = [&'a str; 2];

/// A decoded path, split where the path as it was sent has slashes.
pub(super) struct Segments<'a> {
    path: &'a str,
    ranges: Vec<Range<usize>>,
}

impl<'a> Segments<'a> {
    /// `path` is `raw` with its percent escapes decoded.
    pub(super) fn new(raw: &str, path: &'a str) -> Option<Self> {
        let mut start = 1;
        let range = |segment: &str| {
            let range = start..start + percent_encoding::percent_decode_str(segment).count();
            start = range.end + 1;
            range
        };
        Some(Self { path, ranges: raw.strip_prefix('/')?.split('/').map(range).collect() })
    }

    pub(super) fn get(&self, index: usize) -> Option<&'a str> {
        self.span(index..index + 1)
    }

    /// One or more consecutive segments with the slashes between them.
    fn span(&self, segments: Range<usize>) -> Option<&'a str> {
        let ranges = self.ranges.get(segments)?;
        self.path.get(ranges.first()?.start..ranges.last()?.end)
    }
}

/// The parts of a route's pattern.
pub(super) struct Pattern(Vec<&'static str>);

impl Pattern {
    pub(super) fn new(pattern: &'static str) -> Self {
        Self(pattern.split('/').skip(1).collect())
    }

    pub(super) fn matches<'a>(&self, segments: &Segments<'a>) -> Option<Captures<'a>> {
        let mut captures = Captures::default();
        match_from(&self.0, segments, 0, &mut captures).map(|()| captures)
    }
}

fn match_from<'a>(parts: &[&str], segments: &Segments<'a>, start: usize, captures: &mut [&'a str]) -> Option<()> {
    let Some((&part, rest)) = parts.split_first() else { return (start == segments.ranges.len()).then_some(()) };
    if !matches!(part, "{}" | "*") {
        return if segments.get(start)? == part { match_from(rest, segments, start + 1, captures) } else { None };
    }
    let (capture, remaining_captures) = captures.split_first_mut()?;
    let max_end = segments.ranges.len().checked_sub(rest.len())?;
    // Only a `*` that is followed by another has a choice of lengths, so matching stays linear in the path.
    let ends = match part {
        "{}" => start + 1..=start + 1,
        _ if rest.contains(&"*") => start + 1..=max_end,
        _ => max_end..=max_end,
    };
    ends.rev().find_map(|end| {
        *capture = segments.span(start..end)?;
        // An empty job ID followed by `/summary` is the job `/summary`, not the summary of no job.
        let is_empty_id = part == "*" && capture.is_empty() && !rest.is_empty();
        if is_empty_id { None } else { match_from(rest, segments, end, remaining_captures) }
    })
}
