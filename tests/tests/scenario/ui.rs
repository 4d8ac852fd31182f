//! The web UI in Chromium against real agents. The steps are the Playwright scripts in `daemon/ui/e2e`.

use std::path::Path;

use nomadd_tests::Agent;
use nomadd_tests::agent::binary_path;
use tokio::process::Command;

/// Enough capacity for the scripts' jobs on any machine.
const CLIENT_CONFIG: &str = "client {\n  cpu_total_compute = 4000\n  memory_total_mb = 16384\n}\n";

async fn dev_agent() -> Agent {
    let agent = Agent::start(&["-dev"], CLIENT_CONFIG).await;
    agent.wait_until_node_ready().await;
    agent
}

async fn run_script(name: &str, agent: &Agent) {
    let runner = Path::new(env!("CARGO_MANIFEST_DIR")).join("../daemon/ui/run");
    let mut command = Command::new(runner);
    command.arg(name).env("NOMAD_ADDR", agent.address()).env_remove("NOMAD_TOKEN").kill_on_drop(true);
    command.env("CSI_PLUGIN", binary_path("nomadd-csi-plugin"));
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{name}.mjs failed:\n{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn a_job_runs_from_the_editor_and_shows_its_log() {
    run_script("smoke", &dev_agent().await).await;
}

#[tokio::test]
#[ignore = "slow: a dozen operations in a browser"]
async fn an_operator_runs_promotes_launches_and_drains() {
    run_script("flow", &dev_agent().await).await;
}

#[tokio::test]
#[ignore = "slow: runs the axe accessibility checker on every view in both themes"]
async fn every_view_is_accessible_and_fits_a_phone() {
    run_script("views", &dev_agent().await).await;
}

#[tokio::test]
#[ignore = "slow: a browser with a cut connection"]
async fn markup_is_escaped_and_failures_are_displayed_accurately() {
    run_script("faults", &dev_agent().await).await;
}

#[tokio::test]
#[ignore = "slow: a browser that waits for a leader"]
async fn a_missing_leader_and_the_agents_label_are_shown() {
    let configuration = "bind_addr = \"127.0.0.1\"\nadvertise {\n  http = \"127.0.0.1\"\n  rpc = \"127.0.0.1\"\n  serf = \"127.0.0.1\"\n}\n\
        server {\n  enabled = true\n  bootstrap_expect = 3\n}\nui {\n  label {\n    text = \"Staging\"\n  }\n}\n";
    run_script("leaderless", &Agent::start(&[], configuration).await).await;
}

#[tokio::test]
#[ignore = "slow: four sign-ins in a browser"]
async fn users_sign_in_and_are_offered_what_their_token_allows() {
    let agent = Agent::start(&["-dev"], &format!("{CLIENT_CONFIG}acl {{\n  enabled = true\n}}\n")).await;
    run_script("access", &agent).await;
}
