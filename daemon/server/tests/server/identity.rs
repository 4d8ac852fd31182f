//! Workload identities, and the limits on what a node may request.
//!
//! A `SubscriptionKey` names data that a node can watch. A grant is the set of permissions that a token or an identity
//! resolves to.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nomadd_model::{AllocationId, JobDispatchRequest, SubscriptionKey, SubscriptionValue, TokenRefusal};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Method, NodeIdentityRequest, NodeIdentityResponse, NodeWatchRequest, RpcError, UpdateStream, encode};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::keyring::{self, Rotation};
use nomadd_server::watch::Subscription;
use nomadd_server::{Caller, acl, identity, kv};
use serde_json::{Value, json};

use crate::acl::{from_json, start_with_acls};
use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, live_allocations};
use crate::kv::kv_set_request;
use crate::variables::put_variable;

async fn wait_for_allocation(host: &TestServer, job: &str) -> AllocationId {
    host.wait_until("the allocation is placed", |state| live_allocations(state, job).first().map(|found| found.id))
        .await
}

async fn sign(node: &FakeNode, allocation: AllocationId, name: &str) -> Result<String, RpcError> {
    let request =
        NodeIdentityRequest { node_id: node.id, secret: node.secret, allocation, task: "t".into(), name: name.into() };
    loop {
        // On a busy machine, generating the first signing key may take longer than the timeout of one call.
        match call::<_, NodeIdentityResponse>(&*node.connection, Method::NodeSignIdentity, &request).await {
            Err(RpcError::Unreachable) => {}
            outcome => return outcome.map(|response| response.jwt.0),
        }
    }
}

async fn watch(node: &FakeNode, key: SubscriptionKey) -> Result<UpdateStream, RpcError> {
    let request = NodeWatchRequest { node_id: node.id, secret: node.secret, key };
    node.connection.subscribe(Method::NodeWatch, encode(&request).unwrap()).await
}

async fn next_value(updates: &mut UpdateStream) -> SubscriptionValue {
    updates.next().await.unwrap().unwrap()
}

fn jwt_part(jwt: &str, position: usize) -> Value {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(jwt.split('.').nth(position).unwrap()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_carries_its_workload_claims_and_expires_with_its_allocation() {
    let host = TestServer::start(|config| {
        let extra_claims = [("place".to_owned(), "${node.datacenter}/${job.id}".to_owned())].into();
        let vault = nomadd_server::config::VaultIdentity { extra_claims, ..Default::default() };
        config.identity.vaults.insert("default".into(), vault);
        config.identity.oidc_issuer = "https://nomad.example".into();
    })
    .await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let claims = json!({"Name": "default", "RequiredExtraClaims": {"step": "${task.name}"}, "OptionalExtraClaims": {"unused": "x"}});
    let namespaces = vec![from_json(claims)];
    host.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    nomadd_server::namespaces::upsert(server, caller, namespaces).await.unwrap();
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let mut with_vault = crate::harness::node(1);
    with_vault.attributes.insert("vault.version".into(), "1.20.0".into());
    node.register(with_vault).await;
    host.register_job(job("report", |job| {
        (job["Type"], job["ParameterizedJob"]) = (json!("batch"), json!({}));
        job["TaskGroups"][0]["Tasks"][0]["Vault"] = json!({"Role": "reader"});
    }))
    .await;
    let request = JobDispatchRequest { job_id: "report".into(), ..Default::default() };
    let child = jobs::dispatch(server, caller, "default", request, "").await.unwrap().1.dispatched_job_id;
    let allocation = wait_for_allocation(&host, &child).await;

    let vault_jwt = sign(&node, allocation, "vault_default").await.unwrap();
    let claims = jwt_part(&vault_jwt, 1);
    assert_eq!(claims["sub"], "global:default:report:g:t:vault_default");
    assert_eq!(
        [&claims["aud"], &claims["vault_role"], &claims["iss"]],
        ["vault.io", "reader", "https://nomad.example"]
    );
    assert_eq!([&claims["nomad_job_id"], &claims["extra_claims"]["place"]], ["report", "dc1/report"]);
    assert_eq!(claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap(), 3600);
    assert_eq!(identity::jwks(server).await.unwrap()["keys"][1]["kid"], jwt_part(&vault_jwt, 0)["kid"]);
    assert_eq!(
        identity::oidc_discovery_document(server).unwrap()["jwks_uri"],
        "https://nomad.example/.well-known/jwks.json"
    );
    assert!(matches!(sign(&node, allocation, "unknown").await, Err(RpcError::Refused(_))));
    let other_node = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    assert!(matches!(sign(&other_node, allocation, "default").await, Err(RpcError::Refused(_))));

    let jwt = sign(&node, allocation, "default").await.unwrap();
    assert_eq!(jwt_part(&jwt, 1)["exp"], Value::Null);
    assert_eq!(jwt_part(&jwt, 1)["extra_claims"], json!({"step": "t"}));
    assert_eq!(server.resolve_token(&format!("{jwt}A")).refusal, Some(TokenRefusal::Invalid));
    let old_key = server.state().root_keys().next().unwrap().meta.key_id;
    keyring::rotate(server, caller, Rotation::NewKey).await.unwrap();
    assert!(keyring::delete(server, caller, old_key).await.unwrap_err().message.contains("1 running allocations"));
    let mut grants = Subscription::new(server.clone(), SubscriptionKey::Token { secret: nomadd_model::Redacted(jwt) });
    assert_eq!(grants.next().await.grant.unwrap().workload.as_ref().unwrap().job_id, "report");
    jobs::deregister(server, caller, "default", &child, StopOptions::default()).await.unwrap();
    assert_eq!(grants.next().await.grant.unwrap().refusal, Some(TokenRefusal::AllocationEnded));
    assert!(matches!(sign(&node, allocation, "default").await, Err(RpcError::Refused(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_gets_only_the_secrets_that_its_tasks_may_read() {
    let host = start_with_acls().await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    let allocation = wait_for_allocation(&host, "web").await;
    let other_node = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    put_variable(&host, "nomad/jobs/web", "own").await;
    put_variable(&host, "nomad/jobs/db", "foreign").await;
    for key in ["web/a", "db/a"] {
        kv::write(&host.server, kv_set_request(key, "1")).await.unwrap();
    }
    let variable = |path: &str| SubscriptionKey::Variable { namespace: "default".into(), path: path.into() };
    let workload = SubscriptionKey::Workload { allocation, task: "t".into() };
    for (requester, key) in [
        (&node, variable("nomad/jobs/db")),
        (&node, SubscriptionKey::Kv { key: "web/a".into() }),
        (&other_node, variable("nomad/jobs/web")),
        (&other_node, workload.clone()),
    ] {
        assert!(matches!(watch(requester, key.clone()).await, Err(RpcError::Refused(_))), "{key:?}");
    }
    assert!(next_value(&mut watch(&node, variable("nomad/jobs/web")).await.unwrap()).await.variable.is_some());
    let all_variables = SubscriptionKey::Variables { namespace: "default".into(), prefix: "".into() };
    let listed = next_value(&mut watch(&node, all_variables).await.unwrap()).await.variables;
    assert_eq!(listed.iter().map(|meta| &*meta.path).collect::<Vec<_>>(), ["nomad/jobs/web"]);

    let mut tree = watch(&node, SubscriptionKey::KvTree { prefix: "".into() }).await.unwrap();
    let mut grants = watch(&node, workload).await.unwrap();
    assert_eq!(
        (next_value(&mut tree).await.entries.len(), next_value(&mut grants).await.grant.unwrap().policies.len()),
        (0, 0)
    );
    let job_acl = json!({"Namespace": "default", "JobID": "web"});
    let policy = json!({"Name": "web", "Rules": "kv \"web/*\" { policy = \"read\" }", "JobACL": job_acl});
    acl::put_policy(&host.server, from_json(policy)).await.unwrap();
    assert_eq!(next_value(&mut tree).await.entries.iter().map(|entry| &*entry.key).collect::<Vec<_>>(), ["web/a"]);
    assert_eq!(next_value(&mut grants).await.grant.unwrap().policies.len(), 1);
}
