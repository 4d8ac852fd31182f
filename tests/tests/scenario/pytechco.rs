//! HashiCorp's getting-started tutorial for Nomad, about the fictional company Pytechco: its four job files with a real
//! Redis, in a private network namespace.
//!
//! Only the images are replaced. The fake programs in them use `redis-cli` with the address that their templates give
//! them.

use std::path::Path;
use std::process::Command;

use nomadd_tests::ctl::value_for_key;
use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, wait_until};

const HOST_IP: &str = "192.0.2.10";
const IMAGE_PREFIX: &str = "ghcr.io/hashicorp-education/learn-nomad-getting-started";

/// Copies Redis with its libraries into the image, and adds one program for each job.
const ROOTFS_SCRIPT: &str = r#"for program in redis-server redis-cli; do
  cp -L "$(command -v $program)" bin/
  ldd "$(command -v $program)" | grep -o '/[^ ]*' | xargs cp -L --parents -t .
done
program() { printf '#!/bin/sh\nredis="redis-cli -h $REDIS_HOST -p $REDIS_PORT"\n%s\n' "$2" > $1; chmod +x $1; }
mkdir -p www/cgi-bin
program www/cgi-bin/state 'printf "Content-Type: text/plain\r\n\r\n"; $redis get budget; $redis lrange employees 0 -1'
program bin/ptc-web 'trap exit TERM; httpd -f -p 5000 -h /www & wait'
program bin/ptc-setup '$redis set budget "$PTC_BUDGET"'
program bin/ptc-employee '$redis rpush employees "$PTC_EMPLOYEE_ID ${2:-anybody}"'"#;

#[test]
fn the_pytechco_tutorial_runs_as_written() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/corpus/jobs/pytechco");
    if !directory.is_dir() {
        return nomadd_testkit::skip("the corpus of job files is missing");
    }
    // Everything that this thread starts inherits its network namespace.
    let thread = std::thread::spawn(move || {
        if let Err(error) = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET) {
            return nomadd_testkit::skip(&format!("cannot create a network namespace: {error}"));
        }
        let network = format!(
            "ip link set lo up && ip link add lan0 type veth peer name lan1 && ip address add {HOST_IP}/24 dev lan0 && \
             ip link set lan0 up && ip link set lan1 up"
        );
        assert!(Command::new("sh").args(["-c", &network]).status().unwrap().success());
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(run_tutorial(&directory));
    });
    assert!(thread.join().is_ok(), "the test thread panicked");
}

/// Waits until the web job's page, which shows the content of Redis, satisfies a predicate.
async fn until_page(description: &str, predicate: impl Fn(&str) -> bool) -> String {
    wait_until(description, || async {
        let url = format!("http://{HOST_IP}:5000/cgi-bin/state");
        let output = Command::new("curl").args(["-sS", "--noproxy", "*", "-m", "5", &url]).output().unwrap();
        let page = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() && predicate(&page) { Ok(page) } else { Err(output) }
    })
    .await
}

/// The planned times of the employee job's children, in order.
async fn launch_times(agent: &Agent) -> Vec<u64> {
    let children = agent.get("/v1/jobs?prefix=pytechco-employee/periodic-").await;
    let time = |child: &serde_json::Value| child["ID"].as_str().unwrap().rsplit('-').next().unwrap().parse().unwrap();
    children.as_array().unwrap().iter().map(time).collect()
}

async fn run_tutorial(directory: &Path) {
    let agent = Agent::start(&["-dev"], "client {\n  network_interface = \"lan0\"\n}\n").await;
    agent.wait_until_node_ready().await;
    if super::containers::skip_without_docker(&agent).await {
        return nomadd_testkit::skip("containers cannot run here");
    }
    let registry = Registry::start().await;
    let redis_config = ["--config.cmd", "redis-server", "--config.cmd=--protected-mode", "--config.cmd", "no"];
    let redis = registry.push("redis:7", ROOTFS_SCRIPT, &redis_config);
    for name in ["ptc-web", "ptc-setup", "ptc-employee"] {
        registry.push(&format!("{name}:1.0"), ROOTFS_SCRIPT, &["--config.entrypoint", name]);
    }
    let job = |name: &str| {
        let text = std::fs::read_to_string(directory.join(format!("pytechco-{name}.nomad.hcl"))).unwrap();
        text.replace(IMAGE_PREFIX, &registry.address).replace("redis:7.0.7-alpine", &redis)
    };
    let run = async |text: String| {
        agent.write_file("job.nomad.hcl", &text);
        agent.ctl(&["job", "run", "-detach", "job.nomad.hcl"]).await.expect_ok()
    };

    run(job("redis")).await;
    agent
        .wait_for_allocations("pytechco-redis", "Redis runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    wait_until("Redis is registered", || async {
        let instances = agent.get("/v1/service/redis-svc").await;
        if instances[0]["Address"] == HOST_IP { Ok(()) } else { Err(instances) }
    })
    .await;
    run(job("web")).await;
    until_page("the web job reaches Redis", |page| page.trim().is_empty()).await;
    run(job("setup")).await;
    for budget in ["200", "500"] {
        let dispatched = agent
            .ctl(&["job", "dispatch", "-wait", "-meta", &format!("budget={budget}"), "pytechco-setup"])
            .await
            .expect_ok();
        assert!(value_for_key(&dispatched, "Dispatched Job ID").starts_with("pytechco-setup/dispatch-"));
        until_page("the budget is set", |page| page.lines().next() == Some(budget)).await;
    }

    assert!(run(job("employee")).await.contains("Approximate next launch time: "));
    let page = until_page("two employees are listed", |page| page.matches(" anybody").count() >= 2).await;
    agent.ctl(&["job", "stop", "pytechco-employee"]).await.expect_ok();
    let slow_launches = launch_times(&agent).await;
    assert!(
        slow_launches[0] % 3 == 0 && slow_launches.windows(2).all(|pair| pair[1] - pair[0] == 3),
        "{slow_launches:?}"
    );
    let employee = page.lines().nth(1).unwrap().split(' ').next().unwrap();
    assert!(
        value_for_key(&agent.ctl(&["alloc", "status", employee]).await.expect_ok(), "Job ID")
            .starts_with("pytechco-employee/periodic-")
    );

    run(job("employee").replace("0/3 * * * * * *", "* * * * * * *").replace("// ", "")).await;
    until_page("three engineers are listed", |page| page.matches(" sales_engineer").count() >= 3).await;
    agent.ctl(&["job", "stop", "pytechco-employee"]).await.expect_ok();
    let fast_launches = launch_times(&agent).await.split_off(slow_launches.len());
    assert!(
        fast_launches.len() >= 3 && fast_launches.windows(2).all(|pair| pair[1] - pair[0] == 1),
        "{fast_launches:?}"
    );

    for id in agent.ctl(&["job", "status", "-o", "name"]).await.expect_ok().lines() {
        agent.ctl(&["job", "stop", "-purge", "-detach", id]).await.expect_ok();
    }
    assert_eq!(agent.ctl(&["job", "status"]).await.expect_ok(), "No running jobs\n");
    wait_until("no service is left", || async {
        let services = agent.get("/v1/services").await;
        if services.as_array().is_none_or(Vec::is_empty) { Ok(()) } else { Err(services) }
    })
    .await;
}
