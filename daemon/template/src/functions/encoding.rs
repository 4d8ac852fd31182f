//! consul-template's functions for JSON, YAML, TOML, base64 and hashes.

use base64::Engine as _;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use sha2::Digest;

use super::{Call, Function, fixed_arity, toml};
use crate::error::{CallError, CallResult, fail};
use crate::value::{MapKind, Value};

pub(super) static FUNCTIONS: &[Function] =
    &[
        fixed_arity("toJSON", 1, |c| Ok(escape_html(&json(c)?))),
        fixed_arity("toJSONPretty", 1, |c| Ok(escape_html(&pretty_json(c)?))),
        fixed_arity("toUnescapedJSON", 1, |c| Ok(json(c)?.into())),
        fixed_arity("toUnescapedJSONPretty", 1, |c| Ok(pretty_json(c)?.into())),
        fixed_arity("toYAML", 1, |c| Ok(serde_norway::to_string(c.value(0)).map_err(CallError::new)?.trim().into())),
        fixed_arity("toTOML", 1, |c| Ok(toml::encode_document(c.map(0)?)?.trim().into())),
        fixed_arity("parseJSON", 1, |c| {
            if c.str(0)?.is_empty() { Ok(Value::empty_map(MapKind::Any)) } else { parse_json(c) }
        }),
        fixed_arity("parseYAML", 1, |c| {
            if c.str(0)?.is_empty() { Ok(Value::empty_map(MapKind::Any)) } else { parse_yaml(c) }
        }),
        fixed_arity("base64Encode", 1, |c| Ok(STANDARD.encode(c.bytes(0)?).into())),
        fixed_arity("base64URLEncode", 1, |c| Ok(URL_SAFE.encode(c.bytes(0)?).into())),
        fixed_arity("base64Decode", 1, |c| decode_base64(&STANDARD, c.str(0)?).map(Value::from_bytes)),
        fixed_arity("base64URLDecode", 1, |c| decode_base64(&URL_SAFE, c.str(0)?).map(Value::from_bytes)),
        fixed_arity("md5sum", 1, digest::<md5::Md5>),
        fixed_arity("sha256Hex", 1, digest::<sha2::Sha256>),
        fixed_arity("hmacSHA256Hex", 2, |c| {
            let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, c.bytes(1)?);
            Ok(hex(ring::hmac::sign(&key, c.bytes(0)?).as_ref()))
        }),
    ];

pub(super) fn json(call: &Call<'_>) -> CallResult<String> {
    serde_json::to_string(call.value(0)).map_err(CallError::new)
}

pub(super) fn pretty_json(call: &Call<'_>) -> CallResult<String> {
    serde_json::to_string_pretty(call.value(0)).map_err(CallError::new)
}

/// Escapes what Go's encoder escapes by default. In JSON these characters occur only inside strings.
pub(super) fn escape_html(json: &str) -> Value {
    let escape = |text: String, c: char| text.replace(c, &format!("\\u{:04x}", u32::from(c)));
    ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(json.to_owned(), escape).into()
}

pub(super) fn parse_json(call: &Call<'_>) -> CallResult {
    fn convert(value: &serde_json::Value) -> Value {
        match value {
            serde_json::Value::Null => Value::Nil,
            serde_json::Value::Bool(value) => Value::Bool(*value),
            serde_json::Value::Number(number) => number.as_f64().map_or(Value::Nil, Value::Float),
            serde_json::Value::String(text) => text.into(),
            serde_json::Value::Array(items) => Value::list(items.iter().map(convert)),
            serde_json::Value::Object(map) => Value::map(MapKind::Any, map.iter().map(|(k, v)| (k, convert(v)))),
        }
    }
    Ok(convert(&serde_json::from_str(&nomadd_text::normalize_bom_and_newlines(call.str(0)?)).map_err(CallError::new)?))
}

fn parse_yaml(call: &Call<'_>) -> CallResult {
    use serde_norway::Value as Yaml;
    fn convert(value: &Yaml) -> Value {
        match value {
            Yaml::Null => Value::Nil,
            Yaml::Bool(value) => Value::Bool(*value),
            Yaml::Number(number) => {
                number.as_i64().map(Value::Int).or(number.as_f64().map(Value::Float)).unwrap_or(Value::Nil)
            }
            Yaml::String(text) => text.into(),
            Yaml::Sequence(items) => Value::list(items.iter().map(convert)),
            Yaml::Mapping(map) => {
                Value::map(MapKind::Any, map.iter().map(|(k, v)| (convert(k).to_string(), convert(v))))
            }
            Yaml::Tagged(tagged) => convert(&tagged.value),
        }
    }
    let mut document: Yaml =
        serde_norway::from_str(&nomadd_text::normalize_bom_and_newlines(call.str(0)?)).map_err(CallError::new)?;
    document.apply_merge().map_err(CallError::new)?;
    Ok(convert(&document))
}

/// Decodes base64 and skips line breaks, as Go does.
pub(super) fn decode_base64(alphabet: &GeneralPurpose, text: &str) -> CallResult<Vec<u8>> {
    match alphabet.decode(text.replace(['\r', '\n'], "")) {
        Ok(bytes) => Ok(bytes),
        Err(_) => fail!("illegal base64 data"),
    }
}

pub(super) fn digest<D: Digest>(call: &Call<'_>) -> CallResult {
    Ok(hex(&D::digest(call.bytes(0)?)))
}

fn hex(bytes: &[u8]) -> Value {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into()
}
