//! Tasks with a `vault` block against a real Vault: login, renewal, leases, restarts of the agent, and a sealed Vault.

mod cluster;
#[expect(clippy::expect_used, reason = "the benchmarks share this file, and may not unwrap")]
mod server;

use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

use self::server::Vault;
use super::containers::{run_job, task_events, until_allocation_status};
use super::identity::support::{
    IDLE_SCRIPT, job, read_task_file, restartable_agent_config, template, until_event, until_file,
};

const CHANGE_MODE_NOOP: &str = "change_mode = \"noop\"";

async fn start(flags: &[&str], token_ttl: &str) -> Option<(Vault, Agent)> {
    let Some(vault) = Vault::start(flags).await else {
        nomadd_testkit::skip("vault is not installed");
        return None;
    };
    let agent = Agent::start(
        &[],
        &restartable_agent_config("template {\n vault_default_lease_duration = \"1s\"\n}", &vault.agent_config()),
    )
    .await;
    agent.wait_until_node_ready().await;
    vault.trust_agent(&agent, token_ttl).await;
    Some((vault, agent))
}

async fn put_password(vault: &Vault, password: &str) {
    vault.put("secret/data/app", json!({"data": {"password": password, "port": 25_000_000}})).await;
}

/// Waits until Vault reports a renewal later than `after`, and returns its time.
async fn until_renewed(vault: &Vault, (path, body): (&str, Value), field: &str, after: &Value) -> Value {
    wait_until("a renewal", || async {
        let data = vault.put(path, body.clone()).await["data"].take();
        if data[field].is_null() || data[field] == *after { Err(data) } else { Ok(data[field].clone()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs vault"]
async fn a_task_keeps_its_token_and_certificate_until_the_token_is_revoked() {
    let Some((vault, mut agent)) = start(&[], "20s").await else { return };
    put_password(&vault, "hunter2").await;
    vault.put("sys/mounts/pki", json!({"type": "pki"})).await;
    vault.put("pki/root/generate/internal", json!({"common_name": "ca", "key_type": "ec", "ttl": "24h"})).await;
    vault.put("pki/roles/web", json!({"allow_any_name": true, "key_type": "ec", "ttl": "1h"})).await;
    let issue = r#""pki/issue/web" "common_name=web""#;
    let blocks = [
        "vault {}\nsecret \"app\" {\n provider = \"vault\"\n path = \"secret/data/app\"\n config {\n engine = \"kv_v2\"\n }\n}\n\
         env {\n PASSWORD = \"${secret.app.password}\"\n}\n"
            .to_owned(),
        template("secrets/go", r#"{{ with secret "secret/app" }}{{ .Data.data.password }} {{ .Data.data.port }}{{ end }} {{ secrets "secret" }}"#, CHANGE_MODE_NOOP),
        template("secrets/tera", r#"{% set s = secret(path="secret/data/app?version=1") %}{{ s.Data.data.password }}"#, "engine = \"tera\""),
        template("secrets/a.pem", &format!("{{{{ with pkiCert {issue} }}}}{{{{ .Cert }}}}{{{{ end }}}}"), ""),
        template("secrets/b.pem", &format!("{{{{ with secret {issue} }}}}{{{{ .Data.certificate }}}}{{{{ end }}}}"), ""),
    ];
    run_job(
        &agent,
        "app",
        &job("app", &format!("echo $PASSWORD $VAULT_TOKEN >> local/starts; {IDLE_SCRIPT}"), &blocks.concat()),
    )
    .await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    let (token, certificate) = (
        read_task_file(&agent, &allocation, "secrets/vault_token"),
        read_task_file(&agent, &allocation, "secrets/a.pem"),
    );
    let first_start = format!("hunter2 {token}\n");
    until_file(&agent, &allocation, "local/starts", |text| text == first_start).await;
    assert_eq!(read_task_file(&agent, &allocation, "secrets/go"), "hunter2 25000000 [app]");
    assert_eq!(read_task_file(&agent, &allocation, "secrets/tera"), "hunter2");
    assert!(
        certificate.starts_with("-----BEGIN CERTIFICATE")
            && certificate.trim() == read_task_file(&agent, &allocation, "secrets/b.pem")
    );

    agent.kill();
    agent.restart().await;
    put_password(&vault, "hunter3").await;
    until_file(&agent, &allocation, "secrets/go", |text| text.starts_with("hunter3")).await;
    until_renewed(&vault, ("auth/token/lookup", json!({"token": token})), "last_renewal_time", &Value::Null).await;
    assert_eq!(read_task_file(&agent, &allocation, "secrets/a.pem"), certificate);
    assert_eq!(read_task_file(&agent, &allocation, "local/starts"), first_start);

    vault.put("auth/token/revoke", json!({"token": token})).await;
    let restarted = until_event(&agent, "app", "Vault: new Vault token acquired").await;
    let new_token = read_task_file(&agent, &allocation, "secrets/vault_token");
    assert_ne!(new_token, token);
    until_file(&agent, &allocation, "local/starts", |text| text == format!("{first_start}hunter2 {new_token}\n")).await;
    let log_and_events = agent.log() + &task_events(&restarted);
    assert!(
        !log_and_events.contains("hunter") && !log_and_events.contains(&token) && !log_and_events.contains(&new_token),
        "{log_and_events}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs vault"]
async fn tasks_tolerate_a_sealed_or_lost_vault_but_fail_on_a_rejected_login() {
    let Some((vault, agent)) = start(&[], "1h").await else { return };
    let blocks = template("secrets/a", r#"{{ (secret "secret/app").Data.data.password }}"#, CHANGE_MODE_NOOP);
    let app = |name: &str, role: &str| job(name, IDLE_SCRIPT, &format!("vault {{\n role = {role:?}\n}}\n{blocks}"));
    run_job(&agent, "stranger", &app("stranger", "nope")).await;
    let refused = task_events(&until_allocation_status(&agent, "stranger", "failed").await);
    assert!(
        refused.contains("Vault: failed to derive vault token: Vault returned 400") && refused.contains("nope"),
        "{refused}"
    );

    run_job(&agent, "early", &app("early", "tasks")).await;
    until_event(&agent, "early", "no secret exists at secret/app").await;
    put_password(&vault, "one").await;
    let early = until_allocation_status(&agent, "early", "running").await;

    vault.put("sys/seal", json!({})).await;
    run_job(&agent, "late", &app("late", "tasks")).await;
    assert_eq!(until_event(&agent, "late", "Vault is sealed").await["ClientStatus"], "pending");
    assert_eq!(until_event(&agent, "early", "Vault is sealed").await["ClientStatus"], "running");
    let log = std::fs::read_to_string(vault.directory.path().join("log")).unwrap();
    let key = log.lines().find_map(|line| line.strip_prefix("Unseal Key: ")).unwrap();
    vault.put("sys/unseal", json!({"key": key})).await;
    until_allocation_status(&agent, "late", "running").await;
    put_password(&vault, "two").await;
    until_file(&agent, &early, "secrets/a", |text| text == "two").await;

    drop(vault);
    let without_vault = until_event(&agent, "early", "cannot reach").await;
    assert_eq!(
        (&without_vault["ClientStatus"], &without_vault["TaskStates"]["t"]["Restarts"]),
        (&json!("running"), &json!(0))
    );
    assert_eq!(read_task_file(&agent, &early, "secrets/a"), "two");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs vault"]
async fn a_lease_is_renewed_across_an_agent_restart_and_replaced_when_it_is_revoked() {
    let Some((vault, mut agent)) = start(&["-dev-leased-kv", "-dev-kv-v1"], "1h").await else { return };
    vault.put("secret/db", json!({"password": "one", "ttl": "12s"})).await;
    let blocks =
        "vault {}\n".to_owned() + &template("secrets/lease", r#"{{ (secret "secret/db").LeaseID }}"#, CHANGE_MODE_NOOP);
    run_job(&agent, "app", &job("app", IDLE_SCRIPT, &blocks)).await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    let lease = read_task_file(&agent, &allocation, "secrets/lease");
    let lookup = || ("sys/leases/lookup", json!({"lease_id": lease}));
    let renewed = until_renewed(&vault, lookup(), "last_renewal", &Value::Null).await;

    agent.kill();
    agent.restart().await;
    until_renewed(&vault, lookup(), "last_renewal", &renewed).await;
    assert_eq!(read_task_file(&agent, &allocation, "secrets/lease"), lease);
    vault.put("sys/leases/revoke", json!({"lease_id": lease})).await;
    until_file(&agent, &allocation, "secrets/lease", |text| text.starts_with("secret/db/") && text != lease).await;
}
