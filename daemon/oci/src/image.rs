//! Stored images, and the parsing of manifests and image configs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::wire::Platform;

/// The size limit of a manifest or config, in bytes. Typical ones have tens of kilobytes. The agent parses them, which
/// multiplies their size in memory.
pub const MAX_DOCUMENT_BYTES: u64 = 1 << 20;

/// An image in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The digest of its manifest.
    pub manifest: Digest,
    /// Its layers, the lowest first.
    pub layers: Vec<Digest>,
    /// The directories of its layers, the lowest first.
    pub layer_dirs: Vec<PathBuf>,
    /// The defaults for its containers.
    pub config: ImageConfig,
}

/// An image's defaults for its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `USER` or `USER:GROUP`, as IDs or names. Empty means root.
    #[serde(deserialize_with = "or_default")]
    pub user: String,
    /// Environment variables as `NAME=VALUE`.
    #[serde(deserialize_with = "or_default")]
    pub env: Vec<String>,
    /// The program and its first arguments.
    #[serde(deserialize_with = "or_default")]
    pub entrypoint: Vec<String>,
    /// The default arguments, which the task can override.
    #[serde(deserialize_with = "or_default")]
    pub cmd: Vec<String>,
    /// The working directory. Empty means `/`.
    #[serde(deserialize_with = "or_default")]
    pub working_dir: String,
    /// The paths declared as volumes.
    #[serde(deserialize_with = "object_keys")]
    pub volumes: BTreeSet<String>,
    /// The image's labels.
    #[serde(deserialize_with = "or_default")]
    pub labels: BTreeMap<String, String>,
    /// The stop signal, by name or number.
    #[serde(deserialize_with = "or_default")]
    pub stop_signal: String,
    /// The image's health check.
    pub healthcheck: Option<Healthcheck>,
}

/// An image's `HEALTHCHECK`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Healthcheck {
    /// `NONE`, `CMD` with a command, or `CMD-SHELL` with a shell command line.
    #[serde(deserialize_with = "or_default")]
    pub test: Vec<String>,
    /// The interval between checks, in nanoseconds.
    pub interval: i64,
    /// The timeout of one check, in nanoseconds.
    pub timeout: i64,
    /// The time after the start in which failures do not count, in nanoseconds.
    pub start_period: i64,
    /// The interval during the start period, in nanoseconds.
    pub start_interval: i64,
    /// The number of consecutive failures that make the container unhealthy.
    pub retries: i64,
}

/// The image config blob.
#[derive(Debug, Deserialize)]
struct ConfigFile {
    #[serde(default, deserialize_with = "or_default")]
    architecture: String,
    #[serde(default, deserialize_with = "or_default")]
    os: String,
    #[serde(default)]
    config: Option<ImageConfig>,
    #[serde(default)]
    rootfs: Option<RootfsConfig>,
}

#[derive(Debug, Deserialize)]
struct RootfsConfig {
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

/// An OCI descriptor: a reference to a blob or manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// The media type.
    #[serde(default)]
    pub media_type: String,
    /// Its digest.
    pub digest: Digest,
    /// Its length in bytes.
    pub size: u64,
    /// The platform of an index entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    /// The annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<BTreeMap<String, String>>,
}

/// A manifest, or an index of manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The schema version, which must be 2.
    pub schema_version: u64,
    /// The media type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub media_type: Option<String>,
    /// The config of an image manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Descriptor>,
    /// The layers of an image manifest, the lowest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<Descriptor>,
    /// The entries of an index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manifests: Vec<Descriptor>,
}

/// An unusable manifest or config.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The document cannot be parsed.
    #[error("its {document} cannot be read: {reason}")]
    Malformed {
        /// The kind of document: manifest or configuration.
        document: &'static str,
        /// The parse error.
        reason: String,
    },
    /// The image is for another platform.
    #[error("it is built for {available}, but this host needs {required}; build or choose an image for {required}")]
    PlatformMismatch {
        /// The available platforms.
        available: String,
        /// The required platform.
        required: Platform,
    },
    /// It has too many layers.
    #[error("it has {count} layers; the limit is {max}")]
    TooManyLayers {
        /// The number of layers.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// A layer has an unsupported media type.
    #[error(
        "its layer {digest} has the unsupported media type {media_type:?}; tar, tar+gzip and tar+zstd are supported"
    )]
    UnsupportedMediaType {
        /// The layer's digest.
        digest: Digest,
        /// Its media type.
        media_type: String,
    },
}

impl Manifest {
    /// Parses a manifest or an index.
    pub fn parse(bytes: &[u8]) -> Result<Self, ImageError> {
        let malformed = |reason: String| ImageError::Malformed { document: "manifest", reason };
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| malformed(error.to_string()))?;
        if manifest.schema_version != 2 {
            let reason = format!("it has schema version {}, but only version 2 is supported", manifest.schema_version);
            return Err(malformed(reason));
        }
        if manifest.config.is_none() == manifest.manifests.is_empty() {
            return Err(malformed("it names neither a configuration nor other manifests".to_owned()));
        }
        Ok(manifest)
    }

    /// Selects the index entry for a platform.
    pub fn select_platform(&self, platform: &Platform) -> Result<&Descriptor, ImageError> {
        let matches_platform = |entry: &&Descriptor| {
            entry
                .platform
                .as_ref()
                .is_some_and(|offered| offered.os == platform.os && offered.architecture == platform.architecture)
        };
        if let Some(entry) = self
            .manifests
            .iter()
            .filter(matches_platform)
            .min_by_key(|entry| entry.platform.as_ref().map(Platform::variant_rank))
        {
            return Ok(entry);
        }
        // A single entry without a platform is accepted here; its config states the platform.
        if let [only] = &self.manifests[..]
            && only.platform.is_none()
        {
            return Ok(only);
        }
        let mut available: Vec<String> = self
            .manifests
            .iter()
            .take(20)
            .filter_map(|entry| entry.platform.as_ref())
            .map(Platform::to_string)
            .collect();
        available.dedup();
        let available = if available.is_empty() { "an unspecified platform".to_owned() } else { available.join(", ") };
        Err(ImageError::PlatformMismatch { available, required: platform.clone() })
    }

    /// Checks that the layers can be unpacked.
    pub fn check_layers(&self, max: usize) -> Result<(), ImageError> {
        if self.layers.len() > max {
            return Err(ImageError::TooManyLayers { count: self.layers.len(), max });
        }
        for Descriptor { media_type, digest, .. } in &self.layers {
            let is_supported = media_type.ends_with(".tar")
                || media_type.ends_with("tar+gzip")
                || media_type.ends_with("tar.gzip")
                || media_type.ends_with("tar+zstd");
            if !is_supported {
                let truncated_type = media_type.chars().take(100).collect();
                return Err(ImageError::UnsupportedMediaType { digest: *digest, media_type: truncated_type });
            }
        }
        Ok(())
    }
}

/// Parses an image config into the container defaults and the digests of the uncompressed layers.
pub fn parse_config(bytes: &[u8], platform: &Platform) -> Result<(ImageConfig, Vec<Digest>), ImageError> {
    let malformed =
        |error: serde_json::Error| ImageError::Malformed { document: "configuration", reason: error.to_string() };
    let ConfigFile { architecture, os, config, rootfs } = serde_json::from_slice(bytes).map_err(malformed)?;
    let is_compatible = |actual: &str, required: &str| actual.is_empty() || actual == required;
    if !is_compatible(&architecture, &platform.architecture) || !is_compatible(&os, &platform.os) {
        let available = format!("{os}/{architecture}").chars().take(60).collect();
        return Err(ImageError::PlatformMismatch { available, required: platform.clone() });
    }
    Ok((config.unwrap_or_default(), rootfs.map(|root| root.diff_ids).unwrap_or_default()))
}

/// Deserializes `null` as the default value, because Go encodes empty values that way.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Deserializes the keys of an object and ignores its values, which carry no meaning.
fn object_keys<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<String>, D::Error> {
    let object: BTreeMap<String, IgnoredAny> = or_default(deserializer)?;
    Ok(object.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amd64() -> Platform {
        Platform { os: "linux".into(), architecture: "amd64".into(), variant: String::new() }
    }

    fn index(platforms: &[&str]) -> Manifest {
        let entry = |platform: &&str| {
            let digest = Digest::compute(platform.as_bytes());
            let (os, architecture) = platform.split_once('/').unwrap();
            serde_json::json!({"mediaType": "m", "digest": digest, "size": 1,
                "platform": {"os": os, "architecture": architecture, "variant": "v8"}})
        };
        let entries: Vec<_> = platforms.iter().map(entry).collect();
        Manifest::parse(serde_json::json!({"schemaVersion": 2, "manifests": entries}).to_string().as_bytes()).unwrap()
    }

    #[test]
    fn selects_the_host_platform_or_lists_the_available_ones() {
        let two_platforms = index(&["linux/arm64", "linux/amd64"]);
        assert_eq!(two_platforms.select_platform(&amd64()).unwrap().digest, Digest::compute(b"linux/amd64"));
        let error = index(&["windows/amd64", "linux/arm64"]).select_platform(&amd64()).unwrap_err().to_string();
        let expected = "it is built for windows/amd64, linux/arm64, but this host needs linux/amd64; build or choose an image for linux/amd64";
        assert_eq!(error, expected);
    }

    #[test]
    fn config_accepts_nulls_and_rejects_other_platforms() {
        let text = r#"{"architecture":"amd64","os":"linux","config":{"Env":["A=b"],"Cmd":null,"Entrypoint":["/x"],
            "Labels":null,"Volumes":{"/data":{},"/odd":[{"":0}]},"ExposedPorts":7},
            "rootfs":{"type":"layers","diff_ids":[]}}"#;
        let (config, layers) = parse_config(text.as_bytes(), &amd64()).unwrap();
        assert_eq!((config.env.as_slice(), config.cmd.len(), layers.len()), (&["A=b".to_owned()][..], 0, 0));
        assert_eq!(config.volumes.iter().collect::<Vec<_>>(), ["/data", "/odd"]);
        let error = parse_config(br#"{"architecture":"arm64","os":"linux"}"#, &amd64()).unwrap_err();
        assert!(error.to_string().starts_with("it is built for linux/arm64"), "{error}");
    }

    #[test]
    fn rejects_unusable_manifests() {
        for (text, reason) in [
            ("{", "cannot be read"),
            (r#"{"schemaVersion":1}"#, "schema version 1"),
            (r#"{"schemaVersion":2}"#, "names neither"),
        ] {
            let error = Manifest::parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        let digest = Digest::compute(b"x");
        let with_layer_type = |kind: &str| Manifest {
            schema_version: 2,
            media_type: None,
            config: None,
            layers: vec![Descriptor { media_type: kind.into(), digest, size: 1, platform: None, annotations: None }],
            manifests: Vec::new(),
        };
        assert!(with_layer_type("application/vnd.oci.image.layer.v1.tar+zstd").check_layers(1).is_ok());
        assert!(with_layer_type("application/vnd.docker.image.rootfs.diff.tar.gzip").check_layers(1).is_ok());
        assert!(matches!(
            with_layer_type("application/wasm").check_layers(1),
            Err(ImageError::UnsupportedMediaType { .. })
        ));
        assert!(matches!(with_layer_type("x.tar").check_layers(0), Err(ImageError::TooManyLayers { .. })));
    }
}
