//! Builds test images as OCI layouts from lists of tar entries, valid or malicious.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use nomadd_oci::Digest;
use serde_json::{Value, json};
use tar::{EntryType, Header};

/// A layer builder.
pub struct LayerBuilder(pub tar::Builder<Vec<u8>>);

impl LayerBuilder {
    pub fn new() -> Self {
        Self(tar::Builder::new(Vec::new()))
    }

    fn header(kind: EntryType, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_700_000_000);
        header.set_size(size);
        header
    }

    /// Writes an entry without validating its name, which may have up to 100 bytes.
    fn append_raw(mut self, mut header: Header, name: &str, link: &str, content: &[u8]) -> Self {
        let v7_header = header.as_old_mut();
        v7_header.name[..name.len()].copy_from_slice(name.as_bytes());
        v7_header.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    pub fn file(self, name: &str, content: &[u8]) -> Self {
        self.append_raw(Self::header(EntryType::Regular, content.len() as u64), name, "", content)
    }

    /// Adds a file that only `user` may write and `group` may read.
    pub fn file_with_owner(self, name: &str, (user, group): (u64, u64), content: &[u8]) -> Self {
        let mut header = Self::header(EntryType::Regular, content.len() as u64);
        header.set_mode(0o640);
        header.set_uid(user);
        header.set_gid(group);
        self.append_raw(header, name, "", content)
    }

    pub fn directory(self, name: &str) -> Self {
        self.append_raw(Self::header(EntryType::Directory, 0), name, "", &[])
    }

    pub fn symlink(self, name: &str, target: &str) -> Self {
        self.append_raw(Self::header(EntryType::Symlink, 0), name, target, &[])
    }

    pub fn hard_link(self, name: &str, target: &str) -> Self {
        self.append_raw(Self::header(EntryType::Link, 0), name, target, &[])
    }

    pub fn device(self, name: &str, major: u32, minor: u32) -> Self {
        let mut header = Self::header(EntryType::Char, 0);
        header.set_device_major(major).unwrap();
        header.set_device_minor(minor).unwrap();
        self.append_raw(header, name, "", &[])
    }

    pub fn fifo(self, name: &str) -> Self {
        self.append_raw(Self::header(EntryType::Fifo, 0), name, "", &[])
    }

    /// Sets an extended attribute on the next entry.
    pub fn xattr(mut self, name: &str, value: &[u8]) -> Self {
        let key = format!("SCHILY.xattr.{name}");
        self.0.append_pax_extensions([(key.as_str(), value)]).unwrap();
        self
    }

    pub fn tar(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }

    pub fn gzip(self) -> Vec<u8> {
        gzip(&self.tar())
    }
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// The manifest, config and layers of a built image.
pub struct BuiltImage {
    pub config: Vec<u8>,
    pub manifest: Vec<u8>,
    pub layers: Vec<Vec<u8>>,
}

/// The media type of gzipped layers.
pub const GZIP_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Builds an image whose layers have the given media type.
pub fn build_image(layers: Vec<Vec<u8>>, media_type: &str, config: Value) -> BuiltImage {
    let config = json!({"architecture": "amd64", "os": "linux", "config": config,
        "rootfs": {"type": "layers", "diff_ids": layers.iter().map(|layer| Digest::compute(layer)).collect::<Vec<_>>()}});
    let config = config.to_string().into_bytes();
    let descriptor = |media_type: &str, bytes: &[u8]| json!({"mediaType": media_type, "digest": Digest::compute(bytes), "size": bytes.len()});
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        "layers": layers.iter().map(|layer| descriptor(media_type, layer)).collect::<Vec<_>>()});
    BuiltImage { config, manifest: manifest.to_string().into_bytes(), layers }
}

/// An image of one gzipped layer.
pub fn single_layer_image(layer: LayerBuilder) -> BuiltImage {
    build_image(vec![layer.gzip()], GZIP_MEDIA_TYPE, json!({"Cmd": ["/bin/true"]}))
}

/// Writes an image as an OCI layout with a tag.
pub fn write_layout(directory: &Path, image: &BuiltImage, tag: &str) -> PathBuf {
    let blobs = directory.join("blobs/sha256");
    fs::create_dir_all(&blobs).unwrap();
    fs::write(directory.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    for bytes in image.layers.iter().chain([&image.config, &image.manifest]) {
        fs::write(blobs.join(Digest::compute(bytes).hex()), bytes).unwrap();
    }
    let index = json!({"schemaVersion": 2, "manifests": [{"mediaType": "application/vnd.oci.image.manifest.v1+json",
        "digest": Digest::compute(&image.manifest), "size": image.manifest.len(),
        "annotations": {"org.opencontainers.image.ref.name": tag}}]});
    fs::write(directory.join("index.json"), index.to_string()).unwrap();
    directory.to_owned()
}
