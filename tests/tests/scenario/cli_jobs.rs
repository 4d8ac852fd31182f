//! Replays recorded Nomad CLI sessions (rollouts, batch jobs, task behaviour), and tests how the CLI shows
//! dependencies.
//!
//! `replay` runs the recorded commands with the given numbers and compares the output. `replay_with` and
//! `replay_until_match` also take an ID to substitute and the prefixes of the lines to compare (`["-"]`: only the exit
//! code).

pub mod transcript;

use std::io::{BufRead as _, Write as _};

use nomadd_tests::ctl::value_for_key;
use nomadd_tests::{Agent, cluster, wait_until};
use transcript::RecordedSession;

const STATUS_LINE_PREFIXES: &[&str] = &["Status", "Description"];
const CLIENT_STATUS_LINE_PREFIXES: &[&str] =
    &["Client Status", "Client Description", "Desired Status", "Task \"", "Total Restarts"];

async fn until_deployment(agent: &Agent, job: &str, version: u64) -> String {
    wait_until("the version has a deployment", || async {
        let latest = agent.get(&format!("/v1/job/{job}/deployment")).await;
        if latest["JobVersion"] == version { Ok(latest["ID"].as_str().unwrap().to_owned()) } else { Err(latest) }
    })
    .await
}

/// The job's first allocation, once it has the status.
async fn until_first_allocation(agent: &Agent, job: &str, status: &str) -> String {
    wait_until(&format!("an allocation of {job} is {status}"), || async {
        let allocations = agent.get(&format!("/v1/job/{job}/allocations")).await;
        let first = allocations.as_array().into_iter().flatten().min_by_key(|stub| stub["CreateIndex"].as_u64());
        let id =
            first.filter(|first| first["ClientStatus"] == status).map(|first| first["ID"].as_str().unwrap().to_owned());
        id.ok_or(allocations)
    })
    .await
}

async fn until_events(agent: &Agent, id: &str, expected_events: &[&str]) {
    wait_until(&format!("the allocation has the events {expected_events:?}"), || async {
        let status = agent.ctl(&["alloc", "status", id]).await.expect_ok();
        if expected_events.iter().all(|event| status.contains(event)) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the recorded job files wait out their progress deadlines"]
async fn rolling_updates_match_the_recording() {
    let agent = Agent::dev().await;
    let Some(session) = RecordedSession::open("03-rolling-update", &agent) else { return };
    // The recorded deadlines are multiples of the reschedule delay, so the state in which they expire would depend on
    // the load. These fall between two attempts, when the failed allocation waits for its replacement.
    replace_in_file(&agent, "roll-v4-broken-revert.nomad.hcl", "\"20s\"", "\"18s\"");
    replace_in_file(&agent, "roll-v6-broken.nomad.hcl", "\"10s\"", "\"13s\"");
    session.replay(&[1, 2, 3]).await;
    session.replay_until_match(4, "", &[]).await;
    session.replay(&[5, 6]).await;
    let canary = until_deployment(&agent, "roll", 2).await;
    session.replay_until_match(8, &canary, &[]).await;
    session.replay_until_match(7, "", &[]).await;
    let mut monitor = agent.spawn_ctl("monitor", &["job", "run", "roll-v3-canary.nomad.hcl"]);
    monitor.wait_for_output("To continue, run: nomadctl job promote roll").await;
    session.replay(&[11, 13]).await;
    assert!(monitor.wait_for_exit().await.success());
    session.replay_with(12, &canary, &[]).await;
    session.replay_with(14, &canary, &[]).await;
    session.replay(&[15, 18]).await;
    session.replay_with(16, "", STATUS_LINE_PREFIXES).await;

    session.replay(&[20]).await;
    let paused = until_deployment(&agent, "roll", 5).await;
    wait_until("the canary is healthy", || async {
        let status = agent.get(&format!("/v1/deployment/{paused}")).await;
        if status["TaskGroups"]["api"]["HealthyAllocs"] == 1 { Ok(()) } else { Err(status) }
    })
    .await;
    for number in [21, 22, 24, 26] {
        session.replay_with(number, &paused, &[]).await;
    }
    session.replay(&[30, 33, 34]).await;
    let not_hex = agent.ctl(&["deployment", "status", "zzzz"]).await.expect_code(1).stderr;
    assert!(not_hex.contains("Invalid UUID: encoding/hex: invalid byte: U+007A 'z'"), "{not_hex}");
    session.replay_with(39, &until_deployment(&agent, "roll", 8).await, &[]).await;
    session.replay(&[43, 44]).await;
    until_deployment(&agent, "race", 0).await;
    session.replay(&[45]).await;
    session.replay_until_match(49, "", STATUS_LINE_PREFIXES).await;
    session.replay_with(47, "", &["* race 0"]).await;
    session.replay(&[50]).await;
    session.replay_until_match(51, "", &["Status", "Description", "Future Rescheduling", "g "]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_and_parameterized_jobs_and_actions_match_the_recording() {
    let agent = Agent::dev().await;
    let Some(session) = RecordedSession::open("04-batch-periodic-system", &agent) else { return };
    agent.write_file("big.bin", &"x".repeat(17_000));
    session.replay(&[1, 14, 15, 16, 18, 19, 20, 25, 26, 27, 28, 33, 34, 75]).await;
    let child = value_for_key(&session.replay_with(36, "", &[]).await, "Dispatched Job ID");
    session.replay(&[37, 38, 39, 40, 41, 42, 43, 44]).await;
    session.replay_until_match(49, "", &[]).await;
    session.replay_until_match(50, &child, &[]).await;
    session
        .replay_with(
            51,
            &until_first_allocation(&agent, &nomadd_api::encode_path_segment(&child), "complete").await,
            &[],
        )
        .await;

    let dispatch = [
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
    let first = value_for_key(&agent.ctl(&dispatch).await.expect_ok(), "Dispatched Job ID");
    let repeated = agent.ctl(&dispatch).await.expect_ok();
    assert!(
        first.starts_with("etl/dispatch-a-") && repeated.contains(&format!("Job {first:?} succeeded")),
        "{repeated}"
    );
    assert_eq!(value_for_key(&agent.ctl(&["job", "status", &first]).await.expect_ok(), "Priority"), "7");

    let id = until_first_allocation(&agent, "term", "running").await;
    session.replay_with(77, &id, &[]).await;
    session.replay_with(78, &id, &[]).await;
    assert_eq!(agent.ctl(&["job", "action", "-job=term", "greet"]).await.expect_ok(), "hello from action\n");
    let fields = &["Status", "Periodic", "Next Periodic Launch", "Children Job Summary", "Previously Launched Jobs"];
    session.replay_until_match(22, "", fields).await;
    session.replay(&[30, 54]).await;
    session.replay_with(31, "", fields).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: the recorded job files wait for restarts, reschedules and health"]
async fn batch_system_and_lifecycle_jobs_match_the_recording() {
    let agent = Agent::dev().await;
    let Some(session) = RecordedSession::open("04-batch-periodic-system", &agent) else { return };
    session.replay(&[1]).await;
    session.replay_until_match(3, "", &[]).await;
    let id = until_first_allocation(&agent, "hello", "complete").await;
    session.replay_with(4, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    session.replay_with(5, &id, &[]).await;
    session.replay(&[6, 7, 8]).await;
    session.replay_until_match(9, "", &["Status", "Future Rescheduling"]).await;
    session
        .replay_until_match(13, &until_first_allocation(&agent, "fails", "failed").await, CLIENT_STATUS_LINE_PREFIXES)
        .await;
    session.replay(&[56, 57, 58, 59, 60]).await;
    session.replay_until_match(61, "", &[]).await;
    session.replay_with(63, "", &["==>"]).await;
    session.replay(&[64]).await;
    let id = until_first_allocation(&agent, "life", "complete").await;
    let order = agent.ctl(&["alloc", "logs", &id, "cleanup"]).await.expect_ok();
    assert!(matches!(&*order, "init\nmain\npoststart\npoststop\n" | "init\npoststart\nmain\npoststop\n"), "{order}");
    session.replay_with(68, &id, &[]).await;
    session.replay_with(69, &id, &["-"]).await;
    session.replay_with(70, &id, &["-"]).await;
    session.replay(&[71, 75]).await;
    session
        .replay_until_match(
            72,
            &until_first_allocation(&agent, "delaymode", "pending").await,
            CLIENT_STATUS_LINE_PREFIXES,
        )
        .await;
    let id = until_first_allocation(&agent, "term", "running").await;
    session.replay_with(77, &id, &[]).await;
    session.replay(&[79]).await;
    session.replay_until_match(80, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    session.replay_with(81, &id, &[]).await;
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

fn replace_in_file(agent: &Agent, file: &str, from: &str, to: &str) {
    agent.write_file(file, &std::fs::read_to_string(agent.path().join(file)).unwrap().replace(from, to));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: waits for failing checks and for a node to miss its heartbeats"]
async fn task_behaviour_matches_the_recording() {
    let agent = Agent::with_persistent_state().await;
    let Some(session) = RecordedSession::open("10-task-behaviour", &agent) else { return };
    let server = file_server();
    for file in ["artifact.nomad.hcl", "artifact404.nomad.hcl"] {
        replace_in_file(&agent, file, "127.0.0.1:14790", &server);
    }
    session.replay(&[1, 2, 5, 6, 7]).await;
    session.replay_with(8, "", &["Job registration"]).await;
    let id = until_first_allocation(&agent, "artifact", "running").await;
    session.replay_with(10, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    until_events(&agent, &id, &["Downloading Artifacts"]).await;
    until_events(
        &agent,
        &until_first_allocation(&agent, "artifact404", "failed").await,
        &["Failed Artifact Download", "404"],
    )
    .await;
    let id = until_first_allocation(&agent, "badusr", "failed").await;
    session.replay_with(15, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    until_events(&agent, &id, &["no-such-user"]).await;
    let id = until_first_allocation(&agent, "logrot", "running").await;
    session.replay_with(16, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    session.replay_until_match(18, &id, &[]).await;
    let variables =
        &["MINE", "NOMAD_ALLOC_INDEX", "NOMAD_ALLOC_NAME", "NOMAD_CPU_LIMIT", "NOMAD_JOB_ID", "NOMAD_META_"];
    let is_expected = |line: &&str| variables.iter().any(|name| line.starts_with(name));
    let environment =
        agent.ctl(&["alloc", "logs", &until_first_allocation(&agent, "envdump", "complete").await]).await.expect_ok();
    assert!(
        environment.lines().filter(is_expected).count() >= 7 && environment.contains("MINE=0-dc1-linux\n"),
        "{environment}"
    );
    let id = until_first_allocation(&agent, "chk", "failed").await;
    session.replay_with(22, &id, &["Client Status", "Task \"", "Total Restarts"]).await;
    until_events(&agent, &id, &["Restart Signaled", "Not Restarting"]).await;

    let mut client = cluster::prepare_client("client2", std::slice::from_ref(&agent));
    replace_in_file(&client, "agent.hcl", "client {\n", "client {\n  node_pool = \"gpu\"\n");
    client.restart().await;
    session.replay(&[25]).await;
    let id = until_first_allocation(&agent, "keep", "running").await;
    agent.ctl(&["deployment", "status", "-monitor", &until_deployment(&agent, "keep", 0).await]).await.expect_ok();
    client.kill();
    assert_eq!(until_first_allocation(&agent, "keep", "unknown").await, id);
    assert!(agent.ctl(&["node", "status"]).await.expect_ok().contains("disconnected"));
    session.replay_with(29, "", &["Status = running", "* * g"]).await;
    client.restart().await;
    session.replay_until_match(32, &id, CLIENT_STATUS_LINE_PREFIXES).await;
    until_events(&agent, &id, &["Reconnected"]).await;
}

fn batch_group(name: &str, after: &str, script: &str) -> String {
    let depends_on =
        if after.is_empty() { String::new() } else { format!("depends_on \"{after}\" {{ condition = \"complete\" }}") };
    format!(
        "group \"{name}\" {{\n{depends_on}\nrestart {{ attempts = 0 }}\nreschedule {{ attempts = 0 }}\n\
         task \"{name}\" {{\ndriver = \"raw_exec\"\nconfig {{\ncommand = \"/bin/sh\"\nargs = [\"-c\", \"{script}\"]\n}}\n}}\n}}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_status_and_wait_show_dependencies() {
    let agent = Agent::dev().await;
    let batch =
        |name: &str, body: String| agent.write_file(name, &format!("job \"{name}\" {{\ntype = \"batch\"\n{body}}}\n"));
    batch(
        "later",
        format!(
            "depends_on \"first\" {{ condition = \"complete\" }}\n{}{}",
            batch_group("a", "", "echo from a"),
            batch_group("b", "a", "echo from b")
        ),
    );
    let waiting_message = "The job waits for job \"first\" to be complete";
    let plan = agent.ctl(&["job", "plan", "later"]).await.expect_code(1).stdout;
    assert!(plan.contains(waiting_message), "{plan}");
    let mut later = agent.spawn_ctl("later", &["job", "run", "-wait", "later"]);
    later.wait_for_output(waiting_message).await;
    let rows = agent.ctl(&["job", "status", "later"]).await.rows("Task Group  Depends On");
    assert!(rows.len() == 2 && rows.iter().all(|row| row["State"] == "waiting"), "{rows:?}");
    batch("first", batch_group("a", "", "true"));
    agent.ctl(&["job", "run", "-detach", "first"]).await.expect_ok();
    assert!(later.wait_for_exit().await.success(), "{}", later.stdout());
    for task in ["a", "b"] {
        assert_eq!(
            agent.ctl(&["alloc", "logs", "-job", "-task", task, "later"]).await.expect_ok(),
            format!("from {task}\n")
        );
    }

    batch("broken", batch_group("a", "", "exit 7") + &batch_group("b", "a", "true"));
    agent.ctl(&["job", "run", "-wait", "broken"]).await.expect_code(7);
    batch("orphan", batch_group("a", "broken", "true"));
    let orphan = agent.ctl(&["job", "run", "-wait", "orphan"]).await.expect_code(2).stdout;
    assert!(orphan.contains("will not run: it needs job \"broken\" to be complete"), "{orphan}");
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_preserves_counts_and_status_links_to_the_ui() {
    let agent = Agent::dev().await;
    let job = |count| super::jobs::service_hcl("web", count, "", "exec sleep 3600");
    agent.write_file("web.hcl", &job(2));
    agent.ctl(&["job", "run", "-detach", "web.hcl"]).await.expect_ok();
    agent.wait_for_allocations("web", "both are placed", |allocations| allocations.len() == 2).await;
    agent.write_file("web.hcl", &job(1));
    agent.ctl(&["job", "plan", "web.hcl"]).await.expect_code(1);
    let plan = agent.ctl(&["job", "plan", "-preserve-counts", "web.hcl"]).await.expect_ok();
    assert!(plan.contains(" -preserve-counts web.hcl\n") && !plan.contains("Count"), "{plan}");

    let link = agent.ctl(&["job", "status", "web"]).await.stderr;
    assert!(link.ends_with(&format!("in the Web UI: {}/ui/jobs/web@default\n", agent.address())), "{link}");
    let id = agent.allocations("web").await[0]["ID"].as_str().unwrap().to_owned();
    assert!(agent.ctl(&["ui", "-show-url", &id[..8]]).await.expect_ok().ends_with(&format!("/ui/allocations/{id}\n")));
}
