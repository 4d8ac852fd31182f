//! Decodes text files as editors and shells save them.

use std::borrow::Cow;

/// The reason why bytes cannot be decoded. Lines and columns start at 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Probably Latin-1 or a Windows code page. Guessing which one would change values silently.
    #[error("line {line} is not valid UTF-8 at column {column} (Latin-1?); save the file with the encoding UTF-8")]
    NotUtf8 {
        /// The line of the first invalid byte.
        line: usize,
        /// The column of the first invalid byte.
        column: usize,
    },
    /// The data contains a NUL byte, which no text file does.
    #[error("the file is binary, not text (NUL byte at line {line}, column {column}); check the file name")]
    Binary {
        /// The line of the first NUL byte.
        line: usize,
        /// The column of the first NUL byte.
        column: usize,
    },
    /// The file begins as UTF-16 but is truncated or has an unpaired surrogate.
    #[error("the file begins as UTF-16 but is not valid UTF-16; save it with the encoding UTF-8")]
    NotUtf16,
    /// The file has the byte order mark of UTF-32.
    #[error("the file is in UTF-32; save it with the encoding UTF-8")]
    Utf32,
}

/// Decodes a file that will be parsed: UTF-8 or UTF-16, with or without a byte order mark.
///
/// If the file's line ends are lone CRs, they become LFs. CRLF is kept, and so is a lone CR in a file with LF line
/// ends, where it may be part of a value.
///
/// # Errors
///
/// Fails for any other encoding and for binary data.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let decoded = decode_verbatim(bytes);
    let content = match &decoded {
        Ok(text) => text.as_bytes(),
        Err(DecodeError::NotUtf8 { .. }) => bytes,
        Err(_) => return decoded,
    };
    if let Some(offset) = content.iter().position(|byte| *byte == 0) {
        let (line, column) = position_after(&content[..offset]);
        return Err(DecodeError::Binary { line, column });
    }
    decoded.map(|text| if has_cr_line_ends(&text) { normalize_bom_and_newlines(&text).into_owned() } else { text })
}

/// Applies the byte order mark and line end rules of [`decode`] to text that did not come through it.
pub fn normalize_bom_and_newlines(text: &str) -> Cow<'_, str> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if has_cr_line_ends(text) {
        Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n"))
    } else {
        Cow::Borrowed(text)
    }
}

/// Like [`decode`], but keeps every character, including CR and NUL. Use it for content that is passed on unparsed.
///
/// # Errors
///
/// Fails if the bytes are neither UTF-8 nor UTF-16.
pub fn decode_verbatim(bytes: &[u8]) -> Result<String, DecodeError> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(DecodeError::Utf32),
        [0xff, 0xfe, rest @ ..] => decode_utf16_bytes(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16_bytes(rest, u16::from_be_bytes),
        // Without a byte order mark, the zero bytes of leading ASCII characters identify UTF-16.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => decode_utf16_bytes(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => decode_utf16_bytes(bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            let (line, column) = position_after(&rest[..error.valid_up_to()]);
            DecodeError::NotUtf8 { line, column }
        }),
    }
}

/// Ignores trailing line ends, because tools append an LF to a file that lacks one.
fn has_cr_line_ends(text: &str) -> bool {
    let body = text.trim_end_matches(['\r', '\n']);
    !body.contains('\n') && (body.contains('\r') || text.ends_with('\r'))
}

/// Returns the line and column of the byte that follows `prefix`.
fn position_after(prefix: &[u8]) -> (usize, usize) {
    let text = String::from_utf8_lossy(prefix).replace("\r\n", "\n");
    let last_line = text.rsplit(['\r', '\n']).next().unwrap_or_default();
    (text.matches(['\r', '\n']).count() + 1, last_line.chars().count() + 1)
}

fn decode_utf16_bytes(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return Err(DecodeError::NotUtf16) };
    char::decode_utf16(pairs.iter().copied().map(to_code_unit))
        .collect::<Result<_, _>>()
        .map_err(|_| DecodeError::NotUtf16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_decode_to_the_same_text() {
        let text = "name = \"Zoë 🙂\"\r\n";
        for variant in [text.to_owned(), format!("\u{feff}{text}")] {
            let little_endian: Vec<u8> = variant.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big_endian: Vec<u8> = variant.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [variant.as_bytes(), &little_endian, &big_endian] {
                assert_eq!(decode(bytes).as_deref(), Ok(text));
            }
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_a_specific_error() {
        assert_eq!(decode(b"a = 1\nb = \"Zo\xeb\"\n"), Err(DecodeError::NotUtf8 { line: 2, column: 8 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(DecodeError::NotUtf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(DecodeError::Utf32));
        assert_eq!(decode(b"\x1f\x8b\x08\0"), Err(DecodeError::Binary { line: 1, column: 4 }));
        assert_eq!(decode(b"a\r\nb\0"), Err(DecodeError::Binary { line: 2, column: 2 }));
    }

    #[test]
    fn lone_cr_ends_a_line_only_in_a_file_without_lf() {
        assert_eq!(decode(b"# a\rb = 1\r").as_deref(), Ok("# a\nb = 1\n"));
        assert_eq!(decode(b"# a\rb = 1\n").as_deref(), Ok("# a\nb = 1\n"));
        assert_eq!(decode(b"a\rb\nc\n").as_deref(), Ok("a\rb\nc\n"));
        assert_eq!(decode_verbatim(b"ab\rc\0").as_deref(), Ok("ab\rc\0"));
    }
}
