//! RS256 keys and the workload identities that they sign.
//!
//! The `rsa` crate only generates keys. Signing and verifying use `ring`, whose private-key operation takes constant
//! time.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_SHA256, RsaKeyPair, UnparsedPublicKey};
use rsa::pkcs1::EncodeRsaPrivateKey as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;

const KEY_BITS: usize = 2048;

/// The longest token that is verified, in bytes.
pub const MAX_TOKEN_BYTES: usize = 32 << 10;

/// A key cannot be generated or used.
#[derive(Debug, thiserror::Error)]
#[error("the key that signs identities cannot be {0}")]
pub struct KeyError(&'static str);

/// A new key, with both parts as PKCS #1 in DER.
pub struct KeyPair {
    /// The private part.
    pub private: Vec<u8>,
    /// The public part.
    pub public: Vec<u8>,
}

/// Generates a key. This takes up to several seconds, so it must not run on an async worker thread.
pub fn generate() -> Result<KeyPair, KeyError> {
    let key = rsa::PrivateKey::new(&mut getrandom::SysRng, KEY_BITS).map_err(|_| KeyError("generated"))?;
    let private = key.to_pkcs1_der().map_err(|_| KeyError("encoded"))?.as_bytes().to_vec();
    let public = RsaKeyPair::from_der(&private).map_err(|_| KeyError("read"))?.public().as_ref().to_vec();
    Ok(KeyPair { private, public })
}

/// Signs claims as a JWT.
pub fn sign(private: &[u8], key_id: &str, claims: &impl Serialize) -> Result<String, KeyError> {
    let key = RsaKeyPair::from_der(private).map_err(|_| KeyError("read"))?;
    let claims = serde_json::to_vec(claims).map_err(|_| KeyError("used for these claims"))?;
    let message = format!("{}.{}", encoded_header(key_id), URL_SAFE_NO_PAD.encode(claims));
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message.as_bytes(), &mut signature)
        .map_err(|_| KeyError("used"))?;
    Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Returns the claims of a token that [`sign`] created with this key. The header must equal the one that `sign` writes,
/// so a token cannot choose its algorithm. The caller must check the times.
pub fn verify<T: DeserializeOwned>(public: &[u8], key_id: &str, token: &str) -> Option<T> {
    let (message, signature) = token.rsplit_once('.').filter(|_| token.len() <= MAX_TOKEN_BYTES)?;
    let (_, claims) = message.split_once('.').filter(|(actual, _)| *actual == encoded_header(key_id))?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, public).verify(message.as_bytes(), &signature).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
}

/// A public key as a member of a JWKS.
pub fn jwk(public: &[u8], key_id: &str) -> Option<Value> {
    let (_, key) = RSAPublicKey::from_der(public).ok()?;
    // DER puts a zero before an integer whose top bit is set, and a JWK must not have it.
    let encode = |integer: &[u8]| URL_SAFE_NO_PAD.encode(integer.strip_prefix(&[0]).unwrap_or(integer));
    let (n, e) = (encode(key.modulus), encode(key.exponent));
    Some(json!({"use": "sig", "kty": "RSA", "kid": key_id, "alg": "RS256", "n": n, "e": e}))
}

fn encoded_header(key_id: &str) -> String {
    URL_SAFE_NO_PAD.encode(json!({"alg": "RS256", "kid": key_id, "typ": "JWT"}).to_string())
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};

    use super::*;

    #[test]
    fn signed_token_verifies_by_key_and_jwk_and_tampered_tokens_do_not() {
        let KeyPair { private, public } = generate().unwrap();
        let claims = json!({"sub": "web", "exp": 4_000_000_000_u64});
        let token = sign(&private, "k1", &claims).unwrap();
        assert_eq!(verify(&public, "k1", &token), Some(claims.clone()));

        let key = DecodingKey::from_jwk(&serde_json::from_value(jwk(&public, "k1").unwrap()).unwrap()).unwrap();
        assert_eq!(
            jsonwebtoken::decode::<Value>(&token, &key, &Validation::new(Algorithm::RS256)).unwrap().claims,
            claims
        );

        let [head, body, signature] = token.split('.').collect::<Vec<_>>().try_into().unwrap();
        let other_claims = format!("{head}.{}.{signature}", URL_SAFE_NO_PAD.encode(r#"{"sub":"db"}"#));
        let unsigned = format!("{}.{body}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"k1"}"#));
        let header = Header { kid: Some("k1".into()), ..Header::new(Algorithm::HS256) };
        let symmetric = jsonwebtoken::encode(&header, &claims, &EncodingKey::from_secret(&public).unwrap()).unwrap();
        for tampered in [other_claims, unsigned, symmetric, String::new()] {
            assert_eq!(verify::<Value>(&public, "k1", &tampered), None, "{tampered}");
        }
        assert_eq!(verify::<Value>(&public, "k2", &token), None);
    }
}
