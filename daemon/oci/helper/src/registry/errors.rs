//! Converts registry errors into messages for the user. Only the specification's `message` field is quoted from a body,
//! because a redirect could have led to another server.

use std::time::Duration;

use reqwest::Response;
use reqwest::header::RETRY_AFTER;
use serde_json::Value;

use crate::process::{Failure, excerpt};
use crate::retry::RegistryFailure;
use crate::tls;

/// The size limit of an error body, in bytes.
const MAX_BODY_BYTES: u64 = 64 << 10;

/// Converts an unsuccessful response.
pub async fn from_response(response: Response, host: &str) -> RegistryFailure {
    let status = response.status().as_u16();
    let retry_after_secs =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse::<u32>().ok());
    let body = tls::read_body(response, MAX_BODY_BYTES).await.ok().flatten().unwrap_or_default();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let first_error = &body["errors"][0];
    let message = first_error["message"].as_str().map(|text| format!(" ({})", excerpt(text))).unwrap_or_default();
    let rejection = |failure| RegistryFailure { failure, is_rejection: true, retry_after: None };
    match (status, first_error["code"].as_str().unwrap_or_default()) {
        // A failing token service also results in a 401.
        (401, _) => rejection(Failure::recoverable(access_denied_message(host))),
        (429, _) | (_, "TOOMANYREQUESTS") => RegistryFailure {
            failure: Failure::recoverable(format!("the registry {host} is rate limiting: too many requests{message}")),
            is_rejection: false,
            retry_after: Some(Duration::from_secs(retry_after_secs.unwrap_or(0).into())),
        },
        (403, _) | (_, "UNAUTHORIZED" | "DENIED") => rejection(Failure::unrecoverable(access_denied_message(host))),
        (404, _) | (_, "MANIFEST_UNKNOWN" | "NAME_UNKNOWN" | "NOT_FOUND" | "BLOB_UNKNOWN") => rejection(
            Failure::unrecoverable(format!("the registry {host} has no such image{message}; check its name and tag")),
        ),
        _ => Failure::recoverable(format!("the registry {host} responded with status {status}{message}")).into(),
    }
}

/// Converts the error of a request that got no response.
pub fn from_request_error(error: &reqwest::Error, host: &str) -> Failure {
    let cause = tls::root_cause(error);
    let problem = match tls::tls_error(error) {
        Some(rustls::Error::InvalidMessage(_)) => {
            return Failure::unrecoverable(format!(
                "the registry {host} does not support TLS; to allow plain HTTP, add it to insecure_registries in \
                 the agent's plugin \"docker\" block"
            ));
        }
        Some(rustls::Error::InvalidCertificate(_)) => format!(
            "has a certificate that this host does not trust: {cause}; save it or its CA as /etc/docker/certs.d/{host}/ca.crt, or name the registry in insecure_registries"
        ),
        Some(rustls::Error::AlertReceived(_)) => format!(
            "aborted the TLS handshake: {cause}; if it requires a client certificate, save one as client.cert and \
             client.key in /etc/docker/certs.d/{host}"
        ),
        _ if error.is_timeout() => format!("does not respond: {cause}"),
        _ if error.is_redirect() => format!("redirects too often: {cause}"),
        _ => format!("cannot be reached: {cause}"),
    };
    Failure::recoverable(format!("the registry {host} {problem}"))
}

/// Returns the message for a failed login.
pub fn access_denied_message(host: &str) -> String {
    format!(
        "the registry {host} denied access: the image does not exist, user and password are missing or wrong, or \
         the registry's token service is down; check auth in the task's config and in the agent's plugin block"
    )
}
