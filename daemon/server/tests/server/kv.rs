//! KV: check-and-set, limits, encryption, and the tokens of the Consul API.

use nomadd_model::{Bytes, KvOperation, KvWrite, MAX_KV_VALUE_BYTES, Redacted};
use nomadd_rpc::connection::call;
use nomadd_rpc::{KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse, Method, encode};
use nomadd_server::keyring::{self, Rotation};
use nomadd_server::{Caller, acl, kv};

use crate::acl::{start_with_acls, token_with_policy};

pub fn kv_set_request(key: &str, value: &str) -> KvWrite {
    KvWrite { key: key.into(), value: Redacted(Bytes(value.into())), ..KvWrite::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_is_stored_encrypted_and_survives_a_full_rotation() {
    let host = start_with_acls().await;
    let server = &host.server;
    let (index, _) = kv::write(server, kv_set_request("app/db", "hunter2")).await.unwrap();
    assert!(!kv::write(server, KvWrite { cas: Some(0), ..kv_set_request("app/db", "lost") }).await.unwrap().1);
    assert!(kv::write(server, KvWrite { cas: Some(index), ..kv_set_request("app/db", "hunter3") }).await.unwrap().1);
    assert_eq!(
        kv::write(server, kv_set_request("big", &"x".repeat(MAX_KV_VALUE_BYTES + 1))).await.unwrap_err().status,
        413
    );
    assert_eq!(kv::write(server, kv_set_request("", "x")).await.unwrap_err().status, 400);
    let stored = server.state().kv("app/db").unwrap().value.clone();
    assert!(!stored.data.0.windows(6).any(|window| window == b"hunter"));

    let caller = &Caller::anonymous();
    keyring::rotate(server, caller, Rotation::NewKey).await.unwrap();
    assert_eq!(keyring::delete(server, caller, stored.key_id).await.unwrap_err().status, 400);
    keyring::rotate(server, caller, Rotation::Full).await.unwrap();
    host.wait_until("the value is re-encrypted", |state| {
        (state.kv("app/db")?.value.key_id != stored.key_id).then_some(())
    })
    .await;
    keyring::delete(server, caller, stored.key_id).await.unwrap();
    assert_eq!(kv::read(server, &server.state(), "app/db").unwrap().unwrap().value.0.0, b"hunter3");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_and_writes_are_limited_by_the_callers_token() {
    let host = start_with_acls().await;
    let token = token_with_policy(&host, "app", "kv \"app/*\" { policy = \"write\" }").await;
    kv::write(&host.server, kv_set_request("other/a", "1")).await.unwrap();
    let write = async |write: KvWrite| {
        let request = KvWriteRequest { token: token.secret_id.clone(), write };
        let response: KvWriteResponse = call(&*host.connection, Method::KvWrite, &request).await.unwrap();
        response.error.map(|error| error.status)
    };
    assert_eq!(write(kv_set_request("other/a", "2")).await, Some(403));
    assert_eq!(write(KvWrite { operation: KvOperation::DeleteTree, ..KvWrite::default() }).await, Some(403));

    let request = KvReadRequest { token: token.secret_id.clone(), key: "".into(), recurse: true };
    let mut tree = host.connection.subscribe(Method::KvRead, encode(&request).unwrap()).await.unwrap();
    let mut next = async || tree.next::<KvReadResponse>().await.unwrap().unwrap();
    assert_eq!(next().await.entries, []);
    assert_eq!(write(kv_set_request("app/a", "1")).await, None);
    assert_eq!(next().await.entries.iter().map(|entry| &*entry.key).collect::<Vec<_>>(), ["app/a"]);
    acl::delete_token(&host.server, &token.accessor_id).await.unwrap();
    assert_eq!(next().await.error.unwrap().status, 403);
}
