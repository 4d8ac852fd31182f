//! Sets up and tears down allocation networks, and restores those of a previous agent (this host's agent before a
//! restart).
//!
//! Each network has a directory with its namespace, its record (the persisted setup state), and the files that its
//! tasks see. The directory is removed only after a complete teardown, so that a failed teardown is retried.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::spec::DNSConfig;
use nomadd_runtime::{Backoff, Runtime};
use nomadd_text::error_chain;
use tokio::sync::{Mutex, OnceCell, Semaphore};

use crate::chain::{PluginRunner, RuntimeConf};
use crate::configuration::{self, Bridge, CniConfig, ConfigurationError};
use crate::discovery::ServiceDiscovery;
use crate::files::{self, NetworkIsolation};
use crate::namespace::{self, NamespaceError};
use crate::orphans::OrphanedPlugins;
use crate::plugin::{self, PluginError, PortMapping};
use crate::ports::{ListeningSockets, Protocol};
use crate::record::NetworkRecord;
use crate::{cni_result, firewall};

/// How many networks are set up or torn down at once. Plugins mostly wait for the global iptables lock.
const MAX_CONCURRENT: usize = 4;
/// The maximum number of setup attempts. Concurrent plugins race to create the same iptables chains.
const MAX_ATTEMPTS: u32 = 3;
/// The first backoff between attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum backoff between attempts to tear down an unused network.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The name of the namespace file in a network's directory.
const NAMESPACE_FILE: &str = "namespace";

/// The host's network settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory that holds the state of all networks.
    pub state_dir: PathBuf,
    /// The binary that creates namespaces, `nomadd-executor`.
    pub netns_helper: PathBuf,
    /// The plugin directories (`client.cni_path`).
    pub plugin_dirs: Vec<PathBuf>,
    /// The directory of CNI configurations (`client.cni_config_dir`).
    pub config_dir: PathBuf,
    /// The bridge that allocations share.
    pub bridge: Bridge,
    /// The timeout of one plugin call.
    pub plugin_timeout: Duration,
    /// The agent's listeners for DNS and the service catalog API.
    pub discovery: ServiceDiscovery,
}

impl Config {
    /// Nomad's defaults, plus the directories where distributions install the plugins.
    pub fn new(state_dir: PathBuf, netns_helper: PathBuf) -> Self {
        Self {
            state_dir,
            netns_helper,
            plugin_dirs: ["/opt/cni/bin", "/usr/libexec/cni", "/usr/lib/cni"].map(PathBuf::from).into(),
            config_dir: "/opt/cni/config".into(),
            bridge: Bridge::default(),
            plugin_timeout: plugin::TIMEOUT,
            discovery: ServiceDiscovery::default(),
        }
    }
}

/// The network mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The host's network. Only the files that tasks see, such as `resolv.conf`, are created.
    #[default]
    Host,
    /// A namespace with nothing but a loopback device.
    None,
    /// The built-in bridge network.
    Bridge,
    /// A named CNI network.
    Cni(String),
}

/// A network to set up.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The container ID. CNI allows letters, digits, `-`, `_` and `.`.
    pub id: String,
    /// The network mode.
    pub mode: Mode,
    /// The host ports to forward into the namespace.
    pub ports: Vec<PortMapping>,
    /// `CNI_ARGS`, as `KEY=VALUE;…`.
    pub cni_args: String,
    /// The hostname, or "".
    pub hostname: String,
    /// DNS settings that override the host's.
    pub dns: Option<DNSConfig>,
}

/// A network that is set up.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NetworkAttachment {
    /// The namespace, or `None` for the host's.
    pub namespace: Option<PathBuf>,
    /// The interface inside the namespace, or "".
    pub interface: String,
    /// Its IPv4 address, or "".
    pub address: String,
    /// Its IPv6 address, or "".
    pub address6: String,
    /// The DNS settings, if they differ from the host's.
    pub dns: Option<DNSConfig>,
    /// The hostname.
    pub hostname: Option<String>,
    /// The files to mount into tasks that have their own root, as (source, target).
    pub file_mounts: Vec<(PathBuf, PathBuf)>,
}

/// The state in which a previous agent left a network.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoredNetwork {
    /// The network is intact.
    Intact(Arc<NetworkAttachment>),
    /// The network is incomplete or was lost in a reboot. Tear it down before setting it up again.
    Broken,
    /// There is no such network.
    NotFound,
}

/// An error setting up a network. The partial setup has been removed unless the error says otherwise.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The network's files cannot be written.
    #[error("cannot write {}", path.display())]
    WriteFiles {
        /// The network's directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The namespace cannot be created.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// The CNI configuration is missing or invalid.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    /// A plugin failed.
    #[error("failed to configure network{}", cleanup_error.as_ref().map(|error| format!(" (cleanup is incomplete and will be retried: {error})")).unwrap_or_default())]
    Plugin {
        /// The plugin's error.
        #[source]
        source: PluginError,
        /// The cleanup error, if the cleanup failed too.
        cleanup_error: Option<String>,
    },
    /// A DNS setting would break its line in `resolv.conf`.
    #[error("{0:?} is not a valid resolv.conf value")]
    InvalidDns(String),
    /// The hostname would break its line in `hosts`.
    #[error("hostname {0:?} is not a valid DNS name")]
    InvalidHostname(String),
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// The networks of this host.
#[derive(Debug)]
pub struct Networks {
    config: Config,
    plugins: PluginRunner,
    runtime: Runtime,
    permits: Semaphore,
    /// Serializes firewall changes: two concurrent checks would both add the rules.
    firewall_lock: Mutex<()>,
    /// The networks that this agent has set up or restored.
    active: std::sync::Mutex<BTreeMap<String, Arc<NetworkAttachment>>>,
    /// The networks whose teardown is pending or has failed.
    pending_teardown: std::sync::Mutex<BTreeSet<String>>,
    /// Plugin processes of a previous agent. Scanned on the first teardown that runs plugins.
    orphans: OnceCell<OrphanedPlugins>,
}

impl Networks {
    /// Creates the manager without changing the host.
    pub fn new(config: Config, runtime: Runtime) -> Self {
        let plugins = PluginRunner { directories: config.plugin_dirs.clone(), timeout: config.plugin_timeout };
        let (permits, firewall_lock) = (Semaphore::new(MAX_CONCURRENT), Mutex::new(()));
        let (active, pending_teardown, orphans) = Default::default();
        Self { config, plugins, runtime, permits, firewall_lock, active, pending_teardown, orphans }
    }

    /// Returns a network that is set up.
    pub fn active_attachment(&self, id: &str) -> Option<Arc<NetworkAttachment>> {
        self.lock_active().get(id).cloned()
    }
    fn lock_active(&self) -> MutexGuard<'_, BTreeMap<String, Arc<NetworkAttachment>>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }
    fn lock_pending_teardown(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.pending_teardown.lock().unwrap_or_else(PoisonError::into_inner)
    }
    fn mark_active(&self, id: &str, attachment: NetworkAttachment) -> Arc<NetworkAttachment> {
        let attachment = Arc::new(attachment);
        self.lock_active().insert(id.to_owned(), Arc::clone(&attachment));
        self.lock_pending_teardown().remove(id);
        attachment
    }

    /// The network settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Closes the agent's own DNS or catalog listener if a job was assigned its port.
    pub async fn close_listeners_on(&self, ports: &[u16]) {
        if let Some(listeners) = &self.config.discovery.listeners {
            listeners.release(ports).await;
        }
    }

    /// The `resolv.conf` with which a task that has its own root file system but uses the host's network resolves
    /// through the agent, if it can.
    pub async fn host_resolv_conf(&self) -> Option<PathBuf> {
        self.config.discovery.resolver.as_ref()?.host_resolv_conf().await
    }

    /// Redirects the DNS queries of a bridge network to the agent, unless its job sets its own name servers.
    async fn redirect_dns(&self, record: &NetworkRecord, directory: &Path) {
        let Some(resolver) = &self.config.discovery.resolver else { return };
        let has_custom_servers =
            record.dns.as_ref().and_then(|dns| dns.servers.as_ref()).is_some_and(|list| !list.is_empty());
        let uses_bridge =
            |plugin: &serde_json::Map<_, _>| plugin.get("bridge").is_some_and(|name| *name == *self.config.bridge.name);
        if has_custom_servers
            || !record.cni_config.iter().flat_map(|configuration| &configuration.plugins).any(uses_bridge)
        {
            return;
        }
        let path = directory.join("resolv.conf");
        let Ok(old) = fs::read_to_string(&path) else { return };
        if let Some(new) = resolver.redirect_bridge(&old).await.filter(|new| *new != old)
            && let Err(error) = fs::write(&path, new)
        {
            tracing::warn!(%error, "cannot write {}", path.display());
        }
    }

    fn network_dir(&self, id: &str) -> PathBuf {
        self.config.state_dir.join(id)
    }

    /// Sets up a network. Leftovers of a previous agent must be torn down first.
    pub async fn attach(&self, request: &Request) -> Result<Arc<NetworkAttachment>, AttachError> {
        if let Some(invalid_value) = request.dns.as_ref().and_then(files::find_invalid_value) {
            return Err(AttachError::InvalidDns(invalid_value.to_owned()));
        }
        if !request.hostname.is_empty() && !files::is_single_word(&request.hostname) {
            return Err(AttachError::InvalidHostname(request.hostname.clone()));
        }
        let directory = self.network_dir(&request.id);
        let configuration = match &request.mode {
            Mode::Host | Mode::None => None,
            Mode::Bridge => {
                let mut bridge = CniConfig::bridge(&self.config.bridge);
                bridge.exclude_loopback(&self.loopback_in_use(&request.ports).await);
                Some(bridge)
            }
            Mode::Cni(name) => Some(configuration::find(&self.config.config_dir, name)?),
        };
        let runtime_conf = RuntimeConf {
            id: request.id.clone(),
            namespace: if request.mode == Mode::Host { PathBuf::new() } else { directory.join(NAMESPACE_FILE) },
            ports: request.ports.clone(),
            cni_args: request.cni_args.clone(),
        };
        let mut record = NetworkRecord::new(configuration, runtime_conf);
        record.hostname.clone_from(&request.hostname);
        record.dns.clone_from(&request.dns);
        let _permit = self.permits.acquire().await.map_err(|_| AttachError::ShuttingDown)?;
        self.persist(&directory, record.clone()).await?;
        match self.set_up(&mut record, request).await {
            Ok(()) => {
                record.setup_complete = true;
                let write_result = self.persist(&directory, record.clone()).await;
                if let Err(error) = write_result {
                    self.tear_down(&record, &directory).await;
                    return Err(error);
                }
                self.redirect_dns(&record, &directory).await;
                Ok(self.mark_active(&request.id, attachment_from_record(&record, &directory)))
            }
            Err(mut error) => {
                let cleanup_error = self.tear_down(&record, &directory).await;
                if let AttachError::Plugin { cleanup_error: cleanup_error_slot, .. } = &mut error {
                    *cleanup_error_slot = cleanup_error;
                }
                Err(error)
            }
        }
    }

    /// Returns the loopback addresses on which host processes, such as a database, a resolver or the agent, listen on a
    /// port that is mapped from all addresses. Traffic to them must not be forwarded to the allocation.
    async fn loopback_in_use(&self, ports: &[PortMapping]) -> Vec<IpAddr> {
        let wildcard_ports = ports.iter().filter(|port| port.host_ip.is_empty());
        let host_ports: Vec<u16> = wildcard_ports.map(|port| port.host_port).collect();
        if host_ports.is_empty() {
            return Vec::new();
        }
        let probe = move || ListeningSockets::read(&[Protocol::Tcp, Protocol::Udp]).loopback_addresses(&host_ports);
        self.runtime.blocking_pool.run(probe).await.unwrap_or_default()
    }

    async fn set_up(&self, record: &mut NetworkRecord, request: &Request) -> Result<(), AttachError> {
        if request.mode == Mode::Host {
            return Ok(());
        }
        if let Some(configuration) = &record.cni_config
            && let Err(source) = self.plugins.check_installed(configuration)
        {
            // No plugin ran, so there is nothing to tear down.
            record.cni_config = None;
            return Err(AttachError::Plugin { source, cleanup_error: None });
        }
        namespace::create(&self.config.netns_helper, &record.runtime_conf.namespace).await?;
        if request.mode == Mode::Bridge {
            self.allow_bridge_traffic().await;
        }
        let Some(configuration) = record.cni_config.clone() else { return Ok(()) };
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&self.runtime.random, 1.0);
        for attempt in 1.. {
            let error = match self.run_add(record, &configuration).await {
                Ok(result) => match cni_result::parse(&result) {
                    Ok(parsed) => {
                        record.set_result(parsed);
                        return Ok(());
                    }
                    Err(reason) => {
                        let name = configuration.plugins.last().map(configuration::plugin_type).unwrap_or_default();
                        PluginError::InvalidResult { name: name.to_owned(), reason }
                    }
                },
                Err(AttachError::Plugin { source, .. }) => source,
                Err(error) => return Err(error),
            };
            // A missing or slow plugin would fail again.
            let is_permanent = !matches!(error, PluginError::Failed { .. });
            if is_permanent || attempt >= MAX_ATTEMPTS {
                return Err(AttachError::Plugin { source: error, cleanup_error: None });
            }
            tracing::warn!(id = request.id, %error, attempt, "network setup failed; retrying");
            // `DEL` may fail on what `ADD` never created. The next attempt shows whether that matters.
            drop(self.plugins.del(&configuration, &record.runtime_conf, &record.cni_result).await);
            record.cni_result = serde_json::Value::Null;
            backoff.sleep().await;
        }
        Ok(())
    }

    /// Runs `ADD` on each plugin and returns the last result. After each call, persists the newest result that has
    /// addresses, because the earlier plugins need it for `DEL`.
    async fn run_add(
        &self,
        record: &mut NetworkRecord,
        configuration: &CniConfig,
    ) -> Result<serde_json::Value, AttachError> {
        let mut result = serde_json::Value::Null;
        for plugin in &configuration.plugins {
            let add_result = self.plugins.add(configuration, plugin, &record.runtime_conf, &result).await;
            result = add_result.map_err(|source| AttachError::Plugin { source, cleanup_error: None })?;
            if cni_result::parse(&result).is_err() {
                continue;
            }
            record.cni_result.clone_from(&result);
            let (record, directory) = (record.clone(), self.network_dir(&record.runtime_conf.id));
            let write_result = self.runtime.blocking_pool.run(move || {
                record.write(&directory).map_err(|source| AttachError::WriteFiles { path: directory, source })
            });
            write_result.await.unwrap_or(Err(AttachError::ShuttingDown))?;
        }
        Ok(result)
    }

    /// Restores the firewall and DNS rules of existing bridge networks. An earlier release added fewer rules, and
    /// reloading the host's firewall removes them.
    pub async fn restore_firewall_rules(&self) {
        if Path::new("/sys/class/net").join(&self.config.bridge.name).exists() {
            self.allow_bridge_traffic().await;
        }
        for directory in self.ids_with_prefix("").iter().map(|id| self.network_dir(id)) {
            if let Some(record) = NetworkRecord::read(&directory).ok().flatten().filter(|record| record.setup_complete)
            {
                self.redirect_dns(&record, &directory).await;
            }
        }
    }

    /// Allows bridge traffic, except to the host's loopback addresses. Runs for every new network, because reloading
    /// the host's firewall removes the rules.
    async fn allow_bridge_traffic(&self) {
        let _guard = self.firewall_lock.lock().await;
        // Not fatal: hosts that forward by default work without the rule, and the plugins report missing tools.
        if let Err(error) = firewall::allow_bridge_traffic(&self.config.bridge).await {
            tracing::warn!(%error, "cannot add the firewall rule that accepts traffic to the bridge");
        }
        if let Err(error) = firewall::block_loopback_access(&self.config.bridge).await {
            tracing::warn!(%error, "cannot add the firewall rule that keeps bridge allocations from reaching this host's 127.0.0.1");
        }
    }

    /// Returns the networks with an incomplete teardown that still forward one of these host ports.
    pub fn pending_teardowns_with_port(&self, ports: &BTreeSet<u16>) -> Vec<(String, u16)> {
        let pending = self.lock_pending_teardown().clone();
        let conflicts = pending.into_iter().filter_map(|id| {
            let record = NetworkRecord::read(&self.network_dir(&id)).ok()??;
            let port = record.runtime_conf.ports.iter().map(|port| port.host_port).find(|port| ports.contains(port))?;
            Some((id, port))
        });
        conflicts.collect()
    }

    /// Tears down a network in any state, including one of a previous agent. After an error the caller must retry.
    pub async fn detach(&self, id: &str) -> Result<(), String> {
        let directory = self.network_dir(id);
        self.lock_active().remove(id);
        if !directory.exists() {
            self.lock_pending_teardown().remove(id);
            return Ok(());
        }
        let record = NetworkRecord::read(&directory).map_err(|error| error_chain(&error))?;
        if record.as_ref().is_some_and(|record| record.cni_config.is_some()) {
            self.wait_for_orphans(id).await;
        }
        let _permit = self.permits.acquire().await.map_err(|_| "the agent is shutting down".to_owned())?;
        // The record is written first, so without one at most the namespace exists.
        let runtime_conf =
            RuntimeConf { id: id.to_owned(), namespace: directory.join(NAMESPACE_FILE), ..RuntimeConf::default() };
        let record = record.unwrap_or_else(|| NetworkRecord::new(None, runtime_conf));
        let cleanup_error = self.tear_down(&record, &directory).await;
        match cleanup_error {
            None => {
                self.lock_pending_teardown().remove(id);
                Ok(())
            }
            Some(reason) => {
                self.lock_pending_teardown().insert(id.to_owned());
                Err(reason)
            }
        }
    }

    /// Waits until no plugin started by a previous agent is still working on the network.
    async fn wait_for_orphans(&self, id: &str) {
        let search_path = plugin::search_path(&self.config.plugin_dirs);
        let find = || {
            let search_path = search_path.clone();
            async {
                self.runtime.blocking_pool.run(move || OrphanedPlugins::find(&search_path)).await.unwrap_or_default()
            }
        };
        self.orphans.get_or_init(find).await.wait_or_kill(id, &search_path, self.config.plugin_timeout).await;
    }

    /// Returns an error message if the teardown is incomplete.
    async fn tear_down(&self, record: &NetworkRecord, directory: &Path) -> Option<String> {
        let mut plugin_error = None;
        if let Some(configuration) = &record.cni_config
            && let Err(error) = self.plugins.del(configuration, &record.runtime_conf, &record.cni_result).await
        {
            // Retry once: another process may have held the iptables lock for too long.
            let retry_result = self.plugins.del(configuration, &record.runtime_conf, &record.cni_result).await;
            plugin_error = retry_result.err().map(|_| error_chain(&error));
        }
        let (namespace_path, directory, plugins_succeeded) =
            (directory.join(NAMESPACE_FILE), directory.to_owned(), plugin_error.is_none());
        let remove_result = self.runtime.blocking_pool.run(move || {
            // Removing the namespace removes its interfaces, even if the plugins failed.
            namespace::remove(&namespace_path).map_err(|error| error_chain(&error))?;
            if !plugins_succeeded {
                return Ok(());
            }
            match fs::remove_dir_all(&directory) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error_chain(&error)),
                _ => Ok(()),
            }
        });
        let remove_result = remove_result.await.unwrap_or_else(|_| Err("the agent is shutting down".to_owned()));
        plugin_error.or(remove_result.err())
    }

    /// Restores a network that a previous agent set up.
    pub fn restore(&self, id: &str) -> RestoredNetwork {
        let directory = self.network_dir(id);
        match NetworkRecord::read(&directory) {
            Ok(Some(record)) => {
                let namespace_path = record.runtime_conf.namespace.as_os_str();
                let alive = namespace_path.is_empty() || namespace::is_namespace(&record.runtime_conf.namespace);
                if !record.setup_complete || !alive {
                    return RestoredNetwork::Broken;
                }
                RestoredNetwork::Intact(self.mark_active(id, attachment_from_record(&record, &directory)))
            }
            Ok(None) if !directory.exists() => RestoredNetwork::NotFound,
            Ok(None) | Err(_) => RestoredNetwork::Broken,
        }
    }

    /// The port mappings that were requested for a network.
    pub fn ports(&self, id: &str) -> Vec<PortMapping> {
        let record = NetworkRecord::read(&self.network_dir(id)).ok().flatten();
        record.map(|record| record.runtime_conf.ports).unwrap_or_default()
    }

    /// Lists the networks whose id starts with `prefix`.
    pub fn ids_with_prefix(&self, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(&self.config.state_dir).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    /// Tears down unused networks, retrying until it succeeds: their rules would misroute other allocations' packets.
    pub async fn remove_unused(&self, ids: Vec<String>) {
        // Mark them all first, so that an allocation that gets one of their ports detects the conflict.
        self.lock_pending_teardown().extend(ids.iter().cloned());
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let mut is_clean = true;
            for id in &ids {
                // It may have been torn down or reused in the meantime.
                if !self.lock_pending_teardown().contains(id) {
                    continue;
                }
                match self.detach(id).await {
                    Ok(()) => tracing::info!(id, "removed an unused network"),
                    Err(reason) => {
                        tracing::error!(id, reason, "cannot remove an unused network; retrying");
                        is_clean = false;
                    }
                }
            }
            if is_clean {
                return;
            }
            backoff.sleep().await;
        }
    }

    /// Writes the record and the files that tasks see.
    async fn persist(&self, directory: &Path, record: NetworkRecord) -> Result<(), AttachError> {
        let directory = directory.to_owned();
        let write_result = self.runtime.blocking_pool.run(move || {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
            let write_result = created.and_then(|()| record.write(&directory)).and_then(|()| {
                let contents = task_files(&record);
                contents.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))
            });
            write_result.map_err(|source| AttachError::WriteFiles { path: directory, source })
        });
        write_result.await.unwrap_or(Err(AttachError::ShuttingDown))
    }
}

/// The files that tasks see, by name, with their content.
fn task_files(record: &NetworkRecord) -> BTreeMap<&'static str, String> {
    let isolation = if record.runtime_conf.namespace.as_os_str().is_empty() {
        NetworkIsolation::Host
    } else {
        NetworkIsolation::Isolated
    };
    let mut contents = BTreeMap::new();
    if isolation == NetworkIsolation::Isolated || record.dns.is_some() {
        contents.insert("resolv.conf", files::resolv_conf_from_host(record.dns.as_ref(), isolation));
    }
    if isolation == NetworkIsolation::Isolated {
        // Without an interface the hostname resolves to loopback.
        let has_no_address = record.address.is_empty() && record.address6.is_empty();
        let primary_address = if has_no_address { "127.0.0.1" } else { &record.address };
        let gateway = cni_result::gateway(&record.cni_result);
        contents.insert("hosts", files::render_hosts(gateway, &[primary_address, &record.address6], &record.hostname));
    }
    if !record.hostname.is_empty() {
        contents.insert("hostname", format!("{}\n", record.hostname));
    }
    contents
}

fn attachment_from_record(record: &NetworkRecord, directory: &Path) -> NetworkAttachment {
    let NetworkRecord {
        version: _,
        cni_config: _,
        runtime_conf,
        cni_result: _,
        setup_complete: _,
        interface,
        address,
        address6,
        dns,
        hostname,
    } = record;
    let files = ["hosts", "resolv.conf", "hostname"]
        .into_iter()
        .map(|name| (directory.join(name), Path::new("/etc").join(name)));
    NetworkAttachment {
        namespace: (!runtime_conf.namespace.as_os_str().is_empty()).then(|| runtime_conf.namespace.clone()),
        interface: interface.clone(),
        address: address.clone(),
        address6: address6.clone(),
        dns: dns.clone(),
        hostname: (!hostname.is_empty()).then(|| hostname.clone()),
        file_mounts: files.filter(|(path, _)| path.exists()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn hostname_with_a_line_break_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let networks = Networks::new(Config::new(directory.path().to_owned(), PathBuf::new()), Runtime::simulated(1));
        let request = Request { id: "a".to_owned(), hostname: "web\n192.0.2.1 db".to_owned(), ..Request::default() };
        let error = networks.attach(&request).await.unwrap_err();
        assert!(error.to_string().ends_with("is not a valid DNS name"), "{error}");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    }
}
