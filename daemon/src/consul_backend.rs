//! Gives the Consul-compatible API its access control and its key-value store.
//!
//! The catalog comes from the agent's cache of server data and is filtered here by the caller's token. Key-value
//! requests go to a server, which checks the token. A grant is the set of permissions that a token resolves to.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_acl::{AccessLevel, Acl, AclCache};
use nomadd_discovery::{Backend, BackendError, BlockingQuery, Cache, Catalog as _, KvListing, Permissions, Watch};
use nomadd_model::{KvWrite, Redacted, SubscriptionKey, TokenRefusal};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    CallError, Connection, KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse, Method, RpcError, encode,
};
use nomadd_runtime::Runtime;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

/// How long a server may take to respond, which covers an election.
const SERVER_TIMEOUT: Duration = Duration::from_secs(7);
/// How long the first request waits to learn whether the servers have ACLs on.
const FIRST_GRANT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between retries of a read that no server could serve.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of concurrent KV reads. Each is a stream on the connection that the node itself needs.
const MAX_KV_READS: usize = 512;
/// The maximum length of a token. Each distinct token takes a cache entry.
const MAX_TOKEN_BYTES: usize = 8192;

/// The backend of one agent.
pub struct ConsulBackend {
    cache: Cache,
    connection: Arc<dyn Connection>,
    acl_enabled: bool,
    kv_writes: bool,
    runtime: Runtime,
    anonymous_grant: OnceCell<Watch>,
    acls: AclCache,
    read_permits: Semaphore,
}

struct CatalogAcl(Arc<Acl>);

impl ConsulBackend {
    /// `connection` is a connection to a server.
    pub fn new(
        config: &nomadd_config::Config,
        cache: Cache,
        connection: Arc<dyn Connection>,
        runtime: Runtime,
    ) -> Self {
        Self {
            cache,
            connection,
            acl_enabled: config.acl.enabled,
            kv_writes: config.discovery.consul_kv_writes,
            runtime,
            anonymous_grant: OnceCell::new(),
            acls: AclCache::default(),
            read_permits: Semaphore::new(MAX_KV_READS),
        }
    }

    /// Whether this agent or its servers have ACLs on. A client that lacks the setting must not open the catalog to
    /// everyone.
    async fn enforces_acls(&self) -> bool {
        self.acl_enabled || self.servers_enforce_acls().await
    }

    async fn servers_enforce_acls(&self) -> bool {
        let subscribe = || async {
            let mut watch = self.cache.watch(token_cache_key(""));
            drop(timeout(FIRST_GRANT_TIMEOUT, watch.wait_for_value()).await);
            watch
        };
        let anonymous = self.anonymous_grant.get_or_init(subscribe).await.current();
        anonymous.is_some_and(|value| value.grant.as_ref().is_some_and(|grant| !grant.management))
    }

    /// Without ACLs a token is ignored, such as one that an application still has for a real Consul.
    async fn effective_token(&self, token: &str) -> Redacted<String> {
        Redacted(if self.enforces_acls().await { token.to_owned() } else { String::new() })
    }

    /// Reads until the index differs from the caller's or the wait times out. `latest` survives the end of the stream.
    async fn wait_for_kv_change(
        &self,
        request: &KvReadRequest,
        index: Option<u64>,
        latest: &mut Option<KvReadResponse>,
    ) -> Result<(), RpcError> {
        let mut updates = self.connection.subscribe(Method::KvRead, encode(request)?).await?;
        while let Some(response) = updates.next::<KvReadResponse>().await {
            let is_first = latest.is_none();
            let response = latest.insert(response?);
            // After the first response any change counts, even to a lower index, which is what a restored snapshot
            // looks like.
            let response_index = response.index.max(1);
            if response.error.is_some()
                || index.is_none_or(|index| response_index > index || !is_first && response_index != index)
            {
                return Ok(());
            }
        }
        Err(RpcError::Unreachable)
    }
}

#[async_trait]
impl Backend for ConsulBackend {
    async fn permissions(&self, token: &str) -> Result<Option<Arc<dyn Permissions>>, BackendError> {
        if !self.enforces_acls().await {
            return Ok(None);
        }
        if token.len() > MAX_TOKEN_BYTES {
            return Err(backend_error(403, TokenRefusal::NotFound.message()));
        }
        let value = self.cache.read(token_cache_key(token), None).await.map_err(|error| backend_error(503, error))?;
        let grant = value.grant.as_ref().ok_or_else(|| backend_error(503, "the servers cannot check tokens yet"))?;
        let is_expired = grant.expires_at.is_some_and(|expiry| expiry <= self.runtime.clock.now());
        if let Some(rejection) = grant.refusal.or(is_expired.then_some(TokenRefusal::Expired)) {
            return Err(backend_error(403, rejection.message()));
        }
        let acl = self.acls.get(grant);
        if acl.is_management() {
            return Ok(None);
        }
        let reads_services =
            acl.workload().is_some() || acl.allows_in_any_namespace(nomadd_acl::NamespaceCapability::ReadJob);
        if !reads_services && !acl.allows_node(AccessLevel::Read) {
            return Err(backend_error(
                403,
                "Permission denied: the catalog needs read-job in a namespace, or node read; send a token as X-Consul-Token",
            ));
        }
        Ok(Some(Arc::new(CatalogAcl(acl))))
    }

    async fn read_kv(
        &self,
        token: &str,
        key: &str,
        recurse: bool,
        blocking: Option<BlockingQuery>,
    ) -> Result<KvListing, BackendError> {
        let too_many_reads =
            |_| backend_error(429, format!("this agent already serves {MAX_KV_READS} reads of keys; try again later"));
        let _permit = self.read_permits.try_acquire().map_err(too_many_reads)?;
        let request = KvReadRequest { token: self.effective_token(token).await, key: key.into(), recurse };
        let (started, index) = (Instant::now(), blocking.map(|blocking| blocking.index));
        let wait = blocking.map_or(Duration::ZERO, |blocking| blocking.wait);
        let mut latest = None;
        // Wait for the current value first, with the longer timeout, and then for a change.
        for (index, deadline) in [(None, started + SERVER_TIMEOUT), (index, started + wait)] {
            let read = async {
                loop {
                    match self.wait_for_kv_change(&request, index, &mut latest).await {
                        Err(RpcError::Refused(reason)) => return Err(backend_error(500, reason)),
                        Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
                        Ok(()) => return Ok(()),
                    }
                }
            };
            timeout_at(deadline, read).await.unwrap_or(Ok(()))?;
            let is_unchanged = |response: &KvReadResponse| {
                response.error.is_none() && blocking.is_some_and(|blocking| response.index.max(1) <= blocking.index)
            };
            if !latest.as_ref().is_some_and(is_unchanged) {
                break;
            }
        }
        let KvReadResponse { index, entries, error } = latest.ok_or_else(|| unavailable(&RpcError::Unreachable))?;
        error.map_or(Ok(KvListing { index, entries }), from_call_error)
    }

    async fn write_kv(&self, token: &str, write: KvWrite) -> Result<bool, BackendError> {
        // The servers check writes, so this agent's own setting protects nothing here.
        if !self.kv_writes && !self.servers_enforce_acls().await {
            return Err(backend_error(
                403,
                "Permission denied: without ACLs this API does not accept writes, since every task can reach it and templates \
                 read these keys. Use nomadctl kv, or set discovery.consul_kv_writes = true",
            ));
        }
        let request = KvWriteRequest { token: self.effective_token(token).await, write };
        let response = timeout(SERVER_TIMEOUT, call(&*self.connection, Method::KvWrite, &request)).await;
        let response =
            response.map_err(|_| backend_error(503, "no server responded in time; the write may still take effect"))?;
        let KvWriteResponse { applied, error, index: _ } = response.map_err(|error| unavailable(&error))?;
        error.map_or(Ok(applied), from_call_error)
    }
}

impl Permissions for CatalogAcl {
    fn allows_services(&self, namespace: &str) -> bool {
        self.0.allows_services(namespace)
    }
    fn allows_nodes(&self) -> bool {
        self.0.allows_node(AccessLevel::Read)
    }
}

fn token_cache_key(token: &str) -> SubscriptionKey {
    SubscriptionKey::Token { secret: Redacted(token.to_owned()) }
}

fn backend_error(status: u16, message: impl std::fmt::Display) -> BackendError {
    BackendError { status, message: message.to_string() }
}

fn unavailable(error: &RpcError) -> BackendError {
    backend_error(503, format!("the key-value store needs a server and a leader: {error}"))
}

fn from_call_error<T>(CallError { status, message }: CallError) -> Result<T, BackendError> {
    Err(BackendError { status, message })
}
