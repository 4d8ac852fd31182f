//! Replays recorded Nomad CLI sessions (rollouts, batch jobs, task behaviour), and tests how the CLI shows
//! dependencies.

pub mod transcript;

use std::io::{BufRead as _, Write as _};

use nomadd_tests::ctl::value;
use nomadd_tests::{Agent, cluster, until};
use transcript::Session;

const STATUS: &[&str] = &["Status", "Description"];
const CLIENT_STATUS: &[&str] = &["Client Status", "Client Description", "Desired Status", "Task \"", "Total Restarts"];

async fn deployment(agent: &Agent, job: &str, version: u64) -> String {
    until("the version has a deployment", || async {
        let latest = agent.get(&format!("/v1/job/{job}/deployment")).await;
        if latest["JobVersion"] == version { Ok(latest["ID"].as_str().unwrap().to_owned()) } else { Err(latest) }
    })
    .await
}

/// The job's first allocation, once it has the status.
async fn allocation(agent: &Agent, job: &str, status: &str) -> String {
    until(&format!("an allocation of {job} is {status}"), || async {
        let all = agent.get(&format!("/v1/job/{job}/allocations")).await;
        let first = all.as_array().into_iter().flatten().min_by_key(|one| one["CreateIndex"].as_u64());
        let id =
            first.filter(|first| first["ClientStatus"] == status).map(|first| first["ID"].as_str().unwrap().to_owned());
        id.ok_or(all)
    })
    .await
}

async fn events(agent: &Agent, id: &str, expected: &[&str]) {
    until(&format!("the allocation has the events {expected:?}"), || async {
        let status = agent.ctl(&["alloc", "status", id]).await.ok();
        if expected.iter().all(|event| status.contains(event)) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the recorded job files wait out their progress deadlines"]
async fn rolling_updates_go_as_recorded() {
    let agent = Agent::dev().await;
    let Some(session) = Session::open("03-rolling-update", &agent) else { return };
    // The recorded deadlines are multiples of the reschedule delay, so the state in which they expire would depend on
    // the load. These fall between two attempts, when the failed allocation waits for its replacement.
    rewrite(&agent, "roll-v4-broken-revert.nomad.hcl", "\"20s\"", "\"18s\"");
    rewrite(&agent, "roll-v6-broken.nomad.hcl", "\"10s\"", "\"13s\"");
    session.play(&[1, 2, 3]).await;
    session.play_until_match(4, "", &[]).await;
    session.play(&[5, 6]).await;
    let canary = deployment(&agent, "roll", 2).await;
    session.play_until_match(8, &canary, &[]).await;
    session.play_until_match(7, "", &[]).await;
    let mut monitor = agent.spawn_ctl("monitor", &["job", "run", "roll-v3-canary.nomad.hcl"]);
    monitor.wait_for_output("To continue, run: nomadctl job promote roll").await;
    session.play(&[11, 13]).await;
    assert!(monitor.wait_for_exit().await.success());
    session.play_on(12, &canary, &[]).await;
    session.play_on(14, &canary, &[]).await;
    session.play(&[15, 18]).await;
    session.play_on(16, "", STATUS).await;

    session.play(&[20]).await;
    let paused = deployment(&agent, "roll", 5).await;
    until("the canary is healthy", || async {
        let status = agent.get(&format!("/v1/deployment/{paused}")).await;
        if status["TaskGroups"]["api"]["HealthyAllocs"] == 1 { Ok(()) } else { Err(status) }
    })
    .await;
    for number in [21, 22, 24, 26] {
        session.play_on(number, &paused, &[]).await;
    }
    session.play(&[30, 33, 34]).await;
    let not_hex = agent.ctl(&["deployment", "status", "zzzz"]).await.code(1).err;
    assert!(not_hex.contains("Invalid UUID: encoding/hex: invalid byte: U+007A 'z'"), "{not_hex}");
    session.play_on(39, &deployment(&agent, "roll", 8).await, &[]).await;
    session.play(&[43, 44]).await;
    deployment(&agent, "race", 0).await;
    session.play(&[45]).await;
    session.play_until_match(49, "", STATUS).await;
    session.play_on(47, "", &["* race 0"]).await;
    session.play(&[50]).await;
    session.play_until_match(51, "", &["Status", "Description", "Future Rescheduling", "g "]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_and_parameterized_jobs_and_actions_go_as_recorded() {
    let agent = Agent::dev().await;
    let Some(session) = Session::open("04-batch-periodic-system", &agent) else { return };
    agent.file("big.bin", &"x".repeat(17_000));
    session.play(&[1, 14, 15, 16, 18, 19, 20, 25, 26, 27, 28, 33, 34, 75]).await;
    let child = value(&session.play_on(36, "", &[]).await, "Dispatched Job ID");
    session.play(&[37, 38, 39, 40, 41, 42, 43, 44]).await;
    session.play_until_match(49, "", &[]).await;
    session.play_until_match(50, &child, &[]).await;
    session.play_on(51, &allocation(&agent, &nomadd_api::segment(&child), "complete").await, &[]).await;

    let once = [
        "job",
        "dispatch",
        "-wait",
        "-idempotency-token=t",
        "-id-prefix-template=a",
        "-priority=7",
        "-meta=budget=1",
        "etl",
        "input.json",
    ];
    let first = value(&agent.ctl(&once).await.ok(), "Dispatched Job ID");
    let again = agent.ctl(&once).await.ok();
    assert!(first.starts_with("etl/dispatch-a-") && again.contains(&format!("Job {first:?} succeeded")), "{again}");
    assert_eq!(value(&agent.ctl(&["job", "status", &first]).await.ok(), "Priority"), "7");

    let id = allocation(&agent, "term", "running").await;
    session.play_on(77, &id, &[]).await;
    session.play_on(78, &id, &[]).await;
    assert_eq!(agent.ctl(&["job", "action", "-job=term", "greet"]).await.ok(), "hello from action\n");
    let fields = &["Status", "Periodic", "Next Periodic Launch", "Children Job Summary", "Previously Launched Jobs"];
    session.play_until_match(22, "", fields).await;
    session.play(&[30, 54]).await;
    session.play_on(31, "", fields).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the recorded job files wait for restarts, reschedules and health"]
async fn batch_system_and_lifecycle_jobs_go_as_recorded() {
    let agent = Agent::dev().await;
    let Some(session) = Session::open("04-batch-periodic-system", &agent) else { return };
    session.play(&[1]).await;
    session.play_until_match(3, "", &[]).await;
    let id = allocation(&agent, "hello", "complete").await;
    session.play_on(4, &id, CLIENT_STATUS).await;
    session.play_on(5, &id, &[]).await;
    session.play(&[6, 7, 8]).await;
    session.play_until_match(9, "", &["Status", "Future Rescheduling"]).await;
    session.play_until_match(13, &allocation(&agent, "fails", "failed").await, CLIENT_STATUS).await;
    session.play(&[56, 57, 58, 59, 60]).await;
    session.play_until_match(61, "", &[]).await;
    session.play_on(63, "", &["==>"]).await;
    session.play(&[64]).await;
    let id = allocation(&agent, "life", "complete").await;
    let order = agent.ctl(&["alloc", "logs", &id, "cleanup"]).await.ok();
    assert!(matches!(&*order, "init\nmain\npoststart\npoststop\n" | "init\npoststart\nmain\npoststop\n"), "{order}");
    session.play_on(68, &id, &[]).await;
    session.play_on(69, &id, &["-"]).await;
    session.play_on(70, &id, &["-"]).await;
    session.play(&[71, 75]).await;
    session.play_until_match(72, &allocation(&agent, "delaymode", "pending").await, CLIENT_STATUS).await;
    let id = allocation(&agent, "term", "running").await;
    session.play_on(77, &id, &[]).await;
    session.play(&[79]).await;
    session.play_until_match(80, &id, CLIENT_STATUS).await;
    session.play_on(81, &id, &[]).await;
}

/// Serves `/app.sh` until the test ends; returns the address.
fn file_server() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> = std::io::BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let (status, body) = match head.first().is_some_and(|line| line.contains(" /app.sh ")) {
                true => ("200 OK", "#!/bin/sh\nexec sleep 3600\n"),
                false => ("404 Not Found", ""),
            };
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
                .unwrap();
        }
    });
    address
}

fn rewrite(agent: &Agent, file: &str, from: &str, to: &str) {
    agent.file(file, &std::fs::read_to_string(agent.path().join(file)).unwrap().replace(from, to));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for failing checks and for a node to miss its heartbeats"]
async fn tasks_behave_as_recorded() {
    let agent = Agent::durable().await;
    let Some(session) = Session::open("10-task-behaviour", &agent) else { return };
    let server = file_server();
    for file in ["artifact.nomad.hcl", "artifact404.nomad.hcl"] {
        rewrite(&agent, file, "127.0.0.1:14790", &server);
    }
    session.play(&[1, 2, 5, 6, 7]).await;
    session.play_on(8, "", &["Job registration"]).await;
    let id = allocation(&agent, "artifact", "running").await;
    session.play_on(10, &id, CLIENT_STATUS).await;
    events(&agent, &id, &["Downloading Artifacts"]).await;
    events(&agent, &allocation(&agent, "artifact404", "failed").await, &["Failed Artifact Download", "404"]).await;
    let id = allocation(&agent, "badusr", "failed").await;
    session.play_on(15, &id, CLIENT_STATUS).await;
    events(&agent, &id, &["no-such-user"]).await;
    let id = allocation(&agent, "logrot", "running").await;
    session.play_on(16, &id, CLIENT_STATUS).await;
    session.play_until_match(18, &id, &[]).await;
    let variables =
        &["MINE", "NOMAD_ALLOC_INDEX", "NOMAD_ALLOC_NAME", "NOMAD_CPU_LIMIT", "NOMAD_JOB_ID", "NOMAD_META_"];
    let expected = |line: &&str| variables.iter().any(|name| line.starts_with(name));
    let environment = agent.ctl(&["alloc", "logs", &allocation(&agent, "envdump", "complete").await]).await.ok();
    assert!(
        environment.lines().filter(expected).count() >= 7 && environment.contains("MINE=0-dc1-linux\n"),
        "{environment}"
    );
    let id = allocation(&agent, "chk", "failed").await;
    session.play_on(22, &id, &["Client Status", "Task \"", "Total Restarts"]).await;
    events(&agent, &id, &["Restart Signaled", "Not Restarting"]).await;

    let mut client = cluster::client("client2", std::slice::from_ref(&agent));
    rewrite(&client, "agent.hcl", "client {\n", "client {\n  node_pool = \"gpu\"\n");
    client.restart().await;
    session.play(&[25]).await;
    let id = allocation(&agent, "keep", "running").await;
    agent.ctl(&["deployment", "status", "-monitor", &deployment(&agent, "keep", 0).await]).await.ok();
    client.kill();
    assert_eq!(allocation(&agent, "keep", "unknown").await, id);
    assert!(agent.ctl(&["node", "status"]).await.ok().contains("disconnected"));
    session.play_on(29, "", &["Status = running", "* * g"]).await;
    client.restart().await;
    session.play_until_match(32, &id, CLIENT_STATUS).await;
    events(&agent, &id, &["Reconnected"]).await;
}

fn step(name: &str, after: &str, script: &str) -> String {
    let depends_on =
        if after.is_empty() { String::new() } else { format!("depends_on \"{after}\" {{ condition = \"complete\" }}") };
    format!(
        "group \"{name}\" {{\n{depends_on}\nrestart {{ attempts = 0 }}\nreschedule {{ attempts = 0 }}\n\
         task \"{name}\" {{\ndriver = \"raw_exec\"\nconfig {{\ncommand = \"/bin/sh\"\nargs = [\"-c\", \"{script}\"]\n}}\n}}\n}}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_status_and_wait_show_what_waits_for_what() {
    let agent = Agent::dev().await;
    let batch =
        |name: &str, body: String| agent.file(name, &format!("job \"{name}\" {{\ntype = \"batch\"\n{body}}}\n"));
    batch(
        "later",
        format!(
            "depends_on \"first\" {{ condition = \"complete\" }}\n{}{}",
            step("a", "", "echo from a"),
            step("b", "a", "echo from b")
        ),
    );
    let waits = "The job waits for job \"first\" to be complete";
    let plan = agent.ctl(&["job", "plan", "later"]).await.code(1).out;
    assert!(plan.contains(waits), "{plan}");
    let mut later = agent.spawn_ctl("later", &["job", "run", "-wait", "later"]);
    later.wait_for_output(waits).await;
    let rows = agent.ctl(&["job", "status", "later"]).await.rows("Task Group  Depends On");
    assert!(rows.len() == 2 && rows.iter().all(|row| row["State"] == "waiting"), "{rows:?}");
    batch("first", step("a", "", "true"));
    agent.ctl(&["job", "run", "-detach", "first"]).await.ok();
    assert!(later.wait_for_exit().await.success(), "{}", later.printed());
    for task in ["a", "b"] {
        assert_eq!(agent.ctl(&["alloc", "logs", "-job", "-task", task, "later"]).await.ok(), format!("from {task}\n"));
    }

    batch("broken", step("a", "", "exit 7") + &step("b", "a", "true"));
    agent.ctl(&["job", "run", "-wait", "broken"]).await.code(7);
    batch("orphan", step("a", "broken", "true"));
    let orphan = agent.ctl(&["job", "run", "-wait", "orphan"]).await.code(2).out;
    assert!(orphan.contains("will not run: it needs job \"broken\" to be complete"), "{orphan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_preserves_counts_and_status_links_to_the_ui() {
    let agent = Agent::dev().await;
    let job = |count| super::jobs::service("web", count, "", "exec sleep 3600");
    agent.file("web.hcl", &job(2));
    agent.ctl(&["job", "run", "-detach", "web.hcl"]).await.ok();
    agent.allocations_until("web", "both are placed", |all| all.len() == 2).await;
    agent.file("web.hcl", &job(1));
    agent.ctl(&["job", "plan", "web.hcl"]).await.code(1);
    let plan = agent.ctl(&["job", "plan", "-preserve-counts", "web.hcl"]).await.ok();
    assert!(plan.contains(" -preserve-counts web.hcl\n") && !plan.contains("Count"), "{plan}");

    let link = agent.ctl(&["job", "status", "web"]).await.err;
    assert!(link.ends_with(&format!("in the Web UI: {}/ui/jobs/web@default\n", agent.address())), "{link}");
    let id = agent.allocations("web").await[0]["ID"].as_str().unwrap().to_owned();
    assert!(agent.ctl(&["ui", "-show-url", &id[..8]]).await.ok().ends_with(&format!("/ui/allocations/{id}\n")));
}
