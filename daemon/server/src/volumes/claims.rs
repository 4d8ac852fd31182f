//! Handles the nodes' requests to claim and release volumes for their allocations. Both calls are idempotent. If the
//! job's `volume` block has a `create` block (not in Nomad), a missing volume is created first.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::spec::{CSIMountOptions, VolumeRequest};
use nomadd_model::{
    Allocation, AllocationId, CSIVolume, CSIVolumeCapability, HostVolume, HostVolumeCapability, NodeId, SharedStr,
    VolumeCreate, VolumeOperation, parse_capacity,
};
use nomadd_rpc::{VolumeClaimResponse, VolumeReleaseRequest};
use nomadd_runtime::TaskKind;
use nomadd_state::{ClaimPhase, Command, CsiClaimTake, NamespacedKey, ReleaseStep, allocation_name_index};
use tokio::sync::watch;

use super::release::{self, ClaimKey};
use super::{
    VolumeResult, commit, controller, csi, host, permanent_error, retryable_error, validate, volume_key,
    with_decrypted_secrets,
};
use crate::reschedule;
use crate::server::Server;

/// A node gets a response within this time, which is below the RPC timeout. The work continues, and the node retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the result of a finished claim is kept for the node's retry.
const RESULT_RETENTION: Duration = Duration::from_secs(90);

type ClaimResultReceiver = watch::Receiver<Option<VolumeResult<VolumeClaimResponse>>>;

/// The claims in progress, by allocation and volume label.
#[derive(Debug, Default)]
pub(super) struct InFlightClaims(Mutex<BTreeMap<(AllocationId, SharedStr), ClaimResultReceiver>>);

impl InFlightClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(AllocationId, SharedStr), ClaimResultReceiver>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Claims the volume of a `volume` block for an allocation of an authenticated node.
pub(crate) async fn claim(
    server: &Server,
    node: NodeId,
    alloc_id: AllocationId,
    label: SharedStr,
) -> VolumeClaimResponse {
    let result = join_or_start_claim(server, node, alloc_id, label).await;
    result.unwrap_or_else(|error| VolumeClaimResponse { error: Some(error), ..VolumeClaimResponse::default() })
}

/// Records that an authenticated node has unpublished a volume. The leader's `reconciler` loop finishes the release.
pub(crate) async fn release(server: &Server, request: VolumeReleaseRequest) -> VolumeResult<u64> {
    let VolumeReleaseRequest { node_id, alloc_id, namespace, volume_id, secret: _ } = request;
    server.read_barrier().await.map_err(retryable_error)?;
    let state = server.state();
    let claim = state.csi_volume(&namespace, &volume_id).and_then(|stored| stored.claim(alloc_id));
    let Some(claim) = claim.filter(|claim| claim.phase != ClaimPhase::NodeDetached) else { return Ok(state.index()) };
    if claim.node_id != node_id {
        return Err(permanent_error(format!("the claim of allocation {alloc_id} belongs to another node")));
    }
    let key = ClaimKey { volume: NamespacedKey { namespace, id: volume_id }, alloc_id };
    release::commit_step(server, &key, claim.create_index, ReleaseStep::NodeUnpublished, "").await
}

async fn join_or_start_claim(
    server: &Server,
    node: NodeId,
    alloc_id: AllocationId,
    label: SharedStr,
) -> VolumeResult<VolumeClaimResponse> {
    // The node may have received the allocation from a server that applied it sooner.
    server.read_barrier().await.map_err(retryable_error)?;
    let (allocation, request) = find_volume_request(server, node, alloc_id, &label)?;
    let key = (alloc_id, label);
    let mut receiver = {
        let mut in_flight = server.volumes().claims.lock();
        in_flight.retain(|_, receiver| receiver.has_changed().is_ok());
        in_flight.entry(key.clone()).or_insert_with(|| spawn_claim(server, allocation, request)).clone()
    };
    let finished = async { receiver.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()) };
    let result = tokio::time::timeout(RESPONSE_TIMEOUT, finished)
        .await
        .map_err(|_| retryable_error("waiting for the volume's plugin"))?;
    server.volumes().claims.lock().remove(&key);
    let result = result.unwrap_or_else(|| Err(retryable_error("the leader has changed")))?;
    // The result may have been cached for the node's retry, and the claim may have been released meanwhile.
    let state = server.state();
    let is_taken = |volume: &CSIVolume| {
        let claim = state.csi_volume(&volume.namespace, &volume.id).and_then(|stored| stored.claim(alloc_id));
        claim.is_some_and(|claim| claim.phase == ClaimPhase::Taken)
    };
    if !result.volume.as_ref().is_none_or(is_taken) {
        return Err(retryable_error("the claim was released while the volume was being attached"));
    }
    Ok(result)
}

fn find_volume_request(
    server: &Server,
    node: NodeId,
    id: AllocationId,
    label: &str,
) -> VolumeResult<(Allocation, VolumeRequest)> {
    let state = server.state();
    let allocation = state.allocation(id).filter(|allocation| allocation.node_id == node);
    let allocation = allocation.ok_or_else(|| permanent_error(format!("this node has no allocation {id}")))?;
    if allocation.client_status.is_terminal() {
        return Err(permanent_error(format!(
            "allocation {id} is {} and cannot claim a volume",
            allocation.client_status
        )));
    }
    let request = reschedule::task_group(&state, allocation).and_then(|group| group.volumes.get(label));
    let request =
        request.ok_or_else(|| permanent_error(format!("the group of allocation {id} has no volume {label:?}")))?;
    Ok((Allocation::clone(allocation), request.clone()))
}

fn spawn_claim(server: &Server, allocation: Allocation, request: VolumeRequest) -> ClaimResultReceiver {
    let (sender, receiver) = watch::channel(None);
    let task_server = server.clone();
    server.leader_tasks().spawn(TaskKind::Request, async move {
        let source = request.source_for(allocation_name_index(&allocation));
        let result = if request.is_csi() {
            claim_csi(&task_server, &allocation, &request, source).await
        } else {
            claim_host(&task_server, &allocation, &request, source).await
        };
        sender.send_replace(Some(result));
        let _result_retrieved = tokio::time::timeout(RESULT_RETENTION, sender.closed()).await;
    });
    receiver
}

/// The claim is committed before the controller attaches, so a crash in between leaves a claim whose release detaches.
async fn claim_csi(
    server: &Server,
    allocation: &Allocation,
    request: &VolumeRequest,
    id: String,
) -> VolumeResult<VolumeClaimResponse> {
    let namespace = &allocation.namespace;
    let _lock = server.volumes().csi_volume_locks.lock(volume_key(namespace, &id)).await;
    if let Some(create) = request.create.as_ref().filter(|_| server.state().csi_volume(namespace, &id).is_none()) {
        let volume = validate::check_csi_volume(&server.state(), csi_definition(namespace, &id, request, create)?)
            .map_err(permanent_error)?;
        csi::create_or_update(server, volume, csi::Origin::Create).await?;
    }
    let take = CsiClaimTake {
        namespace: namespace.clone(),
        volume_id: id.as_str().into(),
        alloc_id: allocation.id,
        access_mode: request.access_mode.as_str().into(),
        attachment_mode: request.attachment_mode.as_str().into(),
        read_only: request.read_only,
    };
    commit(server, Command::CsiClaimTake(take)).await?;
    let state = server.state();
    let found =
        state.csi_volume(namespace, &id).and_then(|stored| Some((stored, stored.claim(allocation.id)?.clone())));
    let (stored, claim) = found.ok_or_else(|| retryable_error("the claim was released at once"))?;
    let volume = with_decrypted_secrets(server, &state, stored)?;
    drop(state);
    let mut usage = release::volume_usage(&claim, &volume);
    usage.mount_options = merge_mount_options(usage.mount_options, request.mount_options.clone());
    let mut publish_context = BTreeMap::new();
    if claim.controller_publish {
        let external_node_id = claim.external_node_id.clone();
        let attach = VolumeOperation::Attach { volume: volume.clone(), external_node_id, usage: usage.clone() };
        publish_context = controller::call(server, &volume.plugin_id, attach).await?.context;
    }
    Ok(VolumeClaimResponse { volume: Some(volume), usage, publish_context, ..VolumeClaimResponse::default() })
}

async fn claim_host(
    server: &Server,
    allocation: &Allocation,
    request: &VolumeRequest,
    name: String,
) -> VolumeResult<VolumeClaimResponse> {
    let create = request.create.as_ref();
    let create = create
        .ok_or_else(|| permanent_error(format!("host volume {name:?} has no create block and needs no claim")))?;
    let CSIVolumeCapability { access_mode, attachment_mode } = capability(request);
    let mut capabilities = vec![HostVolumeCapability { access_mode, attachment_mode }];
    if request.read_only && request.access_mode.is_empty() {
        let (access_mode, attachment_mode) = ("single-node-reader-only".to_owned(), "file-system".to_owned());
        capabilities.push(HostVolumeCapability { access_mode, attachment_mode });
    }
    let volume = HostVolume {
        name,
        namespace: allocation.namespace.to_string(),
        node_id: allocation.node_id.to_string(),
        plugin_id: create.plugin_id.clone(),
        parameters: create.parameters.clone(),
        requested_capabilities: capabilities,
        requested_capacity_min_bytes: parse_requested_capacity(&create.capacity_min)?,
        requested_capacity_max_bytes: parse_requested_capacity(&create.capacity_max)?,
        ..HostVolume::default()
    };
    let volume = host::ensure_volume(server, allocation.node_id, volume).await?;
    Ok(VolumeClaimResponse { host_volume: Some(volume), ..VolumeClaimResponse::default() })
}

fn csi_definition(
    namespace: &str,
    id: &str,
    request: &VolumeRequest,
    create: &VolumeCreate,
) -> VolumeResult<CSIVolume> {
    Ok(CSIVolume {
        id: id.to_owned(),
        // A plugin returns the same storage for the same name, so equal IDs in two namespaces need different names.
        // Names of namespaces have no dot.
        name: format!("{namespace}.{id}"),
        namespace: namespace.to_owned(),
        plugin_id: create.plugin_id.clone(),
        parameters: create.parameters.clone(),
        force_detach_after: create.force_detach_after,
        mount_options: request.mount_options.clone(),
        requested_capabilities: vec![capability(request)],
        requested_capacity_min: parse_requested_capacity(&create.capacity_min)?,
        requested_capacity_max: parse_requested_capacity(&create.capacity_max)?,
        ..CSIVolume::default()
    })
}

fn capability(request: &VolumeRequest) -> CSIVolumeCapability {
    let mode_or = |mode: &str, default: &str| if mode.is_empty() { default } else { mode }.to_owned();
    CSIVolumeCapability {
        access_mode: mode_or(&request.access_mode, "single-node-writer"),
        attachment_mode: mode_or(&request.attachment_mode, "file-system"),
    }
}

fn parse_requested_capacity(text: &str) -> VolumeResult<i64> {
    parse_capacity(text).ok_or_else(|| permanent_error(format!("invalid capacity {text:?} in the create block")))
}

/// The job's file system type and mount flags each replace the volume's.
fn merge_mount_options(volume: Option<CSIMountOptions>, job: Option<CSIMountOptions>) -> Option<CSIMountOptions> {
    let Some(job) = job else { return volume };
    let volume = volume.unwrap_or_default();
    Some(CSIMountOptions {
        fs_type: if job.fs_type.is_empty() { volume.fs_type } else { job.fs_type },
        mount_flags: job.mount_flags.filter(|flags| !flags.is_empty()).or(volume.mount_flags),
    })
}
