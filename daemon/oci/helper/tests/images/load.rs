//! Loads images from archives written by `docker save` and skopeo, and rejects invalid archives.

use std::fs;
use std::path::Path;

use nomadd_oci::{Digest, Limits, Platform, Reference};
use serde_json::json;

use crate::build::{self, Layer, gzip, image, single_layer_image};
use crate::support::{TestStore, describe_tree, error_message, run};

/// Writes an image archive in one of skopeo's formats.
fn archive(fixture: &TestStore, kind: &str, name: &str) -> std::path::PathBuf {
    let built = image(
        vec![
            Layer::new().directory("bin").file("bin/a", b"first").tar(),
            Layer::new().file("b", b"second").file("bin/.wh.a", b"").tar(),
        ],
        "application/vnd.oci.image.layer.v1.tar",
        json!({"Cmd": ["/bin/x"]}),
    );
    let layout = build::layout(&fixture.path("layout"), &built, "1");
    let path = fixture.path(kind);
    let (from, to) = (format!("oci:{}:1", layout.display()), format!("{kind}:{}:{name}", path.display()));
    run("skopeo", &["copy", "--insecure-policy", &from, &to]);
    path
}

fn check(fixture: &TestStore, manifest: &Digest) {
    let image = fixture.image(manifest);
    assert_eq!(image.config.cmd, ["/bin/x"]);
    let rootfs = nomadd_oci::root::make(
        &fixture.store,
        "x",
        &image,
        fixture.puller.helper(),
        nomadd_oci::root::Layering::Overlay,
    );
    let files: Vec<String> = describe_tree(&rootfs.unwrap().path).into_keys().collect();
    nomadd_oci::root::release(&fixture.store, "x").unwrap();
    assert_eq!(files, ["b", "bin"]);
}

#[tokio::test]
async fn archives_of_both_kinds_are_loaded_also_compressed() {
    for (kind, name, loaded) in [("docker-archive", "some/image:1", "some/image:1"), ("oci-archive", "1", "anything:1")]
    {
        let fixture = TestStore::new();
        let path = archive(&fixture, kind, name);
        let manifest = fixture.load(&path, loaded).await.unwrap();
        check(&fixture, &manifest);
        let compressed = fixture.path("compressed");
        fs::write(&compressed, gzip(&fs::read(&path).unwrap())).unwrap();
        assert_eq!(fixture.load(&compressed, loaded).await.unwrap(), manifest);
        let message = error_message(fixture.load(&path, "other/image:2").await);
        assert!(message.contains("it has no image other/image:2; it has "), "{message}");
    }
}

#[tokio::test]
async fn an_archive_gives_no_image_the_tag_or_the_digest_of_another_one() {
    let fixture = TestStore::new();
    let path = archive(&fixture, "oci-archive", "1");
    let manifest = fixture.load(&path, "redis:1").await.unwrap();
    let find = |name: &str| fixture.store.find(&Reference::parse(name).unwrap(), &Platform::host()).unwrap();
    assert_eq!(find("redis:1"), None, "a loaded image does not take the registry's tag");
    let pinned = format!("redis@{manifest}");
    assert_eq!(find(&pinned).map(|image| image.manifest), Some(manifest));
    // A reference with a digest finds the stored image without reading the archive again.
    let tag_and_digest = format!("redis:1@{manifest}");
    assert_eq!(fixture.load(&path, &tag_and_digest).await.unwrap(), manifest);
    assert_eq!(find(&tag_and_digest).map(|image| image.manifest), Some(manifest));

    let layer = Layer::new().file("a", b"x").tar();
    let config = json!({"rootfs": {"diff_ids": [Digest::of(&layer)]}}).to_string();
    let list = br#"[{"Config":"c","RepoTags":null,"Layers":["l"]}]"#;
    let saved = Layer::new().file("manifest.json", list).file("c", config.as_bytes()).file("l", &layer);
    let unnamed = fixture.path("unnamed");
    fs::write(&unnamed, saved.tar()).unwrap();
    fixture.load(&unnamed, "redis:1").await.unwrap();
    let other = format!("redis:1@{}", Digest::of(b"other"));
    for path in [path, unnamed] {
        let message = error_message(fixture.load(&path, &other).await);
        assert!(message.contains("it has no image redis:1@sha256:"), "{message}");
    }
}

#[tokio::test]
async fn an_invalid_image_archive_is_rejected_and_leaves_nothing() {
    let fixture = TestStore::new();
    let check = async |bytes: &[u8], expected: &str| {
        let path = fixture.path("archive");
        fs::write(&path, bytes).unwrap();
        let message = error_message(fixture.load(&path, "a:1").await);
        assert!(message.contains(expected) && !message.contains('\n'), "{message}");
        fixture.assert_no_trace();
    };
    check(b"hello", "unexpected end of archive").await;
    check(&[b'x'; 2000], "it is not a tar archive").await;
    check(&gzip(b"hello"), "unexpected end of archive").await;
    check(&gzip(b"hello")[..10], "damaged or truncated").await;
    check(&Layer::new().file("a", b"x").tar(), "neither manifest.json (docker save) nor index.json").await;
    check(&Layer::new().file("manifest.json", b"[{").tar(), "its manifest.json cannot be read").await;
    let missing = br#"[{"Config":"../../etc/passwd","RepoTags":null,"Layers":[]}]"#;
    check(&Layer::new().file("manifest.json", missing).tar(), "it lacks the file \"../../etc/passwd\"").await;
    let link_cycle = br#"[{"Config":"a","RepoTags":["a:1"],"Layers":[]}]"#;
    check(
        &Layer::new().file("manifest.json", link_cycle).symlink("a", "b").symlink("b", "a").tar(),
        "it lacks the file \"a\"",
    )
    .await;
    // A layer that does not match its digest in the config, and one that escapes the root.
    let valid = Layer::new().file("a", b"x").tar();
    let config = |layer: &[u8]| json!({"rootfs": {"diff_ids": [Digest::of(layer)]}}).to_string();
    let with = |config: String, layer: &[u8]| {
        let manifest = br#"[{"Config":"c","RepoTags":["a:1"],"Layers":["l"]}]"#;
        Layer::new().file("manifest.json", manifest).file("c", config.as_bytes()).file("l", layer).tar()
    };
    check(&with(config(b"other"), &valid), "its content has the digest").await;
    let evil = Layer::new().file("../a", b"x").tar();
    check(&with(config(&evil), &evil), "escapes the image").await;
    assert!(Path::new(fixture.store.root()).is_dir());
}

#[tokio::test]
async fn decompressing_an_archive_leaves_free_disk_space() {
    let fixture = TestStore::new();
    let path = fixture.path("archive");
    fs::write(&path, gzip(&Layer::new().file("a", b"x").tar())).unwrap();
    let disk = rustix::fs::statvfs(fixture.store.root()).unwrap();
    let limits = Limits { min_free_bytes: 2 * disk.f_bavail * disk.f_frsize, ..Limits::default() };
    let message = error_message(fixture.load_with_limits(limits, &path, "a:1").await);
    assert!(message.contains("the disk of the image store is full"), "{message}");
    fixture.assert_no_trace();
}

#[tokio::test]
async fn a_layer_packed_with_zstd_is_unpacked() {
    let fixture = TestStore::new();
    let tar = Layer::new().file("a", &b"zstandard ".repeat(100_000)).tar();
    let (plain, packed) = (fixture.path("tar"), fixture.path("zst"));
    fs::write(&plain, &tar).unwrap();
    run("zstd", &["-q", "-o", packed.to_str().unwrap(), plain.to_str().unwrap()]);
    let built = image(vec![fs::read(&packed).unwrap()], "application/vnd.oci.image.layer.v1.tar+zstd", json!({}));
    let fake = crate::fake::FakeRegistry::new();
    let manifest = fixture.pull(&fake.put("zstd", &built)).await.unwrap();
    let file = fixture.image(&manifest).directories[0].join("a");
    assert_eq!(fs::read(file).unwrap(), b"zstandard ".repeat(100_000));
    drop(single_layer_image(Layer::new()));
}
