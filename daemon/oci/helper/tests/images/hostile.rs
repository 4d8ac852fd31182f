//! Malicious image layers. Each must fail with a clear message and leave nothing inside or outside the image store.

use std::ffi::CStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use nomadd_oci::Limits;
use nomadd_oci::rootfs::{self, LayerMode};
use serde_json::json;

use crate::build::{BuiltImage, GZIP_MEDIA_TYPE, LayerBuilder, build_image, gzip, single_layer_image};
use crate::fake_registry::{FakeRegistry, Response, blob_path};
use crate::support::{PullOptions, TestStore, error_message};

/// A file outside the store that must not change.
struct SentinelFile(PathBuf);

impl SentinelFile {
    fn new(fixture: &TestStore) -> Self {
        let path = fixture.path("outside");
        fs::write(&path, "mine").unwrap();
        Self(path)
    }

    fn assert_unchanged(&self) {
        assert_eq!(fs::read_to_string(&self.0).unwrap(), "mine");
    }
}

async fn assert_layer_rejected(layer: LayerBuilder, expected: &str) {
    assert_image_rejected(&single_layer_image(layer), Limits::default(), expected).await;
}

async fn assert_image_rejected(built_image: &BuiltImage, limits: Limits, expected: &str) {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let sentinel = SentinelFile::new(&fixture);
    let mut options = PullOptions::new(fake_registry.add_image("bad", built_image));
    options.limits = Limits { min_free_bytes: 0, ..limits };
    let reason = error_message(fixture.pull_with(options, |_| ()).await);
    assert!(reason.contains(expected), "{expected}: {reason}");
    assert!(!reason.contains('\n'), "one line: {reason:?}");
    fixture.assert_no_leftovers();
    sentinel.assert_unchanged();
}

#[tokio::test]
async fn paths_that_escape_the_image_are_rejected() {
    assert_layer_rejected(
        LayerBuilder::new().file("../outside", b"x"),
        "\"../outside\" is rejected: its path escapes the image",
    )
    .await;
    assert_layer_rejected(LayerBuilder::new().file("a/../../outside", b"x"), "escapes the image").await;
    assert_layer_rejected(LayerBuilder::new().directory("a").hard_link("a/x", "../../outside"), "escapes the image")
        .await;
    assert_layer_rejected(
        LayerBuilder::new().hard_link("x", "etc/shadow"),
        "a hard link to \"/etc/shadow\", which the layer does not have",
    )
    .await;
    assert_layer_rejected(LayerBuilder::new().file(".wh...", b""), "it is a whiteout without a valid name").await;
}

#[tokio::test]
async fn overlayfs_attributes_and_invalid_layers_are_rejected() {
    let redirect = LayerBuilder::new().xattr("trusted.overlay.redirect", b"/etc").directory("a");
    assert_layer_rejected(redirect, "reserved for overlayfs").await;
    assert_layer_rejected(LayerBuilder::new().file("a", b"x").file("a/b", b"x"), "its parent is a file").await;
    let not_an_archive = build_image(vec![b"this is no archive at all".to_vec()], GZIP_MEDIA_TYPE, json!({}));
    assert_image_rejected(&not_an_archive, Limits::default(), "it is damaged or truncated").await;
    let wasm = build_image(vec![LayerBuilder::new().tar()], "application/wasm", json!({}));
    assert_image_rejected(&wasm, Limits::default(), "has the unsupported media type \"application/wasm\"").await;
    let tar = LayerBuilder::new().file("a", &[7; 4000]).tar();
    let truncated_tar = build_image(vec![gzip(&tar[..1500])], GZIP_MEDIA_TYPE, json!({}));
    assert_image_rejected(&truncated_tar, Limits::default(), "it is damaged or truncated").await;
    let truncated_gzip = gzip(&tar);
    let truncated_gzip =
        build_image(vec![truncated_gzip[..truncated_gzip.len() / 2].to_vec()], GZIP_MEDIA_TYPE, json!({}));
    assert_image_rejected(&truncated_gzip, Limits::default(), "it is damaged or truncated").await;
}

#[tokio::test]
async fn layers_that_would_fill_the_host_are_rejected() {
    // 64 MB of zeros compress to a few kilobytes.
    let bomb = single_layer_image(LayerBuilder::new().file("zeros", &vec![0; 64 << 20]));
    let limits = Limits { max_layer_bytes: 10 << 20, ..Limits::default() };
    assert_image_rejected(&bomb, limits, "with it the layer is larger than 10 MB unpacked").await;
    let mut many_files = LayerBuilder::new();
    for number in 0..2000 {
        many_files = many_files.file(&format!("f{number}"), b"");
    }
    let limits = Limits { max_layer_entries: 1000, ..Limits::default() };
    assert_image_rejected(&single_layer_image(many_files), limits, "it has more than 1000 files").await;
    let mut nested = LayerBuilder::new();
    for number in 0..30 {
        nested = nested.file(&format!("{number}/{}f", "d/".repeat(40)), b"");
    }
    assert_image_rejected(&single_layer_image(nested), limits, "it has more than 1000 files").await;
    assert!(Limits::default().max_layer_entries < 1_000_000, "the default limit is below a million entries");
    let deep = LayerBuilder::new().file(&"d/".repeat(45), b"");
    assert_image_rejected(
        &single_layer_image(deep),
        Limits { max_layers: 0, ..Limits::default() },
        "it has 1 layers; the limit is 0",
    )
    .await;
    let empty = build_image(vec![gzip(&vec![0_u8; 1 << 20]); 1], GZIP_MEDIA_TYPE, json!({}));
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    fixture.pull(&fake_registry.add_image("empty", &empty)).await.expect("an empty layer is valid");
}

#[tokio::test]
async fn copy_preserves_hard_links() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let mut layer = LayerBuilder::new().directory("a").file("a/large", &vec![7; 6 << 20]);
    for number in 0..200 {
        layer = layer.hard_link(&format!("a/l{number}"), "a/large");
    }
    let manifest = fixture.pull(&fake_registry.add_image("links", &single_layer_image(layer))).await.unwrap();
    let image = fixture.image(&manifest);
    let rootfs = rootfs::create(&fixture.store, "x", &image, fixture.puller.image_helper(), LayerMode::Copy).unwrap();
    let link = fs::metadata(rootfs.path.join("a/l199")).unwrap();
    assert_eq!((link.nlink(), link.ino()), (201, fs::metadata(rootfs.path.join("a/large")).unwrap().ino()));
    rootfs::release(&fixture.store, "x").unwrap();
}

#[tokio::test]
async fn content_that_does_not_match_its_digest_is_rejected() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let (valid_image, tampered_layer) =
        (single_layer_image(LayerBuilder::new().file("a", b"good")), LayerBuilder::new().file("a", b"evil").gzip());
    let name = fake_registry.add_image("swapped", &valid_image);
    fake_registry.set_response(&blob_path("swapped", &valid_image.layers[0]), Response::Bytes(tampered_layer));
    let mut options = PullOptions::new(&name);
    // A short blob counts as an interrupted download.
    options.idle_timeout = Duration::from_secs(3);
    let message = error_message(fixture.pull_with(options, |_| ()).await);
    assert!(message.contains("its content has the digest sha256:") || message.contains("bytes"), "{message}");
    fixture.assert_no_leftovers();

    let name = fake_registry.add_image("config", &valid_image);
    fake_registry
        .set_response(&blob_path("config", &valid_image.config), Response::Bytes(vec![b'{'; valid_image.config.len()]));
    let message = error_message(fixture.pull(&name).await);
    assert!(message.contains("its configuration"), "{message}");

    let digest = nomadd_oci::Digest::compute(b"something else");
    fake_registry
        .set_response(&format!("/v2/config/manifests/{digest}"), Response::Bytes(valid_image.manifest.clone()));
    let message = error_message(fixture.pull(&format!("{}/config@{digest}", fake_registry.address)).await);
    assert!(message.contains("does not match the digest"), "{message}");
    fixture.assert_no_leftovers();
}

#[tokio::test]
async fn links_devices_and_odd_names_stay_in_the_layer() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let sentinel = SentinelFile::new(&fixture);
    let sentinel_path = sentinel.0.to_str().unwrap();
    let sentinel_dir = sentinel.0.parent().unwrap().to_str().unwrap();
    let layer = LayerBuilder::new()
        // A symlink that points outside the store, then a file, a whiteout and a directory through it.
        .symlink("out", sentinel_dir)
        .directory(&sentinel_dir[1..])
        .file("out/outside", b"theirs")
        .file("out/.wh.outside", b"")
        .symlink("direct", sentinel_path)
        .file("direct", b"theirs")
        .device("disk", 8, 0)
        .fifo("pipe")
        .file("two\nlines", b"x");
    let manifest = fixture.pull(&fake_registry.add_image("odd", &single_layer_image(layer))).await.unwrap();
    sentinel.assert_unchanged();
    let layer_dir = fixture.image(&manifest).layer_dirs[0].clone();
    assert_eq!(fs::read_to_string(layer_dir.join("direct")).unwrap(), "theirs");
    assert_eq!(fs::read_to_string(layer_dir.join(&sentinel_path[1..])).unwrap(), "theirs");
    assert!(layer_dir.join("two\nlines").is_file());
}

#[tokio::test]
async fn rejects_an_oversized_image_config() {
    let image_with_config_size = |length| {
        build_image(
            vec![LayerBuilder::new().file("a", b"x").gzip()],
            GZIP_MEDIA_TYPE,
            json!({"User": "x".repeat(length)}),
        )
    };
    assert_image_rejected(&image_with_config_size(1 << 20), Limits::default(), "bytes is longer than 1 MB").await;
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let manifest = fixture.pull(&fake_registry.add_image("long", &image_with_config_size(1_000_000))).await.unwrap();
    assert_eq!(fixture.image(&manifest).config.user.len(), 1_000_000);
}

#[tokio::test]
async fn an_endless_manifest_fails_only_the_pull() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    fake_registry.set_response("/v2/endless/manifests/1", Response::Endless);
    let reason = error_message(fixture.pull(&format!("{}/endless:1", fake_registry.address)).await);
    assert!(reason.contains("longer than the limit of 1 MB"), "{reason}");
    fixture.assert_no_leftovers();
}

#[tokio::test]
async fn a_full_disk_fails_a_pull_and_a_smaller_image_still_fits() {
    let (fixture, _mount_guard) = store_on_tmpfs(c"size=6m,mode=0755");
    let fake_registry = FakeRegistry::new();
    let pseudorandom_bytes: Vec<u8> =
        (0..24_u64 << 20).map(|index| (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    let mut options = PullOptions::new(
        fake_registry.add_image("large", &single_layer_image(LayerBuilder::new().file("noise", &pseudorandom_bytes))),
    );
    options.idle_timeout = Duration::from_secs(60);
    let reason = error_message(fixture.pull_with(options, |_| ()).await);
    assert!(reason.contains("the disk of the image store is full"), "{reason}");
    fixture.assert_no_leftovers();
    fixture
        .pull(&fake_registry.add_image("little", &single_layer_image(LayerBuilder::new().file("a", b"x"))))
        .await
        .unwrap();
}

#[tokio::test]
async fn pull_leaves_a_reserve_of_free_inodes() {
    let (fixture, _mount_guard) = store_on_tmpfs(c"size=64m,nr_inodes=2200,mode=0755");
    let fake_registry = FakeRegistry::new();
    let mut many_files = LayerBuilder::new();
    // The files fit, but would leave less than a tenth of the inodes free.
    for number in 0..2100 {
        many_files = many_files.file(&format!("f{number}"), b"");
    }
    let mut options = PullOptions::new(fake_registry.add_image("many", &single_layer_image(many_files)));
    options.limits.min_free_bytes = 4 << 20;
    let reason = error_message(fixture.pull_with(options, |_| ()).await);
    assert!(reason.contains("or out of inodes"), "{reason}");
    fixture.assert_no_leftovers();
}

/// Creates a store on its own tmpfs.
fn store_on_tmpfs(options: &CStr) -> (TestStore, UnmountGuard) {
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).unwrap();
    rustix::mount::mount("tmpfs", &disk, "tmpfs", rustix::mount::MountFlags::empty(), Some(options)).unwrap();
    let mount_guard = UnmountGuard(disk.clone());
    (TestStore::with_store_path(dir, &disk.join("images")), mount_guard)
}

struct UnmountGuard(PathBuf);

impl Drop for UnmountGuard {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH).unwrap();
    }
}
