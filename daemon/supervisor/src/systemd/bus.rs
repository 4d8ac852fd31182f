//! The D-Bus connection to systemd, on the system or user bus. It allows 64 concurrent calls and retries them after a
//! restart of the bus or of systemd. It subscribes to no signals.

use std::os::fd::OwnedFd;
use std::time::Duration;

use nomadd_runtime::{Backoff, Runtime};
use serde::ser::Serialize;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use zbus::zvariant::DynamicType;
use zbus::{Connection, Fd, Message, OwnedObjectPath, Variant, fdo};

use super::manager::ServiceManager;

/// The limit on concurrent calls. The bus fails a connection with more than 128 pending.
const MAX_IN_FLIGHT: usize = 64;
/// The timeout of one call. systemd does not respond for seconds during a reload.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The connection timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of attempts while the bus is unreachable. With backoff, they take 12 to 18 seconds.
const MAX_ATTEMPTS: u32 = 10;
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_millis(1600);

const DESTINATION: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES_INTERFACE: &str = "org.freedesktop.DBus.Properties";
const PEER_INTERFACE: &str = "org.freedesktop.DBus.Peer";

/// A failed call to systemd.
#[derive(Debug, thiserror::Error)]
pub enum BusError {
    /// The bus is unreachable, or systemd is not connected to it.
    #[error("D-Bus or systemd does not respond: {0}")]
    Disconnected(Box<zbus::Error>),
    /// The call timed out.
    #[error("systemd did not respond to {method} within {RESPONSE_TIMEOUT:?}")]
    TimedOut {
        /// The called method.
        method: &'static str,
    },
    /// systemd returned an error.
    #[error("systemd rejected {method}: {message}")]
    Refused {
        /// The called method.
        method: &'static str,
        /// The error's name.
        name: String,
        /// The error's message.
        message: String,
    },
    /// The response has an unexpected type.
    #[error("systemd's response to {method} is invalid")]
    InvalidResponse {
        /// The called method.
        method: &'static str,
        /// The decoding error.
        #[source]
        source: Box<zbus::Error>,
    },
}

impl BusError {
    /// Returns whether systemd returned the error of this name.
    pub fn has_name(&self, error_name: &str) -> bool {
        matches!(self, Self::Refused { name, .. } if name.strip_prefix("org.freedesktop.systemd1.") == Some(error_name))
    }

    fn from_zbus(method: &'static str, error: zbus::Error) -> Self {
        match error {
            zbus::Error::MethodError(name, message, _) => {
                Self::Refused { method, name: name.to_string(), message: message.unwrap_or_default() }
            }
            zbus::Error::FDO(error) => match *error {
                // The bus returns these while systemd re-executes or reconnects.
                fdo::Error::ServiceUnknown(_)
                | fdo::Error::NameHasNoOwner(_)
                | fdo::Error::NoReply(_)
                | fdo::Error::Disconnected(_)
                | fdo::Error::NoServer(_)
                | fdo::Error::TimedOut(_)
                | fdo::Error::SpawnChildExited(_)
                | fdo::Error::SpawnExecFailed(_)
                | fdo::Error::IOError(_) => Self::Disconnected(Box::new(zbus::Error::FDO(error))),
                other => {
                    Self::Refused { method, name: "org.freedesktop.DBus.Error".into(), message: other.to_string() }
                }
            },
            other => Self::Disconnected(Box::new(other)),
        }
    }
}

/// Whether an earlier attempt, whose response was lost, may already have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempts {
    /// There was only one attempt.
    Single,
    /// An earlier attempt got no response.
    Retried,
}

/// A connection to systemd.
pub struct Bus {
    service_manager: ServiceManager,
    connection: Mutex<Option<Connection>>,
    in_flight_permits: Semaphore,
    runtime: Runtime,
}

impl Bus {
    /// Connects, and queries systemd's version.
    pub async fn connect(service_manager: &ServiceManager, runtime: Runtime) -> Result<(Self, String), BusError> {
        let service_manager = service_manager.clone();
        let bus = Self {
            service_manager,
            connection: Mutex::new(None),
            in_flight_permits: Semaphore::new(MAX_IN_FLIGHT),
            runtime,
        };
        let property = "Version";
        let body = (MANAGER_INTERFACE, property);
        let response = bus.call_once(MANAGER_PATH, PROPERTIES_INTERFACE, "Get", &body).await?;
        let body = response.body();
        let version: Variant<'_> = body.deserialize().map_err(invalid_response(property))?;
        let version = String::try_from(version).map_err(|error| invalid_response(property)(error))?;
        Ok((bus, version))
    }

    /// Sends systemd a socket, as each task start does. The bus closes the connection if SELinux forbids that.
    pub async fn probe_fd_passing(&self, socket: &OwnedFd) -> Result<(), BusError> {
        match self.call_once(MANAGER_PATH, PEER_INTERFACE, "Ping", &(Fd::from(socket),)).await {
            // An error from systemd proves that the socket arrived.
            Err(BusError::Refused { .. }) => Ok(()),
            response => response.map(drop),
        }
    }

    /// Calls a method of systemd's manager, retrying with the same body until it gets a response or runs out of
    /// attempts.
    pub async fn call_manager<B>(&self, method: &'static str, body: &B) -> (Result<Message, BusError>, Attempts)
    where
        B: Serialize + DynamicType + Sync,
    {
        self.call(MANAGER_PATH, MANAGER_INTERFACE, method, body).await
    }

    /// Reads a property of a unit.
    pub async fn get_property(&self, unit: &str, interface: &str, name: &'static str) -> Result<Message, BusError> {
        let path = self.unit_path(unit).await?;
        self.call(&path, PROPERTIES_INTERFACE, "Get", &(interface, name)).await.0
    }

    /// The object path of a unit that is loaded.
    pub async fn unit_path(&self, unit: &str) -> Result<String, BusError> {
        let method = "GetUnit";
        let response = self.call_manager(method, &(unit,)).await.0?;
        let path: OwnedObjectPath = response.body().deserialize().map_err(invalid_response(method))?;
        Ok(path.to_string())
    }

    async fn call<B>(
        &self,
        path: &str,
        interface: &str,
        method: &'static str,
        body: &B,
    ) -> (Result<Message, BusError>, Attempts)
    where
        B: Serialize + DynamicType + Sync,
    {
        let (mut attempts, mut attempt) = (Attempts::Single, 1);
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&self.runtime.random, 1.0);
        loop {
            match self.call_once(path, interface, method, body).await {
                Err(error @ (BusError::Disconnected(_) | BusError::TimedOut { .. })) if attempt < MAX_ATTEMPTS => {
                    tracing::debug!(%error, method, attempt, "systemd does not respond; retrying");
                    (attempts, attempt) = (Attempts::Retried, attempt + 1);
                    backoff.sleep().await;
                }
                result => return (result, attempts),
            }
        }
    }

    async fn call_once<B>(
        &self,
        path: &str,
        interface: &str,
        method: &'static str,
        body: &B,
    ) -> Result<Message, BusError>
    where
        B: Serialize + DynamicType + Sync,
    {
        // The semaphore is never closed.
        let _permit = self.in_flight_permits.acquire().await;
        let connection = self.connection(method).await?;
        let call = connection.call_method(Some(DESTINATION), path, Some(interface), method, body);
        let response = timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| BusError::TimedOut { method })?;
        response.map_err(|error| {
            let error = BusError::from_zbus(method, error);
            if matches!(error, BusError::Disconnected(_)) {
                self.invalidate(&connection);
            }
            error
        })
    }

    async fn connection(&self, method: &'static str) -> Result<Connection, BusError> {
        let mut cached = self.connection.lock().await;
        if let Some(connection) = cached.as_ref() {
            return Ok(connection.clone());
        }
        let connecting = async {
            match self.service_manager {
                ServiceManager::System => Connection::system().await,
                ServiceManager::User(_) => Connection::session().await,
            }
        };
        let new_connection = timeout(CONNECT_TIMEOUT, connecting).await.map_err(|_| BusError::TimedOut { method })?;
        let new_connection = new_connection.map_err(|error| BusError::Disconnected(Box::new(error)))?;
        *cached = Some(new_connection.clone());
        Ok(new_connection)
    }

    /// Drops a broken connection so that the next call reconnects, unless another call has already replaced it.
    fn invalidate(&self, broken: &Connection) {
        if let Ok(mut cached) = self.connection.try_lock()
            && cached.as_ref().is_some_and(|cached| cached.unique_name() == broken.unique_name())
        {
            *cached = None;
        }
    }
}

/// Converts a decoding error of a method's response.
pub fn invalid_response(method: &'static str) -> impl Fn(zbus::Error) -> BusError {
    move |error| BusError::InvalidResponse { method, source: Box::new(error) }
}
