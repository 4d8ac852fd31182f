//! ACL objects, the permissions (*grants*) that token secrets resolve to, and the access rules of RPC methods.

use std::time::Duration;

use nomadd_gossip::hosts::{NodeCredentials, WitnessReport};
use nomadd_model::{
    AclPolicy, AclToken, BootstrapRequest, JobRegisterRequest, NodeId, Redacted, SubscriptionKey, TokenRefusal,
};
use nomadd_rpc::{AclReplicateRequest, Method, MethodKind, NodeSecret, RequiredCredentials, RpcError, encode};
use nomadd_server::watch::Subscription;
use nomadd_server::{Caller, acl, jobs, system};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job};

pub async fn start_with_acls() -> TestServer {
    let host = TestServer::start(|config| {
        config.acl.enabled = true;
        config.acl.min_token_ttl = nomadd_model::Duration::from_millis(10);
    })
    .await;
    host.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    host
}

pub fn from_json<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

pub async fn token_with_policy(host: &TestServer, name: &str, rules: &str) -> AclToken {
    acl::put_policy(&host.server, from_json(json!({"Name": name, "Rules": rules}))).await.unwrap();
    acl::put_token(&host.server, from_json(json!({"Type": "client", "Policies": [name]}))).await.unwrap().1
}

#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_works_once_and_again_with_the_reset_file() {
    let host = start_with_acls().await;
    let bootstrap = || acl::bootstrap(&host.server, BootstrapRequest::default());
    let (index, first) = bootstrap().await.unwrap();
    assert!(host.server.resolve_token(&first.secret_id).management);
    assert_eq!(bootstrap().await.unwrap_err().message, format!("ACL bootstrap already done (reset index: {index})"));
    let file = host.directory().join("server/acl-bootstrap-reset");
    std::fs::write(&file, format!("\u{feff}{index}\r\n")).unwrap();
    assert_ne!(bootstrap().await.unwrap().1.secret_id, first.secret_id);
    assert!(bootstrap().await.unwrap_err().message.starts_with("Invalid bootstrap reset index"));
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_rejected_without_acls_and_outside_the_authoritative_region() {
    let policy = || AclPolicy { name: "p".into(), rules: "node { policy = \"read\" }".into(), ..AclPolicy::default() };
    let without_acls = TestServer::start(|_| ()).await;
    assert_eq!(acl::put_policy(&without_acls.server, policy()).await.unwrap_err().message, "ACL support disabled");
    assert!(without_acls.server.resolve_token("").management);

    let east =
        TestServer::start(|config| (config.acl.enabled, config.acl.authoritative_region) = (true, "west".into())).await;
    east.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    let misdirected = acl::put_policy(&east.server, policy()).await.unwrap_err();
    assert_eq!((misdirected.status, misdirected.message.as_str()), (acl::MISDIRECTED_REQUEST, "west"));
    let token = |global: bool| acl::put_token(&east.server, from_json(json!({"Type": "management", "Global": global})));
    assert_eq!(token(true).await.unwrap_err().status, acl::MISDIRECTED_REQUEST);
    token(false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_objects_are_rejected_with_a_reason() {
    let host = start_with_acls().await;
    let server = &host.server;
    let existing = token_with_policy(&host, "p", "node { policy = \"read\" }").await;
    let rejection = acl::put_token(server, from_json(json!({"Type": "client"}))).await.unwrap_err();
    assert_eq!(rejection.message, "token 0 invalid: 1 error occurred:\n\t* client token missing policies or roles\n\n");
    let unknown_accessor = "00000000-0000-4000-8000-000000000009";
    for (token, reason) in [
        (json!({"Type": "management", "Policies": ["p"]}), "cannot be associated"),
        (json!({"Type": "management", "ExpirationTTL": "25h"}), "cannot be more than 24h"),
        (json!({"Type": "client", "Roles": [{"Name": "absent"}]}), "cannot find role absent"),
        (json!({"Type": "management", "AccessorID": unknown_accessor}), "cannot find token"),
        (json!({"Type": "management", "AccessorID": existing.accessor_id, "Global": true}), "cannot toggle global"),
        (
            json!({"Type": "client", "Policies": ["p"], "AccessorID": unknown_accessor, "SecretID": existing.secret_id}),
            "must differ",
        ),
    ] {
        let rejection = acl::put_token(server, from_json(token)).await.unwrap_err().message;
        assert!(rejection.contains(reason) && !rejection.contains(&*existing.secret_id), "{rejection}");
    }
    for (policy, reason) in [
        (json!({"Name": "a b", "Rules": "node { policy = \"read\" }"}), "invalid name"),
        (json!({"Name": "a", "Rules": "node {"}), "failed to parse rules"),
        (
            json!({"Name": "a", "Rules": "node { policy = \"read\" }", "JobACL": {"JobID": "web"}}),
            "namespace must be set",
        ),
    ] {
        let rejection = acl::put_policy(server, from_json(policy)).await.unwrap_err().message;
        assert!(rejection.contains(reason), "{rejection}");
    }
    assert_eq!((server.state().acl_tokens().count(), server.state().acl_policies().count()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_fields_are_reported_as_nomad_reports_them() {
    let host = start_with_acls().await;
    let login = acl::login(&host.server, from_json(json!({}))).await.unwrap_err().message;
    assert_eq!(
        login,
        "invalid login request: 2 errors occurred:\n\t* missing auth method name\n\t* missing login token\n\n"
    );
    let rule = from_json(json!({"BindType": "role", "BindName": "r"}));
    let error = acl::put_binding_rule(&host.server, rule).await.unwrap_err().message;
    assert_eq!(error, "binding rule 0 invalid: 1 error occurred:\n\t* auth method is missing\n\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_subscription_reports_role_and_token_deletion() {
    let host = start_with_acls().await;
    let server = &host.server;
    token_with_policy(&host, "p", "node { policy = \"read\" }").await;
    let new_role = || acl::put_role(server, from_json(json!({"Name": "ops", "Policies": [{"Name": "p"}]})));
    let (_, role) = new_role().await.unwrap();
    assert_eq!(new_role().await.unwrap_err().message, "role with name ops already exists");
    let (_, token) =
        acl::put_token(server, from_json(json!({"Type": "client", "Roles": [{"Name": "ops"}]}))).await.unwrap();
    let mut grants = Subscription::new(server.clone(), SubscriptionKey::Token { secret: token.secret_id.clone() });
    assert_eq!(grants.next().await.grant.unwrap().policies[0].name, "p");
    acl::delete_role(server, role.id).await.unwrap();
    assert_eq!(grants.next().await.grant.unwrap().policies, []);
    acl::delete_token(server, &token.accessor_id).await.unwrap();
    assert_eq!(grants.next().await.grant.unwrap().refusal, Some(TokenRefusal::NotFound));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_token_is_rejected_and_then_collected() {
    let host = start_with_acls().await;
    let server = &host.server;
    let token = |ttl: &str| acl::put_token(server, from_json(json!({"Type": "management", "ExpirationTTL": ttl})));
    let (short, long) = (token("20ms").await.unwrap().1, token("1h").await.unwrap().1);
    tokio::time::sleep(Duration::from_millis(25)).await;
    assert_eq!(server.resolve_token(&short.secret_id).refusal, Some(TokenRefusal::Expired));
    system::collect_garbage(server, &Caller::anonymous()).await.unwrap();
    assert_eq!(server.resolve_token(&short.secret_id).refusal, Some(TokenRefusal::NotFound));
    assert!(server.resolve_token(&long.secret_id).management);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_time_token_is_exchanged_once() {
    let host = start_with_acls().await;
    let token = token_with_policy(&host, "p", "node { policy = \"read\" }").await;
    let (_, one_time) = acl::create_one_time_token(&host.server, &token.accessor_id).await.unwrap();
    assert!(host.server.resolve_token(&one_time.one_time_secret_id).refusal.is_some());
    let exchange = || acl::exchange_one_time_token(&host.server, &one_time.one_time_secret_id);
    assert_eq!(exchange().await.unwrap().1, token);
    assert_eq!(exchange().await.unwrap_err().status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_rpc_requires_the_node_secret() {
    #[derive(serde::Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Request {
        #[serde(rename = "NodeID")]
        node_id: NodeId,
        node: nomadd_model::Node,
        secret: NodeSecret,
    }
    let host = start_with_acls().await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let request =
        encode(&Request { node_id: node.id, node: crate::harness::node(1), secret: NodeSecret([2; 16]) }).unwrap();
    for method in Method::ALL.iter().copied().filter(|method| method.access() == RequiredCredentials::Node) {
        let credentials = NodeCredentials { node: node.id, secret: [2; 16] };
        let request = match method {
            Method::NodeGossip | Method::NodeHosts => encode(&credentials).unwrap(),
            Method::NodeWitness => encode(&WitnessReport { credentials, id: 1, result: None }).unwrap(),
            _ => request.clone(),
        };
        let outcome = match method.kind() {
            MethodKind::Call => host.connection.call(method, request).await.map(drop),
            MethodKind::Subscription => host.connection.subscribe(method, request).await.map(drop),
        };
        assert!(
            matches!(&outcome, Err(RpcError::Refused(reason)) if reason.contains("secret")),
            "{method}: {outcome:?}"
        );
    }
    let resolve = |hex: &str| host.server.resolve_token(&format!("node:{}:{}", node.id, hex.repeat(16))).node;
    assert_eq!((resolve("01"), resolve("02")), (Some(node.id), None));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_management_token_registers_while_registrations_are_rejected() {
    let host =
        TestServer::start(|config| (config.acl.enabled, config.scheduler.reject_job_registration) = (true, true)).await;
    host.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    let (_, management) = acl::bootstrap(&host.server, BootstrapRequest::default()).await.unwrap();
    let client = token_with_policy(&host, "p", "namespace \"*\" { policy = \"write\" }").await;
    for (token, status) in [(client, Some(403)), (management, None)] {
        let request = JobRegisterRequest { job: Some(job("web", |_| ())), ..JobRegisterRequest::default() };
        let outcome = jobs::register(&host.server, &Caller::with_token(&token.secret_id), request).await;
        assert_eq!(outcome.err().map(|error| error.status), status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_needs_a_management_token() {
    let host = start_with_acls().await;
    let client = token_with_policy(&host, "p", "operator { policy = \"write\" }").await;
    for token in [Redacted::default(), client.secret_id] {
        let request = encode(&AclReplicateRequest { token }).unwrap();
        assert!(matches!(host.connection.subscribe(Method::AclReplicate, request).await, Err(RpcError::Refused(_))));
    }
}
