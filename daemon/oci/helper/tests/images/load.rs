//! Loads images from archives written by `docker save` and skopeo, and rejects invalid archives.

use std::fs;
use std::path::Path;

use nomadd_oci::{Digest, Limits, Platform, Reference};
use serde_json::json;

use crate::build::{self, Layer, gzip, image, of};
use crate::support::{TestStore, describe, reason, run};

/// Writes an image archive in one of skopeo's formats.
fn archive(place: &TestStore, kind: &str, name: &str) -> std::path::PathBuf {
    let made = image(
        vec![
            Layer::new().directory("bin").file("bin/a", b"first").tar(),
            Layer::new().file("b", b"second").file("bin/.wh.a", b"").tar(),
        ],
        "application/vnd.oci.image.layer.v1.tar",
        json!({"Cmd": ["/bin/x"]}),
    );
    let layout = build::layout(&place.path("layout"), &made, "1");
    let path = place.path(kind);
    let (from, to) = (format!("oci:{}:1", layout.display()), format!("{kind}:{}:{name}", path.display()));
    run("skopeo", &["copy", "--insecure-policy", &from, &to]);
    path
}

fn check(place: &TestStore, manifest: &Digest) {
    let image = place.image(manifest);
    assert_eq!(image.config.cmd, ["/bin/x"]);
    let made =
        nomadd_oci::root::make(&place.store, "x", &image, place.puller.helper(), nomadd_oci::root::Layering::Overlay);
    let files: Vec<String> = describe(&made.unwrap().path).into_keys().collect();
    nomadd_oci::root::release(&place.store, "x").unwrap();
    assert_eq!(files, ["b", "bin"]);
}

#[tokio::test]
async fn archives_of_both_kinds_are_loaded_also_compressed() {
    for (kind, name, loaded) in [("docker-archive", "some/image:1", "some/image:1"), ("oci-archive", "1", "anything:1")]
    {
        let place = TestStore::new();
        let path = archive(&place, kind, name);
        let manifest = place.load(&path, loaded).await.unwrap();
        check(&place, &manifest);
        let compressed = place.path("compressed");
        fs::write(&compressed, gzip(&fs::read(&path).unwrap())).unwrap();
        assert_eq!(place.load(&compressed, loaded).await.unwrap(), manifest);
        let message = reason(place.load(&path, "other/image:2").await);
        assert!(message.contains("it has no image other/image:2; it has "), "{message}");
    }
}

#[tokio::test]
async fn an_archive_gives_no_image_the_tag_or_the_digest_of_another_one() {
    let place = TestStore::new();
    let path = archive(&place, "oci-archive", "1");
    let manifest = place.load(&path, "redis:1").await.unwrap();
    let find = |name: &str| place.store.find(&Reference::parse(name).unwrap(), &Platform::host()).unwrap();
    assert_eq!(find("redis:1"), None, "who does not load it means the registry's");
    let pinned = format!("redis@{manifest}");
    assert_eq!(find(&pinned).map(|image| image.manifest), Some(manifest));
    // A reference with a digest finds the stored image without reading the archive again.
    let whole = format!("redis:1@{manifest}");
    assert_eq!(place.load(&path, &whole).await.unwrap(), manifest);
    assert_eq!(find(&whole).map(|image| image.manifest), Some(manifest));

    let layer = Layer::new().file("a", b"x").tar();
    let config = json!({"rootfs": {"diff_ids": [Digest::of(&layer)]}}).to_string();
    let list = br#"[{"Config":"c","RepoTags":null,"Layers":["l"]}]"#;
    let saved = Layer::new().file("manifest.json", list).file("c", config.as_bytes()).file("l", &layer);
    let unnamed = place.path("unnamed");
    fs::write(&unnamed, saved.tar()).unwrap();
    place.load(&unnamed, "redis:1").await.unwrap();
    let other = format!("redis:1@{}", Digest::of(b"other"));
    for path in [path, unnamed] {
        let message = reason(place.load(&path, &other).await);
        assert!(message.contains("it has no image redis:1@sha256:"), "{message}");
    }
}

#[tokio::test]
async fn an_invalid_image_archive_is_rejected_and_leaves_nothing() {
    let place = TestStore::new();
    let check = async |bytes: &[u8], expected: &str| {
        let path = place.path("archive");
        fs::write(&path, bytes).unwrap();
        let message = reason(place.load(&path, "a:1").await);
        assert!(message.contains(expected) && !message.contains('\n'), "{message}");
        place.assert_no_trace();
    };
    check(b"hello", "unexpected end of archive").await;
    check(&[b'x'; 2000], "it is not a tar archive").await;
    check(&gzip(b"hello"), "unexpected end of archive").await;
    check(&gzip(b"hello")[..10], "damaged or truncated").await;
    check(&Layer::new().file("a", b"x").tar(), "neither manifest.json (docker save) nor index.json").await;
    check(&Layer::new().file("manifest.json", b"[{").tar(), "its manifest.json cannot be read").await;
    let missing = br#"[{"Config":"../../etc/passwd","RepoTags":null,"Layers":[]}]"#;
    check(&Layer::new().file("manifest.json", missing).tar(), "it lacks the file \"../../etc/passwd\"").await;
    let circle = br#"[{"Config":"a","RepoTags":["a:1"],"Layers":[]}]"#;
    check(
        &Layer::new().file("manifest.json", circle).symlink("a", "b").symlink("b", "a").tar(),
        "it lacks the file \"a\"",
    )
    .await;
    // A layer that does not match its digest in the config, and one that escapes the root.
    let honest = Layer::new().file("a", b"x").tar();
    let config = |layer: &[u8]| json!({"rootfs": {"diff_ids": [Digest::of(layer)]}}).to_string();
    let with = |config: String, layer: &[u8]| {
        let manifest = br#"[{"Config":"c","RepoTags":["a:1"],"Layers":["l"]}]"#;
        Layer::new().file("manifest.json", manifest).file("c", config.as_bytes()).file("l", layer).tar()
    };
    check(&with(config(b"other"), &honest), "its content has the digest").await;
    let evil = Layer::new().file("../a", b"x").tar();
    check(&with(config(&evil), &evil), "escapes the image").await;
    assert!(Path::new(place.store.root()).is_dir());
}

#[tokio::test]
async fn decompressing_an_archive_leaves_free_disk_space() {
    let place = TestStore::new();
    let path = place.path("archive");
    fs::write(&path, gzip(&Layer::new().file("a", b"x").tar())).unwrap();
    let disk = rustix::fs::statvfs(place.store.root()).unwrap();
    let limits = Limits { min_free_bytes: 2 * disk.f_bavail * disk.f_frsize, ..Limits::default() };
    let message = reason(place.load_within(limits, &path, "a:1").await);
    assert!(message.contains("the disk of the image store is full"), "{message}");
    place.assert_no_trace();
}

#[tokio::test]
async fn a_layer_packed_with_zstd_is_unpacked() {
    let place = TestStore::new();
    let tar = Layer::new().file("a", &b"zstandard ".repeat(100_000)).tar();
    let (plain, packed) = (place.path("tar"), place.path("zst"));
    fs::write(&plain, &tar).unwrap();
    run("zstd", &["-q", "-o", packed.to_str().unwrap(), plain.to_str().unwrap()]);
    let made = image(vec![fs::read(&packed).unwrap()], "application/vnd.oci.image.layer.v1.tar+zstd", json!({}));
    let fake = crate::fake::Fake::new();
    let manifest = place.pull(&fake.put("zstd", &made)).await.unwrap();
    let file = place.image(&manifest).directories[0].join("a");
    assert_eq!(fs::read(file).unwrap(), b"zstandard ".repeat(100_000));
    drop(of(Layer::new()));
}
