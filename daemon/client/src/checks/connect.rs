//! The connections of network checks, with or without TLS, and their errors.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::checks::spec::{Endpoint, Tls};

/// The CAs of the host, read at the first check that verifies a certificate.
static ROOT_CERTIFICATES: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// A connection without or with TLS.
pub type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// Why a probe got no response.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The TCP connection failed.
    #[error("cannot connect to {0}")]
    Connect(Endpoint, #[source] io::Error),
    /// The TLS handshake failed.
    #[error("TLS handshake with {0} failed")]
    Tls(Endpoint, #[source] io::Error),
    /// The method, path or a header of the check is not valid.
    #[error("the request is not valid")]
    Request(#[from] hyper::http::Error),
    /// The target does not speak the protocol, or closed the connection.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// A redirect has an invalid location, or there are too many.
    #[error("cannot follow the redirect: {0}")]
    Redirect(&'static str),
    /// The probe timed out.
    #[error("no result within the timeout of {0:?}")]
    Timeout(Duration),
}

/// Opens a TCP connection.
pub async fn tcp(endpoint: &Endpoint) -> Result<TcpStream, ProbeError> {
    let connected = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await;
    connected.map_err(|error| ProbeError::Connect(endpoint.clone(), error))
}

/// Opens a connection, with TLS if there are settings for it. `protocol` is offered by ALPN.
pub async fn open_stream(endpoint: &Endpoint, tls: Option<&Tls>, protocol: &[u8]) -> Result<Stream, ProbeError> {
    let stream = tcp(endpoint).await?;
    // Without `TCP_NODELAY`, a request that is written in parts waits for a delayed ACK; the check works either way.
    drop(stream.set_nodelay(true));
    let Some(tls) = tls else { return Ok(Either::Left(stream)) };
    let handshake = async {
        let name = if tls.server_name.is_empty() { &endpoint.host } else { &tls.server_name };
        let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
        let config = client_config(tls, protocol).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    };
    Ok(Either::Right(handshake.await.map_err(|error| ProbeError::Tls(endpoint.clone(), error))?))
}

fn client_config(tls: &Tls, protocol: &[u8]) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let builder = if tls.skip_verify {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(SkipVerification(provider)))
    } else {
        builder.with_root_certificates(Arc::clone(&ROOT_CERTIFICATES))
    };
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

/// Implements `tls_skip_verify`. Signatures are not verified either: with an unverified key they prove nothing, and
/// verifying them would reject the X.509 version 1 certificates that many services generate for themselves.
#[derive(Debug)]
struct SkipVerification(Arc<CryptoProvider>);

impl ServerCertVerifier for SkipVerification {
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
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Awaits a request and its response while their connection is driven. Nothing is spawned, so dropping the future
/// closes the connection.
pub async fn drive_connection<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    tokio::pin!(exchange);
    tokio::select! {
        outcome = &mut exchange => outcome,
        _ = connection => exchange.await,
    }
}
