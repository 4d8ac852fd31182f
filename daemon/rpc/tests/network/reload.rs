//! Certificate reloads, invalid files, and HTTPS.

use std::sync::Arc;

use nomadd_rpc::{
    Connection, HttpsClientAuth, HttpsTlsConfig, Method, MinTlsVersion, NetworkConfig, Role, TlsError, TlsFiles,
    TlsPolicy, TrafficClass,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::certificates::{Ca, overwrite_tls_files};
use crate::harness::{EchoServer, LogCapture, dial, dialing_network, echo_call};

/// The source port of a connection. A call that finds the connection closed may fail; the next one redials.
async fn source_port(listener: &EchoServer, connection: &dyn Connection) -> u16 {
    drop(echo_call(connection).await);
    echo_call(connection).await.unwrap();
    listener.last_peer().address.port()
}

#[tokio::test]
async fn reload_affects_new_connections_and_closes_old_ones_only_when_their_ca_is_removed() {
    let (old_ca, new_ca) = (Ca::new(), Ca::new());
    let (server, client) = (old_ca.server(), old_ca.client());
    let listener = EchoServer::start(NetworkConfig::with_tls("global", server.clone())).await;
    let network = dialing_network(NetworkConfig::with_tls("global", client.clone()));
    let existing = network.connection(&listener.address.to_string(), TrafficClass::SmallRpcs);
    let first_port = source_port(&listener, &*existing).await;

    // Both CAs are trusted, and the certificates come from the new one.
    let both_cas = [&old_ca, &new_ca].map(|ca| std::fs::read_to_string(ca.path("ca.pem")).unwrap()).concat();
    overwrite_tls_files(&server, &new_ca.server());
    overwrite_tls_files(&client, &new_ca.client());
    std::fs::write(&server.ca, both_cas).unwrap();
    listener.network.reload(&server).unwrap();
    assert_eq!(source_port(&listener, &*existing).await, first_port, "an old connection broke");
    let fresh = network.connection(&listener.address.to_string(), TrafficClass::Bulk);
    let error = echo_call(&*fresh).await.unwrap_err();
    assert!(error.to_string().contains("issued by another CA"), "{error}");
    network.reload(&client).unwrap();
    assert!(echo_call(&*fresh).await.is_ok());
    assert_eq!(source_port(&listener, &*existing).await, first_port, "an old connection broke");

    // Peers authenticated by the old CA must reconnect, on both the listening and the dialing side.
    std::fs::copy(new_ca.path("ca.pem"), &server.ca).unwrap();
    listener.network.reload(&server).unwrap();
    let second_port = source_port(&listener, &*existing).await;
    assert_ne!(second_port, first_port, "a caller stayed connected after its CA was removed");
    network.reload(&client).unwrap();
    assert_ne!(
        source_port(&listener, &*existing).await,
        second_port,
        "a server stayed connected after its CA was removed"
    );
}

fn agent_config(role: Role, files: TlsFiles) -> NetworkConfig {
    NetworkConfig { role, ..NetworkConfig::with_tls("global", files) }
}

#[tokio::test]
async fn reload_rejects_a_certificate_that_peers_would_reject() {
    let (ca, other_ca) = (Ca::new(), Ca::new());
    let listener = EchoServer::start(agent_config(Role::Server, ca.server())).await;
    let client = dialing_network(agent_config(Role::Client, ca.client()));
    let foreign = |files: TlsFiles| TlsFiles { ca: ca.path("ca.pem"), ..files };
    let unknown_issuer = "was issued by none of the CAs in tls.ca_file";
    for (network, files, explanation) in [
        (&listener.network, foreign(other_ca.server()), unknown_issuer),
        (&client, foreign(other_ca.client()), unknown_issuer),
        (&listener.network, ca.issue_until(&["server.global.nomad"], 2020), "expired at 2020-01-01T00:00:00Z"),
        (&client, ca.issue_until(&["client.global.nomad"], 2020), "expired at 2020-01-01T00:00:00Z"),
        (&listener.network, ca.client(), "is for client.global.nomad, localhost, not for server.global.nomad"),
        (&listener.network, ca.issue(&["server.west.nomad"]), "nomadctl tls cert create -server -region global"),
        (&client, ca.issue(&["client.west.nomad"]), "is for client.west.nomad, not for client.global.nomad"),
        (&client, ca.issue(&["cli.global.nomad"]), "is for cli.global.nomad, not for client.global.nomad"),
        (&client, ca.issue(&["web.example"]), "is for web.example, not for client.global.nomad"),
    ] {
        let error = network.reload(&files).unwrap_err();
        assert!(matches!(&error, TlsError::Rejected { file, .. } if *file == files.cert), "{error:?}");
        assert!(error.to_string().contains(explanation), "{error}");
    }
    assert!(echo_call(&*client.connection(&listener.address.to_string(), TrafficClass::SmallRpcs)).await.is_ok());

    // A client may use a server certificate, and without `verify_server_hostname` one without an agent name.
    client.reload(&ca.server()).unwrap();
    let without_name_check =
        dialing_network(NetworkConfig { verify_server_hostname: false, ..agent_config(Role::Server, ca.server()) });
    without_name_check.reload(&ca.issue(&["web.example"])).unwrap();
    for files in
        [foreign(other_ca.server()), ca.client(), ca.issue(&["server.west.nomad"]), ca.issue(&["cli.global.nomad"])]
    {
        assert!(without_name_check.reload(&files).is_err(), "{files:?}");
    }
}

#[tokio::test]
async fn rejected_certificate_can_be_replaced_by_another_rejected_one() {
    let (ca, other_ca) = (Ca::new(), Ca::new());
    // Like a single server that needs the certificate only for HTTPS.
    let foreign = || TlsFiles { ca: ca.path("ca.pem"), ..other_ca.server() };
    let network = dialing_network(agent_config(Role::Server, foreign()));
    network.reload(&foreign()).unwrap();
    network.reload(&ca.server()).unwrap();
    assert!(network.reload(&foreign()).is_err(), "a valid certificate was replaced by an invalid one");
}

#[tokio::test]
async fn every_step_of_a_ca_rotation_is_accepted() {
    let (old_ca, new_ca) = (Ca::new(), Ca::new());
    let both_cas = old_ca.path("both.pem");
    std::fs::write(
        &both_cas,
        [&old_ca, &new_ca].map(|ca| std::fs::read_to_string(ca.path("ca.pem")).unwrap()).concat(),
    )
    .unwrap();
    let network = dialing_network(agent_config(Role::Server, old_ca.server()));
    network.reload(&TlsFiles { ca: both_cas.clone(), ..old_ca.server() }).unwrap();
    network.reload(&TlsFiles { ca: both_cas, ..new_ca.server() }).unwrap();
    network.reload(&new_ca.server()).unwrap();
}

#[tokio::test]
async fn expired_certificate_at_startup_logs_a_warning() {
    let ca = Ca::new();
    let (log, _guard) = LogCapture::start();
    drop(dialing_network(agent_config(Role::Server, ca.server())));
    assert_eq!(log.text(), "");
    drop(dialing_network(agent_config(Role::Server, ca.issue_until(&["server.global.nomad"], 2020))));
    assert!(log.text().contains("expired at 2020-01-01T00:00:00Z: replace it"), "{}", log.text());
}

#[tokio::test]
async fn invalid_files_are_reported_and_change_nothing() {
    let ca = Ca::new();
    let good = ca.server();
    let listener = EchoServer::start(NetworkConfig::with_tls("global", good.clone())).await;
    let missing = TlsFiles { ca: ca.path("nope.pem"), ..good.clone() };
    let error = listener.network.reload(&missing).unwrap_err();
    assert!(matches!(error, TlsError::File { setting: "tls.ca_file", .. }), "{error:?}");
    assert!(error.to_string().contains("nope.pem"), "{error}");
    for oversized in
        [TlsFiles { ca: "/dev/zero".into(), ..good.clone() }, TlsFiles { key: "/dev/zero".into(), ..good.clone() }]
    {
        let error = listener.network.reload(&oversized).unwrap_err();
        assert!(format!("{error:?}").contains("larger than the limit of 4 MiB"), "{error:?}");
    }
    let empty = TlsFiles { cert: good.key.clone(), ..good.clone() };
    let error = listener.network.reload(&empty).unwrap_err();
    assert!(error.to_string().contains("holds no certificate"), "{error}");
    let wrong_key = TlsFiles { key: ca.client().key, ..good.clone() };
    let error = listener.network.reload(&wrong_key).unwrap_err();
    assert!(matches!(error, TlsError::UnusableCertificate { .. }), "{error:?}");
    let keyless = TlsFiles { key: good.cert.clone(), ..good.clone() };
    let error = listener.network.reload(&keyless).unwrap_err();
    assert!(error.to_string().contains("holds no private key"), "{error}");
    let connection = dial(NetworkConfig::with_tls("global", ca.client()), listener.address);
    assert!(connection.call(Method::NodeHeartbeat, Vec::new()).await.is_ok());
}

/// Whether HTTPS serves a caller with these certificates, or with none.
async fn https_accepts(https: &HttpsTlsConfig, ca: &TlsFiles, client_files: Option<&TlsFiles>) -> bool {
    https_negotiate(https, ca, client_files, rustls::ALL_VERSIONS).await.is_some()
}

/// The version and suite that HTTPS negotiates with a client that offers `versions`.
async fn https_negotiate(
    https: &HttpsTlsConfig,
    ca: &TlsFiles,
    client_files: Option<&TlsFiles>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> Option<(rustls::ProtocolVersion, String)> {
    let (client_end, server_end) = tokio::io::duplex(1 << 16);
    let acceptor = TlsAcceptor::from(https.config().0);
    let serve = async move {
        let mut stream = acceptor.accept(server_end).await?;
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
    let config = match client_files {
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
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, client_end).await?;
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
async fn only_configured_versions_and_suites_are_negotiated() {
    use rustls::ProtocolVersion::{TLSv1_2, TLSv1_3};
    use rustls::version::{TLS12, TLS13};
    let ca = Ca::new();
    let files_with = |min_version, suites: &[&str]| {
        let suites = suites.iter().map(|name| (*name).to_owned()).collect();
        TlsFiles { policy: TlsPolicy { min_version, suites }, ..ca.server() }
    };
    let negotiate = async |files: TlsFiles, versions: &[&'static rustls::SupportedProtocolVersion]| {
        let https = HttpsTlsConfig::new(&files, HttpsClientAuth::Disabled).unwrap();
        https_negotiate(&https, &files, None, versions).await
    };
    let defaults = files_with(MinTlsVersion::Tls12, &[]);
    assert_eq!(negotiate(defaults.clone(), &[&TLS12]).await.unwrap().0, TLSv1_2);
    assert_eq!(negotiate(defaults, rustls::ALL_VERSIONS).await.unwrap().0, TLSv1_3);
    let tls13_only = files_with(MinTlsVersion::Tls13, &[]);
    assert_eq!(negotiate(tls13_only.clone(), &[&TLS12]).await, None);
    assert_eq!(negotiate(tls13_only, &[&TLS13]).await.unwrap().0, TLSv1_3);
    // Listed suites replace the defaults of their TLS version. TLS 1.3 is unaffected if only TLS 1.2 suites are listed.
    let tls12_suite = files_with(MinTlsVersion::Tls12, &["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"]);
    assert_eq!(
        negotiate(tls12_suite.clone(), &[&TLS12]).await.unwrap().1,
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"
    );
    assert_eq!(negotiate(tls12_suite, &[&TLS13]).await.unwrap().0, TLSv1_3);
    let tls13_suite = files_with(MinTlsVersion::Tls12, &["TLS_CHACHA20_POLY1305_SHA256"]);
    assert_eq!(negotiate(tls13_suite.clone(), &[&TLS12]).await, None);
    assert_eq!(negotiate(tls13_suite.clone(), &[&TLS13]).await.unwrap().1, "TLS13_CHACHA20_POLY1305_SHA256");
    // RPC too: agents without a common suite cannot connect.
    let listener = EchoServer::start(NetworkConfig::with_tls("global", tls13_suite)).await;
    let caller = |suite: &str| {
        let policy = TlsPolicy { suites: vec![suite.to_owned()], ..TlsPolicy::default() };
        dial(NetworkConfig::with_tls("global", TlsFiles { policy, ..ca.client() }), listener.address)
    };
    assert!(echo_call(&*caller("TLS_CHACHA20_POLY1305_SHA256")).await.is_ok());
    let error = echo_call(&*caller("TLS_AES_128_GCM_SHA256")).await.unwrap_err().to_string();
    assert!(error.contains("tls_cipher_suites"), "{error}");
    // A key that fits none of the suites is rejected at startup.
    let mismatched = files_with(MinTlsVersion::Tls12, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    let error = HttpsTlsConfig::new(&mismatched, HttpsClientAuth::Disabled).unwrap_err().to_string();
    assert!(error.contains("no suite of TLS 1.2 for the ECDSA key") && error.contains("TLS_ECDHE_ECDSA_"), "{error}");
}

#[tokio::test]
async fn https_verifies_client_certificates_if_configured_and_reloads() {
    let ca = Ca::new();
    let (server, cli) = (ca.server(), ca.issue(&["cli.global.nomad"]));
    let no_client_auth = HttpsTlsConfig::new(&server, HttpsClientAuth::Disabled).unwrap();
    assert!(https_accepts(&no_client_auth, &server, None).await);
    let with_client_auth = HttpsTlsConfig::new(&server, HttpsClientAuth::Required).unwrap();
    assert!(!https_accepts(&with_client_auth, &server, None).await);
    assert!(https_accepts(&with_client_auth, &server, Some(&cli)).await);
    let other_ca = Ca::new();
    assert!(!https_accepts(&with_client_auth, &server, Some(&other_ca.client())).await);
    no_client_auth.reload(&other_ca.server()).unwrap();
    assert!(!https_accepts(&no_client_auth, &server, None).await);
    assert!(https_accepts(&no_client_auth, &other_ca.server(), None).await);
    // A client that presented a certificate is disconnected when its CA is removed.
    let [anonymous, authenticated] = [&no_client_auth, &with_client_auth].map(|https| https.config().1);
    no_client_auth.reload(&server).unwrap();
    with_client_auth.reload(&server).unwrap();
    assert!(!anonymous.is_ca_removed() && !authenticated.is_ca_removed());
    with_client_auth.reload(&other_ca.server()).unwrap();
    authenticated.ca_removed().await;
}
