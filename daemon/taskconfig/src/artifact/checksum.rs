//! The `checksum` option of an artifact, and the checksum files that it can refer to.

use super::{SourceError, option_error};

/// A hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    /// MD5.
    Md5,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
}

/// The algorithms with their names and the number of digits in their sums.
const ALGORITHMS: [(Algorithm, &str, usize); 4] = [
    (Algorithm::Md5, "md5", 32),
    (Algorithm::Sha1, "sha1", 40),
    (Algorithm::Sha256, "sha256", 64),
    (Algorithm::Sha512, "sha512", 128),
];

/// The sum that a download must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedChecksum {
    /// How it is computed.
    pub algorithm: Algorithm,
    /// The sum in lower-case hexadecimal.
    pub hex: String,
}

/// The value of the option.
#[derive(Clone, PartialEq, Eq)]
pub enum Checksum {
    /// The sum itself.
    Sum(ExpectedChecksum),
    /// The URL of a checksum file in the format of `sha256sum`.
    FileUrl(String),
}

impl Checksum {
    /// Reads `ALGORITHM:HEX`, `HEX` or `file:URL`.
    pub fn parse(text: &str) -> Result<Self, SourceError> {
        let invalid = |reason: &str| option_error("checksum", reason);
        let usage = "must be md5, sha1, sha256 or sha512, a colon and the sum, or file: and an http(s) URL";
        let Some((name, value)) = text.trim().split_once(':') else {
            return ExpectedChecksum::from_hex(text.trim()).map(Self::Sum).ok_or_else(|| invalid(usage));
        };
        if name == "file" && (value.starts_with("http://") || value.starts_with("https://")) {
            return Ok(Self::FileUrl(value.to_owned()));
        }
        let entry = ALGORITHMS.into_iter().find(|(_, candidate, _)| candidate.eq_ignore_ascii_case(name));
        let (algorithm, name, digits) = entry.ok_or_else(|| invalid(usage))?;
        let sum = ExpectedChecksum::from_hex(value.trim()).filter(|sum| sum.algorithm == algorithm);
        sum.map(Self::Sum).ok_or_else(|| invalid(&format!("must have {digits} hexadecimal digits after {name}:")))
    }
}

impl ExpectedChecksum {
    /// Infers the algorithm from the sum's length.
    fn from_hex(hex: &str) -> Option<Self> {
        let (algorithm, ..) = ALGORITHMS.into_iter().find(|(.., digits)| *digits == hex.len())?;
        hex.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| Self { algorithm, hex: hex.to_ascii_lowercase() })
    }

    /// Finds the sum of a file in a list with lines `HEX  NAME`, `HEX *NAME` or `SHA256 (NAME) = HEX`. A line with only
    /// a sum matches any file. The list may be UTF-8 or UTF-16, as PowerShell writes it.
    pub fn find_in_list(list: &[u8], name: &str) -> Option<Self> {
        // Names outside ASCII are rare in such lists, so UTF-16 is read by dropping its zero bytes.
        let bytes: Vec<u8> = list.iter().copied().filter(|byte| *byte != 0).collect();
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.trim_start_matches(['\u{feff}', '\u{fffd}']).split(['\n', '\r']);
        let entries: Vec<(Self, &str)> = lines.filter_map(parse_list_line).collect();
        let exact = entries.iter().find(|(_, file)| file.trim_start_matches("./") == name);
        let by_basename =
            || entries.iter().find(|(_, file)| matches!(*file, "" | "-") || file.rsplit('/').next() == Some(name));
        exact.or_else(by_basename).map(|(sum, _)| sum.clone())
    }
}

fn parse_list_line(line: &str) -> Option<(ExpectedChecksum, &str)> {
    let line = line.trim();
    let (hex, file) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    if let Some(sum) = ExpectedChecksum::from_hex(hex) {
        return Some((sum, file.trim_start().trim_start_matches('*')));
    }
    let (prefix, hex) = line.rsplit_once('=')?;
    Some((ExpectedChecksum::from_hex(hex.trim())?, prefix.trim_end().strip_suffix(')')?.split_once('(')?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gnu_bsd_bare_and_utf16_checksum_files() {
        let (expected, other) = ("AB".repeat(32), "cd".repeat(32));
        let gnu = format!("{other}  old/a b.zip\r\n{expected} *./a b.zip\r\n");
        let utf16: Vec<u8> =
            format!("\u{feff}{expected}  a b.zip\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts =
            [gnu, format!("\u{feff}{expected}\n"), format!("SHA256 (x) = {other}\nSHA256 (dist/a b.zip) = {expected}")];
        for list in texts.map(String::into_bytes).into_iter().chain([utf16]) {
            assert_eq!(
                ExpectedChecksum::find_in_list(&list, "a b.zip"),
                Some(ExpectedChecksum { algorithm: Algorithm::Sha256, hex: "ab".repeat(32) })
            );
        }
        assert_eq!(ExpectedChecksum::find_in_list(format!("{other}  b.zip").as_bytes(), "a.zip"), None);
    }
}
