//! Builds the environment variables of an allocation's group and tasks from the job, the node and what hooks have
//! added.

use std::collections::BTreeMap;
use std::path::PathBuf;

use nomadd_driver::registry::Support;
use nomadd_model::Task;
use nomadd_rpc::AssignedAllocation;
use nomadd_supervisor::ExecRequest;
use serde_json::Value;

use crate::allocation::network;
use crate::allocation::shared::{SharedAllocState, find_task, job_and_group};
use crate::context::Context;
use crate::directory::AllocationDirectory;
use crate::environment::{Credentials, Environment, EnvironmentInputs};

/// The environment of a task as its process, its driver's configuration and its exec sessions get it.
pub fn for_task(context: &Context, shared_state: &SharedAllocState, task_name: &str) -> Option<Environment> {
    let credentials = shared_state.hook_data().credentials.get(task_name).cloned().unwrap_or_default();
    let mut environment = with_credentials(context, shared_state, task_name, &credentials)?;
    for variables in shared_state.hook_data().environment.get(task_name).into_iter().flat_map(BTreeMap::values) {
        environment.extend(variables);
    }
    Some(environment)
}

/// The environment of a task from the job and the node alone, without what hooks add.
pub fn without_hooks(context: &Context, shared_state: &SharedAllocState, task_name: &str) -> Option<Environment> {
    with_credentials(context, shared_state, task_name, &Credentials::default())
}

fn with_credentials(
    context: &Context,
    shared_state: &SharedAllocState,
    task_name: &str,
    credentials: &Credentials,
) -> Option<Environment> {
    let assignment = shared_state.assignment();
    let task = find_task(&assignment, task_name)?;
    let task_dirs = shared_state.directory.task(task_name);
    // A task with its own root file system sees its directories at fixed paths.
    let paths = match context.drivers.capabilities(&task.driver).map(|driver| driver.host_paths) {
        Some(Support::Unsupported) => ["/alloc", "/local", "/secrets"].map(PathBuf::from),
        _ => [shared_state.directory.shared_dir(), task_dirs.local, task_dirs.secrets],
    };
    build(context, &assignment, task, &paths, credentials)
}

/// The environment of the group, without task-specific variables.
pub fn for_group(
    context: &Context,
    directory: &AllocationDirectory,
    assignment: &AssignedAllocation,
) -> Option<Environment> {
    build(
        context,
        assignment,
        &Task::default(),
        &[directory.shared_dir(), PathBuf::new(), PathBuf::new()],
        &Credentials::default(),
    )
}

/// The user of a task. Variables of hooks are left out, so that rendered data cannot get a user past the denylist.
pub fn task_user(context: &Context, shared_state: &SharedAllocState, task_name: &str) -> Option<String> {
    let assignment = shared_state.assignment();
    let user = find_task(&assignment, task_name).map(|task| &task.user).filter(|user| !user.is_empty())?;
    Some(without_hooks(context, shared_state, task_name)?.interpolate(user))
}

/// A command to run inside a task, without a terminal.
pub fn exec_request(
    context: &Context,
    shared_state: &SharedAllocState,
    task_name: &str,
    argv: Vec<String>,
) -> Option<ExecRequest> {
    Some(ExecRequest {
        argv,
        terminal: None,
        env: for_task(context, shared_state, task_name)?.variables().clone(),
        working_directory: shared_state.directory.task(task_name).root,
        user: task_user(context, shared_state, task_name).filter(|user| !user.is_empty()),
    })
}

/// The host paths that the containers of an allocation bind-mount.
pub fn bind_sources(context: &Context, shared_state: &SharedAllocState) -> Vec<PathBuf> {
    let assignment = shared_state.assignment();
    let tasks = job_and_group(&assignment).into_iter().flat_map(|(_, group)| &group.tasks);
    let containers = tasks.filter(|task| nomadd_driver::docker::DRIVER_NAMES.contains(&task.driver.as_str()));
    let sources = containers.filter_map(|task| {
        let config = for_task(context, shared_state, &task.name)?.interpolate_json(&Value::Object(task.config.clone()));
        Some(nomadd_driver::docker::bind_sources(&config, &shared_state.directory.task(&task.name).root))
    });
    sources.flatten().collect()
}

fn build(
    context: &Context,
    assignment: &AssignedAllocation,
    task: &Task,
    paths: &[PathBuf; 3],
    credentials: &Credentials,
) -> Option<Environment> {
    let (job, group) = job_and_group(assignment)?;
    let [alloc_dir, task_dir, secrets_dir] = paths;
    let inherits_host_env = context.drivers.capabilities(&task.driver).map(|driver| driver.host_environment);
    let host_env = context.host_environment.iter().filter(|(name, _)| {
        inherits_host_env == Some(Support::Supported)
            && nomadd_driver::host_user::is_inherited(name, &task.driver, &task.user)
    });
    let host_env = host_env.map(|(name, value)| (name.clone(), value.clone())).collect();
    let network_status =
        network::current_attachment(context, assignment).as_deref().and_then(network::to_network_status);
    Some(Environment::build(&EnvironmentInputs {
        node: &context.node(),
        region: &context.config.region,
        job,
        group,
        allocation: &assignment.allocation,
        resources: &network::current_resources(context, assignment),
        task,
        alloc_dir,
        task_dir,
        secrets_dir,
        parent_cgroup: &context.config.cgroup_parent,
        network: network_status.as_ref(),
        host_environment: &host_env,
        credentials,
    }))
}
