//! The typed `acl`, `ui`, `vault`, `consul` and `client.artifact` blocks.

use std::collections::BTreeMap;
use std::path::PathBuf;

use nomadd_model::Duration;

use crate::agent::Secret;

/// Access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl {
    /// Whether requests need a token.
    pub enabled: bool,
    /// The management token with which this region replicates from the authoritative one.
    pub replication_token: Secret,
    /// The shortest lifetime of a token that expires.
    pub token_min_expiration_ttl: Duration,
    /// The longest lifetime of a token that expires.
    pub token_max_expiration_ttl: Duration,
}

/// The web UI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ui {
    /// Whether `/ui` is served.
    pub enabled: bool,
    /// Whether pages show the equivalent commands.
    pub show_cli_hints: bool,
    /// The text of the label in the navigation bar; empty shows none.
    pub label_text: String,
    /// The label's background, as a CSS colour.
    pub label_background_color: String,
    /// The label's text colour.
    pub label_text_color: String,
    /// The link to Consul's UI; empty shows none.
    pub consul_url: String,
    /// The link to Vault's UI; empty shows none.
    pub vault_url: String,
    /// The sources of each directive of the content security policy, by its name in the header (`connect-src`).
    pub content_security_policy: BTreeMap<&'static str, Vec<String>>,
}

impl Ui {
    /// The value of the `Content-Security-Policy` header.
    pub fn content_security_policy_header(&self) -> String {
        let directives = self.content_security_policy.iter();
        let directives: Vec<String> =
            directives.map(|(name, sources)| format!("{name} {}", sources.join(" "))).collect();
        format!("{}; base-uri 'none'", directives.join("; "))
    }
}

/// How the agent verifies another system's certificate, and which certificate it presents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpstreamTls {
    /// A file of CA certificates.
    pub ca_file: Option<PathBuf>,
    /// A directory of such files.
    pub ca_path: Option<PathBuf>,
    /// The client certificate.
    pub cert_file: Option<PathBuf>,
    /// Its key.
    pub key_file: Option<PathBuf>,
    /// The name that the certificate must have; empty is the host of the address.
    pub server_name: String,
    /// Whether any certificate is accepted.
    pub skip_verify: bool,
}

/// One Vault cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vault {
    /// Whether jobs may use it.
    pub enabled: bool,
    /// Its URL, without a trailing slash.
    pub address: String,
    /// The Vault namespace of jobs that name none.
    pub namespace: String,
    /// The mount path of the JWT auth method.
    pub jwt_auth_backend_path: String,
    /// The role of jobs that name none.
    pub create_from_role: String,
    /// Transport security.
    pub tls: UpstreamTls,
    /// The identity that servers add to tasks that have none for this cluster.
    pub default_identity: Option<DefaultIdentity>,
}

/// The workload identity that tasks get for Vault unless they declare their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DefaultIdentity {
    /// The `aud` claim.
    pub audience: Vec<String>,
    /// Its lifetime; with zero it never expires.
    pub ttl: Duration,
    /// Whether the task sees it in its environment.
    pub env: bool,
    /// Whether the task sees it as a file.
    pub file: bool,
    /// Further claims, whose values may be interpolated.
    pub extra_claims: BTreeMap<String, String>,
}

/// An external Consul agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consul {
    /// `http://HOST:PORT`, `https://HOST:PORT` or `unix:///PATH`, without a trailing slash.
    pub address: String,
    /// The ACL token; empty is none.
    pub token: Secret,
    /// `USER:PASSWORD` for HTTP basic authentication; empty is none.
    pub auth: Secret,
    /// The timeout of a non-blocking request.
    pub timeout: Duration,
    /// Transport security.
    pub tls: UpstreamTls,
}

/// The limits of artifact downloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    /// The timeout of an HTTP download; zero disables it.
    pub http_read_timeout: Duration,
    /// The size limit of an HTTP download in bytes; zero is none.
    pub http_max_size: u64,
    /// The timeout of a git clone; zero disables it.
    pub git_timeout: Duration,
    /// The timeout of a download from S3; zero disables it.
    pub s3_timeout: Duration,
    /// Whether the downloader may access the whole file system.
    pub disable_filesystem_isolation: bool,
    /// Whether a download may contain links that lead out of the allocation's directory.
    pub disable_artifact_inspection: bool,
    /// Further paths that the downloader may access, as `d:r:/PATH`.
    pub filesystem_isolation_extra_paths: Vec<String>,
    /// The maximum number of files in an archive; zero is no limit.
    pub decompression_file_count_limit: u64,
    /// The maximum unpacked size of an archive in bytes; zero is no limit.
    pub decompression_size_limit: u64,
    /// The agent's environment variables that the downloader inherits.
    pub set_environment_variables: Vec<String>,
}
