//! The rejection message of a listener: a text in an HTTP/2 GOAWAY frame, sent before anything else.
//!
//! It reaches the dialer even if the two sides disagree about TLS. The dialer parses it from the first bytes received.

/// Rejections are at most this long, in bytes.
pub(crate) const MAX_REJECTION_SIZE: usize = 1024;
const TEXT_PREFIX: &[u8] = b"nomadd: ";
const FRAME_HEADER_SIZE: usize = 9;
const GOAWAY: u8 = 7;
const SETTINGS: u8 = 4;
const INADEQUATE_SECURITY: u8 = 12;
const ENHANCE_YOUR_CALM: u8 = 11;

/// Why a connection is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionKind {
    /// A setting of one side is wrong.
    Security,
    /// Too many connections.
    Busy,
}

/// Encodes a rejection: an empty SETTINGS frame, as HTTP/2 demands, and the GOAWAY frame.
pub(crate) fn encode(kind: RejectionKind, explanation: &str) -> Vec<u8> {
    let code = match kind {
        RejectionKind::Security => INADEQUATE_SECURITY,
        RejectionKind::Busy => ENHANCE_YOUR_CALM,
    };
    let mut text = explanation.as_bytes().to_vec();
    text.truncate(MAX_REJECTION_SIZE - 2 * FRAME_HEADER_SIZE - 8 - TEXT_PREFIX.len());
    let length = u16::try_from(8 + TEXT_PREFIX.len() + text.len()).unwrap_or_default().to_be_bytes();
    let mut bytes = vec![0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    bytes.extend([0, length[0], length[1], GOAWAY, 0, 0, 0, 0, 0]);
    bytes.extend([0, 0, 0, 0, 0, 0, 0, code]);
    bytes.extend(TEXT_PREFIX);
    bytes.extend(text);
    bytes
}

/// Parses a rejection from the first bytes of a connection.
pub(crate) fn parse(bytes: &[u8]) -> Option<(RejectionKind, String)> {
    let goaway = bytes.get(FRAME_HEADER_SIZE..)?;
    let kind = match (bytes.get(3)?, goaway.get(3)?, goaway.get(FRAME_HEADER_SIZE + 7)?) {
        (&SETTINGS, &GOAWAY, &INADEQUATE_SECURITY) => RejectionKind::Security,
        (&SETTINGS, &GOAWAY, &ENHANCE_YOUR_CALM) => RejectionKind::Busy,
        _ => return None,
    };
    let length = usize::from(u16::from_be_bytes([*goaway.get(1)?, *goaway.get(2)?]));
    let payload = goaway.get(FRAME_HEADER_SIZE + 8..)?;
    let payload = payload.get(..length.saturating_sub(8).min(payload.len()))?;
    Some((kind, String::from_utf8_lossy(payload.strip_prefix(TEXT_PREFIX)?).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_round_trips_and_other_bytes_are_ignored() {
        assert_eq!(parse(&encode(RejectionKind::Busy, "too many")), Some((RejectionKind::Busy, "too many".to_owned())));
        assert_eq!(parse(&encode(RejectionKind::Security, &"x".repeat(5000))).map(|(_, text)| text.len()), Some(990));
        for length in 0..40 {
            drop(parse(&encode(RejectionKind::Busy, "too many")[..length]));
        }
        assert_eq!(parse(b"HTTP/1.1 400 Bad Request\r\n\r\n"), None);
        assert_eq!(parse(&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 100]), None);
    }
}
