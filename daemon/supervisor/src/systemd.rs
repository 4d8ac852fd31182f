//! The systemd supervisor. Each task is a transient service, in one slice per allocation. The service's main process is
//! the executor, which starts and monitors the task. systemd creates the cgroups and writes the limits, and the
//! executor otherwise works as it does without systemd. The agent talks to the executor directly, so a running task
//! needs neither D-Bus nor the agent.
//!
//! D-Bus is only used to start units, to set the weight of an existing slice, and to list and kill leftover units. A
//! task's exit status is in the executor's files.

mod bus;
mod manager;
pub(crate) mod name;
mod properties;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_executor::spec::{Cgroup, CgroupOwner, UnitHierarchy, UnitSpec};
use nomadd_runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};
use zbus::{OwnedObjectPath, Variant};

use crate::cgroup::{self, CgroupPlan, Cgroups, Controller, ControllerRoot, EnforcedLimits, Hierarchies};
use crate::connection::Parentage;
use crate::direct::{SetupError, SupervisorConfig};
use crate::executor_manager::{self, ExecutorManager};
use crate::process::{AdoptError, AdoptOutcome, Handle, LossReason, Supervisor};
use crate::spec::{Limits, ProcessSpec, Rlimit, TaskHandleId};
use crate::start::StartError;
use crate::sys;
use bus::{Attempts, Bus, invalid_response};
use manager::ServiceManager;
use name::ParentSlice;
use properties::{CgroupVersion, HostState, UnitPlacement};

pub use bus::BusError;

/// The file in the state directory that names the task's unit.
const UNIT_FILE: &str = "executor.unit";
/// The timeout for a new unit's executor to respond. The host may be starting hundreds of units.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for a killed unit to disappear.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(15);

/// A reason that the systemd supervisor is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    /// The host uses another init system.
    #[error("this host was not booted with systemd (/run/systemd/system does not exist)")]
    NotBooted,
    /// The agent is not root, and its user has no service manager.
    #[error("the agent is not root, and user {0} has no running service manager (`loginctl enable-linger` starts it)")]
    NoUserManager(u32),
    /// The parent is not a slice.
    #[error("the cgroup parent {0:?} is not a slice: a name like nomad.slice, or a.slice/a-b.slice, is expected")]
    InvalidParent(String),
    /// D-Bus is unreachable.
    #[error(
        "systemd cannot be reached over D-Bus (install the package dbus, or dbus-user-session if the agent is not \
         root)"
    )]
    Bus(#[from] BusError),
    /// D-Bus cannot pass the socket that each task start needs.
    #[error(
        "D-Bus cannot pass a socket to systemd; older SELinux policies forbid that (update the package \
         selinux-policy)"
    )]
    FdPassing(#[source] BusError),
    /// The slices' drop-in files cannot be written.
    #[error("cannot write {}", path.display())]
    DropIn {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The setup common to both supervisors failed.
    #[error(transparent)]
    Setup(#[from] SetupError),
}

/// The systemd supervisor. Share it through an `Arc`.
pub struct Systemd {
    executors: ExecutorManager,
    service_manager: ServiceManager,
    bus: Bus,
    parent_slice: ParentSlice,
    hierarchies: Hierarchies,
    cgroup_version: CgroupVersion,
    enforcement: EnforcedLimits,
    /// Whether an allocation's slice can be created with its CPU weight.
    supports_slice_weights: bool,
    /// The v1 cpuset hierarchy, which systemd does not manage.
    cpuset_cgroups: Option<Cgroups>,
    /// The resource limits that tasks would inherit if the agent spawned them.
    rlimits: Vec<Rlimit>,
    /// The agent's own service unit, if it runs as one.
    agent_service: Option<String>,
    /// Whether the agent's service is stopping. systemd would delay a unit ordered before it until the stop has
    /// finished.
    is_agent_stopping: AtomicBool,
}

impl Systemd {
    /// Checks that tasks can run as units on this host, and prepares their slices.
    pub async fn connect(config: &SupervisorConfig, runtime: Runtime) -> Result<Self, SystemdError> {
        let service_manager = ServiceManager::detect()?;
        let parent = &config.cgroup_parent;
        let parent_slice =
            ParentSlice::from_cgroup(parent).ok_or_else(|| SystemdError::InvalidParent(parent.clone()))?;
        let executors = ExecutorManager::new(config, runtime.clone())?;
        let (bus, systemd_version) = Bus::connect(&service_manager, runtime).await?;
        if let Ok((_agent_socket, executor_socket)) = executor_manager::control_sockets() {
            bus.probe_fd_passing(&executor_socket).await.map_err(SystemdError::FdPassing)?;
        }
        if write_drop_ins(&service_manager, &parent_slice)? && bus.unit_path(&parent_slice.unit()).await.is_ok() {
            // Tasks of an earlier release keep the slice loaded, so it needs a reload to pick up its drop-ins.
            drop(bus.call_manager("Reload", &()).await);
        }
        service_manager.warn_if_not_lingering();
        let hierarchies = service_manager.hierarchies();
        let cgroup_version = match hierarchies.root_of(Controller::Memory) {
            Some(ControllerRoot::V1(_)) => CgroupVersion::Legacy,
            _ => CgroupVersion::Unified,
        };
        let cpuset_cgroups =
            hierarchies.cpuset_only().map(|cpuset_hierarchy| Cgroups::prepare(cpuset_hierarchy, parent));
        let enforcement = enforcement(&hierarchies, cpuset_cgroups.as_ref());
        for (controller, reason) in enforcement.missing() {
            tracing::warn!(%controller, reason, "limits of this cgroup controller are not enforced on this host");
        }
        tracing::info!(systemd_version, ?cgroup_version, slice = parent, "tasks run as systemd units");
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let (agent_service, rlimits) =
            (name::own_service(&cgroups, &service_manager).map(str::to_owned), sys::resource_limits());
        let (supports_slice_weights, is_agent_stopping) =
            (supports_slice_weights(&systemd_version), AtomicBool::new(false));
        Ok(Self {
            executors,
            service_manager,
            bus,
            parent_slice,
            hierarchies,
            cgroup_version,
            enforcement,
            supports_slice_weights,
            cpuset_cgroups,
            rlimits,
            agent_service,
            is_agent_stopping,
        })
    }

    /// Plans the cgroups for the executor's specification.
    fn plan_cgroups(&self, spec: &ProcessSpec, unit: &str) -> Result<executor_manager::TaskCgroups, StartError> {
        if let Some(cgroup_override) = &spec.cgroup_override {
            return Ok(executor_manager::TaskCgroups {
                plan: cgroup::plan_for_override(&self.hierarchies, cgroup_override)?,
                unit: None,
            });
        }
        let core_limits = Limits { cores: spec.limits.cores.clone(), ..Limits::default() };
        let plan = match &self.cpuset_cgroups {
            Some(cgroups) if core_limits.cores.is_some() => cgroups.plan(&spec.id, &core_limits, None)?,
            _ => {
                cgroup::check_cores(&core_limits)?;
                CgroupPlan::default()
            }
        };
        let roots = self.hierarchies.unit_hierarchies(&spec.limits);
        let hierarchies =
            roots.into_iter().map(|(controller, root, settings)| UnitHierarchy { controller, root, settings });
        let unit = UnitSpec { name: unit.to_owned(), hierarchies: hierarchies.collect() };
        Ok(executor_manager::TaskCgroups { plan, unit: Some(unit) })
    }

    /// Starts the task under this unit name. Returns `None` if the name belongs to something else.
    async fn start_with_unit_name(&self, unit: &str, spec: &ProcessSpec) -> Result<Option<Handle>, StartError> {
        let cgroups = self.plan_cgroups(spec, unit)?;
        let plan = cgroups.plan.clone();
        let result = self.start_unit(unit, cgroups, spec).await;
        if !matches!(result, Ok(Some(_))) {
            self.executors.remove_planned_cgroups(plan).await;
        }
        result
    }

    async fn start_unit(
        &self,
        unit: &str,
        cgroups: executor_manager::TaskCgroups,
        spec: &ProcessSpec,
    ) -> Result<Option<Handle>, StartError> {
        let (host_info, task_spec, unit_name) = (self.executors.host_info(), spec.clone(), unit.to_owned());
        let prepared = self.executors.blocking_pool.run(move || {
            let spec_frame = ExecutorManager::prepare_spec_frame(host_info, cgroups, &task_spec)?;
            let state_error =
                |source| StartError::StateDirectory { directory: task_spec.state_directory.clone(), source };
            fs::write(task_spec.state_directory.join(UNIT_FILE), unit_name).map_err(state_error)?;
            executor_manager::control_sockets()
                .map(|(agent_socket, executor_socket)| (spec_frame, agent_socket, executor_socket))
                .map_err(state_error)
        });
        let (spec_frame, agent_socket, executor_socket) = prepared.await.map_err(|_| StartError::ShuttingDown)??;
        let slice = self.parent_slice.for_allocation(&spec.id.allocation);
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        let agent_service = self.agent_service.as_deref().filter(|_| !self.is_agent_stopping.load(Ordering::Acquire));
        let mut unit_placement = UnitPlacement { slice: &slice, agent_service, host_state: HostState::Running };
        let weighted_slice = self.supports_slice_weights.then(|| (slice.as_str(), properties::for_slice(&spec.limits)));
        let mut auxiliary_units: Vec<_> = weighted_slice.into_iter().collect();
        loop {
            let properties = properties::for_task(
                spec,
                &self.service_manager,
                &self.executors.executor,
                unit_placement,
                self.cgroup_version,
                &executor_socket,
            );
            // Use mode `replace`, because the slice may be stopping after its last task has exited.
            let body = (unit, "replace", properties, &auxiliary_units);
            let (result, attempts) = self.bus.call_manager("StartTransientUnit", &body).await;
            match result {
                Ok(_) => break,
                // Another task of the allocation is running, or has just exited.
                Err(error) if error.has_name("UnitExists") && error.to_string().contains(&slice) => {
                    auxiliary_units.clear()
                }
                Err(error) if error.has_name("UnitExists") => {
                    match (self.belongs_to_task(unit, &spec.id).await, attempts) {
                        // An earlier attempt succeeded but its response was lost. That unit has this connection's
                        // socket.
                        (Some(true), Attempts::Retried) => break,
                        (Some(true) | None, _) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                        _ => return Ok(None),
                    }
                }
                // The host is shutting down, and a unit with default dependencies would cancel the shutdown.
                Err(error)
                    if error.has_name("TransactionIsDestructive")
                        && unit_placement.host_state == HostState::Running =>
                {
                    unit_placement.host_state = HostState::ShuttingDown;
                }
                Err(source) => return Err(StartError::Systemd { unit: unit.to_owned(), source }),
            }
        }
        // Only the unit holds the other end now, so end of file means that the executor has exited.
        drop(executor_socket);
        if auxiliary_units.is_empty() {
            // The slice already existed or was created without its weight. It cannot disappear now, because the
            // executor is waiting for its specification.
            let weight_request = (slice.as_str(), true, properties::for_slice(&spec.limits));
            if let Err(error) = self.bus.call_manager("SetUnitProperties", &weight_request).await.0 {
                tracing::warn!(%slice, %error, "cannot set the CPU weight of an allocation's slice");
            }
        }
        let exited_early = || StartError::UnitExited { unit: unit.to_owned() };
        match timeout(START_TIMEOUT, self.executors.send_spec(agent_socket, &spec_frame, spec, Parentage::NotChild))
            .await
        {
            Ok(result) => result?.ok_or_else(exited_early).map(Some),
            Err(_) => {
                self.kill_unit(unit).await;
                Err(exited_early())
            }
        }
    }

    /// Returns whether a unit belongs to this task, or `None` if it is gone or cannot be queried.
    async fn belongs_to_task(&self, unit: &str, id: &TaskHandleId) -> Option<bool> {
        let fields = self.unit_journal_fields(unit).await.ok()?;
        let has_field = |name: &str, value: &str| fields.get(name).is_some_and(|actual| actual == value);
        Some(has_field("NOMAD_ALLOC_ID", &id.allocation) && has_field("NOMAD_TASK", &id.task))
    }

    /// Returns the unit's extra journal fields.
    async fn unit_journal_fields(&self, unit: &str) -> Result<BTreeMap<String, String>, BusError> {
        let property = "LogExtraFields";
        let response = self.bus.get_property(unit, "org.freedesktop.systemd1.Service", property).await?;
        let body = response.body();
        let value: Variant<'_> = body.deserialize().map_err(invalid_response(property))?;
        let fields = Vec::<Vec<u8>>::try_from(value).map_err(|error| invalid_response(property)(error))?;
        let split = |field: &Vec<u8>| {
            let text = String::from_utf8_lossy(field).into_owned();
            text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Ok(fields.iter().filter_map(split).collect())
    }

    /// Kills all of a unit's processes and waits until the unit is unloaded.
    async fn kill_unit(&self, unit: &str) {
        let (kill_result, _) = self.bus.call_manager("KillUnit", &(unit, "all", libc::SIGKILL)).await;
        match kill_result {
            Err(error) if error.has_name("NoSuchUnit") => return,
            Err(error) => tracing::debug!(unit, %error, "cannot kill a unit; stopping it"),
            Ok(_) => {}
        }
        let (stop_result, _) = self.bus.call_manager("StopUnit", &(unit, "replace")).await;
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while Instant::now() < deadline {
            match self.bus.unit_path(unit).await {
                Err(error) if error.has_name("NoSuchUnit") => return,
                _ => {
                    // A unit killed by a signal stays loaded as failed, unless its `CollectMode` says otherwise.
                    drop(self.bus.call_manager("ResetFailedUnit", &(unit,)).await);
                    sleep(Duration::from_millis(20)).await;
                }
            }
        }
        let error = stop_result.err().map(|error| error.to_string()).unwrap_or_default();
        tracing::warn!(unit, error, "a killed unit is still loaded");
    }

    /// Lists the loaded units that match a pattern.
    async fn list_units(&self, pattern: &str) -> Result<Vec<String>, BusError> {
        type Unit = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);
        let method = "ListUnitsByPatterns";
        let response = self.bus.call_manager(method, &(Vec::<&str>::new(), vec![pattern])).await.0?;
        let units: Vec<Unit> = response.body().deserialize().map_err(invalid_response(method))?;
        Ok(units.into_iter().map(|(unit, ..)| unit).collect())
    }

    /// Returns whether another task of the allocation has a unit, or true if that cannot be determined.
    async fn has_sibling_units(&self, id: &TaskHandleId) -> bool {
        let Ok(units) = self.list_units(&name::allocation_unit_pattern(&id.allocation)).await else { return true };
        for unit in units {
            match self.unit_journal_fields(&unit).await {
                Ok(fields) if !is_sibling(&fields, id) => {}
                // The unit has disappeared meanwhile.
                Err(BusError::Refused { .. }) => {}
                _ => return true,
            }
        }
        false
    }

    /// Lists the task units of unknown allocations: first this node's, then those of other nodes.
    async fn orphaned_units(
        &self,
        node: &str,
        known_allocations: &BTreeSet<String>,
    ) -> Result<[Vec<String>; 2], BusError> {
        let (mut this_node, mut other_nodes) = (Vec::new(), Vec::new());
        // Filter by name first, because querying the fields of hundreds of units would noticeably slow the agent's
        // start.
        let known_short_ids: BTreeSet<String> = known_allocations.iter().map(|id| name::short_id(id)).collect();
        let units = self.list_units(name::TASK_UNIT_PATTERN).await?;
        for unit in units
            .into_iter()
            .filter(|unit| !name::short_id_from_unit(unit).is_some_and(|short| known_short_ids.contains(short)))
        {
            let Ok(fields) = self.unit_journal_fields(&unit).await else { continue };
            let field = |name: &str| fields.get(name).cloned().unwrap_or_default();
            let unit_node = field("NOMAD_NODE_ID");
            if !unit_node.is_empty() && !known_allocations.contains(&field("NOMAD_ALLOC_ID")) {
                let list = if unit_node == node { &mut this_node } else { &mut other_nodes };
                list.push(unit);
            }
        }
        Ok([this_node, other_nodes])
    }
}

#[async_trait]
impl Supervisor for Systemd {
    async fn start(&self, mut spec: ProcessSpec) -> Result<Handle, StartError> {
        self.executors.add_default_rlimits(&mut spec);
        let configured: BTreeSet<u32> = spec.rlimits.iter().map(|limit| limit.resource).collect();
        spec.rlimits.extend(self.rlimits.iter().filter(|limit| !configured.contains(&limit.resource)));
        let names = name::service_names(&spec.id, &spec.labels);
        for unit in &names {
            if let Some(handle) = self.start_with_unit_name(unit, &spec).await? {
                return Ok(handle);
            }
        }
        let [unit, _] = names;
        Err(StartError::UnitNameInUse { unit })
    }

    async fn adopt(&self, id: &TaskHandleId, state_directory: &Path) -> Result<AdoptOutcome, AdoptError> {
        let outcome = self.executors.adopt(state_directory).await?;
        if matches!(outcome, AdoptOutcome::Lost(LossReason::NeverStarted | LossReason::ExecutorDied)) {
            self.remove_leftovers(id, state_directory).await;
        }
        Ok(outcome)
    }

    async fn stop_without_executor(&self, state_directory: &Path, signal: Option<i32>, timeout: Duration) {
        self.executors.stop_without_executor(state_directory, signal, timeout).await;
    }

    async fn remove_leftovers(&self, id: &TaskHandleId, state_directory: &Path) {
        self.executors.kill_task(state_directory).await;
        let file = state_directory.join(UNIT_FILE);
        let unit = self.executors.blocking_pool.run(move || fs::read_to_string(file)).await;
        if let Ok(Ok(unit)) = unit
            && self.belongs_to_task(&unit, id).await == Some(true)
        {
            self.kill_unit(&unit).await;
        }
        let control_directory =
            self.service_manager.control_directory(&self.parent_slice.for_allocation(&id.allocation));
        // systemd stores the properties that were set on the loaded slice in this directory, and restores the slice's
        // CPU weight from it on a reload. It rarely exists.
        if control_directory.exists() && !self.has_sibling_units(id).await {
            drop(self.executors.blocking_pool.run(move || fs::remove_dir_all(control_directory)).await);
        }
        let task_cgroup = |directory| Cgroup { directory, owner: CgroupOwner::Task, settings: Vec::new() };
        let cgroups = self
            .cpuset_cgroups
            .iter()
            .flat_map(|cpuset_cgroups| cpuset_cgroups.directories(id))
            .map(task_cgroup)
            .collect();
        self.executors.remove_task_state(id, cgroups, state_directory).await;
    }

    async fn remove_orphans(&self, node: &str, known_allocations: &BTreeSet<String>) {
        match self.orphaned_units(node, known_allocations).await {
            Ok([this_node, other_nodes]) => {
                // A node without allocations may be a new node that replaces an earlier one on this host.
                if known_allocations.is_empty() && !other_nodes.is_empty() {
                    let units = other_nodes.join(" ");
                    tracing::warn!(
                        "tasks of another node are running on this host; if this agent started them with another \
                         state_dir, stop them: systemctl stop {units}"
                    );
                }
                for unit in this_node {
                    tracing::warn!(unit, "removing the unit of an unknown allocation");
                    self.kill_unit(&unit).await;
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list orphaned units"),
        }
    }

    fn enforced_limits(&self) -> &EnforcedLimits {
        &self.enforcement
    }

    fn begin_shutdown(&self) {
        self.is_agent_stopping.store(true, Ordering::Release);
    }
}

/// Returns the agent's service if it has a private mount namespace. Task units and later agents would not see the
/// mounts that it creates.
pub(crate) fn service_with_private_mounts() -> Option<String> {
    let manager = ServiceManager::detect().ok().filter(|manager| *manager == ServiceManager::System)?;
    let mount_namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    // If PID 1 cannot be inspected, assume the same namespace.
    let has_private_mounts = mount_namespace("self")? != mount_namespace("1")?;
    let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
    name::own_service(&cgroups, &manager).filter(|_| has_private_mounts).map(str::to_owned)
}

/// Returns whether this systemd release (252 or later) can create a transient slice that also has drop-in files.
fn supports_slice_weights(systemd_version: &str) -> bool {
    let number = systemd_version.trim_start_matches('v').split(|character: char| !character.is_ascii_digit()).next();
    number.and_then(|number| number.parse::<u32>().ok()).is_some_and(|number| number >= 252)
}

/// Returns whether these journal fields belong to another task of the same allocation.
fn is_sibling(fields: &BTreeMap<String, String>, id: &TaskHandleId) -> bool {
    let has_field = |name: &str, value: &str| fields.get(name).is_some_and(|actual| actual == value);
    has_field("NOMAD_ALLOC_ID", &id.allocation) && !has_field("NOMAD_TASK", &id.task)
}

/// Returns the enforced limits: those whose controller the host has, whether or not systemd manages it.
fn enforcement(hierarchies: &Hierarchies, cpuset_cgroups: Option<&Cgroups>) -> EnforcedLimits {
    let mut missing = BTreeMap::new();
    for controller in Controller::ALL {
        if hierarchies.root_of(controller).is_none() {
            missing.insert(controller, format!("this host has no {controller} controller"));
        }
    }
    missing.extend(cpuset_cgroups.into_iter().flat_map(|cpuset_cgroups| {
        let missing_cpuset =
            cpuset_cgroups.enforced_limits().missing().filter(|(controller, _)| *controller == Controller::Cpuset);
        missing_cpuset.map(|(controller, reason)| (controller, reason.to_owned()))
    }));
    EnforcedLimits::all_except(missing, hierarchies.detect_io_weight_support())
}

/// Writes the slices' drop-in files and returns whether any changed. An allocation's slice must stop with its last
/// task, because systemd keeps empty slices forever. No slice may stop by itself at shutdown, because poststop tasks
/// start then.
fn write_drop_ins(manager: &ServiceManager, slice: &ParentSlice) -> Result<bool, SystemdError> {
    const HEADER: &str = "# Written by nomadd at each start.\n[Unit]\nDefaultDependencies=no\n";
    const ALLOCATION_SETTINGS: &str = "Description=nomadd: tasks of allocation %j\nStopWhenUnneeded=yes\n";
    let (unit_directory, mut has_changed) = (manager.runtime_unit_directory(), false);
    for (drop_in, text) in [(slice.drop_in_directory(), ALLOCATION_SETTINGS), (slice.parent_drop_in_directory(), "")] {
        let drop_in = unit_directory.join(drop_in);
        let (path, text) = (drop_in.join("50-nomadd.conf"), format!("{HEADER}{text}"));
        if fs::read_to_string(&path).is_ok_and(|existing| existing == text) {
            continue;
        }
        fs::create_dir_all(&drop_in)
            .and_then(|()| fs::write(&path, text))
            .map_err(|source| SystemdError::DropIn { path, source })?;
        has_changed = true;
    }
    Ok(has_changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sibling_is_another_task_of_the_same_allocation() {
        let id = TaskHandleId::new("a", "web");
        for (allocation, task, expected) in [("a", "log", true), ("a", "web", false), ("b", "log", false)] {
            let fields = [("NOMAD_ALLOC_ID", allocation), ("NOMAD_TASK", task)];
            let fields = BTreeMap::from(fields.map(|(name, value)| (name.to_owned(), value.to_owned())));
            assert_eq!(is_sibling(&fields, &id), expected, "{allocation} {task}");
        }
        assert!(!is_sibling(&BTreeMap::new(), &id), "a unit without task fields");
    }

    #[test]
    fn slice_weights_require_systemd_252() {
        for release in ["252.38-1~deb12u1", "v255.4-1.fc40", "257"] {
            assert!(supports_slice_weights(release), "{release}");
        }
        for release in ["249.11-0ubuntu3.12", "v243.4-1.fc31", "239 (239-58.el8)", ""] {
            assert!(!supports_slice_weights(release), "{release}");
        }
    }
}
