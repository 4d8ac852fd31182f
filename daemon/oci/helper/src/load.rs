//! Loads an image from a `docker save` archive (`manifest.json`) or an OCI layout archive (`index.json`), compressed or
//! not. The archive comes from a task, so its names and sizes are untrusted. Layers are unpacked like those from a
//! registry.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::process::ExitCode;

use nomadd_oci::image::{Descriptor, MAX_DOCUMENT_BYTES, Manifest, parse_config};
use nomadd_oci::wire::{HelperEvent, Limits, Platform, Request};
use nomadd_oci::{Digest, ImageStore, Reference};
use serde::Deserialize;

use crate::archive::{Archive, EntryKind};
use crate::layer::LayerWriter;
use crate::process::{self, Failure};
use crate::space::{self, SpaceMonitor};

/// The maximum number of files in an image archive.
const MAX_FILES: usize = 4096;
/// The maximum number of links followed to resolve one name.
const MAX_LINKS: usize = 8;

/// Runs the `load` subcommand, which reads the archive from standard input.
pub fn main(argument: &str) -> ExitCode {
    match run(argument) {
        Ok(manifest) => {
            process::print_json_line(&HelperEvent::Ready { manifest });
            ExitCode::SUCCESS
        }
        Err(failure) => {
            process::report_failure(failure);
            ExitCode::FAILURE
        }
    }
}

fn run(argument: &str) -> Result<Digest, Failure> {
    process::set_resource_limits().map_err(Failure::from_local_error)?;
    let Request::Load { store, reference, platform, limits } =
        serde_json::from_str(argument).map_err(Failure::from_local_error)?
    else {
        return Err(Failure::unrecoverable("expected a load request"));
    };
    let store = ImageStore::from_existing(store);
    let reference = Reference::parse(&reference).map_err(|error| Failure::unrecoverable(error.to_string()))?;
    let file = File::from(io::stdin().as_fd().try_clone_to_owned().map_err(Failure::from_local_error)?);
    let _store_lock = store.lock_shared().map_err(Failure::from_local_error)?;
    let file = decompress(file, &store, &limits)?;
    let files = index_archive(&file)?;
    let loader = Loader { store: &store, reference: &reference, platform: &platform, limits, file: &file, files };
    // Newer archives have both files. Prefer the OCI layout, which describes its layers.
    let (manifest, new_layers) =
        match (loader.files.contains_key("manifest.json"), loader.files.contains_key("index.json")) {
            (true, true) => loader.load_oci_layout().or_else(|_| loader.load_docker_archive())?,
            (true, false) => loader.load_docker_archive()?,
            (false, true) => loader.load_oci_layout()?,
            (false, false) => {
                return Err(Failure::unrecoverable(
                    "it has neither manifest.json (docker save) nor index.json (an OCI layout), so it is not an image \
                 archive",
                ));
            }
        };
    // Store the image under its digest: under its tag alone, it would replace the registry's image for every job on
    // this host.
    let stored_name = if reference.digest().is_some() { reference.clone() } else { reference.with_digest(manifest) };
    store.put_name_record(&stored_name, manifest, None).map_err(Failure::from_local_error)?;
    store.sync(&new_layers).map_err(Failure::from_local_error)?;
    Ok(manifest)
}

/// Returns the archive as a seekable file. A compressed archive is first decompressed into the store's temporary
/// directory.
fn decompress(mut file: File, store: &ImageStore, limits: &Limits) -> Result<File, Failure> {
    let mut magic = [0; 4];
    let read = file.read_at(&mut magic, 0).map_err(Failure::from_local_error)?;
    file.seek(SeekFrom::Start(0)).map_err(Failure::from_local_error)?;
    let decoder = match &magic[..read] {
        [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(file)) as Box<dyn Read>,
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(
            ruzstd::decoding::StreamingDecoder::new(io::BufReader::new(file)).map_err(Failure::from_local_error)?,
        ),
        _ => return Ok(file),
    };
    let path = store.root().join("tmp").join(format!("archive.{}", std::process::id()));
    let mut options = File::options();
    let mut decompressed =
        options.read(true).write(true).create_new(true).open(&path).map_err(Failure::from_local_error)?;
    let mut free_space_monitor =
        SpaceMonitor::new(decompressed.try_clone().map_err(Failure::from_local_error)?, limits.min_free_bytes);
    // Only the open descriptor is needed.
    std::fs::remove_file(&path).map_err(Failure::from_local_error)?;
    let max = limits.max_layer_bytes;
    let written = free_space_monitor
        .check()
        .and_then(|()| free_space_monitor.copy(&mut decoder.take(max + 1), &mut decompressed));
    let written = written.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => space::disk_full(),
        _ => Failure::unrecoverable(format!("it is damaged or truncated: {error}")),
    })?;
    if written > max {
        return Err(Failure::unrecoverable(format!("it is larger than {} MB unpacked", max >> 20)));
    }
    Ok(decompressed)
}

/// The location of a file in the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Location {
    Content { offset: u64, size: u64 },
    Link(String),
}

fn index_archive(file: &File) -> Result<BTreeMap<String, Location>, Failure> {
    let mut archive = Archive::new(io::BufReader::with_capacity(64 << 10, PositionedReader { file, position: 0 }));
    let mut files = BTreeMap::new();
    while let Some(entry) = archive.next_entry()? {
        let name = String::from_utf8(entry.path).ok().and_then(|name| join_within_archive("", &name));
        let Some(name) = name else { continue };
        let location = match entry.kind {
            EntryKind::File => Location::Content { offset: archive.position(), size: entry.size },
            EntryKind::Symlink | EntryKind::HardLink => {
                let directory = match entry.kind {
                    EntryKind::Symlink => name.rsplit_once('/').map_or("", |(directory, _)| directory),
                    _ => "",
                };
                let target =
                    String::from_utf8(entry.link_target).ok().and_then(|link| join_within_archive(directory, &link));
                match target {
                    Some(target) => Location::Link(target),
                    None => continue,
                }
            }
            _ => continue,
        };
        files.insert(name, location);
        if files.len() > MAX_FILES {
            return Err(Failure::unrecoverable(format!(
                "it has more than {MAX_FILES} files, so it is not an image archive"
            )));
        }
    }
    Ok(files)
}

/// A reader that uses positional reads, so that it can skip data without reading it.
struct PositionedReader<'a> {
    file: &'a File,
    position: u64,
}

impl Read for PositionedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}

/// Joins `name` to `directory` and resolves `.` and `..`. Returns `None` if the result escapes the archive.
fn join_within_archive(directory: &str, name: &str) -> Option<String> {
    let mut parts: Vec<&str> = directory.split('/').filter(|part| !part.is_empty()).collect();
    for part in name.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// An entry of docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerManifestEntry {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Vec<String>,
}

struct Loader<'a> {
    store: &'a ImageStore,
    reference: &'a Reference,
    platform: &'a Platform,
    limits: Limits,
    file: &'a File,
    files: BTreeMap<String, Location>,
}

impl Loader<'_> {
    fn load_docker_archive(&self) -> Result<(Digest, Vec<Digest>), Failure> {
        let text = self.read_document("manifest.json")?;
        let malformed =
            |error: serde_json::Error| Failure::unrecoverable(format!("its manifest.json cannot be read: {error}"));
        let images: Vec<DockerManifestEntry> = serde_json::from_slice(&text).map_err(malformed)?;
        let tags = |image: &DockerManifestEntry| image.repo_tags.clone().unwrap_or_default();
        let is_requested = |image: &&DockerManifestEntry| {
            tags(image).iter().any(|tag| Reference::parse(tag).is_ok_and(|tag| tag == *self.reference))
        };
        // `docker save` does not record the digests of images.
        let has_digest = self.reference.digest().is_some();
        let image = match (images.iter().find(is_requested), &images[..]) {
            (Some(image), _) if !has_digest => image,
            // A single untagged image gets the name that the job uses.
            (None, [only]) if !has_digest && tags(only).is_empty() => only,
            _ => return Err(self.not_found(images.iter().flat_map(tags))),
        };
        let config = self.read_document(&image.config)?;
        let reject = |error: nomadd_oci::image::ImageError| Failure::unrecoverable(error.to_string());
        let (_, digests) = parse_config(&config, self.platform).map_err(reject)?;
        if digests.len() != image.layers.len() {
            let (actual_count, listed_count) = (image.layers.len(), digests.len());
            return Err(Failure::unrecoverable(format!(
                "it has {actual_count} layers, but its configuration lists {listed_count}"
            )));
        }
        let mut layers = Vec::new();
        for (digest, path) in digests.iter().zip(&image.layers) {
            let (_, size) = self.locate(path)?;
            let media_type = "application/vnd.oci.image.layer.v1.tar".to_owned();
            layers.push((
                Descriptor { media_type, digest: *digest, size, platform: None, annotations: None },
                path.clone(),
            ));
        }
        let new_layers = self.unpack_layers(&layers)?;
        let size = config.len() as u64;
        let digest = self.store.put_blob(&config).map_err(Failure::from_local_error)?;
        let media_type = "application/vnd.oci.image.config.v1+json".to_owned();
        let manifest = Manifest {
            schema_version: 2,
            media_type: Some("application/vnd.oci.image.manifest.v1+json".to_owned()),
            config: Some(Descriptor { media_type, digest, size, platform: None, annotations: None }),
            layers: layers.into_iter().map(|(layer, _)| layer).collect(),
            manifests: Vec::new(),
        };
        manifest.check_layers(self.limits.max_layers).map_err(reject)?;
        let text = serde_json::to_vec(&manifest).map_err(Failure::from_local_error)?;
        Ok((self.store.put_blob(&text).map_err(Failure::from_local_error)?, new_layers))
    }

    fn load_oci_layout(&self) -> Result<(Digest, Vec<Digest>), Failure> {
        let reject = |error: nomadd_oci::image::ImageError| Failure::unrecoverable(error.to_string());
        let index = Manifest::parse(&self.read_document("index.json")?).map_err(reject)?;
        let entry_name = |entry: &Descriptor| {
            let name = |key: &str| entry.annotations.as_ref().and_then(|annotations| annotations.get(key)).cloned();
            name("io.containerd.image.name").or_else(|| name("org.opencontainers.image.ref.name"))
        };
        let requested_digest = self.reference.digest();
        // An OCI layout may name an image by its tag alone. A digest identifies it regardless of its name.
        let is_requested = |entry: &&Descriptor| {
            if let Some(digest) = requested_digest {
                return entry.digest == *digest;
            }
            let name = entry_name(entry);
            let parsed = name.as_deref().and_then(|name| Reference::parse(name).ok());
            parsed.as_ref() == Some(self.reference) || (name.is_some() && name.as_deref() == self.reference.tag())
        };
        let entry = match (index.manifests.iter().find(is_requested), &index.manifests[..]) {
            (Some(entry), _) => entry,
            (None, [only]) if requested_digest.is_none() && entry_name(only).is_none() => only,
            _ => return Err(self.not_found(index.manifests.iter().filter_map(entry_name))),
        };
        let mut digest = entry.digest;
        for _ in 0..3 {
            let bytes = self.read_blob(&digest)?;
            let manifest = Manifest::parse(&bytes).map_err(reject)?;
            if !manifest.manifests.is_empty() {
                digest = manifest.select_platform(self.platform).map_err(reject)?.digest;
                continue;
            }
            manifest.check_layers(self.limits.max_layers).map_err(reject)?;
            let Some(config) = &manifest.config else {
                return Err(Failure::unrecoverable("it names no configuration"));
            };
            let config = self.read_blob(&config.digest)?;
            parse_config(&config, self.platform).map_err(reject)?;
            let layers: Vec<_> = manifest
                .layers
                .iter()
                .map(|layer| (layer.clone(), format!("blobs/sha256/{}", layer.digest.hex())))
                .collect();
            let new_layers = self.unpack_layers(&layers)?;
            self.store.put_blob(&config).map_err(Failure::from_local_error)?;
            return Ok((self.store.put_blob(&bytes).map_err(Failure::from_local_error)?, new_layers));
        }
        Err(Failure::unrecoverable("its indexes are nested too deeply"))
    }

    fn not_found(&self, available: impl Iterator<Item = String>) -> Failure {
        let mut available: Vec<String> = available.take(20).collect();
        available.sort();
        let available = if available.is_empty() {
            "has no named images".to_owned()
        } else {
            format!("has {}", available.join(", "))
        };
        Failure::unrecoverable(format!("it has no image {}; it {available}", self.reference.familiar_name()))
    }

    /// Unpacks the layers that the store does not have.
    fn unpack_layers(&self, layers: &[(Descriptor, String)]) -> Result<Vec<Digest>, Failure> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(Failure::from_local_error)?;
        let mut new_layers = Vec::new();
        for (Descriptor { digest, .. }, path) in layers {
            let _lock = self.store.lock_layer(digest).map_err(Failure::from_local_error)?;
            if self.store.layer_metadata(digest).is_some() {
                continue;
            }
            let with_layer_path =
                |failure: Failure| Failure { reason: format!("its layer {path}: {}", failure.reason), ..failure };
            runtime.block_on(self.unpack_layer(digest, path)).map_err(with_layer_path)?;
            new_layers.push(*digest);
        }
        Ok(new_layers)
    }

    async fn unpack_layer(&self, digest: &Digest, path: &str) -> Result<(), Failure> {
        let (mut offset, size) = self.locate(path)?;
        let mut writer = LayerWriter::start(self.store, *digest, Some(size), self.limits)?;
        let mut buffer = vec![0; 256 << 10];
        let end = offset + size;
        while offset < end {
            let max = buffer.len().min(usize::try_from(end - offset).unwrap_or(usize::MAX));
            let read = self.file.read_at(&mut buffer[..max], offset).map_err(Failure::from_local_error)?;
            if read == 0 {
                break;
            }
            offset += read as u64;
            writer.write(&buffer[..read]).await?;
        }
        writer.finish().await
    }

    fn read_blob(&self, digest: &Digest) -> Result<Vec<u8>, Failure> {
        let bytes = self.read_document(&format!("blobs/sha256/{}", digest.hex()))?;
        match Digest::compute(&bytes) == *digest {
            true => Ok(bytes),
            false => Err(Failure::unrecoverable(format!("its blob {digest} does not match its digest"))),
        }
    }

    fn read_document(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let (offset, size) = self.locate(name)?;
        if size > MAX_DOCUMENT_BYTES {
            return Err(Failure::unrecoverable(format!("its file {name:?} of {size} bytes is longer than 1 MB")));
        }
        let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
        self.file.read_exact_at(&mut bytes, offset).map_err(Failure::from_local_error)?;
        Ok(bytes)
    }

    /// Returns the offset and length of a file's content, following links.
    fn locate(&self, name: &str) -> Result<(u64, u64), Failure> {
        let mut current_path = join_within_archive("", name);
        for _ in 0..MAX_LINKS {
            match current_path.as_ref().and_then(|current_path| self.files.get(current_path)) {
                Some(Location::Content { offset, size }) => return Ok((*offset, *size)),
                Some(Location::Link(target)) => current_path = Some(target.clone()),
                None => break,
            }
        }
        let name: String = name.chars().take(200).collect();
        Err(Failure::unrecoverable(format!("it lacks the file {name:?}, which its manifest refers to")))
    }
}
