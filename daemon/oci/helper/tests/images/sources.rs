//! Artifacts from a git server and from an S3 store that verifies signatures, and the sandbox of the helper program
//! (`nomadd-image`) that downloads them.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nomadd_oci::Digest;
use nomadd_oci::artifact::Artifact;
use nomadd_taskconfig::artifact::percent_decode;
use ring::hmac;

use crate::artifacts::{HELPER, TestAlloc};
use crate::build::LayerBuilder;
use crate::http_server::{HttpServer, Request, reply};
use crate::support::{run, write_script};

/// Serves the repositories of a directory by `git http-backend`, to `me` with the password `hunter2`.
fn git_server(repositories_dir: &Path) -> HttpServer {
    let repositories_dir = repositories_dir.to_owned();
    HttpServer::new(move |request, stream| {
        if request.header("authorization") != "Basic bWU6aHVudGVyMg==" {
            return reply(stream, 401, "WWW-Authenticate: Basic realm=\"git\"\r\n", b"");
        }
        let mut child = Command::new("git")
            .arg("http-backend")
            .env("GIT_PROJECT_ROOT", &repositories_dir)
            .envs([("GIT_HTTP_EXPORT_ALL", "1"), ("REQUEST_METHOD", &request.method), ("PATH_INFO", &request.path)])
            .envs([("QUERY_STRING", request.query.as_str()), ("CONTENT_TYPE", request.header("content-type"))])
            .env("GIT_PROTOCOL", request.header("git-protocol"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child.stdin.take().unwrap().write_all(&request.body)?;
        stream.write_all(&[b"HTTP/1.1 200 OK\r\nConnection: close\r\n", &child.wait_with_output()?.stdout[..]].concat())
    })
}

#[tokio::test]
async fn a_repository_is_cloned_at_its_ref_with_submodules_and_without_its_password() {
    let (allocation, repositories) = (TestAlloc::new(), tempfile::tempdir().unwrap());
    let setup_script = "set -e; cd $0; git() { command git -c user.name=t -c user.email=t@example.test -c protocol.file.allow=always \"$@\"; }
        new() { git init -qb main $1; cd $1; }; save() { git add -A; git commit -qm x; }
        (new lib; echo lib > file; save); (new linked; ln -s /etc out; save); (new local; git submodule -q add $0/lib lib; save)
        new app; mkdir conf; echo one > conf/v; save; git tag v1; git rev-parse HEAD
        git checkout -qb next; echo next > conf/v; save; git checkout -q main; echo two > conf/v; git submodule -q add ../lib lib; save";
    let commit = run("sh", &["-c", setup_script, repositories.path().to_str().unwrap()]);
    let server = git_server(repositories.path());
    let url = format!("git::http://me:hunter2@{}", server.address);
    allocation.fetch_ok(&format!("{url}/app"), "", &[]).await;
    assert_eq!([allocation.read("conf/v"), allocation.read("lib/file")], ["two\n", "lib\n"]);
    assert!(!allocation.read(".git/config").contains("hunter2") && !allocation.read(".git/config").contains("bWU6"));
    for (name, expected) in [("v1", "one\n"), ("next", "next\n"), (commit.trim(), "one\n")] {
        for depth in ["0", "1"] {
            allocation
                .fetch_ok(&format!("{url}/app//conf?ref={name}"), &format!("{name}{depth}"), &[("depth", depth)])
                .await;
            assert_eq!(allocation.read(&format!("{name}{depth}/v")), expected);
        }
    }
    for (source, reason) in [
        (format!("{url}/app?ref=none"), "git failed"),
        (format!("git::http://me:hunter2x@{}/app", server.address), "git failed"),
        (format!("{url}/linked"), "resolves outside of sandbox"),
        (format!("{url}/local"), "git failed"),
    ] {
        allocation.assert_rejects(&allocation.artifact(&source, "new", &[]), reason).await;
    }
}

#[tokio::test]
async fn download_has_no_capabilities_and_only_accesses_allowed_paths() {
    let (mut allocation, tools) = (TestAlloc::new(), tempfile::tempdir().unwrap());
    let (secret, forbidden_file) = (allocation.temp_dir.path().join("secret"), allocation.local_path("written"));
    fs::write(&secret, "visible").unwrap();
    // A fake git that records what it can access.
    let (secret, forbidden_path) = (secret.display(), forbidden_file.display());
    let fake_git_script = format!(
        "mkdir tree; echo \"$*\" > tree/arguments; cat {secret} > tree/secret; echo x > {forbidden_path}; touch tree/file; chown 1 tree/file; cp sshkey tree; true"
    );
    write_script(&tools.path().join("git"), &fake_git_script);
    allocation.helper = tools.path().join("helper");
    write_script(&allocation.helper, &format!("PATH={}:$PATH exec {HELPER} \"$@\"", tools.path().display()));
    allocation.config.filesystem_isolation_extra_paths = vec![format!("d:rx:{}", tools.path().display())];
    let source = "git::https://me:hunter2@git.example.test/r";
    allocation.fetch_ok(source, "a", &[("sshkey", "aHVudGVyMg==")]).await;
    assert_eq!(allocation.read("a/arguments"), "clone --quiet -- https://git.example.test/r tree\n");
    assert_eq!(allocation.read("a/sshkey"), "hunter2\n");
    assert_eq!(std::os::unix::fs::MetadataExt::uid(&fs::metadata(allocation.local_path("a/file")).unwrap()), 0);
    let ruleset =
        landlock::Compatible::set_compatibility(landlock::Ruleset::default(), landlock::CompatLevel::HardRequirement);
    if landlock::RulesetAttr::handle_access(ruleset, landlock::AccessFs::Execute).is_err() {
        return nomadd_testkit::skip("the kernel has no Landlock");
    }
    assert!(allocation.read("a/secret").is_empty() && !forbidden_file.exists());
    allocation.config.filesystem_isolation_extra_paths.push(format!("f:r:{secret}"));
    allocation.fetch_ok(source, "b", &[]).await;
    assert_eq!(allocation.read("b/secret"), "visible");
}

/// Checks a request's Signature Version 4 as a store does, for the key `id` with the secret `hunter2`.
fn is_signed(request: &Request) -> Option<bool> {
    let fields = request.header("authorization").strip_prefix("AWS4-HMAC-SHA256 Credential=id/")?;
    let (credential_scope, fields) = fields.split_once(", SignedHeaders=")?;
    let (names, signature) = fields.split_once(", Signature=")?;
    let mut query: Vec<&str> = request.query.split('&').collect();
    query.sort_unstable();
    let headers: String = names.split(';').map(|name| format!("{name}:{}\n", request.header(name))).collect();
    let canonical_request =
        ["GET", &request.path, &query.join("&"), &headers, names, request.header("x-amz-content-sha256")].join("\n");
    let text = [
        "AWS4-HMAC-SHA256",
        request.header("x-amz-date"),
        credential_scope,
        &Digest::compute(canonical_request.as_bytes()).hex(),
    ]
    .join("\n");
    let mut key = b"AWS4hunter2".to_vec();
    for part in credential_scope.split('/').chain([text.as_str()]) {
        key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec();
    }
    let signs_all_headers = request.headers.keys().all(|name| !name.starts_with("x-amz-") || names.contains(name));
    Some(
        signs_all_headers
            && credential_scope.ends_with("/eu-north-1/s3/aws4_request")
            && Digest::from(<[u8; 32]>::try_from(key).ok()?).hex() == signature,
    )
}

/// Serves the bucket `b`, whose listing has one key per page.
fn s3_server() -> HttpServer {
    let archive = LayerBuilder::new().file("inner", b"unpacked").gzip();
    let keys = ["a.tgz", "dir/", "dir/a&b +ü", "dir/sub/c", "directory", "up/../x"];
    HttpServer::new(move |request, stream| {
        if is_signed(request) != Some(true) {
            return reply(
                stream,
                403,
                "",
                b"<Error><Code>SignatureDoesNotMatch</Code><Message>hunter2</Message></Error>",
            );
        }
        let parameter = |name: &str| {
            request.query.split('&').find_map(|pair| pair.strip_prefix(name)).map(percent_decode).unwrap_or_default()
        };
        match percent_decode(request.path.strip_prefix("/b/").unwrap()).as_str() {
            "" => {
                let (prefix, after) = (parameter("prefix="), parameter("continuation-token="));
                let next = keys
                    .iter()
                    .find(|key| key.starts_with(&prefix) && **key > after.as_str())
                    .map(|key| key.replace('&', "&amp;"));
                let entry = next.map(|key| {
                    format!("<NextContinuationToken>{key}</NextContinuationToken><Contents><Key>{key}</Key></Contents>")
                });
                reply(
                    stream,
                    200,
                    "",
                    format!("<ListBucketResult>{}</ListBucketResult>", entry.unwrap_or_default()).as_bytes(),
                )
            }
            "a.tgz" => reply(stream, 200, "", &archive),
            key if keys.contains(&key) => {
                reply(stream, 200, "", format!("{key}{}", parameter("versionId=")).as_bytes())
            }
            _ => reply(stream, 404, "", b"<Error><Code>NoSuchKey</Code></Error>"),
        }
    })
}

#[tokio::test]
async fn downloads_s3_objects_and_prefixes_with_signed_requests() {
    let (mut allocation, server) = (TestAlloc::new(), s3_server());
    // Keep the developer's own AWS credentials out of the test.
    allocation.helper = allocation.temp_dir.path().join("helper");
    write_script(&allocation.helper, &format!("HOME={} exec {HELPER} \"$@\"", allocation.temp_dir.path().display()));
    let source = |key: &str| format!("s3::{}?region=eu-north-1", server.url(&format!("/b/{key}")));
    let keys = [("aws_access_key_id", "id"), ("aws_access_key_secret", "hunter2"), ("aws_access_token", "session")];
    allocation.fetch_ok(&source("a.tgz"), "", &keys).await;
    allocation.fetch_ok(&(source("directory") + "&version=7"), "", &keys).await;
    allocation.fetch_ok(&source("dir"), "all", &keys).await;
    let contents = ["inner", "directory", "all/a&b +ü", "all/sub/c"].map(|path| allocation.read(path));
    assert_eq!(contents, ["unpacked", "directory7", "dir/a&b +ü", "dir/sub/c"]);
    assert_eq!(fs::read_dir(allocation.local_path("all")).unwrap().count(), 2);
    assert!(server.requests().iter().all(|request| request.header("x-amz-security-token") == "session"));
    let artifact =
        |key: &str, options: &[(&str, &str)]| -> Artifact { allocation.artifact(&source(key), "new", options) };
    allocation.assert_rejects(&artifact("none", &keys), "404 (NoSuchKey)").await;
    allocation.assert_rejects(&artifact("up", &keys), "escapes the artifact").await;
    allocation
        .assert_rejects(
            &artifact("a.tgz", &[keys[0], ("aws_access_key_secret", "hunter2x")]),
            "403 (SignatureDoesNotMatch)",
        )
        .await;
    allocation.assert_rejects(&artifact("a.tgz", &[]), "the request had no credentials").await;
    allocation.assert_rejects(&artifact("a.tgz", &[("aws_profile", "ci")]), "no keys for the profile \"ci\"").await;
    fs::create_dir(allocation.temp_dir.path().join(".aws")).unwrap();
    fs::write(
        allocation.temp_dir.path().join(".aws/credentials"),
        "[ci]\naws_access_key_id=id\naws_secret_access_key=hunter2\n",
    )
    .unwrap();
    allocation.fetch_ok(&source("a.tgz"), "profile", &[("aws_profile", "ci")]).await;
}
