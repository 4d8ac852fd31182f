//! Downloads job files: `https://example.com/web.nomad.hcl`.
//!
//! The agent's token and client certificate are never sent. The URL may contain a user and password, which errors never
//! show.

use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use nomadd_api::{Address, Client, Request};
use nomadd_jobspec::MAX_FILE_BYTES;

use crate::failure::format_error_chain;

/// The timeout for the whole download, including redirects.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of redirects.
const MAX_REDIRECTS: usize = 5;

/// Whether a path is a URL, that is, starts with any scheme. A `://` later in the text does not count.
pub fn is_url(path: &str) -> bool {
    let is_scheme_char = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    path.split_once("://").is_some_and(|(scheme, _)| !scheme.is_empty() && scheme.bytes().all(is_scheme_char))
}

/// Removes the user and the query from a URL, because they may contain a password or token.
pub fn redact_url(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once("://") else { return address.to_owned() };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (authority, path) =
        (authority.rsplit('@').next().unwrap_or_default(), path.split('?').next().unwrap_or_default());
    format!("{scheme}://{authority}{path}")
}

/// Downloads and decodes the text at a URL.
pub async fn fetch(address: &str) -> Result<String, String> {
    let timed_out = |_| Err(format!("the download timed out after {} s", FETCH_TIMEOUT.as_secs()));
    tokio::time::timeout(FETCH_TIMEOUT, fetch_with_redirects(address.to_owned())).await.unwrap_or_else(timed_out)
}

async fn fetch_with_redirects(mut address: String) -> Result<String, String> {
    for _ in 0..=MAX_REDIRECTS {
        let (server, path) = split_url(&address)?;
        let (origin, url_credentials) = Address::with_user(server).map_err(|error| error.to_string())?;
        let mut client = Client::new(origin);
        client.basic = url_credentials;
        let request = Request::get(&path).header("User-Agent", concat!("nomadctl/", env!("CARGO_PKG_VERSION")));
        let response = client.send_any_status(request).await.map_err(|error| format_error_chain(&error))?;
        let status = response.status();
        let location = response.headers().get("Location").and_then(|value| value.to_str().ok());
        if let Some(location) = location.filter(|_| status.is_redirection()) {
            address = resolve_redirect(server, &path, location);
            continue;
        }
        if !status.is_success() {
            return Err(format!("the server responded with {status}"));
        }
        let body = Limited::new(response.into_body(), MAX_FILE_BYTES).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                format!("it is larger than the limit of {} MiB", MAX_FILE_BYTES >> 20)
            } else {
                format!("the connection was interrupted: {error}")
            }
        })?;
        return nomadd_text::decode(&body.to_bytes()).map_err(|error| error.to_string());
    }
    Err(format!("the server redirected more than {MAX_REDIRECTS} times"))
}

/// Splits a URL into its origin and its path.
fn split_url(address: &str) -> Result<(&str, String), String> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| address.starts_with(scheme));
    let Some(scheme) = scheme else {
        let scheme = address.split("://").next().unwrap_or_default();
        return Err(format!("{scheme}:// URLs are not supported: use http:// or https://, or download the file first"));
    };
    let end = address[scheme.len()..].find(['/', '?']).map_or(address.len(), |index| scheme.len() + index);
    let (server, path) = address.split_at(end);
    Ok((server, if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }))
}

/// Resolves a redirect target, which may be an absolute URL, an absolute path or a relative path.
fn resolve_redirect(server: &str, path: &str, location: &str) -> String {
    if is_url(location) {
        return location.to_owned();
    }
    let path = path.split('?').next().unwrap_or_default();
    let directory = path.rfind('/').map_or("/", |index| &path[..=index]);
    format!("{server}{}{location}", if location.starts_with('/') { "" } else { directory })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_and_redirects_resolved() {
        for (address, server, path) in [
            ("https://a:1/b/c?d=/e", "https://a:1", "/b/c?d=/e"),
            ("http://a", "http://a", "/"),
            ("http://a?d=/e", "http://a", "/?d=/e"),
        ] {
            assert_eq!(split_url(address), Ok((server, path.to_owned())), "{address}");
        }
        assert!(split_url("s3://a/b").unwrap_err().starts_with("s3:// URLs are not supported"));
        for (to, expected) in [
            ("https://b/x", "https://b/x"),
            ("/x", "https://a/x"),
            ("x", "https://a/b/x"),
            ("?y", "https://a/b/?y"),
            ("/get?src=https://b/x", "https://a/get?src=https://b/x"),
        ] {
            assert_eq!(resolve_redirect("https://a", "/b/c?d=/e", to), expected, "{to}");
        }
    }

    #[test]
    fn redact_url_removes_credentials_and_query() {
        assert_eq!(redact_url("https://ann:secret@a:1/b@c?token=secret"), "https://a:1/b@c");
        assert_eq!(redact_url("https://a?token=secret/secret"), "https://a");
        assert_eq!(redact_url("web.nomad.hcl"), "web.nomad.hcl");
    }
}
