//! Which supervisor a host gets: systemd's where it can be, the direct one elsewhere, or the one that the operator names.

use std::sync::Arc;

use nomadd_runtime::Runtime;

use crate::direct::{Config, Direct, SetupError};
use crate::process::Supervisor;
use crate::systemd::{self, Systemd, SystemdError};

/// What the operator says (`client.supervisor`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Choice {
    /// systemd's where the host was booted with systemd and its bus can be reached (the user's, where the agent is not
    /// root); else the direct one.
    #[default]
    Auto,
    /// systemd's or none.
    Systemd,
    /// The direct one.
    Direct,
}

/// Why there is no supervisor.
#[derive(Debug, thiserror::Error)]
pub enum ChooseError {
    /// Of either kind.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The operator wants systemd's, and it cannot be.
    #[error("the configuration requires supervisor = \"systemd\"")]
    Systemd(#[source] SystemdError),
    /// Tasks would lack what the agent mounts for them.
    #[error(
        "{0} has a private mount namespace, so tasks would not see their images, networks and secrets: remove \
         PrivateTmp, ProtectSystem, ProtectHome and similar settings (systemctl edit {0})"
    )]
    PrivateMounts(String),
}

/// Sets a supervisor up.
pub async fn choose(choice: Choice, config: &Config, runtime: Runtime) -> Result<Arc<dyn Supervisor>, ChooseError> {
    if let Some(service) = systemd::service_with_private_mounts() {
        return Err(ChooseError::PrivateMounts(service));
    }
    if choice != Choice::Direct {
        match Systemd::connect(config, runtime.clone()).await {
            Ok(systemd) => return Ok(Arc::new(systemd)),
            Err(error) if choice == Choice::Systemd => return Err(ChooseError::Systemd(error)),
            Err(reason @ SystemdError::NotBooted) => tracing::debug!(%reason, "tasks do not run as systemd units"),
            Err(reason @ SystemdError::NoManager(_)) => tracing::warn!(%reason, "tasks do not run as systemd units"),
            Err(error) => {
                let reason = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
                tracing::warn!(%error, reason, "tasks do not run as systemd units, although this host has systemd");
            }
        }
    }
    Ok(Arc::new(Direct::new(config, runtime)?))
}
