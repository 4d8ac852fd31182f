//! The inputs and outputs of a render pass: one attempt to render a template with the data fetched so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Bytes, Redacted, SubscriptionKey, SubscriptionValue};
use serde::{Deserialize, Serialize};

use crate::error::TemplateError;

/// Expands a go-sockaddr template, such as `{{ GetPrivateIP }}`, against the interfaces of the host.
pub type SockaddrFn = fn(&str) -> Result<String, String>;

/// The syntax of a template.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Engine {
    /// Go's `text/template` with the functions of consul-template.
    #[default]
    Go,
    /// The syntax of the `tera` crate.
    Tera,
}

/// The name of an engine that does not exist.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown template engine {0:?}: use \"go\" or \"tera\"")]
pub struct UnknownEngine(pub String);

impl Engine {
    /// The engine of a `template` block: the one that it names, or else tera for a source that ends in `.tera`.
    pub fn select(engine: &str, source_path: &str) -> Result<Self, UnknownEngine> {
        match engine {
            "tera" => Ok(Self::Tera),
            "" if source_path.ends_with(".tera") => Ok(Self::Tera),
            "" | "go" => Ok(Self::Go),
            other => Err(UnknownEngine(other.to_owned())),
        }
    }

    /// Whether a template has no actions (`{{ … }}`) or tags, so that it is its own output.
    pub fn is_plain_text(self, text: &str, left_delim: &str) -> bool {
        let has_tags = self == Self::Tera && (text.contains("{%") || text.contains("{#"));
        !has_tags && !text.contains(if left_delim.is_empty() { "{{" } else { left_delim })
    }
}

/// A template and the task that it is rendered for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Request {
    /// The template.
    pub text: String,
    /// Its syntax.
    pub engine: Engine,
    /// The left delimiter; empty for `{{`.
    pub left_delim: String,
    /// The right delimiter; empty for `}}`.
    pub right_delim: String,
    /// Whether a key that a map lacks is an error.
    pub error_on_missing_key: bool,
    /// Globs of the functions that fail when they are called.
    pub function_denylist: Vec<String>,
    /// The environment for `env`.
    pub env: Redacted<BTreeMap<String, String>>,
    /// The namespace of Nomad services, and the default one of variables.
    pub namespace: String,
    /// The region of the cluster.
    pub region: String,
    /// The ID of the local node, which `{{ node }}` describes by default.
    #[serde(rename = "node")]
    pub node_id: String,
    /// Whether the task has a Vault token.
    pub has_vault: bool,
    /// Whether a real Consul serves the catalog and the key-value store.
    pub has_consul: bool,
}

/// The kind of a request to Vault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SecretOperation {
    /// Read the path.
    Read,
    /// Write to the path, and read the response.
    Write,
    /// List the names below the path.
    List,
}

/// One request to Vault. Equal requests of a task share a response, so that a certificate and its key match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretQuery {
    /// The kind of request.
    pub operation: SecretOperation,
    /// The path below `/v1/`, which may end in a query string.
    pub path: String,
    /// The parameters of a write.
    pub data: Redacted<BTreeMap<String, String>>,
}

/// Names the request as Nomad does, without its parameters.
impl std::fmt::Display for SecretQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let operation = match self.operation {
            SecretOperation::Read => "read",
            SecretOperation::Write => "write",
            SecretOperation::List => "list",
        };
        write!(f, "vault.{operation}({})", self.path)
    }
}

/// The data that has been fetched so far.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inputs {
    /// Services, nodes and variables.
    pub data: BTreeMap<SubscriptionKey, Arc<SubscriptionValue>>,
    /// The files for `file`, by its argument: the content or the read error.
    pub files: Redacted<BTreeMap<String, Result<Bytes, String>>>,
    /// Vault's responses, in JSON.
    pub secrets: Redacted<BTreeMap<SecretQuery, Arc<str>>>,
}

/// The result of one pass.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RenderResult {
    /// The output, or `None` while something is missing.
    pub output: Result<Option<Redacted<Bytes>>, TemplateError>,
    /// The data that the pass read or tried to read.
    #[serde(rename = "used")]
    pub subscription_keys: BTreeSet<SubscriptionKey>,
    /// The files that the pass read or tried to read.
    pub files: BTreeSet<String>,
    /// The Vault requests of the pass.
    pub secrets: BTreeSet<SecretQuery>,
    /// The missing dependencies, in Nomad's notation: `nomad.var.block(PATH@NS.REGION)`.
    pub missing: BTreeSet<String>,
}

impl RenderResult {
    /// A pass that failed before it read anything.
    pub fn failed(error: TemplateError) -> Self {
        Self::without_dependencies(Err(error))
    }

    /// The result of a template that has no actions.
    pub fn from_plain_text(text: &str) -> Self {
        Self::without_dependencies(Ok(Some(Redacted(Bytes(text.into())))))
    }

    fn without_dependencies(output: Result<Option<Redacted<Bytes>>, TemplateError>) -> Self {
        Self {
            output,
            subscription_keys: BTreeSet::new(),
            files: BTreeSet::new(),
            secrets: BTreeSet::new(),
            missing: BTreeSet::new(),
        }
    }
}
