//! Parses IDs, ID prefixes and ID-based paging tokens from paths and parameters.

use nomadd_model::InvalidId;

use crate::error::ApiError;

/// Parses a full ID, and rejects a short one with Nomad's message. `kind` names the object type in that message.
pub fn parse<T: std::str::FromStr<Err = InvalidId>>(text: &str, kind: &str) -> Result<T, ApiError> {
    match text.parse() {
        Ok(id) if !text.is_empty() => Ok(id),
        Err(InvalidId::Malformed(_)) => {
            Err(ApiError::internal(format!("{kind} lookup failed: invalid UUID {text:?}: it must be hexadecimal")))
        }
        _ => Err(ApiError::internal(format!("{kind} lookup failed: index error: UUID must be 36 characters"))),
    }
}

/// Validates an ID prefix: hexadecimal and of even length, ignoring dashes. Returns its hexadecimal digits.
pub fn parse_prefix(text: &str, kind: &str) -> Result<String, ApiError> {
    let hex: String = text.chars().filter(|c| *c != '-').collect();
    let lookup_error = |reason: String| ApiError::internal(format!("{kind} lookup failed: index error: {reason}"));
    if hex.len() % 2 == 1 {
        return Err(lookup_error("Input (without hyphens) must be even length".into()));
    }
    if let Some(invalid) = hex.chars().find(|c| !c.is_ascii_hexdigit()) {
        return Err(lookup_error(format!(
            "Invalid UUID: encoding/hex: invalid byte: U+{:04X} {invalid:?}",
            u32::from(invalid)
        )));
    }
    Ok(hex.to_ascii_lowercase())
}

/// Whether an ID starts with the hexadecimal digits of `prefix`.
pub fn has_prefix(id: &[u8; 16], prefix: &str) -> bool {
    prefix.len() <= 32
        && prefix.as_bytes().chunks(2).zip(id).all(|(digits, byte)| {
            std::str::from_utf8(digits).ok().and_then(|digits| u8::from_str_radix(digits, 16).ok()) == Some(*byte)
        })
}

/// The paging token for a list sorted by ID, or by creation (`<CreateIndex>.<ID>`).
pub fn format_page_token(by_id: bool, create_index: u64, id: impl std::fmt::Display) -> String {
    if by_id { id.to_string() } else { format!("{create_index}.{id}") }
}

/// Parses a paging token into its sort key.
pub fn parse_page_token<T: std::str::FromStr>(by_id: bool, token: &str) -> Option<(u64, T)> {
    if by_id {
        return Some((0, token.parse().ok()?));
    }
    let (index, id) = token.split_once('.')?;
    Some((index.parse().ok()?, id.parse().ok()?))
}
