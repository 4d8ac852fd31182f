//! Job builders and wait helpers shared by the tests of identities, Vault, Consul and task inputs (such as artifacts
//! and templates).

use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

pub const IDLE_SCRIPT: &str = "while :; do sleep 0.05; done";

/// The configuration of an agent that can be restarted, without its ports and directories.
pub fn restartable_agent_config(client_settings: &str, extra: &str) -> String {
    format!("{PERSISTENT_STATE_CONFIG}{extra}").replace("client {\n", &format!("client {{\n{client_settings}\n"))
}

/// A job whose task `t` runs a script and is neither restarted nor rescheduled after a failure.
pub fn job(name: &str, script: &str, blocks: &str) -> String {
    format!(
        "job {name:?} {{\n group \"g\" {{\n restart {{\n attempts = 0\n mode = \"fail\"\n }}\n \
         reschedule {{\n attempts = 0\n unlimited = false\n }}\n task \"t\" {{\n driver = \"raw_exec\"\n \
         kill_timeout = \"1s\"\n config {{\n command = \"/bin/sh\"\n args = [\"-c\", {script:?}]\n }}\n{blocks}\n}}\n}}\n}}\n"
    )
}

/// A `template` block that renders and applies its change mode without delay.
pub fn template(destination: &str, data: &str, extra: &str) -> String {
    format!(
        "template {{\n destination = {destination:?}\n data = {data:?}\n splay = \"0s\"\n \
         wait {{\n min = \"0s\"\n max = \"0s\"\n }}\n{extra}\n}}\n"
    )
}

/// Waits for an event of the task, and returns the allocation.
pub async fn until_event(agent: &Agent, job: &str, text: &str) -> Value {
    let has_event = |allocation: &Value| allocation["TaskStates"]["t"]["Events"].to_string().contains(text);
    agent.wait_for_allocations(job, text, |allocations| allocations.iter().any(has_event)).await.remove(0)
}

/// The content of a file in the directory of task `t`, or "". The agent must have a data directory.
pub fn read_task_file(agent: &Agent, allocation: &Value, path: &str) -> String {
    let directory = agent.path().join("data/alloc").join(allocation["ID"].as_str().unwrap());
    std::fs::read_to_string(directory.join("t").join(path)).unwrap_or_default()
}

/// Waits until a file in the directory of task `t` meets a condition, and returns its content.
pub async fn until_file(agent: &Agent, allocation: &Value, path: &str, accept: impl Fn(&str) -> bool) -> String {
    wait_until(path, || async {
        Some(read_task_file(agent, allocation, path))
            .filter(|text| accept(text))
            .ok_or(read_task_file(agent, allocation, path))
    })
    .await
}

/// Runs curl, and returns the status and the body.
pub async fn curl(arguments: &[&str]) -> (u16, String) {
    let mut command = tokio::process::Command::new("curl");
    command.args(["-s", "--noproxy", "*", "-m", "60", "-w", "\n%{http_code}"]).args(arguments);
    let output = String::from_utf8(command.output().await.unwrap().stdout).unwrap();
    let (body, status) = output.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}
