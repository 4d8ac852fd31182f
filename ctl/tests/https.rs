//! Tests the TLS flags and environment variables of the binary. HTTPS itself is tested in `nomadd-api`.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot start the binary")]

use std::process::Command;

fn run(args: &[&str], variables: &[(&str, &str)]) -> (String, i32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    // Nothing listens on port 9 (discard).
    command.args(args).env_clear().env("NOMAD_ADDR", "https://127.0.0.1:9").envs(variables.iter().copied());
    let output = command.output().unwrap();
    (String::from_utf8(output.stderr).unwrap(), output.status.code().unwrap())
}

/// Returns the standard output of a run with basic auth credentials in the environment.
fn stdout_of(args: &[&str], credentials: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    let output = command.args(args).env_clear().env("NOMAD_HTTP_AUTH", credentials).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn invalid_settings_are_reported_only_by_commands_that_use_them() {
    let check = |args: &[&str], variables: &[(&str, &str)], expected: &str| {
        let (err, code) = run(args, variables);
        assert_eq!(code, 1, "{args:?}");
        assert!(err.starts_with(expected), "{args:?}: {err}");
    };
    let missing = "Error initializing client: Error loading CA File: open nope.pem: no such file or directory";
    check(&["server", "members"], &[("NOMAD_CACERT", "nope.pem")], missing);
    check(&["server", "members", "-ca-cert=nope.pem"], &[("NOMAD_CACERT", "other.pem")], missing);
    let directory = "Error initializing client: Error loading CA Directory: open nope";
    check(&["job", "status", "-ca-path", "nope"], &[], directory);
    check(&["job", "status"], &[("NOMAD_CAPATH", "nope")], directory);
    let unpaired = "Error initializing client: -client-cert (NOMAD_CLIENT_CERT) and -client-key (NOMAD_CLIENT_KEY) must be set together";
    check(&["job", "status"], &[("NOMAD_CLIENT_CERT", "x.pem")], unpaired);
    check(&["job", "status", "-client-key=x.pem"], &[], unpaired);
    let name = "Error initializing client: -tls-server-name (NOMAD_TLS_SERVER_NAME) \"no name\"";
    check(&["job", "status"], &[("NOMAD_TLS_SERVER_NAME", "no name")], name);
    let unreachable =
        "Error querying jobs: Get \"https://127.0.0.1:9/v1/jobs\": dial tcp 127.0.0.1:9: connect: connection refused";
    check(&["job", "status", "-tls-skip-verify"], &[], unreachable);
    check(&["job", "status"], &[("NOMAD_SKIP_VERIFY", "true"), ("NOMAD_CLIENT_CERT", "")], unreachable);
    // Certificates are not loaded for local commands or plain HTTP addresses.
    assert_eq!(run(&["version"], &[("NOMAD_CACERT", "nope.pem")]).1, 0);
    let (err, _) = run(&["job", "status", "-address=http://127.0.0.1:9"], &[("NOMAD_CACERT", "nope.pem")]);
    assert!(err.contains("dial tcp 127.0.0.1:9"), "{err}");
}

#[test]
fn dryrun_curl_command_includes_the_tls_flags() {
    let args = ["operator", "api", "-dryrun", "-address=https://127.0.0.1:9", "-tls-skip-verify", "/v1/jobs"];
    assert_eq!(stdout_of(&args, ""), "curl -X GET --insecure 'https://127.0.0.1:9/v1/jobs'\n");
}

#[test]
fn dryrun_curl_command_does_not_print_credentials() {
    let args = ["operator", "api", "-dryrun", "-address=http://ann:secret@127.0.0.1:9", "/v1/jobs"];
    assert_eq!(stdout_of(&args, ""), "curl -X GET -u USER:PASSWORD 'http://127.0.0.1:9/v1/jobs'\n");
    let args = ["operator", "api", "-dryrun", "-address=http://127.0.0.1:9", "/v1/jobs"];
    let expected = "curl -X GET -u \"${NOMAD_HTTP_AUTH}\" 'http://127.0.0.1:9/v1/jobs'\n";
    assert_eq!(stdout_of(&args, "ann:secret"), expected);
}
