//! CSI volumes and their snapshots.

use axum::http::Method;
use nomadd_acl::Capability;
use nomadd_model::{CSISnapshot, CSISnapshots, CSIVolume, CSIVolumeListStub, CSIVolumesRequest, NodeId, SecretMap};
use nomadd_server::volumes::{csi, snapshots as snapshot_endpoint};
use nomadd_state::Table;

use super::{force, is_listed, must_delete, passes, require_plugin};
use crate::answer::{self, Answered};
use crate::app::App;
use crate::call::Call;
use crate::failure::Failure;
use crate::page::Paging;
use crate::resource::namespaces::done;
use crate::{blocking, identify};

/// A volume's health is computed from nodes and jobs.
const TABLES: &[Table] = &[Table::CsiVolumes, Table::Nodes, Table::Jobs];

pub(super) async fn list(app: &App, call: Call) -> Answered {
    let paging = Paging::of(&call)?;
    blocking::list(app, &call, "csi-volumes", TABLES, |state| {
        let (plugins, node) = (state.csi_plugins(), call.text("node_id"));
        let listed = state.csi_volumes().filter(|stored| {
            is_listed(&call, &stored.volume.namespace, &stored.volume.id)
                && passes(&call, "plugin_id", &stored.volume.plugin_id)
                && (node.is_empty() || stored.claims.iter().any(|claim| claim.node_id.to_string() == node))
        });
        let stubs: Vec<_> = listed.map(|stored| state.csi_volume_stub(stored, &plugins)).collect();
        let page = paging.cut(
            stubs.iter(),
            |stub| (stub.namespace.as_str().into(), stub.id.as_str().into()),
            |stub| format!("{}.{}", stub.namespace, stub.id),
            crate::resource::namespaced_token,
            |paging, stub| {
                // Nomad filters on the whole volume. That is only built for a field that the stub lacks.
                paging.passes(*stub, CSIVolumeListStub::FIELDS).or_else(|_| {
                    let volume = csi::read(app.server()?, state, &stub.namespace, &stub.id)?;
                    volume.map_or(Ok(false), |volume| paging.passes(&volume, CSIVolume::FIELDS))
                })
            },
            |stub| *stub,
        )?;
        blocking::made(&call, page)
    })
    .await
}

/// `/v1/volume/csi/ID`: read, register, deregister.
pub async fn one(app: &App, call: Call, id: &str) -> Answered {
    if call.is_put() {
        return register(app, call).await;
    }
    let (server, namespace) = (app.server()?, call.namespace());
    if call.method == Method::DELETE {
        return Ok(done(csi::deregister(server, &app.caller(&call)?, &namespace, id, force(&call)?).await?));
    }
    call.must_get()?;
    let (meta, state) = blocking::changed(app, &call, TABLES).await?;
    let found = csi::read(server, &state, &namespace, id)?;
    answer::read(&call, &meta, &found.ok_or_else(|| Failure::not_found("volume not found").of(&meta))?)
}

pub(super) async fn register(app: &App, mut call: Call) -> Answered {
    let volumes = written_volumes(&mut call).await?;
    let index = csi::register(app.server()?, &app.caller(&call)?, volumes.clone()).await?;
    let server = app.server()?;
    let state = server.state();
    let stored =
        volumes.iter().filter_map(|volume| csi::read(server, &state, &volume.namespace, &volume.id).transpose());
    let volumes = stored.collect::<Result<_, _>>()?;
    answer::written_with_meta(&call, index, &CSIVolumesRequest { volumes, ..Default::default() })
}

/// `PUT /v1/volume/csi/ID/create`.
pub async fn create(app: &App, mut call: Call, _id: &str) -> Answered {
    call.must_put()?;
    let volumes = written_volumes(&mut call).await?;
    let (index, volumes) = csi::create(app.server()?, &app.caller(&call)?, volumes).await?;
    answer::written_with_meta(&call, index, &CSIVolumesRequest { volumes, ..Default::default() })
}

/// `DELETE /v1/volume/csi/ID/delete`: deletes the data too.
pub async fn delete(app: &App, call: Call, id: &str) -> Answered {
    must_delete(&call)?;
    require_plugin(&call)?;
    Ok(done(csi::delete(app.server()?, &app.caller(&call)?, &call.namespace(), id, secrets(&call)?).await?))
}

/// `DELETE /v1/volume/csi/ID/detach?node=ID`.
pub async fn detach(app: &App, call: Call, id: &str) -> Answered {
    must_delete(&call)?;
    require_plugin(&call)?;
    let node: NodeId = match call.text("node") {
        "" => return Err(Failure::bad_request("detach requires node ID")),
        node => identify::whole(node, "node")?,
    };
    Ok(done(csi::detach(app.server()?, &app.caller(&call)?, &call.namespace(), id, node, force(&call)?).await?))
}

/// `GET /v1/volumes/external?plugin_id=ID`: the volumes that the storage provider has.
pub async fn external(app: &App, call: Call) -> Answered {
    call.must_get()?;
    require_plugin(&call)?;
    let (plugin, per_page, next) =
        (call.text("plugin_id"), call.number("per_page")?.unwrap_or(0), call.text("next_token"));
    let listed = snapshot_endpoint::list_external(app.server()?, &app.caller(&call)?, plugin, per_page, next).await?;
    read_from_plugin(app, &call, &listed)
}

/// `/v1/volumes/snapshot`: list, create, delete.
pub async fn snapshots(app: &App, mut call: Call) -> Answered {
    require_plugin(&call)?;
    let (server, caller, secrets) = (app.server()?, app.caller(&call)?, secrets(&call)?);
    if call.is_put() {
        let CSISnapshots { mut snapshots, .. } = call.json().await?;
        for snapshot in &mut snapshots {
            snapshot.secrets.extend(secrets.0.clone());
        }
        let created = snapshot_endpoint::create(server, &caller, &call.namespace(), snapshots).await?;
        return answer::written_with_meta(&call, server.state().index(), &created);
    }
    let plugin = call.text("plugin_id");
    if call.method == Method::DELETE {
        let (id, plugin_id) = (call.text("snapshot_id").to_owned(), plugin.to_owned());
        snapshot_endpoint::delete(server, &caller, CSISnapshot { id, plugin_id, secrets, ..Default::default() })
            .await?;
        return Ok(done(server.state().index()));
    }
    call.must_get()?;
    let per_page = call.number("per_page")?.unwrap_or(0);
    let listed = snapshot_endpoint::list(server, &caller, plugin, secrets, per_page, call.text("next_token")).await?;
    read_from_plugin(app, &call, &listed)
}

/// Nomad's clients expect the headers of a read even where the state is not the source.
fn read_from_plugin(app: &App, call: &Call, body: &impl serde::Serialize) -> Answered {
    let server = app.server()?;
    answer::read(call, &answer::Meta::of(server, call, server.state().index()), body)
}

/// The volumes of a request, each with its namespace and with the secrets of the header.
async fn written_volumes(call: &mut Call) -> Result<Vec<CSIVolume>, Failure> {
    require_plugin(call)?;
    let secrets = secrets(call)?;
    let CSIVolumesRequest { mut volumes, .. } = call.json().await?;
    if volumes.is_empty() {
        return Err(Failure::bad_request("missing volume definition"));
    }
    for volume in &mut volumes {
        if volume.namespace.is_empty() {
            volume.namespace = call.namespace().to_string();
        }
        call.access.require(&volume.namespace, &[Capability::CsiWriteVolume])?;
        volume.secrets.extend(secrets.0.clone());
    }
    Ok(volumes)
}

/// The header `X-Nomad-CSI-Secrets: KEY=VALUE,KEY=VALUE`.
fn secrets(call: &Call) -> Result<SecretMap, Failure> {
    let malformed = || Failure::bad_request("X-Nomad-CSI-Secrets must have the form KEY=VALUE,KEY=VALUE");
    let mut secrets = SecretMap::default();
    for header in call.headers.get_all("X-Nomad-CSI-Secrets") {
        for pair in
            str::from_utf8(header.as_bytes()).map_err(|_| malformed())?.split(',').filter(|pair| !pair.is_empty())
        {
            let (key, value) = pair.split_once('=').ok_or_else(malformed)?;
            secrets.insert(key.to_owned(), value.to_owned());
        }
    }
    Ok(secrets)
}
