//! TLS configuration: the agent's certificate, its trusted CAs, and peer identities. All can be reloaded at run time.
//!
//! RPC uses mutual TLS 1.3. HTTPS ([`HttpsTlsConfig`]) also allows TLS 1.2 and requires client certificates only if
//! configured to.

mod diagnosis;
mod files;
mod local_identity;
mod names;
mod policy;
mod trust;
mod verify;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

pub(crate) use diagnosis::{explain_dialer_error, explain_listener_error, not_tls_message};
pub use files::{MinTlsVersion, TlsError, TlsFiles, TlsPolicy};
pub(crate) use local_identity::LocalIdentity;
pub(crate) use names::{CertificateRole, certificate_role, dns_names};
pub use policy::cipher_suites;
pub use trust::CaRemovalSignal;

use files::KeyMaterial;
use trust::TrustedCas;

/// The rustls configurations in use.
#[derive(Debug)]
pub(crate) struct RustlsConfigs {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// The TLS state of the RPC port and of outgoing connections. It is empty if TLS is off.
#[derive(Debug)]
pub(crate) struct Tls {
    current: ArcSwapOption<RustlsConfigs>,
    /// Whether other agents accept the current certificate. If not, loading another bad one does no harm.
    is_accepted_by_peers: AtomicBool,
    local_identity: LocalIdentity,
    roots: TrustedCas,
}

impl Tls {
    /// A certificate that other agents would reject causes only a warning, because the agent must still start to manage
    /// its tasks.
    pub(crate) fn new(files: Option<&TlsFiles>, local_identity: LocalIdentity) -> Result<Self, TlsError> {
        let (current, is_accepted_by_peers) = (ArcSwapOption::empty(), AtomicBool::new(false));
        let tls = Self { current, is_accepted_by_peers, local_identity, roots: TrustedCas::default() };
        files.map_or(Ok(()), |files| tls.reload(files))?;
        Ok(tls)
    }
    /// Reloads the files; on an error nothing changes. A certificate that other agents would reject is an error, unless
    /// they also reject the current one.
    pub(crate) fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let material = files.load()?;
        let check_result = self.local_identity.check(files, &material, UnixTime::now());
        let is_accepted = check_result.is_ok();
        match check_result {
            Err(error) if self.is_accepted_by_peers.load(Ordering::Acquire) => return Err(error),
            Err(error) => tracing::warn!("other agents will reject this agent's certificate: {error}"),
            Ok(()) => {}
        }
        let (configs, roots) = rpc_configs(files, material, self.local_identity.verify_server_hostname)?;
        self.current.store(Some(Arc::new(configs)));
        self.is_accepted_by_peers.store(is_accepted, Ordering::Release);
        // Do this last: peers whose connections it closes reconnect at once.
        self.roots.replace(roots);
        Ok(())
    }
    pub(crate) fn current(&self) -> Option<Arc<RustlsConfigs>> {
        self.current.load_full()
    }
    /// The signal that tells a new connection to close because a CA was removed. Call this before `current`.
    pub(crate) fn ca_removal_signal(&self) -> Arc<CaRemovalSignal> {
        self.roots.ca_removal_signal()
    }
}

fn rpc_configs(
    files: &TlsFiles,
    material: KeyMaterial,
    verify_server_hostname: bool,
) -> Result<(RustlsConfigs, Arc<RootCertStore>), TlsError> {
    let provider = || policy::provider(&files.policy);
    let KeyMaterial { roots, chain, key } = material;
    let unusable = |source| TlsError::UnusableCertificate { file: files.cert.clone(), source };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .build()
        .map_err(|source| TlsError::InvalidRoots { file: files.ca.clone(), source })?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(unusable)?;
    server.alpn_protocols = vec![b"h2".to_vec()];
    // Disable session resumption, so that every connection is authenticated in full.
    server.send_tls13_tickets = 0;
    let verifier = verify::ServerVerifier::new(Arc::clone(&roots), provider(), verify_server_hostname)
        .map_err(|source| TlsError::InvalidRoots { file: files.ca.clone(), source })?;
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(chain, key)
        .map_err(unusable)?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    Ok((RustlsConfigs { client: Arc::new(client), server: Arc::new(server) }, roots))
}

/// Whether callers of HTTPS must present a certificate of the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpsClientAuth {
    /// Anyone may call (`verify_https_client = false`).
    Disabled,
    /// Callers need a certificate (`verify_https_client = true`).
    Required,
}

/// The TLS side of the HTTPS listener; reloaded while running.
#[derive(Debug)]
pub struct HttpsTlsConfig {
    current: ArcSwap<ServerConfig>,
    client_auth: HttpsClientAuth,
    roots: TrustedCas,
}

impl HttpsTlsConfig {
    /// Reads the files.
    pub fn new(files: &TlsFiles, client_auth: HttpsClientAuth) -> Result<Self, TlsError> {
        let (config, trusted_roots) = https_config(files, client_auth)?;
        let roots = TrustedCas::default();
        roots.replace(trusted_roots);
        Ok(Self { current: ArcSwap::new(config), client_auth, roots })
    }
    /// The configuration for a new connection, and the signal that tells it to close because a CA was removed.
    pub fn config(&self) -> (Arc<ServerConfig>, Arc<CaRemovalSignal>) {
        let ca_removal = self.roots.ca_removal_signal();
        (self.current.load_full(), ca_removal)
    }
    /// Reloads the files; on an error nothing changes.
    pub fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let (config, roots) = https_config(files, self.client_auth)?;
        self.current.store(config);
        // Connections without client certificates are not affected by a CA change.
        if self.client_auth == HttpsClientAuth::Required {
            self.roots.replace(roots);
        }
        Ok(())
    }
}

/// Builds the HTTPS server configuration: HTTP/1.1 over TLS 1.3, and over 1.2 unless the policy forbids it.
fn https_config(
    files: &TlsFiles,
    client_auth: HttpsClientAuth,
) -> Result<(Arc<ServerConfig>, Arc<RootCertStore>), TlsError> {
    let KeyMaterial { roots, chain, key } = files.load()?;
    let provider = || policy::provider(&files.policy);
    let unusable = |source| TlsError::UnusableCertificate { file: files.cert.clone(), source };
    policy::check_key_matches_suites(files, &key).map_err(unusable)??;
    let versions = policy::versions(files.policy.min_version);
    let builder =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(&versions).map_err(unusable)?;
    let builder = match client_auth {
        HttpsClientAuth::Disabled => builder.with_no_client_auth(),
        HttpsClientAuth::Required => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
                .build()
                .map_err(|source| TlsError::InvalidRoots { file: files.ca.clone(), source })?,
        ),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(unusable)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((Arc::new(config), roots))
}
