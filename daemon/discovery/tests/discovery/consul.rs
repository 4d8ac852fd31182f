//! The Consul API over HTTP.

use std::net::SocketAddr;

use nomadd_model::DataKey;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{agent, key, value, web};

/// The head and the body of the response.
async fn request(api: SocketAddr, line: &str) -> (String, String) {
    let (mut stream, mut response) = (TcpStream::connect(api).await.unwrap(), String::new());
    stream.write_all(format!("{line} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes()).await.unwrap();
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
    let agent = agent(vec![]);
    for key in [key("web"), DataKey::Nodes, DataKey::ConsulCatalog] {
        agent.servers.set(&key, web());
    }
    for (path, field, expected) in [
        ("health/service/WEB?stale=&dc=dc1", "/Service/Port", json!([81, 82, 83, 84])),
        ("health/service/web?passing=1", "/Service/Port", json!([81])),
        ("health/service/web?tag=blue", "/Checks/0/Status", json!(["passing", "critical"])),
        ("health/service/web?near=n2", "/Node/Node", json!(["n2", "n1", "n1", "n3"])),
        ("health/service/web?node-meta=rack%3Ar2", "/Checks/1/Status", json!(["warning"])),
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
    assert_eq!(get(agent.api, "catalog/node/none").await, Value::Null);
    assert_eq!(get(agent.api, "agent/self").await["Config"]["Datacenter"], "dc1");
}

#[tokio::test]
async fn a_blocking_query_returns_at_a_change_or_when_its_time_is_up() {
    let agent = agent(vec![]);
    agent.servers.set(&key("web"), web());
    let api = agent.api;
    let blocked = tokio::spawn(request(api, "GET /v1/health/service/web?index=7&wait=60000ms"));
    let (head, _) = request(api, "GET /v1/health/service/web?index=7&wait=200ms").await;
    assert!(head.contains("x-consul-index: 7\r\n") && !blocked.is_finished(), "{head}");
    agent.servers.set(&key("web"), value(8, vec![]));
    let (head, body) = blocked.await.unwrap();
    assert!(head.contains("x-consul-index: 8\r\n") && body == "[]", "{head} {body}");
}

#[tokio::test]
async fn what_is_not_served_says_so() {
    let agent = agent(vec![]);
    for (line, status, text) in [
        ("PUT /v1/agent/service/register", "501", "service block"),
        ("GET /v1/kv/app/config", "501", "nomadctl var"),
        ("GET /v1/session/list", "501", "not supported"),
        ("GET /v1/health/service/web?filter=a", "501", "parameter filter"),
        ("GET /v1/health/service/web?index=x", "400", "whole number"),
        ("GET /v1/health/service/", "400", "service name"),
        ("GET /v1/kv/fabio/config?recurse=", "404", "x-consul-index: 1"),
    ] {
        let (head, body) = request(agent.api, line).await;
        assert!(head[9..].starts_with(status) && format!("{head}{body}").contains(text), "{line}: {head} {body}");
    }
}
