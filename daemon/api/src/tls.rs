//! TLS for connections to agents: trusted CAs, the client certificate, and error messages.
//!
//! Each message starts with Go's wording, which scripts match, and ends with the setting to change.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{Error as PemError, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::client::Stream;
use crate::error::io_reason;

/// The TLS settings. None is needed for an agent whose certificate the system trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// PEM file of the CA (`-ca-cert`, `NOMAD_CACERT`).
    pub ca_cert: Option<PathBuf>,
    /// Directory of PEM files of CAs (`-ca-path`, `NOMAD_CAPATH`). `ca_cert` takes precedence.
    pub ca_path: Option<PathBuf>,
    /// PEM file of the certificate to present (`-client-cert`, `NOMAD_CLIENT_CERT`).
    pub client_cert: Option<PathBuf>,
    /// PEM file of its key (`-client-key`, `NOMAD_CLIENT_KEY`).
    pub client_key: Option<PathBuf>,
    /// The name that the agent's certificate must have, instead of the address' host (`-tls-server-name`,
    /// `NOMAD_TLS_SERVER_NAME`).
    pub server_name: Option<String>,
    /// Whether the agent's certificate is checked.
    pub verification: Verification,
}

/// Whether an agent's certificate is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// Verifies the issuer, the validity period and the name.
    #[default]
    Full,
    /// Verifies nothing (`-tls-skip-verify`, `NOMAD_SKIP_VERIFY`), which allows a man-in-the-middle attack.
    Skipped,
}

/// An error in the TLS settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A CA file cannot be loaded.
    #[error("Error loading CA File: {}", pem_text(.file, .source))]
    Ca {
        /// The file.
        file: PathBuf,
        /// The cause, which the message already includes.
        source: PemError,
    },
    /// The CA directory cannot be read.
    #[error("Error loading CA Directory: open {}: {}", .folder.display(), io_reason(.error))]
    Folder {
        /// The directory.
        folder: PathBuf,
        /// The cause, which the message already includes.
        error: io::Error,
    },
    /// The client certificate or its key cannot be loaded.
    #[error("Error loading {what}: {}", pem_text(.file, .source))]
    Client {
        /// `client certificate` or `client key`.
        what: &'static str,
        /// The file.
        file: PathBuf,
        /// The cause, which the message already includes.
        source: PemError,
    },
    /// Only one of the client certificate and its key is set.
    #[error("-client-cert (NOMAD_CLIENT_CERT) and -client-key (NOMAD_CLIENT_KEY) must be set together")]
    Half,
    /// The certificate and key do not match, or have an unsupported type.
    #[error("the client certificate {cert:?} cannot be used with the key {key:?}: {error}")]
    Pair {
        /// The certificate's file.
        cert: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The cause, which the message already includes.
        error: rustls::Error,
    },
    /// The server name is invalid.
    #[error("-tls-server-name (NOMAD_TLS_SERVER_NAME) {0:?} is neither a DNS name nor an IP address")]
    Name(String),
    /// No protocol version is available. This cannot happen with the built-in versions.
    #[error("TLS cannot be set up: {0}")]
    Setup(rustls::Error),
}

fn pem_text(file: &Path, error: &PemError) -> String {
    match error {
        PemError::Io(error) => format!("open {}: {}", file.display(), io_reason(error)),
        PemError::NoItemsFound => format!("{}: it contains no PEM block of the required type", file.display()),
        other => format!("{}: {other}", file.display()),
    }
}

/// A loaded TLS configuration. Clones share the session cache, which speeds up later connections.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    name: Option<ServerName<'static>>,
}

impl Tls {
    /// Loads the certificates and the key.
    pub fn load(settings: &TlsSettings) -> Result<Self, TlsError> {
        let TlsSettings { ca_cert, ca_path, client_cert, client_key, server_name, verification } = settings;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(TlsError::Setup)?;
        let builder = match verification {
            Verification::Skipped => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(NoVerification(provider)))
            }
            Verification::Full => builder.with_root_certificates(roots(ca_cert.as_deref(), ca_path.as_deref())?),
        };
        let mut config = match (client_cert, client_key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(cert), Some(key)) => {
                let invalid = |what, file: &Path, source| TlsError::Client { what, file: file.to_owned(), source };
                let what = "client certificate";
                let chain = certificates(cert).map_err(|source| invalid(what, cert, source))?;
                let private_key = read_pem(key)
                    .and_then(|pem| PrivateKeyDer::from_pem_slice(&pem))
                    .map_err(|source| invalid("client key", key, source))?;
                builder.with_client_auth_cert(chain, private_key).map_err(|error| TlsError::Pair {
                    cert: cert.clone(),
                    key: key.clone(),
                    error,
                })?
            }
            _ => return Err(TlsError::Half),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let name = server_name
            .as_ref()
            .map(|name| ServerName::try_from(name.clone()).map_err(|_| TlsError::Name(name.clone())));
        Ok(Self { config: Arc::new(config), name: name.transpose()? })
    }

    /// Performs the TLS handshake with a host.
    pub(crate) async fn connect<S: Stream>(&self, host: &str, stream: S) -> Result<TlsStream<S>, TlsFailure> {
        let name = match &self.name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned())
                .map_err(|_| TlsFailure(format!("tls: {host:?} is not a valid server name; {}", help::NAME)))?,
        };
        let connected = TlsConnector::from(Arc::clone(&self.config)).connect(name.clone(), stream).await;
        connected.map_err(|error| TlsFailure::from_handshake(&error, &name.to_str()))
    }
}

/// Reads a PEM file in any text encoding, up to a size limit.
fn read_pem(file: &Path) -> Result<Vec<u8>, PemError> {
    const MAX_PEM_BYTES: u64 = 8 << 20;
    let text = nomadd_fs::read_text(file, MAX_PEM_BYTES).map_err(|error| PemError::Io(error.into()))?;
    Ok(text.into_bytes())
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(&read_pem(file)?).collect::<Result<_, _>>()?;
    if found.is_empty() { Err(PemError::NoItemsFound) } else { Ok(found) }
}

/// Loads the configured CAs, or else the system's.
fn roots(file: Option<&Path>, directory: Option<&Path>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    if let Some(file) = file {
        let invalid = |source| TlsError::Ca { file: file.to_owned(), source };
        // A file without one usable certificate would make every agent untrusted.
        return match roots.add_parsable_certificates(certificates(file).map_err(invalid)?) {
            (0, _) => Err(invalid(PemError::NoItemsFound)),
            _ => Ok(roots),
        };
    }
    let Some(directory) = directory else {
        // If the system has no CAs, the first connection reports the untrusted certificate.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        return Ok(roots);
    };
    let invalid = |error| TlsError::Folder { folder: directory.to_owned(), error };
    for entry in std::fs::read_dir(directory).map_err(invalid)? {
        let file = entry.map_err(invalid)?.path();
        if file.is_file() && !nomadd_fs::is_editor_or_os_file(&file) {
            let found = certificates(&file).map_err(|source| TlsError::Ca { file, source })?;
            roots.add_parsable_certificates(found);
        }
    }
    Ok(roots)
}

/// The remedies that error messages suggest.
mod help {
    pub const CA: &str = "specify the CA of the agent's certificate with -ca-cert or NOMAD_CACERT";
    pub const NAME: &str = "specify a name from the agent's certificate with -tls-server-name or NOMAD_TLS_SERVER_NAME \
         (server.REGION.nomad, client.REGION.nomad)";
    pub const RENEW: &str =
        "renew tls.cert_file of the agent (nomadctl tls cert create) and reload it, or check the clocks of both hosts";
    pub const CLIENT: &str = "the agent requires a client certificate from its CA: specify one with -client-cert and -client-key, or \
         NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY (nomadctl tls cert create -cli)";
    pub const PLAINTEXT: &str = "the agent does not use TLS at this address: use http:// in -address or NOMAD_ADDR, or set tls { http = \
         true } for the agent";
    pub const TLS: &str = "use https:// in -address or NOMAD_ADDR";
}

/// Returns advice for the response to plain HTTP on a TLS port.
pub(crate) fn advice(status: u16, body: &str) -> Option<&'static str> {
    (status == 400 && body.starts_with("Client sent an HTTP request to an HTTPS server")).then_some(help::TLS)
}

/// The message of a TLS failure.
#[derive(Debug)]
pub(crate) struct TlsFailure(pub(crate) String);

impl TlsFailure {
    fn from_handshake(error: &io::Error, name: &str) -> Self {
        match tls_error(error) {
            Some(error) => Self(describe_tls_error(error, name)),
            // A plain HTTP server closes the connection when it cannot parse the handshake.
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                Self(format!("tls: the connection was closed during the handshake; {}", help::PLAINTEXT))
            }
            None => Self(format!("tls: {}", io_reason(error))),
        }
    }

    /// Finds a TLS error on an established connection. With TLS 1.3, a client learns that its certificate was rejected
    /// only when it reads the first response.
    pub(crate) fn find_in(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut current = Some(error);
        while let Some(error) = current {
            if let Some(tls) = error.downcast_ref::<io::Error>().and_then(tls_error) {
                return Some(Self(describe_tls_error(tls, "the agent")));
            }
            current = error.source();
        }
        None
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref::<rustls::Error>()
}

/// rustls writes a presented name as `DnsName("x")`.
fn unquote_name(name: &str) -> &str {
    name.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"')).map_or(name, |(bare, _)| bare)
}

fn describe_tls_error(error: &rustls::Error, name: &str) -> String {
    let verify = |reason: &str, remedy: &str| format!("tls: failed to verify certificate: x509: {reason}; {remedy}");
    match error {
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                verify("certificate signed by unknown authority", help::CA)
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                verify("certificate has expired or is not yet valid: it has expired", help::RENEW)
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                verify("certificate has expired or is not yet valid: it is not valid yet", help::RENEW)
            }
            CertificateError::NotValidForNameContext { presented, .. } => {
                let presented: Vec<&str> = presented.iter().map(|name| unquote_name(name)).collect();
                verify(&format!("certificate is valid for {}, not {name}", presented.join(", ")), help::NAME)
            }
            CertificateError::NotValidForName => verify(&format!("certificate is not valid for {name}"), help::NAME),
            other => verify(&other.to_string(), "check tls.cert_file of the agent"),
        },
        rustls::Error::AlertReceived(alert) => {
            let (reason, remedy) = match alert {
                AlertDescription::CertificateRequired => ("certificate required", help::CLIENT),
                AlertDescription::UnknownCA => (
                    "unknown certificate authority",
                    "the certificate of -client-cert (NOMAD_CLIENT_CERT) is not signed by the agent's tls.ca_file",
                ),
                AlertDescription::CertificateExpired => (
                    "expired certificate",
                    "renew the certificate of -client-cert or NOMAD_CLIENT_CERT (nomadctl tls cert create -cli)",
                ),
                AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::DecryptError
                | AlertDescription::UnsupportedCertificate => {
                    ("bad certificate", "the agent rejected the certificate of -client-cert (NOMAD_CLIENT_CERT)")
                }
                AlertDescription::ProtocolVersion => (
                    "protocol version not supported",
                    "the agent supports neither TLS 1.2 nor 1.3 at this address: check -address (NOMAD_ADDR)",
                ),
                other => {
                    return format!(
                        "remote error: tls: {other:?}; check -address and -client-cert, and tls of the agent"
                    );
                }
            };
            format!("remote error: tls: {reason}; {remedy}")
        }
        rustls::Error::InvalidMessage(_) | rustls::Error::InappropriateMessage { .. } => {
            format!("http: server gave HTTP response to HTTPS client; {}", help::PLAINTEXT)
        }
        other => format!("tls: {other}"),
    }
}

/// Accepts any certificate. Handshake signatures are still verified, as the protocol requires.
#[derive(Debug)]
struct NoVerification(Arc<CryptoProvider>);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
