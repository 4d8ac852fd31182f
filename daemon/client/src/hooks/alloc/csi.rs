//! Claims and mounts the volumes of a group that the servers have to grant, and releases them after the last task has
//! exited.
//!
//! Those are CSI volumes, and host volumes that a `create` block requests. A claim is released only after its volume is
//! unmounted.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::spec::VolumeRequest;
use nomadd_model::{TaskGroup, VolumeError};
use nomadd_rpc::{Acknowledged, Method, RpcError, VolumeClaimRequest, VolumeClaimResponse, VolumeReleaseRequest};
use nomadd_runtime::Backoff;
use nomadd_volume::csi::GrantedClaim;
use tokio::time::timeout;

use crate::hooks::alloc::SetupError;
use crate::hooks::{AllocHandle, AllocHook, MountedVolume, PostrunReason, PrerunReason};
use crate::storage::{Storage, alloc_index};

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// How long a step (one claim or mount, for example) may take before a task event reports that the allocation waits for
/// it.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_secs(5);

struct CsiHook {
    storage: Arc<Storage>,
    requests: Vec<(String, VolumeRequest)>,
}

pub(super) fn hook(group: &TaskGroup, storage: &Arc<Storage>) -> Option<Box<dyn AllocHook>> {
    let claimable = group.volumes.iter().filter(|(_, request)| request.is_csi() || request.create.is_some());
    let requests: Vec<_> = claimable.map(|(label, request)| (label.to_string(), request.clone())).collect();
    (!requests.is_empty()).then(|| Box::new(CsiHook { storage: Arc::clone(storage), requests }) as _)
}

#[async_trait]
impl AllocHook for CsiHook {
    fn name(&self) -> &'static str {
        "csi"
    }

    async fn prerun(&mut self, alloc: &AllocHandle, prerun_reason: PrerunReason) -> Result<(), SetupError> {
        let index = alloc_index(&alloc.assignment().allocation.name);
        // All allocations claim in one order, so that two of them never hold a volume each and wait for the other's.
        self.requests.sort_by_key(|(_, request)| request.source_for(index));
        let was_ready = prerun_reason == PrerunReason::Restored
            && alloc.load_state::<VolumesStage>().await? == Some(VolumesStage::Ready);
        for (label, request) in &self.requests {
            let source = request.source_for(index);
            let mut retry = VolumeRetry::new(alloc, format!("volume {source:?}"));
            if request.is_csi() {
                let volume = self.mount(label, request, &mut retry).await;
                alloc.set_volume(label, volume.map_err(|error| format!("volume {source:?}: {error}"))?);
            } else if !was_ready {
                let created = self.create_on_host(label, &source, &mut retry).await;
                created.map_err(|error| format!("volume {source:?}: {error}"))?;
            }
        }
        Ok(alloc.save_state(VolumesStage::Ready).await?)
    }

    async fn pre_kill(&mut self, alloc: &AllocHandle) {
        self.storage.volume_publisher.mark_releasing(alloc.id());
    }

    async fn postrun(&mut self, alloc: &AllocHandle, reason: PostrunReason) {
        let mut retry = VolumeRetry::new(alloc, "the release of its volumes".to_owned());
        while let Err(error) = self.storage.volume_publisher.unpublish(alloc.id()).await {
            retry.log_and_back_off(error.to_string()).await;
        }
        // After a shutdown of the host the allocation runs again, so it keeps its claims.
        if reason == PostrunReason::HostShutdown || matches!(alloc.load_state().await, Ok(Some(VolumesStage::Released)))
        {
            return;
        }
        let (assignment, node) = (alloc.assignment(), &self.storage.node);
        // This includes volumes that were never mounted: the response to their claim may have been lost.
        for (_, request) in self.requests.iter().filter(|(_, request)| request.is_csi()) {
            let release = VolumeReleaseRequest {
                node_id: node.identity.id,
                secret: node.identity.secret,
                alloc_id: alloc.id(),
                namespace: assignment.allocation.namespace.clone(),
                volume_id: request.source_for(alloc_index(&assignment.allocation.name)).into(),
            };
            loop {
                match nomadd_rpc::connection::call::<_, Acknowledged>(
                    &*node.connection,
                    Method::VolumeRelease,
                    &release,
                )
                .await
                {
                    Ok(_) => break,
                    Err(error) if error.is_transient() => retry.log_and_back_off(error.to_string()).await,
                    // The leader queries this node about the claims of terminal allocations, which frees the claim as
                    // well.
                    Err(error) => break tracing::warn!(%error, alloc = %alloc.id(), "a volume's release was refused"),
                }
            }
        }
        if let Err(error) = alloc.save_state(VolumesStage::Released).await {
            tracing::warn!(%error, alloc = %alloc.id(), "the release of volumes will be repeated at the next start");
        }
    }
}

/// How far the allocation's volumes have got. It is persisted.
#[derive(PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum VolumesStage {
    Ready,
    Released,
}

impl CsiHook {
    async fn mount(
        &self,
        label: &str,
        request: &VolumeRequest,
        retry: &mut VolumeRetry<'_>,
    ) -> Result<MountedVolume, VolumeError> {
        let (publisher, allocation, read_only) = (&self.storage.volume_publisher, retry.alloc.id(), request.read_only);
        if let Some(path) = publisher.find_published_mount(allocation, label).await? {
            return Ok(MountedVolume { path, read_only });
        }
        // Each attempt claims again, so that nothing is mounted under a claim that has since been revoked.
        loop {
            let VolumeClaimResponse { volume, usage, publish_context, .. } = self.claim(label, retry).await?;
            let message = "the server granted the claim without describing the volume".to_owned();
            let volume = volume.ok_or(VolumeError { message, retryable: false })?;
            let slow_reason = format!("the CSI plugin {:?} has not mounted it yet", volume.plugin_id);
            let grant = GrantedClaim { allocation, label: label.to_owned(), volume, usage, publish_context };
            match retry.run_step(&slow_reason, publisher.publish(grant)).await {
                Ok(path) => return Ok(MountedVolume { path, read_only }),
                Err(error) => retry.back_off_or_fail(error.into()).await?,
            }
        }
    }

    async fn create_on_host(&self, label: &str, name: &str, retry: &mut VolumeRetry<'_>) -> Result<(), VolumeError> {
        retry.run_step("the node is restoring its host volumes", self.storage.wait_for_host_volumes()).await;
        while !self.storage.node.get().host_volumes.contains_key(name) {
            self.claim(label, retry).await?;
            if !self.storage.node.get().host_volumes.contains_key(name) {
                let message = "it exists, but is unavailable on this node; the agent's log says why".to_owned();
                retry.back_off_or_fail(VolumeError { message, retryable: true }).await?;
            }
        }
        Ok(())
    }

    async fn claim(&self, label: &str, retry: &mut VolumeRetry<'_>) -> Result<VolumeClaimResponse, VolumeError> {
        let node = &self.storage.node;
        let (node_id, secret) = (node.identity.id, node.identity.secret);
        let request = VolumeClaimRequest { node_id, secret, alloc_id: retry.alloc.id(), label: label.into() };
        loop {
            let call = nomadd_rpc::connection::call(&*node.connection, Method::VolumeClaim, &request);
            let result: Result<VolumeClaimResponse, RpcError> =
                retry.run_step("its claim is being processed", call).await;
            let error = match result {
                Ok(VolumeClaimResponse { error: Some(error), .. }) => error,
                Ok(response) => return Ok(response),
                Err(error) => VolumeError { message: error.to_string(), retryable: error.is_transient() },
            };
            retry.back_off_or_fail(error).await?;
        }
    }
}

/// The backoff of one operation. Each new reason for waiting is reported once.
struct VolumeRetry<'a> {
    alloc: &'a AllocHandle,
    waiting_for: String,
    reported_reason: String,
    backoff: Backoff,
}

impl<'a> VolumeRetry<'a> {
    fn new(alloc: &'a AllocHandle, waiting_for: String) -> Self {
        let backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&alloc.runtime().random, 0.25);
        Self { alloc, waiting_for, reported_reason: String::new(), backoff }
    }

    /// Runs a step, and reports it if it is slow and no more specific reason has been reported.
    async fn run_step<T>(&mut self, reason: &str, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        if let Ok(output) = timeout(SLOW_STEP_THRESHOLD, &mut work).await {
            return output;
        }
        if self.reported_reason.is_empty() || !self.backoff.is_at_max() {
            self.report(reason.to_owned()).await;
        }
        work.await
    }

    async fn back_off_or_fail(&mut self, error: VolumeError) -> Result<(), VolumeError> {
        if !error.retryable {
            return Err(error);
        }
        self.report(error.message).await;
        self.backoff.sleep().await;
        Ok(())
    }

    /// Logs the reason instead of emitting an event, because dead tasks accept no more events.
    async fn log_and_back_off(&mut self, reason: String) {
        if reason != self.reported_reason {
            tracing::warn!(alloc = %self.alloc.id(), %reason, "an allocation is waiting for {}", self.waiting_for);
            self.reported_reason = reason;
        }
        self.backoff.sleep().await;
    }

    async fn report(&mut self, reason: String) {
        if reason != self.reported_reason {
            self.alloc.report_waiting(format!("Waiting for {}: {reason}", self.waiting_for)).await;
            self.reported_reason = reason;
        }
    }
}
