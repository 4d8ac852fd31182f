//! The list route for both types of volume, and helpers shared by their routes.

pub mod csi;
pub mod host;
pub mod plugins;

use nomadd_acl::Capability::{CsiListVolume, CsiMountVolume, CsiReadVolume, HostVolumeRead, ListJobs};
use nomadd_acl::Level;
use nomadd_server::volumes::Force;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::authorize::{Subject, decide};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::{Access, AnyOf};

/// `/v1/volumes?type=csi|host`: list. A write registers CSI volumes.
pub async fn collection(app: &App, call: Call) -> Answered {
    if call.is_put() {
        return csi::register(app, call).await;
    }
    call.must_get()?;
    match call.parameter("type") {
        None => answer::json(&call, &Vec::<()>::new()),
        Some("csi") => csi::list(app, narrowed(call, &[CsiListVolume, CsiReadVolume, CsiMountVolume, ListJobs])?).await,
        Some("host") => host::list(app, narrowed(call, &[HostVolumeRead])?).await,
        Some(_) => Err(Failure::not_found("resource not found")),
    }
}

/// Enforces the access rule for one type of volume.
fn narrowed(mut call: Call, capabilities: AnyOf) -> Result<Call, Failure> {
    call.rule = Access::List(capabilities);
    decide(call.rule, &Subject { namespace: call.namespace(), ..Subject::default() }, &call.access)?;
    Ok(call)
}

/// Requests that reach a CSI plugin also need the `plugin` rule.
fn require_plugin(call: &Call) -> Result<(), Failure> {
    decide(Access::Plugin(Level::Read), &Subject::default(), &call.access)
}

fn force(call: &Call) -> Result<Force, Failure> {
    Ok(if call.switch("force")? { Force::Yes } else { Force::No })
}

/// Whether a value matches a query parameter; an absent parameter matches everything.
fn passes(call: &Call, parameter: &str, value: &str) -> bool {
    matches!(call.text(parameter), "") || call.text(parameter) == value
}

/// Whether an object is in the request's namespace and its ID has the request's prefix.
fn is_listed(call: &Call, namespace: &str, id: &str) -> bool {
    call.scope().includes(namespace) && id.starts_with(call.text("prefix"))
}

fn must_delete(call: &Call) -> Result<(), Failure> {
    if call.method == axum::http::Method::DELETE { Ok(()) } else { Err(Failure::method()) }
}
