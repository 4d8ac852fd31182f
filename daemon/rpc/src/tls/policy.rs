//! The versions and cipher suites of TLS that the configuration allows.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ProtocolVersion, SignatureAlgorithm, SupportedCipherSuite, SupportedProtocolVersion, version};

use super::files::{MinTlsVersion, TlsError, TlsFiles, TlsPolicy};

/// The TLS versions that HTTPS offers.
pub(super) fn versions(min_version: MinTlsVersion) -> Vec<&'static SupportedProtocolVersion> {
    match min_version {
        MinTlsVersion::Tls12 => vec![&version::TLS13, &version::TLS12],
        MinTlsVersion::Tls13 => vec![&version::TLS13],
    }
}

/// The IANA name of a suite. rustls names the TLS 1.3 suites differently.
fn iana_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

fn is_tls13(suite: &SupportedCipherSuite) -> bool {
    suite.version().version == ProtocolVersion::TLSv1_3
}

/// The names of all suites of this build.
pub fn cipher_suites() -> Vec<String> {
    ring::default_provider().cipher_suites.iter().map(iana_name).collect()
}

/// The crypto provider with the allowed suites. As in Nomad, listing only TLS 1.2 suites does not restrict those of TLS
/// 1.3.
pub(super) fn provider(policy: &TlsPolicy) -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    if !policy.suites.is_empty() {
        let is_configured = |suite: &SupportedCipherSuite| policy.suites.contains(&iana_name(suite));
        let names_tls13_suite = provider.cipher_suites.iter().any(|suite| is_tls13(suite) && is_configured(suite));
        provider.cipher_suites.retain(|suite| is_configured(suite) || (is_tls13(suite) && !names_tls13_suite));
    }
    Arc::new(provider)
}

/// Checks that TLS 1.2 clients can use the key with the configured suites. The outer error means that the key is
/// unusable.
pub(super) fn check_key_matches_suites(
    files: &TlsFiles,
    key: &PrivateKeyDer<'static>,
) -> Result<Result<(), TlsError>, rustls::Error> {
    let provider = provider(&files.policy);
    let kind = match provider.key_provider.load_private_key(key.clone_key())?.algorithm() {
        SignatureAlgorithm::RSA => "RSA",
        _ => "ECDSA",
    };
    let matches_key = |name: &String| name.contains(&format!("_{kind}_"));
    let tls12_suites: Vec<String> =
        provider.cipher_suites.iter().filter(|suite| !is_tls13(suite)).map(iana_name).collect();
    if files.policy.min_version == MinTlsVersion::Tls13
        || tls12_suites.is_empty()
        || tls12_suites.iter().any(matches_key)
    {
        return Ok(Ok(()));
    }
    let example = cipher_suites().into_iter().rev().find(matches_key).unwrap_or_default();
    Ok(Err(TlsError::NoUsableSuite { file: files.key.clone(), kind, example }))
}
