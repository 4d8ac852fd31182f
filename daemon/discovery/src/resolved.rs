//! Configures systemd-resolved to route `.consul` and `.nomad` to the agent.
//!
//! resolved keeps name servers per link, and ignores links that are loopback or have no address of global scope. The
//! agent therefore adds a link of its own. Removing the link removes resolved's settings for it.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

use crate::Listeners;

/// The name of the link.
pub const LINK: &str = "nomadd-dns";
/// Its address, from the link-local range so that it is in no routed network.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 86, 53);
/// The runtime file that shows that resolved is in use.
const RUNTIME_FILE: &str = "/run/systemd/resolve/stub-resolv.conf";
const SERVICE: &str = "org.freedesktop.resolve1";
const TIMEOUT: Duration = Duration::from_secs(5);
const AF_INET: i32 = 2;

/// Why the domains are not routed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Setting up the link or the socket failed.
    #[error("cannot set up the link {LINK}: {0}")]
    Link(#[from] io::Error),
    /// A D-Bus call to resolved failed.
    #[error("systemd-resolved rejected the settings: {0}")]
    Bus(#[from] Box<zbus::Error>),
    /// One of the steps timed out.
    #[error("no response within {} s", TIMEOUT.as_secs())]
    Timeout,
}

/// The routing of the two DNS domains to the agent, while it is installed. It is not an IP route.
#[derive(Debug)]
pub struct Route(());

impl Route {
    /// Routes the domains. `None` where resolved does not run, or the agent may not configure it.
    pub async fn add(listeners: &Listeners) -> Result<Option<Self>, Error> {
        if !rustix::process::geteuid().is_root() || !Path::new(RUNTIME_FILE).exists() {
            return Ok(None);
        }
        match tokio::time::timeout(TIMEOUT, configure(listeners)).await.unwrap_or(Err(Error::Timeout)) {
            Ok(route) => Ok(route),
            Err(error) => {
                Self(()).remove().await;
                Err(error)
            }
        }
    }

    /// Removes the route and its link.
    pub async fn remove(self) {
        if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, run_ip(&["link", "delete", LINK])).await {
            tracing::debug!(%error, "cannot remove the link {LINK}");
        }
    }
}

async fn configure(listeners: &Listeners) -> Result<Option<Route>, Error> {
    let bus = zbus::Connection::system().await.map_err(Box::new)?;
    // resolved takes a link's index. In another network namespace than resolved's, that would name one of the host's
    // links.
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
    if namespace("1") != namespace("self") {
        return Ok(None);
    }
    // An agent that was killed leaves its link behind.
    Route(()).remove().await;
    if run_ip(&["link", "add", LINK, "type", "dummy"]).await.is_err() {
        // Some kernels are built without dummy links; a bridge without ports works too.
        run_ip(&["link", "add", LINK, "type", "bridge"]).await?;
    }
    run_ip(&["address", "add", &format!("{ADDRESS}/32"), "scope", "global", "dev", LINK]).await?;
    run_ip(&["link", "set", LINK, "up"]).await?;
    let link_info = run_ip(&["-oneline", "link", "show", LINK]).await?;
    let index: i32 = link_info.split(':').next().unwrap_or_default().parse().map_err(io::Error::other)?;
    let port = listeners.serve_redirected(ADDRESS, Some(ADDRESS.into()))?;
    // Routing comes first: a link with a server and nothing else would be sent every query of the host.
    call_resolved(&bus, "SetLinkDefaultRoute", &(index, false)).await?;
    call_resolved(&bus, "SetLinkDomains", &(index, vec![("consul", true), ("nomad", true)])).await?;
    for method in ["SetLinkDNSSEC", "SetLinkDNSOverTLS", "SetLinkLLMNR"] {
        call_resolved(&bus, method, &(index, "no")).await?;
    }
    call_resolved(&bus, "SetLinkDNSEx", &(index, vec![(AF_INET, ADDRESS.octets().to_vec(), port, "")])).await?;
    Ok(Some(Route(())))
}

async fn call_resolved<B>(bus: &zbus::Connection, method: &'static str, body: &B) -> Result<(), Box<zbus::Error>>
where
    B: serde::Serialize + zbus::zvariant::DynamicType + Sync,
{
    let (path, interface) = ("/org/freedesktop/resolve1", "org.freedesktop.resolve1.Manager");
    bus.call_method(Some(SERVICE), path, Some(interface), method, body).await.map(drop).map_err(Box::new)
}

async fn run_ip(arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new("ip");
    command.args(arguments).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").kill_on_drop(true);
    let output =
        command.output().await.map_err(|error| io::Error::other(format!("cannot run ip (iproute2): {error}")))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}
