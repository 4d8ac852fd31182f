//! Removes secrets, such as the values of Nomad variables, from template error messages, which end up in task events.

const REDACTED: &str = "[redacted]";
/// The minimum length of a secret that is redacted outside quotes. A shorter one would match inside ordinary words, and
/// is redacted only where it is quoted.
const MIN_UNQUOTED_BYTES: usize = 4;

/// Replaces each secret, and each quoted string that is not from the template: it may be part of a secret or derived
/// from one.
pub(crate) fn redact(message: &str, template: &str, mut secrets: Vec<&str>) -> String {
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    let long_enough = secrets.into_iter().filter(|secret| secret.len() >= MIN_UNQUOTED_BYTES);
    let message = long_enough.fold(message.to_owned(), |message, secret| message.replace(secret, REDACTED));
    let mut result = String::new();
    let mut rest = message.as_str();
    while let Some(start) = rest.find(['"', '`']) {
        let (before, inside) = rest.split_at(start + 1);
        let quote = &before[start..];
        let (quoted, after) = inside.split_at(find_closing_quote(inside, quote).unwrap_or(inside.len()));
        result.extend([before, if template.contains(quoted) { quoted } else { REDACTED }, quote]);
        rest = after.get(1..).unwrap_or_default();
    }
    result + rest
}

fn find_closing_quote(text: &str, quote: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate();
    while let Some((index, byte)) = bytes.next() {
        if quote.as_bytes() == [byte] {
            return Some(index);
        } else if byte == b'\\' {
            bytes.next();
        }
    }
    None
}
