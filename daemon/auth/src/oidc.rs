//! The authorization code flow of an auth method of type OIDC.

mod session;

use nomadd_model::AclAuthMethodConfig;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim, CoreJwsSigningAlgorithm,
    CoreProviderMetadata,
};
use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, IssuerUrl, Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, TokenResponse as _, UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use session::{Session, SessionBinding};

use crate::{Claims, Error, http, jwt};

/// A client with the endpoints from discovery: authorization, and optionally token and user info.
type Client =
    CoreClient<EndpointSet, EndpointNotSet, EndpointNotSet, EndpointNotSet, EndpointMaybeSet, EndpointMaybeSet>;

/// The claims of the user info that the standard does not name, such as groups.
#[derive(Debug, Serialize, Deserialize)]
struct ExtraClaims {
    #[serde(flatten)]
    claims: Claims,
}

impl AdditionalClaims for ExtraClaims {}

/// Returns the URL of the provider's sign-in page.
pub async fn auth_url(config: &AclAuthMethodConfig, session: Session) -> Result<String, Error> {
    let (_, client) = discover(config, &session).await?;
    let Session { state, nonce, pkce_verifier, .. } = session;
    let scopes = config.oidc_scopes.iter().filter(|scope| *scope != "openid").cloned().map(Scope::new);
    let mut request = client
        .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || CsrfToken::new(state), || Nonce::new(nonce))
        .add_scopes(scopes);
    if config.oidc_enable_pkce {
        let verifier = PkceCodeVerifier::new(pkce_verifier);
        request = request.set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier));
    }
    Ok(request.url().0.into())
}

/// Exchanges the code for the user's claims: those of the verified ID token, and those that only the user info has.
/// `issuer` is the `iss` parameter of the redirect (RFC 9207), or empty.
pub async fn complete_sign_in(
    config: &AclAuthMethodConfig,
    session: Session,
    code: &str,
    issuer: &str,
) -> Result<Claims, Error> {
    if !issuer.is_empty() && issuer != config.oidc_discovery_url {
        return Err(Error::Rejected("the redirect came from an issuer other than OIDCDiscoveryURL".to_owned()));
    }
    let (http, client) = discover(config, &session).await?;
    let mut request =
        client.exchange_code(AuthorizationCode::new(code.to_owned())).map_err(|error| provider_error(&error))?;
    if config.oidc_enable_pkce {
        request = request.set_pkce_verifier(PkceCodeVerifier::new(session.pkce_verifier));
    }
    let tokens = request.request_async(&http).await.map_err(|error| match error {
        RequestTokenError::ServerResponse(refusal) => {
            Error::Rejected(format!("the provider refused the code: {refusal}"))
        }
        RequestTokenError::Request(error) => error,
        // The parser's message may quote the tokens.
        _ => Error::Provider("the provider's token response cannot be parsed".to_owned()),
    })?;
    let id_token = tokens.id_token().ok_or_else(|| Error::Provider("the provider sent no ID token".to_owned()))?;
    let (subject, mut claims) = {
        // The client ID must be among the audiences; what else may be there is decided by `check_bound_claims`.
        let verifier = client
            .id_token_verifier()
            .set_allowed_algs(allowed_algorithms(config)?)
            .set_other_audience_verifier_fn(|_| true);
        let invalid = |reason: String| Error::Rejected(format!("the ID token is invalid: {reason}"));
        let verified = id_token
            .claims(&verifier, &Nonce::new(session.nonce))
            .map_err(|error| invalid(nomadd_text::error_chain(&error)))?;
        let claims: Claims = jsonwebtoken::dangerous::insecure_decode_claims(id_token.to_string())
            .map_err(|_| invalid("its claims cannot be read".to_owned()))?;
        (verified.subject().clone(), claims)
    };
    check_bound_claims(config, &claims)?;
    if !config.oidc_disable_user_info && client.user_info_url().is_some() {
        let request =
            client.user_info(tokens.access_token().clone(), Some(subject)).map_err(|error| provider_error(&error))?;
        let info: UserInfoClaims<ExtraClaims, CoreGenderClaim> =
            request.request_async(&http).await.map_err(|error| provider_error(&error))?;
        if let Ok(Value::Object(info)) = serde_json::to_value(info) {
            for (name, value) in info {
                claims.entry(name).or_insert(value);
            }
        }
    }
    Ok(claims)
}

async fn discover(config: &AclAuthMethodConfig, session: &Session) -> Result<(http::Client, Client), Error> {
    if !config.allowed_redirect_uris.iter().any(|allowed| is_same_redirect(allowed, &session.redirect_uri)) {
        return Err(Error::Rejected("the redirect URI is not in AllowedRedirectURIs of the auth method".to_owned()));
    }
    let invalid = |name: &str| Error::Config(format!("{name} is not a URL"));
    let redirect = RedirectUrl::new(session.redirect_uri.clone()).map_err(|_| invalid("the redirect URI"))?;
    let issuer = IssuerUrl::new(config.oidc_discovery_url.clone()).map_err(|_| invalid("OIDCDiscoveryURL"))?;
    let http = http::Client::new(&config.discovery_ca_pem)?;
    let metadata = CoreProviderMetadata::discover_async(issuer, &http).await.map_err(|error| provider_error(&error))?;
    let supports_basic_auth = metadata
        .token_endpoint_auth_methods_supported()
        .is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic));
    let secret = Some(config.oidc_client_secret.0.clone()).filter(|secret| !secret.is_empty()).map(ClientSecret::new);
    let client = CoreClient::from_provider_metadata(metadata, ClientId::new(config.oidc_client_id.clone()), secret)
        .set_auth_type(if supports_basic_auth { AuthType::BasicAuth } else { AuthType::RequestBody })
        .set_redirect_uri(redirect);
    Ok((http, client))
}

/// Compares redirect URIs. A loopback URI may use any port (RFC 8252, section 7.3).
fn is_same_redirect(allowed: &str, requested: &str) -> bool {
    let without_port = |text: &str| {
        let mut url = reqwest::Url::parse(text).ok()?;
        let is_loopback = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        (is_loopback && url.set_port(None).is_ok()).then_some(url)
    };
    allowed == requested || without_port(allowed).is_some_and(|allowed| without_port(requested) == Some(allowed))
}

fn allowed_algorithms(config: &AclAuthMethodConfig) -> Result<Vec<CoreJwsSigningAlgorithm>, Error> {
    let convert = |algorithm| serde_json::from_value(serde_json::to_value(algorithm).ok()?).ok();
    Ok(jwt::allowed_algorithms(config)?.into_iter().filter_map(convert).collect())
}

fn check_bound_claims(config: &AclAuthMethodConfig, claims: &Claims) -> Result<(), Error> {
    for (name, bound) in [("aud", &config.bound_audiences), ("iss", &config.bound_issuer)] {
        let values = claims
            .get(name)
            .map_or(&[][..], |value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
        if !bound.is_empty() && !values.iter().any(|value| bound.iter().any(|expected| value == expected)) {
            return Err(Error::Rejected(format!(
                "the {name} claim of the ID token is not one that the auth method binds"
            )));
        }
    }
    Ok(())
}

fn provider_error(error: &(dyn std::error::Error + 'static)) -> Error {
    Error::Provider(format!("the OIDC provider cannot be used: {}", nomadd_text::error_chain(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loopback_redirect_may_differ_and_only_in_its_port() {
        assert!(is_same_redirect("http://localhost:4649/cb", "http://localhost:5000/cb"));
        assert!(!is_same_redirect("http://localhost:4649/cb", "http://localhost:4649/other"));
        assert!(!is_same_redirect("https://nomad.example:4646/cb", "https://nomad.example:1/cb"));
    }
}
