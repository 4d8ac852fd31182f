//! Fake Nomad servers whose service data the tests set, and an agent's DNS and Consul API listeners that serve that
//! data.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::StreamExt as _;
use nomadd_discovery::{AgentIdentity, Cache, CacheSource, Config, ListenerKind, Listeners, SourceError, ValueStream};
use nomadd_model::{
    CatalogNode, CheckState, InstanceCheck, NodeId, ServiceInstance, SubscriptionKey, SubscriptionValue,
};
use nomadd_runtime::Runtime;
use tokio::sync::watch;

/// A fake for the servers. `None` in a channel means that they are down.
#[derive(Default)]
pub struct FakeServers {
    values: Mutex<HashMap<SubscriptionKey, watch::Sender<Option<SubscriptionValue>>>>,
    pub subscribe_calls: AtomicUsize,
}

impl FakeServers {
    fn channel(&self, key: &SubscriptionKey) -> watch::Sender<Option<SubscriptionValue>> {
        let mut values = self.values.lock().unwrap();
        values.entry(key.clone()).or_insert_with(|| watch::Sender::new(Some(SubscriptionValue::default()))).clone()
    }
    pub fn set(&self, key: &SubscriptionKey, value: Option<SubscriptionValue>) {
        self.channel(key).send_replace(value);
    }
    pub fn open_streams(&self, key: &SubscriptionKey) -> usize {
        self.channel(key).receiver_count()
    }
}

#[async_trait]
impl CacheSource for FakeServers {
    async fn subscribe(&self, key: &SubscriptionKey) -> Result<ValueStream, SourceError> {
        self.subscribe_calls.fetch_add(1, Ordering::Relaxed);
        let mut receiver = self.channel(key).subscribe();
        receiver.mark_changed();
        let next = |mut receiver: watch::Receiver<Option<SubscriptionValue>>| async move {
            receiver.changed().await.ok()?;
            let value = receiver.borrow_and_update().clone();
            Some((value.ok_or_else(|| SourceError::new("down")), receiver))
        };
        Ok(futures_util::stream::unfold(receiver, next).boxed())
    }
}

pub fn new_cache() -> (Arc<FakeServers>, Cache, Runtime) {
    let (servers, runtime) = (Arc::new(FakeServers::default()), Runtime::with_blocking_threads(1));
    (Arc::clone(&servers), Cache::new(servers, runtime.clone()), runtime)
}

pub struct TestAgent {
    pub servers: Arc<FakeServers>,
    pub listeners: Listeners,
    pub dns: SocketAddr,
    pub api: SocketAddr,
}

pub fn config(recursors: Vec<SocketAddr>) -> Config {
    let ephemeral = Some(([127, 0, 0, 1], 0).into());
    let identity =
        AgentIdentity { name: "n1".into(), address: "10.0.0.1".into(), datacenter: "dc1".into(), server: false };
    Config { identity, dns: ephemeral, consul_api: ephemeral, recursors: Some(recursors), bridge: None }
}

pub fn start_agent(recursors: Vec<SocketAddr>) -> TestAgent {
    let (servers, cache, runtime) = new_cache();
    let listeners = Listeners::start(config(recursors), Arc::new(cache), &runtime);
    let [dns, api] = [ListenerKind::Dns, ListenerKind::ConsulApi].map(|service| listeners.address(service).unwrap());
    TestAgent { servers, listeners, dns, api }
}

pub fn service_key(name: &str) -> SubscriptionKey {
    SubscriptionKey::ConsulService { name: name.into() }
}

/// Nodes n1 and n2 are alive, in dc1 and dc2; n3 is down.
pub fn node(number: u8) -> CatalogNode {
    CatalogNode {
        id: NodeId::from_random([number; 16]),
        name: format!("n{number}").into(),
        address: format!("10.0.0.{number}").into(),
        datacenter: if number == 2 { "dc2" } else { "dc1" }.into(),
        meta: [("rack".into(), format!("r{number}").into())].into(),
        alive: number != 3,
    }
}

pub fn instance(node_number: u8, address: &str, port: u16, tag: &str, state: CheckState) -> ServiceInstance {
    ServiceInstance {
        id: format!("web-{port}").into(),
        name: "web".into(),
        node_id: node(node_number).id,
        address: address.into(),
        port,
        tags: vec![tag.into()],
        checks: vec![InstanceCheck { name: "up".into(), state, ..InstanceCheck::default() }],
        ..ServiceInstance::default()
    }
}

pub fn service_instances_value(index: u64, instances: Vec<ServiceInstance>) -> Option<SubscriptionValue> {
    let instances = instances.into_iter().map(Arc::new).collect();
    Some(SubscriptionValue { index, instances, nodes: [1, 2, 3].map(node).into(), ..SubscriptionValue::default() })
}

/// One instance that passes, one that warns, one that fails, and one on a node that is down.
pub fn web_service() -> Option<SubscriptionValue> {
    let instances = vec![
        instance(1, "10.1.0.1", 81, "blue", CheckState::Passing),
        instance(2, "10.1.0.2", 82, "green", CheckState::Warning),
        instance(1, "10.1.0.3", 83, "red", CheckState::Critical),
        instance(3, "10.1.0.4", 84, "blue", CheckState::Passing),
    ];
    service_instances_value(7, instances)
}
