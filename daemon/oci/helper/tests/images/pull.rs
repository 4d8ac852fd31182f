//! Pulls images built with umoci and pushed with skopeo from a local `docker-registry`, over HTTP and HTTPS. Each pull
//! runs in a helper process, `nomadd-image`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use nomadd_oci::rootfs::{self, LayerMode};
use nomadd_oci::{Digest, Progress};
use serde_json::json;

use crate::build::{GZIP_MEDIA_TYPE, LayerBuilder, build_image, single_layer_image};
use crate::fake_registry::FakeRegistry;
use crate::support::{PullOptions, TIMEOUT, TestStore, describe_tree, error_message, run, write_script};

/// A `docker-registry` process on a free loopback port.
pub struct LocalRegistry {
    child: Child,
    pub address: String,
}

impl LocalRegistry {
    pub fn new(temp_dir: &Path, tls: Option<(&Path, &Path)>) -> Self {
        Self::with_config(temp_dir, tls, "")
    }

    /// Starts the registry with `extra_config` appended to its configuration.
    pub fn with_config(temp_dir: &Path, tls: Option<(&Path, &Path)>, extra_config: &str) -> Self {
        // Ports below the ephemeral range cannot be taken by a connection between the check and the bind.
        static NEXT_PORT: AtomicU16 = AtomicU16::new(19_000);
        let mut ports = std::iter::repeat_with(|| NEXT_PORT.fetch_add(1, Ordering::Relaxed));
        let port = ports.find(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap();
        let address = format!("127.0.0.1:{port}");
        let tls =
            tls.map(|(cert, key)| format!("  tls:\n    certificate: {}\n    key: {}\n", cert.display(), key.display()));
        let storage = temp_dir.join("registry");
        let config = format!(
            "version: 0.1\nlog:\n  level: error\nstorage:\n  filesystem:\n    rootdirectory: {}\nhttp:\n  addr: {address}\n{}{extra_config}",
            storage.display(),
            tls.unwrap_or_default()
        );
        let path = temp_dir.join("registry.yml");
        fs::write(&path, config).unwrap();
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(&path).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("docker-registry is installed (Debian package docker-registry)");
        let started_at = std::time::Instant::now();
        while std::net::TcpStream::connect(&address).is_err() {
            assert!(started_at.elapsed() < Duration::from_secs(60), "the registry does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        Self { child, address }
    }

    /// Pushes a tag of an OCI layout.
    pub fn push(&self, layout: &Path, tag: &str, name: &str) -> String {
        let name = format!("{}/{name}", self.address);
        let from = format!("oci:{}:{tag}", layout.display());
        run("skopeo", &["copy", "--insecure-policy", "--dest-tls-verify=false", &from, &format!("docker://{name}")]);
        name
    }
}

impl Drop for LocalRegistry {
    fn drop(&mut self) {
        // The registry holds no data worth a graceful stop.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Builds a two-layer image with every file type. Returns the layout and the expected root file system.
pub fn build_umoci_layout(temp_dir: &Path) -> (PathBuf, PathBuf) {
    let (layout, bundle) = (temp_dir.join("layout"), temp_dir.join("bundle"));
    let image = format!("{}:1", layout.display());
    run("umoci", &["init", "--layout", layout.to_str().unwrap()]);
    run("umoci", &["new", "--image", &image]);
    let unpack = |bundle: &Path| run("umoci", &["unpack", "--image", &image, bundle.to_str().unwrap()]);
    let repack = |bundle: &Path| run("umoci", &["repack", "--image", &image, bundle.to_str().unwrap()]);
    unpack(&bundle);
    let script = "set -e; mkdir -p bin etc run var/deep/er gone odd 'sp ace'; cp /bin/busybox bin/; ln bin/busybox bin/sh; ln -s /run var/run
        mkfifo var/fifo; mknod var/null c 1 3; echo secret > etc/shadow; chmod 0640 etc/shadow; chown 33:34 etc/shadow
        echo x > var/deep/er/file; echo x > gone/a; echo x > gone/b; echo one > odd/one; echo two > odd/two; chmod 4755 bin/busybox
        printf x > 'sp ace/new
line'; touch -d @1000000000 etc/shadow; chmod 1777 run";
    let shell = |script: &str| {
        let status = Command::new("sh").args(["-c", script]).current_dir(bundle.join("rootfs")).status().unwrap();
        assert!(status.success());
    };
    shell(script);
    repack(&bundle);
    // The second layer removes a file and a directory, replaces a directory, and turns a file into a directory.
    fs::remove_dir_all(&bundle).unwrap();
    unpack(&bundle);
    shell(
        "set -e; rm -r gone; rm var/fifo; rm -r odd; mkdir odd; echo three > odd/three; rm etc/shadow; mkdir etc/shadow; echo y > etc/shadow/y",
    );
    repack(&bundle);
    run(
        "umoci",
        &["config", "--image", &image, "--config.cmd", "/bin/sh", "--config.env", "A=b", "--config.user", "33"],
    );
    fs::remove_dir_all(&bundle).unwrap();
    unpack(&bundle);
    (layout, bundle.join("rootfs"))
}

#[tokio::test]
async fn pulled_rootfs_matches_what_umoci_unpacks() {
    let fixture = TestStore::new();
    let (layout, expected) = build_umoci_layout(fixture.temp_dir.path());
    let registry = LocalRegistry::new(fixture.temp_dir.path(), None);
    let name = registry.push(&layout, "1", "some/image:1");
    let mut reported: Vec<Progress> = Vec::new();
    let manifest = fixture.pull_with(PullOptions::new(&name), |progress| reported.push(progress)).await.unwrap();
    let last = reported.last().unwrap();
    assert!(last.layers_done == last.layers && last.layers >= 2 && last.bytes_done == last.bytes, "{reported:?}");
    let image = fixture.image(&manifest);
    assert_eq!((image.config.cmd.as_slice(), image.config.user.as_str()), (&["/bin/sh".to_owned()][..], "33"));
    let expected = describe_tree(&expected);
    for layer_mode in [LayerMode::Overlay, LayerMode::Copy] {
        let rootfs =
            rootfs::create(&fixture.store, "a.task", &image, fixture.puller.image_helper(), layer_mode).unwrap();
        assert_eq!(rootfs.layer_mode, layer_mode);
        assert_eq!(describe_tree(&rootfs.path), expected);
        fs::write(rootfs.path.join("bin/new"), "x").unwrap();
        rootfs::release(&fixture.store, "a.task").unwrap();
        assert!(!rootfs.path.exists());
    }
    assert!(!image.layer_dirs[0].join("bin/new").exists(), "layers are not modified");
    assert_eq!(fs::read_dir(fixture.store.root().join("tmp")).unwrap().count(), 0);
}

#[tokio::test]
async fn owners_capabilities_and_opaque_directories_match_the_layers() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    // A version 2 file capability with `cap_net_raw` effective.
    let capability = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let first = LayerBuilder::new()
        .directory("etc")
        .file_with_owner("etc/shadow", (33, 34), b"secret")
        .xattr("security.capability", &capability)
        .file("ping", b"x")
        .directory("odd")
        .file("odd/one", b"1")
        .file("odd/two", b"2");
    let second = LayerBuilder::new().directory("odd").file("odd/.wh..wh..opq", b"").file("odd/three", b"3");
    let built_image = build_image(vec![first.gzip(), second.gzip()], GZIP_MEDIA_TYPE, json!({}));
    let manifest = fixture.pull(&fake_registry.add_image("layers", &built_image)).await.unwrap();
    for layer_mode in [LayerMode::Overlay, LayerMode::Copy] {
        let rootfs =
            rootfs::create(&fixture.store, "x", &fixture.image(&manifest), fixture.puller.image_helper(), layer_mode)
                .unwrap();
        assert_eq!(rootfs.layer_mode, layer_mode);
        let files = describe_tree(&rootfs.path);
        assert!(files["etc/shadow"].starts_with("100640 33:34 "), "{files:#?}");
        assert!(files["ping"].ends_with(&format!(" capability {capability:?}")), "{files:#?}");
        let names: Vec<&str> = files.keys().map(String::as_str).filter(|name| name.starts_with("odd/")).collect();
        assert_eq!(names, ["odd/three"], "{layer_mode:?}");
        rootfs::release(&fixture.store, "x").unwrap();
    }
}

#[tokio::test]
async fn an_image_with_a_repeated_layer_is_mounted_as_an_overlay() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let repeated = LayerBuilder::new().file("a", b"first").gzip();
    let middle = LayerBuilder::new().file("a", b"second").file("b", b"x").gzip();
    let built_image = build_image(vec![repeated.clone(), middle, repeated], GZIP_MEDIA_TYPE, json!({}));
    let manifest = fixture.pull(&fake_registry.add_image("twice", &built_image)).await.unwrap();
    for layer_mode in [LayerMode::Overlay, LayerMode::Copy] {
        let rootfs =
            rootfs::create(&fixture.store, "x", &fixture.image(&manifest), fixture.puller.image_helper(), layer_mode)
                .unwrap();
        assert_eq!(rootfs.layer_mode, layer_mode);
        assert_eq!(
            (fs::read(rootfs.path.join("a")).unwrap(), rootfs.path.join("b").exists()),
            (b"first".to_vec(), true)
        );
        rootfs::release(&fixture.store, "x").unwrap();
    }
}

#[tokio::test]
async fn a_layer_from_a_failed_pull_is_synced_with_the_image_that_reuses_it() {
    let (fixture, fake_registry) = (TestStore::new(), FakeRegistry::new());
    let name = fake_registry.add_image("left", &single_layer_image(LayerBuilder::new().file("a", b"x")));
    for _ in 0..2 {
        let manifest = fixture.pull(&name).await.unwrap();
        let sync_marker = fixture.image(&manifest).layer_dirs[0].with_file_name("synced");
        // The marker file records that the layer is flushed to disk. The helper writes it after it has reported the
        // image as ready.
        let marker_written = async {
            while !sync_marker.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, marker_written).await.expect("the layer gets its sync marker");
        // Simulate a layer left by an interrupted pull.
        fs::remove_file(&sync_marker).unwrap();
    }
}

#[tokio::test]
async fn pulls_by_digest_and_reports_unknown_images() {
    let fixture = TestStore::new();
    let (layout, _) = build_umoci_layout(fixture.temp_dir.path());
    let registry = LocalRegistry::new(fixture.temp_dir.path(), None);
    let name = registry.push(&layout, "1", "some/image:1");
    let manifest = fixture.pull(&name).await.unwrap();
    let by_digest = format!("{}/some/image@{manifest}", registry.address);
    assert_eq!(fixture.pull(&by_digest).await.unwrap(), manifest);
    for (name, expected) in [
        ("some/image:2".to_owned(), "has no such image"),
        ("other/image:1".to_owned(), "has no such image"),
        (format!("some/image@{}", Digest::compute(b"x")), "has no such image"),
    ] {
        let reason = error_message(fixture.pull(&format!("{}/{name}", registry.address)).await);
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test]
async fn only_a_registry_with_a_trusted_certificate_is_accepted() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path_of = |name: &str| temp_dir.path().join(name).to_str().unwrap().to_owned();
    run(
        "openssl",
        &[
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=registry",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-addext",
            "basicConstraints=critical,CA:FALSE",
            "-keyout",
            &path_of("key"),
            "-out",
            &path_of("cert"),
        ],
    );
    let (layout, _) = build_umoci_layout(temp_dir.path());
    let registry = LocalRegistry::new(temp_dir.path(), Some((Path::new(&path_of("cert")), Path::new(&path_of("key")))));
    let name = registry.push(&layout, "1", "some/image:1");
    // The wrapper sets `SSL_CERT_FILE`, which selects the host's trusted certificates.
    let wrapper = temp_dir.path().join("helper");
    let helper = env!("CARGO_BIN_EXE_nomadd-image");
    write_script(&wrapper, &format!("SSL_CERT_FILE={} exec {helper} \"$@\"", path_of("cert")));
    let fixture = TestStore::new();
    let reason = error_message(fixture.pull(&name).await);
    assert!(reason.contains("the registry 127.0.0.1") && reason.contains("certificate"), "{reason}");
    let store = temp_dir.path().join("images");
    let trusting_store = TestStore::with_helper(temp_dir, &store, wrapper);
    trusting_store.pull(&name).await.unwrap();
}
