//! Artifacts in jobs: they are downloaded before the task starts, and a failure is reported as an event without
//! secrets.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;

use nomadd_tests::Agent;

use super::containers::{run_for_output, run_job, task_events, until_allocation_status};
use super::jobs;

/// Serves these bytes at every path to requests with the header `X-Token: hunter2`, and returns the address.
fn serve(bytes: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let status = if head.iter().any(|line| line.eq_ignore_ascii_case("x-token: hunter2")) { 200 } else { 403 };
            let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", bytes.len());
            drop(stream.write_all(&[head.as_bytes(), &bytes].concat()));
        }
    });
    address
}

fn job(name: &str, script: &str, blocks: &str) -> String {
    jobs::batch_hcl(name, 1, script).replace("      resources {", &format!("{blocks}\n      resources {{"))
}

#[tokio::test(flavor = "multi_thread")]
async fn artifacts_are_downloaded_and_failures_are_reported_without_secrets() {
    let agent =
        Agent::start(&["-dev"], "client {\n  artifact {\n    decompression_size_limit = \"1MB\"\n  }\n}\n").await;
    agent.wait_until_node_ready().await;
    let shell_output =
        |script: &str| Command::new("sh").args(["-c", script]).current_dir(agent.path()).output().unwrap().stdout;
    let app_address = serve(shell_output(
        "mkdir app-1 && printf '#!/bin/sh\\necho unpacked\\n' > app-1/tool && chmod +x app-1/tool && tar cz app-1",
    ));
    let (text_address, bomb_address) =
        (serve(b"abc".to_vec()), serve(shell_output("head -c 2000000 /dev/zero | gzip")));
    let block = |source: &str, extra: &str| {
        format!("artifact {{\n  source = \"{source}\"\n  headers {{\n    X-Token = \"hunter2\"\n  }}\n  {extra}\n}}\n")
    };
    let blocks = [
        block(&format!("http://{app_address}/app.tgz//app-*"), "destination = \"local/app\""),
        block(
            &format!("http://{text_address}/${{NOMAD_TASK_NAME}}.txt?checksum=md5:900150983cd24fb0d6963f7d28e17f72"),
            "destination = \"${NOMAD_ALLOC_DIR}/data\"",
        ),
        block(&format!("http://{text_address}/key"), "destination = \"secrets/own\"\n  mode = \"file\""),
    ];
    let script = "local/app/tool; cat $NOMAD_ALLOC_DIR/data/t.txt secrets/own";
    assert_eq!(run_for_output(&agent, "good", &job("good", script, &blocks.concat())).await.trim(), "unpacked\nabcabc");

    let program = block(&format!("http://{}/app.sh", serve(b"#!/bin/sh\necho ran\n".to_vec())), "");
    let artifact_as_command_job =
        job("direct", "", &program).replace("command = \"/bin/sh\"", "command = \"local/app.sh\"");
    assert_eq!(run_for_output(&agent, "direct", &artifact_as_command_job).await.trim(), "ran");

    for (name, source, reason) in [
        (
            "sum",
            format!("http://me:hunter2@{text_address}/f?key=hunter2&checksum=md5:{}", "0".repeat(32)),
            "checksums did not match",
        ),
        ("bomb", format!("http://{bomb_address}/f.gz"), "client.artifact.decompression_size_limit"),
    ] {
        run_job(&agent, name, &job(name, "true", &block(&source, ""))).await;
        let allocation = until_allocation_status(&agent, name, "failed").await;
        let events = task_events(&allocation);
        assert!(events.contains("Failed Artifact Download") && events.contains(reason), "{events}");
        assert!(!allocation["TaskStates"].to_string().contains("hunter2"), "{events}");
        let files = agent.get(&format!("/v1/client/fs/ls/{}?path=t/local", allocation["ID"].as_str().unwrap())).await;
        assert_eq!(files.as_array().map_or(0, Vec::len), 0, "{files}");
    }
    assert!(!agent.log().contains("hunter2"));

    agent.write_file("local.nomad.hcl", &job("local", "true", &block("file:///etc/passwd", "")));
    let refused = agent.ctl(&["job", "run", "local.nomad.hcl"]).await.expect_code(1);
    assert!(refused.stderr.contains("download not supported for scheme 'file'"), "{refused:?}");
}
