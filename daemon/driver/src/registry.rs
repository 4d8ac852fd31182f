//! The driver registry: fingerprints this node's drivers and dispatches each task to its driver.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use nomadd_runtime::{Runtime, mounts};
use nomadd_supervisor::{Handle, ProcessSpec, StartError, Supervisor, TaskHandleId, effective_uid, has_mount_api};
use serde_json::Value;

use crate::docker::{self, Docker, DockerConfig, DriverEvent};
use crate::exec::{self, Exec};
use crate::isolation::IsolationConfig;
use crate::java::{self, Java};
use crate::mock::{self, MockSpec};
use crate::qemu::{self, Qemu, QemuConfig};
use crate::raw_exec::{self, RawExec, RawExecConfig};
use crate::schema::ConfigError;
use crate::task::TaskContext;

/// Drivers that are reported as undetected unless the host has them.
const OPTIONAL_DRIVERS: [&str; 1] = ["qemu"];

/// The drivers' settings, from the agent's `plugin` blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DriverConfig {
    /// `plugin "raw_exec"`.
    pub raw_exec: RawExecConfig,
    /// `plugin "qemu"`.
    pub qemu: QemuConfig,
    /// `plugin "exec"`.
    pub exec: IsolationConfig,
    /// `plugin "java"`.
    pub java: IsolationConfig,
    /// `plugin "docker"`.
    pub docker: DockerConfig,
    /// The image store's directory. Without it the container drivers are unavailable.
    pub image_dir: Option<PathBuf>,
    /// `plugin "mock_driver"`.
    pub mock_driver: DriverState,
    /// The drivers that the operator allows or denies.
    pub filter: DriverFilter,
}

/// The `driver.allowlist` and `driver.denylist` of `client.options`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DriverFilter {
    /// The allowed drivers; empty allows all.
    pub allowed: BTreeSet<String>,
    /// The denied drivers.
    pub denied: BTreeSet<String>,
}

impl DriverFilter {
    fn allows(&self, driver: &str) -> bool {
        let is_listed = self.allowed.contains(driver);
        // Denying docker also denies its aliases, unless the allowlist names them.
        let is_denied_alias =
            !is_listed && docker::DRIVER_NAMES.contains(&driver) && self.denied.contains(docker::NAME);
        (is_listed || self.allowed.is_empty()) && !self.denied.contains(driver) && !is_denied_alias
    }
}

/// Whether a driver is enabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DriverState {
    /// Tasks may use it.
    Enabled,
    /// It is reported as not detected.
    #[default]
    Disabled,
}

/// The status that a node reports for a driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// Whether the driver is available.
    pub detected: bool,
    /// Whether the driver is healthy.
    pub healthy: bool,
    /// The health description.
    pub description: String,
    /// The node attributes, such as `driver.raw_exec = true`.
    pub attributes: BTreeMap<String, String>,
}

/// The features that a driver supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether `alloc signal` reaches the task.
    pub signals: Support,
    /// Whether `alloc exec` works.
    pub exec: Support,
    /// Whether the task sees host paths unchanged, so that `NOMAD_TASK_DIR` is a host path.
    pub host_paths: Support,
    /// Whether the task inherits the agent's environment, at the lowest precedence.
    pub host_environment: Support,
}

/// Whether something is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// Supported.
    Supported,
    /// Not supported.
    Unsupported,
}

/// A prepared task, ready to start.
#[derive(Debug)]
pub enum LaunchSpec {
    /// A process, which the `Supervisor` starts and monitors.
    Process(Box<ProcessSpec>),
    /// A virtual machine, which is stopped through a guest shutdown.
    VirtualMachine(Box<ProcessSpec>),
    /// A container, with the directory of its root file system.
    Container(Box<ProcessSpec>, PathBuf),
    /// A simulated task that runs inside the agent.
    Mock(Box<MockSpec>),
}

impl LaunchSpec {
    /// Starts the task.
    pub async fn start(self, supervisor: &dyn Supervisor, runtime: &Runtime) -> Result<Handle, StartError> {
        match self {
            Self::Process(spec) => supervisor.start(*spec).await,
            Self::VirtualMachine(spec) => {
                let directory = spec.working_directory.clone();
                Ok(qemu::wrap_vm(supervisor.start(*spec).await?, &directory))
            }
            Self::Container(spec, container_directory) => {
                Ok(docker::wrap_container(supervisor.start(*spec).await?, container_directory))
            }
            Self::Mock(spec) => spec.start(runtime).await,
        }
    }
}

/// An error from preparing a task.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The driver is not available on this node.
    #[error("driver {driver:?} is not available on this node{}", hint.as_ref().map(|word| format!("; did you mean {word:?}?")).unwrap_or_default())]
    NoDriver {
        /// The driver name from the job.
        driver: String,
        /// A similar name that is available.
        hint: Option<String>,
    },
    /// The configuration is invalid.
    #[error("failed driver config validation: {0}")]
    Config(#[from] ConfigError),
    /// The task's user does not exist.
    #[error("failed driver config validation: failed to identify user {0:?}: user: unknown user {0}")]
    UnknownUser(String),
    /// The user cannot be resolved or used.
    #[error("failed driver config validation: failed to identify user {user:?}: {reason}")]
    User {
        /// The user from the job.
        user: String,
        /// The cause.
        reason: String,
    },
    /// The operator forbids this user or group.
    #[error(
        "failed driver config validation: running as {kind} {id} is disallowed by the agent's {key} of driver {driver:?}"
    )]
    Denied {
        /// The driver.
        driver: &'static str,
        /// `uid` or `gid`.
        kind: &'static str,
        /// The denied ID.
        id: u32,
        /// The key of the agent's configuration.
        key: &'static str,
    },
    /// A volume cannot be mounted at its destination.
    #[error("volume {name:?} cannot be mounted: its destination {} {reason}", destination.display())]
    Volume {
        /// The volume's name in the job.
        name: String,
        /// The destination from the job.
        destination: PathBuf,
        /// The cause, phrased to follow the destination.
        reason: String,
    },
    /// The file system of a host directory is not mounted. The message names it.
    #[error("a host directory cannot be mounted: {0}")]
    NotMounted(String),
    /// The image cannot be fetched, or the container's files cannot be created.
    #[error("Failed to {operation} `{image}`: {reason}")]
    Image {
        /// The failed operation, such as `pull`.
        operation: &'static str,
        /// The image reference.
        image: String,
        /// The cause and the remedy.
        reason: String,
        /// Whether a retry may succeed.
        recoverable: bool,
    },
    /// The command is missing or not executable.
    #[error("failed to start task: {0}")]
    Program(#[from] nomadd_supervisor::program::ProgramError),
}

impl PrepareError {
    /// Whether a retry may succeed.
    pub fn is_recoverable(&self) -> bool {
        matches!(self, Self::Image { recoverable: true, .. } | Self::NotMounted(_))
    }

    /// Whether `message` is that of a failed image pull or load. Task events persist only the message, not the variant.
    pub fn is_image_fetch_message(message: &str) -> bool {
        ["Failed to pull ", "Failed to load "].iter().any(|prefix| message.starts_with(prefix))
    }
}

/// The drivers of this node.
#[derive(Debug)]
pub struct DriverRegistry {
    docker: Docker,
    raw_exec: RawExec,
    qemu: Qemu,
    exec: Exec,
    java: Java,
    mock_driver: DriverState,
    filter: DriverFilter,
    /// The reason why this host cannot isolate tasks, if any.
    isolation_error: Option<&'static str>,
}

impl DriverRegistry {
    /// Validates the plugin configurations and detects the drivers.
    pub fn new(config: &DriverConfig) -> Result<Self, ConfigError> {
        let mut docker = Docker::new(&config.docker, config.image_dir.as_deref());
        if let Some(reason) = isolation_error() {
            docker.disable(reason);
        }
        Ok(Self {
            docker,
            raw_exec: RawExec::new(&config.raw_exec)?,
            qemu: Qemu::new(&config.qemu),
            exec: Exec::new(&config.exec)?,
            java: Java::new(&config.java)?,
            mock_driver: config.mock_driver,
            filter: config.filter.clone(),
            isolation_error: isolation_error(),
        })
    }

    /// The names of the drivers that tasks may use here, sorted.
    pub fn available(&self) -> Vec<&'static str> {
        let state = |enabled: bool| if enabled { DriverState::Enabled } else { DriverState::Disabled };
        let can_isolate = self.isolation_error.is_none();
        let states = [
            (docker::NAME, state(self.docker.unavailable_reason().is_none())),
            (exec::NAME, state(can_isolate)),
            (java::NAME, state(can_isolate && self.java.version().is_some())),
            (mock::NAME, self.mock_driver),
            (docker::DRIVER_NAMES[1], state(self.docker.unavailable_reason().is_none())),
            (docker::DRIVER_NAMES[2], state(self.docker.unavailable_reason().is_none())),
            (raw_exec::NAME, self.raw_exec.state()),
            (qemu::NAME, state(self.qemu.is_installed())),
        ];
        let is_offered = |(name, driver_state): &(&str, DriverState)| {
            *driver_state == DriverState::Enabled && self.filter.allows(name)
        };
        states.into_iter().filter(is_offered).map(|(name, _)| name).collect()
    }

    /// Returns the status of every known driver, by name.
    pub fn fingerprint(&self) -> BTreeMap<String, Fingerprint> {
        let mut drivers = BTreeMap::new();
        for driver in OPTIONAL_DRIVERS {
            drivers.insert(driver.to_owned(), Fingerprint::undetected(""));
        }
        if self.qemu.is_installed() {
            drivers.insert(qemu::NAME.to_owned(), Fingerprint::healthy(qemu::NAME));
        }
        for driver in [exec::NAME, java::NAME, mock::NAME, raw_exec::NAME] {
            let isolated = [exec::NAME, java::NAME].contains(&driver);
            let report = match self.isolation_error.filter(|_| isolated) {
                _ if self.available().contains(&driver) => Fingerprint::healthy(driver),
                Some(reason) => Fingerprint::undetected(reason),
                // The host has no JVM.
                None if isolated => Fingerprint::undetected(""),
                None => Fingerprint::undetected("disabled"),
            };
            drivers.insert(driver.to_owned(), report);
        }
        for driver in docker::DRIVER_NAMES {
            let report = match self.docker.unavailable_reason() {
                Some(reason) => Fingerprint::undetected(reason),
                None => {
                    let mut report = Fingerprint::healthy(driver);
                    let driver_attributes = self.docker.attributes();
                    report.attributes.extend(
                        driver_attributes.map(|(attribute, value)| (format!("driver.{driver}.{attribute}"), value)),
                    );
                    report
                }
            };
            drivers.insert(driver.to_owned(), report);
        }
        if let (Some(java), Some(report)) =
            (self.java.version(), drivers.get_mut(java::NAME).filter(|java_report| java_report.detected))
        {
            let driver_attributes = [("version", &java.version), ("runtime", &java.runtime), ("vm", &java.vm)];
            report.attributes.extend(
                driver_attributes.map(|(attribute, value)| (format!("driver.java.{attribute}"), value.clone())),
            );
        }
        for (_, report) in drivers.iter_mut().filter(|(name, _)| !self.filter.allows(name)) {
            *report = Fingerprint::undetected("disabled by client.options");
        }
        drivers
    }

    /// Wraps the handle of a task that was found running after an agent restart, as its driver did at the start.
    pub fn recover_task(&self, driver: &str, id: &TaskHandleId, handle: Handle, task_directory: &Path) -> Handle {
        match driver {
            qemu::NAME => qemu::wrap_vm(handle, task_directory),
            name if docker::DRIVER_NAMES.contains(&name) => self.docker.recover_task(id, handle),
            _ => handle,
        }
    }

    /// Runs the driver's background monitoring for a task, which is the image's health check for containers. Never
    /// returns. `env` supplies the task's environment.
    pub async fn monitor(
        &self,
        driver: &str,
        id: &TaskHandleId,
        handle: &Handle,
        env: impl FnOnce() -> BTreeMap<String, String>,
        emit: impl FnMut(DriverEvent),
    ) {
        match docker::DRIVER_NAMES.contains(&driver) {
            // Boxed, so that the futures of other drivers' tasks do not reserve space for it.
            true => Box::pin(self.docker.monitor(id, handle, env, emit)).await,
            false => std::future::pending().await,
        }
    }

    /// Returns a driver's features, or `None` if it is unavailable.
    pub fn capabilities(&self, driver: &str) -> Option<Capabilities> {
        if !self.available().contains(&driver) {
            return None;
        }
        if driver == qemu::NAME {
            let supported = Support::Supported;
            return Some(Capabilities {
                signals: supported,
                exec: Support::Unsupported,
                host_paths: supported,
                host_environment: supported,
            });
        }
        let supported_by =
            |drivers: &[&str]| if drivers.contains(&driver) { Support::Supported } else { Support::Unsupported };
        Some(Capabilities {
            signals: Support::Supported,
            exec: match docker::DRIVER_NAMES.contains(&driver) {
                true => Support::Supported,
                false => supported_by(&[raw_exec::NAME, exec::NAME, java::NAME]),
            },
            host_paths: supported_by(&[raw_exec::NAME, mock::NAME]),
            host_environment: supported_by(&[raw_exec::NAME, exec::NAME, java::NAME]),
        })
    }

    /// Pulls a container task's image and emits progress; does nothing for other drivers. Dropping the future cancels
    /// the pull.
    pub async fn ensure_image(
        &self,
        driver: &str,
        config: &Value,
        task_directory: &Path,
        emit: impl FnMut(DriverEvent),
    ) -> Result<Option<nomadd_oci::Digest>, PrepareError> {
        match docker::DRIVER_NAMES.contains(&driver) && self.docker.unavailable_reason().is_none() {
            true => self.docker.ensure_image(driver, config, task_directory, emit).await.map(Some),
            false => Ok(None),
        }
    }

    /// Removes what the driver created for a task that has exited. Blocks.
    pub fn destroy_task(&self, task: &TaskHandleId) {
        self.docker.destroy_task(task);
    }

    /// Whether a driver's tasks access their files through host paths.
    pub fn runs_on_host(driver: &str) -> bool {
        [raw_exec::NAME, qemu::NAME].contains(&driver)
    }

    /// Whether a driver's tasks need clean-up after they exit.
    pub fn needs_cleanup(driver: &str) -> bool {
        docker::DRIVER_NAMES.contains(&driver)
    }

    /// Returns a driver's default `kill_signal`.
    pub fn default_kill_signal(driver: &str) -> &'static str {
        if docker::DRIVER_NAMES.contains(&driver) { "SIGTERM" } else { "SIGINT" }
    }

    /// Cleans up after tasks that are not in `tasks`, except those of another agent's allocations. Blocks.
    pub fn remove_orphans(&self, tasks: &[TaskHandleId], belongs_to_other_agent: impl Fn(&str) -> bool) {
        self.docker.remove_orphans(tasks, belongs_to_other_agent);
    }

    /// Removes images that have been unused for `image_delay`. Blocks, possibly for minutes.
    pub fn collect_expired_images(&self) {
        self.docker.collect_expired_images();
    }

    /// Removes all unused images. Blocks.
    pub fn collect_all_unused_images(&self) {
        self.docker.collect_all_unused_images();
    }

    /// Returns warnings about the values of a task's configuration that this node caps or ignores.
    pub fn warnings(&self, driver: &str, task: &TaskContext) -> Vec<String> {
        crate::warnings::for_task(driver, task, self.docker.pids_limit())
    }

    /// Prepares a task for its start. Blocks on small files and the user database, so call it on a blocking thread.
    pub fn prepare(&self, driver: &str, task: TaskContext) -> Result<LaunchSpec, PrepareError> {
        if !self.available().contains(&driver) {
            let hint = nomadd_taskconfig::suggest_driver_name(driver, self.available());
            return Err(PrepareError::NoDriver { driver: driver.to_owned(), hint });
        }
        // The disk may have been unmounted since the node advertised the volume.
        if let Some(missing) = task.volumes.iter().find_map(|volume| mounts::missing_mount_error(&volume.source)) {
            return Err(PrepareError::NotMounted(missing));
        }
        match driver {
            qemu::NAME => Ok(LaunchSpec::VirtualMachine(Box::new(self.qemu.prepare(task)?))),
            raw_exec::NAME => Ok(LaunchSpec::Process(Box::new(self.raw_exec.prepare(task)?))),
            exec::NAME => Ok(LaunchSpec::Process(Box::new(self.exec.prepare(task)?))),
            java::NAME => Ok(LaunchSpec::Process(Box::new(self.java.prepare(task)?))),
            name if docker::DRIVER_NAMES.contains(&name) => {
                let (process, container_directory) = self.docker.prepare(driver, task)?;
                Ok(LaunchSpec::Container(Box::new(process), container_directory))
            }
            _ => Ok(LaunchSpec::Mock(Box::new(MockSpec::read(task.id, &task.config, task.log)?))),
        }
    }
}

impl Fingerprint {
    fn healthy(driver: &str) -> Self {
        let attributes = BTreeMap::from([(format!("driver.{driver}"), "true".to_owned())]);
        Self { detected: true, healthy: true, description: "Healthy".to_owned(), attributes }
    }

    fn undetected(description: &str) -> Self {
        let description = description.to_owned();
        Self { detected: false, healthy: false, description, attributes: BTreeMap::new() }
    }
}

/// Returns the reason why this host cannot isolate tasks, if any.
fn isolation_error() -> Option<&'static str> {
    if effective_uid() != 0 {
        return Some("Driver must run as root");
    }
    (!has_mount_api()).then_some("Driver needs Linux 5.12 or later")
}

/// Validates a task's uninterpolated configuration, whether or not this node has the driver. Warnings are dropped.
pub fn validate_config(driver: &str, config: &Value) -> Result<(), nomadd_taskconfig::ValidateError> {
    nomadd_taskconfig::check(driver, config).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(raw_exec: DriverState) -> DriverRegistry {
        let raw_exec = RawExecConfig { enabled: raw_exec == DriverState::Enabled, ..RawExecConfig::default() };
        DriverRegistry::new(&DriverConfig { raw_exec, mock_driver: DriverState::Enabled, ..DriverConfig::default() })
            .unwrap()
    }

    #[test]
    fn fingerprint_reports_all_drivers_and_detects_only_available_ones() {
        let report = registry(DriverState::Disabled).fingerprint();
        assert_eq!(report.len(), 8);
        assert!(report["mock_driver"].detected && report["mock_driver"].healthy);
        assert_eq!(report["mock_driver"].attributes["driver.mock_driver"], "true");
        assert_eq!((report["raw_exec"].detected, report["raw_exec"].description.as_str()), (false, "disabled"));
        assert!(!report["docker"].detected);
        let isolated = effective_uid() == 0 && has_mount_api();
        assert_eq!(report["exec"].detected, isolated);
        assert_eq!(report["exec"].attributes.contains_key("driver.exec"), isolated);
        let enabled = registry(DriverState::Enabled);
        assert!(["mock_driver", "raw_exec"].iter().all(|name| enabled.available().contains(name)));
    }

    #[test]
    fn denying_docker_also_denies_oci_and_podman() {
        let allowed_drivers = |allowed: &[&str], denied: &str| {
            let allowed = allowed.iter().map(ToString::to_string).collect();
            let filter = DriverFilter { allowed, denied: BTreeSet::from([denied.to_owned()]) };
            ["docker", "oci", "podman", "exec"].map(|driver| filter.allows(driver))
        };
        assert_eq!(allowed_drivers(&[], "docker"), [false, false, false, true]);
        assert_eq!(allowed_drivers(&[], "podman"), [true, true, false, true]);
        assert_eq!(
            allowed_drivers(&["podman", "exec"], "docker"),
            [false, false, true, true],
            "the allowlist overrides a denied alias"
        );
    }
}
