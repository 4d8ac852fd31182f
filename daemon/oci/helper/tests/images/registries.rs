//! Real-world registry setups: private certificates, mirrors, identity tokens, rate limits and rootless builders.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use nomadd_oci::artifact::Artifact;
use nomadd_oci::{Digest, Platform, Secret};
use serde_json::json;

use crate::artifacts::Allocation;
use crate::build::{BuiltImage, Layer, image, layout, of};
use crate::fake::{Fake, Response, blob};
use crate::pull::Registry;
use crate::support::{PullOptions, TestStore, reason, run};
use crate::web::{Request, Web, reply};

fn small() -> BuiltImage {
    of(Layer::new().file("a", b"x"))
}

/// Returns the response of a registry that holds one image.
fn content(made: &BuiltImage, request: &Request) -> Vec<u8> {
    let is_meant = |bytes: &&Vec<u8>| request.path.ends_with(&Digest::of(bytes).hex());
    made.layers.iter().chain([&made.config]).find(is_meant).unwrap_or(&made.manifest).clone()
}

/// Creates `NAME.cert` and `NAME.key`, signed by `ca` or self-signed. As in the registry's guide, a self-signed
/// certificate is marked as a CA.
fn certificate(temp_dir: &Path, name: &str, address: &str, ca: Option<&str>) {
    let signed =
        ca.map(|ca| format!("-CA {ca}.cert -CAkey {ca}.key -addext basicConstraints=CA:FALSE")).unwrap_or_default();
    let make = format!(
        "cd $0 && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} \
        -addext subjectAltName=IP:{address} {signed} -keyout {name}.key -out {name}.cert"
    );
    run("sh", &["-c", &make, temp_dir.to_str().unwrap()]);
}

#[tokio::test]
async fn a_self_signed_registry_works_by_certs_d_or_when_it_is_named_insecure() {
    let place = TestStore::new();
    let at = |name: &str| place.path(name);
    certificate(place.temp_dir.path(), "own", "127.0.0.1", None);
    certificate(place.temp_dir.path(), "other", "127.0.0.1", None);
    let registry = Registry::new(place.temp_dir.path(), Some((&at("own.cert"), &at("own.key"))));
    let name = registry.push(&layout(&at("layout"), &small(), "1"), "1", "image:1");
    let pull = |name: &str| {
        let mut options = PullOptions::of(name);
        options.access.certs_dirs = vec![at("none"), at("certs.d")];
        place.pull_with(options, |_| ())
    };
    let trust = |address: &str, text: &[u8]| {
        fs::create_dir_all(at("certs.d").join(address)).unwrap();
        fs::write(at("certs.d").join(address).join("ca.crt"), text).unwrap();
    };
    trust(&registry.address, &fs::read(at("other.cert")).unwrap());
    let message = reason(pull(&name).await);
    assert!(message.contains(&format!("/etc/docker/certs.d/{}/ca.crt", registry.address)), "{message}");
    trust(&registry.address, b"no certificate");
    assert!(reason(pull(&name).await).contains("ca.crt contains no certificate in PEM format"));
    let own = format!("\u{feff}{}", fs::read_to_string(at("own.cert")).unwrap().replace('\n', "\r\n"));
    trust(&registry.address, own.as_bytes());
    pull(&name).await.unwrap();
    trust(&registry.address.replace("127.0.0.1", "localhost"), own.as_bytes());
    let message = reason(pull(&name.replace("127.0.0.1", "localhost")).await);
    assert!(message.contains("not valid for name"), "{message}");
    let mut options = PullOptions::of(&name);
    options.access.insecure = vec![registry.address.clone()];
    place.pull_with(options, |_| ()).await.unwrap();

    let allocation = Allocation::new();
    let artifact = allocation.artifact(&format!("https://{}/v2/image/tags/list", registry.address), "", &[]);
    allocation.refuses(&artifact, "or set insecure = true").await;
    allocation.fetch(&Artifact { insecure: true, ..artifact }).await.unwrap();
    assert!(allocation.read("list").contains("\"tags\""));
}

#[tokio::test]
async fn a_registry_of_a_private_ca_gets_the_client_certificate_from_certs_d() {
    let place = TestStore::new();
    let (temp_dir, at) = (place.temp_dir.path(), |name: &str| place.path(name));
    certificate(temp_dir, "ca", "127.0.0.9", None);
    certificate(temp_dir, "server", "127.0.0.1", Some("ca"));
    certificate(temp_dir, "client", "127.0.0.1", Some("ca"));
    Registry::new(temp_dir, None).push(&layout(&at("layout"), &small(), "1"), "1", "image:1");
    let registry = Registry::with(
        temp_dir,
        Some((&at("server.cert"), &at("server.key"))),
        &format!("    clientcas: [{}]\n", at("ca.cert").display()),
    );
    let own = at("certs.d").join(&registry.address);
    fs::create_dir_all(&own).unwrap();
    fs::copy(at("ca.cert"), own.join("ca.crt")).unwrap();
    let pull = || {
        let mut options = PullOptions::of(format!("{}/image:1", registry.address));
        options.access.certs_dirs = vec![at("certs.d")];
        place.pull_with(options, |_| ())
    };
    pull().await.expect_err("it requires a client certificate");
    for name in ["client.cert", "client.key"] {
        fs::copy(at(name), own.join(name)).unwrap();
    }
    pull().await.unwrap();
}

#[tokio::test]
async fn mirrors_are_tried_in_order_without_the_jobs_password_and_then_the_registry() {
    let (place, upstream, empty) = (TestStore::new(), Fake::new(), Web::files([]));
    let made = small();
    let name = upstream.put("app", &made);
    let mirror = Web::new(move |request, stream| match request.path.as_str() {
        "/v2/" => reply(stream, 401, "WWW-Authenticate: Basic realm=\"x\"\r\n", b""),
        _ => reply(stream, 200, "", &content(&made, request)),
    });
    let pull = |name: &str, mirrors: Vec<String>| {
        let mut options = PullOptions::of(name);
        (options.access.mirrors, options.credentials.task_auth) =
            (mirrors, Some(("me".into(), Secret("hunter2".into()))));
        place.pull_with(options, |_| ())
    };
    pull(&name, vec![empty.url(""), mirror.url("/project")]).await.unwrap();
    assert!(upstream.headers().is_empty() && !empty.requests().is_empty());
    assert!(mirror.requests().iter().all(|request| request.header("authorization").is_empty()));
    assert_eq!(mirror.requests()[1].path, "/v2/project/app/manifests/1");
    pull(&name, vec![empty.url("")]).await.unwrap();
    assert!(!upstream.headers().is_empty());
    let message = reason(pull(&name.replace("/app", "/none"), vec![empty.url("")]).await);
    assert!(
        message.contains("has no such image") && message.contains(&format!("the mirror {} failed too", empty.url(""))),
        "{message}"
    );
}

#[tokio::test]
async fn an_identity_token_is_exchanged_and_an_access_token_that_expires_is_renewed() {
    let (place, made, issued) = (TestStore::new(), small(), AtomicUsize::new(0));
    let web = Web::new(move |request, stream| {
        let form = String::from_utf8_lossy(&request.body);
        let is_exchange = request.method == "POST"
            && form.contains("grant_type=refresh_token")
            && form.contains("refresh_token=hunter2%2B");
        let challenge =
            format!("WWW-Authenticate: Bearer realm=\"http://{}/token\",service=\"r\"\r\n", request.header("host"));
        // The first access token is valid only for the manifest.
        let valid = if request.path.contains("/blobs/") { "Bearer 1" } else { "Bearer 0" };
        match request.path.as_str() {
            "/token" if is_exchange => reply(
                stream,
                200,
                "",
                json!({"access_token": issued.fetch_add(1, Ordering::SeqCst).to_string()}).to_string().as_bytes(),
            ),
            _ if request.header("authorization") == valid => reply(stream, 200, "", &content(&made, request)),
            _ => reply(stream, 401, &challenge, b""),
        }
    });
    let pull = |token: &str| {
        let login = json!({"auth": "MDAwMDo=", "identitytoken": token});
        fs::write(place.path("config.json"), json!({"auths": {&web.address: login}}).to_string()).unwrap();
        let mut options = PullOptions::of(format!("{}/app:1", web.address));
        options.credentials.file = Some(place.path("config.json"));
        place.pull_with(options, |_| ())
    };
    let message = reason(pull("hunter2").await);
    assert!(message.contains("missing or wrong") && !message.contains("hunter2"), "{message}");
    pull("hunter2+").await.unwrap();
}

#[tokio::test]
async fn a_rate_limit_is_waited_out() {
    let (place, made, requests) = (TestStore::new(), small(), AtomicUsize::new(0));
    let web = Web::new(move |request, stream| {
        match request.path.contains("/manifests/") && requests.fetch_add(1, Ordering::SeqCst) < 3 {
            true => reply(stream, 429, "Retry-After: 0\r\n", b""),
            false if request.path.contains("/spent/") => reply(stream, 429, "Retry-After: 21600\r\n", b""),
            false => reply(stream, 200, "", &content(&made, request)),
        }
    });
    place.pull(&format!("{}/app:1", web.address)).await.unwrap();
    assert!(reason(place.pull(&format!("{}/spent:1", web.address)).await).contains("too many requests"));
}

#[tokio::test]
async fn layers_of_rootless_builders_and_of_zstd_chunked_are_unpacked() {
    let (place, fake) = (TestStore::new(), Fake::new());
    let layer = Layer::new()
        .attribute("user.overlay.impure", b"y")
        .directory("etc")
        .attribute("user.overlay.origin", b"")
        .file("etc/a", b"x");
    let tar = layer.tar();
    // Without the tar's two terminating blocks, the following frames are read.
    fs::write(place.path("layer"), &tar[..tar.len() - 1024]).unwrap();
    run("zstd", &["-q", place.path("layer").to_str().unwrap()]);
    let skippable = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, b'{', b'}'];
    let bytes = [&skippable[..], &fs::read(place.path("layer.zst")).unwrap(), &skippable].concat();
    let made = image(vec![bytes], "application/vnd.oci.image.layer.v1.tar+zstd", json!({}));
    let manifest = place.pull(&fake.put("built", &made)).await.unwrap();
    let etc = place.image(&manifest).directories[0].join("etc");
    assert_eq!(fs::read(etc.join("a")).unwrap(), b"x");
    assert!(rustix::fs::lgetxattr(&etc, "user.overlay.impure", &mut [0; 8][..]).is_err());
}

#[tokio::test]
async fn of_several_variants_the_baseline_is_pulled() {
    let (place, fake) = (TestStore::new(), Fake::new());
    let [high, low] = ["high", "low"].map(|name| of(Layer::new().file(name, b"x")));
    let name = [&high, &low].map(|made| fake.put("many", made))[1].clone();
    let entry = |made: &BuiltImage, variant: &str| json!({"digest": Digest::of(&made.manifest), "size": made.manifest.len(), "platform": Platform { variant: variant.into(), ..Platform::host() }});
    for baseline in ["", "v2"] {
        let index = json!({"schemaVersion": 2, "manifests": [entry(&high, "v4"), entry(&low, baseline)]});
        fake.answer("/v2/many/manifests/1", Response::Bytes(index.to_string().into_bytes()));
        assert_eq!(place.pull(&name).await.unwrap(), Digest::of(&low.manifest));
    }
    assert_eq!(fake.requests(&blob("many", &high.layers[0])), 0);
}
