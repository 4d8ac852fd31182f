//! The rejection message of a listener: a text in an HTTP/2 GOAWAY frame, sent before anything else.
//!
//! It reaches the dialer even if the two sides disagree about TLS. The dialer parses it from the first bytes received.

/// Rejections are at most this long, in bytes.
pub(crate) const MAX_REFUSAL: usize = 1024;
const MARK: &[u8] = b"nomadd: ";
const FRAME: usize = 9;
const GOAWAY: u8 = 7;
const SETTINGS: u8 = 4;
const INADEQUATE_SECURITY: u8 = 12;
const ENHANCE_YOUR_CALM: u8 = 11;

/// Why a connection is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A setting of one side is wrong.
    Security,
    /// Too many connections.
    Busy,
}

/// Encodes a rejection: an empty SETTINGS frame, as HTTP/2 demands, and the GOAWAY frame.
pub(crate) fn write(why: Refusal, explanation: &str) -> Vec<u8> {
    let code = match why {
        Refusal::Security => INADEQUATE_SECURITY,
        Refusal::Busy => ENHANCE_YOUR_CALM,
    };
    let mut text = explanation.as_bytes().to_vec();
    text.truncate(MAX_REFUSAL - 2 * FRAME - 8 - MARK.len());
    let length = u16::try_from(8 + MARK.len() + text.len()).unwrap_or_default().to_be_bytes();
    let mut bytes = vec![0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    bytes.extend([0, length[0], length[1], GOAWAY, 0, 0, 0, 0, 0]);
    bytes.extend([0, 0, 0, 0, 0, 0, 0, code]);
    bytes.extend(MARK);
    bytes.extend(text);
    bytes
}

/// Parses a rejection from the first bytes of a connection.
pub(crate) fn read(bytes: &[u8]) -> Option<(Refusal, String)> {
    let goaway = bytes.get(FRAME..)?;
    let code = match (bytes.get(3)?, goaway.get(3)?, goaway.get(FRAME + 7)?) {
        (&SETTINGS, &GOAWAY, &INADEQUATE_SECURITY) => Refusal::Security,
        (&SETTINGS, &GOAWAY, &ENHANCE_YOUR_CALM) => Refusal::Busy,
        _ => return None,
    };
    let length = usize::from(u16::from_be_bytes([*goaway.get(1)?, *goaway.get(2)?]));
    let payload = goaway.get(FRAME + 8..)?;
    let payload = payload.get(..length.saturating_sub(8).min(payload.len()))?;
    Some((code, String::from_utf8_lossy(payload.strip_prefix(MARK)?).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_round_trips_and_other_bytes_are_ignored() {
        assert_eq!(read(&write(Refusal::Busy, "too many")), Some((Refusal::Busy, "too many".to_owned())));
        assert_eq!(read(&write(Refusal::Security, &"x".repeat(5000))).map(|(_, text)| text.len()), Some(990));
        for cut in 0..40 {
            drop(read(&write(Refusal::Busy, "too many")[..cut]));
        }
        assert_eq!(read(b"HTTP/1.1 400 Bad Request\r\n\r\n"), None);
        assert_eq!(read(&[0, 0, 6, 4, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 100]), None);
    }
}
