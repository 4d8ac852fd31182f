//! The connection to systemd over the system bus, or the user's: at most 64 calls in flight, made again when the bus or systemd was
//! restarted. Nothing is subscribed to, so nothing comes but answers.

use std::os::fd::OwnedFd;
use std::time::Duration;

use nomadd_runtime::{Backoff, Runtime};
use serde::ser::Serialize;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;
use zbus::zvariant::DynamicType;
use zbus::{Connection, Fd, Message, OwnedObjectPath, Variant, fdo};

use super::manager::Manager;

/// The bus fails a connection that has more than 128 calls pending.
const MAX_IN_FLIGHT: usize = 64;
/// How long one answer may take; systemd that reads all its units again answers nothing for seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long making a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a call is made again when the bus is gone: with the pauses, for 12 to 18 seconds.
const MAX_ATTEMPTS: u32 = 10;
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_millis(1600);

const DESTINATION: &str = "org.freedesktop.systemd1";
const MANAGER: &str = "/org/freedesktop/systemd1";
const MANAGER_INTERFACE: &str = "org.freedesktop.systemd1.Manager";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";
const PEER: &str = "org.freedesktop.DBus.Peer";

/// Why systemd did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum BusError {
    /// There is no bus, or nobody at systemd's name.
    #[error("D-Bus or systemd does not respond: {0}")]
    Disconnected(Box<zbus::Error>),
    /// Not in time.
    #[error("systemd did not respond to {method} within {RESPONSE_TIMEOUT:?}")]
    TimedOut {
        /// What it was asked.
        method: &'static str,
    },
    /// It refuses.
    #[error("systemd rejected {method}: {message}")]
    Refused {
        /// What it was asked.
        method: &'static str,
        /// The error's name.
        name: String,
        /// Its words.
        message: String,
    },
    /// The answer is not of the expected form.
    #[error("systemd's response to {method} is invalid")]
    InvalidResponse {
        /// What it was asked.
        method: &'static str,
        /// What is wrong with it.
        #[source]
        source: Box<zbus::Error>,
    },
}

impl BusError {
    /// Whether systemd refuses with this error.
    pub fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { name, .. } if name.strip_prefix("org.freedesktop.systemd1.") == Some(wanted))
    }

    fn of(method: &'static str, error: zbus::Error) -> Self {
        match error {
            zbus::Error::MethodError(name, message, _) => {
                Self::Refused { method, name: name.to_string(), message: message.unwrap_or_default() }
            }
            zbus::Error::FDO(error) => match *error {
                // What the bus says while systemd is being executed anew or connects again.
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

/// Whether a call that succeeds or is refused may have been done before, by a try whose answer was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attempts {
    /// It was made once.
    One,
    /// An earlier try got no answer.
    Several,
}

/// The connection.
pub struct Bus {
    manager: Manager,
    connection: Mutex<Option<Connection>>,
    slots: Semaphore,
    runtime: Runtime,
}

impl Bus {
    /// Connects, and asks systemd for its version.
    pub async fn connect(manager: &Manager, runtime: Runtime) -> Result<(Self, String), BusError> {
        let manager = manager.clone();
        let bus = Self { manager, connection: Mutex::new(None), slots: Semaphore::new(MAX_IN_FLIGHT), runtime };
        let method = "Version";
        let body = (MANAGER_INTERFACE, method);
        let response = bus.call_once(MANAGER, PROPERTIES, "Get", &body).await?;
        let body = response.body();
        let version: Variant<'_> = body.deserialize().map_err(unreadable(method))?;
        let version = String::try_from(version).map_err(|error| unreadable(method)(error))?;
        Ok((bus, version))
    }

    /// Sends systemd a socket, as each start of a task does. The bus closes the connection when SELinux keeps that from it.
    pub async fn probe_fd_passing(&self, socket: &OwnedFd) -> Result<(), BusError> {
        match self.call_once(MANAGER, PEER, "Ping", &(Fd::from(socket),)).await {
            // It has arrived.
            Err(BusError::Refused { .. }) => Ok(()),
            response => response.map(drop),
        }
    }

    /// Calls a method of systemd's manager until it is answered or the patience is over. The body is the same each time.
    pub async fn manager<B>(&self, method: &'static str, body: &B) -> (Result<Message, BusError>, Attempts)
    where
        B: Serialize + DynamicType + Sync,
    {
        self.call(MANAGER, MANAGER_INTERFACE, method, body).await
    }

    /// Reads a property of a unit.
    pub async fn property(&self, unit: &str, interface: &str, name: &'static str) -> Result<Message, BusError> {
        let path = self.unit(unit).await?;
        self.call(&path, PROPERTIES, "Get", &(interface, name)).await.0
    }

    /// The object path of a unit that is loaded.
    pub async fn unit(&self, unit: &str) -> Result<String, BusError> {
        let method = "GetUnit";
        let response = self.manager(method, &(unit,)).await.0?;
        let path: OwnedObjectPath = response.body().deserialize().map_err(unreadable(method))?;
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
        let (mut attempts, mut attempt) = (Attempts::One, 1);
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&self.runtime.seeds, 1.0);
        loop {
            match self.call_once(path, interface, method, body).await {
                Err(error @ (BusError::Disconnected(_) | BusError::TimedOut { .. })) if attempt < MAX_ATTEMPTS => {
                    tracing::debug!(%error, method, attempt, "systemd does not respond; retrying");
                    (attempts, attempt) = (Attempts::Several, attempt + 1);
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
        // It is never closed.
        let _slot = self.slots.acquire().await;
        let connection = self.connection(method).await?;
        let call = connection.call_method(Some(DESTINATION), path, Some(interface), method, body);
        let response = timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| BusError::TimedOut { method })?;
        response.map_err(|error| {
            let error = BusError::of(method, error);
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
        let making = async {
            match self.manager {
                Manager::System => Connection::system().await,
                Manager::User(_) => Connection::session().await,
            }
        };
        let made = timeout(CONNECT_TIMEOUT, making).await.map_err(|_| BusError::TimedOut { method })?;
        let made = made.map_err(|error| BusError::Disconnected(Box::new(error)))?;
        *cached = Some(made.clone());
        Ok(made)
    }

    /// The next call makes a new connection, unless another has made one already.
    fn invalidate(&self, broken: &Connection) {
        if let Ok(mut cached) = self.connection.try_lock()
            && cached.as_ref().is_some_and(|cached| cached.unique_name() == broken.unique_name())
        {
            *cached = None;
        }
    }
}

/// An answer that is not of the expected form.
pub fn unreadable(method: &'static str) -> impl Fn(zbus::Error) -> BusError {
    move |error| BusError::InvalidResponse { method, source: Box::new(error) }
}
