//! Certificate reloads, invalid files, and HTTPS.

use std::sync::Arc;

use nomadd_rpc::{
    Class, Connection, Https, HttpsClients, Method, MinTlsVersion, NetworkConfig, Role, TlsError, TlsFiles, TlsRules,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificates::{Ca, replace};
use crate::harness::{EchoServer, LogCapture, dial, dialer, echo_call};

/// The source port of a connection. A call that finds the connection closed may fail; the next one redials.
async fn port(listener: &EchoServer, connection: &dyn Connection) -> u16 {
    drop(echo_call(connection).await);
    echo_call(connection).await.unwrap();
    listener.peer().address.port()
}

#[tokio::test]
async fn new_connections_use_new_certificates_and_old_ones_stay_as_long_as_their_ca_counts() {
    let (old, new) = (Ca::new(), Ca::new());
    let (server, client) = (old.server(), old.client());
    let listener = EchoServer::start(NetworkConfig::with_tls("global", server.clone())).await;
    let network = dialer(NetworkConfig::with_tls("global", client.clone()));
    let before = network.to(&listener.address.to_string(), Class::Calls);
    let first = port(&listener, &*before).await;

    // Both CAs are trusted, and the certificates come from the new one.
    let both = [&old, &new].map(|ca| std::fs::read_to_string(ca.path("ca.pem")).unwrap()).concat();
    replace(&server, &new.server());
    replace(&client, &new.client());
    std::fs::write(&server.ca, both).unwrap();
    listener.network.reload(&server).unwrap();
    assert_eq!(port(&listener, &*before).await, first, "an old connection broke");
    let fresh = network.to(&listener.address.to_string(), Class::Bulk);
    let error = echo_call(&*fresh).await.unwrap_err();
    assert!(error.to_string().contains("issued by another CA"), "{error}");
    network.reload(&client).unwrap();
    assert!(echo_call(&*fresh).await.is_ok());
    assert_eq!(port(&listener, &*before).await, first, "an old connection broke");

    // Peers authenticated by the old CA must reconnect, on both the listening and the dialing side.
    std::fs::copy(new.path("ca.pem"), &server.ca).unwrap();
    listener.network.reload(&server).unwrap();
    let second = port(&listener, &*before).await;
    assert_ne!(second, first, "a caller stayed connected after its CA was removed");
    network.reload(&client).unwrap();
    assert_ne!(port(&listener, &*before).await, second, "a server stayed connected after its CA was removed");
}

fn agent(role: Role, files: TlsFiles) -> NetworkConfig {
    NetworkConfig { role, ..NetworkConfig::with_tls("global", files) }
}

#[tokio::test]
async fn a_certificate_that_others_would_refuse_is_not_taken() {
    let (ca, other) = (Ca::new(), Ca::new());
    let listener = EchoServer::start(agent(Role::Server, ca.server())).await;
    let client = dialer(agent(Role::Client, ca.client()));
    let foreign = |files: TlsFiles| TlsFiles { ca: ca.path("ca.pem"), ..files };
    let none_of = "was issued by none of the CAs in tls.ca_file";
    for (network, files, explanation) in [
        (&listener.network, foreign(other.server()), none_of),
        (&client, foreign(other.client()), none_of),
        (&listener.network, ca.issue_until(&["server.global.nomad"], 2020), "expired at 2020-01-01T00:00:00Z"),
        (&client, ca.issue_until(&["client.global.nomad"], 2020), "expired at 2020-01-01T00:00:00Z"),
        (&listener.network, ca.client(), "is for client.global.nomad, localhost, not for server.global.nomad"),
        (&listener.network, ca.issue(&["server.west.nomad"]), "nomadctl tls cert create -server -region global"),
        (&client, ca.issue(&["client.west.nomad"]), "is for client.west.nomad, not for client.global.nomad"),
        (&client, ca.issue(&["cli.global.nomad"]), "is for cli.global.nomad, not for client.global.nomad"),
        (&client, ca.issue(&["web.example"]), "is for web.example, not for client.global.nomad"),
    ] {
        let error = network.reload(&files).unwrap_err();
        assert!(matches!(&error, TlsError::Refused { file, .. } if *file == files.cert), "{error:?}");
        assert!(error.to_string().contains(explanation), "{error}");
    }
    assert!(echo_call(&*client.to(&listener.address.to_string(), Class::Calls)).await.is_ok());

    // A client may use a server certificate, and without `verify_server_hostname` one without an agent name.
    client.reload(&ca.server()).unwrap();
    let loose = dialer(NetworkConfig { verify_server_hostname: false, ..agent(Role::Server, ca.server()) });
    loose.reload(&ca.issue(&["web.example"])).unwrap();
    for files in
        [foreign(other.server()), ca.client(), ca.issue(&["server.west.nomad"]), ca.issue(&["cli.global.nomad"])]
    {
        assert!(loose.reload(&files).is_err(), "{files:?}");
    }
}

#[tokio::test]
async fn a_certificate_that_others_refuse_anyway_can_be_renewed() {
    let (ca, other) = (Ca::new(), Ca::new());
    // Like a single server that needs the certificate only for HTTPS.
    let foreign = || TlsFiles { ca: ca.path("ca.pem"), ..other.server() };
    let network = dialer(agent(Role::Server, foreign()));
    network.reload(&foreign()).unwrap();
    network.reload(&ca.server()).unwrap();
    assert!(network.reload(&foreign()).is_err(), "a valid certificate was replaced by an invalid one");
}

#[tokio::test]
async fn every_step_of_a_ca_rotation_is_accepted() {
    let (old, new) = (Ca::new(), Ca::new());
    let both = old.path("both.pem");
    std::fs::write(&both, [&old, &new].map(|ca| std::fs::read_to_string(ca.path("ca.pem")).unwrap()).concat()).unwrap();
    let network = dialer(agent(Role::Server, old.server()));
    network.reload(&TlsFiles { ca: both.clone(), ..old.server() }).unwrap();
    network.reload(&TlsFiles { ca: both, ..new.server() }).unwrap();
    network.reload(&new.server()).unwrap();
}

#[tokio::test]
async fn an_agent_starts_with_an_expired_certificate_and_says_so() {
    let ca = Ca::new();
    let (log, _guard) = LogCapture::listen();
    drop(dialer(agent(Role::Server, ca.server())));
    assert_eq!(log.text(), "");
    drop(dialer(agent(Role::Server, ca.issue_until(&["server.global.nomad"], 2020))));
    assert!(log.text().contains("expired at 2020-01-01T00:00:00Z: replace it"), "{}", log.text());
}

#[tokio::test]
async fn files_that_are_wrong_are_named_and_change_nothing() {
    let ca = Ca::new();
    let good = ca.server();
    let listener = EchoServer::start(NetworkConfig::with_tls("global", good.clone())).await;
    let missing = TlsFiles { ca: ca.path("nope.pem"), ..good.clone() };
    let error = listener.network.reload(&missing).unwrap_err();
    assert!(matches!(error, TlsError::File { setting: "tls.ca_file", .. }), "{error:?}");
    assert!(error.to_string().contains("nope.pem"), "{error}");
    for endless in
        [TlsFiles { ca: "/dev/zero".into(), ..good.clone() }, TlsFiles { key: "/dev/zero".into(), ..good.clone() }]
    {
        let error = listener.network.reload(&endless).unwrap_err();
        assert!(format!("{error:?}").contains("larger than the limit of 4 MiB"), "{error:?}");
    }
    let empty = TlsFiles { cert: good.key.clone(), ..good.clone() };
    let error = listener.network.reload(&empty).unwrap_err();
    assert!(error.to_string().contains("holds no certificate"), "{error}");
    let other = TlsFiles { key: ca.client().key, ..good.clone() };
    let error = listener.network.reload(&other).unwrap_err();
    assert!(matches!(error, TlsError::Unusable { .. }), "{error:?}");
    let none = TlsFiles { key: good.cert.clone(), ..good.clone() };
    let error = listener.network.reload(&none).unwrap_err();
    assert!(error.to_string().contains("holds no private key"), "{error}");
    let connection = dial(NetworkConfig::with_tls("global", ca.client()), listener.address);
    assert!(connection.call(Method::NodeHeartbeat, Vec::new()).await.is_ok());
}

/// Whether HTTPS serves a caller with these certificates, or with none.
async fn https_answers(https: &Https, ca: &TlsFiles, with: Option<&TlsFiles>) -> bool {
    https_negotiates(https, ca, with, rustls::ALL_VERSIONS).await.is_some()
}

/// The version and suite that HTTPS negotiates with a client that offers `versions`.
async fn https_negotiates(
    https: &Https,
    ca: &TlsFiles,
    with: Option<&TlsFiles>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Option<(rustls::ProtocolVersion, String)> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let acceptor = TlsAcceptor::from(https.config().0);
    let serve = async move {
        let mut stream = acceptor.accept(far).await?;
        stream.write_all(b"hello").await?;
        stream.shutdown().await
    };
    let mut roots = rustls::RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(&ca.ca).unwrap() {
        roots.add(root.unwrap()).unwrap();
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots);
    let config = match with {
        None => builder.with_no_client_auth(),
        Some(files) => builder
            .with_client_auth_cert(
                CertificateDer::pem_file_iter(&files.cert).unwrap().map(Result::unwrap).collect(),
                PrivateKeyDer::from_pem_file(&files.key).unwrap(),
            )
            .unwrap(),
    };
    let call = async move {
        let name = ServerName::try_from("localhost").unwrap();
        let mut text = String::new();
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, near).await?;
        stream.read_to_string(&mut text).await?;
        assert_eq!(text, "hello");
        let connection = stream.get_ref().1;
        let suite = format!("{:?}", connection.negotiated_cipher_suite().unwrap().suite());
        Ok::<_, std::io::Error>((connection.protocol_version().unwrap(), suite))
    };
    let (served, called) = tokio::join!(serve, call);
    served.ok().and(called.ok())
}

#[tokio::test]
async fn only_the_versions_and_suites_of_the_configuration_are_spoken() {
    use rustls::ProtocolVersion::{TLSv1_2, TLSv1_3};
    use rustls::version::{TLS12, TLS13};
    let ca = Ca::new();
    let with = |min_version, suites: &[&str]| {
        let suites = suites.iter().map(|name| (*name).to_owned()).collect();
        TlsFiles { rules: TlsRules { min_version, suites }, ..ca.server() }
    };
    let agreed = async |files: TlsFiles, versions: &[&'static rustls::SupportedProtocolVersion]| {
        let https = Https::new(&files, HttpsClients::Anyone).unwrap();
        https_negotiates(&https, &files, None, versions).await
    };
    let everything = with(MinTlsVersion::Tls12, &[]);
    assert_eq!(agreed(everything.clone(), &[&TLS12]).await.unwrap().0, TLSv1_2);
    assert_eq!(agreed(everything, rustls::ALL_VERSIONS).await.unwrap().0, TLSv1_3);
    let newest = with(MinTlsVersion::Tls13, &[]);
    assert_eq!(agreed(newest.clone(), &[&TLS12]).await, None);
    assert_eq!(agreed(newest, &[&TLS13]).await.unwrap().0, TLSv1_3);
    // Listed suites replace the defaults of their TLS version. TLS 1.3 is unaffected if only TLS 1.2 suites are listed.
    let one = with(MinTlsVersion::Tls12, &["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"]);
    assert_eq!(agreed(one.clone(), &[&TLS12]).await.unwrap().1, "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256");
    assert_eq!(agreed(one, &[&TLS13]).await.unwrap().0, TLSv1_3);
    let other = with(MinTlsVersion::Tls12, &["TLS_CHACHA20_POLY1305_SHA256"]);
    assert_eq!(agreed(other.clone(), &[&TLS12]).await, None);
    assert_eq!(agreed(other.clone(), &[&TLS13]).await.unwrap().1, "TLS13_CHACHA20_POLY1305_SHA256");
    // RPC too: agents without a common suite cannot connect.
    let listener = EchoServer::start(NetworkConfig::with_tls("global", other)).await;
    let caller = |suite: &str| {
        let rules = TlsRules { suites: vec![suite.to_owned()], ..TlsRules::default() };
        dial(NetworkConfig::with_tls("global", TlsFiles { rules, ..ca.client() }), listener.address)
    };
    assert!(echo_call(&*caller("TLS_CHACHA20_POLY1305_SHA256")).await.is_ok());
    let error = echo_call(&*caller("TLS_AES_128_GCM_SHA256")).await.unwrap_err().to_string();
    assert!(error.contains("tls_cipher_suites"), "{error}");
    // A key that fits none of the suites is rejected at startup.
    let useless = with(MinTlsVersion::Tls12, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    let error = Https::new(&useless, HttpsClients::Anyone).unwrap_err().to_string();
    assert!(error.contains("no suite of TLS 1.2 for the ECDSA key") && error.contains("TLS_ECDHE_ECDSA_"), "{error}");
}

#[tokio::test]
async fn https_asks_for_certificates_where_it_should_and_reloads() {
    let ca = Ca::new();
    let (server, cli) = (ca.server(), ca.issue(&["cli.global.nomad"]));
    let open = Https::new(&server, HttpsClients::Anyone).unwrap();
    assert!(https_answers(&open, &server, None).await);
    let closed = Https::new(&server, HttpsClients::Verified).unwrap();
    assert!(!https_answers(&closed, &server, None).await);
    assert!(https_answers(&closed, &server, Some(&cli)).await);
    let other = Ca::new();
    assert!(!https_answers(&closed, &server, Some(&other.client())).await);
    open.reload(&other.server()).unwrap();
    assert!(!https_answers(&open, &server, None).await);
    assert!(https_answers(&open, &other.server(), None).await);
    // A client that presented a certificate is disconnected when its CA is removed.
    let [anybody, proven] = [&open, &closed].map(|https| https.config().1);
    open.reload(&server).unwrap();
    closed.reload(&server).unwrap();
    assert!(!anybody.is_revoked() && !proven.is_revoked());
    closed.reload(&other.server()).unwrap();
    proven.revoked().await;
}
