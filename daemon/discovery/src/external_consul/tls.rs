//! The TLS settings of an [`Endpoint`], the address of an external service that the agent calls.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::http::{Endpoint, SetupError};

/// The size limit of a certificate or key file. A bundle of all public CAs has about 250 KiB.
const MAX_PEM_BYTES: u64 = 16 << 20;

/// Without `is_https` the host's CAs are not loaded, because only a redirect could need them.
pub(super) fn client_config(endpoint: &Endpoint, is_https: bool) -> Result<ClientConfig, SetupError> {
    let tls_error = |error: &dyn Display| SetupError::Tls(error.to_string());
    let provider = Arc::new(ring::default_provider());
    let roots = load_roots(endpoint, is_https && !endpoint.skip_verify)?;
    let name = endpoint.server_name.clone().map(ServerName::try_from).transpose();
    let verifier = Verifier {
        chain_verifier: WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .ok(),
        name: name.map_err(|_| tls_error(&"tls_server_name is not a host name"))?,
        skip_verify: endpoint.skip_verify,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder =
        builder.map_err(|error| tls_error(&error))?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    match (&endpoint.cert_file, &endpoint.key_file) {
        (Some(certificate), Some(key)) => {
            let key = PrivateKeyDer::from_pem_slice(read_pem(key)?.as_bytes()).map_err(file_error(key))?;
            builder.with_client_auth_cert(read_certificates(certificate)?, key).map_err(|error| tls_error(&error))
        }
        (None, None) => Ok(builder.with_no_client_auth()),
        _ => Err(tls_error(&"cert_file and key_file must be set together")),
    }
}

fn load_roots(endpoint: &Endpoint, use_host_roots: bool) -> Result<RootCertStore, SetupError> {
    let mut files = Vec::from_iter(endpoint.ca_file.clone());
    if let Some(directory) = &endpoint.ca_path {
        let entries = std::fs::read_dir(directory).map_err(file_error(directory))?;
        files.extend(
            entries
                .flatten()
                .map(|entry| entry.path())
                .filter(|path| path.is_file() && !nomadd_fs::is_editor_or_os_file(path)),
        );
    }
    let mut roots = RootCertStore::empty();
    for file in &files {
        roots.add_parsable_certificates(read_certificates(file)?);
    }
    match endpoint.ca_file.as_ref().or(endpoint.ca_path.as_ref()) {
        Some(path) if roots.is_empty() => return Err(file_error(path)("it has no CA certificate in PEM format")),
        None if use_host_roots => _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs),
        _ => {}
    }
    Ok(roots)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes()).collect::<Result<_, _>>().map_err(file_error(path))
}

/// Reads a PEM file in any encoding that an editor saves. Other bytes are kept: comments around the PEM blocks may be
/// in Latin-1, and a `ca_path` may hold binary files, in which the parser finds no certificate.
fn read_pem(path: &Path) -> Result<String, SetupError> {
    let bytes = nomadd_fs::read_bytes(path, MAX_PEM_BYTES).map_err(|error| file_error(path)(error.kind))?;
    Ok(nomadd_text::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned()))
}

fn file_error<E: Display>(path: &Path) -> impl FnOnce(E) -> SetupError {
    move |error| SetupError::File {
        path: path.to_owned(),
        reason: nomadd_text::without_errno(&error.to_string()).into_owned(),
    }
}

/// The usual verification, with `tls_server_name` and `tls_skip_verify`.
#[derive(Debug)]
struct Verifier {
    /// Absent if no CA is trusted.
    chain_verifier: Option<Arc<WebPkiServerVerifier>>,
    name: Option<ServerName<'static>>,
    skip_verify: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.skip_verify {
            return Ok(ServerCertVerified::assertion());
        }
        let chain_verifier = self.chain_verifier.as_ref().ok_or(rustls::CertificateError::UnknownIssuer)?;
        chain_verifier.verify_server_cert(certificate, intermediates, self.name.as_ref().unwrap_or(host), ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
