//! What an image asks for while its container runs: the signal that ends it, and how it is asked whether it is well. Noted
//! beside the container's root, so that a later agent knows it too; the root's removal takes the note along.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use nomadd_oci::image::Healthcheck;
use nomadd_supervisor::exec::{ExecError, ExecRequest, ExecSession};
use nomadd_supervisor::{ExitStatus, Handle, Process, SignalError, StatsError, Trouble, Usage};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The file beside the root.
const FILE: &str = "care.json";

/// What is noted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageLifecycle {
    /// The image, as people write it.
    pub image: String,
    /// The signal that ends the container instead of the driver's usual one, by number.
    pub stop_signal: Option<i32>,
    /// How it is asked whether it is well.
    pub healthcheck: Option<Healthcheck>,
    /// What is below the task's variables, `NAME=VALUE` each; of one name the first counts.
    pub env: Vec<String>,
}

/// Adds variables, `NAME=VALUE` each, where there are none of their names.
pub fn fill(env: &mut BTreeMap<String, String>, below: &[String]) {
    for (name, value) in below.iter().filter_map(|text| text.split_once('=')) {
        env.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }
}

/// The variables that count, `NAME=VALUE` each: of one name the first. An image may have it a hundred thousand times, and
/// each command in its container looks at all that is noted.
pub fn distinct(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut names = BTreeSet::new();
    all.filter(|text| text.split_once('=').is_some_and(|(name, _)| names.insert(name.to_owned()))).collect()
}

impl ImageLifecycle {
    /// Notes it in the folder of a root.
    pub fn write(&self, container_directory: &Path) -> io::Result<()> {
        std::fs::write(container_directory.join(FILE), serde_json::to_vec(self)?)
    }

    /// What is noted there; nothing for containers of a release that noted nothing.
    pub async fn read(container_directory: &Path) -> Self {
        let path = container_directory.join(FILE);
        // An image may have so much to say that reading it would hold up others.
        let read = move || -> Option<Self> { serde_json::from_slice(&std::fs::read(path).ok()?).ok() };
        tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default()
    }
}

/// A container's process that ends by its image's signal where nobody named another one, and whose commands know the
/// image's variables.
pub struct ContainerProcess {
    inner: Handle,
    /// The folder of its root.
    container_directory: PathBuf,
}

/// The handle on a container whose root is in a folder.
pub fn wrap(inner: Handle, container_directory: PathBuf) -> Handle {
    Handle::new(ContainerProcess { inner, container_directory })
}

#[async_trait]
impl Process for ContainerProcess {
    fn exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.inner.exit()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        self.inner.signal(signal).await
    }

    async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError> {
        // A newer version of the job may name another one by now, without the container having been made anew.
        let own = if signal == libc::SIGTERM {
            ImageLifecycle::read(&self.container_directory).await.stop_signal
        } else {
            None
        };
        self.inner.stop(own.unwrap_or(signal), timeout).await
    }

    async fn kill(&self) -> Result<(), SignalError> {
        self.inner.kill().await
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        self.inner.stats().await
    }

    async fn exec(&self, mut request: ExecRequest) -> Result<ExecSession, ExecError> {
        fill(&mut request.env, &ImageLifecycle::read(&self.container_directory).await.env);
        self.inner.exec(request).await
    }

    fn started_at(&self) -> Time {
        self.inner.started_at()
    }

    fn pid(&self) -> Option<i32> {
        self.inner.pid()
    }

    fn trouble(&self) -> watch::Receiver<Trouble> {
        self.inner.trouble()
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
        let all = ["A=1", "B=", "A=2", "none", "A=1", "B=x=y"].map(str::to_owned);
        assert_eq!(distinct(all.into_iter()), ["A=1", "B="]);
    }
}
