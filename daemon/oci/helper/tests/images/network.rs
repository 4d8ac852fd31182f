//! Registry authentication, broken and hanging connections, redirects, multi-platform images and concurrent pulls.

use std::fs;
use std::time::{Duration, Instant, SystemTime};

use nomadd_oci::store::Policy;
use nomadd_oci::wire::Recoverability;
use nomadd_oci::{Credentials, Digest, Platform, Secret};
use serde_json::json;

use crate::build::{BuiltImage, GZIP, Layer, image, single_layer_image};
use crate::fake::{FakeRegistry, Response, blob};
use crate::support::{PullOptions, TIMEOUT, TestStore, error_message, write_script};

fn large() -> BuiltImage {
    let noise: Vec<u8> =
        (0..3_u64 << 20).map(|index| (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    single_layer_image(Layer::new().file("noise", &noise))
}

#[tokio::test]
async fn pulls_of_one_layer_at_the_same_time_fetch_it_once() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let shared = Layer::new().file("shared", &[7; 100_000]).gzip();
    let two = |name: &str| image(vec![shared.clone(), Layer::new().file(name, b"x").gzip()], GZIP, json!({}));
    let (one, other) = (two("one"), two("other"));
    let (first, second) = (fake.put("a", &one), fake.put("a", &other));
    // The second image takes over the tag. Both remain available by digest.
    let digests = [&one, &other].map(|built| Digest::of(&built.manifest));
    let names = digests.map(|digest| format!("{}/a@{digest}", fake.address));
    let pulls = [&names[0], &names[1], &names[0], &first, &second];
    let all = futures_util::future::join_all(pulls.map(|name| fixture.pull(name))).await;
    for pulled in all {
        fixture.image(&pulled.unwrap());
    }
    assert_eq!(fake.requests(&blob("a", &shared)), 1);
}

#[tokio::test]
async fn an_interrupted_download_resumes_at_its_offset() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let built = large();
    let name = fake.put("large", &built);
    let path = blob("large", &built.layers[0]);
    fake.set_response(&path, Response::Disconnecting { bytes: built.layers[0].clone(), after: 100_000, times: 1 });
    fixture.pull(&name).await.unwrap();
    assert_eq!(fake.requests(&path), 2);
    assert!(
        fake.headers().iter().any(|header| header.eq_ignore_ascii_case("range: bytes=100000-")),
        "{:?}",
        fake.headers()
    );
}

#[tokio::test]
async fn a_pull_from_a_registry_that_hangs_or_keeps_disconnecting_fails() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let built = large();
    let pull = |name: String| {
        let mut options = PullOptions::new(name);
        options.idle_timeout = Duration::from_secs(3);
        fixture.pull_with(options, |_| ())
    };
    let name = fake.put("hanging", &built);
    fake.set_response("/v2/hanging/manifests/1", Response::Hanging(100));
    let message = error_message(pull(name).await);
    assert!(message.contains("does not respond"), "{message}");
    let name = fake.put("dropping", &built);
    let broken = Response::Disconnecting { bytes: built.layers[0].clone(), after: 0, times: usize::MAX };
    fake.set_response(&blob("dropping", &built.layers[0]), broken);
    let message = error_message(pull(name).await);
    assert!(message.contains("its layer sha256:"), "{message}");
    fixture.assert_no_trace();
    let message = error_message(pull("127.0.0.1:1/x:1".to_owned()).await);
    assert!(message.contains("cannot be reached"), "{message}");
}

#[tokio::test]
async fn redirects_are_followed_without_credentials_and_loops_fail() {
    let (fixture, fake, elsewhere) = (TestStore::new(), FakeRegistry::new(), FakeRegistry::new());
    let built = large();
    let name = fake.put("there", &built);
    for bytes in [&built.layers[0], &built.config] {
        elsewhere.set_response("/blob", Response::Bytes(bytes.clone()));
        let path = format!("/blob/{}", Digest::of(bytes));
        elsewhere.set_response(&path, Response::Bytes(bytes.clone()));
        // A different host name for the same address counts as a different host.
        let to = format!("http://localhost:{}{path}", elsewhere.address.port());
        fake.set_response(&blob("there", bytes), Response::Redirect(to));
    }
    let header = "authorization: Basic bWU6aHVudGVyMg==".to_owned();
    let challenge = "Basic realm=\"x\"".to_owned();
    fake.set_response("/v2/", Response::RequiresAuth { header, challenge, bytes: Vec::new() });
    let mut options = PullOptions::new(&name);
    options.credentials =
        Credentials { task_auth: Some(("me".into(), Secret("hunter2".into()))), ..Credentials::default() };
    fixture.pull_with(options, |_| ()).await.unwrap();
    assert!(fake.headers().iter().any(|header| header.to_ascii_lowercase().starts_with("authorization: basic")));
    assert!(elsewhere.requests(&format!("/blob/{}", Digest::of(&built.layers[0]))) > 0);
    let redirected_headers = elsewhere.headers();
    assert!(
        !redirected_headers.iter().any(|header| header.to_ascii_lowercase().starts_with("authorization")),
        "{redirected_headers:?}"
    );

    let fixture = TestStore::new();
    let name = fake.put("circle", &built);
    fake.set_response("/v2/", Response::Bytes(b"{}".to_vec()));
    fake.set_response("/v2/circle/manifests/1", Response::Redirect("/v2/circle/manifests/1".into()));
    let message = error_message(fixture.pull(&name).await);
    assert!(message.contains("redirects too often"), "{message}");
}

#[tokio::test]
async fn a_private_image_needs_the_password_which_errors_never_quote() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let built = single_layer_image(Layer::new().file("a", b"x"));
    let name = fake.put("private", &built);
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"r\"", fake.address);
    fake.set_response(
        "/token?scope=repository%3Aprivate%3Apull&service=r",
        Response::RequiresAuth {
            header: "authorization: Basic bWU6aHVudGVyMg==".into(),
            challenge: "Basic".into(),
            bytes: br#"{"token":"abc"}"#.to_vec(),
        },
    );
    let guarded = |bytes: Vec<u8>| Response::RequiresAuth {
        header: "authorization: Bearer abc".into(),
        challenge: challenge.clone(),
        bytes,
    };
    fake.set_response("/v2/", guarded(b"{}".to_vec()));
    fake.set_response("/v2/private/manifests/1", guarded(built.manifest.clone()));
    for bytes in [&built.layers[0], &built.config] {
        fake.set_response(&blob("private", bytes), guarded(bytes.clone()));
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
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let challenge = format!("Bearer realm=\"http://{}/token\",service=\"r\"", fake.address);
    fake.set_response(
        "/v2/",
        Response::RequiresAuth { header: "authorization: Bearer abc".into(), challenge, bytes: Vec::new() },
    );
    fake.set_response("/token?scope=repository%3Aprivate%3Apull&service=r", Response::Status(503, "busy"));
    let failed = fixture.pull(&format!("{}/private:1", fake.address)).await.expect_err("the token service is down");
    assert_eq!(failed.recoverability(), Recoverability::Recoverable, "{failed}");
    assert!(failed.to_string().contains("token service is down"), "{failed}");
}

#[tokio::test]
async fn credentials_come_from_a_credential_helper() {
    let directory = tempfile::tempdir().unwrap();
    let program = |name: &str, text: String| {
        let path = directory.path().join(name);
        write_script(&path, &text);
        path
    };
    let (requests, score) = (directory.path().join("asked"), directory.path().join("score"));
    let answer = r#"{"Username":"me","Secret":"hunter2"}"#;
    let record_request = format!("cat >{} && cat /proc/self/oom_score_adj >{}", requests.display(), score.display());
    program("docker-credential-safe", format!("[ $1 = get ] && {record_request} && echo '{answer}'"));
    program("docker-credential-empty", "echo credentials not found in native keychain; exit 1".to_owned());
    let image = env!("CARGO_BIN_EXE_nomadd-image");
    let helper = program("helper", format!("PATH={}:$PATH exec {image} \"$@\"", directory.path().display()));
    let config = directory.path().join("config.json");
    let store = directory.path().join("images");
    let fixture = TestStore::with_helper(tempfile::tempdir().unwrap(), &store, helper);
    // The plugin's credential helper is the fallback when the file has no entry.
    for (in_file, helper) in [(None, Some("safe")), (Some("safe"), None), (Some("empty"), Some("safe"))] {
        let fake = FakeRegistry::new();
        let registry = fake.address.to_string();
        fs::write(&config, json!({"credHelpers": {registry.as_str(): in_file}}).to_string()).unwrap();
        let header = "authorization: Basic bWU6aHVudGVyMg==".to_owned();
        let challenge = "Basic realm=\"x\"".to_owned();
        fake.set_response("/v2/", Response::RequiresAuth { header: header.clone(), challenge, bytes: Vec::new() });
        let mut options = PullOptions::new(fake.put("private", &single_layer_image(Layer::new().file("a", b"x"))));
        let (file, helper) = (in_file.map(|_| config.clone()), helper.map(str::to_owned));
        options.credentials = Credentials { file, helper, ..Credentials::default() };
        fixture.pull_with(options, |_| ()).await.unwrap();
        assert!(fake.headers().iter().any(|sent| sent.eq_ignore_ascii_case(&header)), "{:?}", fake.headers());
        assert_eq!(fs::read_to_string(&requests).unwrap(), registry);
        assert_eq!(fs::read_to_string(&score).unwrap(), "1000\n", "the OOM killer picks pulls before tasks");
    }
}

#[tokio::test]
async fn of_an_image_for_several_platforms_this_hosts_is_pulled() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let (other, native) =
        (single_layer_image(Layer::new().file("other", b"x")), single_layer_image(Layer::new().file("ours", b"x")));
    let host_architecture = Platform::host().architecture;
    let entry = |built: &BuiltImage, architecture: &str| {
        json!({"mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": Digest::of(&built.manifest),
            "size": built.manifest.len(), "platform": {"os": "linux", "architecture": architecture}})
    };
    fake.put("many", &other);
    let name = fake.put("many", &native);
    let index = |entries: &[serde_json::Value]| {
        let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": entries});
        fake.set_response("/v2/many/manifests/1", Response::Bytes(index.to_string().into_bytes()));
    };
    index(&[entry(&other, "mips"), entry(&native, &host_architecture)]);
    assert_eq!(fixture.pull(&name).await.unwrap(), Digest::of(&native.manifest));
    index(&[entry(&other, "mips")]);
    let message = error_message(fixture.pull(&name).await);
    assert!(
        message.contains(&format!("it is built for linux/mips, but this host needs linux/{host_architecture}")),
        "{message}"
    );
}

#[tokio::test]
async fn an_unchanged_local_image_is_checked_without_a_pull() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let publish = |content: &[u8]| {
        let built = single_layer_image(Layer::new().file("a", content));
        let (name, manifest) = (fake.put("moving", &built), Digest::of(&built.manifest));
        let index = json!({"schemaVersion": 2, "manifests": [{"digest": manifest, "size": built.manifest.len()}]});
        fake.set_response("/v2/moving/manifests/1", Response::Bytes(index.to_string().into_bytes()));
        (name, manifest)
    };
    let (name, old) = publish(b"old");
    for _ in 0..2 {
        assert_eq!(fixture.pull(&name).await.unwrap(), old);
        assert_eq!(fake.requests("/v2/moving/manifests/1"), 1, "manifest GETs count against the rate limit");
    }
    let (name, new) = publish(b"new");
    assert_eq!(fixture.pull(&name).await.unwrap(), new);
}

#[tokio::test]
async fn tasks_with_one_image_share_a_pull_and_do_not_block_other_images() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    for (repository, force_pull, expected) in [("kept", false, [1, 0]), ("fresh", true, [1, 1])] {
        let name = fake.put(repository, &single_layer_image(Layer::new().file(repository, b"x")));
        let options = || PullOptions { force_pull, ..PullOptions::new(&name) };
        let all = futures_util::future::join_all((0..10).map(|_| fixture.pull_with(options(), |_| ()))).await;
        assert!(all.iter().all(Result::is_ok), "{all:?}");
        // The first pull started before the others were requested, so they share one more pull.
        let manifest = format!("/v2/{repository}/manifests/1");
        assert_eq!([manifest.clone(), format!("HEAD {manifest}")].map(|path| fake.requests(&path)), expected);
    }
    let slow = large();
    let name = fake.put("slow", &slow);
    let path = blob("slow", &slow.layers[0]);
    fake.set_response(&path, Response::Hanging(slow.layers[0].len()));
    let options = || PullOptions { idle_timeout: TIMEOUT * 2, ..PullOptions::new(&name) };
    let tasks = futures_util::future::join_all((0..10).map(|_| fixture.pull_with(options(), |_| ())));
    let other = async {
        until_requested(&fake, &path).await;
        fixture.pull(&fake.put("other", &single_layer_image(Layer::new().file("other", b"x")))).await.unwrap()
    };
    tokio::select! {
        _ = tasks => panic!("the registry hangs"),
        _ = other => {}
    }
}

#[tokio::test]
async fn a_rejection_during_a_pull_is_recoverable() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let built = single_layer_image(Layer::new().file("a", b"x"));
    let manifest = "/v2/moved/manifests/1".to_owned();
    let parts = [blob("moved", &built.config), blob("moved", &built.layers[0]), manifest];
    for (path, recoverability) in
        parts.iter().zip([Recoverability::Recoverable, Recoverability::Recoverable, Recoverability::Unrecoverable])
    {
        for status in [403, 404] {
            let name = fake.put("moved", &built);
            fake.set_response(path, Response::Status(status, "{}"));
            let failed = fixture.pull(&name).await.expect_err("the registry rejects this request");
            assert_eq!(failed.recoverability(), recoverability, "{path}: {failed}");
            assert_eq!(
                failed.to_string().contains("its tag may have moved"),
                recoverability == Recoverability::Recoverable,
                "{failed}"
            );
        }
    }
}

#[tokio::test]
async fn images_are_removed_while_another_one_comes_from_a_busy_registry() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    fixture.pull(&fake.put("old", &single_layer_image(Layer::new().file("old", b"x")))).await.unwrap();
    let [first, second] = ["first", "second"].map(|name| Layer::new().file(name, b"x").gzip());
    let name = fake.put("new", &image(vec![first.clone(), second.clone()], GZIP, json!({})));
    let path = blob("new", &second);
    fake.set_response(&path, Response::Status(429, "{}"));
    let collecting = async {
        until_requested(&fake, &path).await;
        // The previous helper may still be syncing its layers.
        while fixture.collect().is_none_or(|images| images == 0) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        fake.set_response(&path, Response::Bytes(second));
    };
    let (pulled, ()) = tokio::join!(fixture.pull(&name), collecting);
    fixture.image(&pulled.unwrap());
    assert_eq!(fake.requests(&blob("new", &first)), 1);
}

#[tokio::test]
async fn a_pull_reuses_the_layers_of_an_interrupted_one() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let [first, second] = ["first", "second"].map(|name| Layer::new().file(name, b"x").gzip());
    let name = fake.put("large", &image(vec![first.clone(), second.clone()], GZIP, json!({})));
    let path = blob("large", &second);
    fake.set_response(&path, Response::Hanging(second.len()));
    let finished = async {
        until_requested(&fake, &path).await;
        while fixture.store.layer_metadata(&Digest::of(&first)).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        _ = fixture.pull(&name) => panic!("the registry hangs"),
        () = finished => {}
    }
    until_helper_cleaned_up(&fixture, Some(TIMEOUT * 2)).await;
    fake.set_response(&path, Response::Bytes(second));
    fixture.image(&fixture.pull(&name).await.unwrap());
    assert_eq!(fake.requests(&blob("large", &first)), 1);
}

/// Waits until the registry has received a request for a path.
async fn until_requested(fake: &FakeRegistry, path: &str) {
    while fake.requests(path) == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs garbage collection with `delay` until a killed helper has exited and its partial data is removed.
async fn until_helper_cleaned_up(fixture: &TestStore, delay: Option<Duration>) {
    let (started_at, policy) = (Instant::now(), Policy { delay, max_bytes: None });
    while !fixture.entries_in(&["tmp"]).is_empty() {
        assert!(started_at.elapsed() < TIMEOUT, "the helper did not exit");
        fixture.store.collect(&policy, SystemTime::now()).unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_cancelled_pull_stops_and_leaves_nothing() {
    let (fixture, fake) = (TestStore::new(), FakeRegistry::new());
    let built = large();
    let name = fake.put("slow", &built);
    let path = blob("slow", &built.layers[0]);
    fake.set_response(&path, Response::Hanging(built.layers[0].len()));
    tokio::select! {
        _ = fixture.pull(&name) => panic!("the pull should hang"),
        () = until_requested(&fake, &path) => {}
    }
    until_helper_cleaned_up(&fixture, None).await;
    fixture.assert_no_trace();
}
