//! The image settings that apply while a container runs: stop signal, health check and environment.
//!
//! They are stored next to the root file system, so they survive an agent restart and are removed with the container.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use nomadd_oci::image::Healthcheck;
use nomadd_supervisor::exec::{ExecError, ExecRequest, ExecSession};
use nomadd_supervisor::{ExitStatus, Handle, Process, SignalError, StatsError, TaskWarnings, Usage};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The file in the container's directory that stores the [`ImageLifecycle`]. Release 0.1 chose the name, which is part
/// of the on-disk format.
const LIFECYCLE_FILE: &str = "care.json";

/// The stored settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageLifecycle {
    /// The image reference as the job wrote it.
    pub image: String,
    /// The number of the image's `STOPSIGNAL`, which replaces the driver's default.
    pub stop_signal: Option<i32>,
    /// The image's `HEALTHCHECK`, unless the task disables it.
    pub healthcheck: Option<Healthcheck>,
    /// Default variables as `NAME=VALUE`, which the task's override. The first entry of a name wins.
    pub env: Vec<String>,
}

/// Adds the `NAME=VALUE` entries of `defaults` whose names are not yet in `env`.
pub fn add_env_defaults(env: &mut BTreeMap<String, String>, defaults: &[String]) {
    for (name, value) in defaults.iter().filter_map(|text| text.split_once('=')) {
        env.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
}

/// Keeps the first `NAME=VALUE` entry of each name. An image can repeat a name 100,000 times, and every exec reads the
/// stored list.
pub fn dedup_env(entries: impl Iterator<Item = String>) -> Vec<String> {
    let mut names = BTreeSet::new();
    entries.filter(|text| text.split_once('=').is_some_and(|(name, _)| names.insert(name.to_owned()))).collect()
}

impl ImageLifecycle {
    /// Stores the settings in the container's directory.
    pub fn write(&self, container_directory: &Path) -> io::Result<()> {
        std::fs::write(container_directory.join(LIFECYCLE_FILE), serde_json::to_vec(self)?)
    }

    /// Loads the settings. A container of an earlier release has none and gets the defaults.
    pub async fn read(container_directory: &Path) -> Self {
        let path = container_directory.join(LIFECYCLE_FILE);
        // The file can be large, so it is read off the reactor.
        let read = move || -> Option<Self> { serde_json::from_slice(&std::fs::read(path).ok()?).ok() };
        tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default()
    }
}

/// A container process that applies the image's stop signal, and adds the image's environment to exec sessions.
pub struct ContainerProcess {
    inner: Handle,
    /// The directory with the root file system and the stored settings.
    container_directory: PathBuf,
}

/// Wraps a handle in a [`ContainerProcess`].
pub fn wrap_container(inner: Handle, container_directory: PathBuf) -> Handle {
    Handle::new(ContainerProcess { inner, container_directory })
}

#[async_trait]
impl Process for ContainerProcess {
    fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.inner.watch_exit()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        self.inner.signal(signal).await
    }

    async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError> {
        // An in-place update may have set another `kill_signal`, so only the default signal is replaced.
        let image_signal = if signal == libc::SIGTERM {
            ImageLifecycle::read(&self.container_directory).await.stop_signal
        } else {
            None
        };
        self.inner.stop(image_signal.unwrap_or(signal), timeout).await
    }

    async fn kill(&self) -> Result<(), SignalError> {
        self.inner.kill().await
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        self.inner.stats().await
    }

    async fn exec(&self, mut request: ExecRequest) -> Result<ExecSession, ExecError> {
        add_env_defaults(&mut request.env, &ImageLifecycle::read(&self.container_directory).await.env);
        self.inner.exec(request).await
    }

    fn started_at(&self) -> Time {
        self.inner.started_at()
    }

    fn pid(&self) -> Option<i32> {
        self.inner.pid()
    }

    fn warnings(&self) -> watch::Receiver<TaskWarnings> {
        self.inner.warnings()
    }

    async fn destroy(&self) {
        self.inner.destroy().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_value_of_a_repeated_image_variable_is_stored() {
        let entries = ["A=1", "B=", "A=2", "none", "A=1", "B=x=y"].map(str::to_owned);
        assert_eq!(dedup_env(entries.into_iter()), ["A=1", "B="]);
    }
}
