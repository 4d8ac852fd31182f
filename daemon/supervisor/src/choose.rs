//! Selects the supervisor, which starts and monitors task processes. It is the configured one, or else systemd where
//! available. Elsewhere it is the direct supervisor, which spawns processes and manages cgroups itself.

use std::sync::Arc;

use nomadd_runtime::Runtime;

use crate::direct::{DirectSupervisor, SetupError, SupervisorConfig};
use crate::process::Supervisor;
use crate::systemd::{self, Systemd, SystemdError};

/// The value of `client.supervisor`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SupervisorKind {
    /// Use systemd if the host was booted with it and its bus is reachable (the user bus for a non-root agent), or else
    /// the direct supervisor.
    #[default]
    Auto,
    /// Require systemd.
    Systemd,
    /// Use the direct supervisor.
    Direct,
}

/// An error in selecting a supervisor.
#[derive(Debug, thiserror::Error)]
pub enum ChooseError {
    /// The setup common to both supervisors failed.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// systemd is required but unavailable.
    #[error("the configuration requires supervisor = \"systemd\"")]
    Systemd(#[source] SystemdError),
    /// Tasks would not see the agent's mounts.
    #[error(
        "{0} has a private mount namespace, so tasks would not see their images, networks and secrets: remove \
         PrivateTmp, ProtectSystem, ProtectHome and similar settings (systemctl edit {0})"
    )]
    PrivateMounts(String),
}

/// Selects and sets up a supervisor.
pub async fn choose(
    choice: SupervisorKind,
    config: &SupervisorConfig,
    runtime: Runtime,
) -> Result<Arc<dyn Supervisor>, ChooseError> {
    if let Some(service) = systemd::service_with_private_mounts() {
        return Err(ChooseError::PrivateMounts(service));
    }
    if choice != SupervisorKind::Direct {
        match Systemd::connect(config, runtime.clone()).await {
            Ok(systemd) => return Ok(Arc::new(systemd)),
            Err(error) if choice == SupervisorKind::Systemd => return Err(ChooseError::Systemd(error)),
            Err(reason @ SystemdError::NotBooted) => tracing::debug!(%reason, "tasks do not run as systemd units"),
            Err(reason @ SystemdError::NoUserManager(_)) => {
                tracing::warn!(%reason, "tasks do not run as systemd units")
            }
            Err(error) => {
                let reason = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
                tracing::warn!(%error, reason, "tasks do not run as systemd units, although this host has systemd");
            }
        }
    }
    Ok(Arc::new(DirectSupervisor::new(config, runtime)?))
}
