//! Start latency of a task that has a workload identity and reads a secret from a real Vault.

#[path = "../../tests/scenario/vault/server.rs"]
mod server;

use std::time::{Duration, Instant};

use nomadd_api::Request;
use nomadd_tests::Agent;
use serde_json::json;

use self::server::Vault;
use super::report::print_latency_results;
use super::tasks::shell_job;

/// Latency from PUT /v1/jobs until the process runs, with an identity and one Vault secret.
pub async fn vault_task_latency() {
    let Some(vault) = Vault::start(&[]).await else {
        return eprintln!("vault is not installed; skipping its benchmark");
    };
    let agent = Agent::start(&["-dev"], &vault.agent_config()).await;
    agent.wait_until_node_ready().await;
    vault.trust_agent(&agent, "1h").await;
    vault.put("secret/data/bench", json!({"data": {"value": "secret"}})).await;
    let mut samples = Vec::new();
    for number in 0..60 {
        let (name, marker) = (format!("quick-{number}"), agent.path().join(format!("started-{number}")));
        let script = format!(
            "test \"$VALUE\" = secret && test -n \"$NOMAD_TOKEN\" && echo > {}; exec sleep 1000",
            marker.display()
        );
        let mut job = shell_job(&name, "service", 1, &script);
        let task = &mut job["Job"]["TaskGroups"][0]["Tasks"][0];
        (task["Identity"], task["Vault"]) = (json!({"Env": true}), json!({}));
        task["Templates"] = json!([{
            "EmbeddedTmpl": "VALUE={{ (secret \"secret/data/bench\").Data.data.value }}", "DestPath": "secrets/env", "Envvars": true,
        }]);
        let start = Instant::now();
        agent
            .api()
            .send(Request::put("/v1/jobs").json(&job).expect("the job serialises"))
            .await
            .expect("the job is registered");
        while !marker.exists() {
            assert!(start.elapsed() < Duration::from_secs(60), "{name} does not start");
            std::thread::sleep(Duration::from_micros(200));
        }
        samples.push(start.elapsed().as_secs_f64() * 1000.0);
        agent.ctl(&["job", "stop", "-purge", &name]).await.expect_ok();
    }
    let name = "PUT /v1/jobs to the process running, with an identity and one Vault secret";
    print_latency_results(name, &samples[10..], 60.0, "50 jobs; Vault in development mode on loopback");
}
