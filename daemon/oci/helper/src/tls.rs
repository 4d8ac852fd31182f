//! HTTP clients and the certificates that they trust: the host's, and per-registry ones from `certs.d`.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::process::Failure;

/// The size limit of a file in `certs.d`.
const MAX_PEM_BYTES: u64 = 4 << 20;

/// A client's additional CA certificates and its client certificate.
#[derive(Default)]
pub struct TlsSettings {
    /// Accepts every certificate.
    pub insecure: bool,
    extra_certificates: Vec<CertificateDer<'static>>,
    client_certificate: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

impl TlsSettings {
    /// Trusts the host's CA certificates, or every certificate if `insecure` is set.
    pub fn new(insecure: bool) -> Self {
        Self { insecure, ..Self::default() }
    }

    /// Adds a directory in Docker's layout, if it exists: CAs as `*.crt`, a client certificate as `NAME.cert` with
    /// `NAME.key`.
    pub fn add_directory(&mut self, directory: &Path) -> Result<(), Failure> {
        let mut paths: Vec<PathBuf> =
            std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        paths.retain(|path| !nomadd_fs::is_editor_or_os_file(path));
        paths.sort();
        for path in paths {
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => self.extra_certificates.extend(read_certificates(&path)?),
                Some("cert") if self.client_certificate.is_none() => {
                    let key = path.with_extension("key");
                    let key = read_pem(&key, "private key", PrivateKeyDer::from_pem_slice)?;
                    self.client_certificate = Some((read_certificates(&path)?, key));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns a client builder with this TLS configuration.
    pub fn client_builder(self) -> Result<reqwest::ClientBuilder, Failure> {
        let Self { insecure, extra_certificates, client_certificate } = self;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Verifier { insecure, extra_certificates, trusted: OnceLock::new(), algorithms });
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder =
            builder.map_err(Failure::from_local_error)?.dangerous().with_custom_certificate_verifier(verifier);
        let config = match client_certificate {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(|error| {
                Failure::recoverable(format!("the client certificate in certs.d cannot be used: {error}"))
            })?,
            None => builder.with_no_client_auth(),
        };
        let user_agent = concat!("nomadd/", env!("CARGO_PKG_VERSION"));
        Ok(reqwest::Client::builder().tls_backend_preconfigured(config).user_agent(user_agent).referer(false))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    read_pem(path, "certificate", |text| {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>()?;
        if certificates.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(certificates) }
    })
}

fn read_pem<T>(path: &Path, item_kind: &str, parse: impl Fn(&[u8]) -> Result<T, pem::Error>) -> Result<T, Failure> {
    let name = path.display();
    let bytes = nomadd_fs::read_bytes(path, MAX_PEM_BYTES).map_err(|error| Failure::recoverable(error.to_string()))?;
    // Text outside the PEM blocks may be in any encoding.
    let text = nomadd_text::decode(&bytes).map(String::into_bytes).unwrap_or(bytes);
    // The parser's own message can quote the file, which may be a key.
    parse(&text).map_err(|_| {
        Failure::recoverable(format!(
            "{name} contains no {item_kind} in PEM format; save it as ASCII text with its BEGIN line"
        ))
    })
}

/// Verifies as webpki does, and also accepts a trusted certificate that a server presents as its own.
///
/// `openssl req -x509` marks a self-signed certificate as a CA. Go and OpenSSL accept it from a server, and webpki does
/// not.
#[derive(Debug)]
struct Verifier {
    insecure: bool,
    extra_certificates: Vec<CertificateDer<'static>>,
    /// Loaded at the first handshake, so that plain HTTP needs no CA certificates on the host.
    trusted: OnceLock<(Vec<CertificateDer<'static>>, RootCertStore)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.insecure {
            return Ok(ServerCertVerified::assertion());
        }
        let (trusted_certificates, roots) = self.trusted.get_or_init(|| {
            let trusted_certificates =
                [rustls_native_certs::load_native_certs().certs, self.extra_certificates.clone()].concat();
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted_certificates.iter().cloned());
            (trusted_certificates, roots)
        });
        let parsed = ParsedCertificate::try_from(presented)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all) {
            Ok(()) => {}
            // webpki checks the validity period before it rejects the CA flag.
            Err(Error::InvalidCertificate(CertificateError::Other(other)))
                if matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                if !trusted_certificates.iter().any(|trusted| trusted.as_ref() == presented.as_ref()) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
            }
            Err(error) => return Err(error),
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.insecure {
            // Old self-signed certificates (X.509 version 1) cannot even be parsed for their key.
            true => Ok(HandshakeSignatureValid::assertion()),
            false => verify_tls12_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.insecure {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the TLS error behind a failed request, if any.
pub fn tls_error(error: &reqwest::Error) -> Option<&Error> {
    let mut cause: &(dyn std::error::Error + 'static) = error;
    loop {
        if let Some(found) = cause.downcast_ref::<Error>() {
            return Some(found);
        }
        // `source` of an I/O error skips the error that it wraps.
        cause = match cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
            Some(inner) => inner,
            None => cause.source()?,
        };
    }
}

/// Returns the innermost cause of a failed request. It omits the URL, which may contain a secret.
pub fn root_cause(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes.last().map_or_else(|| "the request failed".to_owned(), |cause| crate::process::excerpt(&cause.to_string()))
}

/// Reads a body into memory. Returns `None` if it exceeds `limit` bytes.
pub async fn read_body(mut response: reqwest::Response, limit: u64) -> reqwest::Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (body.len() + chunk.len()) as u64 > limit {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}
