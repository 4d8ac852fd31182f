//! The service registry.

use nomadd_model::{Provider, ServiceDetail, ServiceRegistrationListStub};

use crate::{ApiError, ApiResponse, Client, ListOptions, Request, encode_path_segment};

fn with_provider(request: Request, provider: Option<Provider>) -> Request {
    request.query("provider", provider.map_or("all", Provider::as_str))
}

impl Client {
    /// The services of one provider or of both, by namespace.
    pub async fn services(&self, provider: Option<Provider>) -> Result<Vec<ServiceRegistrationListStub>, ApiError> {
        Ok(self.list(with_provider(Request::get("/v1/services"), provider)).await?.value)
    }

    /// The instances of a service with their health. Nomad's agents report neither provider nor health.
    pub async fn service(
        &self,
        name: &str,
        provider: Option<Provider>,
        options: &ListOptions,
    ) -> Result<ApiResponse<Vec<ServiceDetail>>, ApiError> {
        let request = with_provider(Request::get(format!("/v1/service/{}", encode_path_segment(name))), provider);
        let ApiResponse { value, meta } = self.list::<serde_json::Map<_, _>>(options.apply(request)).await?;
        let instances = value.into_iter().map(|mut instance| {
            // Nomad lists only its own provider, and treats every registered instance as usable.
            instance.entry("Provider").or_insert("nomad".into());
            instance.entry("Status").or_insert("passing".into());
            serde_json::from_value(instance.into()).map_err(ApiError::Decode)
        });
        Ok(ApiResponse { value: instances.collect::<Result<_, _>>()?, meta })
    }

    /// Removes one instance from the registry.
    pub async fn delete_service(&self, name: &str, id: &str) -> Result<(), ApiError> {
        self.send_ignoring_body(Request::delete(format!(
            "/v1/service/{}/{}",
            encode_path_segment(name),
            encode_path_segment(id)
        )))
        .await
    }
}
