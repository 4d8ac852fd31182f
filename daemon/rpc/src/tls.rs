//! Certificates: what an agent presents, whom it trusts, and who a peer is by its certificate. Reloaded while running.
//!
//! RPC is mutual TLS 1.3 under one CA; HTTPS takes 1.2, too, and asks callers for certificates only where it is told to.
//! Used by `network`, and by the HTTP room for its listener (`Https`).

mod files;
mod names;
mod own;
mod rules;
mod text;
mod trust;
mod verify;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

pub use files::{Oldest, TlsError, TlsFiles, TlsRules};
pub(crate) use names::{Named, named, names};
pub(crate) use own::Own;
pub use rules::cipher_suites;
pub(crate) use text::{not_tls, refused_by_dialer, refused_by_listener};
pub use trust::Trust;

use files::Material;
use trust::Roots;

/// Certificates as they are used now.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// The certificates of the RPC port and of outgoing connections; `None` inside: no TLS.
#[derive(Debug)]
pub(crate) struct Tls {
    current: ArcSwapOption<Loaded>,
    /// Whether others take the certificate in force. Where they do not, another one that they refuse is no loss.
    is_good: AtomicBool,
    own: Own,
    roots: Roots,
}

impl Tls {
    /// A certificate that other agents refuse is only told: the agent's tasks need it all the same.
    pub(crate) fn new(files: Option<&TlsFiles>, own: Own) -> Result<Self, TlsError> {
        let (current, is_good) = (ArcSwapOption::empty(), AtomicBool::new(false));
        let tls = Self { current, is_good, own, roots: Roots::default() };
        files.map_or(Ok(()), |files| tls.reload(files))?;
        Ok(tls)
    }
    /// Reads the files anew; on an error all stays as it was. A certificate that other agents would refuse is an error,
    /// unless they refuse the one in force, too.
    pub(crate) fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let material = files.load()?;
        let checked = self.own.check(files, &material, UnixTime::now());
        let is_good = checked.is_ok();
        match checked {
            Err(error) if self.is_good.load(Ordering::Acquire) => return Err(error),
            Err(error) => tracing::warn!("other agents will reject this agent's certificate: {error}"),
            Ok(()) => {}
        }
        let (loaded, roots) = load(files, material, self.own.check_name)?;
        self.current.store(Some(Arc::new(loaded)));
        self.is_good.store(is_good, Ordering::Release);
        // Last: whose connection ends comes back at once.
        self.roots.replace(roots);
        Ok(())
    }
    pub(crate) fn current(&self) -> Option<Arc<Loaded>> {
        self.current.load_full()
    }
    /// Of a connection that is about to be made: ask for this before `current`.
    pub(crate) fn trust(&self) -> Arc<Trust> {
        self.roots.trust()
    }
}

fn load(files: &TlsFiles, material: Material, check_name: bool) -> Result<(Loaded, Arc<RootCertStore>), TlsError> {
    let provider = || rules::provider(&files.rules);
    let Material { roots, chain, key } = material;
    let wrong = |source| TlsError::Unusable { file: files.cert.clone(), source };
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .build()
        .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?;
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(wrong)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(wrong)?;
    server.alpn_protocols = vec![b"h2".to_vec()];
    // Every connection proves itself anew.
    server.send_tls13_tickets = 0;
    let verifier = verify::Servers::new(Arc::clone(&roots), provider(), check_name)
        .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?;
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(wrong)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_auth_cert(chain, key)
        .map_err(wrong)?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    Ok((Loaded { client: Arc::new(client), server: Arc::new(server) }, roots))
}

/// Whether callers of HTTPS must present a certificate of the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpsClients {
    /// Anyone may call (`verify_https_client = false`).
    Anyone,
    /// Only who presents one (`verify_https_client = true`).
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
        let (config, counting) = https(files, clients)?;
        let roots = Roots::default();
        roots.replace(counting);
        Ok(Self { current: ArcSwap::new(config), clients, roots })
    }
    /// What the next connection uses, and how long it may last.
    pub fn config(&self) -> (Arc<ServerConfig>, Arc<Trust>) {
        let trust = self.roots.trust();
        (self.current.load_full(), trust)
    }
    /// Reads the files anew; on an error all stays as it was.
    pub fn reload(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let (config, roots) = https(files, self.clients)?;
        self.current.store(config);
        // Who has proven nothing stays.
        if self.clients == HttpsClients::Verified {
            self.roots.replace(roots);
        }
        Ok(())
    }
}

/// The server side of HTTPS from files: TLS 1.3, and 1.2 unless the rules forbid it; HTTP/1.1.
fn https(files: &TlsFiles, clients: HttpsClients) -> Result<(Arc<ServerConfig>, Arc<RootCertStore>), TlsError> {
    let Material { roots, chain, key } = files.load()?;
    let provider = || rules::provider(&files.rules);
    let wrong = |source| TlsError::Unusable { file: files.cert.clone(), source };
    rules::check(files, &key).map_err(wrong)??;
    let versions = rules::versions(files.rules.oldest);
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&versions).map_err(wrong)?;
    let builder = match clients {
        HttpsClients::Anyone => builder.with_no_client_auth(),
        HttpsClients::Verified => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
                .build()
                .map_err(|source| TlsError::Roots { file: files.ca.clone(), source })?,
        ),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(wrong)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok((Arc::new(config), roots))
}
