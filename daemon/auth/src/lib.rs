//! Credentials that cross the cluster's border: the workload identities that servers sign, and the JWTs and OIDC logins of
//! other systems that servers verify. It keeps no state; the caller gives keys, configuration and the time.

pub mod claims;
mod http;
pub mod jwt;
pub mod oidc;
pub mod signing;

use nomadd_model::AclAuthMethodConfig;

/// The claims of a verified token.
pub type Claims = serde_json::Map<String, serde_json::Value>;

/// Why a login fails. No message holds a token, a code or a client secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The auth method cannot work as it is configured.
    #[error("{0}")]
    Config(String),
    /// The provider is not reached, or its answer cannot be used.
    #[error("{0}")]
    Provider(String),
    /// The credentials are not accepted.
    #[error("{0}")]
    Rejected(String),
}

/// Checks the keys, certificates, algorithms and URLs of an auth method, without asking its provider.
pub fn check_config(config: &AclAuthMethodConfig) -> Result<(), Error> {
    jwt::algorithms(config)?;
    for pem in &config.jwt_validation_pub_keys {
        jwt::public_key(pem)?;
    }
    for pem in config.discovery_ca_pem.iter().chain([&config.jwks_ca_cert]).filter(|pem| !pem.is_empty()) {
        http::certificates(pem)?;
    }
    for (name, url) in [("JWKSURL", &config.jwks_url), ("OIDCDiscoveryURL", &config.oidc_discovery_url)] {
        if !url.is_empty() && !reqwest::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err(Error::Config(format!("{name} must be an http or https URL")));
        }
    }
    Ok(())
}
