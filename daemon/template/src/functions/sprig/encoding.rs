//! The encoding, checksum and password hash functions of sprig, a Go template library.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::BASE32;

use super::random_bytes;
use crate::error::{CallError, CallResult, fail};
use crate::functions::encoding::{decode_base64, digest, escape_html, json, parse_json, pretty_json};
use crate::functions::{Function, fixed_arity};
use crate::value::Value;

const BCRYPT_COST: u32 = 10;

pub(super) static FUNCTIONS: &[Function] = &[
    fixed_arity("sprig_fromJson", 1, |c| c.str(0).map(|_| parse_json(c).unwrap_or(Value::Nil))),
    fixed_arity("sprig_mustFromJson", 1, parse_json),
    fixed_arity("sprig_toJson", 1, |c| Ok(escape_html(&json(c)?))),
    fixed_arity("sprig_mustToJson", 1, |c| Ok(escape_html(&json(c)?))),
    fixed_arity("sprig_toPrettyJson", 1, |c| Ok(escape_html(&pretty_json(c)?))),
    fixed_arity("sprig_mustToPrettyJson", 1, |c| Ok(escape_html(&pretty_json(c)?))),
    fixed_arity("sprig_toRawJson", 1, |c| Ok(json(c)?.into())),
    fixed_arity("sprig_mustToRawJson", 1, |c| Ok(json(c)?.into())),
    fixed_arity("sprig_b64enc", 1, |c| Ok(STANDARD.encode(c.bytes(0)?).into())),
    fixed_arity("sprig_b64dec", 1, |c| decode_base64(&STANDARD, c.str(0)?).map(Value::from_bytes)),
    fixed_arity("sprig_b32enc", 1, |c| Ok(BASE32.encode(c.bytes(0)?).into())),
    fixed_arity("sprig_b32dec", 1, |c| BASE32.decode(c.bytes(0)?).map(Value::from_bytes).map_err(CallError::new)),
    fixed_arity("sprig_sha1sum", 1, digest::<sha1::Sha1>),
    fixed_arity("sprig_sha256sum", 1, digest::<sha2::Sha256>),
    fixed_arity("sprig_sha512sum", 1, digest::<sha2::Sha512>),
    fixed_arity("sprig_adler32sum", 1, |c| Ok(adler2::adler32_slice(c.bytes(0)?).to_string().into())),
    fixed_arity("sprig_bcrypt", 1, |c| Ok(bcrypt(c.bytes(0)?)?.into())),
    fixed_arity("sprig_htpasswd", 2, |c| match c.str(0)? {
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
