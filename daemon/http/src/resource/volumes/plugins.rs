//! CSI plugins, which are computed from the nodes that run them and the jobs that ask for them.

use axum::http::Method;
use nomadd_server::volumes::csi;
use nomadd_state::Table;

use crate::answer::{self, Answered};
use crate::app::App;
use crate::blocking;
use crate::call::Call;
use crate::failure::Failure;
use crate::resource::namespaces::done;

const TABLES: &[Table] = &[Table::Nodes, Table::Jobs, Table::CsiVolumes];

/// `GET /v1/plugins?type=csi`.
pub async fn list(app: &App, call: Call) -> Answered {
    call.must_get()?;
    match call.parameter("type") {
        None => return answer::json(&call, &Vec::<()>::new()),
        Some("csi") => {}
        Some(_) => return Err(Failure::not_found("resource not found")),
    }
    blocking::list(app, &call, "plugins", TABLES, |state| {
        let stubs = state.csi_plugin_stubs().into_iter().filter(|stub| stub.id.starts_with(call.text("prefix")));
        blocking::made(&call, (stubs.collect(), None))
    })
    .await
}

/// `/v1/plugin/csi/ID`: read, delete.
pub async fn one(app: &App, call: Call, id: &str) -> Answered {
    if call.method == Method::DELETE {
        return Ok(done(csi::delete_plugin(app.server()?, &app.caller(&call)?, id).await?));
    }
    call.must_get()?;
    let (meta, state) = blocking::changed(app, &call, TABLES).await?;
    let mut plugin = state.csi_plugin(id).ok_or_else(|| Failure::not_found("plugin not found").of(&meta))?;
    plugin
        .allocations
        .retain(|allocation| call.access.allows(&allocation.namespace, &[nomadd_acl::Capability::ReadJob]));
    answer::read(&call, &meta, &plugin)
}
