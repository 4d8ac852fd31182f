//! The peer of a connection: its address, its authenticated identity, and how its connection closed.
//!
//! The listener or an `InProcessConnection` connection creates it and services read it. The `method` module defines
//! which role may call which method.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::SharedStr;
use tokio::sync::watch;

use crate::network::ConnectionStats;

/// The remote side of a connection, as authenticated by TLS.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The remote address; `0.0.0.0:0` in process.
    pub address: SocketAddr,
    /// The identity in its certificate. `None` without TLS, in process, or for a certificate without a role when
    /// `verify_server_hostname` is off.
    pub identity: Option<CertificateIdentity>,
    /// Reports when and how the connection closes.
    pub link: Link,
}

impl Peer {
    /// The peer for calls within this process.
    pub fn in_process() -> Self {
        Self { address: (Ipv4Addr::UNSPECIFIED, 0).into(), identity: None, link: Link::new().1 }
    }
}

/// The identity in a certificate, from the name `server.REGION.nomad` or `client.REGION.nomad`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// The role.
    pub role: Role,
    /// The region that it belongs to.
    pub region: SharedStr,
}

/// The role of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A server (which may be a client, too).
    Server,
    /// An agent that is only a client.
    Client,
}

impl Role {
    /// The first label of the certificate's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
        }
    }
}
impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkCloseReason {
    /// The other side closed it, or its host reset it: the host is alive.
    Closed,
    /// The peer stopped responding to pings: its host or the network is down.
    Unresponsive,
}

/// A handle to observe a connection closing. Clones observe the same connection.
#[derive(Clone, Debug)]
pub struct Link {
    close_reason: watch::Receiver<Option<LinkCloseReason>>,
    /// `None` in process.
    stats: Option<Arc<ConnectionStats>>,
}

/// Reports how a connection ended. Dropping it reports [`LinkCloseReason::Closed`].
#[derive(Debug)]
pub(crate) struct LinkCloser(watch::Sender<Option<LinkCloseReason>>);

impl LinkCloser {
    pub(crate) fn close(&self, reason: LinkCloseReason) {
        self.0.send_replace(Some(reason));
    }
}

impl Link {
    pub(crate) fn new() -> (LinkCloser, Self) {
        Self::with_stats(None)
    }
    /// Creates the link of a monitored network connection.
    pub(crate) fn for_connection(stats: Arc<ConnectionStats>) -> (LinkCloser, Self) {
        Self::with_stats(Some(stats))
    }
    fn with_stats(stats: Option<Arc<ConnectionStats>>) -> (LinkCloser, Self) {
        let (sender, close_reason) = watch::channel(None);
        (LinkCloser(sender), Self { close_reason, stats })
    }
    /// The time since data was last received; both sides ping every second. Zero in process.
    pub fn idle_time(&self) -> Duration {
        self.stats.as_ref().map_or(Duration::ZERO, |stats| stats.idle_time())
    }
    /// How the connection ended, or `None` while it is open.
    pub fn close_reason(&self) -> Option<LinkCloseReason> {
        *self.close_reason.borrow()
    }
    /// Waits until the connection has ended. Call it after a subscription or tunnel ends. In process it returns
    /// `Closed`.
    pub async fn wait_for_close(&self) -> LinkCloseReason {
        let mut receiver = self.close_reason.clone();
        let reason = receiver.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| *reason).unwrap_or(LinkCloseReason::Closed)
    }
}
