//! The list route for both types of volume, and helpers shared by their routes.

pub mod csi;
pub mod host;
pub mod plugins;

use nomadd_acl::AccessLevel;
use nomadd_acl::NamespaceCapability::{CsiListVolume, CsiMountVolume, CsiReadVolume, HostVolumeRead, ListJobs};
use nomadd_server::volumes::NodeConfirmation;

use crate::app::App;
use crate::authorize::{RequestedObject, check_access};
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::route::{Access, AnyOfCapabilities};

/// `/v1/volumes?type=csi|host`: list. A write registers CSI volumes.
pub async fn list_or_register(app: &App, req: ApiRequest) -> ApiResult {
    if req.is_put_or_post() {
        return csi::register(app, req).await;
    }
    req.require_get()?;
    match req.parameter("type") {
        None => response::json(&req, &Vec::<()>::new()),
        Some("csi") => {
            csi::list(app, authorize_list(req, &[CsiListVolume, CsiReadVolume, CsiMountVolume, ListJobs])?).await
        }
        Some("host") => host::list(app, authorize_list(req, &[HostVolumeRead])?).await,
        Some(_) => Err(ApiError::not_found("resource not found")),
    }
}

/// Enforces the access rule for one type of volume.
fn authorize_list(mut req: ApiRequest, capabilities: AnyOfCapabilities) -> Result<ApiRequest, ApiError> {
    req.required_access = Access::List(capabilities);
    check_access(
        req.required_access,
        &RequestedObject { namespace: req.namespace(), ..RequestedObject::default() },
        &req.authorization,
    )?;
    Ok(req)
}

/// Requests that reach a CSI plugin also need read access in the ACL policy's `plugin` block.
fn require_plugin_read(req: &ApiRequest) -> Result<(), ApiError> {
    check_access(Access::Plugin(AccessLevel::Read), &RequestedObject::default(), &req.authorization)
}

fn node_confirmation_from_query(req: &ApiRequest) -> Result<NodeConfirmation, ApiError> {
    Ok(if req.flag("force")? { NodeConfirmation::Skipped } else { NodeConfirmation::Required })
}

/// Whether a value matches a query parameter; an absent parameter matches everything.
fn matches_parameter(req: &ApiRequest, parameter: &str, value: &str) -> bool {
    matches!(req.parameter_or_empty(parameter), "") || req.parameter_or_empty(parameter) == value
}

/// Whether an object is in the request's namespace and its ID has the request's prefix.
fn matches_namespace_and_prefix(req: &ApiRequest, namespace: &str, id: &str) -> bool {
    req.namespace_filter().includes(namespace) && id.starts_with(req.parameter_or_empty("prefix"))
}

fn require_delete_method(req: &ApiRequest) -> Result<(), ApiError> {
    if req.method == axum::http::Method::DELETE { Ok(()) } else { Err(ApiError::method_not_allowed()) }
}
