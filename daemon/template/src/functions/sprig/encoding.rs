//! The encoding, checksum and password hash functions of sprig, a Go template library.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::BASE32;

use super::random_bytes;
use crate::error::{CallError, CallResult, fail};
use crate::functions::encoding::{decode_base64, digest, escape_html, json, parse_json, pretty_json};
use crate::functions::{Function, exact};
use crate::value::Value;

const BCRYPT_COST: u32 = 10;

pub(super) static FUNCTIONS: &[Function] = &[
    exact("sprig_fromJson", 1, |c| c.str(0).map(|_| parse_json(c).unwrap_or(Value::Nil))),
    exact("sprig_mustFromJson", 1, parse_json),
    exact("sprig_toJson", 1, |c| Ok(escape_html(&json(c)?))),
    exact("sprig_mustToJson", 1, |c| Ok(escape_html(&json(c)?))),
    exact("sprig_toPrettyJson", 1, |c| Ok(escape_html(&pretty_json(c)?))),
    exact("sprig_mustToPrettyJson", 1, |c| Ok(escape_html(&pretty_json(c)?))),
    exact("sprig_toRawJson", 1, |c| Ok(json(c)?.into())),
    exact("sprig_mustToRawJson", 1, |c| Ok(json(c)?.into())),
    exact("sprig_b64enc", 1, |c| Ok(STANDARD.encode(c.bytes(0)?).into())),
    exact("sprig_b64dec", 1, |c| decode_base64(&STANDARD, c.str(0)?).map(Value::from_bytes)),
    exact("sprig_b32enc", 1, |c| Ok(BASE32.encode(c.bytes(0)?).into())),
    exact("sprig_b32dec", 1, |c| BASE32.decode(c.bytes(0)?).map(Value::from_bytes).map_err(CallError::new)),
    exact("sprig_sha1sum", 1, digest::<sha1::Sha1>),
    exact("sprig_sha256sum", 1, digest::<sha2::Sha256>),
    exact("sprig_sha512sum", 1, digest::<sha2::Sha512>),
    exact("sprig_adler32sum", 1, |c| Ok(adler2::adler32_slice(c.bytes(0)?).to_string().into())),
    exact("sprig_bcrypt", 1, |c| Ok(bcrypt(c.bytes(0)?)?.into())),
    exact("sprig_htpasswd", 2, |c| match c.str(0)? {
        user if user.contains(':') => fail!("the user's name contains a colon"),
        user => Ok(format!("{user}:{}", bcrypt(c.bytes(1)?)?).into()),
    }),
];

fn bcrypt(password: &[u8]) -> CallResult<String> {
    if password.len() > 72 {
        fail!("the password is longer than 72 bytes");
    }
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, random_bytes()?).map_err(CallError::new)?;
    Ok(hash.format_for_version(bcrypt::Version::TwoA))
}
