//! An HTTPS-only agent with certificates from `nomadctl tls`: valid clients, and the errors that others get.

use nomadd_tests::ctl::{CommandOutput, ctl};
use nomadd_tests::{Agent, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn https_agent_requires_valid_certificates_and_reloads_them() {
    let directory = tempfile::tempdir().unwrap();
    let path_of = |name: &str| directory.path().join(name).display().to_string();
    for args in
        [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"], &["tls", "cert", "create", "-cli"]]
    {
        ctl("http://127.0.0.1:9", args, directory.path()).await.expect_ok();
    }
    let configuration = format!(
        "enable_debug = true\ntls {{\n  http = true\n  verify_https_client = true\n  ca_file = \"{}\"\n  cert_file = \"{}\"\n  key_file = \"{}\"\n}}\n",
        path_of("nomad-agent-ca.pem"),
        path_of("global-server-nomad.pem"),
        path_of("global-server-nomad-key.pem"),
    );
    let mut agent = Agent::prepare(&["-dev"], &configuration);
    agent.spawn();
    let address = agent.address().replace("http://", "https://");
    let (ca, cert, key) =
        (path_of("nomad-agent-ca.pem"), path_of("global-cli-nomad.pem"), path_of("global-cli-nomad-key.pem"));
    let run_ctl = async |address: &str, args: &[&str], flags: &[&str]| -> CommandOutput {
        let args: Vec<&str> = args.iter().chain(flags).copied().collect();
        ctl(address, &args, agent.path()).await
    };
    let tls_flags = ["-ca-cert", &ca, "-client-cert", &cert, "-client-key", &key];
    wait_until("the agent responds over HTTPS", || async {
        let output = run_ctl(&address, &["node", "status", "-t", "{{range .}}{{.Status}}{{end}}"], &tls_flags).await;
        if output.code == 0 && output.stdout.contains("ready") { Ok(()) } else { Err((output, agent.log())) }
    })
    .await;
    let members = run_ctl(&address, &["server", "members"], &tls_flags).await.expect_ok();
    assert!(members.contains("alive"), "{members}");

    let expect_error = async |address: &str, flags: &[&str], expected: &str| {
        let output = run_ctl(address, &["server", "members"], flags).await.expect_code(1);
        assert!(output.stderr.starts_with(&format!("Error querying servers: {expected}")), "{}", output.stderr);
    };
    let error_prefix = format!("Get \"{address}/v1/agent/members\": ");
    expect_error(
        &address,
        &[],
        &format!(
            "{error_prefix}tls: failed to verify certificate: x509: certificate signed by unknown authority; specify the CA"
        ),
    )
    .await;
    let cert_required = format!(
        "{error_prefix}remote error: tls: certificate required; the agent requires a client certificate from its CA"
    );
    expect_error(&address, &["-ca-cert", &ca], &cert_required).await;
    expect_error(&address, &["-tls-skip-verify"], &cert_required).await;
    expect_error(
        &address,
        &["-ca-cert", &ca, "-client-cert", &cert, "-client-key", &key, "-tls-server-name", "server.west.nomad"],
        &format!("{error_prefix}tls: failed to verify certificate: x509: certificate is valid for "),
    )
    .await;
    expect_error(
        &agent.address(),
        &[],
        "Client sent an HTTP request to an HTTPS server.; use https:// in -address or NOMAD_ADDR",
    )
    .await;
    let http_agent = Agent::start(&["-dev"], "").await;
    let https_address = http_agent.address().replace("http://", "https://");
    let output = run_ctl(&https_address, &["server", "members"], &tls_flags).await.expect_code(1);
    assert!(
        output.stderr.contains("the agent does not use TLS at this address: use http:// in -address or NOMAD_ADDR"),
        "{}",
        output.stderr
    );

    // Streams and WebSockets use TLS too.
    agent.write_file(
        "hello.nomad.hcl",
        "job \"hello\" {\n  group \"g\" {\n    task \"t\" {\n      driver = \"raw_exec\"\n      config {\n        command = \"/bin/sleep\"\n        args = [\"1000\"]\n      }\n    }\n  }\n}\n",
    );
    run_ctl(&address, &["job", "run", "hello.nomad.hcl"], &tls_flags).await.expect_ok();
    let mut args = vec!["alloc", "exec"];
    args.extend(tls_flags);
    args.extend(["-job", "hello", "/bin/sh", "-c", "echo inside; exit 3"]);
    let exec_output = ctl(&address, &args, agent.path()).await.expect_code(3);
    assert_eq!(exec_output.stdout, "inside\n");
    let captured =
        run_ctl(&address, &["operator", "debug", "-duration=1s", "-interval=1s"], &tls_flags).await.expect_ok();
    assert!(captured.contains("Created debug archive: "), "{captured}");

    let mut args = vec!["event", "stream", "-index=1", "-address", &address];
    args.extend(tls_flags);
    let mut events = agent.spawn_ctl("events", &args);
    events.wait_for_output("hello").await;

    // A reload switches to certificates of another CA; if the files are missing, the old ones stay in use.
    for file in
        ["nomad-agent-ca.pem", "nomad-agent-ca-key.pem", "global-server-nomad.pem", "global-server-nomad-key.pem"]
    {
        std::fs::remove_file(directory.path().join(file)).unwrap();
    }
    agent.reload();
    wait_until("the agent logs that it keeps the old certificates", || async {
        let log = agent.log();
        if log.contains("cannot reload the certificates; keeping the old ones") { Ok(()) } else { Err(log) }
    })
    .await;
    run_ctl(&address, &["server", "members"], &["-ca-cert", &cert, "-tls-skip-verify"]).await.expect_code(1);
    for args in [&["tls", "ca", "create"][..], &["tls", "cert", "create", "-server"]] {
        ctl("http://127.0.0.1:9", args, directory.path()).await.expect_ok();
    }
    agent.reload();
    wait_until("the agent presents the new certificates", || async {
        let output = run_ctl(&address, &["server", "members"], &["-ca-cert", &ca]).await;
        if output.stderr.contains("certificate required") { Ok(()) } else { Err(output) }
    })
    .await;
    // Connections with a certificate of the first CA are closed.
    assert_eq!(events.wait_for_exit().await.code(), Some(1));
}
