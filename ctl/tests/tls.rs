//! Tests the `tls` commands of the binary: file names and modes, output and exit codes.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot start the binary")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

fn run(directory: &Path, args: &[&str]) -> (String, String, i32) {
    let output =
        Command::new(env!("CARGO_BIN_EXE_nomadctl")).args(args).current_dir(directory).env_clear().output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr), output.status.code().unwrap())
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn ca_and_cert_commands_match_nomad() {
    let directory = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| run(directory.path(), args);
    let (out, err, code) = run(&["tls", "ca", "create"]);
    let expected =
        "==> CA certificate saved to: nomad-agent-ca.pem\n==> CA certificate key saved to: nomad-agent-ca-key.pem\n";
    assert_eq!((out.as_str(), err.as_str(), code), (expected, "", 0));
    assert_eq!(mode(&directory.path().join("nomad-agent-ca-key.pem")), 0o600);
    let (_, err, code) = run(&["tls", "ca", "create"]);
    assert_eq!((err.as_str(), code), ("CA certificate file 'nomad-agent-ca.pem' already exists\n", 1));

    let (out, err, code) = run(&["tls", "cert", "create", "-server", "-region", "global"]);
    let expected = "==> Using CA file nomad-agent-ca.pem and CA key nomad-agent-ca-key.pem\n\
                    ==> Server Certificate saved to global-server-nomad.pem\n\
                    ==> Server Certificate key saved to global-server-nomad-key.pem\n";
    assert_eq!((out.as_str(), code), (expected, 0));
    assert!(err.starts_with("==> WARNING: Server Certificates grants authority"), "{err}");
    assert_eq!(mode(&directory.path().join("global-server-nomad-key.pem")), 0o600);
    let (out, err, code) = run(&["tls", "cert", "create", "-client", "-days=2", "-additional-ipaddress", "10.0.0.1"]);
    assert!(out.contains("==> Client Certificate saved to global-client-nomad.pem\n"), "{out}{err}");
    assert_eq!((err.as_str(), code), ("", 0));
    let (out, _, code) = run(&["tls", "cert", "create", "-cli", "-region=west"]);
    assert!(out.contains("==> CLI Certificate key saved to west-cli-nomad-key.pem\n"), "{out}");
    assert_eq!(code, 0);

    let run_info = |args: &[&str]| -> Vec<(String, String)> {
        let (out, _, code) = run(args);
        assert_eq!(code, 0);
        let split = |line: &str| line.split_once("  ").map(|(key, value)| (key.to_owned(), value.trim().to_owned()));
        out.lines().map(|line| split(line).unwrap()).collect()
    };
    let info = run_info(&["tls", "cert", "info", "global-server-nomad.pem"]);
    let keys: Vec<&str> = info.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, ["Serial Number", "Issuer CN", "Common Name", "Expiry Date", "DNS Names", "IP Addresses"]);
    assert!(info[0].1.parse::<u128>().is_ok(), "{info:?}");
    assert!(info[1].1.starts_with("Nomad Agent CA "), "{info:?}");
    assert_eq!(info[2].1, "CN=server.global.nomad");
    assert!(info[3].1.ends_with(" +0000 UTC"), "{info:?}");
    assert_eq!(info[4].1, "[server.global.nomad localhost]");
    assert_eq!(info[5].1, "[127.0.0.1]");
    let info = run_info(&["tls", "ca", "info", "nomad-agent-ca.pem"]);
    assert!(info[2].1.starts_with("CN=Nomad Agent CA "), "{info:?}");
    assert_eq!(info[4], ("Permitted DNS Domains".to_owned(), "[]".to_owned()));
}

#[test]
fn usage_errors_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let check = |args: &[&str], expected: &str| {
        let (out, err, code) = run(directory.path(), args);
        assert_eq!((out.as_str(), code), ("", 1), "{args:?}");
        assert!(err.starts_with(expected), "{args:?}: {err}");
    };
    check(&["tls", "cert", "create"], "Please provide either -server, -client, or -cli");
    check(&["tls", "cert", "create", "-server", "-client"], "Please provide either -server, -client, or -cli");
    check(
        &["tls", "cert", "create", "-client"],
        "Error reading CA: open nomad-agent-ca.pem: no such file or directory",
    );
    check(&["tls", "ca", "create", "-domain", "x"], "Please provide the -name-constraint flag");
    check(&["tls", "ca", "create", "-name-constraint"], "Please provide the -domain flag");
    check(&["tls", "ca", "create", "-days", "0"], "-days must be a positive number");
    check(
        &["tls", "cert", "info", "nope.pem"],
        "Error reading certificate file: open nope.pem: no such file or directory",
    );
    std::fs::write(directory.path().join("x.pem"), "nothing").unwrap();
    check(&["tls", "ca", "info", "x.pem"], "no PEM-encoded data found");
}
