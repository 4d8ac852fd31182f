//! A real Vault in development mode, which trusts the identities of one agent.

use std::process::Stdio;

use nomadd_tests::agent::free_port;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// A running Vault; it is killed when this is dropped.
pub struct Vault {
    pub address: String,
    /// Contains Vault's output, in the file `log`.
    pub directory: TempDir,
    _process: Child,
}

impl Vault {
    /// Returns `None` if Vault is not installed.
    pub async fn start(flags: &[&str]) -> Option<Self> {
        // Vault listens on the next port too, for its cluster.
        let port = std::iter::repeat_with(free_port).find(|port| free_port() == port + 1)?;
        let (directory, address) = (tempfile::tempdir().expect("a directory"), format!("127.0.0.1:{port}"));
        let log = std::fs::File::create(directory.path().join("log")).expect("a file");
        let mut command = Command::new("vault");
        command.args([
            "server",
            "-dev",
            "-dev-root-token-id=root",
            "-dev-no-store-token",
            "-dev-listen-address",
            &address,
        ]);
        command.args(flags).env("HOME", directory.path()).env("CHECKPOINT_DISABLE", "1");
        let process = command.stdout(log).stderr(Stdio::null()).kill_on_drop(true).spawn().ok()?;
        let vault = Self { address: format!("http://{address}"), directory, _process: process };
        wait_until("Vault is ready", || async {
            let log = std::fs::read_to_string(vault.directory.path().join("log")).unwrap_or_default();
            if log.contains("Unseal Key") { Ok(()) } else { Err(log) }
        })
        .await;
        Some(vault)
    }

    /// The `vault` block of an agent.
    pub fn agent_config(&self) -> String {
        format!("vault {{\n enabled = true\n address = {:?}\n create_from_role = \"tasks\"\n}}\n", self.address)
    }

    /// Writes with the root token, and returns the response.
    pub async fn put(&self, path: &str, body: Value) -> Value {
        let mut command = Command::new("curl");
        command.args(["-sS", "--noproxy", "*", "--fail-with-body", "-X", "PUT", "-H", "X-Vault-Token: root"]);
        command.args(["--data-binary", &body.to_string(), &format!("{}/v1/{path}", self.address)]);
        let output = command.output().await.expect("curl runs");
        assert!(output.status.success(), "{path}: {}", String::from_utf8_lossy(&output.stdout));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Lets the tasks of an agent log in as the role `tasks`, whose tokens live for `ttl` between renewals.
    pub async fn trust_agent(&self, agent: &Agent, ttl: &str) {
        let has_key = || async {
            Some(agent.get("/.well-known/jwks.json").await).filter(|set| set["keys"][0].is_object()).ok_or("none")
        };
        wait_until("the agent has a signing key", has_key).await;
        self.trust_keys(json!({"jwks_url": format!("{}/.well-known/jwks.json", agent.address())}), ttl).await;
    }

    /// Like `trust_agent`, with an explicit configuration of the JWT auth method.
    pub async fn trust_keys(&self, configuration: Value, ttl: &str) {
        self.put("sys/auth/jwt-nomad", json!({"type": "jwt"})).await;
        self.put("auth/jwt-nomad/config", configuration).await;
        let rules = "path \"secret/*\" { capabilities = [\"read\", \"list\"] }\npath \"pki/issue/*\" { capabilities = [\"update\"] }";
        self.put("sys/policies/acl/tasks", json!({"policy": rules})).await;
        let role = json!({
            "role_type": "jwt", "bound_audiences": ["vault.io"], "user_claim": "nomad_job_id",
            "token_policies": ["tasks"], "token_ttl": ttl,
        });
        self.put("auth/jwt-nomad/role/tasks", role).await;
    }
}
