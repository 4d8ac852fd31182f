//! Tests the binary without an agent: messages, output streams and exit codes.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot start the binary")]

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Command, Stdio};

/// Standard output, standard error and exit code of one run.
struct RunOutput {
    stdout: String,
    stderr: String,
    code: i32,
}

fn run(dir: &std::path::Path, args: &[&str], input: &str) -> RunOutput {
    let mut child = Command::new(env!("CARGO_BIN_EXE_nomadctl"))
        .args(args)
        .current_dir(dir)
        .env_clear()
        // Nothing listens on port 9 (discard).
        .env("NOMAD_ADDR", "http://127.0.0.1:9")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A command that reads no input may have closed the pipe.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    RunOutput { stdout: text(output.stdout), stderr: text(output.stderr), code: output.status.code().unwrap() }
}

const JOB: &str = "variable \"n\" {\n  default = 1\n}\njob \"x\" {\n  group \"g\" {\n    count = var.n\n    task \"t\" {\n      driver = \"raw_exec\"\n      config {\n        command = \"/bin/true\"\n      }\n    }\n  }\n}\n";

#[test]
fn unreachable_agent_error_includes_the_address_and_advice() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("x.nomad.hcl"), JOB).unwrap();
    let status = run(dir.path(), &["job", "status"], "");
    assert_eq!(status.code, 1);
    let first =
        "Error querying jobs: Get \"http://127.0.0.1:9/v1/jobs\": dial tcp 127.0.0.1:9: connect: connection refused";
    assert_eq!(status.stderr.lines().next(), Some(first));
    assert!(status.stderr.contains("nomadd agent -dev") && status.stdout.is_empty(), "{}", status.stderr);
    let result = run(dir.path(), &["job", "run", "x.nomad.hcl"], "");
    assert!(
        result.stderr.starts_with("Error submitting job: Put \"http://127.0.0.1:9/v1/jobs\": dial tcp"),
        "{}",
        result.stderr
    );
    assert_eq!(run(dir.path(), &["job", "plan", "x.nomad.hcl"], "").code, 255);
}

#[test]
fn a_job_file_is_validated_without_an_agent() {
    let dir = tempfile::tempdir().unwrap();
    let valid = run(dir.path(), &["job", "validate", "-"], JOB);
    let expected = "No agent is available: the job was validated locally, without the checks that depend on the cluster.\n\nJob validation successful\n";
    assert_eq!((valid.stdout.as_str(), valid.stderr.as_str(), valid.code), (expected, "", 0));
    let invalid = run(dir.path(), &["job", "validate", "-"], "job \"x\" {\n  namespace = \"any\"\n}\n");
    assert!(
        invalid.code == 1 && invalid.stderr.contains("1 error occurred:\n\t* Missing job task groups"),
        "{}",
        invalid.stderr
    );
    let misspelt = run(dir.path(), &["job", "validate", "-"], &JOB.replace("command", "comand"));
    assert!(misspelt.code == 1 && misspelt.stderr.contains("did you mean \"command\"?"), "{}", misspelt.stderr);
    assert!(misspelt.stderr.contains("stdin:10,9"), "{}", misspelt.stderr);
}

#[test]
fn job_file_errors_name_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let canonical_dir = dir.path().canonicalize().unwrap();
    let missing = run(&canonical_dir, &["run", "nope.nomad.hcl"], "");
    assert_eq!(
        missing.stderr.trim_end(),
        format!(
            "Error getting job struct: Error getting jobfile from \"nope.nomad.hcl\": source path error: stat {}/nope.nomad.hcl: no such file or directory",
            canonical_dir.display()
        )
    );
    assert_eq!(missing.code, 1);
    assert_eq!(run(&canonical_dir, &["plan", "nope.nomad.hcl"], "").code, 255);
    let invalid = run(&canonical_dir, &["validate", "-"], "job \"x\" {\n  grop \"g\" {}\n}\n");
    let expected = "Error getting job struct: Error parsing job file from stdin:\nstdin:2,3-7: Unsupported block type; Blocks of type \"grop\" are not expected here. Did you mean \"group\"?";
    assert!(invalid.stderr.starts_with(expected), "{}", invalid.stderr);
    let directory_as_file = run(&canonical_dir, &["job", "run", "."], "");
    assert!(directory_as_file.stderr.contains("is a directory, not a job file"), "{}", directory_as_file.stderr);
    let from_url = run(&canonical_dir, &["job", "run", "http://ann:secret@127.0.0.1:9/x.hcl"], "");
    let expected = "Error getting job struct: Error getting jobfile from \"http://127.0.0.1:9/x.hcl\": Get \"http://127.0.0.1:9/x.hcl\": dial tcp";
    assert!(from_url.stderr.starts_with(expected), "{}", from_url.stderr);
    let from_url = run(&canonical_dir, &["job", "run", "s3://bucket/x.hcl"], "");
    assert!(from_url.stderr.contains("s3:// URLs are not supported: use http:// or https://"), "{}", from_url.stderr);
}

#[test]
fn output_flag_prints_the_job_with_variables_applied() {
    let dir = tempfile::tempdir().unwrap();
    for args in [&["job", "run", "-output", "-var", "n=4", "-"][..], &["run", "--output", "--var=n=4", "-"]] {
        let result = run(dir.path(), args, JOB);
        assert_eq!(result.code, 0, "{}", result.stderr);
        let request: serde_json::Value = serde_json::from_str(&result.stdout).unwrap();
        assert_eq!(request["Job"]["TaskGroups"][0]["Count"], 4);
        assert!(request["Job"]["Priority"].is_null(), "the job should not be canonicalised");
    }
    let unknown = run(dir.path(), &["run", "-output", "-var", "m=4", "-"], JOB);
    assert_eq!(unknown.code, 1);
    assert_eq!(run(dir.path(), &["run", "-output", "-hcl2-strict=false", "-var", "m=4", "-"], JOB).code, 0);
}

#[test]
fn variables_are_rejected_for_json_jobs() {
    let dir = tempfile::tempdir().unwrap();
    for (flag, value) in [("-var", "n=4"), ("-var-file", "n.hcl")] {
        let result = run(dir.path(), &["run", "-output", "-json", flag, value, "-"], "{\"ID\": \"x\"}");
        let expected_error = "Invalid job options: cannot use variables with JSON files.\n";
        assert_eq!((result.stderr.as_str(), result.code), (expected_error, 1), "{flag}");
    }
}

#[test]
fn file_functions_resolve_paths_from_the_current_directory() {
    let dir = tempfile::tempdir().unwrap();
    let canonical_dir = dir.path().canonicalize().unwrap();
    let job = "job \"x\" {\n  meta {\n    a = file(\"a.txt\")\n  }\n}\n";
    std::fs::create_dir(canonical_dir.join("jobs")).unwrap();
    std::fs::write(canonical_dir.join("jobs/x.nomad.hcl"), job).unwrap();
    std::fs::write(canonical_dir.join("jobs/a.txt"), "beside the job file").unwrap();
    let missing = run(&canonical_dir, &["run", "-output", "jobs/x.nomad.hcl"], "");
    let expected_error = format!("no file exists at {}/a.txt", canonical_dir.display());
    assert!(missing.code == 1 && missing.stderr.contains(&expected_error), "{}", missing.stderr);
    std::fs::write(canonical_dir.join("a.txt"), "here").unwrap();
    let result = run(&canonical_dir, &["run", "-output", "jobs/x.nomad.hcl"], "");
    assert_eq!(result.code, 0, "{}", result.stderr);
    let request: serde_json::Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!(request["Job"]["Meta"]["a"], "here");
}

#[test]
fn invalid_utf8_in_the_environment_is_tolerated() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("x.nomad.hcl"), JOB).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_nomadctl"))
        .args(["run", "-output", "x.nomad.hcl"])
        .current_dir(dir.path())
        .env_clear()
        .env("COMMIT_AUTHOR", OsStr::from_bytes(b"J\xfcrgen"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_ui_flag_without_a_page_is_not_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let without_flag = run(dir.path(), &["run", "-output", "-"], JOB);
    let with_flag = run(dir.path(), &["run", "-ui", "-output", "-"], JOB);
    assert_eq!((with_flag.stdout, with_flag.code), (without_flag.stdout, 0));
    assert_eq!(with_flag.stderr, "-ui opened nothing: this output has no page in the web UI\n");
}

#[test]
fn usage_errors_have_nomads_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let code = |args: &[&str]| run(dir.path(), args, "").code;
    assert_eq!(code(&[]), 127);
    assert_eq!(code(&["frobnicate"]), 127);
    assert_eq!(code(&["job", "frobnicate"]), 1);
    assert_eq!(code(&["job", "status", "-frob"]), 1);
    assert_eq!(code(&["job", "run", "-help"]), 0);
    let format = run(dir.path(), &["fmt", "-check", "-list=true", "web.nomad.hcl"], "");
    assert!(
        format.code == 1 && format.stderr.contains("Error reading web.nomad.hcl: no such file"),
        "{}",
        format.stderr
    );
    for args in [&["quota", "inspect", "-t", "key", "app"][..], &["-namespace=a", "quota", "-help"]] {
        let unsupported = run(dir.path(), args, "");
        let expected_error = "nomadctl quota is not supported: nomadd has no quotas\n";
        assert_eq!((unsupported.stderr.as_str(), unsupported.code), (expected_error, 1), "{args:?}");
    }
    let check = run(dir.path(), &["check"], "");
    assert!(check.code == 2 && check.stdout.starts_with("unable to query agent info: Get"), "{}", check.stdout);
    let no_arguments = run(dir.path(), &["job", "run"], "");
    assert_eq!(
        no_arguments.stderr,
        "This command takes one argument: <path>\nFor additional help try 'nomadctl job run -help'\n"
    );
    assert_eq!((no_arguments.code, code(&["job", "plan"])), (1, 255));
    let misspelt = run(dir.path(), &["job", "statsu"], "");
    assert!(misspelt.stderr.contains("status"), "{}", misspelt.stderr);
}

#[test]
fn job_init_writes_an_example_and_does_not_overwrite_it() {
    let dir = tempfile::tempdir().unwrap();
    let first = run(dir.path(), &["job", "init", "-short"], "");
    assert_eq!((first.stdout.as_str(), first.code), ("Example job file written to example.nomad.hcl\n", 0));
    let second = run(dir.path(), &["init", "-short"], "");
    assert_eq!((second.stderr.as_str(), second.code), ("Job 'example.nomad.hcl' already exists\n", 1));
    assert_eq!(run(dir.path(), &["run", "-output", "example.nomad.hcl"], "").code, 0);
}

#[test]
fn generates_completions_and_man_pages() {
    let dir = tempfile::tempdir().unwrap();
    let completions = run(dir.path(), &["completions", "bash"], "");
    assert!(completions.code == 0 && completions.stdout.contains("nomadctl"));
    assert_eq!(run(dir.path(), &["man", "."], "").code, 0);
    assert!(dir.path().join("nomadctl-job-run.1").is_file());
}

#[test]
fn depends_on_round_trips_through_auto_detected_json() {
    let dir = tempfile::tempdir().unwrap();
    let job = JOB.replace(
        "  group \"g\" {\n",
        "  depends_on \"db\" {}\n  group \"g\" {\n    depends_on \"a\" { condition = \"complete\" }\n",
    );
    let json = run(dir.path(), &["run", "-output", "-"], &job).stdout;
    let request: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(request["Job"]["DependsOn"][0]["Name"], "db");
    assert_eq!(request["Job"]["TaskGroups"][0]["DependsOn"][0]["Condition"], "complete");
    assert_eq!(run(dir.path(), &["run", "-output", "-"], &json).stdout, json);
    assert!(!run(dir.path(), &["run", "-output", "-"], JOB).stdout.contains("DependsOn"));
}

#[test]
fn fmt_checks_lists_and_rewrites_files() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let fmt = |args: &[&str]| {
        let result = run(dir.path(), &[&["fmt"], args].concat(), "a=1\n");
        (result.stdout, result.code)
    };
    std::fs::create_dir(path("sub")).unwrap();
    for name in ["a.hcl", "._a.hcl", "a.txt", "sub/b.nomad"] {
        std::fs::write(path(name), "a=1 # one\n").unwrap();
    }
    std::fs::set_permissions(path("a.hcl"), std::fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink("a.hcl", path("link")).unwrap();
    assert_eq!(fmt(&["-check", "-recursive"]), ("a.hcl\nsub/b.nomad\n".to_owned(), 1));
    assert_eq!(fmt(&["-write=false", "-list=false", "a.hcl"]), ("a = 1 # one\n".to_owned(), 0));
    assert_eq!(fmt(&["-"]), ("a = 1\n".to_owned(), 0));
    assert_eq!(fmt(&["link"]), ("link\n".to_owned(), 0));
    assert_eq!(fmt(&["-check"]), (String::new(), 0));
    assert!(path("link").is_symlink());
    assert_eq!(path("a.hcl").metadata().unwrap().permissions().mode() & 0o777, 0o640);

    std::fs::write(path("broken.hcl"), "a {\n").unwrap();
    let result = run(dir.path(), &["fmt", "-recursive"], "");
    assert!(result.code == 1 && result.stderr.starts_with("broken.hcl:1,3-4: "), "{}", result.stderr);
    assert_eq!(std::fs::read_to_string(path("broken.hcl")).unwrap(), "a {\n");
    assert_eq!(std::fs::read_to_string(path("sub/b.nomad")).unwrap(), "a = 1 # one\n");
}

#[test]
fn ui_opens_the_configured_browser() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), &["ui", "-show-url", "-namespace=a", "x/y"], "");
    assert_eq!(output.stdout, "URL for web UI: http://127.0.0.1:9/ui/jobs/x%2Fy@a?namespace=a\n");
    let (script, opened) = (dir.path().join("browser"), dir.path().join("opened"));
    std::fs::write(&script, format!("echo \"$1 $NOMAD_TOKEN\" > {}\n", opened.display())).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    command.arg("ui").env_clear().env("NOMAD_ADDR", "http://127.0.0.1:9").env("NOMAD_TOKEN", "secret");
    assert!(command.env("BROWSER", format!("/bin/sh {}", script.display())).output().unwrap().status.success());
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while std::fs::read_to_string(&opened).unwrap_or_default() != "http://127.0.0.1:9 \n" {
        assert!(std::time::Instant::now() < deadline, "the browser should receive the address and no token");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let failed = command.env("BROWSER", "/nonexistent").output().unwrap();
    assert!(!failed.status.success() && String::from_utf8_lossy(&failed.stderr).contains("-show-url"));
}

#[test]
fn invisible_characters_in_a_job_file_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let heredoc = JOB.replace("\"/bin/true\"", "<<EOT\n/bin/true\nEOT");
    for (job, code, expected_text) in [
        (JOB.replace("    count", "\u{a0}   count"), 1, "U+00A0"),
        (JOB.replace("\"raw_exec\"", "\u{201c}raw_exec\u{201d}"), 1, "curly quote"),
        (heredoc.replace("<<EOT", "<<EOT "), 1, "not even a blank"),
        (heredoc.replace('\n', "\r\n"), 0, "stdin:10: this heredoc has CRLF line ends"),
        (format!("# a comment\n{JOB}").replace('\n', "\r"), 0, ""),
        (
            "job \"x\" {\n  meta {\n    \"a\" = 1\n  }\n  priorty = 1\n}\n".to_owned(),
            1,
            "HCL1, its error is: stdin:5,3",
        ),
    ] {
        let result = run(dir.path(), &["run", "-output", "-"], &job);
        assert!(result.code == code && result.stderr.contains(expected_text), "{expected_text}: {}", result.stderr);
    }
}

#[test]
fn every_input_file_has_a_size_limit() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::File::create(directory.path().join("huge")).unwrap().set_len(3 << 30).unwrap();
    for command in [
        "job validate huge",
        "job run -output -var-file huge -",
        "namespace apply huge",
        "node pool apply huge",
        "volume create huge",
        "acl policy apply p huge",
        "acl bootstrap huge",
        "acl auth-method create -name m -config @huge",
        "var put a/b @huge",
        "kv put k @huge",
        "kv import @huge",
        "template render huge",
        "fmt huge",
        "tls ca info huge",
        "tls cert create -cli -ca huge",
        "operator api -d @huge /v1/jobs",
        "operator snapshot restore huge",
        "operator root keyring import huge",
        "job status -address https://127.0.0.1:9 -ca-cert huge",
    ] {
        let result = run(directory.path(), &command.split(' ').collect::<Vec<_>>(), JOB);
        assert!(result.code == 1 && result.stderr.contains("larger than the limit of"), "{command}: {}", result.stderr);
    }
}

#[test]
fn certificates_with_a_bom_or_in_utf16_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    assert_eq!(run(directory.path(), &["tls", "ca", "create"], "").code, 0);
    let pem = format!("\u{feff}{}", std::fs::read_to_string(path("nomad-agent-ca.pem")).unwrap());
    std::fs::create_dir(path("cas")).unwrap();
    std::fs::write(path("cas/bom.pem"), &pem).unwrap();
    std::fs::write(path("cas/utf16.pem"), pem.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    std::fs::write(path("cas/._bom.pem"), b"\0\x05\x16\x07").unwrap();
    for file in ["cas/bom.pem", "cas/utf16.pem"] {
        let result = run(directory.path(), &["tls", "ca", "info", file], "");
        assert!(result.stdout.contains("Nomad Agent CA"), "{file}: {}", result.stderr);
    }
    let result = run(directory.path(), &["job", "status", "-address", "https://127.0.0.1:9", "-ca-path", "cas"], "");
    assert!(result.stderr.contains("connection refused"), "{}", result.stderr);
}

#[test]
fn specification_files_report_what_is_ignored_or_missing() {
    let directory = tempfile::tempdir().unwrap();
    let result =
        run(directory.path(), &["namespace", "apply", "-"], "\u{feff}{\"Name\": \"a\", \"Descripton\": \"x\"}");
    assert!(
        result.stderr.contains("did you mean \"Description\"?") && result.stderr.contains("dial tcp"),
        "{}",
        result.stderr
    );
    let result = run(directory.path(), &["namespace", "apply", "nope.hcl"], "");
    assert_eq!(result.stderr, "Error reading nope.hcl: no such file or directory\n");
}

#[test]
fn hcl1_fallback_prints_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let job = "job \"x\" {\n  meta {\n    \"a\" = 1\n  }\n}\n";
    let result = run(directory.path(), &["run", "-output", "-"], job);
    assert!(
        result.code == 0 && result.stderr.contains("stdin:3") && result.stderr.contains("read as HCL1"),
        "{}",
        result.stderr
    );
    assert!(!run(directory.path(), &["run", "-output", "-hcl1", "-"], job).stderr.contains("read as HCL1"));
}
