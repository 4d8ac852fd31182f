//! Escapes untrusted text so that it cannot break a line or control a terminal.

use std::borrow::Cow;

/// Returns whether `c` is a C0 or C1 control, DEL, a Unicode line separator or a bidirectional override.
pub fn is_terminal_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the characters that [`is_terminal_control`] matches, as `\n`, `\x1b` or `\u{202e}`.
pub fn escape_control(text: &str) -> Cow<'_, str> {
    if !text.contains(is_terminal_control) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            _ if !is_terminal_control(c) => out.push(c),
            '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            _ if c.is_ascii() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            _ => out.extend(c.escape_unicode()),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escape_control("a\x1b[2J\n\x7f\u{9b}\u{202e}"), r"a\x1b[2J\n\x7f\u{9b}\u{202e}");
        assert!(matches!(escape_control("Zoë \"🙂\" \\"), Cow::Borrowed(_)));
    }
}
