//! A client for one repository of a registry or mirror, following the OCI distribution specification.

mod errors;
mod login;

use std::cell::RefCell;
use std::net::IpAddr;
use std::pin::Pin;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use ipnet::IpNet;
use nomadd_oci::image::MAX_DOCUMENT_BYTES;
use nomadd_oci::wire::RegistryConnectionSettings;
use nomadd_oci::{Digest, Reference};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue, RANGE};
use reqwest::{Client, Method, Response, StatusCode};

use self::login::Challenge;
use crate::credentials::RegistryAuth;
use crate::process::Failure;
use crate::retry::RegistryFailure;
use crate::tls::{self, TlsSettings};

/// The timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The media types of manifests.
const MANIFEST_MEDIA_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json";

/// The byte stream of a blob.
pub type BlobStream = Pin<Box<dyn Stream<Item = Result<bytes::Bytes, std::io::Error>>>>;

/// The address of a registry or mirror.
#[derive(Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `HOST` or `HOST:PORT`, as credentials, `certs.d` and messages name it.
    pub name: String,
    /// The URL before the repository's name, which ends in `/v2/`.
    api_url: String,
    /// A mirror's prefix for repository names, such as a Harbor project.
    prefix: String,
    is_mirror: bool,
}

impl Endpoint {
    /// Returns the endpoint of a registry. Docker Hub uses the same host as Docker does, which firewalls allow.
    pub fn for_registry(name: &str) -> Self {
        let host = if name == "docker.io" { "registry-1.docker.io" } else { name };
        Self { name: name.to_owned(), api_url: format!("https://{host}/v2/"), prefix: String::new(), is_mirror: false }
    }

    /// Returns the endpoint of a mirror at `SCHEME://HOST[/PREFIX]`.
    pub fn for_mirror(url: &str) -> Self {
        let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
        let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
        let parts = path.split('/').filter(|part| !part.is_empty()).skip_while(|part| *part == "v2");
        let prefix = parts.map(|part| format!("{part}/")).collect();
        Self { name: name.to_owned(), api_url: format!("{scheme}://{name}/v2/"), prefix, is_mirror: true }
    }
}

/// A client for one repository of a registry.
pub struct Registry {
    client: Client,
    endpoint: Endpoint,
    reference: Reference,
    repository: String,
    auth: RegistryAuth,
    authorization: RefCell<Option<HeaderValue>>,
}

impl Registry {
    /// Detects whether the registry uses TLS, and authenticates.
    pub async fn connect(
        mut endpoint: Endpoint,
        reference: &Reference,
        auth: RegistryAuth,
        settings: &RegistryConnectionSettings,
        idle_timeout: Duration,
    ) -> Result<Self, Failure> {
        let name = endpoint.name.clone();
        let mut tls_settings = TlsSettings::new(is_insecure(&name, &settings.insecure));
        for directory in &settings.certs_dirs {
            tls_settings.add_directory(&directory.join(&name))?;
        }
        let client = tls_settings
            .client_builder()?
            .read_timeout(idle_timeout)
            .connect_timeout(CONNECT_TIMEOUT.min(idle_timeout));
        let client = client.build().map_err(Failure::from_local_error)?;
        let mut response = client.get(&endpoint.api_url).send().await;
        // A server that sent a certificate or an alert supports TLS, so there is no fallback to plain HTTP.
        let has_no_tls =
            |error| tls::tls_error(error).is_none_or(|error| matches!(error, rustls::Error::InvalidMessage(_)));
        if response.as_ref().is_err_and(has_no_tls)
            && endpoint.api_url.starts_with("https")
            && allows_http(&name, &settings.insecure)
        {
            endpoint.api_url = endpoint.api_url.replacen("https", "http", 1);
            response = client.get(&endpoint.api_url).send().await;
        }
        let response = response.map_err(|error| errors::from_request_error(&error, &name))?;
        let repository = format!("{}{}", endpoint.prefix, reference.repository());
        let registry = Self {
            client,
            endpoint,
            reference: reference.clone(),
            repository,
            auth,
            authorization: RefCell::default(),
        };
        registry.log_in(&response).await?;
        Ok(registry)
    }

    /// Returns the digest that the image's name currently resolves to, if the registry reports it.
    pub async fn resolve_digest(&self) -> Option<Digest> {
        let response = self.request(Method::HEAD, &self.manifest_path(None), 0).await.ok()?;
        Digest::parse(response.headers().get("docker-content-digest")?.to_str().ok()?).ok()
    }

    /// Fetches a manifest or index by `digest`, or else by the image's reference.
    pub async fn fetch_manifest(&self, digest: Option<&Digest>) -> Result<Vec<u8>, RegistryFailure> {
        let response = self.request(Method::GET, &self.manifest_path(digest), 0).await?;
        let body = tls::read_body(response, MAX_DOCUMENT_BYTES).await.map_err(|error| self.request_failure(&error))?;
        let bytes = body.ok_or_else(|| Failure::unrecoverable("its manifest is longer than the limit of 1 MB"))?;
        match digest {
            Some(digest) if Digest::compute(&bytes) != *digest => Err(Failure::unrecoverable(format!(
                "the manifest that the registry sent does not match the digest {digest}"
            ))
            .into()),
            _ => Ok(bytes),
        }
    }

    /// Fetches a blob from `offset`. The flag is false if the registry ignores the range and starts at zero. Foreign
    /// layer URLs in a manifest are never requested.
    pub async fn fetch_blob(&self, digest: &Digest, offset: u64) -> Result<(BlobStream, bool), RegistryFailure> {
        let response = self.request(Method::GET, &format!("blobs/{digest}"), offset).await?;
        let is_resumed = response.status() == StatusCode::PARTIAL_CONTENT;
        Ok((Box::pin(response.bytes_stream().map_err(|error| std::io::Error::other(error.without_url()))), is_resumed))
    }

    fn manifest_path(&self, digest: Option<&Digest>) -> String {
        match digest.or(self.reference.digest()) {
            Some(digest) => format!("manifests/{digest}"),
            None => format!("manifests/{}", self.reference.tag().unwrap_or(nomadd_oci::reference::LATEST)),
        }
    }

    /// Sends a request, and sends it once more after a new login if the token has expired.
    async fn request(&self, method: Method, path: &str, offset: u64) -> Result<Response, RegistryFailure> {
        let mut response = self.send(method.clone(), path, offset).await?;
        // A challenge from a redirect target must not receive the registry's credentials.
        let is_from_registry =
            reqwest::Url::parse(&self.endpoint.api_url).is_ok_and(|api| api.origin() == response.url().origin());
        if response.status() == StatusCode::UNAUTHORIZED && is_from_registry && self.log_in(&response).await? {
            response = self.send(method, path, offset).await?;
        }
        match response.status().is_success() {
            true => Ok(response),
            false => Err(errors::from_response(response, &self.endpoint.name).await),
        }
    }

    async fn send(&self, method: Method, path: &str, offset: u64) -> Result<Response, Failure> {
        let mut request = self.client.request(method, format!("{}{}/{path}", self.endpoint.api_url, self.repository));
        // containerd's `ns` parameter tells a mirror of several registries which one is meant.
        if self.endpoint.is_mirror {
            request = request.query(&[("ns", self.reference.registry())]);
        }
        if path.starts_with("manifests/") {
            request = request.header(ACCEPT, MANIFEST_MEDIA_TYPES);
        }
        if offset > 0 {
            request = request.header(RANGE, format!("bytes={offset}-"));
        }
        // reqwest removes this header when a redirect leads to another host.
        if let Some(authorization) = self.authorization.borrow().clone() {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.send().await.map_err(|error| self.request_failure(&error))
    }

    /// Authenticates against a response's challenge. Returns whether it obtained an authorization.
    async fn log_in(&self, response: &Response) -> Result<bool, Failure> {
        let Some(challenge) = Challenge::from_headers(response.headers()) else { return Ok(false) };
        let authorization =
            challenge.authorize(&self.client, &self.auth, &self.repository, &self.endpoint.name).await?;
        let has_authorization = authorization.is_some();
        self.authorization.replace(authorization);
        Ok(has_authorization)
    }

    fn request_failure(&self, error: &reqwest::Error) -> Failure {
        errors::from_request_error(error, &self.endpoint.name)
    }
}

fn host_of(registry: &str) -> &str {
    match registry.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, _)) => host,
        None => registry.split_once(':').map_or(registry, |(host, _)| host),
    }
}

/// Returns whether the operator lists a registry as insecure.
fn is_insecure(registry: &str, insecure: &[String]) -> bool {
    let host = host_of(registry);
    insecure.iter().any(|entry| match entry.parse::<IpNet>() {
        Ok(net) => host.parse::<IpAddr>().is_ok_and(|address| net.contains(&address)),
        Err(_) => entry == registry || entry == host,
    })
}

/// Returns whether plain HTTP is allowed: the registry is on loopback or listed as insecure.
fn allows_http(registry: &str, insecure: &[String]) -> bool {
    let host = host_of(registry);
    host == "localhost"
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        || is_insecure(registry, insecure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_insecure_registries_may_use_http() {
        let insecure = ["10.0.0.0/8".to_owned(), "r.example:5000".to_owned(), "bare.example".to_owned()];
        for (registry, expected) in [
            ("127.0.0.1:5000", true),
            ("127.9.9.9", true),
            ("localhost:5000", true),
            ("[::1]:5000", true),
            ("10.1.2.3:5000", true),
            ("r.example:5000", true),
            ("r.example", false),
            ("bare.example:81", true),
            ("11.1.2.3", false),
            ("docker.io", false),
            ("localhost.example", false),
        ] {
            assert_eq!(allows_http(registry, &insecure), expected, "{registry}");
        }
    }

    #[test]
    fn docker_hub_uses_dockers_endpoint_and_a_mirror_path_prefixes_the_repository() {
        assert_eq!(Endpoint::for_registry("docker.io").api_url, "https://registry-1.docker.io/v2/");
        let mirror = Endpoint::for_mirror("http://cache.example:81/v2/hub");
        assert_eq!(
            (&*mirror.name, &*mirror.api_url, &*mirror.prefix),
            ("cache.example:81", "http://cache.example:81/v2/", "hub/")
        );
    }
}
