//! Handles a registry's `WWW-Authenticate` challenge: with a password, or with a token from its token service.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nomadd_oci::Secret;
use nomadd_taskconfig::artifact::percent_encode;
use reqwest::Client;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use serde_json::Value;

use super::errors;
use crate::credentials::RegistryAuth;
use crate::process::Failure;
use crate::tls;

/// The size limit of a token service's response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// The authentication scheme that a registry requests.
#[derive(Debug, PartialEq, Eq)]
pub enum Challenge {
    /// User name and password.
    Basic,
    /// A token from the service at `realm`.
    Bearer { realm: String, service: Option<String> },
}

impl Challenge {
    /// Parses a response's challenge. Prefers `Bearer` if both schemes are offered.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok()).peekable();
        values.peek()?;
        Some(values.find_map(Self::parse_bearer).unwrap_or(Self::Basic))
    }

    fn parse_bearer(text: &str) -> Option<Self> {
        let mut rest = &text[text.to_ascii_lowercase().find("bearer ")? + "bearer ".len()..];
        let mut parameters = BTreeMap::new();
        while let Some((name, after)) = rest.split_once('=') {
            let (value, after) = match after.trim_start().strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_once(',').unwrap_or((after, "")),
            };
            parameters
                .entry(name.trim_matches([' ', ',']).to_ascii_lowercase())
                .or_insert_with(|| value.trim().to_owned());
            rest = after;
        }
        Some(Self::Bearer { realm: parameters.remove("realm")?, service: parameters.remove("service") })
    }

    /// Returns the `Authorization` header for pulling from a repository, if one can be obtained.
    pub async fn authorize(
        &self,
        client: &Client,
        auth: &RegistryAuth,
        repository: &str,
        registry: &str,
    ) -> Result<Option<HeaderValue>, Failure> {
        let text = match (self, auth) {
            (_, RegistryAuth::Bearer(Secret(token))) => format!("Bearer {token}"),
            (Self::Basic, RegistryAuth::Basic(user, Secret(password))) => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            (Self::Basic, _) => return Ok(None),
            (Self::Bearer { realm, service }, _) => {
                let scope = format!("repository:{repository}:pull");
                let mut parameters = vec![("scope", scope.as_str())];
                parameters.extend(service.as_deref().map(|service| ("service", service)));
                format!("Bearer {}", fetch_token(client, realm, parameters, auth, registry).await?)
            }
        };
        let mut value = HeaderValue::try_from(text).map_err(|_| invalid_token(registry))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

async fn fetch_token<'a>(
    client: &Client,
    realm: &str,
    mut parameters: Vec<(&str, &'a str)>,
    auth: &'a RegistryAuth,
    registry: &str,
) -> Result<String, Failure> {
    let request = match auth {
        RegistryAuth::IdentityToken(Secret(token)) => {
            parameters.extend([("grant_type", "refresh_token"), ("client_id", "nomadd"), ("refresh_token", token)]);
            let form: Vec<_> =
                parameters.iter().map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
            client.post(realm).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.join("&"))
        }
        RegistryAuth::Basic(user, Secret(password)) => {
            client.get(realm).query(&parameters).basic_auth(user, Some(password))
        }
        _ => client.get(realm).query(&parameters),
    };
    let request_failure = |error| errors::from_request_error(&error, registry);
    let response = request.send().await.map_err(request_failure)?;
    if !response.status().is_success() {
        // Token services do not reliably distinguish a wrong password from their own failure.
        return Err(Failure::recoverable(errors::access_denied_message(registry)));
    }
    let body = tls::read_body(response, MAX_RESPONSE_BYTES).await.map_err(request_failure)?.unwrap_or_default();
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let token =
        ["token", "access_token"].into_iter().find_map(|key| json[key].as_str().filter(|token| !token.is_empty()));
    token.map(str::to_owned).ok_or_else(|| invalid_token(registry))
}

fn invalid_token(registry: &str) -> Failure {
    Failure::recoverable(format!("the registry {registry} sent an invalid token"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_challenges_with_and_without_quotes() {
        let bearer = |service: Option<&str>| Challenge::Bearer {
            realm: "https://a/t?x=1,2".into(),
            service: service.map(Into::into),
        };
        for (text, expected) in [
            (r#"Bearer realm="https://a/t?x=1,2",service="r",scope="repository:a:pull,push""#, bearer(Some("r"))),
            (r#"bearer Service=r, realm="https://a/t?x=1,2""#, bearer(Some("r"))),
            (r#"Basic realm="x", Bearer realm="https://a/t?x=1,2""#, bearer(None)),
            (r#"Basic realm="x""#, Challenge::Basic),
        ] {
            let headers = HeaderMap::from_iter([(WWW_AUTHENTICATE, HeaderValue::from_static(text))]);
            assert_eq!(Challenge::from_headers(&headers), Some(expected), "{text}");
        }
        assert_eq!(Challenge::from_headers(&HeaderMap::new()), None);
    }
}
