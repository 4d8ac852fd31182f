//! `job logs` on plain log files, without the systemd journal and its timestamps: searching, and the flags that are
//! rejected.

use nomadd_tests::Agent;

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn job_logs_are_searched_and_time_filters_need_a_journal() {
    let agent = Agent::start(&["-dev"], "client {\n  journal = false\n}\n").await;
    agent.wait_until_node_ready().await;
    let script = "for i in 1 2 3; do echo line $i; done; echo trouble >&2";
    agent.write_file("web.nomad.hcl", &jobs::batch_hcl("web", 1, script));
    agent.ctl(&["job", "run", "--wait", "web.nomad.hcl"]).await.expect_ok();
    let logs = async |arguments: &[&str]| agent.ctl(&[&["job", "logs"], arguments, &["web"]].concat()).await;

    let found = logs(&["-grep", "line [23]|TROUBLE"]).await.expect_ok();
    let lines: Vec<&str> = found.lines().map(|line| line.split_once(" t ").unwrap().1).collect();
    assert_eq!(lines, ["| line 2", "| line 3"]);
    let last = logs(&["--grep", "(?i)line|trouble", "-n", "1"]).await.expect_ok();
    assert!(last.contains(" t | line 3\n") && last.contains(" t ! trouble\n") && last.lines().count() == 2, "{last}");
    assert_eq!(logs(&["-grep=nothing"]).await.expect_ok(), "");

    for time_flag in ["-since=10m", "-until=now", "-journal"] {
        let refused = logs(&[time_flag]).await.expect_code(1).stderr;
        assert!(refused.contains("client.journal is false"), "{refused}");
        assert!(refused.contains("'nomadctl job logs web' shows the log files"), "{refused}");
    }
    let stderr = logs(&["-since", "soon"]).await.expect_code(1).stderr;
    assert!(stderr.contains("\"soon\" is not a time: use a duration (10m, 2h30m, 3d)"), "{stderr}");
    let stderr = logs(&["-grep", "("]).await.expect_code(1).stderr;
    assert!(stderr.contains("unclosed group"), "{stderr}");
    let stderr = logs(&["-f", "-until=now"]).await.expect_code(1).stderr;
    assert!(stderr.contains("cannot be used with"), "{stderr}");

    // The API enforces the same rules.
    let api = agent.api();
    let long = format!("job=web&grep={}", "x".repeat(1001));
    for (query, expected) in [
        ("", "must provide the job's id"),
        ("job=web&type=all", "must provide log type"),
        ("job=web&since=x", "a number is expected"),
        ("job=web&grep=(", "is not a valid regular expression"),
        (&long, "is longer than 1000 bytes"),
    ] {
        let request = nomadd_api::Request::get(format!("/v1/client/journal?{query}"));
        let error = api.call::<serde_json::Value>(request).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
