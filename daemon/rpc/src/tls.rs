//! TLS configuration: the agent's certificate, its trusted CAs, and peer identities. All can be reloaded at run time.
//!
//! RPC uses mutual TLS 1.3. HTTPS ([`Https`]) also allows TLS 1.2 and requires client certificates only if configured
//! to.

mod diagnosis;
mod files;
mod local_identity;
mod names;
mod rules;
mod trust;
mod verify;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

pub(crate) use diagnosis::{explain_dialer_error, explain_listener_error, not_tls};
pub use files::{MinTlsVersion, TlsError, TlsFiles, TlsRules};
pub(crate) use local_identity::LocalIdentity;
pub(crate) use names::{CertificateRole, certificate_role, names};
pub use rules::cipher_suites;
pub use trust::Trust;

use files::Material;
use trust::Roots;

/// The rustls configurations in use.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// The TLS state of the RPC port and of outgoing connections. It is empty if TLS is off.
#[derive(Debug)]
pub(crate) struct Tls {
    current: ArcSwapOption<Loaded>,
    /// Whether other agents accept the current certificate. If not, loading another bad one does no harm.
    is_accepted: AtomicBool,
    own: LocalIdentity,
    roots: Roots,
}

impl Tls {
    /// A certificate that other agents would reject causes only a warning, because the agent must still start to manage
    /// its tasks.
    pub(crate) fn new(files: Option<&TlsFiles>, own: LocalIdentity) -> Result<Self, TlsError> {
        let (current, is_accepted) = (ArcSwapOption::empty(), AtomicBool::new(false));
        let tls = Self { current, is_accepted, own, roots: Roots::default() };
        files.map_or(Ok(()), |files| tls.reload(files))?;
        Ok(tls)
    }
    /// Reloads the files; on an error nothing changes. A certificate that other agents would reject is an error, unless
    /// they also reject the current one.
    pub(crate) fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let material = files.load()?;
        let checked = self.own.check(files, &material, UnixTime::now());
        let is_accepted = checked.is_ok();
        match checked {
            Err(error) if self.is_accepted.load(Ordering::Acquire) => return Err(error),
            Err(error) => tracing::warn!("other agents will reject this agent's certificate: {error}"),
            Ok(()) => {}
        }
        let (loaded, roots) = load(files, material, self.own.check_name)?;
        self.current.store(Some(Arc::new(loaded)));
        self.is_accepted.store(is_accepted, Ordering::Release);
        // Do this last: peers whose connections it closes reconnect at once.
        self.roots.replace(roots);
        Ok(())
    }
    pub(crate) fn current(&self) -> Option<Arc<Loaded>> {
        self.current.load_full()
    }
    /// The trust handle for a new connection. Call this before `current`.
    pub(crate) fn trust(&self) -> Arc<Trust> {
        self.roots.trust()
    }
}

fn load(files: &TlsFiles, material: Material, check_name: bool) -> Result<(Loaded, Arc<RootCertStore>), TlsError> {
    let provider = || rules::provider(&files.rules);
    let Material { roots, chain, key } = material;
    let unusable = |source| TlsError::Unusable { file: files.cert.clone(), source };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .build()
        .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(unusable)?;
    server.alpn_protocols = vec![b"h2".to_vec()];
    // Disable session resumption, so that every connection is authenticated in full.
    server.send_tls13_tickets = 0;
    let verifier = verify::ServerVerifier::new(Arc::clone(&roots), provider(), check_name)
        .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?;
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(chain, key)
        .map_err(unusable)?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    Ok((Loaded { client: Arc::new(client), server: Arc::new(server) }, roots))
}

/// Whether callers of HTTPS must present a certificate of the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpsClients {
    /// Anyone may call (`verify_https_client = false`).
    Anyone,
    /// Callers need a certificate (`verify_https_client = true`).
    Verified,
}

/// The TLS side of the HTTPS listener; reloaded while running.
#[derive(Debug)]
pub struct Https {
    current: ArcSwap<ServerConfig>,
    clients: HttpsClients,
    roots: Roots,
}

impl Https {
    /// Reads the files.
    pub fn new(files: &TlsFiles, clients: HttpsClients) -> Result<Self, TlsError> {
        let (config, trusted_roots) = https(files, clients)?;
        let roots = Roots::default();
        roots.replace(trusted_roots);
        Ok(Self { current: ArcSwap::new(config), clients, roots })
    }
    /// The configuration and trust handle for a new connection.
    pub fn config(&self) -> (Arc<ServerConfig>, Arc<Trust>) {
        let trust = self.roots.trust();
        (self.current.load_full(), trust)
    }
    /// Reloads the files; on an error nothing changes.
    pub fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let (config, roots) = https(files, self.clients)?;
        self.current.store(config);
        // Connections without client certificates are not affected by a CA change.
        if self.clients == HttpsClients::Verified {
            self.roots.replace(roots);
        }
        Ok(())
    }
}

/// Builds the HTTPS server configuration: HTTP/1.1 over TLS 1.3, and over 1.2 unless the rules forbid it.
fn https(files: &TlsFiles, clients: HttpsClients) -> Result<(Arc<ServerConfig>, Arc<RootCertStore>), TlsError> {
    let Material { roots, chain, key } = files.load()?;
    let provider = || rules::provider(&files.rules);
    let unusable = |source| TlsError::Unusable { file: files.cert.clone(), source };
    rules::check(files, &key).map_err(unusable)??;
    let versions = rules::versions(files.rules.min_version);
    let builder =
        ServerConfig::builder_with_provider(provider()).with_protocol_versions(&versions).map_err(unusable)?;
    let builder = match clients {
        HttpsClients::Anyone => builder.with_no_client_auth(),
        HttpsClients::Verified => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
                .build()
                .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?,
        ),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(unusable)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((Arc::new(config), roots))
}
