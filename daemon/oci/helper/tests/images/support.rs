//! A temporary image store and puller for one test, and functions to compare images. The puller runs the image helper,
//! `nomadd-image`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use nomadd_oci::store::GcPolicy;
use nomadd_oci::wire::{RegistryConnectionSettings, Request};
use nomadd_oci::{Credentials, Digest, Image, ImageStore, Limits, Platform, Progress, PullError, Puller, Reference};

/// A timeout that no passing test reaches.
pub const TIMEOUT: Duration = Duration::from_secs(300);

/// A store in a temporary directory that is removed on drop.
pub struct TestStore {
    pub temp_dir: tempfile::TempDir,
    pub store: ImageStore,
    pub puller: Puller,
}

/// The parameters of a pull, which tests override as needed.
pub struct PullOptions {
    pub name: String,
    pub credentials: Credentials,
    pub registry_access: RegistryConnectionSettings,
    pub idle_timeout: Duration,
    pub limits: Limits,
    pub force_pull: bool,
}

impl PullOptions {
    pub fn new(name: impl Into<String>) -> Self {
        let limits = Limits { min_free_bytes: 0, ..Limits::default() };
        Self {
            name: name.into(),
            credentials: Credentials::default(),
            registry_access: RegistryConnectionSettings::default(),
            idle_timeout: Duration::from_secs(60),
            limits,
            force_pull: true,
        }
    }
}

impl TestStore {
    pub fn new() -> Self {
        let temp_dir = tempfile::tempdir().unwrap();
        let store = temp_dir.path().join("images");
        Self::with_store_path(temp_dir, &store)
    }

    /// Creates the store at a custom path.
    pub fn with_store_path(temp_dir: tempfile::TempDir, store: &Path) -> Self {
        Self::with_helper(temp_dir, store, env!("CARGO_BIN_EXE_nomadd-image").into())
    }

    pub fn with_helper(temp_dir: tempfile::TempDir, store: &Path, image_helper: PathBuf) -> Self {
        assert!(rustix::process::geteuid().is_root(), "these tests unpack images: run them as root");
        let store = ImageStore::open(store).unwrap();
        let puller = Puller::new(image_helper, store.clone());
        Self { temp_dir, store, puller }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.temp_dir.path().join(name)
    }

    pub async fn pull(&self, name: &str) -> Result<Digest, PullError> {
        self.pull_with(PullOptions::new(name), |_| ()).await
    }

    pub async fn pull_with(&self, options: PullOptions, progress: impl FnMut(Progress)) -> Result<Digest, PullError> {
        let PullOptions { name, credentials, registry_access, idle_timeout, limits, force_pull } = options;
        let request = Request::Pull {
            store: self.store.root().to_owned(),
            reference: Reference::parse(&name).unwrap().to_string(),
            platform: Platform::host(),
            credentials,
            access: registry_access,
            idle_timeout_ms: idle_timeout.as_millis() as u64,
            limits,
        };
        self.puller.pull(&request, None, force_pull, TIMEOUT, progress).await
    }

    pub async fn load(&self, archive: &Path, name: &str) -> Result<Digest, PullError> {
        self.load_with_limits(Limits { min_free_bytes: 0, ..Limits::default() }, archive, name).await
    }

    pub async fn load_with_limits(&self, limits: Limits, archive: &Path, name: &str) -> Result<Digest, PullError> {
        let request = Request::Load {
            store: self.store.root().to_owned(),
            reference: Reference::parse(name).unwrap().to_string(),
            platform: Platform::host(),
            limits,
        };
        self.puller.pull(&request, Some(fs::File::open(archive).unwrap()), true, TIMEOUT, |_| ()).await
    }

    pub fn image(&self, manifest: &Digest) -> Image {
        self.store.image(manifest, &Platform::host()).unwrap().expect("the image is in the store")
    }

    /// Removes all unused images and returns the number of removed image names, or `None` if the store is locked.
    pub fn run_gc(&self) -> Option<usize> {
        let policy = GcPolicy { delay: Some(Duration::ZERO), max_bytes: None };
        self.store.collect_garbage(&policy, SystemTime::now()).unwrap().map(|collected| collected.removed_images)
    }

    /// Asserts that a rejected image left only its manifest and config, and that garbage collection removes those.
    pub fn assert_no_leftovers(&self) {
        assert_eq!(self.entries_in(&["layers", "tmp"]), [] as [PathBuf; 0]);
        let started_at = Instant::now();
        // A process forked by another test briefly holds this test's locks.
        while self.run_gc().is_none() || !self.entries_in(&["names", "blobs"]).is_empty() {
            assert!(started_at.elapsed() < TIMEOUT, "{:?}", self.entries_in(&["names", "blobs"]));
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Lists the entries of these store directories.
    pub fn entries_in(&self, directories: &[&str]) -> Vec<PathBuf> {
        let entries = directories.iter().flat_map(|directory| fs::read_dir(self.store.root().join(directory)).unwrap());
        entries.map(|entry| entry.unwrap().path()).collect()
    }
}

/// Returns the message of a failed pull.
pub fn error_message(result: Result<Digest, PullError>) -> String {
    result.expect_err("the pull should fail").to_string()
}

/// Creates an executable shell script. A child process writes it, because a process forked by another test could
/// inherit the write descriptor and make execution fail with `ETXTBSY`.
pub fn write_script(path: &Path, text: &str) {
    let temp_path = path.with_extension("draft");
    fs::write(&temp_path, format!("#!/bin/sh\n{text}\n")).unwrap();
    run("install", &["-m", "755", temp_path.to_str().unwrap(), path.to_str().unwrap()]);
}

/// Runs a program and asserts that it succeeds.
pub fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("{program} (install the Debian package of that name): {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{program} {arguments:?}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Describes a tree: file types, modes, owners, links, devices, contents, attributes and file timestamps.
pub fn describe_tree(root: &Path) -> BTreeMap<String, String> {
    let mut descriptions = BTreeMap::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let path = entry.unwrap().path();
            let metadata = fs::symlink_metadata(&path).unwrap();
            let kind = metadata.file_type();
            let mut text = format!("{:o} {}:{}", metadata.mode(), metadata.uid(), metadata.gid());
            if kind.is_symlink() {
                text.push_str(&format!(" -> {}", fs::read_link(&path).unwrap().display()));
            } else if kind.is_file() {
                let content_digest = Digest::compute(&fs::read(&path).unwrap());
                text.push_str(&format!(" links {} time {} {content_digest}", metadata.nlink(), metadata.mtime()));
                let mut value = [0; 64];
                if let Ok(length) = rustix::fs::lgetxattr(&path, "security.capability", &mut value[..]) {
                    text.push_str(&format!(" capability {:?}", &value[..length]));
                }
            } else if kind.is_char_device() || kind.is_block_device() {
                text.push_str(&format!(" device {}", metadata.rdev()));
            } else if kind.is_dir() {
                directories.push(path.clone());
            }
            descriptions.insert(path.strip_prefix(root).unwrap().to_string_lossy().into_owned(), text);
        }
    }
    descriptions
}
