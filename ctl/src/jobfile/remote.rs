//! Job files by address: `https://example.com/web.nomad.hcl`.
//!
//! Nothing of what agents are asked with goes there: no token, no certificate. A user and a password may stand in the address;
//! errors never show them.

use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use nomadd_api::{Address, Client, Request};
use nomadd_jobspec::SIZE_LIMIT;

use crate::failure::chain;

/// How long everything may take.
const TIME: Duration = Duration::from_secs(30);
/// How often a server may send on.
const MOST_STEPS: usize = 5;

/// Whether a path is an address: it begins with a scheme, whichever. One may also stand in the query of another.
pub fn is_address(path: &str) -> bool {
    let is_letter = |letter: u8| letter.is_ascii_alphanumeric() || b"+-.".contains(&letter);
    path.split_once("://").is_some_and(|(scheme, _)| !scheme.is_empty() && scheme.bytes().all(is_letter))
}

/// An address without the user and the query in it, which may hold a password or a token.
pub fn shown(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once("://") else { return address.to_owned() };
    let (place, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (place, path) = (place.rsplit('@').next().unwrap_or_default(), path.split('?').next().unwrap_or_default());
    format!("{scheme}://{place}{path}")
}

/// The text at an address.
pub async fn fetch(address: &str) -> Result<String, String> {
    let late = |_| Err(format!("it was not there within {} s", TIME.as_secs()));
    tokio::time::timeout(TIME, follow(address.to_owned())).await.unwrap_or_else(late)
}

async fn follow(mut address: String) -> Result<String, String> {
    for _ in 0..=MOST_STEPS {
        let (server, path) = cut(&address)?;
        let (place, user) = Address::with_user(server).map_err(|error| error.to_string())?;
        let mut client = Client::new(place);
        client.basic = user;
        let request = Request::get(&path).header("User-Agent", concat!("nomadctl/", env!("CARGO_PKG_VERSION")));
        let response = client.send_any(request).await.map_err(|error| chain(&error))?;
        let status = response.status();
        let to = response.headers().get("Location").and_then(|value| value.to_str().ok());
        if let Some(to) = to.filter(|_| status.is_redirection()) {
            address = next(server, &path, to);
            continue;
        }
        if !status.is_success() {
            return Err(format!("the server answers {status}"));
        }
        let body = Limited::new(response.into_body(), SIZE_LIMIT).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                format!("it has more than {} MiB, which no job file has", SIZE_LIMIT >> 20)
            } else {
                format!("the connection broke off: {error}")
            }
        })?;
        return nomadd_text::decode(&body.to_bytes()).map_err(|error| error.to_string());
    }
    Err(format!("the server sends on more than {MOST_STEPS} times"))
}

/// The server and the path of an address.
fn cut(address: &str) -> Result<(&str, String), String> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| address.starts_with(scheme));
    let Some(scheme) = scheme else {
        let scheme = address.split("://").next().unwrap_or_default();
        return Err(format!("{scheme}:// addresses are not read: http:// and https:// are; or fetch the file first"));
    };
    let end = address[scheme.len()..].find(['/', '?']).map_or(address.len(), |at| scheme.len() + at);
    let (server, path) = address.split_at(end);
    Ok((server, if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }))
}

/// Where a server sends on to: a whole address, a path, or a name beside the one that was asked for.
fn next(server: &str, path: &str, to: &str) -> String {
    if is_address(to) {
        return to.to_owned();
    }
    let path = path.split('?').next().unwrap_or_default();
    let beside = path.rfind('/').map_or("/", |at| &path[..=at]);
    format!("{server}{}{to}", if to.starts_with('/') { "" } else { beside })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_taken_apart_and_followed() {
        for (address, server, path) in [
            ("https://a:1/b/c?d=/e", "https://a:1", "/b/c?d=/e"),
            ("http://a", "http://a", "/"),
            ("http://a?d=/e", "http://a", "/?d=/e"),
        ] {
            assert_eq!(cut(address), Ok((server, path.to_owned())), "{address}");
        }
        assert!(cut("s3://a/b").unwrap_err().starts_with("s3:// addresses are not read"));
        for (to, expected) in [
            ("https://b/x", "https://b/x"),
            ("/x", "https://a/x"),
            ("x", "https://a/b/x"),
            ("?y", "https://a/b/?y"),
            ("/get?src=https://b/x", "https://a/get?src=https://b/x"),
        ] {
            assert_eq!(next("https://a", "/b/c?d=/e", to), expected, "{to}");
        }
    }

    #[test]
    fn a_password_and_a_token_are_not_shown() {
        assert_eq!(shown("https://ann:secret@a:1/b@c?token=secret"), "https://a:1/b@c");
        assert_eq!(shown("https://a?token=secret/secret"), "https://a");
        assert_eq!(shown("web.nomad.hcl"), "web.nomad.hcl");
    }
}
