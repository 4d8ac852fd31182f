//! All drivers of this node: which are there, what their configurations may hold, and what a task's comes to.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use nomadd_runtime::{Runtime, mounts};
use nomadd_supervisor::{Handle, ProcessSpec, StartError, Supervisor, TaskHandleId, mounts_by_descriptor, user_id};
use serde_json::Value;

use crate::docker::{self, Docker, DockerConfig, Notice};
use crate::exec::{self, Exec};
use crate::isolation::IsolationConfig;
use crate::java::{self, Java};
use crate::mock::{self, MockSpec};
use crate::qemu::{self, Qemu, QemuConfig};
use crate::raw_exec::{self, RawExec, RawExecConfig};
use crate::schema::ConfigError;
use crate::task::TaskContext;

/// Drivers that Nomad has and this build or this host may not have.
const ABSENT: [&str; 1] = ["qemu"];

/// How the drivers are set up (`plugin` blocks of the agent's configuration).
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
    /// Where the images of containers are kept; without it there are no containers.
    pub images: Option<PathBuf>,
    /// `plugin "mock_driver"`.
    pub mock_driver: Switch,
    /// Those that the operator wants at all.
    pub selection: Selection,
}

/// Which drivers tasks may use, whatever the host has: `driver.allowlist` and `driver.denylist` of `client.options`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// These only; all where none is named.
    pub allowed: BTreeSet<String>,
    /// None of these.
    pub denied: BTreeSet<String>,
}

impl Selection {
    fn has(&self, driver: &str) -> bool {
        let is_named = self.allowed.contains(driver);
        // Who denies docker means its containers, and these have other names, too.
        let is_docker = !is_named && docker::NAMES.contains(&driver) && self.denied.contains(docker::NAME);
        (is_named || self.allowed.is_empty()) && !self.denied.contains(driver) && !is_docker
    }
}

/// Whether a driver is offered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Switch {
    /// Tasks may use it.
    On,
    /// It is reported as not detected.
    #[default]
    Off,
}

/// What a node says about a driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// Whether it is there.
    pub detected: bool,
    /// Whether it works.
    pub healthy: bool,
    /// Why, in words.
    pub description: String,
    /// Its attributes (`driver.raw_exec = true`).
    pub attributes: BTreeMap<String, String>,
}

/// What a driver can do with a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether `alloc signal` reaches the task.
    pub signals: Support,
    /// Whether `alloc exec` runs commands beside it.
    pub exec: Support,
    /// Whether the task sees the host's directories by their own paths, so that `NOMAD_TASK_DIR` is a host path.
    pub host_paths: Support,
    /// Whether the agent's own environment is passed on, below everything else.
    pub host_environment: Support,
}

/// Whether something is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// It is.
    Yes,
    /// It is not.
    No,
}

/// What a task comes to.
#[derive(Debug)]
pub enum Launch {
    /// A process, for the supervisor.
    Process(Box<ProcessSpec>),
    /// A process that is a virtual machine; its stop presses the power button.
    Machine(Box<ProcessSpec>),
    /// A process in a container of an image, and the folder of its root.
    Container(Box<ProcessSpec>, PathBuf),
    /// A task that only pretends, in this process.
    Mock(Box<MockSpec>),
}

impl Launch {
    /// Starts it.
    pub async fn start(self, supervisor: &dyn Supervisor, runtime: &Runtime) -> Result<Handle, StartError> {
        match self {
            Self::Process(spec) => supervisor.start(*spec).await,
            Self::Machine(spec) => {
                let directory = spec.working_directory.clone();
                Ok(qemu::wrap(supervisor.start(*spec).await?, &directory))
            }
            Self::Container(spec, root) => Ok(docker::wrap(supervisor.start(*spec).await?, root)),
            Self::Mock(spec) => spec.start(runtime).await,
        }
    }
}

/// Why a task cannot be prepared.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// No such driver here.
    #[error("driver {driver:?} is not available on this node{}", hint.as_ref().map(|word| format!("; did you mean {word:?}?")).unwrap_or_default())]
    NoDriver {
        /// As the job wrote it.
        driver: String,
        /// What was likely meant.
        hint: Option<String>,
    },
    /// The configuration is wrong.
    #[error("failed driver config validation: {0}")]
    Config(#[from] ConfigError),
    /// The task's user does not exist.
    #[error("failed driver config validation: failed to identify user {0:?}: user: unknown user {0}")]
    UnknownUser(String),
    /// The user database could not be asked.
    #[error("failed driver config validation: failed to identify user {user:?}: {reason}")]
    User {
        /// As the job wrote it.
        user: String,
        /// What went wrong.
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
        /// Which one.
        id: u32,
        /// The key of the agent's configuration.
        key: &'static str,
    },
    /// A volume cannot be where the job wants it.
    #[error("volume {name:?} cannot be mounted: its destination {} {reason}", destination.display())]
    Volume {
        /// The volume's name in the job.
        name: String,
        /// Where the job wants it.
        destination: PathBuf,
        /// A clause that follows the destination.
        reason: String,
    },
    /// The disk is not there that a folder of the host belongs on: a sentence says which.
    #[error("a host directory cannot be mounted: {0}")]
    NotMounted(String),
    /// The image of a container, or its root.
    #[error("Failed to {what} `{image}`: {reason}")]
    Image {
        /// What was tried.
        what: &'static str,
        /// As people write it.
        image: String,
        /// A clause: what went wrong, and what to do.
        reason: String,
        /// Whether trying again can help.
        recoverable: bool,
    },
    /// The command names no program.
    #[error("failed to start task: {0}")]
    Program(#[from] nomadd_supervisor::program::ProgramError),
}

impl PrepareError {
    /// Whether trying again can help.
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Image { recoverable: true, .. } | Self::NotMounted(_))
    }
}

/// The drivers of this node.
#[derive(Debug)]
pub struct Registry {
    docker: Docker,
    raw_exec: RawExec,
    qemu: Qemu,
    exec: Exec,
    java: Java,
    mock_driver: Switch,
    selection: Selection,
    /// Why tasks cannot be isolated here.
    isolation_error: Option<&'static str>,
}

impl Registry {
    /// Checks the drivers' own configuration.
    pub fn new(config: &DriverConfig) -> Result<Self, ConfigError> {
        let mut docker = Docker::new(&config.docker, config.images.as_deref());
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
            selection: config.selection.clone(),
            isolation_error: isolation_error(),
        })
    }

    /// The names of the drivers that tasks may use here, sorted.
    pub fn available(&self) -> Vec<&'static str> {
        let on = |is: bool| if is { Switch::On } else { Switch::Off };
        let isolation = self.isolation_error.is_none();
        let switches = [
            (docker::NAME, on(self.docker.absent().is_none())),
            (exec::NAME, on(isolation)),
            (java::NAME, on(isolation && self.java.version().is_some())),
            (mock::NAME, self.mock_driver),
            (docker::NAMES[1], on(self.docker.absent().is_none())),
            (docker::NAMES[2], on(self.docker.absent().is_none())),
            (raw_exec::NAME, self.raw_exec.switch()),
            (qemu::NAME, on(self.qemu.is_installed())),
        ];
        let is_offered = |(name, switch): &(&str, Switch)| *switch == Switch::On && self.selection.has(name);
        switches.into_iter().filter(is_offered).map(|(name, _)| name).collect()
    }

    /// What the node reports, every known driver by name.
    pub fn fingerprint(&self) -> BTreeMap<String, Fingerprint> {
        let mut drivers = BTreeMap::new();
        for driver in ABSENT {
            drivers.insert(driver.to_owned(), Fingerprint::absent(""));
        }
        if self.qemu.is_installed() {
            drivers.insert(qemu::NAME.to_owned(), Fingerprint::healthy(qemu::NAME));
        }
        for driver in [exec::NAME, java::NAME, mock::NAME, raw_exec::NAME] {
            let isolated = [exec::NAME, java::NAME].contains(&driver);
            let report = match self.isolation_error.filter(|_| isolated) {
                _ if self.available().contains(&driver) => Fingerprint::healthy(driver),
                Some(reason) => Fingerprint::absent(reason),
                // No Java is on this host.
                None if isolated => Fingerprint::absent(""),
                None => Fingerprint::absent("disabled"),
            };
            drivers.insert(driver.to_owned(), report);
        }
        for driver in docker::NAMES {
            let report = match self.docker.absent() {
                Some(reason) => Fingerprint::absent(reason),
                None => {
                    let mut report = Fingerprint::healthy(driver);
                    let facts = self.docker.attributes();
                    report.attributes.extend(facts.map(|(fact, value)| (format!("driver.{driver}.{fact}"), value)));
                    report
                }
            };
            drivers.insert(driver.to_owned(), report);
        }
        if let (Some(java), Some(report)) = (self.java.version(), drivers.get_mut(java::NAME).filter(|it| it.detected))
        {
            let facts = [("version", &java.version), ("runtime", &java.runtime), ("vm", &java.vm)];
            report.attributes.extend(facts.map(|(fact, value)| (format!("driver.java.{fact}"), value.clone())));
        }
        for (_, report) in drivers.iter_mut().filter(|(name, _)| !self.selection.has(name)) {
            *report = Fingerprint::absent("disabled by client.options");
        }
        drivers
    }

    /// The handle on a task that was found again, as its start gave it.
    pub fn again(&self, driver: &str, id: &TaskHandleId, handle: Handle, task_directory: &Path) -> Handle {
        match driver {
            qemu::NAME => qemu::wrap(handle, task_directory),
            name if docker::NAMES.contains(&name) => self.docker.again(id, handle),
            _ => handle,
        }
    }

    /// Looks after a task as its driver does while it runs, and tells what is to be told; ends never. `env` answers the
    /// task's variables.
    pub async fn attend(
        &self,
        driver: &str,
        id: &TaskHandleId,
        handle: &Handle,
        env: impl FnOnce() -> BTreeMap<String, String>,
        emit: impl FnMut(Notice),
    ) {
        match docker::NAMES.contains(&driver) {
            // In a box: every task of every driver has room for what stands here.
            true => Box::pin(self.docker.attend(id, handle, env, emit)).await,
            false => std::future::pending().await,
        }
    }

    /// What a driver can do; `None` for one that is not here.
    pub fn capabilities(&self, driver: &str) -> Option<Capabilities> {
        if !self.available().contains(&driver) {
            return None;
        }
        if driver == qemu::NAME {
            let yes = Support::Yes;
            return Some(Capabilities { signals: yes, exec: Support::No, host_paths: yes, host_environment: yes });
        }
        let of = |drivers: &[&str]| if drivers.contains(&driver) { Support::Yes } else { Support::No };
        Some(Capabilities {
            signals: Support::Yes,
            exec: match docker::NAMES.contains(&driver) {
                true => Support::Yes,
                false => of(&[raw_exec::NAME, exec::NAME, java::NAME]),
            },
            host_paths: of(&[raw_exec::NAME, mock::NAME]),
            host_environment: of(&[raw_exec::NAME, exec::NAME, java::NAME]),
        })
    }

    /// Brings what a task needs before it can be prepared: the image of a container. Tells how that goes; dropping it ends it.
    pub async fn bring(
        &self,
        driver: &str,
        config: &Value,
        task_directory: &Path,
        emit: impl FnMut(Notice),
    ) -> Result<Option<nomadd_oci::Digest>, PrepareError> {
        match docker::NAMES.contains(&driver) && self.docker.absent().is_none() {
            true => self.docker.image(driver, config, task_directory, emit).await.map(Some),
            false => Ok(None),
        }
    }

    /// A task has ended: what was made for it goes. Blocks.
    pub fn ended(&self, task: &TaskHandleId) {
        self.docker.ended(task);
    }

    /// Whether a driver's tasks are processes of the host, which reach their files by its paths.
    pub fn runs_on_host(driver: &str) -> bool {
        [raw_exec::NAME, qemu::NAME].contains(&driver)
    }

    /// Whether a driver's tasks leave something behind that `ended` removes.
    pub fn leaves(driver: &str) -> bool {
        docker::NAMES.contains(&driver)
    }

    /// The signal that ends a driver's tasks when the job names none.
    pub fn usual_signal(driver: &str) -> &'static str {
        if docker::NAMES.contains(&driver) { "SIGTERM" } else { "SIGINT" }
    }

    /// Removes what tasks that are not in the list left, but nothing of an allocation that is another agent's. Blocks.
    pub fn sweep(&self, tasks: &[TaskHandleId], is_others: impl Fn(&str) -> bool) {
        self.docker.sweep(tasks, is_others);
    }

    /// Removes images that nothing has used for long, which may take minutes. Blocks.
    pub fn collect_old_images(&self) {
        self.docker.collect_expired();
    }

    /// Removes all images that nothing uses. Blocks.
    pub fn collect_garbage(&self) {
        self.docker.collect_all();
    }

    /// Returns warnings about the values of a task's configuration that this node caps or ignores.
    pub fn warnings(&self, driver: &str, task: &TaskContext) -> Vec<String> {
        crate::warnings::of_task(driver, task, self.docker.pids_limit())
    }

    /// What a task comes to. Blocks for small files and the user database: call it on a thread that may.
    pub fn prepare(&self, driver: &str, task: TaskContext) -> Result<Launch, PrepareError> {
        if !self.available().contains(&driver) {
            let hint = nomadd_taskconfig::intended_driver(driver, self.available());
            return Err(PrepareError::NoDriver { driver: driver.to_owned(), hint });
        }
        // A disk may have gone since the node offered the volume.
        if let Some(missing) = task.volumes.iter().find_map(|volume| mounts::missing(&volume.source)) {
            return Err(PrepareError::NotMounted(missing));
        }
        match driver {
            qemu::NAME => Ok(Launch::Machine(Box::new(self.qemu.prepare(task)?))),
            raw_exec::NAME => Ok(Launch::Process(Box::new(self.raw_exec.prepare(task)?))),
            exec::NAME => Ok(Launch::Process(Box::new(self.exec.prepare(task)?))),
            java::NAME => Ok(Launch::Process(Box::new(self.java.prepare(task)?))),
            name if docker::NAMES.contains(&name) => {
                let (process, root) = self.docker.prepare(driver, task)?;
                Ok(Launch::Container(Box::new(process), root))
            }
            _ => Ok(Launch::Mock(Box::new(MockSpec::read(task.id, &task.config, task.log)?))),
        }
    }
}

impl Fingerprint {
    fn healthy(driver: &str) -> Self {
        let attributes = BTreeMap::from([(format!("driver.{driver}"), "true".to_owned())]);
        Self { detected: true, healthy: true, description: "Healthy".to_owned(), attributes }
    }

    fn absent(description: &str) -> Self {
        let description = description.to_owned();
        Self { detected: false, healthy: false, description, attributes: BTreeMap::new() }
    }
}

/// Why tasks cannot be isolated on this host, if so.
fn isolation_error() -> Option<&'static str> {
    if user_id() != 0 {
        return Some("Driver must run as root");
    }
    (!mounts_by_descriptor()).then_some("Driver needs Linux 5.12 or later")
}

/// Checks a task's configuration as it was written, whatever drivers this node offers, and drops the warnings.
pub fn validate_config(driver: &str, config: &Value) -> Result<(), nomadd_taskconfig::ValidateError> {
    nomadd_taskconfig::check(driver, config).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registry(raw_exec: Switch) -> Registry {
        let raw_exec = RawExecConfig { enabled: raw_exec == Switch::On, ..RawExecConfig::default() };
        Registry::new(&DriverConfig { raw_exec, mock_driver: Switch::On, ..DriverConfig::default() }).unwrap()
    }

    #[test]
    fn every_known_driver_is_reported_and_only_those_here_are_detected() {
        let report = registry(Switch::Off).fingerprint();
        assert_eq!(report.len(), 8);
        assert!(report["mock_driver"].detected && report["mock_driver"].healthy);
        assert_eq!(report["mock_driver"].attributes["driver.mock_driver"], "true");
        assert_eq!((report["raw_exec"].detected, report["raw_exec"].description.as_str()), (false, "disabled"));
        assert!(!report["docker"].detected);
        let isolated = user_id() == 0 && mounts_by_descriptor();
        assert_eq!(report["exec"].detected, isolated);
        assert_eq!(report["exec"].attributes.contains_key("driver.exec"), isolated);
        let on = registry(Switch::On);
        assert!(["mock_driver", "raw_exec"].iter().all(|name| on.available().contains(name)));
    }

    #[test]
    fn denying_docker_also_denies_oci_and_podman() {
        let has = |allowed: &[&str], denied: &str| {
            let allowed = allowed.iter().map(ToString::to_string).collect();
            let selection = Selection { allowed, denied: BTreeSet::from([denied.to_owned()]) };
            ["docker", "oci", "podman", "exec"].map(|driver| selection.has(driver))
        };
        assert_eq!(has(&[], "docker"), [false, false, false, true]);
        assert_eq!(has(&[], "podman"), [true, true, false, true]);
        assert_eq!(has(&["podman", "exec"], "docker"), [false, false, true, true], "one that is allowed by name");
    }
}
