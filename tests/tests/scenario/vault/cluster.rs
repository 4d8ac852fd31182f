//! Follows the steps of "Secure a cluster" in docs/security.md on three running agents, and then runs a job with a
//! Vault secret and a value from nomadd's Consul-style KV store.

use nomadd_tests::ctl::{CommandOutput, ctl, value_for_key};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

use super::server::Vault;
use crate::scenario::identity::support::{IDLE_SCRIPT, job, read_task_file, template, until_file};

/// Three agents that are both server and client, and the operator's working directory and connection settings.
struct Fixture {
    agents: Vec<Agent>,
    /// The configuration of each agent before any step.
    base_configs: Vec<String>,
    directory: tempfile::TempDir,
    is_https: bool,
    token: String,
}

impl Fixture {
    fn start(vault: &Vault) -> Self {
        let mut agents: Vec<Agent> = (0..3).map(|_| Agent::prepare(&[], "")).collect();
        let join: Vec<String> = agents.iter().map(Agent::serf_address).collect();
        let mut base_configs = Vec::new();
        for (number, agent) in agents.iter_mut().enumerate() {
            let ports = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
            let server = format!(
                "server {{\n bootstrap_expect = 3\n server_join {{\n retry_join = {join:?}\n retry_interval = \"1s\"\n }}\n"
            );
            let server_and_client_config = nomadd_tests::agent::PERSISTENT_STATE_CONFIG.replace("server {\n", &server);
            base_configs
                .push(format!("{ports}name = \"n{number}\"\n{server_and_client_config}{}", vault.agent_config()));
            agent.write_file("agent.hcl", &base_configs[number]);
            agent.spawn();
        }
        Self { agents, base_configs, directory: tempfile::tempdir().unwrap(), is_https: false, token: String::new() }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn address(&self, agent_index: usize) -> String {
        self.agents[agent_index].address().replace("http:", if self.is_https { "https:" } else { "http:" })
    }

    /// Runs nomadctl. The flags for the connection go between `command` and `arguments`.
    async fn ctl(&self, agent_index: usize, command: &str, arguments: &[&str]) -> CommandOutput {
        let (ca, token) = (format!("-ca-cert={}", self.path("nomad-agent-ca.pem")), format!("-token={}", self.token));
        let flags = [self.is_https.then_some(&*ca), (!self.token.is_empty()).then_some(&*token)];
        let args: Vec<&str> =
            command.split(' ').chain(flags.into_iter().flatten()).chain(arguments.iter().copied()).collect();
        ctl(&self.address(agent_index), &args, self.directory.path()).await
    }

    /// Repeats a command until it succeeds and `accept` approves its output.
    async fn ctl_until(
        &self,
        agent_index: usize,
        command: &str,
        arguments: &[&str],
        accept: impl Fn(&str) -> bool,
    ) -> String {
        wait_until(command, || async {
            let finished = self.ctl(agent_index, command, arguments).await;
            if finished.code == 0 && accept(&finished.stdout) {
                Ok(finished.stdout)
            } else {
                Err((finished, self.agents[agent_index].log()))
            }
        })
        .await
    }

    async fn ctl_with_retry(&self, agent_index: usize, command: &str, arguments: &[&str]) -> String {
        self.ctl_until(agent_index, command, arguments, |_| true).await
    }

    /// Waits until one agent reports a running agent as the leader, and returns the leader's index.
    async fn until_leader(&self, agent_index: usize) -> usize {
        let find = |out: &str| {
            self.agents.iter().position(|candidate| candidate.is_running() && out.contains(&candidate.rpc_address()))
        };
        find(&self.ctl_until(agent_index, "operator api", &["/v1/status/leader"], |out| find(out).is_some()).await)
            .unwrap()
    }

    /// Restarts one agent at a time, with `server_settings` added to its server block and `blocks` appended.
    async fn rolling_restart(&mut self, server_settings: &str, blocks: &str) {
        for number in 0..3 {
            let text =
                self.base_configs[number].replacen("server {\n", &format!("server {{\n{server_settings}"), 1) + blocks;
            self.agents[number].interrupt();
            self.agents[number].write_file("agent.hcl", &text);
            self.agents[number].spawn();
            self.until_leader(number).await;
            self.ctl_with_retry(number, "operator api", &["/v1/agent/health"]).await;
        }
    }

    async fn run_job(&self, agent_index: usize, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
        self.ctl_with_retry(agent_index, "job run", &["-detach", name]).await;
    }

    /// Waits until a job's running allocations satisfy `accept`, and returns them with their node's index.
    async fn until_running(
        &self,
        agent_index: usize,
        job: &str,
        accept: impl Fn(&[(usize, Value)]) -> bool,
    ) -> Vec<(usize, Value)> {
        let parse = |out: &str| {
            let allocations: Vec<Value> = serde_json::from_str(out).unwrap_or_default();
            let running = allocations.into_iter().filter(|alloc| alloc["ClientStatus"] == "running");
            running.map(|alloc| (alloc["NodeName"].as_str().unwrap()[1..].parse().unwrap(), alloc)).collect::<Vec<_>>()
        };
        parse(
            &self
                .ctl_until(agent_index, "operator api", &[&format!("/v1/job/{job}/allocations")], |out| {
                    accept(&parse(out))
                })
                .await,
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs vault, and restarts three agents four times"]
async fn a_running_cluster_is_secured_and_renders_vault_and_kv_across_a_leader_change() {
    let Some(vault) = Vault::start(&[]).await else { return nomadd_testkit::skip("vault is not installed") };
    let mut fixture = Fixture::start(&vault);
    let script = format!("echo >> local/starts; {IDLE_SCRIPT}");
    let system_job = job("steady", &script, &template("local/a", r#"{{ (nomadVar "nomad/jobs/steady").v }}"#, ""));
    let system_job = system_job.replace("reschedule {\n attempts = 0\n unlimited = false\n }", "");
    fixture.ctl_with_retry(0, "var put", &["-force", "nomad/jobs/steady", "v=1"]).await;
    fixture.run_job(0, "steady", &system_job.replacen("group ", "type = \"system\"\n group ", 1)).await;
    let before = fixture.until_running(0, "steady", |allocations| allocations.len() == 3).await;

    // Steps 1 to 3: TLS, the gossip key, and ACLs.
    for args in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        ctl(&fixture.address(0), args, fixture.directory.path()).await.expect_ok();
    }
    let tls = nomadd_tests::cluster::tls_config(fixture.directory.path(), "server")
        .replace("tls {\n", "tls {\n http = true\n");
    fixture.is_https = true;
    fixture.rolling_restart("", &tls.replace("tls {\n", "tls {\n rpc_upgrade_mode = true\n")).await;
    fixture.rolling_restart("", &tls).await;
    let key = ctl(&fixture.address(0), &["operator", "gossip", "keyring", "generate"], fixture.directory.path())
        .await
        .expect_ok();
    let encrypt = format!("encrypt = {:?}\n", key.trim());
    fixture.rolling_restart(&encrypt, &tls).await;
    fixture.rolling_restart(&encrypt, &(tls + nomadd_tests::acl::ACL_ENABLED)).await;
    assert!(fixture.ctl(0, "job status", &["steady"]).await.expect_code(1).stderr.contains("Permission denied"));

    // Steps 4 to 6: the management token, a policy, and a token for deployments.
    fixture.token = value_for_key(&fixture.ctl_with_retry(0, "acl bootstrap", &[]).await, "Secret ID");
    let management_token = fixture.token.clone();
    std::fs::write(fixture.path("deploy.hcl"), "namespace \"default\" {\n  policy = \"write\"\n}\n").unwrap();
    std::fs::write(fixture.path("web.hcl"), "kv \"web/*\" { policy = \"read\" }\n").unwrap();
    fixture.ctl_with_retry(0, "acl policy apply", &["deploy", "deploy.hcl"]).await;
    fixture.ctl_with_retry(0, "acl policy apply", &["-namespace", "default", "-job", "web", "web", "web.hcl"]).await;
    let ci_token = value_for_key(
        &fixture.ctl_with_retry(0, "acl token create", &["-name", "ci", "-policy", "deploy"]).await,
        "Secret ID",
    );

    let leader = fixture.until_leader(0).await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    fixture.ctl_until(first, "operator api", &["/.well-known/jwks.json"], |out| out.contains("kid")).await;
    let ca = std::fs::read_to_string(fixture.path("nomad-agent-ca.pem")).unwrap();
    vault
        .trust_keys(
            json!({"jwks_url": format!("{}/.well-known/jwks.json", fixture.address(first)), "jwks_ca_pem": ca}),
            "1h",
        )
        .await;
    vault.put("secret/data/web", json!({"data": {"password": "hunter2"}})).await;
    fixture.ctl_with_retry(first, "kv put", &["web/color", "red"]).await;
    let data = r#"{{ (secret "secret/data/web").Data.data.password }} {{ key "web/color" }}"#;
    let web = job("web", &script, &format!("vault {{}}\n{}", template("secrets/a", data, "change_mode = \"noop\"")));
    let group = format!(
        "constraint {{\n attribute = \"${{node.unique.name}}\"\n operator = \"!=\"\n value = \"n{leader}\"\n }}\n \
         ephemeral_disk {{\n migrate = true\n }}\n task "
    );
    fixture.token = ci_token;
    fixture.run_job(first, "web", &web.replacen("task ", &group, 1)).await;
    let (node, allocation) = fixture.until_running(first, "web", |allocations| allocations.len() == 1).await.remove(0);
    assert_eq!(read_task_file(&fixture.agents[node], &allocation, "secrets/a"), "hunter2 red");
    let after = fixture.until_running(first, "steady", |allocations| allocations.len() == 3).await;
    for (node, allocation) in &before {
        assert!(after.iter().any(|(_, alloc)| alloc["ID"] == allocation["ID"]));
        assert_eq!(read_task_file(&fixture.agents[*node], allocation, "local/starts"), "\n");
    }

    fixture.agents[leader].kill();
    fixture.until_leader(first).await;
    fixture.token = management_token;
    fixture.ctl_with_retry(second, "kv put", &["web/color", "blue"]).await;
    until_file(&fixture.agents[node], &allocation, "secrets/a", |text| text == "hunter2 blue").await;
    assert_eq!(read_task_file(&fixture.agents[node], &allocation, "local/starts"), "\n");

    // The new leader signs the identities of the replacement, which uses one to fetch its files from the old node.
    fixture
        .ctl_with_retry(first, "node drain", &["-enable", "-yes", "-detach", allocation["NodeID"].as_str().unwrap()])
        .await;
    let (other_node, migrated) = fixture
        .until_running(first, "web", |allocations| allocations.len() == 1 && allocations[0].0 != node)
        .await
        .remove(0);
    assert_eq!(read_task_file(&fixture.agents[other_node], &migrated, "secrets/a"), "hunter2 blue");
    until_file(&fixture.agents[other_node], &migrated, "local/starts", |text| text == "\n\n").await;
    assert!(
        fixture.agents.iter().all(|agent| !agent.log().contains("hunter2") && !agent.log().contains(&fixture.token))
    );
}
