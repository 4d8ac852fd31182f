//! Parses the output of a template with `env = true`.
//!
//! Errors name the line and never quote it, because these files hold secrets.

const MAX_LINE_BYTES: usize = 64 << 10;

/// A line of an environment file that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct EnvFileError {
    /// The number of the line, from 1.
    pub line: usize,
    /// The cause.
    pub kind: EnvErrorKind,
}

/// The reason why a line of an environment file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnvErrorKind {
    /// The line is too long.
    #[error("longer than 64 KiB")]
    TooLong,
    /// The line is not text.
    #[error("not UTF-8")]
    NotUtf8,
    /// The line is not an assignment.
    #[error("missing =; write a value that may contain a newline as KEY={{{{ .value | toJSON }}}}")]
    MissingEquals,
    /// The name is not valid.
    #[error("a name must start with a letter or _ and contain only letters, digits, _, . and /")]
    InvalidName,
    /// A quote is not closed on its line.
    #[error("unclosed quote; write a value that may contain a quote or a newline as KEY={{{{ .value | toJSON }}}}")]
    UnclosedQuote,
    /// A backslash inside double quotes does not start a JSON escape.
    #[error("invalid escape inside double quotes")]
    InvalidEscape,
    /// The value has a raw control character, or a NUL in any form.
    #[error("control character in the value; write it as KEY={{{{ .value | toJSON }}}}")]
    ControlCharacter,
}

/// The variables of an environment file, in the order of its lines.
pub fn parse_env_file(content: &[u8]) -> Result<Vec<(String, String)>, EnvFileError> {
    // Content that cannot be decoded is parsed as it is, so that the error names the line.
    let decoded = nomadd_text::decode(content);
    let undecoded = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
    let content = decoded.as_ref().map_or(undecoded, String::as_bytes);
    let lines = content.split(|byte| *byte == b'\n').zip(1..);
    lines.filter_map(|(text, line)| parse_line(text).map_err(|kind| EnvFileError { line, kind }).transpose()).collect()
}

fn parse_line(line: &[u8]) -> Result<Option<(String, String)>, EnvErrorKind> {
    if line.len() > MAX_LINE_BYTES {
        return Err(EnvErrorKind::TooLong);
    }
    let line = std::str::from_utf8(line).map_err(|_| EnvErrorKind::NotUtf8)?.trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    let (name, value) = line.split_once('=').ok_or(EnvErrorKind::MissingEquals)?;
    let name = name.trim_end();
    let name = name.strip_prefix("export ").unwrap_or(name).trim_start();
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '/'));
    if !is_valid {
        return Err(EnvErrorKind::InvalidName);
    }
    Ok(Some((name.to_owned(), parse_value(value.trim_start())?)))
}

/// Joins the bare, single-quoted and double-quoted parts of a value.
fn parse_value(mut rest: &str) -> Result<String, EnvErrorKind> {
    let mut value = String::new();
    while let Some(first) = rest.chars().next().filter(|first| *first != '#') {
        let length = match first {
            '\'' => rest[1..].find('\'').ok_or(EnvErrorKind::UnclosedQuote)? + 2,
            '"' => quoted_length(rest)?,
            _ => rest.find(['\'', '"', '#']).unwrap_or(rest.len()),
        };
        let (part, after) = rest.split_at(length);
        let part = if after.starts_with('#') { part.trim_end() } else { part };
        if part.contains(|c: char| c < ' ') {
            return Err(EnvErrorKind::ControlCharacter);
        }
        match first {
            '\'' => value.push_str(&part[1..length - 1]),
            '"' => value.push_str(&serde_json::from_str::<String>(part).map_err(|_| EnvErrorKind::InvalidEscape)?),
            _ => value.push_str(part),
        }
        rest = after;
    }
    if value.contains('\0') { Err(EnvErrorKind::ControlCharacter) } else { Ok(value) }
}

fn quoted_length(text: &str) -> Result<usize, EnvErrorKind> {
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'"' => return Ok(index + 1),
            b'\\' => _ = bytes.next(),
            _ => {}
        }
    }
    Err(EnvErrorKind::UnclosedQuote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_join_bare_and_quoted_parts() {
        let text = "\u{feff}# note\r\n\r\nexport A = b c # note\r\nB=x'#\\'\"\\n\\u00e4\"\\y\nc.d/e=\nD=a#b";
        let expected = [("A", "b c"), ("B", "x#\\\nä\\y"), ("c.d/e", ""), ("D", "a")];
        assert_eq!(parse_env_file(text.as_bytes()).unwrap(), expected.map(|(k, v)| (k.to_owned(), v.to_owned())));
    }

    #[test]
    fn parses_cr_line_endings_and_utf16() {
        let text = "\u{feff}# note\rA=1\r";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in [text.as_bytes(), &utf16] {
            assert_eq!(parse_env_file(content).unwrap(), [("A".to_owned(), "1".to_owned())]);
        }
    }

    #[test]
    fn error_reports_the_line_number_but_not_its_content() {
        for (line, kind) in [
            ("hunter2", EnvErrorKind::MissingEquals),
            ("a-b=hunter2", EnvErrorKind::InvalidName),
            ("A=\"hunter2", EnvErrorKind::UnclosedQuote),
            ("A=\"hunter2\\q\"", EnvErrorKind::InvalidEscape),
            ("A=hunter2\tb", EnvErrorKind::ControlCharacter),
            ("A=\"hunter2\\u0000\"", EnvErrorKind::ControlCharacter),
        ] {
            let error = parse_env_file(format!("OK=1\n{line}\n").as_bytes()).unwrap_err();
            assert_eq!(error, EnvFileError { line: 2, kind });
            assert!(!error.to_string().contains("hunter2"));
        }
    }
}
