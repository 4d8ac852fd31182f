//! The steps before a new allocation starts: waiting for its predecessors, taking over their ephemeral disk, and
//! creating its directories.

use std::error::Error;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use nomadd_driver::DriverRegistry;
use nomadd_model::{AllocatedResources, Allocation, AllocationId, SharedStr, Task, TaskGroup, TaskStatus};
use nomadd_rpc::AssignedAllocation;
use nomadd_text::error_chain;

use super::AllocRunner;
use super::memory_gate::{self, MemoryGate};
use crate::allocation::disk_migration::{self, MigrationError, MigrationParams};
use crate::allocation::rules::LifecycleRole;
use crate::allocation::shared::{FileAccessGuard, RequestError, RunnerMessage, SharedAllocState, job_and_group};
use crate::allocation::state_machine::AllocationInput;
use crate::allocation::sticky_disk;
use crate::context::Context;
use crate::directory::{AllocationDirectory, DirAccess};

const MIB: u64 = 1 << 20;
/// The delay between attempts while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long an allocation waits for another before a task event reports it.
const WAIT_EVENT_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of allocations named in such an event.
const MAX_NAMED_ALLOCATIONS: usize = 5;

/// Why an allocation's directories or state cannot be created.
type PrepareError = Box<dyn Error + Send + Sync>;

/// What a new allocation waits for before it starts.
#[derive(Debug, Default)]
pub struct StartBarrier {
    /// Stopping allocations on this node whose ports and memory the new one gets.
    pub stopping: Vec<Arc<SharedAllocState>>,
    /// Waits for memory; set if the node has too little for the existing allocations and the new one.
    pub memory_gate: Option<MemoryGate>,
    /// The predecessor, if it is on another node and may still write to the volumes.
    pub remote_predecessor: Option<AllocationId>,
    /// The predecessor whose ephemeral disk is taken over.
    pub disk_source: Option<Predecessor>,
}

/// The allocation that another one replaces.
#[derive(Debug)]
pub enum Predecessor {
    /// On this node, followed by its own predecessors. It is also in [`StartBarrier::stopping`].
    Local(Vec<(Arc<SharedAllocState>, FileAccessGuard)>),
    /// On another node, or garbage collected.
    Remote(AllocationId),
}

/// Whether `new` must wait for `old` on the same node to stop. The servers give it the resources of its predecessor, of
/// allocations that it preempts, and of those of its job that stop in the same plan. Two allocations with one name
/// never run together. `share_volumes` means that both write to volumes, which stay on their node while the indexes in
/// allocation names do not, as when a job is run again.
pub fn must_wait_for(old: &Allocation, new: &Allocation, share_volumes: bool) -> bool {
    let same_job = (&old.namespace, &old.job_id) == (&new.namespace, &new.job_id);
    let is_stopped = old.desired_status.is_terminal();
    old.id != new.id
        && (old.id == new.previous_allocation
            || new.preempted_allocations.contains(&old.id)
            || is_stopped
                && same_job
                && (share_volumes || old.alloc_modify_index >= new.create_index || old.name == new.name)
            || is_stopped && share_ports_or_cores(&old.allocated_resources, &new.allocated_resources))
}

/// Whether two allocations share a port or a core. The servers release all resources of a stopping allocation, so a
/// port that its successor does not need can go to another job at once.
fn share_ports_or_cores(left: &AllocatedResources, right: &AllocatedResources) -> bool {
    let mut cores = left.tasks.values().flat_map(|task| &task.cpu.reserved_cores);
    host_ports(left).any(|port| host_ports(right).any(|other_port| other_port == port))
        || cores.any(|core| right.tasks.values().any(|task| task.cpu.reserved_cores.contains(core)))
}

/// The addresses and ports of an allocation: the group's, and those of legacy task-level networks.
fn host_ports(resources: &AllocatedResources) -> impl Iterator<Item = (&str, i64)> {
    let group_ports = resources.shared.ports.iter().map(|port| (port.host_ip.as_str(), port.value));
    let task_ports = resources.tasks.values().flat_map(|task| &task.networks).flat_map(|network| {
        let ports = network.reserved_ports.iter().chain(&network.dynamic_ports);
        ports.map(|port| (network.ip.as_str(), port.value))
    });
    group_ports.chain(task_ports)
}

/// Whether the tasks of a group write to volumes. Hosts may share these, as with NFS, and two writers must not overlap.
pub fn writes_to_volumes(group: &TaskGroup) -> bool {
    let has_driver_mounts =
        |task: &Task| ["volumes", "mounts", "mount"].iter().any(|key| task.config.contains_key(*key));
    group.volumes.values().any(|volume| !volume.read_only) || group.tasks.iter().any(has_driver_mounts)
}

/// How the tasks of an allocation access their directories.
pub(super) fn dir_access(assignment: &AssignedAllocation) -> DirAccess {
    let tasks = job_and_group(assignment).map(|(_, group)| group.tasks.as_slice()).unwrap_or_default();
    let on_host = |task: &&Task| DriverRegistry::runs_on_host(&task.driver);
    match tasks.iter().find(on_host) {
        None => DirAccess::Mounts,
        Some(first) if tasks.iter().all(|task| on_host(&task) && task.user == first.user) => DirAccess::HostPaths,
        Some(_) => DirAccess::SeveralUsers,
    }
}

impl AllocRunner {
    /// Waits until the allocation may start, and returns the directory whose files it takes over.
    pub(super) async fn wait_for_predecessors(&mut self, barrier: &mut StartBarrier) -> Option<AllocationDirectory> {
        // A stopped allocation waits too: once it is terminal, the servers reassign resources that these still use.
        for alloc in &barrier.stopping {
            let mut last_message = String::new();
            while self
                .await_unless(
                    Self::is_host_stopping,
                    tokio::time::timeout(WAIT_EVENT_DELAY, alloc.runner_inbox.closed()),
                )
                .await?
                .is_err()
            {
                let message = waiting_message(alloc);
                if message != last_message {
                    last_message.clone_from(&message);
                    self.emit_setup_message(message);
                }
            }
        }
        if let Some(gate) = barrier.memory_gate.take() {
            self.wait_for_memory(&gate).await;
        }
        if let Some(previous) = barrier.remote_predecessor {
            let context = Arc::clone(&self.context);
            // A stopped allocation waits too, because its successor waits only for it. An allocation that the servers
            // do not know, or whose node is lost, counts as stopped.
            let mut stopped = Box::pin(disk_migration::wait_until_stopped(&context, previous));
            if self
                .await_unless(Self::is_agent_stopping, tokio::time::timeout(WAIT_EVENT_DELAY, &mut stopped))
                .await?
                .is_err()
            {
                self.emit_setup_message(format!(
                    "Waiting for allocation {previous} to stop on its node, because it may write to the same volumes"
                ));
                drop(self.await_unless(Self::is_agent_stopping, stopped).await?);
            }
        }
        let remote_previous = match barrier.disk_source.as_mut()? {
            Predecessor::Local(predecessors) => {
                // A stopped allocation takes the files too, because its successor looks for them here.
                if let Some(owner_index) = predecessors.iter().position(|(alloc, _)| alloc.lock().has_directories) {
                    // Release the older predecessors for garbage collection; this one may need their disk space.
                    predecessors.truncate(owner_index + 1);
                    // Even if directories were created before an agent restart, the predecessor has the files until
                    // `prepare` moves them.
                    self.shared_state.lock().has_directories = false;
                    return predecessors.last().map(|(previous, _)| previous.directory.clone());
                }
                // None of them started, so the files are still with the predecessor of the oldest.
                predecessors.last()?.0.lock().assignment.allocation.previous_allocation
            }
            Predecessor::Remote(previous) => *previous,
        };
        if remote_previous.is_none() || self.is_cancelled() {
            None
        } else {
            self.migrate_from_other_node(remote_previous).await
        }
    }

    /// Waits for enough memory, unless the allocation is stopped. Only stopping allocations are waited for, so this
    /// cannot deadlock.
    async fn wait_for_memory(&mut self, gate: &MemoryGate) {
        let mut is_reported = false;
        loop {
            let stopping = gate.stopping_allocs();
            if stopping.is_empty() {
                return;
            }
            // The timeout also picks up allocations that begin to stop meanwhile.
            let any_stopped = tokio::time::timeout(WAIT_EVENT_DELAY, memory_gate::wait_until_any_terminal(&stopping));
            let Some(result) = self.await_unless(Self::is_cancelled, any_stopped).await else { return };
            if result.is_err() && !std::mem::replace(&mut is_reported, true) {
                let ids: Vec<String> =
                    stopping.iter().take(MAX_NAMED_ALLOCATIONS).map(|alloc| alloc.id.to_string()).collect();
                let ids = ids.join(", ");
                self.emit_setup_message(format!(
                    "Waiting for memory that is still used by stopping allocations: {ids}"
                ));
            }
        }
    }

    /// Creates the directories and the local state. When files are taken over, it retries while the disk is full: a
    /// failure would leave them with an allocation that is garbage collected before the next replacement arrives.
    pub(super) async fn prepare(&mut self, inherited_dir: Option<AllocationDirectory>) -> Result<(), String> {
        let mut is_reported = false;
        while let Err(error) = self.try_prepare(inherited_dir.clone()).await {
            let reason = error_chain(&*error);
            if inherited_dir.is_none() || !is_disk_full(&*error) {
                return Err(reason);
            }
            if !std::mem::replace(&mut is_reported, true) {
                tracing::warn!(id = %self.shared_state.id, reason, "an allocation is waiting for free disk space");
                self.emit_setup_message(format!(
                    "Waiting for free disk space to take over the files of the previous allocation: {reason}"
                ));
            }
            if self.await_unless(Self::is_cancelled, tokio::time::sleep(DISK_FULL_RETRY_INTERVAL)).await.is_none() {
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Emits and reports a task event before the start.
    fn emit_setup_message(&mut self, text: String) {
        self.handle_input(AllocationInput::SetupMessage(text));
        self.publish_state();
        self.report_to_servers();
    }

    async fn try_prepare(&mut self, inherited_dir: Option<AllocationDirectory>) -> Result<(), PrepareError> {
        let (shared_state, store) = (Arc::clone(&self.shared_state), self.context.store.clone());
        let (assignment, stored_state) = (Arc::clone(&self.assignment), self.state_machine.to_stored());
        self.last_persisted = Some(stored_state.clone());
        let access = dir_access(&assignment);
        // A stopped allocation without inherited files gets no directories, or its successor would look for the files
        // there.
        let needs_directories = inherited_dir.is_some() || !self.is_cancelled();
        let prepared = self.context.file_io_pool.run(move || -> Result<(), PrepareError> {
            let directory = &shared_state.directory;
            if needs_directories {
                directory.build(access)?;
            }
            if let (Some(previous), Some((_, group))) = (&inherited_dir, job_and_group(&assignment))
                && let Err(error) = sticky_disk::move_from_previous(previous, directory, group)
            {
                if is_disk_full(&error) {
                    return Err(error.into());
                }
                // As in Nomad, the allocation starts without them.
                tracing::error!(id = %assignment.allocation.id, error = error_chain(&error), "cannot migrate the files of the previous allocation");
            }
            // From now on a successor finds the files here.
            shared_state.lock().has_directories |= needs_directories;
            disk_migration::remove_staging_directory(directory);
            Ok(store.create_allocation(&assignment, &stored_state)?)
        });
        prepared.await?
    }

    async fn migrate_from_other_node(&mut self, previous: AllocationId) -> Option<AllocationDirectory> {
        if let Some(orphan) = orphaned_directory(&self.context, previous).await {
            return Some(orphan);
        }
        let (_, group) = job_and_group(&self.assignment)?;
        let migrates = group.ephemeral_disk.migrate;
        let params = MigrationParams {
            previous,
            successor: self.shared_state.id,
            directory: self.shared_state.directory.clone(),
            task_names: group.tasks.iter().map(|task| task.name.to_string()).collect(),
            max_bytes: u64::try_from(group.ephemeral_disk.size_mb).unwrap_or_default().saturating_mul(MIB),
        };
        let fetched = if migrates {
            let context = self.context.clone();
            let mut fetch = Box::pin(disk_migration::fetch(&context, params));
            match self.await_unless(Self::is_cancelled, tokio::time::timeout(WAIT_EVENT_DELAY, &mut fetch)).await? {
                Ok(fetched) => fetched,
                Err(_) => {
                    self.emit_setup_message(format!(
                        "Waiting for allocation {previous} to stop and for its ephemeral disk to be migrated"
                    ));
                    self.await_unless(Self::is_cancelled, fetch).await?
                }
            }
        } else {
            Err(MigrationError::MigrateDisabled)
        };
        let error = match fetched {
            Ok(directory) => return Some(directory),
            Err(error) => error,
        };
        let reason = error_chain(&error);
        tracing::warn!(id = %self.shared_state.id, %previous, reason, "cannot migrate the files of the previous allocation");
        let text = format!(
            "The files of the previous allocation {previous} could not be migrated, and the task starts without \
             them: {reason}"
        );
        self.handle_input(AllocationInput::SetupMessage(text));
        None
    }

    /// Awaits a future unless `is_aborted` becomes true. Messages that arrive meanwhile are deferred.
    pub(super) async fn await_unless<T>(
        &mut self,
        is_aborted: fn(&Self) -> bool,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::pin!(future);
        while !is_aborted(self) {
            tokio::select! {
                biased;
                output = &mut future => return Some(output),
                message = self.inbox.recv() => self.defer(message?),
            }
        }
        None
    }

    fn defer(&mut self, message: RunnerMessage) {
        match message {
            RunnerMessage::Event(..) | RunnerMessage::ServicesChanged => {
                self.handle_message(message);
                self.publish_state();
                self.report_to_servers();
            }
            RunnerMessage::RestartRequest(_, reply) if self.state_machine.is_done() => {
                drop(reply.send(Err(RequestError::ShouldNotRun)))
            }
            // No task is running. The caller may have disconnected.
            RunnerMessage::RestartRequest(_, reply) | RunnerMessage::Signal(_, _, reply)
                if self.shared_state.is_adoption_finished() =>
            {
                drop(reply.send(Err(RequestError::NotRunning)));
            }
            message => {
                // Only the last message of each kind is kept, which bounds the list.
                let kind = std::mem::discriminant(&message);
                self.deferred_messages.retain(|earlier| std::mem::discriminant(earlier) != kind);
                self.deferred_messages.push(message);
            }
        }
    }

    /// Whether a host shutdown arrived before the allocation started.
    pub(super) fn is_host_stopping(&self) -> bool {
        self.deferred_messages.iter().any(|message| matches!(message, RunnerMessage::HostShutdown))
    }

    /// Whether the agent is exiting with all its tasks, and so must not wait for other nodes.
    pub(super) fn is_agent_stopping(&self) -> bool {
        self.is_host_stopping()
            || self.deferred_messages.iter().any(|message| matches!(message, RunnerMessage::AgentShutdown))
    }

    /// Whether the allocation has been requested to stop, for any reason.
    pub(super) fn is_cancelled(&self) -> bool {
        let is_stop = |message: &RunnerMessage| {
            matches!(
                message,
                RunnerMessage::DisconnectTimeout
                    | RunnerMessage::AgentShutdown
                    | RunnerMessage::HostShutdown
                    | RunnerMessage::Remove
            )
        };
        self.shared_state.lock().assignment.allocation.desired_status.is_terminal()
            || self.deferred_messages.iter().any(is_stop)
    }
}

/// The task event of an allocation that waits for `blocker` to stop. Only poststop tasks have no time limit, so they
/// are named.
fn waiting_message(blocker: &SharedAllocState) -> String {
    let view = blocker.lock();
    let is_poststop =
        |name: &SharedStr| view.task(name).is_some_and(|task| LifecycleRole::for_task(task) == LifecycleRole::Poststop);
    let mut running = view.client_state.task_states.iter().filter(|(_, task)| task.state == TaskStatus::Running);
    let message = format!("Waiting for allocation {} to stop", blocker.id);
    match running.find(|(name, _)| is_poststop(name)) {
        Some((name, _)) => format!(
            "{message}: its poststop task \"{name}\" is still running; to end it, run `nomadctl alloc stop -no-shutdown-delay {}`",
            blocker.id.short()
        ),
        None => message,
    }
}

/// Whether an error is caused by a full disk. A read-only disk is broken, and is not worth waiting for.
fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

/// The directory of a local allocation whose state was corrupted by a power loss.
async fn orphaned_directory(context: &Context, previous: AllocationId) -> Option<AllocationDirectory> {
    let orphan = AllocationDirectory::new(&context.config.alloc_dir, previous);
    let (store, shared_dir) = (context.store.clone(), orphan.shared_dir());
    let is_orphaned = context.file_io_pool.run(move || shared_dir.is_dir() && !store.contains(previous)).await;
    is_orphaned.unwrap_or(false).then_some(orphan)
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocatedTaskResources, DesiredStatus, NetworkResource, Port, PortMapping};

    use super::*;

    #[test]
    fn waits_for_allocations_that_hold_its_resources_or_name() {
        let id = |number| AllocationId::from_random([number; 16]);
        let alloc = |number, name: &str| Allocation { id: id(number), name: name.into(), ..Allocation::default() };
        let with_port = |allocation: Allocation| {
            let mut resources = AllocatedResources::default();
            resources.shared.ports = vec![PortMapping { value: 8080, ..PortMapping::default() }];
            Allocation { allocated_resources: Arc::new(resources), ..allocation }
        };
        let new = Allocation {
            create_index: 20,
            previous_allocation: id(2),
            preempted_allocations: vec![id(3)],
            ..with_port(alloc(1, "web.g[0]"))
        };
        let stopped = |index, name| Allocation {
            desired_status: DesiredStatus::Stop,
            alloc_modify_index: index,
            ..alloc(9, name)
        };
        let other_job = Allocation { job_id: "other".into(), ..stopped(20, "web.g[0]") };
        for (old, must_wait) in [
            (new.clone(), false),
            (alloc(2, "web.g[7]"), true),
            (Allocation { job_id: "other".into(), ..alloc(3, "other.g[0]") }, true),
            (alloc(9, "web.g[0]"), false),
            (stopped(20, "web.g[1]"), true),
            (stopped(10, "web.g[0]"), true),
            // It was stopped in an earlier plan, and keeps its resources until it is terminal.
            (stopped(10, "web.g[1]"), false),
            // Its successor has another port.
            (with_port(other_job.clone()), true),
            // Both run and share the port.
            (with_port(alloc(9, "web.g[1]")), false),
            (other_job, false),
        ] {
            assert_eq!(must_wait_for(&old, &new, false), must_wait, "{old:?}");
        }
        for (old, must_wait) in [
            (stopped(10, "web.g[1]"), true),
            (alloc(9, "web.g[1]"), false),
            (Allocation { job_id: "other".into(), ..stopped(10, "web.g[1]") }, false),
        ] {
            assert_eq!(must_wait_for(&old, &new, true), must_wait, "with volumes: {old:?}");
        }
    }

    #[test]
    fn group_and_task_level_ports_conflict_with_each_other() {
        let ip = "10.0.0.1";
        let group_port = |value| {
            let mut resources = AllocatedResources::default();
            resources.shared.ports = vec![PortMapping { host_ip: ip.into(), value, ..PortMapping::default() }];
            resources
        };
        let task_ports = |reserved: &[i64], dynamic: &[i64]| {
            let ports = |values: &[i64]| values.iter().map(|value| Port { value: *value, ..Port::default() }).collect();
            let (reserved_ports, dynamic_ports) = (ports(reserved), ports(dynamic));
            let network =
                NetworkResource { ip: ip.to_owned(), reserved_ports, dynamic_ports, ..NetworkResource::default() };
            let task_resources =
                AllocatedTaskResources { networks: vec![network], ..AllocatedTaskResources::default() };
            let mut resources = AllocatedResources::default();
            resources.tasks.insert("t".into(), task_resources);
            resources
        };
        for (left, right, expected) in [
            (task_ports(&[8080], &[]), task_ports(&[], &[8080]), true),
            (task_ports(&[8080], &[23_000]), group_port(23_000), true),
            (group_port(8080), task_ports(&[8080], &[23_000]), true),
            (task_ports(&[8080], &[23_000]), task_ports(&[8081], &[23_001]), false),
            (task_ports(&[8080], &[]), group_port(8081), false),
        ] {
            assert_eq!(share_ports_or_cores(&left, &right), expected, "{left:?} {right:?}");
        }
    }
}
