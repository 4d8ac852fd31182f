//! Real-world registry setups: private certificates, mirrors, identity tokens, rate limits and rootless builders.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use nomadd_oci::artifact::Artifact;
use nomadd_oci::{Digest, Platform, Secret};
use serde_json::json;

use crate::artifacts::TestAlloc;
use crate::build::{BuiltImage, LayerBuilder, build_image, single_layer_image, write_layout};
use crate::fake_registry::{FakeRegistry, Response, blob_path};
use crate::http_server::{HttpServer, Request, reply};
use crate::pull::LocalRegistry;
use crate::support::{PullOptions, TestStore, error_message, run};

fn small_image() -> BuiltImage {
    single_layer_image(LayerBuilder::new().file("a", b"x"))
}

/// Returns the response of a registry that holds one image.
fn registry_response(image: &BuiltImage, request: &Request) -> Vec<u8> {
    let is_requested = |bytes: &&Vec<u8>| request.path.ends_with(&Digest::compute(bytes).hex());
    image.layers.iter().chain([&image.config]).find(is_requested).unwrap_or(&image.manifest).clone()
}

/// Creates `NAME.cert` and `NAME.key`, signed by `ca` or self-signed. As in Docker's registry documentation, a
/// self-signed certificate is marked as a CA.
fn create_certificate(temp_dir: &Path, name: &str, address: &str, ca: Option<&str>) {
    let ca_args =
        ca.map(|ca| format!("-CA {ca}.cert -CAkey {ca}.key -addext basicConstraints=CA:FALSE")).unwrap_or_default();
    let command_line = format!(
        "cd $0 && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} \
        -addext subjectAltName=IP:{address} {ca_args} -keyout {name}.key -out {name}.cert"
    );
    run("sh", &["-c", &command_line, temp_dir.to_str().unwrap()]);
}

#[tokio::test]
async fn self_signed_registry_works_with_certs_d_or_when_listed_as_insecure() {
    let fixture = TestStore::new();
    let path_of = |name: &str| fixture.path(name);
    create_certificate(fixture.temp_dir.path(), "own", "127.0.0.1", None);
    create_certificate(fixture.temp_dir.path(), "other", "127.0.0.1", None);
    let registry = LocalRegistry::new(fixture.temp_dir.path(), Some((&path_of("own.cert"), &path_of("own.key"))));
    let name = registry.push(&write_layout(&path_of("layout"), &small_image(), "1"), "1", "image:1");
    let pull = |name: &str| {
        let mut options = PullOptions::new(name);
        options.registry_access.certs_dirs = vec![path_of("none"), path_of("certs.d")];
        fixture.pull_with(options, |_| ())
    };
    let write_ca_file = |address: &str, text: &[u8]| {
        fs::create_dir_all(path_of("certs.d").join(address)).unwrap();
        fs::write(path_of("certs.d").join(address).join("ca.crt"), text).unwrap();
    };
    write_ca_file(&registry.address, &fs::read(path_of("other.cert")).unwrap());
    let message = error_message(pull(&name).await);
    assert!(message.contains(&format!("/etc/docker/certs.d/{}/ca.crt", registry.address)), "{message}");
    write_ca_file(&registry.address, b"no certificate");
    assert!(error_message(pull(&name).await).contains("ca.crt contains no certificate in PEM format"));
    let windows_pem = format!("\u{feff}{}", fs::read_to_string(path_of("own.cert")).unwrap().replace('\n', "\r\n"));
    write_ca_file(&registry.address, windows_pem.as_bytes());
    pull(&name).await.unwrap();
    write_ca_file(&registry.address.replace("127.0.0.1", "localhost"), windows_pem.as_bytes());
    let message = error_message(pull(&name.replace("127.0.0.1", "localhost")).await);
    assert!(message.contains("not valid for name"), "{message}");
    let mut options = PullOptions::new(&name);
    options.registry_access.insecure = vec![registry.address.clone()];
    fixture.pull_with(options, |_| ()).await.unwrap();

    let allocation = TestAlloc::new();
    let artifact = allocation.artifact(&format!("https://{}/v2/image/tags/list", registry.address), "", &[]);
    allocation.assert_rejects(&artifact, "or set insecure = true").await;
    allocation.fetch(&Artifact { insecure: true, ..artifact }).await.unwrap();
    assert!(allocation.read("list").contains("\"tags\""));
}

#[tokio::test]
async fn client_certificate_is_read_from_certs_d() {
    let fixture = TestStore::new();
    let (temp_dir, path_of) = (fixture.temp_dir.path(), |name: &str| fixture.path(name));
    create_certificate(temp_dir, "ca", "127.0.0.9", None);
    create_certificate(temp_dir, "server", "127.0.0.1", Some("ca"));
    create_certificate(temp_dir, "client", "127.0.0.1", Some("ca"));
    LocalRegistry::new(temp_dir, None).push(&write_layout(&path_of("layout"), &small_image(), "1"), "1", "image:1");
    let registry = LocalRegistry::with_config(
        temp_dir,
        Some((&path_of("server.cert"), &path_of("server.key"))),
        &format!("    clientcas: [{}]\n", path_of("ca.cert").display()),
    );
    let registry_certs = path_of("certs.d").join(&registry.address);
    fs::create_dir_all(&registry_certs).unwrap();
    fs::copy(path_of("ca.cert"), registry_certs.join("ca.crt")).unwrap();
    let pull = || {
        let mut options = PullOptions::new(format!("{}/image:1", registry.address));
        options.registry_access.certs_dirs = vec![path_of("certs.d")];
        fixture.pull_with(options, |_| ())
    };
    pull().await.expect_err("the registry requires a client certificate");
    for name in ["client.cert", "client.key"] {
        fs::copy(path_of(name), registry_certs.join(name)).unwrap();
    }
    pull().await.unwrap();
}

#[tokio::test]
async fn mirrors_are_tried_in_order_without_task_credentials_before_the_registry() {
    let (fixture, upstream, empty_mirror) = (TestStore::new(), FakeRegistry::new(), HttpServer::with_files([]));
    let image = small_image();
    let name = upstream.add_image("app", &image);
    let mirror = HttpServer::new(move |request, stream| match request.path.as_str() {
        "/v2/" => reply(stream, 401, "WWW-Authenticate: Basic realm=\"x\"\r\n", b""),
        _ => reply(stream, 200, "", &registry_response(&image, request)),
    });
    let pull = |name: &str, mirrors: Vec<String>| {
        let mut options = PullOptions::new(name);
        (options.registry_access.mirrors, options.credentials.task_auth) =
            (mirrors, Some(("me".into(), Secret("hunter2".into()))));
        fixture.pull_with(options, |_| ())
    };
    pull(&name, vec![empty_mirror.url(""), mirror.url("/project")]).await.unwrap();
    assert!(upstream.headers().is_empty() && !empty_mirror.requests().is_empty());
    assert!(mirror.requests().iter().all(|request| request.header("authorization").is_empty()));
    assert_eq!(mirror.requests()[1].path, "/v2/project/app/manifests/1");
    pull(&name, vec![empty_mirror.url("")]).await.unwrap();
    assert!(!upstream.headers().is_empty());
    let message = error_message(pull(&name.replace("/app", "/none"), vec![empty_mirror.url("")]).await);
    assert!(
        message.contains("has no such image")
            && message.contains(&format!("the mirror {} failed too", empty_mirror.url(""))),
        "{message}"
    );
}

#[tokio::test]
async fn an_identity_token_is_exchanged_and_an_access_token_that_expires_is_renewed() {
    let (fixture, image, tokens_issued) = (TestStore::new(), small_image(), AtomicUsize::new(0));
    let server = HttpServer::new(move |request, stream| {
        let form = String::from_utf8_lossy(&request.body);
        let is_exchange = request.method == "POST"
            && form.contains("grant_type=refresh_token")
            && form.contains("refresh_token=hunter2%2B");
        let challenge =
            format!("WWW-Authenticate: Bearer realm=\"http://{}/token\",service=\"r\"\r\n", request.header("host"));
        // The first access token is valid only for the manifest.
        let valid_authorization = if request.path.contains("/blobs/") { "Bearer 1" } else { "Bearer 0" };
        match request.path.as_str() {
            "/token" if is_exchange => reply(
                stream,
                200,
                "",
                json!({"access_token": tokens_issued.fetch_add(1, Ordering::SeqCst).to_string()})
                    .to_string()
                    .as_bytes(),
            ),
            _ if request.header("authorization") == valid_authorization => {
                reply(stream, 200, "", &registry_response(&image, request))
            }
            _ => reply(stream, 401, &challenge, b""),
        }
    });
    let pull = |token: &str| {
        let login = json!({"auth": "MDAwMDo=", "identitytoken": token});
        fs::write(fixture.path("config.json"), json!({"auths": {&server.address: login}}).to_string()).unwrap();
        let mut options = PullOptions::new(format!("{}/app:1", server.address));
        options.credentials.file = Some(fixture.path("config.json"));
        fixture.pull_with(options, |_| ())
    };
    let message = error_message(pull("hunter2").await);
    assert!(message.contains("missing or wrong") && !message.contains("hunter2"), "{message}");
    pull("hunter2+").await.unwrap();
}

#[tokio::test]
async fn retries_after_a_rate_limit() {
    let (fixture, image, manifest_requests) = (TestStore::new(), small_image(), AtomicUsize::new(0));
    let server = HttpServer::new(move |request, stream| {
        match request.path.contains("/manifests/") && manifest_requests.fetch_add(1, Ordering::SeqCst) < 3 {
            true => reply(stream, 429, "Retry-After: 0\r\n", b""),
            false if request.path.contains("/exhausted/") => reply(stream, 429, "Retry-After: 21600\r\n", b""),
            false => reply(stream, 200, "", &registry_response(&image, request)),
        }
    });
    fixture.pull(&format!("{}/app:1", server.address)).await.unwrap();
    assert!(
        error_message(fixture.pull(&format!("{}/exhausted:1", server.address)).await).contains("too many requests")
    );
}

#[tokio::test]
async fn unpacks_rootless_builder_and_zstd_chunked_layers() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let layer = LayerBuilder::new()
        .xattr("user.overlay.impure", b"y")
        .directory("etc")
        .xattr("user.overlay.origin", b"")
        .file("etc/a", b"x");
    let tar = layer.tar();
    // Drop the tar's two terminating blocks, so that the reader goes on to the frames that follow.
    fs::write(fixture.path("layer"), &tar[..tar.len() - 1024]).unwrap();
    run("zstd", &["-q", fixture.path("layer").to_str().unwrap()]);
    let skippable_frame = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, b'{', b'}'];
    let bytes = [&skippable_frame[..], &fs::read(fixture.path("layer.zst")).unwrap(), &skippable_frame].concat();
    let built_image = build_image(vec![bytes], "application/vnd.oci.image.layer.v1.tar+zstd", json!({}));
    let manifest = fixture.pull(&fake_registry.add_image("built", &built_image)).await.unwrap();
    let etc = fixture.image(&manifest).layer_dirs[0].join("etc");
    assert_eq!(fs::read(etc.join("a")).unwrap(), b"x");
    assert!(rustix::fs::lgetxattr(&etc, "user.overlay.impure", &mut [0; 8][..]).is_err());
}

#[tokio::test]
async fn pulls_the_baseline_cpu_variant() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let [v4_image, baseline_image] =
        ["high", "low"].map(|name| single_layer_image(LayerBuilder::new().file(name, b"x")));
    let name = [&v4_image, &baseline_image].map(|image| fake_registry.add_image("many", image))[1].clone();
    let entry = |image: &BuiltImage, variant: &str| json!({"digest": Digest::compute(&image.manifest), "size": image.manifest.len(), "platform": Platform { variant: variant.into(), ..Platform::host() }});
    for baseline in ["", "v2"] {
        let index =
            json!({"schemaVersion": 2, "manifests": [entry(&v4_image, "v4"), entry(&baseline_image, baseline)]});
        fake_registry.set_response("/v2/many/manifests/1", Response::Bytes(index.to_string().into_bytes()));
        assert_eq!(fixture.pull(&name).await.unwrap(), Digest::compute(&baseline_image.manifest));
    }
    assert_eq!(fake_registry.request_count(&blob_path("many", &v4_image.layers[0])), 0);
}
