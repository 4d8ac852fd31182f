//! Containers: locally built images, pulled from a registry on this host and run by the docker driver without a Docker
//! daemon.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, process, wait_until};
use serde_json::Value;

use super::jobs;

/// Reports a skip and returns true if containers cannot run here.
pub async fn skip_without_docker(agent: &Agent) -> bool {
    let nodes = agent.get("/v1/nodes").await;
    let driver = &nodes[0]["Drivers"]["docker"];
    let unavailable = driver["Detected"] != true;
    if unavailable {
        eprintln!("SKIPPED: the docker driver is unavailable: {}", driver["HealthDescription"]);
    }
    unavailable
}

/// Converts a raw_exec job to the docker driver; `extra` is added to the task's config.
pub fn to_docker_job(job: &str, image: &str, extra: &str) -> String {
    let config = format!("config {{\n        image = \"{image}\"\n{extra}\n");
    job.replace("driver = \"raw_exec\"", "driver = \"docker\"").replace("config {\n", &config)
}

pub async fn run_job(agent: &Agent, name: &str, text: &str) {
    let file = format!("{name}.nomad.hcl");
    agent.write_file(&file, text);
    agent.ctl(&["job", "run", "-detach", &file]).await.expect_ok();
}

pub async fn until_allocation_status(agent: &Agent, name: &str, status: &str) -> Value {
    let has_status = |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == status);
    agent.wait_for_allocations(name, status, has_status).await.remove(0)
}

/// Runs a job, and returns the output of its only allocation once it has completed.
pub async fn run_for_output(agent: &Agent, name: &str, text: &str) -> String {
    run_job(agent, name, text).await;
    let is_terminal = |allocations: &[Value]| {
        allocations.iter().any(|allocation| matches!(allocation["ClientStatus"].as_str(), Some("complete" | "failed")))
    };
    let allocations = agent.wait_for_allocations(name, "the allocation is terminal", is_terminal).await;
    let id = allocations[0]["ID"].as_str().unwrap();
    let logs = agent.ctl(&["alloc", "logs", "-task", "t", id]).await.expect_ok();
    let errors = agent.ctl(&["alloc", "logs", "-stderr", "-task", "t", id]).await.expect_ok();
    assert_eq!(allocations[0]["ClientStatus"], "complete", "{}\n{logs}\n{errors}", allocations[0]["TaskStates"]);
    logs
}

pub fn task_events(allocation: &Value) -> String {
    let events = allocation["TaskStates"]["t"]["Events"].as_array().unwrap();
    events.iter().map(|event| format!("{}: {}\n", event["Type"], event["DisplayMessage"])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_is_pulled_runs_and_supports_all_task_operations() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push(
        "web:1",
        "echo from the image > etc/motd",
        &["--config.env", "KIND=image", "--config.workingdir", "/tmp"],
    );
    let node = agent.get("/v1/nodes").await;
    assert_eq!(node[0]["Drivers"]["docker"]["Healthy"], true, "{node}");

    let script = "cat /etc/motd; pwd; echo $KIND $OWN $NOMAD_TASK_DIR; trap 'echo told to end; exit 0' TERM\necho here > /local/file; touch /new\nwhile :; do sleep 0.1; done";
    let job = to_docker_job(&jobs::with_long_kill_timeout(&jobs::service_hcl("web", 1, "", script)), &image, "")
        .replace("resources {", "env {\n OWN = \"task\"\n}\nresources {");
    run_job(&agent, "web", &job).await;
    let running = until_allocation_status(&agent, "web", "running").await;
    let id = running["ID"].as_str().unwrap();
    assert!(task_events(&running).contains("Downloading image"), "{}", task_events(&running));
    wait_until("the task writes its output", || async {
        let logs = agent.ctl(&["alloc", "logs", id]).await.expect_ok();
        if logs.starts_with("from the image\n/tmp\nimage task /local\n") { Ok(()) } else { Err(logs) }
    })
    .await;
    let exec = agent
        .ctl(&[
            "alloc",
            "exec",
            "-i=false",
            "-t=false",
            id,
            "/bin/sh",
            "-c",
            "while [ ! -e /new ]; do sleep 0.1; done; cat /local/file; echo $KIND $OWN; ls -d /usr 2>&1",
        ])
        .await;
    assert!(exec.stdout.starts_with("here\nimage task\n") && exec.stdout.contains("No such file"), "{}", exec.stdout);
    agent.ctl(&["job", "stop", "-detach", "web"]).await.expect_ok();
    let completed = until_allocation_status(&agent, "web", "complete").await;
    let logs = agent.ctl(&["alloc", "logs", id]).await.expect_ok();
    assert!(logs.ends_with("told to end\n"), "{logs}{}", task_events(&completed));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_task_config_takes_effect_inside_the_container() {
    let agent = Agent::start(&["-dev"], "plugin \"docker\" {\n config {\n volumes {\n enabled = true\n }\n allow_caps = [\"kill\", \"chown\", \"net_raw\"]\n }\n}\n").await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push(
        "config:1",
        "mkdir data; echo of the image > data/file; chown 33:34 data",
        &["--config.user", "web", "--config.cmd", "/bin/true"],
    );
    let host_dir = agent.path().join("outside");
    std::fs::create_dir(&host_dir).unwrap();
    std::fs::write(host_dir.join("file"), "of the host\n").unwrap();

    let script = "id; hostname; cat /etc/hosts | grep db; grep nameserver /etc/resolv.conf; ulimit -n; cat /proc/sys/kernel/shmmax\n\
        touch /x 2>/dev/null || echo read-only; cat /host/file; touch /host/x 2>/dev/null || echo host read-only\n\
        cat /data/file; df /small | tail -1 | tr -s ' ' | cut -d' ' -f2; grep -E 'CapBnd|NoNewPrivs|Seccomp:' /proc/self/status";
    let extra = format!(
        "hostname = \"myself\"\nextra_hosts = [\"db:10.9.8.7\"]\ndns_servers = [\"10.9.9.9\"]\nreadonly_rootfs = true\ninit = true\n\
         ulimit {{\n nofile = \"500:600\"\n}}\nsysctl = {{\n \"kernel.shmmax\" = \"12345678\"\n}}\nvolumes = [\"{}:/host:ro\"]\ncap_add = [\"net_raw\"]\ngroup_add = [\"logs\"]\n\
         mount {{\n type = \"volume\"\n source = \"kept\"\n target = \"/data\"\n}}\nmount {{\n type = \"tmpfs\"\n target = \"/small\"\n tmpfs_options {{\n size = 1048576\n }}\n}}\n",
        host_dir.display()
    );
    let out =
        run_for_output(&agent, "config", &to_docker_job(&jobs::batch_hcl("config", 1, script), &image, &extra)).await;
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines[0], "uid=33(web) gid=34(web) groups=50(logs)", "{out}");
    assert_eq!(lines[1..6], ["myself", "10.9.8.7 db", "nameserver 10.9.9.9", "500", "12345678"], "{out}");
    assert_eq!(lines[6..11], ["read-only", "of the host", "host read-only", "of the image", "1024"], "{out}");
    assert!(
        out.contains("NoNewPrivs:\t1") && out.contains("Seccomp:\t2") && out.contains("CapBnd:\t0000000000002021"),
        "{out}"
    );

    // The volume persists for another job; the root file system does not.
    let second_job = to_docker_job(
        &jobs::batch_hcl("again", 1, "cat /data/file; ls /x"),
        &image,
        "mount {\n type = \"volume\"\n source = \"kept\"\n target = \"/data\"\n}\n",
    )
    .replace("ls /x", "ls /x 2>&1 | wc -l");
    assert_eq!(run_for_output(&agent, "again", &second_job).await.trim(), "of the image\n1");
}

#[tokio::test(flavor = "multi_thread")]
async fn container_start_failures_are_reported() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("plain:1", "", &[]);
    let absent = format!("{}/absent:1", registry.address);
    let unreachable = format!("127.0.0.1:{}/x:1", nomadd_tests::agent::free_port());
    let job = |name: &str, image: &str, extra: &str| to_docker_job(&jobs::batch_hcl(name, 1, "true"), image, extra);
    for (name, text, expected) in [
        ("absent", job("absent", &absent, ""), "has no such image"),
        ("nobody", job("nobody", &unreachable, ""), "cannot be reached"),
        ("user", job("user", &image, "").replace("driver =", "user = \"no-such\"\n driver ="), "the image has no user"),
        ("program", job("program", &image, "").replace("/bin/sh", "/no/such"), "/no/such"),
        (
            "privileged",
            job("privileged", &image, "privileged = true\nnetwork_mode = \"host\""),
            "set allow_privileged = true",
        ),
        ("caps", job("caps", &image, "cap_add = [\"sys_admin\"]"), "the agent's allow_caps"),
    ] {
        run_job(&agent, name, &text).await;
        let failed = until_allocation_status(&agent, name, "failed").await;
        assert!(task_events(&failed).contains(expected), "{name}: {}", task_events(&failed));
    }
    // Errors that can be detected statically are reported at registration.
    for (extra, expected) in [
        ("mac_address = \"02:00:00:00:00:01\"", "the network assigns one"),
        ("sysctl = {\n \"vm.swappiness\" = \"1\"\n}", "which would affect the whole host"),
    ] {
        agent.write_file("refused.nomad.hcl", &job("refused", &image, extra));
        let refused = agent.ctl(&["job", "run", "refused.nomad.hcl"]).await.expect_code(1);
        assert!(refused.stderr.contains(expected), "{}", refused.stderr);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_outlives_the_agent_and_is_fully_cleaned_up() {
    let mut agent = Agent::with_persistent_state().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("lasting:1", "", &[]);
    let script = "echo begun; while :; do sleep 0.1; done";
    run_job(&agent, "lasting", &to_docker_job(&jobs::service_hcl("lasting", 1, "", script), &image, "")).await;
    let id = until_allocation_status(&agent, "lasting", "running").await["ID"].as_str().unwrap().to_owned();
    let rootfs_dir = agent.path().join("data/images/roots");
    assert_eq!(std::fs::read_dir(&rootfs_dir).unwrap().count(), 1);
    agent.kill();
    agent.restart().await;
    agent.wait_until_node_ready().await;
    let output =
        agent.ctl(&["alloc", "exec", "-i=false", "-t=false", &id, "/bin/echo", "still here"]).await.expect_ok();
    assert_eq!(output.trim(), "still here");
    agent.ctl(&["job", "stop", "-detach", "lasting"]).await.expect_ok();
    until_allocation_status(&agent, "lasting", "complete").await;
    wait_until("the container's root file system is removed", || async {
        let remaining = std::fs::read_dir(&rootfs_dir).unwrap().count();
        if remaining == 0 { Ok(()) } else { Err(remaining) }
    })
    .await;
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(rootfs_dir.to_str().unwrap()), "{mounts}");
    // Garbage collection removes all unused images. An allocation uses its image until the servers know that it is
    // terminal.
    let layers = agent.path().join("data/images/layers");
    wait_until("the image is removed", || async {
        agent.api().bytes(nomadd_api::Request::put("/v1/client/gc")).await.unwrap();
        let remaining = std::fs::read_dir(&layers).unwrap().count();
        if remaining == 0 { Ok(()) } else { Err(remaining) }
    })
    .await;
    assert!(process::is_running(agent.pid()));
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_a_job_cancels_its_image_pull() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    // A listener that accepts connections and never responds.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let image = format!("{}/x:1", unresponsive.local_addr().unwrap());
    run_job(&agent, "waits", &to_docker_job(&jobs::service_hcl("waits", 1, "", "true"), &image, "")).await;
    let is_downloading = |allocations: &[Value]| {
        allocations.iter().any(|allocation| {
            allocation["TaskStates"]["t"].is_object() && task_events(allocation).contains("Downloading image")
        })
    };
    agent.wait_for_allocations("waits", "the image is downloading", is_downloading).await;
    agent.ctl(&["job", "stop", "-detach", "waits"]).await.expect_ok();
    let is_dead =
        |allocations: &[Value]| allocations.iter().any(|allocation| allocation["TaskStates"]["t"]["State"] == "dead");
    agent.wait_for_allocations("waits", "the task is dead", is_dead).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn image_is_loaded_from_an_archive_in_the_task_directory() {
    let agent =
        Agent::start(&["-dev"], "plugin \"docker\" {\n config {\n volumes {\n enabled = true\n }\n }\n}\n").await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let archive = agent.path().join("image.tar");
    registry.save_archive("some/thing:1", "echo loaded > etc/motd", &archive);
    // A prestart task copies the archive into the main task's directory.
    let fetch = jobs::task_hcl("fetch", &format!("cp {} $NOMAD_ALLOC_DIR/data/image.tar", archive.display()));
    let fetch = fetch.replace("driver =", "lifecycle {\n hook = \"prestart\"\n}\n driver =");
    let inner = format!("{}{fetch}", jobs::NO_RETRIES);
    let job = jobs::job_hcl("load", "batch", 1, &inner, "cat /etc/motd");
    let split = job.find("task \"t\"").unwrap();
    let (before, after) = job.split_at(split);
    let main_task = to_docker_job(after, "some/thing:1", "load = \"image.tar\"");
    let job_head = before.replace("data/image.tar", "data/image.tar; mkdir -p $NOMAD_ALLOC_DIR/../t/local; cp $NOMAD_ALLOC_DIR/data/image.tar $NOMAD_ALLOC_DIR/../t/local/");
    assert_eq!(run_for_output(&agent, "load", &format!("{job_head}{main_task}")).await, "loaded\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_and_oci_jobs_run_and_force_pull_refreshes_a_tag() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("moving:1", "echo first > etc/motd", &[]);
    let job_for = |name: &str, driver: &str, extra: &str| {
        to_docker_job(&jobs::batch_hcl(name, 1, "cat /etc/motd"), &image, extra)
            .replace("\"docker\"", &format!("\"{driver}\""))
    };
    assert_eq!(run_for_output(&agent, "of-podman", &job_for("of-podman", "podman", "")).await, "first\n");
    registry.push("moving:1", "echo second > etc/motd", &[]);
    assert_eq!(
        run_for_output(&agent, "of-oci", &job_for("of-oci", "oci", "")).await,
        "first\n",
        "the cached image is used"
    );
    assert_eq!(run_for_output(&agent, "forced", &job_for("forced", "docker", "force_pull = true")).await, "second\n");
}
