//! The client of a Vault cluster: login by workload identity, renewals, and the requests of templates and `secret`
//! blocks.

mod lease;

use std::time::Duration;

use nomadd_discovery::external_consul::{Endpoint, HttpClient, HttpError, Method, Request, SetupError};
use nomadd_model::Redacted;
use nomadd_template::{SecretOperation, SecretQuery};
use serde_json::{Value, json};

pub(crate) use self::lease::{Lease, LeaseAction, saturating_add_duration};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REASON_CHARS: usize = 300;

/// A `vault` block of the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VaultConfig {
    /// The name that jobs specify as `cluster`.
    pub name: String,
    /// Where Vault listens.
    pub endpoint: Endpoint,
    /// The namespace of jobs that name none, or "".
    pub namespace: String,
    /// Where the JWT auth method is mounted.
    pub auth_path: String,
    /// The role of jobs that name none; with "" the auth method's default role applies.
    pub default_role: String,
    /// How often a secret without a lease is read again.
    pub default_lease: Duration,
}

impl Default for VaultConfig {
    fn default() -> Self {
        Self {
            name: "default".to_owned(),
            endpoint: Endpoint::default(),
            namespace: String::new(),
            auth_path: "jwt-nomad".to_owned(),
            default_role: String::new(),
            default_lease: Duration::from_secs(300),
        }
    }
}

/// A Vault cluster, or one namespace of it. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Vault {
    pub(crate) config: VaultConfig,
    http: HttpClient,
}

/// Why a Vault request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VaultError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("Vault returned {0}: {1}")]
    Status(u16, String),
    #[error("no secret exists at {0}")]
    NoSecret(String),
    /// The parser's message is left out, because it may quote a secret.
    #[error("the response is not that of a Vault; check vault.address")]
    Malformed,
}

impl VaultError {
    /// Whether Vault is sealed, overloaded, slow or unreachable, and has not evaluated the request.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Http(error) => matches!(error, HttpError::Unreachable(..) | HttpError::Timeout(..)),
            Self::Status(status, _) => !matches!(status, 400..=405),
            Self::NoSecret(_) => false,
            Self::Malformed => true,
        }
    }
}

impl Vault {
    /// Reads the certificates. Nothing is sent yet.
    pub(crate) fn new(config: &VaultConfig) -> Result<Self, SetupError> {
        Ok(Self { config: config.clone(), http: HttpClient::new(&config.endpoint)? })
    }

    /// The same cluster in another namespace, if one is named.
    pub(crate) fn in_namespace(&self, namespace: &str) -> Self {
        let mut vault = self.clone();
        if !namespace.is_empty() {
            namespace.clone_into(&mut vault.config.namespace);
        }
        vault
    }

    /// The seal status, which has the version and needs no token.
    pub(crate) async fn seal_status(&self) -> Result<Value, VaultError> {
        let response = self.http.send(Request::new(Method::GET, "sys/seal-status", REQUEST_TIMEOUT)).await?;
        serde_json::from_slice(&response.body).map_err(|_| VaultError::Malformed)
    }

    /// Exchanges a workload identity for a token. Returns the `auth` part of the response.
    pub(crate) async fn login(&self, role: &str, jwt: &Redacted<String>) -> Result<Value, VaultError> {
        let role = if role.is_empty() { &self.config.default_role } else { role };
        let path = format!("auth/{}/login", self.config.auth_path.trim_matches('/'));
        let response = self.call(Method::PUT, &path, "", Some(json!({"role": role, "jwt": jwt}))).await?;
        Some(response["auth"].clone()).filter(|auth| auth["client_token"].is_string()).ok_or(VaultError::Malformed)
    }

    /// Renews a token, and returns its new time to live in seconds.
    pub(crate) async fn renew_token(&self, token: &str, increment: u64) -> Result<u64, VaultError> {
        let body = Some(json!({"increment": increment}));
        let response = self.call(Method::PUT, "auth/token/renew-self", token, body).await?;
        response["auth"]["lease_duration"].as_u64().ok_or(VaultError::Malformed)
    }

    /// Renews the lease of a secret, and returns its new time to live in seconds.
    pub(crate) async fn renew_lease(&self, token: &str, lease_id: &str, increment: u64) -> Result<u64, VaultError> {
        let body = Some(json!({"lease_id": lease_id, "increment": increment}));
        let response = self.call(Method::PUT, "sys/leases/renew", token, body).await?;
        response["lease_duration"].as_u64().ok_or(VaultError::Malformed)
    }

    /// Runs a request of a template. For a KV engine of version 2, `data/` or `metadata/` is inserted where it is
    /// missing.
    pub(crate) async fn query(&self, token: &str, query: &SecretQuery) -> Result<Value, VaultError> {
        let is_list = query.operation == SecretOperation::List;
        let bare_path = query.path.split('?').next().unwrap_or_default();
        let mount = self.kv2_mount(token, bare_path).await?;
        let segment = if is_list { "metadata" } else { "data" };
        let path = mount.as_ref().map_or_else(|| query.path.clone(), |mount| kv2_path(mount, segment, &query.path));
        let response = match query.operation {
            SecretOperation::Read => self.call(Method::GET, &path, token, None).await,
            SecretOperation::List => self.call(Method::GET, &format!("{path}?list=true"), token, None).await,
            SecretOperation::Write => {
                let body = if mount.is_some() { json!({"data": query.data}) } else { json!(query.data) };
                self.call(Method::PUT, &path, token, Some(body)).await
            }
        };
        match response {
            Err(VaultError::Status(404, _)) if is_list => Ok(json!({})),
            Err(VaultError::Status(404, _)) => Err(VaultError::NoSecret(bare_path.to_owned())),
            other => other,
        }
    }

    /// The mount of a path, if it is a KV engine of version 2. If the token may not query mounts, the path is used
    /// unchanged.
    async fn kv2_mount(&self, token: &str, path: &str) -> Result<Option<String>, VaultError> {
        match self.call(Method::GET, &format!("sys/internal/ui/mounts/{path}"), token, None).await {
            Ok(response) => {
                let mount = &response["data"];
                Ok(mount["path"].as_str().filter(|_| mount["options"]["version"] == "2").map(str::to_owned))
            }
            Err(error) if error.is_outage() => Err(error),
            Err(_) => Ok(None),
        }
    }

    async fn call(&self, method: Method, path: &str, token: &str, body: Option<Value>) -> Result<Value, VaultError> {
        let (path, parameters) = path.split_once('?').unwrap_or((path, ""));
        let mut request = Request::new(method, path, REQUEST_TIMEOUT);
        let parameters = parameters.split(['&', '?']).filter_map(|parameter| parameter.split_once('='));
        request.query = parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let headers =
            [("x-vault-token", token), ("x-vault-namespace", &self.config.namespace), ("x-vault-request", "true")];
        let headers = headers.into_iter().filter(|(_, value)| !value.is_empty());
        request.headers = headers.map(|(name, value)| (name, value.to_owned())).collect();
        request.body.clone_from(&body);
        let response = self.http.send(request).await?;
        let parsed = serde_json::from_slice::<Value>(&response.body).ok().filter(Value::is_object);
        match response.status {
            200 => parsed.ok_or(VaultError::Malformed),
            204 => Ok(json!({})),
            status => Err(VaultError::Status(
                status,
                redacted_errors(&parsed.unwrap_or_default(), token, &body.unwrap_or_default()),
            )),
        }
    }
}

fn kv2_path(mount: &str, segment: &str, path: &str) -> String {
    let mount = mount.trim_end_matches('/');
    let Some(rest) = path.strip_prefix(mount).map(|rest| rest.trim_start_matches('/')) else { return path.to_owned() };
    match rest.split(['/', '?']).next() {
        Some("data" | "metadata" | "subkeys") => path.to_owned(),
        _ => format!("{mount}/{segment}/{rest}"),
    }
}

/// Vault's errors in one line. They may quote the request, so its token and values are removed.
fn redacted_errors(response: &Value, token: &str, request: &Value) -> String {
    const MIN_SECRET_BYTES: usize = 4;
    let errors: Vec<&str> = response["errors"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let sent = request.get("data").unwrap_or(request).as_object().into_iter().flatten();
    let secrets = sent.filter(|(name, _)| *name != "role").filter_map(|(_, value)| value.as_str()).chain([token]);
    let secrets = secrets.filter(|secret| secret.len() >= MIN_SECRET_BYTES);
    let text = secrets.fold(errors.join("; "), |text, secret| text.replace(secret, "[redacted]"));
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = text.trim_start_matches("1 error occurred: * ");
    if text.is_empty() { "no reason given".to_owned() } else { text.chars().take(MAX_REASON_CHARS).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kv2_paths_get_their_data_or_metadata_segment_once() {
        for (infix, path, expected) in [
            ("data", "secret/app", "secret/data/app"),
            ("data", "secret/data/app?version=2", "secret/data/app?version=2"),
            ("data", "secret/database", "secret/data/database"),
            ("data", "secret/metadata/app", "secret/metadata/app"),
            ("metadata", "secret", "secret/metadata/"),
        ] {
            assert_eq!(kv2_path("secret/", infix, path), expected);
        }
    }

    #[test]
    fn errors_redact_request_secrets() {
        let response = json!({"errors": ["1 error occurred:\n\t* role web: bad hunter2 for hvs.abc\n\n"]});
        let text = redacted_errors(&response, "hvs.abc", &json!({"role": "web", "password": "hunter2"}));
        assert_eq!(text, "role web: bad [redacted] for [redacted]");
    }
}
