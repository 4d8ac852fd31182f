//! The DEBUG log line of each HTTP request, without secrets.

use std::fmt;
use std::time::Duration;

use axum::http::{Method, StatusCode, Uri};

/// Query parameters whose values are logged. Any other value may be a secret, such as a one-time token, an OIDC code,
/// a filter expression or the command of `alloc exec`.
const LOGGED_PARAMETERS: &[&str] = &[
    "all",
    "follow",
    "index",
    "limit",
    "log_level",
    "namespace",
    "node_id",
    "offset",
    "origin",
    "path",
    "per_page",
    "plugin_id",
    "prefix",
    "purge",
    "region",
    "reverse",
    "server_id",
    "stale",
    "task",
    "type",
    "version",
    "wait",
];

/// Logs a request whose response head is ready. The line has Nomad's module and text, which log tools match.
pub fn log(method: &Method, uri: &Uri, status: StatusCode, duration: Duration) {
    tracing::debug!(target: "nomadd_http", %method, path = %RedactedUri(uri), status = status.as_u16(), ?duration, "request complete");
}

/// Displays a path and query with unlisted parameter values redacted.
struct RedactedUri<'a>(&'a Uri);

impl fmt::Display for RedactedUri<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.path())?;
        for (position, pair) in self.0.query().into_iter().flat_map(|query| query.split('&')).enumerate() {
            f.write_str(if position == 0 { "?" } else { "&" })?;
            match pair.split_once('=') {
                Some((name, _)) if !LOGGED_PARAMETERS.contains(&name) => write!(f, "{name}=redacted")?,
                _ => f.write_str(pair)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_parameters_keep_their_values() {
        let logged = |uri: &'static str| RedactedUri(&Uri::from_static(uri)).to_string();
        assert_eq!(logged("/v1/jobs"), "/v1/jobs");
        assert_eq!(logged("/ui/?ott=secret"), "/ui/?ott=redacted");
        assert_eq!(
            logged("/v1/x?task=web&pretty&command=%5B%22secret%22%5D"),
            "/v1/x?task=web&pretty&command=redacted"
        );
    }
}
