//! Formats errors for users.

use std::borrow::Cow;
use std::error::Error;

/// Formats an error and its sources on one line, separated by colons and without `(os error N)`.
///
/// Skips a source if the message so far already ends with it.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let suffix = format!(": {cause}");
        if !text.ends_with(&suffix) && text != suffix[2..] {
            text.push_str(&suffix);
        }
        source = cause.source();
    }
    without_errno(&text).into_owned()
}

/// Removes every ` (os error N)` that `std::io::Error` appends to its message.
pub fn without_errno(text: &str) -> Cow<'_, str> {
    const MARKER: &str = " (os error ";
    let Some((head, tail)) = text.split_once(MARKER) else { return Cow::Borrowed(text) };
    let mut out = head.to_owned();
    for part in tail.split(MARKER) {
        match part.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix(')') {
            Some(rest) => out.push_str(rest),
            None => out.extend([MARKER, part]),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    enum TestError {
        #[error("cannot open a.hcl")]
        SourceOmitted(#[source] std::io::Error),
        #[error("cannot open a.hcl: {0}")]
        SourceInMessage(#[source] std::io::Error),
    }

    #[test]
    fn chain_includes_each_cause_once_without_errno() {
        let missing = || std::io::Error::from_raw_os_error(2);
        for error in [TestError::SourceOmitted(missing()), TestError::SourceInMessage(missing())] {
            assert_eq!(error_chain(&error), "cannot open a.hcl: No such file or directory");
        }
    }

    #[test]
    fn only_errno_suffixes_are_removed() {
        assert_eq!(without_errno("a (os error 2); b (os error 13)"), "a; b");
        assert_eq!(without_errno("a (os error unknown)"), "a (os error unknown)");
    }
}
