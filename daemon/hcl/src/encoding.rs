//! From the bytes of a file, as editors and shells save it, to text.

/// Why bytes are not text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Probably Latin-1 or a Windows code page. Guessing which would change values silently.
    #[error("line {line} is not valid UTF-8; save the file with the encoding UTF-8")]
    NotUtf8 {
        /// The line of the first invalid byte, from 1.
        line: usize,
    },
    /// The file begins as UTF-16 but is cut off or has an unpaired surrogate.
    #[error("the file begins as UTF-16 but is not valid UTF-16; save it with the encoding UTF-8")]
    NotUtf16,
    /// The file has the byte order mark of UTF-32.
    #[error("the file is in UTF-32; save it with the encoding UTF-8")]
    Utf32,
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark. Line ends are left as they are.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(DecodeError::Utf32),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a mark, UTF-16 shows in the zero bytes of the ASCII characters that files begin with.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            DecodeError::NotUtf8 { line: rest[..error.valid_up_to()].split(|byte| *byte == b'\n').count() }
        }),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return Err(DecodeError::NotUtf16) };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().map_err(|_| DecodeError::NotUtf16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_give_the_same_text() {
        let text = "name = \"Zoë 🙂\"\r\n";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            let little: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [saved.as_bytes(), &little, &big] {
                assert_eq!(decode(bytes).as_deref(), Ok(text));
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        assert_eq!(decode(b"a = 1\nb = \"Zo\xeb\"\n"), Err(DecodeError::NotUtf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(DecodeError::NotUtf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(DecodeError::Utf32));
    }
}
