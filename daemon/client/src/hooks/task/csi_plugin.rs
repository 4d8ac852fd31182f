//! Runs a task as a CSI plugin: gives it its directories, probes it, and registers it with the node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_driver::TaskVolume;
use nomadd_model::spec::TaskCSIPluginConfig;
use nomadd_model::{CSIInfo, Task, TaskEventKind};
use nomadd_runtime::Backoff;
use nomadd_supervisor::container::{Access, Propagation};
use nomadd_volume::csi::{CsiClient, Plugin, PluginKind, fingerprint};
use tokio::time::{Instant, sleep, timeout};

use crate::hooks::{BackgroundTask, PrestartOutput, PrestartReason, RestartKind, StartFailure, TaskHandle, TaskHook};
use crate::storage::{Storage, StorageError};

const SOCKET: &str = "csi.sock";
const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff between probes of a plugin that is starting.
const MIN_PROBE_BACKOFF: Duration = Duration::from_millis(10);
const MAX_PROBE_BACKOFF: Duration = Duration::from_secs(1);
const HEALTHY_INTERVAL: Duration = Duration::from_secs(30);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(5);
/// How long the allocations that use the plugin's volumes get to start stopping together with it, as at a shutdown.
const STOP_GRACE: Duration = Duration::from_millis(250);
/// How long a plugin's stop is delayed so that it can unmount the volumes of those allocations.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

struct CsiPluginHook {
    storage: Arc<Storage>,
    config: TaskCSIPluginConfig,
    /// Whether the task sees the host's paths instead of mounts.
    uses_host_paths: bool,
    monitor: Option<BackgroundTask>,
}

pub(super) fn hook(task: &Task, storage: &Arc<Storage>) -> Option<Box<dyn TaskHook>> {
    let (config, uses_host_paths) = (task.csi_plugin_config.clone()?, task.driver == "raw_exec");
    Some(Box::new(CsiPluginHook { storage: Arc::clone(storage), config, uses_host_paths, monitor: None }))
}

#[async_trait]
impl TaskHook for CsiPluginHook {
    fn name(&self) -> &'static str {
        "csi_plugin"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        let kind = PluginKind::parse(&self.config.kind).ok_or_else(|| {
            StartFailure::fatal(format!("csi_plugin: type {:?} is not controller, node or monolith", self.config.kind))
        })?;
        let socket_dir = self.storage.socket_dir(&instance_name(task));
        let mount_dir = if self.uses_host_paths { socket_dir.clone() } else { self.config.mount_dir.as_str().into() };
        if !task.definition().env.contains_key("CSI_ENDPOINT") {
            let endpoint = format!("unix://{}", mount_dir.join(SOCKET).display());
            task.set_environment(BTreeMap::from([("CSI_ENDPOINT".to_owned(), endpoint)]));
        }
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let start_failure = |error: StorageError| StartFailure::recoverable(format!("csi_plugin: {error}"));
        self.storage.create_socket_dir(&instance_name(task)).await.map_err(start_failure)?;
        let mut mounts = vec![(socket_dir, mount_dir, Propagation::Private)];
        if kind != PluginKind::Controller {
            self.storage.create_base_dir(&self.config.id).await.map_err(start_failure)?;
            let base_dir = self.storage.volume_publisher.base_dir(&self.config.id);
            mounts.push((base_dir, self.base_dir(), Propagation::Bidirectional));
            // Devices that are attached later appear only in the host's /dev. The driver decides who may be privileged.
            if task.definition().driver == "docker" && task.driver_config()["privileged"] == true {
                mounts.push(("/dev".into(), "/dev".into(), Propagation::Private));
            }
        }
        if !self.uses_host_paths {
            start.mounts.extend(mounts.into_iter().map(|(source, destination, propagation)| TaskVolume {
                name: "csi_plugin".to_owned(),
                source,
                destination,
                access: Access::ReadWrite,
                propagation,
            }));
        }
        Ok(())
    }

    async fn poststart(&mut self, task: &TaskHandle) {
        let Some(kind) = PluginKind::parse(&self.config.kind) else { return };
        let plugin = Plugin {
            client: CsiClient::new(self.storage.socket_dir(&instance_name(task)).join(SOCKET)),
            info: CSIInfo { plugin_id: self.config.id.clone(), ..CSIInfo::default() },
            base_dir: self.base_dir(),
            generation: self.storage.next_generation(),
        };
        let health_timeout = Some(self.config.health_timeout.to_std()).filter(|duration| !duration.is_zero());
        let monitor = PluginMonitor { storage: Arc::clone(&self.storage), task: task.clone(), kind, plugin };
        self.monitor = Some(task.alloc().spawn(monitor.run(health_timeout.unwrap_or(DEFAULT_HEALTH_TIMEOUT))));
    }

    async fn pre_kill(&mut self, task: &TaskHandle) {
        let (publisher, id) = (&self.storage.volume_publisher, &self.config.id);
        if PluginKind::parse(&self.config.kind) != Some(PluginKind::Controller) && publisher.has_volumes(id) {
            sleep(STOP_GRACE).await;
            drop(timeout(RELEASE_TIMEOUT, publisher.wait_for_releases(id, task.alloc().id())).await);
        }
    }

    async fn exited(&mut self, task: &TaskHandle) {
        self.monitor = None;
        self.storage.set_plugin(&instance_name(task), None);
    }

    async fn stop(&mut self, task: &TaskHandle) {
        self.exited(task).await;
        if let Err(error) = self.storage.remove_socket_dir(&instance_name(task)).await {
            tracing::warn!(%error, plugin = self.config.id, "cannot remove a CSI plugin's socket directory");
        }
    }
}

impl CsiPluginHook {
    /// The *base directory*, below which the plugin stages and publishes volumes, as the plugin sees it.
    fn base_dir(&self) -> PathBuf {
        if self.uses_host_paths {
            return self.storage.volume_publisher.base_dir(&self.config.id);
        }
        self.config.stage_publish_base_dir.as_str().into()
    }
}

/// Names one instance of a plugin. It is short, because a `raw_exec` plugin has it in the 107 bytes of its socket's
/// path.
fn instance_name(task: &TaskHandle) -> String {
    let id = task.alloc().id().to_string().replace('-', "");
    format!("{}-{}", id.get(..16).unwrap_or(&id), task.name())
}

/// Probes one process of a plugin, for as long as it runs. The plugin's `generation` is higher for an instance that
/// starts later, and calls go to the highest.
struct PluginMonitor {
    storage: Arc<Storage>,
    task: TaskHandle,
    kind: PluginKind,
    plugin: Plugin,
}

impl PluginMonitor {
    async fn run(mut self, health_timeout: Duration) {
        match self.first_fingerprint(health_timeout).await {
            Ok(info) => self.report(info).await,
            Err(error) => {
                let reason = format!("CSI plugin did not become healthy within {health_timeout:?}: {error}");
                self.task.emit(TaskEventKind::PluginUnhealthy, reason.clone()).await;
                return self.task.restart(reason, RestartKind::Failure).await;
            }
        }
        loop {
            let last = &self.plugin.info;
            sleep(if last.healthy { HEALTHY_INTERVAL } else { UNHEALTHY_INTERVAL }).await;
            let info = fingerprint(&self.plugin.client, self.kind, Some(last)).await;
            let info = info.unwrap_or_else(|probe_error| CSIInfo {
                healthy: false,
                health_description: probe_error.to_string(),
                ..last.clone()
            });
            // Only a change is reported, because each one costs a write to the Raft log.
            if info != *last {
                self.report(info).await;
            }
        }
    }

    async fn first_fingerprint(&self, health_timeout: Duration) -> Result<CSIInfo, StorageError> {
        let (started, mut backoff) = (Instant::now(), Backoff::new(MIN_PROBE_BACKOFF, MAX_PROBE_BACKOFF));
        loop {
            match fingerprint(&self.plugin.client, self.kind, None).await {
                Err(_) if started.elapsed() < health_timeout => backoff.sleep().await,
                result => return result,
            }
        }
    }

    async fn report(&mut self, info: CSIInfo) {
        let (alloc, was_healthy) = (self.task.alloc(), self.plugin.info.healthy);
        let (plugin_id, update_time) = (self.plugin.info.plugin_id.clone(), alloc.runtime().clock.now());
        self.plugin.info = CSIInfo { plugin_id, alloc_id: alloc.id().to_string(), update_time, ..info };
        self.storage.set_plugin(&instance_name(&self.task), Some(self.plugin.clone()));
        let CSIInfo { plugin_id, healthy, health_description, .. } = &self.plugin.info;
        match (was_healthy, healthy) {
            (false, true) => self.task.emit(TaskEventKind::PluginHealthy, format!("plugin: {plugin_id}")).await,
            (true, false) => self.task.emit(TaskEventKind::PluginUnhealthy, health_description.clone()).await,
            _ => {}
        }
    }
}
