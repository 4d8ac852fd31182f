//! Follows "Secure a cluster" of the manual on three running agents, and then runs a job with a Vault secret and a KV value.

use nomadd_tests::ctl::{Finished, ctl, value};
use nomadd_tests::{Agent, until};
use serde_json::{Value, json};

use super::server::Vault;
use crate::scenario::identity::support::{IDLE, job, read, template, until_file};

/// Three agents that are both server and client, and an operator's terminal.
struct Site {
    agents: Vec<Agent>,
    /// The configuration of each agent before any step.
    base: Vec<String>,
    directory: tempfile::TempDir,
    is_https: bool,
    token: String,
}

impl Site {
    fn start(vault: &Vault) -> Self {
        let mut agents: Vec<Agent> = (0..3).map(|_| Agent::prepare(&[], "")).collect();
        let join: Vec<String> = agents.iter().map(Agent::serf_address).collect();
        let mut base = Vec::new();
        for (number, agent) in agents.iter_mut().enumerate() {
            let ports = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
            let server = format!(
                "server {{\n bootstrap_expect = 3\n server_join {{\n retry_join = {join:?}\n retry_interval = \"1s\"\n }}\n"
            );
            let roles = nomadd_tests::agent::DURABLE.replace("server {\n", &server);
            base.push(format!("{ports}name = \"n{number}\"\n{roles}{}", vault.block()));
            agent.file("agent.hcl", &base[number]);
            agent.spawn();
        }
        Self { agents, base, directory: tempfile::tempdir().unwrap(), is_https: false, token: String::new() }
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn address(&self, agent: usize) -> String {
        self.agents[agent].address().replace("http:", if self.is_https { "https:" } else { "http:" })
    }

    /// Runs nomadctl. The flags for the connection go between `command` and `arguments`.
    async fn ctl(&self, agent: usize, command: &str, arguments: &[&str]) -> Finished {
        let (ca, token) = (format!("-ca-cert={}", self.path("nomad-agent-ca.pem")), format!("-token={}", self.token));
        let flags = [self.is_https.then_some(&*ca), (!self.token.is_empty()).then_some(&*token)];
        let words: Vec<&str> =
            command.split(' ').chain(flags.into_iter().flatten()).chain(arguments.iter().copied()).collect();
        ctl(&self.address(agent), &words, self.directory.path()).await
    }

    /// Repeats a command until it succeeds and `accept` approves its output.
    async fn until(&self, agent: usize, command: &str, arguments: &[&str], accept: impl Fn(&str) -> bool) -> String {
        until(command, || async {
            let finished = self.ctl(agent, command, arguments).await;
            if finished.code == 0 && accept(&finished.out) {
                Ok(finished.out)
            } else {
                Err((finished, self.agents[agent].log()))
            }
        })
        .await
    }

    async fn ctl_with_retry(&self, agent: usize, command: &str, arguments: &[&str]) -> String {
        self.until(agent, command, arguments, |_| true).await
    }

    /// Waits until one agent reports a running agent as the leader, and returns the leader's index.
    async fn leader(&self, agent: usize) -> usize {
        let find = |out: &str| self.agents.iter().position(|one| one.is_running() && out.contains(&one.rpc_address()));
        find(&self.until(agent, "operator api", &["/v1/status/leader"], |out| find(out).is_some()).await).unwrap()
    }

    /// Restarts one agent at a time, with `server` added to its `server` block and `blocks` appended.
    async fn roll(&mut self, server: &str, blocks: &str) {
        for number in 0..3 {
            let text = self.base[number].replacen("server {\n", &format!("server {{\n{server}"), 1) + blocks;
            self.agents[number].interrupt();
            self.agents[number].file("agent.hcl", &text);
            self.agents[number].spawn();
            self.leader(number).await;
            self.ctl_with_retry(number, "operator api", &["/v1/agent/health"]).await;
        }
    }

    async fn run(&self, agent: usize, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
        self.ctl_with_retry(agent, "job run", &["-detach", name]).await;
    }

    /// Waits until a job's running allocations satisfy `accept`, and returns them with their node's index.
    async fn running(
        &self,
        agent: usize,
        job: &str,
        accept: impl Fn(&[(usize, Value)]) -> bool,
    ) -> Vec<(usize, Value)> {
        let parse = |out: &str| {
            let all: Vec<Value> = serde_json::from_str(out).unwrap_or_default();
            let running = all.into_iter().filter(|one| one["ClientStatus"] == "running");
            running.map(|one| (one["NodeName"].as_str().unwrap()[1..].parse().unwrap(), one)).collect::<Vec<_>>()
        };
        parse(
            &self
                .until(agent, "operator api", &[&format!("/v1/job/{job}/allocations")], |out| accept(&parse(out)))
                .await,
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs vault, and restarts three agents four times"]
async fn a_running_cluster_is_secured_and_renders_vault_and_kv_across_a_leader_change() {
    let Some(vault) = Vault::start(&[]).await else { return nomadd_kept::skip("vault is not installed") };
    let mut site = Site::start(&vault);
    let script = format!("echo >> local/starts; {IDLE}");
    let steady = job("steady", &script, &template("local/a", r#"{{ (nomadVar "nomad/jobs/steady").v }}"#, ""));
    let steady = steady.replace("reschedule {\n attempts = 0\n unlimited = false\n }", "");
    site.ctl_with_retry(0, "var put", &["-force", "nomad/jobs/steady", "v=1"]).await;
    site.run(0, "steady", &steady.replacen("group ", "type = \"system\"\n group ", 1)).await;
    let before = site.running(0, "steady", |all| all.len() == 3).await;

    // Steps 1 to 3: TLS, the gossip key, and ACLs.
    for words in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        ctl(&site.address(0), words, site.directory.path()).await.ok();
    }
    let tls = nomadd_tests::cluster::tls(site.directory.path(), "server").replace("tls {\n", "tls {\n http = true\n");
    site.is_https = true;
    site.roll("", &tls.replace("tls {\n", "tls {\n rpc_upgrade_mode = true\n")).await;
    site.roll("", &tls).await;
    let key = ctl(&site.address(0), &["operator", "gossip", "keyring", "generate"], site.directory.path()).await.ok();
    let encrypt = format!("encrypt = {:?}\n", key.trim());
    site.roll(&encrypt, &tls).await;
    site.roll(&encrypt, &(tls + nomadd_tests::acl::ENABLED)).await;
    assert!(site.ctl(0, "job status", &["steady"]).await.code(1).err.contains("Permission denied"));

    // Steps 4 to 6: the management token, a policy, and a token for deployments.
    site.token = value(&site.ctl_with_retry(0, "acl bootstrap", &[]).await, "Secret ID");
    let root = site.token.clone();
    std::fs::write(site.path("deploy.hcl"), "namespace \"default\" {\n  policy = \"write\"\n}\n").unwrap();
    std::fs::write(site.path("web.hcl"), "kv \"web/*\" { policy = \"read\" }\n").unwrap();
    site.ctl_with_retry(0, "acl policy apply", &["deploy", "deploy.hcl"]).await;
    site.ctl_with_retry(0, "acl policy apply", &["-namespace", "default", "-job", "web", "web", "web.hcl"]).await;
    let ci =
        value(&site.ctl_with_retry(0, "acl token create", &["-name", "ci", "-policy", "deploy"]).await, "Secret ID");

    let leader = site.leader(0).await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    site.until(first, "operator api", &["/.well-known/jwks.json"], |out| out.contains("kid")).await;
    let ca = std::fs::read_to_string(site.path("nomad-agent-ca.pem")).unwrap();
    vault
        .trust_keys(
            json!({"jwks_url": format!("{}/.well-known/jwks.json", site.address(first)), "jwks_ca_pem": ca}),
            "1h",
        )
        .await;
    vault.put("secret/data/web", json!({"data": {"password": "hunter2"}})).await;
    site.ctl_with_retry(first, "kv put", &["web/color", "red"]).await;
    let data = r#"{{ (secret "secret/data/web").Data.data.password }} {{ key "web/color" }}"#;
    let web = job("web", &script, &format!("vault {{}}\n{}", template("secrets/a", data, "change_mode = \"noop\"")));
    let group = format!(
        "constraint {{\n attribute = \"${{node.unique.name}}\"\n operator = \"!=\"\n value = \"n{leader}\"\n }}\n \
         ephemeral_disk {{\n migrate = true\n }}\n task "
    );
    site.token = ci;
    site.run(first, "web", &web.replacen("task ", &group, 1)).await;
    let (node, allocation) = site.running(first, "web", |all| all.len() == 1).await.remove(0);
    assert_eq!(read(&site.agents[node], &allocation, "secrets/a"), "hunter2 red");
    let after = site.running(first, "steady", |all| all.len() == 3).await;
    for (node, allocation) in &before {
        assert!(after.iter().any(|(_, one)| one["ID"] == allocation["ID"]));
        assert_eq!(read(&site.agents[*node], allocation, "local/starts"), "\n");
    }

    site.agents[leader].kill();
    site.leader(first).await;
    site.token = root;
    site.ctl_with_retry(second, "kv put", &["web/color", "blue"]).await;
    until_file(&site.agents[node], &allocation, "secrets/a", |text| text == "hunter2 blue").await;
    assert_eq!(read(&site.agents[node], &allocation, "local/starts"), "\n");

    // The new leader signs the identities of the replacement, which uses one to fetch its files from the old node.
    site.ctl_with_retry(first, "node drain", &["-enable", "-yes", "-detach", allocation["NodeID"].as_str().unwrap()])
        .await;
    let (other, moved) = site.running(first, "web", |all| all.len() == 1 && all[0].0 != node).await.remove(0);
    assert_eq!(read(&site.agents[other], &moved, "secrets/a"), "hunter2 blue");
    until_file(&site.agents[other], &moved, "local/starts", |text| text == "\n\n").await;
    assert!(site.agents.iter().all(|agent| !agent.log().contains("hunter2") && !agent.log().contains(&site.token)));
}
