//! Templates on a real agent: the first render, changes, failures, and `nomadctl template render`.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, until};

use super::containers::{self, events, run, until_status};

const IDLE: &str = "while :; do sleep 0.05; done";
const VALUE: &str = r#"{{ with nomadVar "app" }}{{ .value }}{{ end }}"#;

/// A job whose task `t` runs a script and is neither restarted nor rescheduled after a failure.
fn job(name: &str, script: &str, blocks: &str) -> String {
    format!(
        "job {name:?} {{\n group \"g\" {{\n restart {{\n attempts = 0\n mode = \"fail\"\n }}\n \
         reschedule {{\n attempts = 0\n unlimited = false\n }}\n task \"t\" {{\n driver = \"raw_exec\"\n \
         kill_timeout = \"1s\"\n config {{\n command = \"/bin/sh\"\n args = [\"-c\", {script:?}]\n }}\n{blocks}\n}}\n}}\n}}\n"
    )
}

/// A `template` block that renders and applies its change mode without delay.
fn template(destination: &str, data: &str, more: &str) -> String {
    format!(
        "template {{\n destination = {destination:?}\n data = {data:?}\n splay = \"0s\"\n \
         wait {{\n min = \"0s\"\n max = \"0s\"\n }}\n{more}\n}}\n"
    )
}

async fn put(agent: &Agent, value: &str) {
    agent.ctl_with_retry(&["var", "put", "-force", "app", &format!("value={value}")]).await;
}

async fn until_event(agent: &Agent, name: &str, text: &str) -> serde_json::Value {
    let has = |one: &serde_json::Value| one["TaskStates"]["t"]["Events"].to_string().contains(text);
    agent.allocations_until(name, text, |all| all.iter().any(has)).await.remove(0)
}

async fn until_logged(agent: &Agent, name: &str, expected: &str) {
    let allocation = until_status(agent, name, "running").await;
    until(expected, || async {
        let logs = agent.ctl(&["alloc", "logs", allocation["ID"].as_str().unwrap()]).await;
        if logs.out == expected { Ok(()) } else { Err(logs) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_waits_for_its_variable_and_restarts_with_each_good_value() {
    let agent = Agent::dev().await;
    let block = template("secrets/env", &format!("VALUE={VALUE}"), "env = true");
    run(&agent, "app", &job("app", &format!("echo $VALUE; {IDLE}"), &block)).await;
    let waiting = until_event(&agent, "app", "Missing: nomad.var.block(app@default.global)").await;
    assert_eq!(waiting["ClientStatus"], "pending");

    put(&agent, "one").await;
    until_logged(&agent, "app", "one\n").await;
    put(&agent, "two\nhunter2").await;
    let running = until_event(&agent, "app", "Template failed to read environment variables").await;
    assert_eq!(running["ClientStatus"], "running");
    assert!(!events(&running).contains("hunter2") && !agent.log().contains("hunter2"));
    put(&agent, "three").await;
    until_logged(&agent, "app", "one\nthree\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_and_scripts_follow_changes_also_after_an_agent_restart() {
    let mut agent = Agent::durable().await;
    put(&agent, "one").await;
    let script = "change_mode = \"script\"\nchange_script {\n command = \"/bin/sh\"\n \
                  args = [\"-c\", \"cat local/b >> local/seen\"]\n timeout = \"30s\"\n run_on_first_render = true\n}";
    let blocks = [
        template("local/a", VALUE, "change_mode = \"signal\"\nchange_signal = \"SIGHUP\""),
        template(
            "local/b",
            r#"{% set v = nomad_var(path="app") %}{{ v.value }},"#,
            &format!("engine = \"tera\"\n{script}"),
        ),
        template("local/once", VALUE, "once = true"),
    ];
    let task = format!("trap 'echo $(cat local/a) $(cat local/once)' HUP; echo ready; {IDLE}");
    run(&agent, "app", &job("app", &task, &blocks.concat())).await;
    until_logged(&agent, "app", "ready\n").await;
    let allocation = until_event(&agent, "app", "Template successfully ran script").await;

    agent.kill();
    agent.restart().await;
    put(&agent, "two").await;
    until_logged(&agent, "app", "ready\ntwo one\n").await;
    until("the script has run twice", || async {
        let seen = agent.ctl(&["alloc", "fs", allocation["ID"].as_str().unwrap(), "t/local/seen"]).await;
        if seen.out == "one,two," { Ok(()) } else { Err(seen) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_runaway_template_fails_only_its_own_task() {
    let agent = Agent::dev().await;
    let loops = "{% for a in range(end=99999) %}{% for b in range(end=99999) %}{% endfor %}{% endfor %}";
    let grows = r#"{% set s = "x" %}{% for a in range(end=64) %}{% set_global s = s ~ s %}{% endfor %}"#;
    for (name, data) in [("loops", loops), ("grows", grows), ("good", r#"{{ env(name="NOMAD_JOB_NAME") }}"#)] {
        let block = template("local/a", data, "engine = \"tera\"");
        run(&agent, name, &job(name, &format!("cat local/a; {IDLE}"), &block)).await;
    }
    until_logged(&agent, "good", "good").await;
    for (name, limit) in [("loops", "seconds of CPU time"), ("grows", "MiB of memory")] {
        let events = events(&until_status(&agent, name, "failed").await);
        assert!(events.contains("Template failed: local/a") && events.contains(limit), "{events}");
    }
    until_logged(&agent, "good", "good").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_sees_the_change_of_a_file_that_it_binds() {
    let agent = Agent::dev().await;
    if containers::skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("app:1", "true", &[]);
    put(&agent, "one").await;
    let block = template("${NOMAD_TASK_DIR}/conf", VALUE, "change_mode = \"signal\"\nchange_signal = \"SIGHUP\"");
    let task = format!("trap 'cat /etc/conf' HUP; cat /etc/conf; {IDLE}");
    run(
        &agent,
        "app",
        &containers::docker(&job("app", &task, &block), &image, r#"volumes = ["local/conf:/etc/conf"]"#),
    )
    .await;
    until_logged(&agent, "app", "one").await;
    put(&agent, "two").await;
    until_logged(&agent, "app", "onetwo").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_renders_what_a_task_gets_and_follows_changes() {
    let agent = Agent::dev().await;
    let services = r#"{{ range service "web" }}{{ .Address }}:{{ .Port }} {{ .Tags }} {{ .Node }}{{ end }}"#;
    let service = "service {\n name = \"web\"\n address = \"192.0.2.7\"\n port = \"http\"\n tags = [\"a\"]\n}\n";
    let blocks = format!("{service}{}", template("local/a", services, "change_mode = \"noop\""));
    let task = format!("until [ -s local/a ]; do sleep 0.05; done; cat local/a; {IDLE}");
    let port = nomadd_tests::agent::free_port();
    let network = format!("network {{\n port \"http\" {{\n static = {port}\n }}\n }}\n task \"t\"");
    run(&agent, "web", &job("web", &task, &blocks).replace("task \"t\"", &network)).await;
    let expected = format!("192.0.2.7:{port} [a] {}", agent.get("/v1/nodes").await[0]["Name"].as_str().unwrap());
    until_logged(&agent, "web", &expected).await;
    agent.file("services.tpl", services);
    assert_eq!(agent.ctl(&["template", "render", "services.tpl"]).await.ok(), expected);

    agent.file("value.tpl", VALUE);
    let missing = agent.ctl(&["template", "render", "value.tpl"]).await.code(1);
    assert!(missing.err.contains("Missing: nomad.var.block(app@default.global)"), "{missing:?}");
    let watching = agent.spawn_ctl("watch", &["template", "render", "value.tpl", "-watch"]);
    put(&agent, "one").await;
    watching.wait_for_output("one").await;
    put(&agent, "two").await;
    watching.wait_for_output("onetwo").await;
}
