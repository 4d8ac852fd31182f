//! Verifies the JWT of another system for an auth method of type JWT.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use nomadd_model::{AclAuthMethodConfig, DurationString, Time};
use serde::Deserialize;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};

use crate::signing::MAX_TOKEN_BYTES;
use crate::{Claims, Error, http};

/// Leeways in seconds. The first two apply to a token without `exp` or `nbf`.
const DEFAULT_EXPIRATION_LEEWAY: f64 = 150.0;
const DEFAULT_NOT_BEFORE_LEEWAY: f64 = 150.0;
const DEFAULT_CLOCK_SKEW: f64 = 60.0;

#[derive(Deserialize)]
struct OidcDiscovery {
    jwks_uri: String,
}

#[derive(Deserialize)]
struct KeySet {
    /// Parsed one by one, so that a key of an unknown type does not hide the others.
    keys: Vec<Value>,
}

/// Verifies a token's signature, algorithm, times, issuer and audience, and returns its claims.
pub async fn verify(config: &AclAuthMethodConfig, token: &str, now: Time) -> Result<Claims, Error> {
    let token = token.trim();
    if token.len() > MAX_TOKEN_BYTES {
        return Err(Error::Rejected(format!("the token is over {MAX_TOKEN_BYTES} bytes")));
    }
    let header = jsonwebtoken::decode_header(token).map_err(|_| rejected("the token is not a signed JWT"))?;
    if !allowed_algorithms(config)?.contains(&header.alg) {
        return Err(Error::Rejected(format!("the token is signed with {:?}, which is not in SigningAlgs", header.alg)));
    }
    let validation = build_validation(config, header.alg);
    for key in candidate_keys(config, &header).await? {
        match jsonwebtoken::decode::<Claims>(token, &key, &validation) {
            Ok(verified) => return check_times(config, &verified.claims, now).map(|()| verified.claims),
            Err(error) => match error.kind() {
                ErrorKind::InvalidIssuer => return Err(rejected("invalid issuer (iss) claim")),
                ErrorKind::InvalidAudience => return Err(rejected("invalid audience (aud) claim")),
                ErrorKind::MissingRequiredClaim(name) => {
                    return Err(Error::Rejected(format!("the token has no {name} claim")));
                }
                _ => {}
            },
        }
    }
    Err(rejected("no known key verifies the token's signature"))
}

/// The algorithms that an auth method accepts; RS256 if it names none.
pub(crate) fn allowed_algorithms(config: &AclAuthMethodConfig) -> Result<Vec<Algorithm>, Error> {
    let parse = |name: &String| {
        name.parse::<Algorithm>().ok().filter(|algorithm| algorithm.family() != AlgorithmFamily::Hmac).ok_or_else(|| {
            Error::Config(format!(
                "unsupported signing algorithm {name:?}; use RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA"
            ))
        })
    };
    if config.signing_algs.is_empty() {
        Ok(vec![Algorithm::RS256])
    } else {
        config.signing_algs.iter().map(parse).collect()
    }
}

/// The key bits of a public key or a certificate in PEM format.
pub(crate) fn parse_public_key(text: &str) -> Result<Vec<u8>, Error> {
    let bits =
        x509_parser::pem::parse_x509_pem(text.trim().as_bytes()).ok().and_then(|(_, pem)| match pem.label.as_str() {
            "PUBLIC KEY" => {
                Some(SubjectPublicKeyInfo::from_der(&pem.contents).ok()?.1.subject_public_key.data.to_vec())
            }
            "CERTIFICATE" => Some(pem.parse_x509().ok()?.public_key().subject_public_key.data.to_vec()),
            "RSA PUBLIC KEY" => Some(pem.contents.clone()),
            _ => None,
        });
    bits.ok_or_else(|| Error::Config("an entry of JWTValidationPubKeys is not a public key in PEM format".to_owned()))
}

fn rejected(reason: &str) -> Error {
    Error::Rejected(reason.to_owned())
}

fn build_validation(config: &AclAuthMethodConfig, algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.validate_exp = false;
    validation.validate_aud = !config.bound_audiences.is_empty();
    validation.required_spec_claims.clear();
    if !config.bound_audiences.is_empty() {
        validation.set_audience(&config.bound_audiences);
        validation.required_spec_claims.insert("aud".to_owned());
    }
    if !config.bound_issuer.is_empty() {
        validation.set_issuer(&config.bound_issuer);
        validation.required_spec_claims.insert("iss".to_owned());
    }
    validation
}

/// The keys that may have signed a token.
async fn candidate_keys(config: &AclAuthMethodConfig, header: &Header) -> Result<Vec<DecodingKey>, Error> {
    if !config.jwt_validation_pub_keys.is_empty() {
        const ED25519_KEY_BYTES: usize = 32;
        let keys: Vec<_> =
            config.jwt_validation_pub_keys.iter().map(|pem| parse_public_key(pem)).collect::<Result<_, _>>()?;
        let to_decoding_key = |bits: &Vec<u8>| match header.alg.family() {
            AlgorithmFamily::Rsa => Some(DecodingKey::from_rsa_der(bits)),
            AlgorithmFamily::Ec => Some(DecodingKey::from_ec_der(bits)),
            AlgorithmFamily::Ed if bits.len() == ED25519_KEY_BYTES => Some(DecodingKey::from_ed_der(bits)),
            _ => None,
        };
        return Ok(keys.iter().filter_map(to_decoding_key).collect());
    }
    let set: KeySet = if config.jwks_url.is_empty() {
        let client = http::Client::new(&config.discovery_ca_pem)?;
        let url = format!("{}/.well-known/openid-configuration", config.oidc_discovery_url.trim_end_matches('/'));
        let discovery: OidcDiscovery = client.get_json(&url).await?;
        client.get_json(&discovery.jwks_uri).await?
    } else {
        http::Client::new([&config.jwks_ca_cert])?.get_json(&config.jwks_url).await?
    };
    let keys = set.keys.into_iter().filter_map(|key| serde_json::from_value::<Jwk>(key).ok());
    let matching = keys.filter(|key| header.kid.is_none() || key.common.key_id == header.kid);
    Ok(matching
        .filter_map(|key| DecodingKey::from_jwk(&key).ok())
        .filter(|key| key.family() == header.alg.family())
        .collect())
}

/// As in Nomad, a leeway of zero selects the default and a negative one disables it.
fn check_times(config: &AclAuthMethodConfig, claims: &Claims, now: Time) -> Result<(), Error> {
    let leeway = |configured: DurationString, default: f64| {
        if configured.0.0 == 0 { default } else { configured.0.as_secs_f64().max(0.0) }
    };
    let time = |name: &str| match claims.get(name) {
        None => Ok(None),
        Some(value) => {
            value.as_f64().map(Some).ok_or_else(|| Error::Rejected(format!("the {name} claim is not a number")))
        }
    };
    let (issued, not_before, expires) = (time("iat")?, time("nbf")?, time("exp")?);
    let start = issued.into_iter().chain(not_before).reduce(f64::max);
    let expires = expires.or(start.map(|start| start + leeway(config.expiration_leeway, DEFAULT_EXPIRATION_LEEWAY)));
    let expires = expires.ok_or_else(|| rejected("the token has none of the claims iat, nbf and exp"))?;
    let start = start.unwrap_or(expires - leeway(config.not_before_leeway, DEFAULT_NOT_BEFORE_LEEWAY));
    let (now, skew) = (now.unix_nanos() as f64 / 1e9, leeway(config.clock_skew_leeway, DEFAULT_CLOCK_SKEW));
    if now - skew > expires {
        return Err(rejected("the token has expired (exp)"));
    }
    if now + skew < start {
        return Err(rejected("the token is not valid yet (nbf, iat)"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use jsonwebtoken::EncodingKey;
    use ring::rand::SystemRandom;
    use ring::signature::{Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    /// The DER of an Ed25519 `SubjectPublicKeyInfo` up to the key.
    const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

    fn generate_key() -> (EncodingKey, String) {
        let private = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        let pair = Ed25519KeyPair::from_pkcs8(private.as_ref()).unwrap();
        let der = STANDARD.encode([&SPKI_PREFIX, pair.public_key().as_ref()].concat());
        (
            EncodingKey::from_ed_der(private.as_ref()),
            format!("-----BEGIN PUBLIC KEY-----\r\n{der}\r\n-----END PUBLIC KEY-----"),
        )
    }

    #[tokio::test]
    async fn each_failed_check_reports_its_own_reason() {
        let ((trusted, pem), (untrusted, _)) = (generate_key(), generate_key());
        let config = AclAuthMethodConfig {
            jwt_validation_pub_keys: vec![generate_key().1, pem],
            signing_algs: vec!["EdDSA".into()],
            bound_audiences: vec!["nomad".into()],
            bound_issuer: vec!["ci".into()],
            ..Default::default()
        };
        let outcome = async |config: &AclAuthMethodConfig, key: &EncodingKey, claims: Value| {
            let token = jsonwebtoken::encode(&Header::new(Algorithm::EdDSA), &claims, key).unwrap();
            verify(config, &token, Time(1_000_000_000_000))
                .await
                .map_or_else(|error| error.to_string(), |_| "ok".into())
        };
        let valid = json!({"iss": "ci", "aud": ["x", "nomad"], "iat": 990, "exp": 1100});
        assert_eq!(outcome(&config, &trusted, valid.clone()).await, "ok");
        assert!(outcome(&config, &untrusted, valid.clone()).await.starts_with("no known key"));
        let rs256 = AclAuthMethodConfig { signing_algs: Vec::new(), ..config.clone() };
        assert!(outcome(&rs256, &trusted, valid).await.ends_with("not in SigningAlgs"));
        for (claims, reason) in [
            (json!({"iss": "other", "aud": "nomad", "exp": 1100}), "invalid issuer"),
            (json!({"iss": "ci", "aud": "other", "exp": 1100}), "invalid audience"),
            (json!({"iss": "ci", "exp": 1100}), "no aud claim"),
            (json!({"iss": "ci", "aud": "nomad", "exp": 900}), "has expired"),
            (json!({"iss": "ci", "aud": "nomad", "iat": 700}), "has expired"),
            (json!({"iss": "ci", "aud": "nomad", "nbf": 1070, "exp": 2000}), "not valid yet"),
            (json!({"iss": "ci", "aud": "nomad"}), "none of the claims"),
        ] {
            let outcome = outcome(&config, &trusted, claims).await;
            assert!(outcome.contains(reason), "{outcome} lacks {reason}");
        }
    }

    #[test]
    fn hmac_algorithms_are_rejected() {
        let config = AclAuthMethodConfig { signing_algs: vec!["HS256".into()], ..Default::default() };
        assert!(matches!(allowed_algorithms(&config), Err(Error::Config(_))));
    }
}
