//! The crate dependency rules of docs/architecture.md, checked against every Cargo.toml.

use std::collections::{BTreeMap, BTreeSet};

use super::files::repo_root;

/// Each crate and the workspace crates that it may depend on, apart from the utility crates. The graph has no cycles.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("text", &[]),
    ("fs", &[]),
    ("http1", &[]),
    ("model", &[]),
    ("hcl", &[]),
    ("filter", &[]),
    ("ui", &[]),
    ("acl", &["model", "hcl"]),
    ("auth", &["model"]),
    ("cron", &["model"]),
    ("taskconfig", &["model"]),
    ("launcher", &["executor"]),
    ("template", &["model"]),
    ("config", &["model", "hcl"]),
    ("jobspec", &["model", "hcl"]),
    ("admission", &["model", "scheduler", "template", "cron", "taskconfig"]),
    ("state", &["model"]),
    ("scheduler", &["model", "state"]),
    ("runtime", &["model"]),
    ("rpc", &["model", "runtime"]),
    ("gossip", &["model", "runtime"]),
    ("raft", &["model", "runtime", "state", "rpc"]),
    (
        "server",
        &[
            "model",
            "runtime",
            "raft",
            "state",
            "scheduler",
            "gossip",
            "rpc",
            "jobspec",
            "config",
            "admission",
            "acl",
            "auth",
            "cron",
            "filter",
        ],
    ),
    ("executor", &[]),
    ("supervisor", &["model", "runtime", "executor"]),
    ("oci", &["model", "runtime", "supervisor", "taskconfig"]),
    ("image", &["oci", "runtime", "taskconfig"]),
    ("driver", &["model", "runtime", "supervisor", "oci", "taskconfig"]),
    ("network", &["model", "runtime"]),
    ("discovery", &["model", "runtime", "filter"]),
    ("volume", &["model", "runtime"]),
    (
        "client",
        &[
            "model",
            "runtime",
            "driver",
            "supervisor",
            "network",
            "rpc",
            "config",
            "template",
            "discovery",
            "volume",
            "acl",
        ],
    ),
    ("http", &["model", "runtime", "server", "client", "rpc", "state", "jobspec", "acl", "filter", "scheduler", "ui"]),
    ("api", &["model"]),
];

/// Utility crates that any crate may use, subject to the rule for `PURE_CRATES`.
const UTILITY_CRATES: &[&str] = &["text", "fs", "http1"];

/// Crates without tokio, clock, randomness, files or sockets. They may not depend on the crates of the next list.
const PURE_CRATES: &[&str] = &[
    "text",
    "model",
    "hcl",
    "config",
    "jobspec",
    "admission",
    "state",
    "scheduler",
    "acl",
    "cron",
    "filter",
    "taskconfig",
];
const IO_CRATES: &[&str] = &[
    "tokio",
    "getrandom",
    "rand",
    "socket2",
    "rustix",
    "nix",
    "libc",
    "hyper",
    "tracing-subscriber",
    "nomadd-fs",
    "nomadd-http1",
];

/// The normal (non-dev) dependencies of every workspace crate.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let output = std::process::Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(repo_root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut crates = BTreeMap::new();
    for package in metadata["packages"].as_array().unwrap() {
        let declared = package["dependencies"].as_array().unwrap().iter();
        let normal = declared
            .filter(|dependency| dependency["kind"].is_null())
            .map(|dependency| dependency["name"].as_str().unwrap().to_owned())
            .collect();
        crates.insert(package["name"].as_str().unwrap().to_owned(), normal);
    }
    crates
}

#[test]
fn crates_use_only_their_allowed_dependencies() {
    let crates = dependencies();
    for (member, allowed) in ALLOWED_DEPENDENCIES {
        let used_crates =
            crates.get(&format!("nomadd-{member}")).unwrap_or_else(|| panic!("there is no crate {member}"));
        for dependency in used_crates.iter().filter_map(|name| name.strip_prefix("nomadd-")) {
            assert!(
                allowed.contains(&dependency) || UTILITY_CRATES.contains(&dependency),
                "{member} must not use {dependency}"
            );
        }
    }
    let listed: BTreeSet<String> = ALLOWED_DEPENDENCIES.iter().map(|(member, _)| format!("nomadd-{member}")).collect();
    let unlisted: Vec<_> = crates
        .keys()
        .filter(|name| {
            name.starts_with("nomadd-")
                && !["nomadd-tests", "nomadd-fuzz", "nomadd-testkit", "nomadd-csi-plugin"].contains(&name.as_str())
                && !listed.contains(*name)
        })
        .collect();
    assert!(unlisted.is_empty(), "crates without a rule: {unlisted:?}");
}

#[test]
fn pure_crates_have_no_io_dependencies() {
    let crates = dependencies();
    for member in PURE_CRATES {
        for dependency in &crates[&format!("nomadd-{member}")] {
            // The module `files` of config reads the configuration files; the rest of that crate takes their text.
            let is_exempt = (*member, dependency.as_str()) == ("config", "nomadd-fs");
            assert!(
                is_exempt || !IO_CRATES.contains(&dependency.as_str()),
                "{member} is pure and must not use {dependency}"
            );
        }
    }
}

#[test]
fn cli_does_not_depend_on_daemon_internals() {
    let allowed = [
        "nomadd-admission",
        "nomadd-api",
        "nomadd-jobspec",
        "nomadd-config",
        "nomadd-cron",
        "nomadd-fs",
        "nomadd-http1",
        "nomadd-text",
        "nomadd-state",
        "nomadd-model",
        "nomadd-hcl",
        "nomadd-runtime",
        "nomadd-template",
    ];
    for dependency in dependencies()["nomadctl"].iter().filter(|name| name.starts_with("nomadd")) {
        assert!(allowed.contains(&dependency.as_str()), "nomadctl must not use {dependency}");
    }
}
