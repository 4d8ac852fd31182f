//! Detects the escape sequence that ends a session: the escape character and a dot at the start of a line. No I/O.

/// The escape character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Escape(u8);

impl Escape {
    /// Parses `-e`: one ASCII character, or `none`. Returns `None` for anything else.
    #[expect(clippy::option_option, reason = "the outer option reports invalid input, the inner one a disabled escape")]
    pub fn parse(text: &str) -> Option<Option<Self>> {
        match text.as_bytes() {
            b"none" | b"" => Some(None),
            [byte] => Some(Some(Self(*byte))),
            _ => None,
        }
    }
}

/// The position within the current input line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Position {
    #[default]
    LineStart,
    AfterEscapeChar,
    MidLine,
}

/// Scans keyboard input for the escape sequence.
#[derive(Debug, Default)]
pub struct EscapeScanner(Position);

impl EscapeScanner {
    /// Returns the bytes to forward, and whether the escape sequence was typed.
    pub fn scan(&mut self, escape: Escape, input: Vec<u8>) -> (Vec<u8>, bool) {
        let mut forwarded = Vec::with_capacity(input.len() + 1);
        for byte in input {
            match self.0 {
                Position::LineStart if byte == escape.0 => {
                    // Hold the character back until the next byte decides its meaning.
                    self.0 = Position::AfterEscapeChar;
                    continue;
                }
                Position::AfterEscapeChar if byte == b'.' => return (forwarded, true),
                // Typing the escape character twice sends it once.
                Position::AfterEscapeChar if byte == escape.0 => {}
                Position::AfterEscapeChar => forwarded.push(escape.0),
                _ => {}
            }
            forwarded.push(byte);
            self.0 = if matches!(byte, b'\r' | b'\n') { Position::LineStart } else { Position::MidLine };
        }
        (forwarded, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_is_recognized_only_at_line_start() {
        for (input, forwarded, escaped) in [
            (vec!["~."], "", true),
            (vec!["~", "."], "", true),
            (vec!["ls\r~."], "ls\r", true),
            (vec!["a~."], "a~.", false),
            (vec!["~~."], "~.", false),
            (vec!["~x"], "~x", false),
            (vec!["cd ~\r"], "cd ~\r", false),
        ] {
            let mut scanner = EscapeScanner::default();
            let (mut output, mut saw_escape) = (Vec::new(), false);
            for chunk in &input {
                let (bytes, escaped) = scanner.scan(Escape(b'~'), chunk.as_bytes().to_vec());
                output.extend(bytes);
                saw_escape |= escaped;
            }
            assert_eq!((String::from_utf8(output).unwrap().as_str(), saw_escape), (forwarded, escaped), "{input:?}");
        }
        assert_eq!(Escape::parse("none"), Some(None));
        assert_eq!(Escape::parse("ab"), None);
    }
}
