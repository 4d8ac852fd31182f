//! Turns TLS handshake errors into messages that name the setting to change.

use std::path::Path;

use nomadd_model::Time;
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

fn format_time(time: &UnixTime) -> String {
    Time(i64::try_from(time.as_secs()).unwrap_or(i64::MAX).saturating_mul(1_000_000_000)).to_string()
}

/// rustls writes a presented name as `DnsName("x")`.
fn unquote(name: &str) -> &str {
    name.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"')).map_or(name, |(unquoted, _)| unquoted)
}

/// Explains a certificate error. `owner` starts the message: "its" or "the caller's".
fn explain_certificate_error(owner: &str, error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            let expired = format_time(not_after);
            format!(
                "{owner} certificate expired at {expired}: renew its tls.cert_file (nomadctl tls cert create) and reload"
            )
        }
        CertificateError::Expired => {
            format!("{owner} certificate has expired: renew its tls.cert_file (nomadctl tls cert create) and reload")
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let valid_from = format_time(not_before);
            format!("{owner} certificate is not valid before {valid_from}: check the clocks of both hosts")
        }
        CertificateError::NotValidYet => {
            format!("{owner} certificate is not valid yet: check the clocks of both hosts")
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!(
                "{owner} certificate was issued by another CA: tls.ca_file must be the CA of all agents of the cluster"
            )
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let presented: Vec<&str> = presented.iter().map(|name| unquote(name)).collect();
            let (expected, presented) = (expected.to_str(), presented.join(", "));
            format!(
                "{owner} certificate is for {presented}, not for {expected}: check the region and its tls.cert_file, \
                 or the address: only servers may be dialled (tls.verify_server_hostname is on)"
            )
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!(
                "{owner} certificate is not valid for both server and client authentication: create it with \
                 nomadctl tls cert create"
            )
        }
        CertificateError::Revoked => format!("{owner} certificate was revoked"),
        other => format!("{owner} certificate is not accepted ({other}): check its tls.cert_file"),
    }
}

/// Explains an alert from the peer.
fn explain_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            "it reports that this agent's certificate has expired: renew tls.cert_file here (nomadctl tls cert \
             create) and reload"
                .to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it reports that this agent's certificate was issued by another CA: tls.ca_file must be the CA of all \
             agents of the cluster"
                .to_owned()
        }
        AlertDescription::CertificateRequired => {
            "it requires a client certificate: set tls.cert_file and tls.key_file here".to_owned()
        }
        AlertDescription::NoApplicationProtocol => {
            "it does not use nomadd's RPC protocol: is this its RPC port (ports.rpc)?".to_owned()
        }
        AlertDescription::ProtocolVersion => {
            "it does not support TLS 1.3: is this the RPC port of a nomadd agent?".to_owned()
        }
        AlertDescription::HandshakeFailure => {
            "it has no cipher suite in common with this agent: tls.tls_cipher_suites must name one that both have"
                .to_owned()
        }
        other => format!("it aborted the TLS handshake ({other:?}): check tls.cert_file here and tls.ca_file there"),
    }
}

/// Explains why others will reject the agent's own certificate. The text follows the file name.
pub(super) fn explain_local_certificate_error(error: &webpki::Error, ca: &Path) -> String {
    match error {
        webpki::Error::CertExpired { not_after, .. } => {
            format!("expired at {}: replace it (nomadctl tls cert create) and reload", format_time(not_after))
        }
        webpki::Error::CertNotValidYet { not_before, .. } => {
            format!("is not valid before {}: check this host's clock, and reload", format_time(not_before))
        }
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            format!(
                "was issued by none of the CAs in tls.ca_file {ca:?}: add the certificate of its CA there, on all agents, \
                 or put a certificate of one of those CAs here"
            )
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => {
            "is not valid for both server and client authentication: create it with nomadctl tls cert create".to_owned()
        }
        other => format!("is not accepted by other agents ({other}): create it with nomadctl tls cert create"),
    }
}

/// Explains a handshake error on the dialing side.
pub(crate) fn explain_dialer_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(error) => explain_certificate_error("its", error),
        Error::AlertReceived(description) => explain_alert(*description),
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => not_tls_message(),
        other => format!("the TLS handshake failed ({other}): check the tls blocks of both agents"),
    }
}

/// The message for a peer that does not use TLS.
pub(crate) fn not_tls_message() -> String {
    "it does not use TLS on this port: set tls { rpc = true } there, too (or tls.rpc_upgrade_mode while the cluster \
     migrates to TLS), or check that this is its RPC port"
        .to_owned()
}

/// Explains a handshake error on the listening side. Returns a rate-limiting key and the message.
pub(crate) fn explain_listener_error(error: &Error) -> (&'static str, String) {
    match error {
        Error::InvalidCertificate(error) => ("certificate", explain_certificate_error("the caller's", error)),
        Error::NoCertificatesPresented => {
            ("no certificate", "the caller presents no certificate: set tls.cert_file and tls.key_file there".to_owned())
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => (
            "foreign CA",
            "the caller does not trust the CA of this agent's certificate: tls.ca_file must be the CA of all agents".to_owned(),
        ),
        Error::AlertReceived(AlertDescription::CertificateExpired) => (
            "own certificate expired",
            "the caller reports that this agent's certificate has expired: renew tls.cert_file here and reload".to_owned(),
        ),
        Error::AlertReceived(description) => (
            "alert",
            format!(
                "the caller does not accept this agent's certificate ({description:?}): it expected another server \
                 (check region, tls.cert_file and tls.verify_server_hostname)"
            ),
        ),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => (
            "cipher suites",
            "the caller has no cipher suite in common with this agent: tls.tls_cipher_suites must name one that both have"
                .to_owned(),
        ),
        other => ("handshake", format!("the TLS handshake with the caller failed ({other})")),
    }
}
