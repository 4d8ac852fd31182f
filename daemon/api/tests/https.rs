//! Tests HTTPS against a small listener: trusted CAs, client certificates, and the message for each misconfiguration.

#![expect(clippy::unwrap_used, reason = "a test that cannot make certificates or listen has failed")]

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{SinkExt as _, StreamExt as _};
use nomadd_api::{Client, Request, Tls, TlsError, TlsSettings, Verification};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_tungstenite::tungstenite::Message;

/// A CA, and files signed by it.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: TempDir,
}

/// The validity period of a certificate.
#[derive(Clone, Copy)]
enum Validity {
    Valid,
    Expired,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { issuer, directory }
    }
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
    /// Writes `NAME.pem` and `NAME-key.pem`.
    fn sign(&self, name: &str, names: &[&str], validity: Validity) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        if let Validity::Expired = validity {
            (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
        }
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}-key.pem")), key.serialize_pem()).unwrap();
    }
    fn trusting_settings(&self) -> TlsSettings {
        TlsSettings { ca_cert: Some(self.path("ca.pem")), ..TlsSettings::default() }
    }
    fn with_client_cert(&self, name: &str) -> TlsSettings {
        TlsSettings {
            client_cert: Some(self.path(&format!("{name}.pem"))),
            client_key: Some(self.path(&format!("{name}-key.pem"))),
            ..self.trusting_settings()
        }
    }
    /// Starts a server. If `client_ca` is set, it requires a client certificate from that CA.
    async fn serve(&self, name: &str, client_ca: Option<&Self>) -> String {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder =
            ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions().unwrap();
        let builder = match client_ca {
            None => builder.with_no_client_auth(),
            Some(client_ca) => {
                let mut roots = RootCertStore::empty();
                roots.add(client_ca.issuer.der().clone()).unwrap();
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().unwrap();
                builder.with_client_cert_verifier(verifier)
            }
        };
        let chain = vec![CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()];
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}-key.pem"))).unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(builder.with_single_cert(chain, key).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    if let Ok(stream) = acceptor.accept(socket).await {
                        respond(stream).await;
                    }
                });
            }
        });
        address
    }
}

/// Serves one request: `/exec` is upgraded to a WebSocket, and any other path returns `"ok"`.
async fn respond<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin>(mut stream: S) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    if !head.starts_with("GET /v1/exec") {
        let text = "HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\n\"ok\"";
        stream.write_all(text.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        return;
    }
    let key = head.lines().find_map(|line| line.strip_prefix("Sec-WebSocket-Key: ")).unwrap();
    let accept = tokio_tungstenite::tungstenite::handshake::derive_accept_key(key.as_bytes());
    let text = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n\r\n"
    );
    stream.write_all(text.as_bytes()).await.unwrap();
    let role = tokio_tungstenite::tungstenite::protocol::Role::Server;
    let mut socket = tokio_tungstenite::WebSocketStream::from_raw_socket(stream, role, None).await;
    let received = socket.next().await.unwrap().unwrap().into_text().unwrap();
    assert!(received.contains("tty_size"), "{received}");
    socket.send(Message::text(r#"{"exited":true,"result":{"exit_code":3}}"#)).await.unwrap();
}

fn client(address: &str, settings: &TlsSettings) -> Client {
    let mut client = Client::new(address.parse().unwrap());
    client.tls = Some(Tls::load(settings).unwrap());
    client
}

async fn get_from(address: &str, settings: &TlsSettings) -> Result<String, String> {
    let result = client(address, settings).call::<String>(Request::get("/v1/x")).await;
    result.map(|response| response.value).map_err(|error| error.to_string())
}

#[tokio::test]
async fn an_agent_is_trusted_by_its_ca_and_name() {
    let authority = Authority::new();
    authority.sign("server", &["server.global.nomad", "127.0.0.1"], Validity::Valid);
    let address = authority.serve("server", None).await;
    assert_eq!(get_from(&address, &authority.trusting_settings()).await.unwrap(), "ok");
    let directory = tempfile::tempdir().unwrap();
    std::fs::copy(authority.path("ca.pem"), directory.path().join("one.pem")).unwrap();
    let by_directory = TlsSettings { ca_path: Some(directory.path().to_owned()), ..TlsSettings::default() };
    assert_eq!(get_from(&address, &by_directory).await.unwrap(), "ok");
    let named = TlsSettings { server_name: Some("server.global.nomad".into()), ..authority.trusting_settings() };
    assert_eq!(get_from(&address, &named).await.unwrap(), "ok");
    let unchecked = TlsSettings { verification: Verification::Skipped, ..TlsSettings::default() };
    assert_eq!(get_from(&address, &unchecked).await.unwrap(), "ok");
}

#[tokio::test]
async fn each_certificate_error_names_the_setting_that_fixes_it() {
    let authority = Authority::new();
    authority.sign("server", &["server.global.nomad"], Validity::Valid);
    authority.sign("old", &["127.0.0.1"], Validity::Expired);
    let address = authority.serve("server", None).await;
    let request = format!("Get \"{address}/v1/x\": ");
    let check = |result: Result<String, String>, request: &str, expected: &str| {
        let result = result.unwrap_err();
        let rest = result.strip_prefix(request).unwrap_or_else(|| panic!("{result}"));
        assert!(rest.starts_with(expected), "{rest}");
    };
    let other_ca = Authority::new();
    check(
        get_from(&address, &other_ca.trusting_settings()).await,
        &request,
        "tls: failed to verify certificate: x509: certificate signed by unknown authority; specify the CA of the agent's certificate with -ca-cert or NOMAD_CACERT",
    );
    check(
        get_from(&address, &authority.trusting_settings()).await,
        &request,
        "tls: failed to verify certificate: x509: certificate is valid for server.global.nomad, not 127.0.0.1; specify a name from the agent's certificate with -tls-server-name or NOMAD_TLS_SERVER_NAME",
    );
    let old = authority.serve("old", None).await;
    check(
        get_from(&old, &authority.trusting_settings()).await,
        &format!("Get \"{old}/v1/x\": "),
        "tls: failed to verify certificate: x509: certificate has expired or is not yet valid: it has expired; renew tls.cert_file",
    );
}

#[tokio::test]
async fn presents_the_client_certificate_or_reports_that_one_is_required() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"], Validity::Valid);
    authority.sign("cli", &["cli.global.nomad"], Validity::Valid);
    let address = authority.serve("server", Some(&authority)).await;
    assert_eq!(get_from(&address, &authority.with_client_cert("cli")).await.unwrap(), "ok");
    let missing_cert_error = get_from(&address, &authority.trusting_settings()).await.unwrap_err();
    assert!(
        missing_cert_error.contains("remote error: tls: certificate required; the agent requires a client certificate from its CA: specify one with -client-cert and -client-key"),
        "{missing_cert_error}"
    );
    // With a certificate from another CA, the alert depends on the TLS version, but the message names the setting.
    let other_ca = Authority::new();
    other_ca.sign("cli", &["cli.global.nomad"], Validity::Valid);
    let foreign = TlsSettings { ca_cert: authority.trusting_settings().ca_cert, ..other_ca.with_client_cert("cli") };
    let foreign_cert_error = get_from(&address, &foreign).await.unwrap_err();
    assert!(
        foreign_cert_error.contains("remote error: tls: ") && foreign_cert_error.contains("-client-cert"),
        "{foreign_cert_error}"
    );
}

#[tokio::test]
async fn reports_a_mismatch_between_scheme_and_port() {
    let authority = Authority::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        // The first client uses TLS on a plaintext port, and the second plain HTTP on a TLS port.
        let replies = [
            "HTTP/1.1 400 Bad Request\r\n\r\n",
            "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n",
        ];
        for reply in replies {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut received = [0; 16];
            socket.read_exact(&mut received).await.unwrap();
            socket.write_all(reply.as_bytes()).await.unwrap();
            socket.shutdown().await.unwrap();
            while socket.read(&mut received).await.is_ok_and(|count| count > 0) {}
        }
    });
    let https_error = get_from(&format!("https://127.0.0.1:{port}"), &authority.trusting_settings()).await.unwrap_err();
    let expected = "http: server gave HTTP response to HTTPS client; the agent does not use TLS at this address: use http:// in -address or NOMAD_ADDR";
    assert!(https_error.contains(expected), "{https_error}");
    let http_error = get_from(&format!("http://127.0.0.1:{port}"), &authority.trusting_settings()).await.unwrap_err();
    assert_eq!(
        http_error,
        "Unexpected response code: 400 (Client sent an HTTP request to an HTTPS server.); use https:// in -address or NOMAD_ADDR"
    );
}

#[tokio::test]
async fn exec_works_over_tls() {
    let authority = Authority::new();
    authority.sign("server", &["127.0.0.1"], Validity::Valid);
    let address = authority.serve("server", None).await;
    let mut session = client(&address, &authority.trusting_settings()).exec(Request::get("/v1/exec")).await.unwrap();
    let size = nomadd_api::ExecSize { height: 24, width: 80 };
    session.send(&nomadd_api::ExecInput { stdin: None, tty_size: Some(size) }).await.unwrap();
    let output = session.next().await.unwrap().unwrap();
    assert_eq!(output.result.unwrap().exit_code, 3);
    let untrusted_error =
        client(&address, &Authority::new().trusting_settings()).exec(Request::get("/v1/exec")).await.unwrap_err();
    assert!(untrusted_error.to_string().contains("NOMAD_CACERT"), "{untrusted_error}");
}

#[test]
fn invalid_settings_are_reported_with_their_file() {
    let authority = Authority::new();
    authority.sign("cli", &["cli.global.nomad"], Validity::Valid);
    authority.sign("other", &["cli.global.nomad"], Validity::Valid);
    let check = |settings: TlsSettings, expected: &str| {
        let text = Tls::load(&settings).unwrap_err().to_string();
        assert!(text.starts_with(expected), "{text}");
    };
    let missing = TlsSettings { ca_cert: Some("nope.pem".into()), ..TlsSettings::default() };
    check(missing, "Error loading CA File: open nope.pem: no such file or directory");
    std::fs::write(authority.path("empty.pem"), "nothing").unwrap();
    let empty = TlsSettings { ca_cert: Some(authority.path("empty.pem")), ..TlsSettings::default() };
    assert!(matches!(Tls::load(&empty), Err(TlsError::Ca { .. })));
    let directory = TlsSettings { ca_path: Some("nope".into()), ..TlsSettings::default() };
    check(directory, "Error loading CA Directory: open nope: no such file or directory");
    let cert_without_key = TlsSettings { client_key: None, ..authority.with_client_cert("cli") };
    check(cert_without_key, "-client-cert (NOMAD_CLIENT_CERT) and -client-key (NOMAD_CLIENT_KEY) must be set together");
    let mixed = TlsSettings { client_key: Some(authority.path("other-key.pem")), ..authority.with_client_cert("cli") };
    assert!(matches!(Tls::load(&mixed), Err(TlsError::Pair { .. })));
    let name = TlsSettings { server_name: Some("no name".into()), ..authority.trusting_settings() };
    check(name, "-tls-server-name (NOMAD_TLS_SERVER_NAME) \"no name\" is neither a DNS name");
}
