//! The files that hooks write for a task: tokens that it reads, and the agent's own secrets in its `private` directory.
//!
//! `private` is in memory, so what is saved there outlives the agent, but not the host.

use std::io;
use std::path::{Path, PathBuf};

use nomadd_runtime::pool::WorkAborted;
use nomadd_supervisor::users;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::environment::Environment;
use crate::hooks::TaskHandle;
use crate::hooks::files::{self, OutputFile, Permissions, ReplaceMode, Sandbox, normalize_path};

/// The size of the file system of a `private` directory.
pub(crate) const PRIVATE_TMPFS_MB: i64 = 4;
const AGENT_ONLY: Permissions = Permissions { mode: 0o600, uid: None, gid: None };

/// The task's environment with its directories as the host sees them, to interpolate the paths in its job
/// specification.
pub(crate) fn environment_with_host_paths(task: &TaskHandle) -> Environment {
    let directory = task.directory();
    let host_paths = [
        ("NOMAD_ALLOC_DIR", task.alloc().directory().shared_dir()),
        ("NOMAD_TASK_DIR", directory.local),
        ("NOMAD_SECRETS_DIR", directory.secrets),
    ];
    let mut environment = task.environment();
    environment
        .extend(&host_paths.into_iter().map(|(name, path)| (name.to_owned(), path.display().to_string())).collect());
    environment
}

/// Relative paths start at the task's directory and stay beneath the allocation's.
pub(crate) fn allocation_sandbox(task: &TaskHandle) -> Sandbox {
    let alloc_dir = task.alloc().directory().root().to_owned();
    Sandbox { alloc_dir, task_dir: task.directory().root, unconfined_reads: false }
}

/// Paths stay beneath the task's directory, so that a link cannot lead to the secrets of another task.
fn task_sandbox(task: &TaskHandle) -> Sandbox {
    let root = task.directory().root;
    Sandbox { alloc_dir: root.clone(), task_dir: root, unconfined_reads: false }
}

/// Writes a file beneath the task's directory.
pub(crate) async fn write(
    task: &TaskHandle,
    path: &Path,
    content: Vec<u8>,
    permissions: Permissions,
) -> io::Result<()> {
    let sandbox = task_sandbox(task);
    let path = sandbox.relative_path(path).ok_or_else(|| io::Error::other("the path leaves the task's directory"))?;
    let host_path = normalize_path(&sandbox.task_dir.join(&path));
    let is_bind_mounted = task.bind_sources().iter().any(|source| normalize_path(source) == host_path);
    let replace = if is_bind_mounted { ReplaceMode::InPlace } else { ReplaceMode::ByRename };
    let (output, random) =
        (OutputFile { path, content, permissions, replace }, task.alloc().runtime().random.next_u64());
    task.alloc()
        .file_io_pool()
        .run(move || files::write(&sandbox, &output, random))
        .await
        .map_err(shutting_down)?
        .map(drop)
}

/// Writes a token that the task can read and the other users of the host cannot.
pub(crate) async fn write_token(task: &TaskHandle, path: &Path, token: &str) -> io::Result<()> {
    let driver = task.definition().driver;
    let is_container = nomadd_driver::docker::DRIVER_NAMES.contains(&driver.as_str());
    let is_isolated = matches!(driver.as_str(), "exec" | "java");
    // Other users cannot enter a container's directory or a `secrets` directory, and the task's user may not be known
    // yet.
    let permissions =
        if is_container || is_isolated && task.user().is_none() && normalize_path(path).starts_with("secrets") {
            Permissions { mode: 0o644, ..AGENT_ONLY }
        } else {
            let owner = user_ids(task, task.user().or(is_isolated.then(|| "nobody".to_owned()))).await?;
            Permissions { uid: owner.map(|(uid, _)| uid), gid: owner.map(|(_, gid)| gid), ..AGENT_ONLY }
        };
    write(task, path, token.into(), permissions).await
}

/// The uid and gid of a user, if one is given and the agent may chown files.
pub(crate) async fn user_ids(task: &TaskHandle, user: Option<String>) -> io::Result<Option<(u32, u32)>> {
    let Some(user) = user.filter(|user| !user.is_empty() && rustix::process::geteuid().is_root()) else {
        return Ok(None);
    };
    let account = task.alloc().file_io_pool().run(move || users::lookup(&user)).await.map_err(shutting_down)?;
    account.map(|user| Some((user.uid, user.gid))).map_err(|error| io::Error::other(error.to_string()))
}

/// Saves a secret across an agent restart. A failure is only logged, because the restarted agent can fetch the secret
/// again.
pub(crate) async fn save_private<T: Serialize>(task: &TaskHandle, name: &str, value: &T) {
    let saved = match serde_json::to_vec(value) {
        Ok(content) => write(task, &private_path(name), content, AGENT_ONLY).await,
        Err(error) => Err(error.into()),
    };
    if let Err(error) = saved {
        tracing::warn!(%error, id = %task.alloc().id(), task = %task.name(), "cannot persist a credential for a restart of the agent");
    }
}

/// Loads what [`save_private`] has saved, if it still exists.
pub(crate) async fn load_private<T: DeserializeOwned>(task: &TaskHandle, name: &str) -> Option<T> {
    let (sandbox, path) = (task_sandbox(task), private_path(name));
    let content =
        task.alloc().file_io_pool().run(move || files::read(&sandbox, &path, (PRIVATE_TMPFS_MB as usize) << 20)).await;
    serde_json::from_slice(&content.ok()?.ok()?).ok()
}

fn private_path(name: &str) -> PathBuf {
    Path::new("private").join(format!("{name}.json"))
}

fn shutting_down(_: WorkAborted) -> io::Error {
    io::Error::other("the agent is shutting down")
}
