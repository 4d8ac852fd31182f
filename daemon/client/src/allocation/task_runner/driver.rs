//! The calls of a task's driver: start, recovery after a restart of the agent, monitoring and clean-up.

use std::sync::Arc;
use std::time::Duration;

use nomadd_driver::docker::DriverEvent;
use nomadd_driver::{DriverRegistry, KillSignalOrigin, LaunchSpec, TaskContext};
use nomadd_model::{SharedStr, Time};
use nomadd_rpc::AssignedAllocation;
use nomadd_supervisor::{Handle, LogSpec, TaskHandleId, TaskLabels, users};
use nomadd_text::error_chain;
use serde_json::Value;

use super::process;
use crate::allocation::limits::{allowed_cores, cpu_shares, kill_signal, task_limits};
use crate::allocation::shared::{SharedAllocState, find_task, job_and_group};
use crate::allocation::task::{Recoverability, StartFailure, StartStep, TaskExit};
use crate::allocation::{network, task_env};
use crate::context::Context;
use crate::directory::{AllocationDirectory, DirectoryOwner};
use crate::hooks::PrestartOutput;

/// A disk with fewer free bytes than this counts as full.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// One run of a task.
#[derive(Clone, Copy, Debug)]
pub struct StartAttempt {
    /// How often the task was restarted.
    pub restarts: u64,
    /// The original start time, if the task ran inside the agent's process and is resumed after an agent restart.
    pub resumed_from: Option<Time>,
}

/// Starts the process of a task. The returned warnings list what the host does not provide or enforce.
pub async fn start(
    context: &Arc<Context>,
    shared_state: &SharedAllocState,
    name: &SharedStr,
    mut start: PrestartOutput,
    attempt: StartAttempt,
) -> Result<(Handle, Vec<String>), StartFailure> {
    let assignment = shared_state.assignment();
    let mut warnings = std::mem::take(&mut start.warnings);
    let task = task_context(context, shared_state, name, start, attempt.restarts)?;
    if let Some(kill_timeout) = find_task(&assignment, name).map(|task| task.kill_timeout)
        && kill_timeout > context.config.max_kill_timeout
    {
        let limit = context.config.max_kill_timeout;
        warnings
            .push(format!("kill_timeout {kill_timeout} is capped at {limit} by this node's client.max_kill_timeout"));
    }
    let (pool_context, driver) = (Arc::clone(context), driver_of(&assignment, name).to_owned());
    warnings.extend(context.drivers.warnings(&driver, &task));
    let (directory, task_name) = (shared_state.directory.clone(), name.clone());
    let prepared = context.task_start_pool.run(move || {
        let launch_spec = pool_context.drivers.prepare(&driver, task)?;
        let chowned =
            directory_owner(&launch_spec).map_or(Ok(()), |owner| directory.chown_task_dirs(&task_name, owner));
        Ok((launch_spec, chowned))
    });
    let mut launch_spec = match prepared.await {
        Ok(Ok((launch_spec, Ok(())))) => launch_spec,
        Ok(Ok((_, Err(error)))) => {
            destroy_task(context, &assignment, name).await;
            return Err(StartFailure::recoverable(error_chain(&error)));
        }
        Ok(Err(error)) => return Err(StartFailure::from_prepare_error(&error)),
        Err(error) => return Err(StartFailure::new(StartStep::Driver, error, Recoverability::Recoverable)),
    };
    // This comes after the driver's preparation, because its configuration may add limits.
    if let LaunchSpec::Process(process) | LaunchSpec::VirtualMachine(process) | LaunchSpec::Container(process, _) =
        &mut launch_spec
    {
        process.limits.cores = allowed_cores(process.limits.cores.take(), &context.node());
        warnings.extend(context.supervisor.enforced_limits().unenforced_note(&process.limits));
    }
    // A container joins the allocation's network namespace by itself.
    if let LaunchSpec::Process(process) | LaunchSpec::VirtualMachine(process) = &mut launch_spec
        && process.container.is_none()
    {
        process.network_namespace =
            network::current_attachment(context, &assignment).and_then(|alloc_network| alloc_network.namespace.clone());
    }
    match (launch_spec, attempt.resumed_from) {
        (LaunchSpec::Mock(spec), Some(since)) => Ok((spec.resume(&context.runtime, since), warnings)),
        (launch_spec, _) => match launch_spec.start(&*context.supervisor, &context.runtime).await {
            Ok(handle) => Ok((handle, warnings)),
            Err(error) => {
                destroy_task(context, &assignment, name).await;
                let recoverability =
                    if error.is_recoverable() { Recoverability::Recoverable } else { Recoverability::Fatal };
                Err(StartFailure::new(StartStep::Driver, error.error_chain(), recoverability))
            }
        },
    }
}

/// Builds the driver's input for a task.
fn task_context(
    context: &Context,
    shared_state: &SharedAllocState,
    name: &SharedStr,
    start: PrestartOutput,
    restarts: u64,
) -> Result<TaskContext, StartFailure> {
    let assignment = shared_state.assignment();
    let missing_task = || StartFailure::fatal("the task is not in the allocation's group");
    let ((job, group), task) = job_and_group(&assignment).zip(find_task(&assignment, name)).ok_or_else(missing_task)?;
    let environment = task_env::for_task(context, shared_state, name).ok_or_else(missing_task)?;
    let resources = &assignment.allocation.allocated_resources.tasks;
    let allocation_cpu_shares = resources.values().map(cpu_shares).sum();
    let PrestartOutput { mounts, network, image, reason: _, warnings: _ } = start;
    Ok(TaskContext {
        id: handle_id(&assignment, name),
        labels: TaskLabels {
            namespace: job.namespace.to_string(),
            job: job.id.to_string(),
            group: group.name.to_string(),
            node_id: context.identity.id.to_string(),
            restart_count: restarts,
        },
        config: environment.interpolate_json(&Value::Object(task.config.clone())),
        env: environment.variables().clone(),
        user: task_env::task_user(context, shared_state, name),
        task_directory: shared_state.directory.task(name).root,
        shared_directory: shared_state.directory.shared_dir(),
        volumes: mounts,
        network,
        image,
        limits: resources
            .get(name)
            .map(|task_resources| task_limits(task_resources, allocation_cpu_shares, &context.node()))
            .unwrap_or_default(),
        log: LogSpec {
            directory: shared_state.directory.logs_dir(),
            task: name.to_string(),
            max_files: task.log_config.max_files.max(1).unsigned_abs(),
            max_file_size_bytes: task.log_config.max_file_size_mb.max(1).unsigned_abs() << 20,
            disabled: task.log_config.disabled,
        },
        state_directory: context.store.executor_dir(shared_state.id, name),
        kill_signal: kill_signal(task)?,
        kill_signal_origin: if task.kill_signal.is_empty() { KillSignalOrigin::Driver } else { KillSignalOrigin::Job },
        kill_timeout: task.kill_timeout.min(context.config.max_kill_timeout).to_std(),
    })
}

/// The owner of a task's directories. A user that does not exist is reported when the process starts.
fn directory_owner(launch_spec: &LaunchSpec) -> Option<DirectoryOwner> {
    let spec = match launch_spec {
        LaunchSpec::Container(..) => return Some(DirectoryOwner::Container),
        LaunchSpec::Process(spec) | LaunchSpec::VirtualMachine(spec) => spec,
        LaunchSpec::Mock(_) => return None,
    };
    let user = |uid, gid| Some(DirectoryOwner::User { uid, gid });
    match (&spec.container, &spec.user) {
        (Some(container), _) => user(container.user.uid, container.user.gid),
        (None, Some(name)) => users::lookup(name).ok().and_then(|account| user(account.uid, account.gid)),
        (None, None) => user(rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()),
    }
}

/// Wraps the handle of a process that was found running after an agent restart, as the task's driver would have.
pub fn recover_task(context: &Context, shared_state: &SharedAllocState, name: &str, handle: Handle) -> Handle {
    let assignment = shared_state.assignment();
    let id = handle_id(&assignment, name);
    context.drivers.recover_task(driver_of(&assignment, name), &id, handle, &shared_state.directory.task(name).root)
}

/// Waits for a task to exit, while its driver monitors it.
pub async fn wait_exit(
    context: &Context,
    shared_state: &SharedAllocState,
    name: &str,
    handle: &Handle,
    emit: impl Fn(DriverEvent),
) -> TaskExit {
    let (driver, id) = {
        let assignment = shared_state.assignment();
        (driver_of(&assignment, name).to_owned(), handle_id(&assignment, name))
    };
    let variables = || task_env::for_task(context, shared_state, name).unwrap_or_default().variables().clone();
    tokio::select! {
        exit = process::wait_exit(handle, &emit) => exit,
        () = context.drivers.monitor(&driver, &id, handle, variables, &emit) => process::wait_exit(handle, &emit).await,
    }
}

/// Adds to the message of a failed exit that the disk is full, if it is. A disk that does not respond is not waited
/// for.
pub async fn explain_exit(context: &Context, directory: &AllocationDirectory, exit: &mut TaskExit) {
    if exit.code == 0 {
        return;
    }
    let path = directory.shared_dir();
    let is_full = context.file_io_pool.run(move || {
        rustix::fs::statvfs(&path).is_ok_and(|stats| {
            stats.f_bavail.saturating_mul(stats.f_frsize) < MIN_FREE_BYTES || stats.f_files > 0 && stats.f_favail == 0
        })
    });
    if matches!(tokio::time::timeout(Duration::from_secs(1), is_full).await, Ok(Ok(true))) {
        let separator = if exit.message.is_empty() { "" } else { "; " };
        exit.message += &format!("{separator}the disk of the allocation directory is full");
    }
}

/// Removes what the driver created for a task whose process has exited.
pub async fn destroy_task(context: &Arc<Context>, assignment: &AssignedAllocation, name: &str) {
    if find_task(assignment, name).is_some_and(|task| DriverRegistry::needs_cleanup(&task.driver)) {
        let (pool_context, id) = (Arc::clone(context), handle_id(assignment, name));
        // The thread pool stops when the agent exits, and what is left is removed at the agent's next start.
        drop(context.container_cleanup_pool.run(move || pool_context.drivers.destroy_task(&id)).await);
    }
}

/// Whether a task runs inside the agent's process, so that after an agent restart it is resumed instead of reattached.
pub fn is_in_process(assignment: &AssignedAllocation, name: &str) -> bool {
    driver_of(assignment, name) == nomadd_driver::mock::NAME
}

fn driver_of<'a>(assignment: &'a AssignedAllocation, name: &str) -> &'a str {
    find_task(assignment, name).map_or("", |task| &task.driver)
}

fn handle_id(assignment: &AssignedAllocation, name: &str) -> TaskHandleId {
    TaskHandleId::new(assignment.allocation.id.to_string(), name)
}
