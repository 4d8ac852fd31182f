//! Wires up service discovery: DNS and the Consul API, both served from this agent's cache of the service catalog, and
//! the resolver settings of tasks and the host. A route here makes systemd-resolved send the `.consul` and `.nomad`
//! domains to the agent.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use anyhow::Context as _;
use async_trait::async_trait;
use futures_util::StreamExt as _;
use ipnet::Ipv4Net;
use nomadd_config::Config;
use nomadd_discovery::external_consul::Consul;
use nomadd_discovery::resolved::Route;
use nomadd_discovery::{AgentIdentity, Cache, CacheSource, ListenerKind, Listeners, SourceError, ValueStream};
use nomadd_model::SubscriptionKey;
use nomadd_network::ReleasePorts;
use nomadd_network::resolver::{self, BridgeDnsSocket, TaskResolver};
use nomadd_rpc::{Connection, InProcessConnection};
use nomadd_runtime::Runtime;
use nomadd_server::Server;
use nomadd_server::watch::Subscription;

use crate::consul_backend::ConsulBackend;
use crate::data_dir::DataDirs;
use crate::integrations;
use crate::roles::{ClientRole, ServerRole};

/// The service discovery of a running agent.
pub struct Discovery {
    cache: Arc<OnceLock<Cache>>,
    listeners: Arc<SharedListeners>,
    resolver: Option<Arc<TaskResolver>>,
    dns_route: Option<Route>,
}

#[derive(Debug)]
struct SharedListeners(Listeners);

/// The catalog of an agent that is a server only.
struct LocalSource(Server);

impl Discovery {
    /// Binds the listeners. This comes before the client, whose restored tasks may need the resolver or claim a port.
    pub async fn start(config: &Config, name: &str, dirs: &DataDirs, runtime: &Runtime) -> Self {
        let settings = &config.discovery;
        if settings.external_consul {
            tracing::info!("consul.address is set, so ports 8500 and 8600 are left to that Consul agent");
        }
        // Only root can give tasks a network or a root directory of their own.
        let can_isolate = config.client.enabled && rustix::process::geteuid().is_root();
        let bridge = can_isolate.then(|| bridge_gateway(&config.client.network.bridge_subnet)).flatten();
        let advertised = config.advertise_http.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        let identity = AgentIdentity {
            name: name.to_owned(),
            address: advertised.to_owned(),
            datacenter: config.datacenter.clone(),
            server: config.server.enabled,
        };
        let (dns, consul_api, recursors) = (settings.dns, settings.consul_api, settings.recursors.clone());
        let cache = Arc::new(OnceLock::new());
        let listener_config = nomadd_discovery::Config { identity, dns, consul_api, recursors, bridge };
        let listeners = Listeners::start(listener_config, Arc::clone(&cache) as _, runtime);
        // Another process on the DNS port is most likely a Consul agent, and the host may already route the domain to
        // it.
        let has_dns = listeners.address(ListenerKind::Dns).is_some();
        // With a real Consul the cache is fed from it, and tasks reach the cache on separate sockets.
        let resolver = match (has_dns || settings.external_consul) && can_isolate && settings.task_dns {
            true => task_resolver(&listeners, bridge, config, dirs, runtime).await,
            false => None,
        };
        let dns_route = match has_dns && settings.systemd_resolved {
            true => Route::add(&listeners).await.unwrap_or_else(|error| {
                tracing::warn!(
                    "this host does not resolve .consul and .nomad names: {error}. Set discovery.systemd_resolved = \
                     false to disable this feature"
                );
                None
            }),
            false => None,
        };
        Self { cache, listeners: Arc::new(SharedListeners(listeners)), resolver, dns_route }
    }

    /// The discovery settings for the client's allocation networks.
    pub fn for_client(&self) -> nomadd_network::ServiceDiscovery {
        nomadd_network::ServiceDiscovery {
            listeners: Some(Arc::clone(&self.listeners) as _),
            resolver: self.resolver.clone(),
        }
    }

    /// Starts serving from the client's cache, or else from the server's state.
    pub fn serve(
        &self,
        config: &Config,
        server: Option<&ServerRole>,
        client: Option<&ClientRole>,
        runtime: &Runtime,
    ) -> anyhow::Result<()> {
        let (cache, connection): (_, Arc<dyn Connection>) = match (client, server) {
            (Some(role), _) => (role.client.catalog(), Arc::clone(&role.connection)),
            (None, Some(role)) => {
                let mut source: Arc<dyn CacheSource> = Arc::new(LocalSource(role.server.clone()));
                if let Some(consul) = integrations::consul_config(config) {
                    source = Consul::new(&consul).context("cannot use the consul block")?.source_with_fallback(source);
                }
                (
                    Cache::new(source, runtime.clone()),
                    Arc::new(InProcessConnection::new(Arc::new(role.rpc_service.clone()))),
                )
            }
            (None, None) => return Ok(()),
        };
        self.listeners.0.set_backend(Arc::new(ConsulBackend::new(config, cache.clone(), connection, runtime.clone())));
        self.cache.get_or_init(|| cache);
        Ok(())
    }

    /// Undoes the changes to the host's networking.
    pub async fn stop(self) {
        if let Some(resolver) = self.resolver {
            resolver.stop().await;
        }
        if let Some(route) = self.dns_route {
            route.remove().await;
        }
    }
}

async fn task_resolver(
    listeners: &Listeners,
    bridge: Option<Ipv4Net>,
    config: &Config,
    dirs: &DataDirs,
    runtime: &Runtime,
) -> Option<Arc<TaskResolver>> {
    let serve_dns = |address: Ipv4Addr, allowed_callers| {
        let port = listeners.serve_redirected(address, allowed_callers);
        port.inspect_err(|error| tracing::warn!("DNS for tasks is not served on {address}: {error}")).ok()
    };
    let loopback_dns_port = serve_dns(Ipv4Addr::LOCALHOST, None)?;
    let bridge = bridge.and_then(|bridge| {
        let interface = config.client.network.bridge_name.clone();
        Some(BridgeDnsSocket { interface, gateway: bridge.addr(), port: serve_dns(bridge.addr(), Some(bridge))? })
    });
    let host_resolv_conf_path = dirs.client_state.join("resolv.conf");
    let settings = resolver::Config {
        host_resolv_conf_path,
        loopback_dns_port,
        bridge,
        forwarded_ttl: nomadd_discovery::FORWARDED_TTL,
    };
    let resolver = TaskResolver::new(settings, runtime.blocking_pool.clone());
    resolver.restore_dns_redirect().await;
    Some(Arc::new(resolver))
}

/// The address that the CNI plugins give the bridge, which is the first of its subnet.
fn bridge_gateway(subnet: &str) -> Option<Ipv4Net> {
    let subnet: Ipv4Net = subnet.parse().ok()?;
    Ipv4Net::new(subnet.hosts().next()?, subnet.prefix_len()).ok()
}

impl ReleasePorts for SharedListeners {
    fn release<'a>(&'a self, ports: &'a [u16]) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(self.0.close_on_ports(ports))
    }
}

#[async_trait]
impl CacheSource for LocalSource {
    async fn subscribe(&self, key: &SubscriptionKey) -> Result<ValueStream, SourceError> {
        // A server that has not caught up with the leader would report existing services as missing.
        self.0.wait_for_read_index().await.map_err(SourceError::new)?;
        let next = |mut subscription: Subscription| async move { Some((Ok(subscription.next().await), subscription)) };
        Ok(futures_util::stream::unfold(Subscription::new(self.0.clone(), key.clone()), next).boxed())
    }
}
