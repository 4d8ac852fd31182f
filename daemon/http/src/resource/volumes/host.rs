//! Dynamic host volumes, and the claims that bind groups to sticky ones.

use axum::http::Method;
use nomadd_acl::Capability;
use nomadd_model::{HostVolume, HostVolumeRequest, TaskGroupHostVolumeClaim};
use nomadd_server::volumes::host;
use nomadd_state::Table;
use serde_json::json;

use super::{force, is_listed, must_delete, passes};
use crate::answer::{self, Answered};
use crate::app::App;
use crate::blocking;
use crate::call::Call;
use crate::failure::Failure;
use crate::page::Paging;
use crate::resource::namespaced_token;
use crate::route::AnyOf;

/// A volume's state is computed from its node.
const TABLES: &[Table] = &[Table::HostVolumes, Table::Nodes];

pub(super) async fn list(app: &App, call: Call) -> Answered {
    let paging = Paging::of(&call)?;
    blocking::list(app, &call, "host-volumes", TABLES, |state| {
        let listed = state.host_volumes().filter(|stored| {
            [&stored.volume.id, &stored.volume.name].iter().any(|key| is_listed(&call, &stored.volume.namespace, key))
                && passes(&call, "node_id", &stored.volume.node_id)
                && passes(&call, "node_pool", &stored.volume.node_pool)
        });
        let page = paging.cut(
            listed.collect::<Vec<_>>().into_iter(),
            |stored| (stored.volume.namespace.as_str().into(), stored.volume.id.as_str().into()),
            |stored| format!("{}.{}", stored.volume.namespace, stored.volume.id),
            namespaced_token,
            |paging, stored| {
                Ok(!paging.has_filter() || paging.passes(&state.host_volume_view(stored), HostVolume::FIELDS)?)
            },
            |stored| state.host_volume_stub(stored),
        )?;
        blocking::made(&call, page)
    })
    .await
}

/// `/v1/volume/host/ID`: read, register, delete.
pub async fn one(app: &App, call: Call, id: &str) -> Answered {
    if call.is_put() {
        return register(app, call).await;
    }
    if call.method == Method::DELETE {
        return delete(app, call, id).await;
    }
    call.must_get()?;
    let (meta, state) = blocking::changed(app, &call, TABLES).await?;
    let found = state.host_volume(&call.namespace(), id).map(|stored| state.host_volume_view(stored));
    answer::read(&call, &meta, &found.ok_or_else(|| Failure::not_found("volume not found").of(&meta))?)
}

/// `PUT /v1/volume/host/create`.
pub async fn create(app: &App, mut call: Call) -> Answered {
    let volume = written_volume(&mut call, &[Capability::HostVolumeCreate]).await?;
    let (index, volume) = host::create(app.server()?, &app.caller(&call)?, volume).await?;
    answer::written_with(&call, index, &HostVolumeRequest { volume: Some(volume), ..Default::default() })
}

/// `PUT /v1/volume/host/register`.
pub async fn register(app: &App, mut call: Call) -> Answered {
    let volume = written_volume(&mut call, &[Capability::HostVolumeRegister]).await?;
    let (index, volume) = host::register(app.server()?, &app.caller(&call)?, volume).await?;
    answer::written_with(&call, index, &HostVolumeRequest { volume: Some(volume), ..Default::default() })
}

/// `DELETE /v1/volume/host/ID/delete`.
pub async fn delete(app: &App, call: Call, id: &str) -> Answered {
    must_delete(&call)?;
    let index = host::delete(app.server()?, &app.caller(&call)?, &call.namespace(), id, force(&call)?).await?;
    answer::written_with(&call, index, &json!({}))
}

/// `GET /v1/volumes/claims`.
pub async fn claims(app: &App, call: Call) -> Answered {
    call.must_get()?;
    let paging = Paging::of(&call)?;
    blocking::list(app, &call, "volume-claims", &[Table::StickyClaims], |state| {
        let listed = state.sticky_claims().filter(|claim| {
            is_listed(&call, &claim.namespace, &claim.id)
                && passes(&call, "job_id", &claim.job_id)
                && passes(&call, "task_group", &claim.task_group_name)
                && passes(&call, "volume_name", &claim.volume_name)
        });
        let mut claims: Vec<&TaskGroupHostVolumeClaim> = listed.map(|claim| &**claim).collect();
        claims.sort_by_key(|claim| (&claim.namespace, &claim.id));
        let page = paging.cut(
            claims.into_iter(),
            |claim| (claim.namespace.as_str().into(), claim.id.as_str().into()),
            |claim| format!("{}.{}", claim.namespace, claim.id),
            namespaced_token,
            |paging, claim| paging.passes(*claim, TaskGroupHostVolumeClaim::FIELDS),
            |claim| *claim,
        )?;
        blocking::made(&call, page)
    })
    .await
}

/// `DELETE /v1/volumes/claim/ID`.
pub async fn delete_claim(app: &App, call: Call, id: &str) -> Answered {
    must_delete(&call)?;
    let index = host::delete_claim(app.server()?, &app.caller(&call)?, &call.namespace(), id).await?;
    answer::written_with(&call, index, &json!({}))
}

async fn written_volume(call: &mut Call, capabilities: AnyOf) -> Result<HostVolume, Failure> {
    call.must_put()?;
    let request: HostVolumeRequest = call.json().await?;
    let mut volume = request.volume.ok_or_else(|| Failure::bad_request("missing volume definition"))?;
    if volume.namespace.is_empty() {
        volume.namespace = call.namespace().to_string();
    }
    call.access.require(&volume.namespace, capabilities)?;
    Ok(volume)
}
