//! Registry authentication, broken and hanging connections, redirects, multi-platform images and concurrent pulls. Each
//! pull runs in a helper process, `nomadd-image`.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use nomadd_oci::store::GcPolicy;
use nomadd_oci::wire::Recoverability;
use nomadd_oci::{Credentials, Digest, Platform, Secret};
use serde_json::json;

use crate::build::{BuiltImage, GZIP_MEDIA_TYPE, LayerBuilder, build_image, single_layer_image};
use crate::fake_registry::{FakeRegistry, Response, blob_path};
use crate::support::{PullOptions, TIMEOUT, TestStore, error_message, write_script};

fn large_image() -> BuiltImage {
    let noise: Vec<u8> =
        (0..3_u64 << 20).map(|index| (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    single_layer_image(LayerBuilder::new().file("noise", &noise))
}

#[tokio::test]
async fn concurrent_pulls_fetch_a_shared_layer_once() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let shared_layer = LayerBuilder::new().file("shared", &[7; 100_000]).gzip();
    let two_layer_image = |name: &str| {
        build_image(vec![shared_layer.clone(), LayerBuilder::new().file(name, b"x").gzip()], GZIP_MEDIA_TYPE, json!({}))
    };
    let (image_a, image_b) = (two_layer_image("one"), two_layer_image("other"));
    let (first, second) = (fake_registry.add_image("a", &image_a), fake_registry.add_image("a", &image_b));
    // The second image takes over the tag. Both remain available by digest.
    let digests = [&image_a, &image_b].map(|built_image| Digest::compute(&built_image.manifest));
    let names = digests.map(|digest| format!("{}/a@{digest}", fake_registry.address));
    let pulls = [&names[0], &names[1], &names[0], &first, &second];
    let results = futures_util::future::join_all(pulls.map(|name| fixture.pull(name))).await;
    for pulled in results {
        fixture.image(&pulled.unwrap());
    }
    assert_eq!(fake_registry.request_count(&blob_path("a", &shared_layer)), 1);
}

#[tokio::test]
async fn an_interrupted_download_resumes_at_its_offset() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let built_image = large_image();
    let name = fake_registry.add_image("large", &built_image);
    let path = blob_path("large", &built_image.layers[0]);
    fake_registry.set_response(
        &path,
        Response::Disconnecting { bytes: built_image.layers[0].clone(), after_bytes: 100_000, times: 1 },
    );
    fixture.pull(&name).await.unwrap();
    assert_eq!(fake_registry.request_count(&path), 2);
    assert!(
        fake_registry.headers().iter().any(|header| header.eq_ignore_ascii_case("range: bytes=100000-")),
        "{:?}",
        fake_registry.headers()
    );
}

#[tokio::test]
async fn a_pull_from_a_registry_that_hangs_or_keeps_disconnecting_fails() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let built_image = large_image();
    let pull = |name: String| {
        let mut options = PullOptions::new(name);
        options.idle_timeout = Duration::from_secs(3);
        fixture.pull_with(options, |_| ())
    };
    let name = fake_registry.add_image("hanging", &built_image);
    fake_registry.set_response("/v2/hanging/manifests/1", Response::Hanging(100));
    let message = error_message(pull(name).await);
    assert!(message.contains("does not respond"), "{message}");
    let name = fake_registry.add_image("dropping", &built_image);
    let broken = Response::Disconnecting { bytes: built_image.layers[0].clone(), after_bytes: 0, times: usize::MAX };
    fake_registry.set_response(&blob_path("dropping", &built_image.layers[0]), broken);
    let message = error_message(pull(name).await);
    assert!(message.contains("its layer sha256:"), "{message}");
    fixture.assert_no_leftovers();
    let message = error_message(pull("127.0.0.1:1/x:1".to_owned()).await);
    assert!(message.contains("cannot be reached"), "{message}");
}

#[tokio::test]
async fn redirects_are_followed_without_credentials_and_loops_fail() {
    let (fixture, fake_registry, redirect_target) = (TestStore::new(), FakeRegistry::new(), FakeRegistry::new());
    let built_image = large_image();
    let name = fake_registry.add_image("there", &built_image);
    for bytes in [&built_image.layers[0], &built_image.config] {
        redirect_target.set_response("/blob", Response::Bytes(bytes.clone()));
        let path = format!("/blob/{}", Digest::compute(bytes));
        redirect_target.set_response(&path, Response::Bytes(bytes.clone()));
        // A different host name for the same address counts as a different host.
        let location = format!("http://localhost:{}{path}", redirect_target.address.port());
        fake_registry.set_response(&blob_path("there", bytes), Response::Redirect(location));
    }
    let header = "authorization: Basic bWU6aHVudGVyMg==".to_owned();
    let challenge = "Basic realm=\"x\"".to_owned();
    fake_registry.set_response("/v2/", Response::RequiresAuth { header, challenge, bytes: Vec::new() });
    let mut options = PullOptions::new(&name);
    options.credentials =
        Credentials { task_auth: Some(("me".into(), Secret("hunter2".into()))), ..Credentials::default() };
    fixture.pull_with(options, |_| ()).await.unwrap();
    assert!(
        fake_registry.headers().iter().any(|header| header.to_ascii_lowercase().starts_with("authorization: basic"))
    );
    assert!(redirect_target.request_count(&format!("/blob/{}", Digest::compute(&built_image.layers[0]))) > 0);
    let redirected_headers = redirect_target.headers();
    assert!(
        !redirected_headers.iter().any(|header| header.to_ascii_lowercase().starts_with("authorization")),
        "{redirected_headers:?}"
    );

    let fixture = TestStore::new();
    let name = fake_registry.add_image("circle", &built_image);
    fake_registry.set_response("/v2/", Response::Bytes(b"{}".to_vec()));
    fake_registry.set_response("/v2/circle/manifests/1", Response::Redirect("/v2/circle/manifests/1".into()));
    let message = error_message(fixture.pull(&name).await);
    assert!(message.contains("redirects too often"), "{message}");
}

#[tokio::test]
async fn a_private_image_needs_the_password_which_errors_never_quote() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let built_image = single_layer_image(LayerBuilder::new().file("a", b"x"));
    let name = fake_registry.add_image("private", &built_image);
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"r\"", fake_registry.address);
    fake_registry.set_response(
        "/token?scope=repository%3Aprivate%3Apull&service=r",
        Response::RequiresAuth {
            header: "authorization: Basic bWU6aHVudGVyMg==".into(),
            challenge: "Basic".into(),
            bytes: br#"{"token":"abc"}"#.to_vec(),
        },
    );
    let require_token = |bytes: Vec<u8>| Response::RequiresAuth {
        header: "authorization: Bearer abc".into(),
        challenge: challenge.clone(),
        bytes,
    };
    fake_registry.set_response("/v2/", require_token(b"{}".to_vec()));
    fake_registry.set_response("/v2/private/manifests/1", require_token(built_image.manifest.clone()));
    for bytes in [&built_image.layers[0], &built_image.config] {
        fake_registry.set_response(&blob_path("private", bytes), require_token(bytes.clone()));
    }
    let pull = |password: Option<&str>| {
        let mut options = PullOptions::new(&name);
        let task_auth = password.map(|password| ("me".to_owned(), Secret(password.to_owned())));
        options.credentials = Credentials { task_auth, ..Credentials::default() };
        fixture.pull_with(options, |_| ())
    };
    for password in [None, Some("letmein")] {
        let message = error_message(pull(password).await);
        assert!(
            message.contains("user and password are missing or wrong") && !message.contains("letmein"),
            "{message}"
        );
    }
    pull(Some("hunter2")).await.unwrap();
}

#[tokio::test]
async fn a_token_service_outage_is_recoverable() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"r\"", fake_registry.address);
    fake_registry.set_response(
        "/v2/",
        Response::RequiresAuth { header: "authorization: Bearer abc".into(), challenge, bytes: Vec::new() },
    );
    fake_registry.set_response("/token?scope=repository%3Aprivate%3Apull&service=r", Response::Status(503, "busy"));
    let error =
        fixture.pull(&format!("{}/private:1", fake_registry.address)).await.expect_err("the token service is down");
    assert_eq!(error.recoverability(), Recoverability::Recoverable, "{error}");
    assert!(error.to_string().contains("token service is down"), "{error}");
}

#[tokio::test]
async fn credentials_come_from_a_credential_helper() {
    let directory = tempfile::tempdir().unwrap();
    let write_program = |name: &str, text: String| {
        let path = directory.path().join(name);
        write_script(&path, &text);
        path
    };
    let (request_file, oom_score_file) = (directory.path().join("asked"), directory.path().join("score"));
    let helper_response = r#"{"Username":"me","Secret":"hunter2"}"#;
    let record_request =
        format!("cat >{} && cat /proc/self/oom_score_adj >{}", request_file.display(), oom_score_file.display());
    write_program("docker-credential-safe", format!("[ $1 = get ] && {record_request} && echo '{helper_response}'"));
    write_program("docker-credential-empty", "echo credentials not found in native keychain; exit 1".to_owned());
    let image_binary = env!("CARGO_BIN_EXE_nomadd-image");
    let helper =
        write_program("helper", format!("PATH={}:$PATH exec {image_binary} \"$@\"", directory.path().display()));
    let config = directory.path().join("config.json");
    let store = directory.path().join("images");
    let fixture = TestStore::with_helper(tempfile::tempdir().unwrap(), &store, helper);
    // The credential helper from the Docker plugin's configuration is the fallback when the file has no entry.
    for (helper_in_file, helper) in [(None, Some("safe")), (Some("safe"), None), (Some("empty"), Some("safe"))] {
        let fake_registry = FakeRegistry::new();
        let registry = fake_registry.address.to_string();
        fs::write(&config, json!({"credHelpers": {registry.as_str(): helper_in_file}}).to_string()).unwrap();
        let header = "authorization: Basic bWU6aHVudGVyMg==".to_owned();
        let challenge = "Basic realm=\"x\"".to_owned();
        fake_registry
            .set_response("/v2/", Response::RequiresAuth { header: header.clone(), challenge, bytes: Vec::new() });
        let mut options = PullOptions::new(
            fake_registry.add_image("private", &single_layer_image(LayerBuilder::new().file("a", b"x"))),
        );
        let (file, helper) = (helper_in_file.map(|_| config.clone()), helper.map(str::to_owned));
        options.credentials = Credentials { file, helper, ..Credentials::default() };
        fixture.pull_with(options, |_| ()).await.unwrap();
        assert!(
            fake_registry.headers().iter().any(|sent| sent.eq_ignore_ascii_case(&header)),
            "{:?}",
            fake_registry.headers()
        );
        assert_eq!(fs::read_to_string(&request_file).unwrap(), registry);
        assert_eq!(fs::read_to_string(&oom_score_file).unwrap(), "1000\n", "the OOM killer picks pulls before tasks");
    }
}

#[tokio::test]
async fn pulls_the_host_platform_of_a_multi_platform_image() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let (foreign, native) = (
        single_layer_image(LayerBuilder::new().file("other", b"x")),
        single_layer_image(LayerBuilder::new().file("ours", b"x")),
    );
    let host_architecture = Platform::host().architecture;
    let entry = |built_image: &BuiltImage, architecture: &str| {
        json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": Digest::compute(&built_image.manifest),
            "size": built_image.manifest.len(), "platform": {"os": "linux", "architecture": architecture}})
    };
    fake_registry.add_image("many", &foreign);
    let name = fake_registry.add_image("many", &native);
    let serve_index = |entries: &[serde_json::Value]| {
        let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": entries});
        fake_registry.set_response("/v2/many/manifests/1", Response::Bytes(index.to_string().into_bytes()));
    };
    serve_index(&[entry(&foreign, "mips"), entry(&native, &host_architecture)]);
    assert_eq!(fixture.pull(&name).await.unwrap(), Digest::compute(&native.manifest));
    serve_index(&[entry(&foreign, "mips")]);
    let message = error_message(fixture.pull(&name).await);
    assert!(
        message.contains(&format!("it is built for linux/mips, but this host needs linux/{host_architecture}")),
        "{message}"
    );
}

#[tokio::test]
async fn an_unchanged_local_image_is_checked_without_a_pull() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let publish = |content: &[u8]| {
        let built_image = single_layer_image(LayerBuilder::new().file("a", content));
        let (name, manifest) =
            (fake_registry.add_image("moving", &built_image), Digest::compute(&built_image.manifest));
        let index =
            json!({"schemaVersion": 2, "manifests": [{"digest": manifest, "size": built_image.manifest.len()}]});
        fake_registry.set_response("/v2/moving/manifests/1", Response::Bytes(index.to_string().into_bytes()));
        (name, manifest)
    };
    let (name, old) = publish(b"old");
    for _ in 0..2 {
        assert_eq!(fixture.pull(&name).await.unwrap(), old);
        assert_eq!(
            fake_registry.request_count("/v2/moving/manifests/1"),
            1,
            "manifest GETs count against the rate limit"
        );
    }
    let (name, new) = publish(b"new");
    assert_eq!(fixture.pull(&name).await.unwrap(), new);
}

#[tokio::test]
async fn tasks_with_one_image_share_a_pull_and_do_not_block_other_images() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    for (repository, force_pull, expected) in [("kept", false, [1, 0]), ("fresh", true, [1, 1])] {
        let name = fake_registry.add_image(repository, &single_layer_image(LayerBuilder::new().file(repository, b"x")));
        let options = || PullOptions { force_pull, ..PullOptions::new(&name) };
        let results = futures_util::future::join_all((0..10).map(|_| fixture.pull_with(options(), |_| ()))).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        // The first pull started before the others were requested, so with `force_pull` they share a second one, a HEAD
        // request.
        let manifest_path = format!("/v2/{repository}/manifests/1");
        assert_eq!(
            [manifest_path.clone(), format!("HEAD {manifest_path}")].map(|path| fake_registry.request_count(&path)),
            expected
        );
    }
    let slow = large_image();
    let name = fake_registry.add_image("slow", &slow);
    let path = blob_path("slow", &slow.layers[0]);
    fake_registry.set_response(&path, Response::Hanging(slow.layers[0].len()));
    let options = || PullOptions { idle_timeout: TIMEOUT * 2, ..PullOptions::new(&name) };
    let tasks = futures_util::future::join_all((0..10).map(|_| fixture.pull_with(options(), |_| ())));
    let other_pull = async {
        wait_until_requested(&fake_registry, &path).await;
        fixture
            .pull(&fake_registry.add_image("other", &single_layer_image(LayerBuilder::new().file("other", b"x"))))
            .await
            .unwrap()
    };
    tokio::select! {
        _ = tasks => panic!("the registry hangs"),
        _ = other_pull => {}
    }
}

#[tokio::test]
async fn a_rejection_during_a_pull_is_recoverable() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let built_image = single_layer_image(LayerBuilder::new().file("a", b"x"));
    let manifest_path = "/v2/moved/manifests/1".to_owned();
    let paths = [blob_path("moved", &built_image.config), blob_path("moved", &built_image.layers[0]), manifest_path];
    for (path, recoverability) in
        paths.iter().zip([Recoverability::Recoverable, Recoverability::Recoverable, Recoverability::Unrecoverable])
    {
        for status in [403, 404] {
            let name = fake_registry.add_image("moved", &built_image);
            fake_registry.set_response(path, Response::Status(status, "{}"));
            let error = fixture.pull(&name).await.expect_err("the registry rejects this request");
            assert_eq!(error.recoverability(), recoverability, "{path}: {error}");
            assert_eq!(
                error.to_string().contains("its tag may have moved"),
                recoverability == Recoverability::Recoverable,
                "{error}"
            );
        }
    }
}

#[tokio::test]
async fn gc_removes_images_while_another_pull_is_rate_limited() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    fixture
        .pull(&fake_registry.add_image("old", &single_layer_image(LayerBuilder::new().file("old", b"x"))))
        .await
        .unwrap();
    let [first, second] = ["first", "second"].map(|name| LayerBuilder::new().file(name, b"x").gzip());
    let name =
        fake_registry.add_image("new", &build_image(vec![first.clone(), second.clone()], GZIP_MEDIA_TYPE, json!({})));
    let path = blob_path("new", &second);
    fake_registry.set_response(&path, Response::Status(429, "{}"));
    let collecting = async {
        wait_until_requested(&fake_registry, &path).await;
        // The previous pull's process may still be syncing its layers to disk.
        while fixture.run_gc().is_none_or(|removed_images| removed_images == 0) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        fake_registry.set_response(&path, Response::Bytes(second));
    };
    let (pulled, ()) = tokio::join!(fixture.pull(&name), collecting);
    fixture.image(&pulled.unwrap());
    assert_eq!(fake_registry.request_count(&blob_path("new", &first)), 1);
}

#[tokio::test]
async fn a_pull_reuses_the_layers_of_an_interrupted_one() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let [first, second] = ["first", "second"].map(|name| LayerBuilder::new().file(name, b"x").gzip());
    let name =
        fake_registry.add_image("large", &build_image(vec![first.clone(), second.clone()], GZIP_MEDIA_TYPE, json!({})));
    let path = blob_path("large", &second);
    fake_registry.set_response(&path, Response::Hanging(second.len()));
    let first_layer_stored = async {
        wait_until_requested(&fake_registry, &path).await;
        while fixture.store.layer_metadata(&Digest::compute(&first)).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        _ = fixture.pull(&name) => panic!("the registry hangs"),
        () = first_layer_stored => {}
    }
    wait_until_helper_cleaned_up(&fixture, Some(TIMEOUT * 2)).await;
    fake_registry.set_response(&path, Response::Bytes(second));
    fixture.image(&fixture.pull(&name).await.unwrap());
    assert_eq!(fake_registry.request_count(&blob_path("large", &first)), 1);
}

/// Waits until the registry has received a request for a path.
async fn wait_until_requested(fake_registry: &FakeRegistry, path: &str) {
    while fake_registry.request_count(path) == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs garbage collection with `delay` until a killed helper has exited and its partial data is removed.
async fn wait_until_helper_cleaned_up(fixture: &TestStore, delay: Option<Duration>) {
    let (started_at, policy) = (Instant::now(), GcPolicy { delay, max_bytes: None });
    while !fixture.entries_in(&["tmp"]).is_empty() {
        assert!(started_at.elapsed() < TIMEOUT, "the helper did not exit");
        fixture.store.collect_garbage(&policy, SystemTime::now()).unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_cancelled_pull_stops_and_leaves_nothing() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let built_image = large_image();
    let name = fake_registry.add_image("slow", &built_image);
    let path = blob_path("slow", &built_image.layers[0]);
    fake_registry.set_response(&path, Response::Hanging(built_image.layers[0].len()));
    tokio::select! {
        _ = fixture.pull(&name) => panic!("the pull should hang"),
        () = wait_until_requested(&fake_registry, &path) => {}
    }
    wait_until_helper_cleaned_up(&fixture, None).await;
    fixture.assert_no_leftovers();
}
