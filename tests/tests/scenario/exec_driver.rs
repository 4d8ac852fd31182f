//! The exec driver: its private root file system, what tasks may do there, and the allocation commands.

use nomadd_tests::{Agent, process, wait_until};
use serde_json::Value;

use super::jobs;

/// Reports a skip and returns true if tasks cannot be isolated here.
pub async fn skip_without_exec(agent: &Agent) -> bool {
    let nodes = agent.get("/v1/nodes").await;
    let driver = &nodes[0]["Drivers"]["exec"];
    let unavailable = driver["Detected"] != true;
    if unavailable {
        eprintln!("SKIPPED: the exec driver is unavailable: {}", driver["HealthDescription"]);
    }
    unavailable
}

/// Converts a raw_exec job to the exec driver; `extra` is added to the task's config.
pub fn to_exec_job(job: &str, extra: &str) -> String {
    job.replace("driver = \"raw_exec\"", "driver = \"exec\"").replace("config {\n", &format!("config {{\n{extra}\n"))
}

/// Runs a job, and returns the output of its only allocation once it has completed.
async fn run_for_output(agent: &Agent, name: &str, text: &str) -> String {
    let file = format!("{name}.nomad.hcl");
    agent.write_file(&file, text);
    agent.ctl(&["job", "run", "-detach", &file]).await.expect_ok();
    let is_terminal = |allocations: &[Value]| {
        allocations.iter().any(|allocation| matches!(allocation["ClientStatus"].as_str(), Some("complete" | "failed")))
    };
    let allocations = agent.wait_for_allocations(name, "the allocation is terminal", is_terminal).await;
    let id = allocations[0]["ID"].as_str().unwrap();
    let logs = agent.ctl(&["alloc", "logs", id]).await.expect_ok();
    let errors = agent.ctl(&["alloc", "logs", "-stderr", id]).await.expect_ok();
    assert_eq!(allocations[0]["ClientStatus"], "complete", "{}\n{logs}\n{errors}", allocations[0]["TaskStates"]);
    logs
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_sees_only_its_root_and_cannot_write_the_host() {
    let agent = Agent::dev().await;
    if skip_without_exec(&agent).await {
        return;
    }
    let script = "echo pid $$; id -un; pwd; ls / | tr '\\n' ' '; echo\necho $NOMAD_ALLOC_DIR $NOMAD_TASK_DIR $NOMAD_SECRETS_DIR\n\
        touch /usr/x /etc/x 2>/dev/null || echo read-only\nls -d /home /root /private/x 2>/dev/null\n\
        echo a > /local/a; echo b > /alloc/data/b; echo c > /secrets/c; echo d > /tmp/d; cat /local/a /alloc/data/b /secrets/c /tmp/d\n\
        grep CapBnd /proc/self/status; ls /proc | grep -c '^[0-9]'";
    let job = to_exec_job(&jobs::batch_hcl("sees", 1, script), "cap_drop = [\"all\"]\ncap_add = [\"sys_chroot\"]");
    let out = run_for_output(&agent, "sees", &job).await;
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[..3], ["pid 1", "nobody", "/"], "{out}");
    for name in ["alloc", "bin", "dev", "etc", "local", "proc", "secrets", "tmp", "usr"] {
        assert!(lines[3].split(' ').any(|entry| entry == name), "{name}: {out}");
    }
    assert!(!lines[3].contains("home") && !lines[3].contains("srv"), "{out}");
    assert_eq!(lines[4..10], ["/alloc /local /secrets", "read-only", "a", "b", "c", "d"], "{out}");
    assert_eq!(lines[10], "CapBnd:\t0000000000040000", "{out}");
    assert!(lines[11].parse::<u32>().unwrap() <= 4, "{out}");
    assert!(!std::path::Path::new("/usr/x").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_task_may_have_its_own_user_and_cannot_gain_privileges() {
    let agent = Agent::dev().await;
    if skip_without_exec(&agent).await {
        return;
    }
    let extra = "dynamic_user = true\nno_new_privileges = true\nseccomp = \"default\"\nnice = 3\nulimit = { nofile = \"50:60\" }";
    let script = "id -u; nice; ulimit -Sn; grep -E 'NoNewPrivs|Seccomp:' /proc/self/status | tr -d '\\t\\n'; sleep 1";
    let job = to_exec_job(&jobs::batch_hcl("own", 2, script), extra);
    agent.write_file("own.nomad.hcl", &job);
    agent.ctl(&["job", "run", "--wait", "own.nomad.hcl"]).await.expect_ok();
    let mut users = Vec::new();
    for allocation in agent.allocations("own").await {
        let out = agent.ctl(&["alloc", "logs", allocation["ID"].as_str().unwrap()]).await.expect_ok();
        let (user, rest) = out.split_once('\n').unwrap();
        assert_eq!(rest, "3\n50\nNoNewPrivs:1Seccomp:2", "{out}");
        users.push(user.parse::<u32>().unwrap());
    }
    assert!(users[0] != users[1] && users.iter().all(|user| (61_184..=65_519).contains(user)), "{users:?}");
    let is_reserved = |user: &u32| std::path::Path::new(&format!("/run/systemd/dynamic-uid/{user}")).exists();
    wait_until("the user IDs are released", || async {
        if users.iter().any(is_reserved) { Err(&users) } else { Ok(()) }
    })
    .await;

    // Invalid settings are reported at registration.
    for (extra, expected) in [
        ("nice = 30", "\"nice\" of driver \"exec\" must be between -20 and 19, not 30"),
        ("ulimit = { files = 5 }", "there is no such limit"),
        ("io_write_bandwidth_max = { \"/srv\" = \"fast\" }", "not a number like 5000000 or 5M"),
        ("seccomp = \"strict\"", "must be \"default\" or \"unconfined\""),
    ] {
        agent.write_file("wrong.nomad.hcl", &to_exec_job(&jobs::batch_hcl("wrong", 1, "exit 0"), extra));
        let refused = agent.ctl(&["job", "run", "wrong.nomad.hcl"]).await.expect_code(1);
        assert!(refused.stderr.contains(expected), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_start_failures_are_reported() {
    let agent = Agent::dev().await;
    if skip_without_exec(&agent).await {
        return;
    }
    let job = |name: &str| to_exec_job(&jobs::batch_hcl(name, 1, "exit 0"), "");
    let cases = [
        ("user", job("user").replace("driver =", "user = \"nobody-such\"\n      driver ="), "unknown user nobody-such"),
        (
            "binary",
            job("binary").replace("/bin/sh", "/no/such/program"),
            "\"/no/such/program\" not found inside the task's root",
        ),
        (
            "caps",
            to_exec_job(&jobs::batch_hcl("caps", 1, "exit 0"), "cap_add = [\"sys_admin\"]"),
            "the agent's allow_caps",
        ),
    ];
    for (name, text, expected) in cases {
        let file = format!("{name}.nomad.hcl");
        agent.write_file(&file, &text);
        agent.ctl(&["job", "run", "-detach", &file]).await.expect_ok();
        let allocations = agent
            .wait_for_allocations(name, "the allocation has failed", |allocations| {
                allocations.iter().any(|allocation| allocation["ClientStatus"] == "failed")
            })
            .await;
        let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
        assert!(events.iter().any(|event| event["DisplayMessage"].as_str().unwrap().contains(expected)), "{events:?}");
    }
    // An unknown key is rejected at registration.
    agent.write_file("key.nomad.hcl", &to_exec_job(&jobs::batch_hcl("key", 1, "exit 0"), "chroot = true"));
    let refused = agent.ctl(&["job", "run", "key.nomad.hcl"]).await.expect_code(1);
    assert!(refused.stderr.contains("\"chroot\""), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oom_kill_is_reported() {
    let agent = Agent::dev().await;
    if skip_without_exec(&agent).await {
        return;
    }
    agent.write_file(
        "eats.nomad.hcl",
        &to_exec_job(&jobs::batch_hcl("eats", 1, "exec perl -e '$x = \"a\" x 100_000_000'"), ""),
    );
    agent.ctl(&["job", "run", "-detach", "eats.nomad.hcl"]).await.expect_ok();
    let allocations = agent
        .wait_for_allocations("eats", "the allocation has failed", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "failed")
        })
        .await;
    let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
    let terminated = events.iter().find(|event| event["Type"] == "Terminated").unwrap();
    assert!(terminated["DisplayMessage"].as_str().unwrap().contains("OOM"), "{terminated}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_task_outlives_a_killed_agent_and_supports_all_operations() {
    let mut agent = Agent::with_persistent_state().await;
    if skip_without_exec(&agent).await {
        return;
    }
    let script = "trap 'echo signalled' USR1\necho $$ > /local/pid\nhostname > /dev/null\nwhile :; do sleep 0.02; done";
    agent.write_file("stays.nomad.hcl", &to_exec_job(&jobs::service_hcl("stays", 1, "", script), ""));
    agent.ctl(&["job", "run", "stays.nomad.hcl"]).await.expect_ok();
    let id = agent.allocations("stays").await[0]["ID"].as_str().unwrap().to_owned();
    let directory = agent.path().join("data/alloc").join(&id).join("t/local");
    wait_until("the task has written its PID", || async {
        match std::fs::read_to_string(directory.join("pid")) {
            Ok(text) if text.trim() == "1" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    agent.kill();
    agent.restart().await;
    agent.wait_until_node_ready().await;
    let exec_args = |script: &'static str| ["alloc", "exec", "-i=false", "-t=false", &id, "/bin/sh", "-c", script];
    wait_until("the restarted agent has reattached to the task", || async {
        let result =
            agent.ctl(&exec_args("id -un; ls -d /root 2>/dev/null; cat /local/pid; echo $NOMAD_TASK_DIR")).await;
        if result.code == 0 && result.stdout == "nobody\n1\n/local\n" { Ok(()) } else { Err(result) }
    })
    .await;
    agent.ctl(&exec_args("exit 9")).await.expect_code(9);
    agent.ctl(&["alloc", "signal", "-s", "SIGUSR1", &id]).await.expect_ok();
    wait_until("the signal has arrived", || async {
        let text = agent.ctl(&["alloc", "logs", &id]).await.stdout;
        if text.contains("signalled") { Ok(()) } else { Err(text) }
    })
    .await;
    let stats = agent.get(&format!("/v1/client/allocation/{id}/stats")).await;
    assert!(stats["ResourceUsage"]["MemoryStats"]["Usage"].as_u64().is_some_and(|bytes| bytes > 0), "{stats}");
    agent.ctl(&["alloc", "restart", &id]).await.expect_ok();
    agent
        .wait_for_allocations("stays", "the task has restarted", |allocations| {
            allocations[0]["TaskStates"]["t"]["Restarts"] == 1
                && allocations[0]["TaskStates"]["t"]["State"] == "running"
        })
        .await;
    agent.ctl(&["job", "stop", "-purge", "stays"]).await.expect_ok();
    wait_until("all of the task's processes have exited", || async {
        if process::pids_with_environment(&id).is_empty() { Ok(()) } else { Err(process::pids_with_environment(&id)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn java_driver_runs_a_class_with_the_host_jvm_in_a_private_root() {
    let agent = Agent::dev().await;
    let drivers = agent.get("/v1/nodes").await[0]["Drivers"].clone();
    if drivers["java"]["Detected"] != true {
        eprintln!("SKIPPED: Java is not installed (package default-jre-headless)");
        return;
    }
    assert!(
        drivers["java"]["Attributes"]["driver.java.version"].as_str().is_some_and(|version| !version.is_empty()),
        "{drivers}"
    );
    // keytool ships with every Java, so the test needs no JAR of its own.
    let job = jobs::batch_hcl("runs", 1, "")
        .replace("driver = \"raw_exec\"", "driver = \"java\"")
        .replace("memory = 16", "memory = 300");
    let (head, tail) = job.split_at(job.find("config {").unwrap());
    let rest = &tail[tail.find("      resources {").unwrap()..];
    let config = "config {\n  class = \"sun.security.tools.keytool.Main\"\n  args = [\"-list\", \"-cacerts\", \"-storepass\", \"changeit\"]\n  \
        jvm_options = [\"-Xmx64m\", \"-XshowSettings:properties\"]\n}\n";
    agent.write_file("runs.nomad.hcl", &format!("{head}{config}{rest}"));
    agent.ctl(&["job", "run", "-detach", "runs.nomad.hcl"]).await.expect_ok();
    let is_terminal = |allocations: &[Value]| {
        allocations.iter().any(|allocation| matches!(allocation["ClientStatus"].as_str(), Some("complete" | "failed")))
    };
    let allocations = agent.wait_for_allocations("runs", "the allocation is terminal", is_terminal).await;
    let id = allocations[0]["ID"].as_str().unwrap();
    let stderr = agent.ctl(&["alloc", "logs", "-stderr", id]).await.expect_ok();
    let stdout = agent.ctl(&["alloc", "logs", id]).await.expect_ok();
    assert!(stderr.contains("user.dir = /\n") && stderr.contains("user.name = nobody"), "{stderr}");
    assert!(allocations[0]["ClientStatus"] == "complete" || stdout.contains("eystore"), "{stdout}\n{stderr}");
    // A missing class or JAR is reported when the task starts, because either may be created after registration.
    agent.write_file(
        "none.nomad.hcl",
        &format!("{}config {{\n  args = [\"x\"]\n}}\n{rest}", head.replace("\"runs\"", "\"none\"")),
    );
    agent.ctl(&["job", "run", "-detach", "none.nomad.hcl"]).await.expect_ok();
    let allocations = agent.wait_for_allocations("none", "the allocation is terminal", is_terminal).await;
    let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
    assert!(
        events.iter().any(|event| event["DisplayMessage"].as_str().unwrap().contains("\"jar_path\"")),
        "{events:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_serves_from_a_private_root() {
    let agent = Agent::dev().await;
    if skip_without_exec(&agent).await {
        return;
    }
    let script = "cd /local; echo served > index.html\n\
        echo \"daemon off; pid nginx.pid; error_log stderr; events {} http { access_log /dev/stdout; client_body_temp_path body; \
        proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi; \
        server { listen $NOMAD_PORT_http; root /local; } }\" > nginx.conf\nexec /usr/sbin/nginx -e stderr -p /local -c /local/nginx.conf";
    let network = "network {\n  port \"http\" {}\n}\n";
    agent.write_file("web.nomad.hcl", &to_exec_job(&jobs::service_hcl("web", 1, network, script), ""));
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    let allocations = agent.allocations("web").await;
    let port = &allocations[0]["AllocatedResources"]["Shared"]["Ports"][0]["Value"];
    wait_until("nginx responds", || async {
        let url = format!("http://127.0.0.1:{port}/");
        let curl_output = std::process::Command::new("curl").args(["-sSf", &url]).output().unwrap();
        let body = String::from_utf8_lossy(&curl_output.stdout).into_owned();
        if body == "served\n" {
            Ok(())
        } else {
            Err((body, curl_output.stderr, agent.ctl(&["alloc", "logs", "-stderr", "-job", "web"]).await))
        }
    })
    .await;
    // The request is logged after the response.
    wait_until("the request is logged", || async {
        let logs = agent.ctl(&["alloc", "logs", "-job", "web"]).await;
        if logs.stdout.contains("\"GET / HTTP/1.1\" 200") { Ok(()) } else { Err(logs) }
    })
    .await;
}
