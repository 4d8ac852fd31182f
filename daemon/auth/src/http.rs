//! Requests to an identity provider: bounded in time and size, and without redirects.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::de::DeserializeOwned;

use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub(crate) struct Client(reqwest::Client);

impl Client {
    /// Trusts the given CAs, or the host's if there are none.
    pub(crate) fn new<'a>(authorities: impl IntoIterator<Item = &'a String>) -> Result<Self, Error> {
        let mut roots = rustls::RootCertStore::empty();
        let authorities: Vec<_> = authorities.into_iter().filter(|pem| !pem.is_empty()).collect();
        if authorities.is_empty() {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        for pem in authorities {
            roots.add_parsable_certificates(parse_certificates(pem)?);
        }
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::Config(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let builder = reqwest::Client::builder().tls_backend_preconfigured(tls).timeout(TIMEOUT);
        builder.redirect(reqwest::redirect::Policy::none()).build().map(Self).map_err(unreachable_error)
    }

    pub(crate) async fn get_json<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        let response = self.send(self.0.get(url).build().map_err(unreachable_error)?).await?;
        if !response.status().is_success() {
            return Err(Error::Provider(format!("the provider returned {}", response.status())));
        }
        serde_json::from_slice(response.body())
            .map_err(|error| Error::Provider(format!("the provider's response is not the expected JSON: {error}")))
    }

    async fn send(&self, request: reqwest::Request) -> Result<HttpResponse, Error> {
        let mut upstream = self.0.execute(request).await.map_err(unreachable_error)?;
        let mut response = HttpResponse::new(Vec::new());
        *response.status_mut() = upstream.status();
        *response.headers_mut() = upstream.headers().clone();
        while let Some(chunk) = upstream.chunk().await.map_err(unreachable_error)? {
            if response.body().len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(Error::Provider(format!("the provider's response exceeds {MAX_RESPONSE_BYTES} bytes")));
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

impl<'c> AsyncHttpClient<'c> for Client {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Error>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move { self.send(request.try_into().map_err(unreachable_error)?).await })
    }
}

pub(crate) fn parse_certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let parsed: Option<Vec<_>> = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::ok).collect();
    let parsed = parsed.filter(|certificates| !certificates.is_empty());
    parsed.ok_or_else(|| Error::Config("a CA of the auth method is not a certificate in PEM format".to_owned()))
}

/// Omits the URL, because it may contain credentials and the caller is not authenticated.
fn unreachable_error(error: reqwest::Error) -> Error {
    Error::Provider(format!("the provider cannot be reached: {}", nomadd_text::error_chain(&error.without_url())))
}
