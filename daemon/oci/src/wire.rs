//! The protocol between the agent and `nomadd-image`: one request on standard input, and one JSON line per event on
//! standard output. Both sides come from the same build, so the format is not versioned. The serde
//! attributes keep the field names that release 0.1 uses.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// The size limit of a request or event, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// The platform of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// `linux`.
    pub os: String,
    /// `amd64`, `arm64`, ….
    pub architecture: String,
    /// The level of the architecture, such as `v3`; empty for its baseline.
    #[serde(default, deserialize_with = "crate::image::or_default", skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// Returns this host's platform.
    pub fn host() -> Self {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            "x86" => "386",
            "powerpc64" => "ppc64le",
            other => other,
        };
        Self { os: "linux".to_owned(), architecture: architecture.to_owned(), variant: String::new() }
    }

    /// Returns a sort key that orders an architecture's variants by their CPU requirements, with the baseline lowest.
    pub fn variant_rank(&self) -> Vec<u32> {
        let numbers = self.variant.trim_start_matches('v').split('.').filter(|number| !number.is_empty());
        numbers.map(|number| number.parse().unwrap_or(u32::MAX)).collect()
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)
    }
}

/// A string that is redacted in debug output.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// The sources of registry credentials, in order of precedence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The user name and password from the task's `auth` block.
    #[serde(rename = "own")]
    pub task_auth: Option<(String, Secret)>,
    /// A file in the format of Docker's `config.json`.
    pub file: Option<PathBuf>,
    /// The `NAME` of a credential helper `docker-credential-NAME`.
    pub helper: Option<String>,
    /// Whether to continue anonymously if the file or the helper fails.
    pub soft_fail: bool,
}

/// The connection settings for a registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryConnectionSettings {
    /// Registries for which plain HTTP and unverified certificates are allowed: `HOST`, `HOST:PORT` or `ADDRESS/BITS`.
    pub insecure: Vec<String>,
    /// Directories with a subdirectory `HOST[:PORT]` of certificates for each registry.
    pub certs_dirs: Vec<PathBuf>,
    /// The URLs of mirrors, which are tried in order before the registry.
    pub mirrors: Vec<String>,
}

/// The size limits of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum unpacked size of a layer, in bytes.
    #[serde(rename = "layer_bytes")]
    pub max_layer_bytes: u64,
    /// The maximum number of files, directories and links in a layer.
    #[serde(rename = "layer_entries")]
    pub max_layer_entries: u64,
    /// The maximum number of layers.
    #[serde(rename = "layers")]
    pub max_layers: usize,
    /// The space that must stay free on the store's disk, in bytes.
    #[serde(rename = "keep_free")]
    pub min_free_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { max_layer_bytes: 32 << 30, max_layer_entries: 500_000, max_layers: 128, min_free_bytes: 256 << 20 }
    }
}

/// A request to the helper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Pull an image from its registry.
    Pull {
        /// The store's directory.
        store: PathBuf,
        /// The full image reference.
        reference: String,
        /// The platform to pull.
        platform: Platform,
        /// The sources of credentials.
        credentials: Credentials,
        /// The connection settings.
        access: RegistryConnectionSettings,
        /// The time without data after which the pull fails, in milliseconds.
        #[serde(rename = "patience_ms")]
        idle_timeout_ms: u64,
        /// The size limits.
        limits: Limits,
    },
    /// Load an image from a `docker save` or OCI layout archive. The archive is the helper's standard input, and the
    /// request is its argument.
    Load {
        /// The store's directory.
        store: PathBuf,
        /// The full reference to store the image under.
        reference: String,
        /// The platform to load.
        platform: Platform,
        /// The size limits.
        limits: Limits,
    },
}

/// The progress of a pull.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The total number of layers.
    pub layers: usize,
    /// The number of finished layers.
    pub layers_done: usize,
    /// The total download size according to the manifest.
    pub bytes: u64,
    /// The number of bytes received.
    pub bytes_done: u64,
}

/// Whether a retry can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recoverability {
    /// A retry may succeed.
    #[serde(rename = "Worthwhile")]
    Recoverable,
    /// A retry cannot succeed.
    #[serde(rename = "Pointless")]
    Unrecoverable,
}

/// An event from the helper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelperEvent {
    /// The pull's progress.
    Progress(Progress),
    /// The image is in the store.
    Ready {
        /// The digest of its manifest.
        manifest: Digest,
    },
    /// The request failed.
    Failed {
        /// The message for the user, with the cause and the remedy.
        reason: String,
        /// Whether a retry can succeed.
        #[serde(rename = "again")]
        recoverability: Recoverability,
    },
}

/// The argument of `nomadd-image unpack`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnpackRequest {
    /// The destination directory, into which the process chroots.
    pub directory: PathBuf,
    /// The size limits.
    pub limits: Limits,
}

/// The response line of `nomadd-image unpack`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnpackResponse {
    /// The layer was unpacked.
    Done {
        /// The total size of its files.
        bytes: u64,
        /// The number of files, directories and links.
        entries: u64,
    },
    /// The layer is invalid or does not fit on the disk.
    Failed {
        /// The message for the user.
        reason: String,
        /// Whether a retry can succeed.
        #[serde(rename = "again")]
        recoverability: Recoverability,
    },
}

/// The argument of `nomadd-image copy`, which merges layers without overlayfs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    /// The layer directories, the lowest first.
    pub layers: Vec<PathBuf>,
    /// The destination directory, which must exist.
    pub to: PathBuf,
}
