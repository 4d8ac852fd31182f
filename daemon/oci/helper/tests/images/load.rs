//! Loads images from archives written by `docker save` and skopeo, and rejects invalid archives.

use std::fs;
use std::path::Path;

use nomadd_oci::{Digest, Limits, Platform, Reference};
use serde_json::json;

use crate::build::{self, LayerBuilder, build_image, gzip, single_layer_image};
use crate::support::{TestStore, describe_tree, error_message, run};

/// Writes an image archive in one of skopeo's formats.
fn write_archive(fixture: &TestStore, format: &str, name: &str) -> std::path::PathBuf {
    let built_image = build_image(
        vec![
            LayerBuilder::new().directory("bin").file("bin/a", b"first").tar(),
            LayerBuilder::new().file("b", b"second").file("bin/.wh.a", b"").tar(),
        ],
        "application/vnd.oci.image.layer.v1.tar",
        json!({"Cmd": ["/bin/x"]}),
    );
    let layout = build::write_layout(&fixture.path("layout"), &built_image, "1");
    let path = fixture.path(format);
    let (from, to) = (format!("oci:{}:1", layout.display()), format!("{format}:{}:{name}", path.display()));
    run("skopeo", &["copy", "--insecure-policy", &from, &to]);
    path
}

fn assert_image_loaded(fixture: &TestStore, manifest: &Digest) {
    let image = fixture.image(manifest);
    assert_eq!(image.config.cmd, ["/bin/x"]);
    let rootfs = nomadd_oci::rootfs::create(
        &fixture.store,
        "x",
        &image,
        fixture.puller.image_helper(),
        nomadd_oci::rootfs::LayerMode::Overlay,
    );
    let files: Vec<String> = describe_tree(&rootfs.unwrap().path).into_keys().collect();
    nomadd_oci::rootfs::release(&fixture.store, "x").unwrap();
    assert_eq!(files, ["b", "bin"]);
}

#[tokio::test]
async fn loads_docker_and_oci_archives_compressed_or_not() {
    for (kind, name, reference) in
        [("docker-archive", "some/image:1", "some/image:1"), ("oci-archive", "1", "anything:1")]
    {
        let fixture = TestStore::new();
        let path = write_archive(&fixture, kind, name);
        let manifest = fixture.load(&path, reference).await.unwrap();
        assert_image_loaded(&fixture, &manifest);
        let compressed = fixture.path("compressed");
        fs::write(&compressed, gzip(&fs::read(&path).unwrap())).unwrap();
        assert_eq!(fixture.load(&compressed, reference).await.unwrap(), manifest);
        let message = error_message(fixture.load(&path, "other/image:2").await);
        assert!(message.contains("it has no image other/image:2; it has "), "{message}");
    }
}

#[tokio::test]
async fn loaded_image_cannot_take_another_images_tag_or_digest() {
    let fixture = TestStore::new();
    let path = write_archive(&fixture, "oci-archive", "1");
    let manifest = fixture.load(&path, "redis:1").await.unwrap();
    let find = |name: &str| fixture.store.find_image(&Reference::parse(name).unwrap(), &Platform::host()).unwrap();
    assert_eq!(find("redis:1"), None, "a loaded image does not take the registry's tag");
    let by_digest = format!("redis@{manifest}");
    assert_eq!(find(&by_digest).map(|image| image.manifest), Some(manifest));
    // A reference with a digest finds the stored image without reading the archive again.
    let tag_and_digest = format!("redis:1@{manifest}");
    assert_eq!(fixture.load(&path, &tag_and_digest).await.unwrap(), manifest);
    assert_eq!(find(&tag_and_digest).map(|image| image.manifest), Some(manifest));

    let layer = LayerBuilder::new().file("a", b"x").tar();
    let config = json!({"rootfs": {"diff_ids": [Digest::compute(&layer)]}}).to_string();
    let manifest_json = br#"[{"Config":"c","RepoTags":null,"Layers":["l"]}]"#;
    let docker_save =
        LayerBuilder::new().file("manifest.json", manifest_json).file("c", config.as_bytes()).file("l", &layer);
    let unnamed = fixture.path("unnamed");
    fs::write(&unnamed, docker_save.tar()).unwrap();
    fixture.load(&unnamed, "redis:1").await.unwrap();
    let wrong_digest = format!("redis:1@{}", Digest::compute(b"other"));
    for path in [path, unnamed] {
        let message = error_message(fixture.load(&path, &wrong_digest).await);
        assert!(message.contains("it has no image redis:1@sha256:"), "{message}");
    }
}

#[tokio::test]
async fn an_invalid_image_archive_is_rejected_and_leaves_nothing() {
    let fixture = TestStore::new();
    let assert_rejected = async |bytes: &[u8], expected: &str| {
        let path = fixture.path("archive");
        fs::write(&path, bytes).unwrap();
        let message = error_message(fixture.load(&path, "a:1").await);
        assert!(message.contains(expected) && !message.contains('\n'), "{message}");
        fixture.assert_no_leftovers();
    };
    assert_rejected(b"hello", "unexpected end of archive").await;
    assert_rejected(&[b'x'; 2000], "it is not a tar archive").await;
    assert_rejected(&gzip(b"hello"), "unexpected end of archive").await;
    assert_rejected(&gzip(b"hello")[..10], "damaged or truncated").await;
    assert_rejected(&LayerBuilder::new().file("a", b"x").tar(), "neither manifest.json (docker save) nor index.json")
        .await;
    assert_rejected(&LayerBuilder::new().file("manifest.json", b"[{").tar(), "its manifest.json cannot be read").await;
    let missing = br#"[{"Config":"../../etc/passwd","RepoTags":null,"Layers":[]}]"#;
    assert_rejected(
        &LayerBuilder::new().file("manifest.json", missing).tar(),
        "it lacks the file \"../../etc/passwd\"",
    )
    .await;
    let link_cycle = br#"[{"Config":"a","RepoTags":["a:1"],"Layers":[]}]"#;
    assert_rejected(
        &LayerBuilder::new().file("manifest.json", link_cycle).symlink("a", "b").symlink("b", "a").tar(),
        "it lacks the file \"a\"",
    )
    .await;
    // A layer that does not match its digest in the config, and one that escapes the root.
    let valid = LayerBuilder::new().file("a", b"x").tar();
    let config = |layer: &[u8]| json!({"rootfs": {"diff_ids": [Digest::compute(layer)]}}).to_string();
    let docker_archive = |config: String, layer: &[u8]| {
        let manifest = br#"[{"Config":"c","RepoTags":["a:1"],"Layers":["l"]}]"#;
        LayerBuilder::new().file("manifest.json", manifest).file("c", config.as_bytes()).file("l", layer).tar()
    };
    assert_rejected(&docker_archive(config(b"other"), &valid), "its content has the digest").await;
    let escaping_layer = LayerBuilder::new().file("../a", b"x").tar();
    assert_rejected(&docker_archive(config(&escaping_layer), &escaping_layer), "escapes the image").await;
    assert!(Path::new(fixture.store.root()).is_dir());
}

#[tokio::test]
async fn decompressing_an_archive_leaves_free_disk_space() {
    let fixture = TestStore::new();
    let path = fixture.path("archive");
    fs::write(&path, gzip(&LayerBuilder::new().file("a", b"x").tar())).unwrap();
    let disk_stats = rustix::fs::statvfs(fixture.store.root()).unwrap();
    let limits = Limits { min_free_bytes: 2 * disk_stats.f_bavail * disk_stats.f_frsize, ..Limits::default() };
    let message = error_message(fixture.load_with_limits(limits, &path, "a:1").await);
    assert!(message.contains("the disk of the image store is full"), "{message}");
    fixture.assert_no_leftovers();
}

#[tokio::test]
async fn unpacks_a_zstd_layer() {
    let fixture = TestStore::new();
    let tar = LayerBuilder::new().file("a", &b"zstandard ".repeat(100_000)).tar();
    let (tar_path, zstd_path) = (fixture.path("tar"), fixture.path("zst"));
    fs::write(&tar_path, &tar).unwrap();
    run("zstd", &["-q", "-o", zstd_path.to_str().unwrap(), tar_path.to_str().unwrap()]);
    let built_image =
        build_image(vec![fs::read(&zstd_path).unwrap()], "application/vnd.oci.image.layer.v1.tar+zstd", json!({}));
    let fake_registry = crate::fake_registry::FakeRegistry::new();
    let manifest = fixture.pull(&fake_registry.add_image("zstd", &built_image)).await.unwrap();
    let file = fixture.image(&manifest).layer_dirs[0].join("a");
    assert_eq!(fs::read(file).unwrap(), b"zstandard ".repeat(100_000));
    drop(single_layer_image(LayerBuilder::new()));
}
