//! Templates on a real agent: the first render, changes, failures, and `nomadctl template render`. `engine = "tera"`
//! selects the Jinja-like Tera language instead of Go templates.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, wait_until};

use super::containers::{self, run_job, task_events, until_allocation_status};

const IDLE_SCRIPT: &str = "while :; do sleep 0.05; done";
const VALUE_TEMPLATE: &str = r#"{{ with nomadVar "app" }}{{ .value }}{{ end }}"#;

/// A job whose task `t` runs a script and is neither restarted nor rescheduled after a failure.
fn job(name: &str, script: &str, blocks: &str) -> String {
    format!(
        "job {name:?} {{\n group \"g\" {{\n restart {{\n attempts = 0\n mode = \"fail\"\n }}\n \
         reschedule {{\n attempts = 0\n unlimited = false\n }}\n task \"t\" {{\n driver = \"raw_exec\"\n \
         kill_timeout = \"1s\"\n config {{\n command = \"/bin/sh\"\n args = [\"-c\", {script:?}]\n }}\n{blocks}\n}}\n}}\n}}\n"
    )
}

/// A `template` block that renders and applies its change mode without delay.
fn template(destination: &str, data: &str, extra: &str) -> String {
    format!(
        "template {{\n destination = {destination:?}\n data = {data:?}\n splay = \"0s\"\n \
         wait {{\n min = \"0s\"\n max = \"0s\"\n }}\n{extra}\n}}\n"
    )
}

async fn put_variable(agent: &Agent, value: &str) {
    agent.ctl_with_retry(&["var", "put", "-force", "app", &format!("value={value}")]).await;
}

async fn until_event(agent: &Agent, name: &str, text: &str) -> serde_json::Value {
    let has_event = |allocation: &serde_json::Value| allocation["TaskStates"]["t"]["Events"].to_string().contains(text);
    agent.wait_for_allocations(name, text, |allocations| allocations.iter().any(has_event)).await.remove(0)
}

async fn until_logged(agent: &Agent, name: &str, expected: &str) {
    let allocation = until_allocation_status(agent, name, "running").await;
    wait_until(expected, || async {
        let logs = agent.ctl(&["alloc", "logs", allocation["ID"].as_str().unwrap()]).await;
        if logs.stdout == expected { Ok(()) } else { Err(logs) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_waits_for_its_variable_and_restarts_with_each_good_value() {
    let agent = Agent::dev().await;
    let block = template("secrets/env", &format!("VALUE={VALUE_TEMPLATE}"), "env = true");
    run_job(&agent, "app", &job("app", &format!("echo $VALUE; {IDLE_SCRIPT}"), &block)).await;
    let waiting = until_event(&agent, "app", "Missing: nomad.var.block(app@default.global)").await;
    assert_eq!(waiting["ClientStatus"], "pending");

    put_variable(&agent, "one").await;
    until_logged(&agent, "app", "one\n").await;
    put_variable(&agent, "two\nhunter2").await;
    let running = until_event(&agent, "app", "Template failed to read environment variables").await;
    assert_eq!(running["ClientStatus"], "running");
    assert!(!task_events(&running).contains("hunter2") && !agent.log().contains("hunter2"));
    put_variable(&agent, "three").await;
    until_logged(&agent, "app", "one\nthree\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_and_scripts_follow_changes_also_after_an_agent_restart() {
    let mut agent = Agent::with_persistent_state().await;
    put_variable(&agent, "one").await;
    let change_script = "change_mode = \"script\"\nchange_script {\n command = \"/bin/sh\"\n \
                  args = [\"-c\", \"cat local/b >> local/seen\"]\n timeout = \"30s\"\n run_on_first_render = true\n}";
    let blocks = [
        template("local/a", VALUE_TEMPLATE, "change_mode = \"signal\"\nchange_signal = \"SIGHUP\""),
        template(
            "local/b",
            r#"{% set v = nomad_var(path="app") %}{{ v.value }},"#,
            &format!("engine = \"tera\"\n{change_script}"),
        ),
        template("local/once", VALUE_TEMPLATE, "once = true"),
    ];
    let task_script = format!("trap 'echo $(cat local/a) $(cat local/once)' HUP; echo ready; {IDLE_SCRIPT}");
    run_job(&agent, "app", &job("app", &task_script, &blocks.concat())).await;
    until_logged(&agent, "app", "ready\n").await;
    let allocation = until_event(&agent, "app", "Template successfully ran script").await;

    agent.kill();
    agent.restart().await;
    put_variable(&agent, "two").await;
    until_logged(&agent, "app", "ready\ntwo one\n").await;
    wait_until("the script has run twice", || async {
        let output = agent.ctl(&["alloc", "fs", allocation["ID"].as_str().unwrap(), "t/local/seen"]).await;
        if output.stdout == "one,two," { Ok(()) } else { Err(output) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runaway_template_fails_only_its_own_task() {
    let agent = Agent::dev().await;
    let cpu_hog = "{% for a in range(end=99999) %}{% for b in range(end=99999) %}{% endfor %}{% endfor %}";
    let memory_hog = r#"{% set s = "x" %}{% for a in range(end=64) %}{% set_global s = s ~ s %}{% endfor %}"#;
    for (name, data) in [("loops", cpu_hog), ("grows", memory_hog), ("good", r#"{{ env(name="NOMAD_JOB_NAME") }}"#)] {
        let block = template("local/a", data, "engine = \"tera\"");
        run_job(&agent, name, &job(name, &format!("cat local/a; {IDLE_SCRIPT}"), &block)).await;
    }
    until_logged(&agent, "good", "good").await;
    for (name, limit) in [("loops", "seconds of CPU time"), ("grows", "MiB of memory")] {
        let events = task_events(&until_allocation_status(&agent, name, "failed").await);
        assert!(events.contains("Template failed: local/a") && events.contains(limit), "{events}");
    }
    until_logged(&agent, "good", "good").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn container_sees_changes_to_a_bind_mounted_template() {
    let agent = Agent::dev().await;
    if containers::skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("app:1", "true", &[]);
    put_variable(&agent, "one").await;
    let block =
        template("${NOMAD_TASK_DIR}/conf", VALUE_TEMPLATE, "change_mode = \"signal\"\nchange_signal = \"SIGHUP\"");
    let task_script = format!("trap 'cat /etc/conf' HUP; cat /etc/conf; {IDLE_SCRIPT}");
    run_job(
        &agent,
        "app",
        &containers::to_docker_job(&job("app", &task_script, &block), &image, r#"volumes = ["local/conf:/etc/conf"]"#),
    )
    .await;
    until_logged(&agent, "app", "one").await;
    put_variable(&agent, "two").await;
    until_logged(&agent, "app", "onetwo").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_renders_what_a_task_gets_and_follows_changes() {
    let agent = Agent::dev().await;
    let services = r#"{{ range service "web" }}{{ .Address }}:{{ .Port }} {{ .Tags }} {{ .Node }}{{ end }}"#;
    let service = "service {\n name = \"web\"\n address = \"192.0.2.7\"\n port = \"http\"\n tags = [\"a\"]\n}\n";
    let blocks = format!("{service}{}", template("local/a", services, "change_mode = \"noop\""));
    let task_script = format!("until [ -s local/a ]; do sleep 0.05; done; cat local/a; {IDLE_SCRIPT}");
    let port = nomadd_tests::agent::free_port();
    let network = format!("network {{\n port \"http\" {{\n static = {port}\n }}\n }}\n task \"t\"");
    run_job(&agent, "web", &job("web", &task_script, &blocks).replace("task \"t\"", &network)).await;
    let expected = format!("192.0.2.7:{port} [a] {}", agent.get("/v1/nodes").await[0]["Name"].as_str().unwrap());
    until_logged(&agent, "web", &expected).await;
    agent.write_file("services.tpl", services);
    assert_eq!(agent.ctl(&["template", "render", "services.tpl"]).await.expect_ok(), expected);

    agent.write_file("value.tpl", VALUE_TEMPLATE);
    let missing = agent.ctl(&["template", "render", "value.tpl"]).await.expect_code(1);
    assert!(missing.stderr.contains("Missing: nomad.var.block(app@default.global)"), "{missing:?}");
    let watching = agent.spawn_ctl("watch", &["template", "render", "value.tpl", "-watch"]);
    put_variable(&agent, "one").await;
    watching.wait_for_output("one").await;
    put_variable(&agent, "two").await;
    watching.wait_for_output("onetwo").await;
}
