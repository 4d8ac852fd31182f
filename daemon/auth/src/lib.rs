//! Signs workload identities, and verifies the JWTs and OIDC logins of other systems. The crate keeps no state: the
//! caller passes keys, configuration and the time.

pub mod claims;
mod http;
pub mod jwt;
pub mod oidc;
pub mod signing;

use nomadd_model::AclAuthMethodConfig;

/// The claims of a verified token.
pub type Claims = serde_json::Map<String, serde_json::Value>;

/// A login error. No message contains a token, a code or a client secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The auth method cannot work as it is configured.
    #[error("{0}")]
    Config(String),
    /// The provider is unreachable, or its response is unusable.
    #[error("{0}")]
    Provider(String),
    /// The credentials are invalid.
    #[error("{0}")]
    Rejected(String),
}

/// Validates the keys, certificates, algorithms and URLs of an auth method, without contacting its provider.
pub fn check_config(config: &AclAuthMethodConfig) -> Result<(), Error> {
    jwt::allowed_algorithms(config)?;
    for pem in &config.jwt_validation_pub_keys {
        jwt::parse_public_key(pem)?;
    }
    for pem in config.discovery_ca_pem.iter().chain([&config.jwks_ca_cert]).filter(|pem| !pem.is_empty()) {
        http::parse_certificates(pem)?;
    }
    for (name, url) in [("JWKSURL", &config.jwks_url), ("OIDCDiscoveryURL", &config.oidc_discovery_url)] {
        if !url.is_empty() && !reqwest::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err(Error::Config(format!("{name} must be an http or https URL")));
        }
    }
    Ok(())
}
