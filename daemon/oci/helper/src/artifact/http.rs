//! Downloads over HTTP and HTTPS. Headers and credentials go only to the origin that the source names.

use std::path::Path;
use std::time::Duration;

use nomadd_oci::artifact::ArtifactRequest;
use nomadd_taskconfig::artifact::{Source, SourceError, percent_decode};
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use reqwest::{Client, Response, Url};

use super::download::DOWNLOAD_FILE;
use super::transfer::Transfer;
use crate::process::Failure;
use crate::tls::{self, TlsSettings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a server may send nothing.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_REDIRECTS: usize = 10;
/// The size limit of a checksum file.
const MAX_CHECKSUM_FILE_BYTES: u64 = 4 << 20;

/// A client that follows no redirects by itself.
pub fn build_client(insecure: bool) -> Result<Client, Failure> {
    let builder =
        TlsSettings::new(insecure).client_builder()?.connect_timeout(CONNECT_TIMEOUT).read_timeout(IDLE_TIMEOUT);
    builder.redirect(reqwest::redirect::Policy::none()).build().map_err(|error| request_failure(&error))
}

/// Downloads the source to [`DOWNLOAD_FILE`].
pub async fn fetch(
    client: &Client,
    request: &ArtifactRequest,
    source: &Source,
    transfer: &mut Transfer,
) -> Result<(), Failure> {
    let url = parse_url(&source.url)?;
    let response = get(client, url.clone(), &url, &headers(request)?).await?;
    transfer.set_total_size(response.content_length())?;
    transfer.save(response, Path::new(DOWNLOAD_FILE)).await
}

/// Downloads the checksum file that the option `checksum` names.
pub async fn fetch_checksum_file(
    client: &Client,
    url: &str,
    request: &ArtifactRequest,
    source: &Source,
) -> Result<Vec<u8>, Failure> {
    let read = async {
        let response = get(client, parse_url(url)?, &parse_url(&source.url)?, &headers(request)?).await?;
        let body = tls::read_body(response, MAX_CHECKSUM_FILE_BYTES).await.map_err(|error| request_failure(&error))?;
        body.ok_or_else(|| Failure::recoverable("it is longer than 4 MiB"))
    };
    read.await.map_err(|Failure { reason, recoverability }| Failure {
        reason: format!("its checksum file: {reason}"),
        recoverability,
    })
}

/// Parses a URL. The error does not repeat it.
pub fn parse_url(url: &str) -> Result<Url, Failure> {
    Url::parse(url).map_err(|error| Failure::unrecoverable(format!("{}: {error}", SourceError::Malformed)))
}

/// The headers of the `artifact` block. Space around a value is dropped, such as the line end of a token from a file.
pub fn headers(request: &ArtifactRequest) -> Result<HeaderMap, Failure> {
    let header =
        |(name, value): (&String, &String)| match (HeaderName::try_from(name), HeaderValue::try_from(value.trim())) {
            (Ok(name), Ok(value)) => Ok((name, value)),
            _ => Err(Failure::unrecoverable(format!("its header {name:?} has characters that HTTP does not allow"))),
        };
    request.artifact.headers.iter().map(header).collect()
}

/// The user and password in a URL.
pub fn credentials(url: &Url) -> Option<(String, String)> {
    let (user, password) = (percent_decode(url.username()), percent_decode(url.password().unwrap_or_default()));
    (!user.is_empty() || !password.is_empty()).then_some((user, password))
}

/// Follows redirects to a successful response. `headers` and the credentials in `source_url` are sent only to that
/// URL's origin.
async fn get(client: &Client, mut url: Url, source_url: &Url, headers: &HeaderMap) -> Result<Response, Failure> {
    let read_netrc = |home| crate::credentials::read_optional(&Path::new(&home).join(".netrc"));
    let netrc = std::env::var_os("HOME").map(read_netrc).unwrap_or_default();
    for _ in 0..=MAX_REDIRECTS {
        let is_https_upgrade = url.scheme() == "https"
            && url.host() == source_url.host()
            && (url.port(), source_url.port()) == (None, None);
        let is_source_origin = url.origin() == source_url.origin() || is_https_upgrade;
        let allowed_headers =
            headers.iter().filter(|(name, _)| is_source_origin || [ACCEPT, USER_AGENT].contains(name));
        let allowed_headers: HeaderMap = allowed_headers.map(|(name, value)| (name.clone(), value.clone())).collect();
        let login = credentials(&url)
            .or_else(|| credentials(source_url).filter(|_| is_source_origin))
            .or_else(|| netrc_login(&netrc, url.host_str()?, url.port()))
            .filter(|_| !allowed_headers.contains_key(AUTHORIZATION));
        // This fails only for URLs without a host, and the request then fails anyway.
        url.set_username("").and(url.set_password(None)).unwrap_or_default();
        let mut request = client.get(url.clone()).headers(allowed_headers);
        if let Some((user, password)) = login {
            request = request.basic_auth(user, Some(password));
        }
        let response = request.send().await.map_err(|error| request_failure(&error))?;
        let status = response.status();
        let next = response
            .headers()
            .get(LOCATION)
            .and_then(|location| url.join(&String::from_utf8_lossy(location.as_bytes())).ok());
        match next.filter(|next| status.is_redirection() && matches!(next.scheme(), "http" | "https")) {
            Some(next) => url = next,
            None if status.is_success() => return Ok(response),
            None => return Err(Failure::recoverable(format!("bad response code: {}", status.as_u16()))),
        }
    }
    Err(Failure::recoverable(format!("stopped after {MAX_REDIRECTS} redirects")))
}

/// The login for a host in a `.netrc`. The `default` entry is not used, because jobs choose the host.
fn netrc_login(netrc: &str, host: &str, port: Option<u16>) -> Option<(String, String)> {
    let lines = netrc.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut tokens = lines.flat_map(str::split_whitespace);
    let (mut is_matching_host, mut user, mut password) = (false, "", "");
    while let Some(token) = tokens.next() {
        match token {
            "machine" | "default" if is_matching_host => break,
            "machine" => {
                is_matching_host = tokens
                    .next()
                    .is_some_and(|name| name == host || port.is_some_and(|port| name == format!("{host}:{port}")))
            }
            "login" => user = tokens.next().filter(|_| is_matching_host).unwrap_or(user),
            "password" => password = tokens.next().filter(|_| is_matching_host).unwrap_or(password),
            _ => {}
        }
    }
    is_matching_host.then(|| (user.to_owned(), password.to_owned()))
}

/// Describes a failed request for users, without its URL.
pub fn request_failure(error: &reqwest::Error) -> Failure {
    let cause = tls::root_cause(error);
    Failure::recoverable(match tls::tls_error(error) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            format!(
                "the server's certificate is not trusted: {cause}; add its CA to the host's, or set insecure = true"
            )
        }
        Some(rustls::Error::InvalidMessage(_)) => {
            "the server does not support TLS; write http:// in the source".to_owned()
        }
        _ if error.is_connect() => format!("the server cannot be reached: {cause}"),
        _ if error.is_timeout() => format!("the server has sent nothing for {} s", IDLE_TIMEOUT.as_secs()),
        _ => format!("the connection was lost: {cause}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn netrc_returns_only_the_named_hosts_login() {
        let netrc = "\u{feff}machine a login x password machine\r\n# machine c\r\nmachine b:81\r\n login y\r\n password z\r\ndefault login d password e";
        assert_eq!(netrc_login(netrc, "a", None), Some(("x".into(), "machine".into())));
        assert_eq!(netrc_login(netrc, "b", Some(81)), Some(("y".into(), "z".into())));
        assert_eq!(netrc_login(netrc, "c", None), None);
    }
}
