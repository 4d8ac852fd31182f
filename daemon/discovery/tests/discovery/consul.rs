//! The Consul-compatible HTTP API that the agent serves.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use nomadd_discovery::{Backend, BackendError, BlockingQuery, KvListing, Permissions};
use nomadd_model::{Bytes, KvEntry, KvWrite, Redacted, SubscriptionKey};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{service_instances_value, service_key, start_agent, web_service};

/// A stand-in for the agent's access to the servers, with four KV keys. A token is the name of the namespace whose
/// services it may read; the empty token may read everything.
struct FakeBackend;

struct SingleNamespacePermissions(String);

impl Permissions for SingleNamespacePermissions {
    fn allows_services(&self, namespace: &str) -> bool {
        self.0 == namespace
    }
    fn allows_nodes(&self) -> bool {
        false
    }
}

#[async_trait]
impl Backend for FakeBackend {
    async fn permissions(&self, token: &str) -> Result<Option<Arc<dyn Permissions>>, BackendError> {
        Ok((!token.is_empty()).then(|| Arc::new(SingleNamespacePermissions(token.to_owned())) as _))
    }
    async fn read_kv(
        &self,
        _: &str,
        key: &str,
        recurse: bool,
        _: Option<BlockingQuery>,
    ) -> Result<KvListing, BackendError> {
        let stored = [("app/a", "one"), ("app/b/1", ""), ("app/b/2", "two"), ("other", "x")].into_iter();
        let found = stored.filter(|(name, _)| if recurse { name.starts_with(key) } else { *name == key });
        let entry = |(key, value): (&str, &str)| KvEntry {
            key: key.into(),
            value: Redacted(Bytes(value.into())),
            ..KvEntry::default()
        };
        Ok(KvListing { index: 0, entries: found.map(entry).collect() })
    }
    async fn write_kv(&self, _: &str, _: KvWrite) -> Result<bool, BackendError> {
        Err(BackendError { status: 403, message: "read-only".to_owned() })
    }
}

/// The head and the body of the response.
async fn request(api: SocketAddr, request_line: &str) -> (String, String) {
    let (mut stream, mut response) = (TcpStream::connect(api).await.unwrap(), String::new());
    stream
        .write_all(format!("{request_line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

async fn get(api: SocketAddr, path: &str) -> Value {
    let (head, body) = request(api, &format!("GET /v1/{path}")).await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("x-consul-lastcontact: 0"), "{path}: {head} {body}");
    serde_json::from_str(&body).unwrap()
}

#[tokio::test]
async fn parameters_select_instances_nodes_and_checks() {
    let agent = start_agent(vec![]);
    for key in [service_key("web"), SubscriptionKey::Nodes, SubscriptionKey::ConsulCatalog] {
        agent.servers.set(&key, web_service());
    }
    for (path, field, expected) in [
        ("health/service/WEB?stale=&dc=dc1", "/Service/Port", json!([81, 82, 83, 84])),
        ("health/service/web?passing=1", "/Service/Port", json!([81])),
        ("health/service/web?tag=blue", "/Checks/0/Status", json!(["passing", "critical"])),
        ("health/service/web?near=n2", "/Node/Node", json!(["n2", "n1", "n1", "n3"])),
        ("health/service/web?node-meta=rack%3Ar2", "/Checks/1/Status", json!(["warning"])),
        ("health/service/web?filter=Node.Node+%3D%3D+n1+and+Service.Port+%21%3D+81", "/Node/Node", json!(["n1"])),
        ("catalog/service/web?filter=NodeMeta.rack+%3D%3D+r2", "/Node", json!(["n2"])),
        ("catalog/service/web?filter=ServiceMeta.absent+%3D%3D+x", "", json!([])),
        ("health/state/critical?filter=CheckID+%3D%3D+serfHealth", "/CheckID", json!(["serfHealth"])),
        ("catalog/nodes?filter=Datacenter+%3D%3D+dc2", "/Node", json!(["n2"])),
        ("health/service/none", "", json!([])),
        ("catalog/service/web?dc=dc2", "/ServiceAddress", json!(["10.1.0.2"])),
        ("health/state/critical", "/CheckID", json!(["serfHealth", "service:web-83:1"])),
        ("catalog/nodes", "/Address", json!(["10.0.0.1", "10.0.0.2", "10.0.0.3"])),
        ("catalog/datacenters", "", json!(["dc1", "dc2"])),
    ] {
        let list = get(agent.api, path).await;
        let found: Value = list.as_array().unwrap().iter().map(|entry| entry.pointer(field).unwrap().clone()).collect();
        assert_eq!(found, expected, "{path}");
    }
    assert_eq!(get(agent.api, "catalog/services?dc=dc2").await, json!({ "web": ["green"] }));
    assert_eq!(get(agent.api, "catalog/services?filter=ServicePort+%3D%3D+82").await, json!({ "web": ["green"] }));
    assert_eq!(get(agent.api, "catalog/node/none").await, Value::Null);
    assert_eq!(get(agent.api, "agent/self").await["Config"]["Datacenter"], "dc1");
}

#[tokio::test]
async fn blocking_query_returns_on_change_or_timeout() {
    let agent = start_agent(vec![]);
    agent.servers.set(&service_key("web"), web_service());
    let api = agent.api;
    let blocked = tokio::spawn(request(api, "GET /v1/health/service/web?index=7&wait=60000ms"));
    let (head, _) = request(api, "GET /v1/health/service/web?index=7&wait=200ms").await;
    assert!(head.contains("x-consul-index: 7\r\n") && !blocked.is_finished(), "{head}");
    agent.servers.set(&service_key("web"), service_instances_value(8, vec![]));
    let (head, body) = blocked.await.unwrap();
    assert!(head.contains("x-consul-index: 8\r\n") && body == "[]", "{head} {body}");
}

#[tokio::test]
async fn unsupported_requests_are_rejected_with_a_reason() {
    let agent = start_agent(vec![]);
    agent.listeners.set_backend(Arc::new(FakeBackend));
    for (line, status, text) in [
        ("PUT /v1/agent/service/register", "501", "service block"),
        ("PUT /v1/kv/app/lock?acquire=1", "501", "nomadctl var lock"),
        ("GET /v1/connect/ca/roots", "501", "no service mesh"),
        ("PUT /v1/kv/", "400", "Missing key name"),
        ("PUT /v1/kv/a?cas=", "400", "whole number"),
        ("DELETE /v1/kv/a?cas=1&recurse", "400", "Conflicting flags"),
        ("POST /v1/kv/a", "405", "not allowed"),
        ("GET /v1/session/list", "501", "not supported"),
        ("GET /v1/health/service/web?filter=a", "400", "invalid filter"),
        ("GET /v1/health/service/web?peer=a", "501", "parameter peer"),
        ("GET /v1/health/service/web?index=x", "400", "whole number"),
        ("GET /v1/health/service/", "400", "service name"),
        ("GET /v1/kv/fabio/config?recurse=", "404", "x-consul-index: 1"),
    ] {
        let (head, body) = request(agent.api, line).await;
        assert!(head[9..].starts_with(status) && format!("{head}{body}").contains(text), "{line}: {head} {body}");
    }
}

#[tokio::test]
async fn keys_are_listed_and_read_as_in_consul() {
    let agent = start_agent(vec![]);
    agent.listeners.set_backend(Arc::new(FakeBackend));
    assert_eq!(get(agent.api, "kv/app/?keys").await, json!(["app/a", "app/b/1", "app/b/2"]));
    assert_eq!(get(agent.api, "kv/app/?keys&separator=%2F").await, json!(["app/a", "app/b/"]));
    assert_eq!(get(agent.api, "kv/?keys&separator=/").await, json!(["app/", "other"]));
    let tree = get(agent.api, "kv/app/b?recurse").await;
    assert_eq!([&tree[0]["Value"], &tree[1]["Value"]], [&Value::Null, &json!("dHdv")]);
    let (head, body) = request(agent.api, "GET /v1/kv/app/a?raw").await;
    assert!(head.contains("nosniff") && body == "one", "{head} {body}");
}

#[tokio::test]
async fn a_token_sees_only_the_instances_of_its_namespaces_and_no_node_metadata() {
    let agent = start_agent(vec![]);
    agent.listeners.set_backend(Arc::new(FakeBackend));
    let mut catalog = web_service();
    Arc::make_mut(&mut catalog.as_mut().unwrap().instances[0]).namespace = "team".into();
    for key in [service_key("web"), SubscriptionKey::Nodes, SubscriptionKey::ConsulCatalog] {
        agent.servers.set(&key, catalog.clone());
    }
    let entries = get(agent.api, "health/service/web?token=team").await;
    assert_eq!((entries.as_array().unwrap().len(), &entries[0]["Service"]["Port"]), (1, &json!(81)));
    assert!(!entries.to_string().contains("rack"), "{entries}");
    assert_eq!(get(agent.api, "catalog/services?token=team").await, json!({ "web": ["blue"] }));
    for path in ["health/service/web", "health/state/any", "catalog/nodes"] {
        assert_eq!(get(agent.api, &format!("{path}?token=other")).await, json!([]), "{path}");
    }
    assert_eq!(get(agent.api, "catalog/services?token=other").await, json!({}));
}
