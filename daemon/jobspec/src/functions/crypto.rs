//! Hashes, UUIDs and `rsadecrypt`. Random values are derived from the caller's seed.
//!
//! `charge_budget` counts slow operations, in bytes, against the budget: the limit on evaluating one job file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use num_bigint::BigUint;
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};

use super::{Arguments, Function, FunctionError, FunctionResult};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    Function { name: "bcrypt", parameters: &["str", "cost?"], run: bcrypt },
    Function { name: "md5", parameters: &["str"], run: hash::<Md5> },
    Function { name: "rsadecrypt", parameters: &["ciphertext", "privatekey"], run: rsadecrypt },
    Function { name: "sha1", parameters: &["str"], run: hash::<Sha1> },
    Function { name: "sha256", parameters: &["str"], run: hash::<Sha256> },
    Function { name: "sha512", parameters: &["str"], run: hash::<Sha512> },
    Function { name: "uuidv4", parameters: &[], run: |a| Ok(Value::text(format_uuid(random_bytes(a), 4))) },
    Function { name: "uuidv5", parameters: &["namespace", "name"], run: uuidv5 },
];

fn hash<D: Digest>(a: &Arguments<'_>) -> FunctionResult {
    Ok(Value::text(hex(&D::digest(a.text(0)?.as_bytes()))))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns sixteen bytes that are unpredictable without the seed.
fn random_bytes(a: &Arguments<'_>) -> [u8; 16] {
    let mut digest = Sha256::new();
    digest.update(b"nomadd-jobspec");
    digest.update(a.context.seed.to_le_bytes());
    digest.update(a.context.now.unix_nanos().to_le_bytes());
    digest.update(a.context.next_random_counter().to_le_bytes());
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest.finalize()[..16]);
    bytes
}

fn format_uuid(mut bytes: [u8; 16], version: u8) -> String {
    bytes[6] = (bytes[6] & 0x0f) | (version << 4);
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let text = hex(&bytes);
    [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]].join("-")
}

fn uuidv5(a: &Arguments<'_>) -> FunctionResult {
    let (namespace, name) = (a.text(0)?, a.text(1)?);
    // RFC 4122, appendix C: the four names differ in one byte.
    let well_known = |last: u8| {
        Some([0x6b, 0xa7, 0xb8, last, 0x9d, 0xad, 0x11, 0xd1, 0x80, 0xb4, 0x00, 0xc0, 0x4f, 0xd4, 0x30, 0xc8])
    };
    let namespace_id = match &*namespace {
        "dns" => well_known(0x10),
        "url" => well_known(0x11),
        "oid" => well_known(0x12),
        "x500" => well_known(0x14),
        other => parse_uuid(other),
    };
    let namespace_id = namespace_id.ok_or_else(|| {
        FunctionError::Argument(0, format!("unknown namespace {namespace:?}; dns, url, oid, x500 or a UUID is needed"))
    })?;
    let mut digest = Sha1::new();
    digest.update(namespace_id);
    digest.update(name.as_bytes());
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest.finalize()[..16]);
    Ok(Value::text(format_uuid(bytes, 5)))
}

fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    if text.len() != 36 || digits.len() != 32 || !digits.is_ascii() {
        return None;
    }
    let mut bytes = [0; 16];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(bytes)
}

fn bcrypt(a: &Arguments<'_>) -> FunctionResult {
    let text = a.text(0)?;
    let cost = if a.len() > 1 { a.integer(1)? } else { 10 };
    let Some(cost) = u32::try_from(cost).ok().filter(|cost| (4..=31).contains(cost)) else {
        return Err(FunctionError::Argument(1, format!("the cost is {cost}, but must be between 4 and 31")));
    };
    // A cost of 10 takes about 50 ms. The budget rejects costs that would take minutes.
    a.charge_budget(1 << (cost + 14).min(63))?;
    let parts = bcrypt::hash_with_salt(text.as_bytes(), cost, random_bytes(a))
        .map_err(|error| FunctionError::Call(error.to_string()))?;
    Ok(Value::text(parts.format_for_version(bcrypt::Version::TwoA)))
}

/// Decrypts PKCS #1 v1.5 ciphertext with a private key in PEM form.
fn rsadecrypt(a: &Arguments<'_>) -> FunctionResult {
    let ciphertext = STANDARD
        .decode(a.text(0)?.as_bytes())
        .map_err(|_| FunctionError::Argument(0, "ciphertext must be base64".to_owned()))?;
    let (modulus, exponent) = parse_private_key(&a.text(1)?).ok_or_else(|| {
        FunctionError::Argument(1, "failed to parse key: an RSA private key in PEM form is required".to_owned())
    })?;
    let key_len = modulus.bits().div_ceil(8) as usize;
    if !(64..=1024).contains(&key_len) {
        return Err(FunctionError::Argument(1, "an RSA key may have 512 to 8192 bits".to_owned()));
    }
    a.charge_budget((key_len * key_len * key_len / 64) as u64)?;
    let decrypt_error =
        || FunctionError::Call("failed to decrypt: the ciphertext was not made for this key".to_owned());
    let number = BigUint::from_bytes_be(&ciphertext);
    if ciphertext.len() != key_len || number >= modulus {
        return Err(decrypt_error());
    }
    let plaintext = number.modpow(&exponent, &modulus).to_bytes_be();
    // 00 02, at least eight bytes that are not zero, 00, the message; the leading zero is lost in the number.
    let end = plaintext.iter().position(|byte| *byte == 0).filter(|end| *end >= 9).ok_or_else(decrypt_error)?;
    if plaintext.len() != key_len - 1 || plaintext[0] != 2 {
        return Err(decrypt_error());
    }
    String::from_utf8(plaintext[end + 1..].to_vec())
        .map(Value::text)
        .map_err(|_| "the decrypted text is not valid UTF-8".into())
}

/// Returns the modulus and private exponent of a PKCS #1 or PKCS #8 key.
fn parse_private_key(pem: &str) -> Option<(BigUint, BigUint)> {
    let start = pem.find("-----BEGIN ")?;
    let body = &pem[start..];
    let body = &body[body[11..].find("-----")? + 16..];
    let body: String = body[..body.find("-----END")?].split_whitespace().collect();
    let der = STANDARD.decode(body).ok()?;
    let (0x30, mut key, _) = split_der_element(&der)? else { return None };
    let (0x02, _, rest) = split_der_element(key)? else { return None };
    if let (0x30, _, rest) = split_der_element(rest)? {
        // PKCS #8: the algorithm, then an octet string that holds the PKCS #1 key.
        let (0x04, inner, _) = split_der_element(rest)? else { return None };
        let (0x30, inner, _) = split_der_element(inner)? else { return None };
        key = inner;
    }
    let (_, _, rest) = split_der_element(key)?;
    let (0x02, modulus, rest) = split_der_element(rest)? else { return None };
    let (0x02, _, rest) = split_der_element(rest)? else { return None };
    let (0x02, exponent, _) = split_der_element(rest)? else { return None };
    Some((BigUint::from_bytes_be(modulus), BigUint::from_bytes_be(exponent)))
}

/// Splits off one DER element, and returns its tag, its content and the remaining bytes.
fn split_der_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, mut rest) = rest.split_first()?;
    let mut length = usize::from(first);
    if first & 0x80 != 0 {
        let count = usize::from(first & 0x7f);
        if count > 4 || rest.len() < count {
            return None;
        }
        length = rest[..count].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
        rest = &rest[count..];
    }
    if rest.len() < length {
        return None;
    }
    let (content, rest) = rest.split_at(length);
    Some((tag, content, rest))
}
