//! The systemd supervisor. Each task is a transient service whose main process is the executor, in one slice per
//! allocation. systemd creates the cgroups and writes the limits, and the executor works as under `direct`. The agent
//! talks to the executor directly, so a running task needs neither D-Bus nor the agent.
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
use nomadd_executor::spec::{Cgroup, Owner, UnitHierarchy, UnitSpec};
use nomadd_runtime::Runtime;
use tokio::time::{Instant, sleep, timeout};
use zbus::{OwnedObjectPath, Variant};

use crate::cgroup::{self, Cgroups, Controller, ControllerRoot, Enforcement, Hierarchies, Plan};
use crate::connection::Parentage;
use crate::direct::{Config, SetupError};
use crate::executor_manager::{self, ExecutorManager};
use crate::process::{AdoptError, Adopted, Handle, LossReason, Supervisor};
use crate::spec::{Limits, ProcessSpec, Rlimit, TaskHandleId};
use crate::start::StartError;
use crate::sys;
use bus::{Attempts, Bus, unreadable};
use manager::Manager;
use name::ParentSlice;
use properties::{Host, Placement, Version};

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
    NoManager(u32),
    /// The parent is not a slice.
    #[error("the cgroup parent {0:?} is not a slice: a name like nomad.slice, or a.slice/a-b.slice, is expected")]
    Parent(String),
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
    Sockets(#[source] BusError),
    /// The slices' drop-in files cannot be written.
    #[error("cannot write {}", path.display())]
    Settings {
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
    manager: Manager,
    bus: Bus,
    slice: ParentSlice,
    hierarchies: Hierarchies,
    version: Version,
    enforcement: Enforcement,
    /// Whether an allocation's slice can be created with its CPU weight.
    supports_slice_weights: bool,
    /// The v1 cpuset hierarchy, which systemd does not manage.
    cores: Option<Cgroups>,
    /// The resource limits that tasks would inherit if the agent spawned them.
    rlimits: Vec<Rlimit>,
    /// The agent's own service unit, if it runs as one.
    agent: Option<String>,
    /// Whether the agent's service is stopping. systemd would delay a unit ordered before it until the stop has
    /// finished.
    is_agent_stopping: AtomicBool,
}

impl Systemd {
    /// Checks that tasks can run as units on this host, and prepares their slices.
    pub async fn connect(config: &Config, runtime: Runtime) -> Result<Self, SystemdError> {
        let manager = Manager::detect()?;
        let parent = &config.cgroup_parent;
        let slice = ParentSlice::from_cgroup(parent).ok_or_else(|| SystemdError::Parent(parent.clone()))?;
        let executors = ExecutorManager::new(config, runtime.clone())?;
        let (bus, release) = Bus::connect(&manager, runtime).await?;
        if let Ok((_agent_socket, executor_socket)) = executor_manager::control_sockets() {
            bus.probe_fd_passing(&executor_socket).await.map_err(SystemdError::Sockets)?;
        }
        if write_settings(&manager, &slice)? && bus.unit(&slice.unit()).await.is_ok() {
            // Tasks of an earlier release keep the slice loaded, so it needs a reload to pick up its drop-ins.
            drop(bus.manager("Reload", &()).await);
        }
        manager.warn();
        let hierarchies = manager.hierarchies();
        let version = match hierarchies.root_of(Controller::Memory) {
            Some(ControllerRoot::V1(_)) => Version::One,
            _ => Version::Two,
        };
        let cores = hierarchies.cpuset_only().map(|processors| Cgroups::prepare(processors, parent));
        let enforcement = enforcement(&hierarchies, cores.as_ref());
        for (controller, reason) in enforcement.missing() {
            tracing::warn!(%controller, reason, "limits of this cgroup controller are not enforced on this host");
        }
        tracing::info!(release, ?version, slice = parent, "tasks run as systemd units");
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let (agent, rlimits) = (name::own_service(&cgroups, &manager).map(str::to_owned), sys::resource_limits());
        let (supports_slice_weights, is_agent_stopping) = (supports_slice_weights(&release), AtomicBool::new(false));
        Ok(Self {
            executors,
            manager,
            bus,
            slice,
            hierarchies,
            version,
            enforcement,
            supports_slice_weights,
            cores,
            rlimits,
            agent,
            is_agent_stopping,
        })
    }

    /// Plans the cgroups for the executor's specification.
    fn cgroups(&self, spec: &ProcessSpec, unit: &str) -> Result<executor_manager::Cgroups, StartError> {
        if let Some(cgroup_override) = &spec.cgroup_override {
            return Ok(executor_manager::Cgroups {
                own: cgroup::named(&self.hierarchies, cgroup_override)?,
                unit: None,
            });
        }
        let cores = Limits { cores: spec.limits.cores.clone(), ..Limits::default() };
        let own = match &self.cores {
            Some(cgroups) if cores.cores.is_some() => cgroups.plan(&spec.id, &cores, None)?,
            _ => {
                cgroup::check_cores(&cores)?;
                Plan::default()
            }
        };
        let roots = self.hierarchies.unit_hierarchies(&spec.limits);
        let hierarchies =
            roots.into_iter().map(|(controller, root, settings)| UnitHierarchy { controller, root, settings });
        let unit = UnitSpec { name: unit.to_owned(), hierarchies: hierarchies.collect() };
        Ok(executor_manager::Cgroups { own, unit: Some(unit) })
    }

    /// Starts the task under this unit name. Returns `None` if the name belongs to something else.
    async fn start_as(&self, unit: &str, spec: &ProcessSpec) -> Result<Option<Handle>, StartError> {
        let cgroups = self.cgroups(spec, unit)?;
        let plan = cgroups.own.clone();
        let started = self.start_unit(unit, cgroups, spec).await;
        if !matches!(started, Ok(Some(_))) {
            self.executors.discard(plan).await;
        }
        started
    }

    async fn start_unit(
        &self,
        unit: &str,
        cgroups: executor_manager::Cgroups,
        spec: &ProcessSpec,
    ) -> Result<Option<Handle>, StartError> {
        let (host_info, task, name) = (self.executors.host_info(), spec.clone(), unit.to_owned());
        let prepared = self.executors.pool.run(move || {
            let frame = ExecutorManager::frame(host_info, cgroups, &task)?;
            let state = |source| StartError::State { directory: task.state_directory.clone(), source };
            fs::write(task.state_directory.join(UNIT_FILE), name).map_err(state)?;
            executor_manager::control_sockets()
                .map(|(agent_socket, executor_socket)| (frame, agent_socket, executor_socket))
                .map_err(state)
        });
        let (frame, agent_socket, executor_socket) = prepared.await.map_err(|_| StartError::ShuttingDown)??;
        let slice = self.slice.of_allocation(&spec.id.allocation);
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        let agent = self.agent.as_deref().filter(|_| !self.is_agent_stopping.load(Ordering::Acquire));
        let mut placement = Placement { slice: &slice, agent, host: Host::Up };
        let weighted_slice = self.supports_slice_weights.then(|| (slice.as_str(), properties::for_slice(&spec.limits)));
        let mut auxiliary: Vec<_> = weighted_slice.into_iter().collect();
        loop {
            let properties = properties::for_task(
                spec,
                &self.manager,
                &self.executors.executor,
                placement,
                self.version,
                &executor_socket,
            );
            // Use mode `replace`, because the slice may be stopping after its last task has exited.
            let body = (unit, "replace", properties, &auxiliary);
            let (result, attempts) = self.bus.manager("StartTransientUnit", &body).await;
            match result {
                Ok(_) => break,
                // Another task of the allocation is running, or has just exited.
                Err(error) if error.is("UnitExists") && error.to_string().contains(&slice) => auxiliary.clear(),
                Err(error) if error.is("UnitExists") => match (self.belongs_to_task(unit, &spec.id).await, attempts) {
                    // An earlier attempt succeeded but its response was lost. That unit has this connection's socket.
                    (Some(true), Attempts::Several) => break,
                    (Some(true) | None, _) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                    _ => return Ok(None),
                },
                // The host is shutting down, and a unit with default dependencies would cancel the shutdown.
                Err(error) if error.is("TransactionIsDestructive") && placement.host == Host::Up => {
                    placement.host = Host::ShuttingDown;
                }
                Err(source) => return Err(StartError::Systemd { unit: unit.to_owned(), source }),
            }
        }
        // Only the unit holds the other end now, so end of file means that the executor has exited.
        drop(executor_socket);
        if auxiliary.is_empty() {
            // The slice already existed or was created without its weight. It cannot disappear now, because the
            // executor is waiting for its specification.
            let share = (slice.as_str(), true, properties::for_slice(&spec.limits));
            if let Err(error) = self.bus.manager("SetUnitProperties", &share).await.0 {
                tracing::warn!(%slice, %error, "cannot set the CPU weight of an allocation's slice");
            }
        }
        let exited_early = || StartError::Unit { unit: unit.to_owned() };
        match timeout(START_TIMEOUT, self.executors.send_spec(agent_socket, &frame, spec, Parentage::Foreign)).await {
            Ok(result) => result?.ok_or_else(exited_early).map(Some),
            Err(_) => {
                self.kill(unit).await;
                Err(exited_early())
            }
        }
    }

    /// Returns whether a unit belongs to this task, or `None` if it is gone or cannot be queried.
    async fn belongs_to_task(&self, unit: &str, id: &TaskHandleId) -> Option<bool> {
        let fields = self.fields(unit).await.ok()?;
        let has = |name: &str, value: &str| fields.get(name).is_some_and(|found| found == value);
        Some(has("NOMAD_ALLOC_ID", &id.allocation) && has("NOMAD_TASK", &id.task))
    }

    /// Returns the unit's extra journal fields.
    async fn fields(&self, unit: &str) -> Result<BTreeMap<String, String>, BusError> {
        let property = "LogExtraFields";
        let response = self.bus.property(unit, "org.freedesktop.systemd1.Service", property).await?;
        let body = response.body();
        let value: Variant<'_> = body.deserialize().map_err(unreadable(property))?;
        let fields = Vec::<Vec<u8>>::try_from(value).map_err(|error| unreadable(property)(error))?;
        let split = |field: &Vec<u8>| {
            let text = String::from_utf8_lossy(field).into_owned();
            text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Ok(fields.iter().filter_map(split).collect())
    }

    /// Kills all of a unit's processes and waits until the unit is unloaded.
    async fn kill(&self, unit: &str) {
        let (killed, _) = self.bus.manager("KillUnit", &(unit, "all", libc::SIGKILL)).await;
        match killed {
            Err(error) if error.is("NoSuchUnit") => return,
            Err(error) => tracing::debug!(unit, %error, "cannot kill a unit; stopping it"),
            Ok(_) => {}
        }
        let (stopped, _) = self.bus.manager("StopUnit", &(unit, "replace")).await;
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while Instant::now() < deadline {
            match self.bus.unit(unit).await {
                Err(error) if error.is("NoSuchUnit") => return,
                _ => {
                    // A unit killed by a signal stays loaded as failed, unless its `CollectMode` says otherwise.
                    drop(self.bus.manager("ResetFailedUnit", &(unit,)).await);
                    sleep(Duration::from_millis(20)).await;
                }
            }
        }
        let error = stopped.err().map(|error| error.to_string()).unwrap_or_default();
        tracing::warn!(unit, error, "a killed unit is still loaded");
    }

    /// Lists the loaded units that match a pattern.
    async fn units(&self, pattern: &str) -> Result<Vec<String>, BusError> {
        type Unit = (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);
        let method = "ListUnitsByPatterns";
        let response = self.bus.manager(method, &(Vec::<&str>::new(), vec![pattern])).await.0?;
        let units: Vec<Unit> = response.body().deserialize().map_err(unreadable(method))?;
        Ok(units.into_iter().map(|(unit, ..)| unit).collect())
    }

    /// Returns whether another task of the allocation has a unit, or true if that cannot be determined.
    async fn has_sibling_units(&self, id: &TaskHandleId) -> bool {
        let Ok(units) = self.units(&name::pattern(&id.allocation)).await else { return true };
        for unit in units {
            match self.fields(&unit).await {
                Ok(fields) if !is_sibling(&fields, id) => {}
                // The unit has disappeared meanwhile.
                Err(BusError::Refused { .. }) => {}
                _ => return true,
            }
        }
        false
    }

    /// Lists the task units of unknown allocations: first this node's, then those of other nodes.
    async fn orphaned_units(&self, node: &str, known: &BTreeSet<String>) -> Result<[Vec<String>; 2], BusError> {
        let (mut this_node, mut other_nodes) = (Vec::new(), Vec::new());
        // Filter by name first, because querying the fields of hundreds of units would noticeably slow the agent's
        // start.
        let known_short_ids: BTreeSet<String> = known.iter().map(|id| name::short(id)).collect();
        let units = self.units(name::PATTERN).await?;
        for unit in units
            .into_iter()
            .filter(|unit| !name::allocation(unit).is_some_and(|short| known_short_ids.contains(short)))
        {
            let Ok(fields) = self.fields(&unit).await else { continue };
            let field = |name: &str| fields.get(name).cloned().unwrap_or_default();
            let unit_node = field("NOMAD_NODE_ID");
            if !unit_node.is_empty() && !known.contains(&field("NOMAD_ALLOC_ID")) {
                let found = if unit_node == node { &mut this_node } else { &mut other_nodes };
                found.push(unit);
            }
        }
        Ok([this_node, other_nodes])
    }
}

#[async_trait]
impl Supervisor for Systemd {
    async fn start(&self, mut spec: ProcessSpec) -> Result<Handle, StartError> {
        self.executors.add_default_rlimits(&mut spec);
        let set: BTreeSet<u32> = spec.rlimits.iter().map(|limit| limit.number).collect();
        spec.rlimits.extend(self.rlimits.iter().filter(|limit| !set.contains(&limit.number)));
        let names = name::services(&spec.id, &spec.labels);
        for unit in &names {
            if let Some(handle) = self.start_as(unit, &spec).await? {
                return Ok(handle);
            }
        }
        let [unit, _] = names;
        Err(StartError::UnitTaken { unit })
    }

    async fn adopt(&self, id: &TaskHandleId, state_directory: &Path) -> Result<Adopted, AdoptError> {
        let adopted = self.executors.adopt(state_directory).await?;
        if matches!(adopted, Adopted::Lost(LossReason::NeverStarted | LossReason::ExecutorDied)) {
            self.remove_leftovers(id, state_directory).await;
        }
        Ok(adopted)
    }

    async fn stop_without_executor(&self, state_directory: &Path, signal: Option<i32>, timeout: Duration) {
        self.executors.stop_without_executor(state_directory, signal, timeout).await;
    }

    async fn remove_leftovers(&self, id: &TaskHandleId, state_directory: &Path) {
        self.executors.end(state_directory).await;
        let file = state_directory.join(UNIT_FILE);
        let unit = self.executors.pool.run(move || fs::read_to_string(file)).await;
        if let Ok(Ok(unit)) = unit
            && self.belongs_to_task(&unit, id).await == Some(true)
        {
            self.kill(&unit).await;
        }
        let control_directory = self.manager.control_directory(&self.slice.of_allocation(&id.allocation));
        // The directory rarely exists. systemd restores the slice's CPU weight from it on a reload.
        if control_directory.exists() && !self.has_sibling_units(id).await {
            drop(self.executors.pool.run(move || fs::remove_dir_all(control_directory)).await);
        }
        let task_cgroup = |directory| Cgroup { directory, owner: Owner::Task, settings: Vec::new() };
        let cgroups = self.cores.iter().flat_map(|cores| cores.directories(id)).map(task_cgroup).collect();
        self.executors.remove(id, cgroups, state_directory).await;
    }

    async fn remove_orphans(&self, node: &str, known: &BTreeSet<String>) {
        match self.orphaned_units(node, known).await {
            Ok([this_node, other_nodes]) => {
                // A node without allocations may be a new node that replaces an earlier one on this host.
                if known.is_empty() && !other_nodes.is_empty() {
                    let units = other_nodes.join(" ");
                    tracing::warn!(
                        "tasks of another node are running on this host; if this agent started them with another \
                         state_dir, stop them: systemctl stop {units}"
                    );
                }
                for unit in this_node {
                    tracing::warn!(unit, "removing the unit of an unknown allocation");
                    self.kill(&unit).await;
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list orphaned units"),
        }
    }

    fn enforcement(&self) -> &Enforcement {
        &self.enforcement
    }

    fn begin_shutdown(&self) {
        self.is_agent_stopping.store(true, Ordering::Release);
    }
}

/// Returns the agent's service if it has a private mount namespace. Task units and later agents would not see the
/// mounts that it creates.
pub(crate) fn service_with_private_mounts() -> Option<String> {
    let manager = Manager::detect().ok().filter(|manager| *manager == Manager::System)?;
    let mounts = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    // If PID 1 cannot be inspected, assume the same namespace.
    let has_private_mounts = mounts("self")? != mounts("1")?;
    let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
    name::own_service(&cgroups, &manager).filter(|_| has_private_mounts).map(str::to_owned)
}

/// Returns whether this systemd release (252 or later) can create a transient slice that also has drop-in files.
fn supports_slice_weights(release: &str) -> bool {
    let number = release.trim_start_matches('v').split(|letter: char| !letter.is_ascii_digit()).next();
    number.and_then(|number| number.parse::<u32>().ok()).is_some_and(|number| number >= 252)
}

/// Returns whether these journal fields belong to another task of the same allocation.
fn is_sibling(fields: &BTreeMap<String, String>, id: &TaskHandleId) -> bool {
    let has = |name: &str, value: &str| fields.get(name).is_some_and(|found| found == value);
    has("NOMAD_ALLOC_ID", &id.allocation) && !has("NOMAD_TASK", &id.task)
}

/// Returns the enforced limits: those whose controller the host has, whether or not systemd manages it.
fn enforcement(hierarchies: &Hierarchies, cores: Option<&Cgroups>) -> Enforcement {
    let mut missing = BTreeMap::new();
    for controller in Controller::ALL {
        if hierarchies.root_of(controller).is_none() {
            missing.insert(controller, format!("this host has no {controller} controller"));
        }
    }
    missing.extend(cores.into_iter().flat_map(|cores| {
        let missing_cpuset = cores.enforcement().missing().filter(|(controller, _)| *controller == Controller::Cpuset);
        missing_cpuset.map(|(controller, reason)| (controller, reason.to_owned()))
    }));
    Enforcement::without(missing, hierarchies.disks())
}

/// Writes the slices' drop-in files and returns whether any changed. An allocation's slice must stop with its last
/// task, because systemd keeps empty slices forever. No slice may stop by itself at shutdown, because poststop tasks
/// start then.
fn write_settings(manager: &Manager, slice: &ParentSlice) -> Result<bool, SystemdError> {
    const BEGIN: &str = "# Written by nomadd at each start.\n[Unit]\nDefaultDependencies=no\n";
    const ALLOCATION: &str = "Description=nomadd: tasks of allocation %j\nStopWhenUnneeded=yes\n";
    let (units, mut has_changed) = (manager.runtime_units(), false);
    for (drop_in, text) in [(slice.drop_in_directory(), ALLOCATION), (slice.parent_drop_in_directory(), "")] {
        let drop_in = units.join(drop_in);
        let (path, text) = (drop_in.join("50-nomadd.conf"), format!("{BEGIN}{text}"));
        if fs::read_to_string(&path).is_ok_and(|found| found == text) {
            continue;
        }
        fs::create_dir_all(&drop_in)
            .and_then(|()| fs::write(&path, text))
            .map_err(|source| SystemdError::Settings { path, source })?;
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
    fn slices_are_made_with_their_share_from_release_252_on() {
        for release in ["252.38-1~deb12u1", "v255.4-1.fc40", "257"] {
            assert!(supports_slice_weights(release), "{release}");
        }
        for release in ["249.11-0ubuntu3.12", "v243.4-1.fc31", "239 (239-58.el8)", ""] {
            assert!(!supports_slice_weights(release), "{release}");
        }
    }
}
