//! Volumes of both types, and what their routes share.

pub mod csi;
pub mod host;
pub mod plugins;

use nomadd_server::volumes::Force;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;

/// `/v1/volumes?type=csi|host`: list. A write registers CSI volumes.
pub async fn collection(app: &App, call: Call) -> Answered {
    if call.is_put() {
        return csi::register(app, call).await;
    }
    call.must_get()?;
    match call.parameter("type") {
        None => answer::json(&call, &Vec::<()>::new()),
        Some("csi") => csi::list(app, call).await,
        Some("host") => host::list(app, call).await,
        Some(_) => Err(Failure::not_found("resource not found")),
    }
}

fn force(call: &Call) -> Result<Force, Failure> {
    Ok(if call.switch("force")? { Force::Yes } else { Force::No })
}

/// Whether a value passes a query parameter; an absent parameter passes everything.
fn passes(call: &Call, parameter: &str, value: &str) -> bool {
    matches!(call.text(parameter), "") || call.text(parameter) == value
}

/// Whether an object is in the request's namespace and its ID has the request's prefix.
fn is_listed(call: &Call, namespace: &str, id: &str) -> bool {
    let asked = call.namespace();
    (asked == "*" || asked == namespace) && id.starts_with(call.text("prefix"))
}

fn must_delete(call: &Call) -> Result<(), Failure> {
    if call.method == axum::http::Method::DELETE { Ok(()) } else { Err(Failure::method()) }
}
