//! Helpers for the typed methods: list options, and responses without their metadata.

use serde::de::{DeserializeOwned, IgnoredAny};

use crate::{ApiError, ApiResponse, Client, Request};

/// Options for list requests. Empty values select everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// Only entries whose ID or path begins with this.
    pub prefix: String,
    /// Only entries for which this expression is true.
    pub filter: String,
    /// The size of a page.
    pub per_page: Option<u64>,
    /// The `Meta::next_token` of the previous page.
    pub next_token: String,
}

impl ListOptions {
    pub(crate) fn apply(&self, request: Request) -> Request {
        request
            .query("prefix", &self.prefix)
            .query("filter", &self.filter)
            .query("per_page", self.per_page.map(|count| count.to_string()).unwrap_or_default())
            .query("next_token", &self.next_token)
    }
}

/// The value of a parameter that is sent only when it is true.
pub(crate) fn true_or_empty(on: bool) -> &'static str {
    if on { "true" } else { "" }
}

impl Client {
    pub(crate) async fn fetch_value<T: DeserializeOwned>(&self, request: Request) -> Result<T, ApiError> {
        Ok(self.call(request).await?.value)
    }

    /// Reads a list; `null` is an empty one.
    pub(crate) async fn list<T: DeserializeOwned>(&self, request: Request) -> Result<ApiResponse<Vec<T>>, ApiError> {
        let ApiResponse { value, meta } = self.call::<Option<Vec<T>>>(request).await?;
        Ok(ApiResponse { value: value.unwrap_or_default(), meta })
    }

    /// Sends a request and discards the response body.
    pub(crate) async fn send_ignoring_body(&self, request: Request) -> Result<(), ApiError> {
        self.fetch_value::<IgnoredAny>(request).await.map(drop)
    }
}
