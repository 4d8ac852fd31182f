//! Redirects the DNS queries of isolated tasks (those with their own `/etc/resolv.conf`) to the agent.
//!
//! A task's `resolv.conf` keeps the host's name servers, so names still resolve while the agent is down. While the
//! agent runs, an nftables table redirects the queries to it; nothing listens on port 53. The table is owned by an
//! `nft` process that reads from a pipe of the agent, so the kernel removes it however the agent exits.

mod ruleset;

use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use nomadd_runtime::BlockingPool;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::files::{self, NetworkIsolation};
use crate::firewall;
use crate::plugin::PluginError;

/// The first name server of a bridge allocation if the host has no usable one. The address is reserved by RFC 5737, so
/// no real network uses it.
const PLACEHOLDER_SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after a failure tasks start without another attempt to install the table.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Where queries are redirected to.
#[derive(Clone, Debug)]
pub struct Config {
    /// The `resolv.conf` that is written for tasks on the host's network.
    pub host_resolv_conf_path: PathBuf,
    /// The port on 127.0.0.1 at which the agent answers the queries of host-network tasks.
    pub loopback_dns_port: u16,
    /// Where it answers allocations on the bridge.
    pub bridge: Option<BridgeDnsSocket>,
    /// The IP time to live of the queries that the agent forwards, which are never redirected.
    pub forwarded_ttl: u8,
}

/// The agent's DNS socket on the bridge.
#[derive(Clone, Debug)]
pub struct BridgeDnsSocket {
    /// The bridge's interface name.
    pub interface: String,
    /// The bridge's own address.
    pub gateway: Ipv4Addr,
    /// The port of the socket.
    pub port: u16,
}

/// The redirect of one agent. It changes nothing on the host until the first isolated task needs it.
#[derive(Debug)]
pub struct TaskResolver {
    config: Config,
    blocking_pool: BlockingPool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    nft_table: Option<NftTable>,
    servers: ruleset::NameServers,
    failed_at: Option<Instant>,
    firewall_opened: bool,
    stopped: bool,
}

/// An installed table; dropping it removes the table.
#[derive(Debug)]
struct NftTable {
    process: Child,
    _stdin: ChildStdin,
}

#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("nft was not found; install the package nftables")]
    Missing(#[from] PluginError),
    #[error("cannot run nft: {0}")]
    Io(#[from] io::Error),
    #[error("nft rejected the rules (they need nftables 1.0 and Linux 5.12): {0}")]
    Rejected(String),
    #[error("nft did not respond within {} s", INSTALL_TIMEOUT.as_secs())]
    Timeout,
}

impl TaskResolver {
    /// A resolver that has installed nothing yet.
    pub fn new(config: Config, blocking_pool: BlockingPool) -> Self {
        Self { config, blocking_pool, state: Mutex::default() }
    }

    /// Installs the redirect if host-network tasks started by a previous agent may be relying on it.
    pub async fn restore_dns_redirect(&self) {
        if let Ok(text) = fs::read_to_string(&self.config.host_resolv_conf_path) {
            self.install(&mut *self.state.lock().await, &text, None).await;
        }
    }

    /// The `resolv.conf` for a task on the host's network, or `None` if the redirect cannot be installed.
    pub async fn host_resolv_conf(&self) -> Option<PathBuf> {
        let (path, first_server) = (
            self.config.host_resolv_conf_path.clone(),
            ruleset::host_network_name_server(&self.config.host_resolv_conf_path),
        );
        let text = files::with_first_server(&files::resolv_conf_from_host(None, NetworkIsolation::Host), first_server);
        // Hold the lock to the end, so that tasks that start together write the file only once.
        let mut state = self.state.lock().await;
        if !self.install(&mut state, &text, None).await {
            return None;
        }
        let write = move || {
            if fs::read_to_string(&path).is_ok_and(|old| old == text) {
                return Ok(path);
            }
            nomadd_fs::write_atomic(&path, text, 0o644, nomadd_fs::Durability::Unsynced).map(|()| path)
        };
        let written = self.blocking_pool.run(write).await.ok()?;
        written
            .inspect_err(|error| tracing::warn!(%error, "cannot write {}", self.config.host_resolv_conf_path.display()))
            .ok()
    }

    /// Redirects the queries of a bridge allocation with this `resolv.conf`, and returns the `resolv.conf` to give it
    /// instead.
    pub(crate) async fn redirect_bridge(&self, resolv_conf: &str) -> Option<String> {
        self.config.bridge.as_ref()?;
        let first_server = files::ipv4_servers(resolv_conf).first().copied().unwrap_or(PLACEHOLDER_SERVER);
        let text = files::with_first_server(resolv_conf, first_server);
        self.install(&mut *self.state.lock().await, &text, Some(first_server)).await.then_some(text)
    }

    /// Removes the redirect permanently.
    pub async fn stop(&self) {
        let mut state = self.state.lock().await;
        state.stopped = true;
        if let Some(mut table) = state.nft_table.take() {
            drop(table.process.kill().await);
        }
        if let (true, Some(bridge)) = (state.firewall_opened, &self.config.bridge)
            && let Err(error) = firewall::remove_redirected_dns_rule(&bridge.interface).await
        {
            tracing::warn!(%error, "cannot remove the firewall rule for DNS queries from the bridge");
        }
    }

    /// Makes sure that the table exists and covers the servers of a `resolv.conf`. Returns whether it does.
    async fn install(&self, state: &mut State, resolv_conf: &str, first_on_bridge: Option<Ipv4Addr>) -> bool {
        let mut servers = state.servers.clone();
        servers.all.extend(files::ipv4_servers(resolv_conf));
        servers.first_on_bridge.extend(first_on_bridge);
        if state.stopped || state.failed_at.is_some_and(|failed_at| failed_at.elapsed() < RETRY_INTERVAL) {
            return false;
        }
        if let (true, Some(bridge)) = (first_on_bridge.is_some() && !state.firewall_opened, &self.config.bridge) {
            match firewall::allow_redirected_dns(&bridge.interface).await {
                Ok(()) => state.firewall_opened = true,
                Err(error) => tracing::warn!(%error, "the host's firewall may drop DNS queries from the bridge"),
            }
        }
        let is_installed = state.nft_table.as_mut().is_some_and(|table| matches!(table.process.try_wait(), Ok(None)));
        if is_installed && servers == state.servers {
            return true;
        }
        // Create the new table before removing the old one, so that no query bypasses the redirect.
        let script = ruleset::script(&self.config, &servers);
        let created = tokio::time::timeout(INSTALL_TIMEOUT, NftTable::create(&script)).await;
        match created.unwrap_or(Err(InstallError::Timeout)) {
            Ok(table) => {
                (state.nft_table, state.servers, state.failed_at) = (Some(table), servers, None);
                true
            }
            Err(error) => {
                if state.failed_at.replace(Instant::now()).is_none() {
                    tracing::warn!(
                        "isolated tasks cannot resolve .consul and .nomad names: {error}. Set discovery.task_dns = \
                         false to disable this feature"
                    );
                }
                false
            }
        }
    }
}

impl NftTable {
    async fn create(script: &str) -> Result<Self, InstallError> {
        let mut command = Command::new(firewall::find_firewall_tool("nft")?);
        // In interactive mode nft would write a history file into its home directory.
        command.arg("--interactive").env_clear().env("HOME", "/nonexistent").kill_on_drop(true).process_group(0);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (Some(mut stdin), Some(stdout), Some(stderr)) =
            (process.stdin.take(), process.stdout.take(), process.stderr.take())
        else {
            return Err(io::Error::other("its pipes are missing").into());
        };
        stdin.write_all(script.as_bytes()).await?;
        let (mut lines, mut message) = (BufReader::new(stdout).lines(), String::new());
        let mut stderr = BufReader::new(stderr.take(512));
        loop {
            tokio::select! {
                biased;
                read = stderr.read_line(&mut message) => {
                    read?;
                    return Err(InstallError::Rejected(message.trim().to_owned()));
                }
                line = lines.next_line() => match line? {
                    // The script ends by listing the table, and this is the listing's last line.
                    Some(line) if line == "}" => return Ok(Self { process, _stdin: stdin }),
                    Some(line) if line.starts_with("Error") => return Err(InstallError::Rejected(line)),
                    Some(_) => {}
                    None => return Err(InstallError::Rejected("it exited".to_owned())),
                },
            }
        }
    }
}
