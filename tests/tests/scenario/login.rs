//! Login by JWT and by OIDC, and ACL replication between regions.

use std::path::Path;
use std::process::Stdio;

use nomadd_api::{ApiError, Request};
use nomadd_tests::agent::free_port;
use nomadd_tests::cluster::{prepare_server, tls_config, try_get};
use nomadd_tests::ctl::ctl;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tokio::process::Command;

use super::jobs;

const ACL: &str = "acl {\n  enabled = true\n}\n";
/// The secret of the bootstrap token.
const ROOT_TOKEN: &str = "00000000-0000-4000-8000-0000000000aa";
/// The address for commands that need no agent.
const NO_AGENT: &str = "http://127.0.0.1:1";
const OIDC_PROVIDER: &str = "oidc-provider@9.16.1";

async fn send(agent: &Agent, token: &str, request: Request) -> Result<Value, (u16, String)> {
    match agent.api().call(request.header("X-Nomad-Token", token)).await {
        Ok(response) => Ok(response.value),
        Err(ApiError::Status { status, body }) => Err((status, body)),
        Err(other) => Err((0, other.to_string())),
    }
}

async fn post(agent: &Agent, token: &str, path: &str, body: Value) -> Result<Value, (u16, String)> {
    send(agent, token, Request::post(format!("/v1/acl/{path}")).json(&body).unwrap()).await
}

/// Bootstraps, and writes the policy `reader` and the role `ops` that has it.
async fn bootstrap_acls(agent: &Agent) {
    wait_until("ACLs are bootstrapped", || post(agent, "", "bootstrap", json!({"BootstrapSecret": ROOT_TOKEN}))).await;
    let policy = json!({"Name": "reader", "Rules": "namespace \"default\" { policy = \"read\" }"});
    post(agent, ROOT_TOKEN, "policy/reader", policy).await.unwrap();
    post(agent, ROOT_TOKEN, "role", json!({"Name": "ops", "Policies": [{"Name": "reader"}]})).await.unwrap();
}

async fn assert_is_reader(agent: &Agent, token: &Value) {
    let secret = token["SecretID"].as_str().unwrap();
    send(agent, secret, Request::get("/v1/jobs")).await.unwrap();
    assert_eq!(send(agent, secret, Request::get("/v1/nodes")).await.unwrap_err().0, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_identity_signs_in_through_the_jwks_and_a_binding_rule() {
    let agent = Agent::start(&["-dev"], ACL).await;
    bootstrap_acls(&agent).await;
    let identity = "identity {\n name = \"sso\"\n aud = [\"sso\"]\n ttl = \"1h\"\n file = true\n }\n driver ";
    let jwt_path = agent.path().join("identity.jwt");
    let script = format!("cp secrets/nomad_sso.jwt {0}.new; mv {0}.new {0}", jwt_path.display());
    agent.write_file("ops.nomad.hcl", &jobs::batch_hcl("ops", 1, &script).replacen("driver ", identity, 1));
    agent.ctl(&["job", "run", "-detach", "-token", ROOT_TOKEN, "ops.nomad.hcl"]).await.expect_ok();
    let jwt = wait_until("the task has its identity", || async { std::fs::read_to_string(&jwt_path) }).await;

    let method = |audience: &str| {
        let config = json!({
            "JWKSURL": format!("{}/.well-known/jwks.json", agent.address()),
            "BoundAudiences": [audience],
            "ClaimMappings": {"nomad_job_id": "job", "nomad_task": "task"},
        });
        let (format, kind) = ("${auth_method_name}-${value.job}", "JWT");
        json!({"Name": "jobs", "Type": kind, "TokenLocality": "local", "MaxTokenTTL": "5m", "TokenNameFormat": format, "Config": config})
    };
    let login = || post(&agent, "", "login", json!({"AuthMethodName": "jobs", "LoginToken": jwt}));
    post(&agent, ROOT_TOKEN, "auth-method", method("another")).await.unwrap();
    assert_eq!(login().await, Err((401, "unable to validate provided token: invalid audience (aud) claim".into())));
    post(&agent, ROOT_TOKEN, "auth-method/jobs", method("sso")).await.unwrap();
    let rule = json!({"AuthMethod": "jobs", "Selector": "value.task == \"admin\"", "BindType": "management"});
    post(&agent, ROOT_TOKEN, "binding-rule", rule).await.unwrap();
    assert_eq!(login().await, Err((400, "no role or policy bindings matched".into())));
    let rule = json!({"AuthMethod": "jobs", "Selector": "value.task == \"t\"", "BindType": "role", "BindName": "${value.job}"});
    post(&agent, ROOT_TOKEN, "binding-rule", rule).await.unwrap();
    let token = login().await.unwrap();
    assert_eq!([&token["Name"], &token["Roles"][0]["Name"], &token["ExpirationTTL"]], ["jobs-ops", "ops", "5m0s"]);
    assert_is_reader(&agent, &token).await;
    assert!(!agent.log().contains(&jwt));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: installs npm's oidc-provider"]
async fn a_user_signs_in_at_a_real_oidc_provider() {
    let agent = Agent::start(&["-dev"], ACL).await;
    bootstrap_acls(&agent).await;
    agent.write_file("package.json", "{}");
    agent.write_file("provider.mjs", include_str!("login/provider.mjs"));
    let install = ["install", "--ignore-scripts", "--no-audit", "--no-fund", OIDC_PROVIDER];
    let installed = Command::new("npm").args(install).current_dir(agent.path()).output().await.unwrap();
    assert!(installed.status.success(), "{installed:?}");
    let port = free_port().to_string();
    let mut node = Command::new("node");
    node.args(["provider.mjs", &port]).current_dir(agent.path()).stdout(Stdio::null()).kill_on_drop(true);
    let _provider = node.spawn().unwrap();

    let (issuer, redirect) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{port}/callback"));
    let config = json!({
        "OIDCDiscoveryURL": issuer, "OIDCClientID": "nomad", "OIDCClientSecret": "client-secret", "OIDCEnablePKCE": true,
        "OIDCScopes": ["groups"], "BoundAudiences": ["nomad"], "AllowedRedirectURIs": [redirect],
        "ListClaimMappings": {"groups": "groups"},
    });
    let method =
        json!({"Name": "sso", "Type": "OIDC", "TokenLocality": "global", "MaxTokenTTL": "1h", "Config": config});
    let stored = post(&agent, ROOT_TOKEN, "auth-method", method).await.unwrap();
    assert_eq!(stored["Config"]["OIDCClientSecret"], "redacted");
    post(&agent, ROOT_TOKEN, "auth-method/sso", stored).await.unwrap();
    let rule =
        json!({"AuthMethod": "sso", "Selector": "\"ops\" in list.groups", "BindType": "role", "BindName": "ops"});
    post(&agent, ROOT_TOKEN, "binding-rule", rule).await.unwrap();

    let auth_url = |redirect: &str| {
        post(
            &agent,
            "",
            "oidc/auth-url",
            json!({"AuthMethodName": "sso", "ClientNonce": "mine", "RedirectURI": redirect}),
        )
    };
    assert_eq!(auth_url(&format!("{issuer}/elsewhere")).await.unwrap_err().0, 400);
    let url = wait_until("the provider responds", || auth_url(&redirect)).await;
    let browser = ["--silent", "--location", "--noproxy", "*", "--cookie", "", url["AuthURL"].as_str().unwrap()];
    let page = Command::new("curl").args(browser).output().await.unwrap();
    let query: Value = serde_json::from_slice(&page.stdout).unwrap_or_else(|_| panic!("{page:?}"));
    let complete_auth = |nonce: &str| {
        let body = json!({
            "AuthMethodName": "sso", "ClientNonce": nonce, "RedirectURI": redirect,
            "State": query["state"], "Code": query["code"], "Iss": query["iss"],
        });
        post(&agent, "", "oidc/complete-auth", body)
    };
    assert_eq!(complete_auth("another").await.unwrap_err().0, 400);
    let token = complete_auth("mine").await.unwrap();
    assert_eq!((&token["Name"], &token["Global"]), (&json!("OIDC-sso"), &json!(true)));
    assert_is_reader(&agent, &token).await;
    let (status, message) = complete_auth("mine").await.unwrap_err();
    assert!(status == 400 && message.contains("invalid_grant"), "a code works once: {message}");
}

/// Starts a server with mutual TLS; its certificate is created in `certificates`.
async fn start_region_server(region: &str, certificates: &Path) -> Agent {
    ctl(NO_AGENT, &["tls", "cert", "create", "-server", "-region", region], certificates).await.expect_ok();
    let tls = tls_config(certificates, "server").replace("/global-", &format!("/{region}-"));
    let mut agent = prepare_server(region, 1, "  authoritative_region = \"west\"\n");
    let acl = format!("acl {{\n  enabled = true\n  replication_token = \"{ROOT_TOKEN}\"\n}}\n");
    let text = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
    agent.write_file("agent.hcl", &format!("region = \"{region}\"\n{tls}{acl}{text}"));
    agent.spawn();
    agent
}

#[tokio::test(flavor = "multi_thread")]
async fn region_replicates_global_tokens_and_forwards_their_writes() {
    let certificates = tempfile::tempdir().unwrap();
    ctl(NO_AGENT, &["tls", "ca", "create"], certificates.path()).await.expect_ok();
    let (mut west, east) = (
        start_region_server("west", certificates.path()).await,
        start_region_server("east", certificates.path()).await,
    );
    bootstrap_acls(&west).await;
    wait_until("the regions know each other", || async {
        let join = Request::put("/v1/agent/join").query("address", east.serf_address());
        send(&west, ROOT_TOKEN, join).await.map_err(|(_, message)| message)?;
        let regions = try_get(&east, "/v1/regions").await?;
        if regions == json!(["east", "west"]) { Ok(()) } else { Err(regions.to_string()) }
    })
    .await;
    wait_until("the role is replicated", || send(&east, ROOT_TOKEN, Request::get("/v1/acl/role/name/ops"))).await;
    let create = |global: bool| {
        post(&east, ROOT_TOKEN, "token", json!({"Type": "client", "Roles": [{"Name": "ops"}], "Global": global}))
    };
    let (global, local) = (create(true).await.unwrap(), create(false).await.unwrap());
    let list_jobs = async |agent: &Agent, token: &Value| {
        send(agent, token["SecretID"].as_str().unwrap(), Request::get("/v1/jobs")).await
    };
    assert_is_reader(&west, &global).await;
    assert_eq!(list_jobs(&west, &local).await.unwrap_err().0, 403);
    wait_until("the global token is replicated", || list_jobs(&east, &global)).await;

    let path = format!("/v1/acl/token/{}", global["AccessorID"].as_str().unwrap());
    send(&east, ROOT_TOKEN, Request::delete(path)).await.unwrap();
    wait_until("the token's deletion is replicated", || async {
        list_jobs(&east, &global).await.err().filter(|(status, _)| *status == 403).ok_or(())
    })
    .await;
    west.kill();
    assert_is_reader(&east, &local).await;
}
