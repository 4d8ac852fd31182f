//! Workload identities on a real agent: files and variables, renewal, the Task API, `secret` blocks, and what templates
//! may read.

pub mod support;

use base64::Engine as _;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

use self::support::{
    IDLE_SCRIPT, curl, job, read_task_file, restartable_agent_config, template, until_event, until_file,
};
use super::containers::{run_job, task_events, until_allocation_status};

fn claims(jwt: &str) -> Value {
    let payload = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(jwt.trim().split('.').nth(1).unwrap());
    serde_json::from_slice(&payload.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn identities_are_renewed_and_authenticate_to_the_task_api_across_a_restart() {
    let mut agent = Agent::with_persistent_state().await;
    let blocks = "identity {\n env = true\n file = true\n}\nenv {\n COPY = \"${NOMAD_TOKEN}\"\n}\n\
                  identity {\n name = \"db\"\n aud = [\"db.example\"]\n file = true\n ttl = \"2s\"\n \
                  change_mode = \"signal\"\n change_signal = \"SIGHUP\"\n}";
    let script = format!("trap 'echo >> local/signals' HUP; echo $COPY >> local/starts; {IDLE_SCRIPT}");
    run_job(&agent, "app", &job("app", &script, blocks)).await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    let token = until_file(&agent, &allocation, "local/starts", |text| text.ends_with('\n')).await.trim().to_owned();
    assert_eq!(read_task_file(&agent, &allocation, "secrets/nomad_token"), token);
    assert_eq!(claims(&token)["sub"], "global:default:app:g:t:default");

    agent.kill();
    agent.restart().await;
    let (first_jwt, signals) = (
        read_task_file(&agent, &allocation, "secrets/nomad_db.jwt"),
        read_task_file(&agent, &allocation, "local/signals"),
    );
    assert!(claims(&first_jwt)["aud"].to_string().contains("db.example") && claims(&first_jwt)["exp"].is_number());
    until_file(&agent, &allocation, "secrets/nomad_db.jwt", |text| text != first_jwt).await;
    until_file(&agent, &allocation, "local/signals", |text| text.len() > signals.len()).await;

    // The token in the environment is restored after the restart, and the socket is served again.
    let id = allocation["ID"].as_str().unwrap();
    let curl_script = "for t in '' nonsense $NOMAD_TOKEN; do curl -s -o /dev/null -w '%{http_code} ' --unix-socket secrets/api.sock \
                -H \"X-Nomad-Token: $t\" http://localhost/v1/services; done";
    assert_eq!(
        agent.ctl(&["alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", curl_script]).await.expect_ok(),
        "401 403 200 "
    );
    assert_eq!(read_task_file(&agent, &allocation, "local/starts").trim(), token);
    assert!(!agent.log().contains(&token));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_block_waits_for_its_variable_and_stays_out_of_events() {
    let agent = Agent::with_persistent_state().await;
    let secret = "secret \"db\" {\n provider = \"nomad\"\n path = \"db\"\n}\n";
    let env = |key: &str| format!("{secret}env {{\n PASSWORD = \"${{secret.db.{key}}}\"\n}}");
    run_job(
        &agent,
        "app",
        &job("app", &format!("printf %s \"$PASSWORD\" > local/seen; {IDLE_SCRIPT}"), &env("password")),
    )
    .await;
    run_job(&agent, "typo", &job("typo", IDLE_SCRIPT, &env("pasword"))).await;
    run_job(&agent, "leak", &job("leak", IDLE_SCRIPT, secret).replace("/bin/sh", "/missing/${secret.db.password}"))
        .await;
    agent.ctl_with_retry(&["var", "put", "db", "password=hunter2 #\"x\"\ny"]).await;

    let allocation = until_allocation_status(&agent, "app", "running").await;
    until_file(&agent, &allocation, "local/seen", |text| text == "hunter2 #\"x\"\ny").await;
    let typo = task_events(&until_allocation_status(&agent, "typo", "failed").await);
    assert!(typo.contains("${secret.db.pasword} does not exist; there are: secret.db.password"), "{typo}");
    let leak = task_events(&until_allocation_status(&agent, "leak", "failed").await);
    assert!(leak.contains("[redacted]") && !leak.contains("hunter2") && !agent.log().contains("hunter2"), "{leak}");
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_acls_denies_template_reads_without_restarting_tasks() {
    let mut agent = Agent::start(&[], &restartable_agent_config("", "")).await;
    let address = agent.address();
    let put = async |token: &str, path: &str, body: &str| {
        let (header, url) = (format!("X-Nomad-Token: {token}"), format!("{address}/v1/{path}"));
        wait_until(path, || async {
            let (status, body) = curl(&["-X", "PUT", "-H", &header, "--data-binary", body, &url]).await;
            if status == 200 { Ok(body) } else { Err(body) }
        })
        .await
    };
    let items = |value: &str| json!({"Items": {"v": value}}).to_string();
    put("", "kv/app/color", "red").await;
    put("", "var/shared", &items("one")).await;
    put("", "var/nomad/jobs/app", &items("one")).await;
    let shared = r#"{{ (nomadVar "shared").v }} {{ key "app/color" }} {{ range ls "app" }}{{ .Key }}{{ end }}"#;
    let blocks = template("local/shared", shared, "")
        + &template("local/own", r#"{{ (nomadVar "nomad/jobs/app").v }}"#, "change_mode = \"noop\"");
    run_job(&agent, "app", &job("app", &format!("echo >> local/starts; {IDLE_SCRIPT}"), &blocks)).await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    assert_eq!(read_task_file(&agent, &allocation, "local/shared"), "one red color");

    agent.kill();
    let configuration = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
    agent.write_file("agent.hcl", &format!("{configuration}acl {{\n enabled = true\n}}\n"));
    agent.spawn();
    let root: Value = serde_json::from_str(&put("", "acl/bootstrap", "{}").await).unwrap();
    let root = root["SecretID"].as_str().unwrap();
    put(root, "var/shared", &items("two")).await;
    put(root, "kv/app/color", "blue").await;
    put(root, "var/nomad/jobs/app", &items("two")).await;
    until_file(&agent, &allocation, "local/own", |text| text == "two").await;
    let (header, url) = (format!("X-Nomad-Token: {root}"), format!("{address}/v1/job/app/allocations"));
    wait_until("an event names the permission", || async {
        let (_, body) = curl(&["-H", &header, &url]).await;
        if body.contains("permission to read the variable shared@default") { Ok(()) } else { Err(body) }
    })
    .await;
    assert_eq!(read_task_file(&agent, &allocation, "local/shared"), "one red color");
    assert_eq!(read_task_file(&agent, &allocation, "local/starts"), "\n");

    let rules = "namespace \"default\" {\n variables {\n path \"shared\" {\n capabilities = [\"read\"]\n }\n }\n}\n\
                 kv \"app/*\" {\n policy = \"read\"\n}\n";
    let policy = json!({"Name": "app", "Rules": rules, "JobACL": {"Namespace": "default", "JobID": "app"}});
    put(root, "acl/policy/app", &policy.to_string()).await;
    until_file(&agent, &allocation, "local/shared", |text| text == "two blue color").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn task_waiting_for_a_secret_reports_it_and_can_be_stopped() {
    let agent = Agent::dev().await;
    run_job(&agent, "app", &job("app", IDLE_SCRIPT, "secret \"db\" {\n provider = \"nomad\"\n path = \"db\"\n}")).await;
    until_event(&agent, "app", "waiting for the variable").await;
    agent.ctl(&["job", "stop", "-detach", "app"]).await.expect_ok();
    until_allocation_status(&agent, "app", "complete").await;
}
