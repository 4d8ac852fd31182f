//! Detects characters that cause syntax errors although they are invisible or look like ASCII.

/// Explains a likely cause of the syntax error at byte `offset` of `source`, if its line has such a character.
///
/// The character at the error is preferred. Otherwise the first one outside a complete string is reported.
pub fn lookalike_hint(source: &str, offset: usize) -> Option<String> {
    let (before, after) = source.split_at_checked(offset)?;
    let start = before.rfind('\n').map_or(0, |newline| newline + 1);
    let line = source[start..].lines().next()?;
    let at_error = after.lines().next().and_then(|rest| rest.trim_start_matches([' ', '\t']).chars().next());
    at_error.and_then(describe).or_else(|| {
        let parts: Vec<&str> = line.split('"').collect();
        // The last part is either outside all strings or in an unclosed one, perhaps because its closing quote is
        // curly.
        let outside = parts.iter().step_by(2).chain(parts.last());
        outside.flat_map(|part| part.chars()).take_while(|c| *c != '#').find_map(describe)
    })
}

fn describe(c: char) -> Option<String> {
    let (name, advice) = match c {
        '\t' | '\n' | ' ' => return None,
        '\r' => ("a carriage return", "save the file with LF line ends"),
        '\u{2018}'..='\u{201f}' | '«' | '»' => ("a curly quote", "write \" instead"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "write - instead"),
        '\u{a0}' | '\u{202f}' | '\u{2007}' => ("a no-break space", "write an ordinary space instead"),
        '\u{feff}' => ("a byte order mark", "remove it"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", "remove it"),
        _ if crate::is_terminal_control(c) => ("a control character", "remove it"),
        _ if c.is_whitespace() => ("a Unicode space", "write an ordinary space instead"),
        _ => return None,
    };
    Some(format!("this line has {name} (U+{:04X}): {advice}", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_lookalike_on_the_error_line() {
        for (source, expected) in [
            ("a = 1\n\u{a0}b = 2", "no-break space (U+00A0)"),
            ("a = 1\nb = \"x\u{201d}\n", "curly quote (U+201D)"),
            ("a = 1\nb = \u{2013}2", "dash (U+2013)"),
            ("a = 1\n\u{1a}", "control character (U+001A)"),
        ] {
            assert!(lookalike_hint(source, 6).unwrap().contains(expected), "{source}");
        }
    }

    #[test]
    fn ignores_strings_comments_and_crlf() {
        assert_eq!(lookalike_hint("a = \"\u{201c}x\u{201d}\" b # \u{2013}\r\n", 0), None);
        assert_eq!(lookalike_hint("a =\r\n", 3), None);
    }
}
