//! `nomadd config validate` on configuration files as editors and archivers save them.

use std::path::Path;
use std::process::Command;

use nomadd_tests::agent::binary_path;

const SERVER_CONFIG: &str = "data_dir = \"/opt/nomad\"\nbind_addr = \"127.0.0.1\"\nserver {\n  enabled = true\n}\n";

/// Validates a directory with `SERVER_CONFIG` and one more file. Returns the exit code and all output.
fn validate(dir: &Path, name: &str, content: &[u8]) -> std::io::Result<(Option<i32>, String)> {
    std::fs::write(dir.join("agent.hcl"), SERVER_CONFIG)?;
    std::fs::write(dir.join(name), content)?;
    let output = Command::new(binary_path("nomadd")).args(["config", "validate", "."]).current_dir(dir).output()?;
    Ok((output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

#[test]
fn unusual_encodings_are_parsed_or_rejected_with_cause_and_position() {
    let rejected_key = "# site\naudit {\n  enabled = true\n}\n";
    let utf16: Vec<u8> = format!("\u{feff}{rejected_key}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, content, code, expected) in [
        ("._agent.hcl", b"\0\x05\x16\x07\xff".to_vec(), 0, "Configuration is valid!"),
        ("site.hcl", rejected_key.replace('\n', "\r").into_bytes(), 1, "site.hcl:3:3: \"audit.enabled\""),
        ("site.hcl", utf16, 1, "site.hcl:3:3: \"audit.enabled\""),
        ("site.hcl", b"\nname = \"Zo\xeb\"\n".to_vec(), 1, "line 2 is not valid UTF-8"),
        ("site.json", "{\"name\": \u{201c}a\u{201d}}".into(), 1, "curly quote"),
        ("site.json", b"{\n  \"ports\": {\"rpc\": 4646}\n}".to_vec(), 1, "site.json:2:13: "),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (status, output) = validate(dir.path(), name, &content).unwrap();
        assert!(status == Some(code) && output.contains(expected), "{name}, {expected}: {status:?} {output}");
    }
}

#[test]
fn a_relative_server_data_dir_is_valid_with_a_warning_that_resolves_it() {
    let dir = tempfile::tempdir().unwrap();
    let (status, output) = validate(dir.path(), "site.hcl", b"server {\n  data_dir = \"state\"\n}\n").unwrap();
    let resolved = dir.path().canonicalize().unwrap().join("state");
    assert_eq!(status, Some(0), "{output}");
    assert!(output.contains("\"server.data_dir\"") && output.contains(resolved.to_str().unwrap()), "{output}");
}
