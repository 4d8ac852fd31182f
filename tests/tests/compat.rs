//! API compatibility: Nomad's own Go client (`compat/go`) and python-nomad (`compat/python`) run against a real agent.
//!
//! If Go is absent or too old the test is reported as skipped; with `CI=true` it is required.

use std::path::Path;
use std::process::Command;

use nomadd_tests::cluster::ExtraConfig;
use nomadd_tests::ctl::{ctl, value_for_key};
use nomadd_tests::{Agent, Cluster};

/// The oldest Go that the client builds with.
const MIN_GO_VERSION: (u32, u32) = (1, 26);

/// The installed Go's version, when there is one.
fn go_version() -> Option<(u32, u32)> {
    let output = Command::new("go").args(["env", "GOVERSION"]).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut parts = text.trim().strip_prefix("go")?.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?))
}

/// Runs the selected Go tests, or reports a skip without a suitable Go. `log` is printed when they fail.
async fn run_go_tests(filter_flags: [&str; 2], variables: &[(&str, String)], log: impl Fn() -> String) {
    match go_version() {
        Some(found) if found >= MIN_GO_VERSION => {}
        found => {
            let installed = found.map_or("no Go".to_owned(), |(major, minor)| format!("Go {major}.{minor}"));
            assert!(
                std::env::var("CI").as_deref() != Ok("true"),
                "{installed} is installed; CI needs Go {}.{}",
                MIN_GO_VERSION.0,
                MIN_GO_VERSION.1
            );
            println!(
                "skipped: {installed} is installed; Nomad's API client needs Go {}.{}",
                MIN_GO_VERSION.0, MIN_GO_VERSION.1
            );
            return;
        }
    }
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/go");
    let mut command = tokio::process::Command::new("go");
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("NOMAD_")) {
        command.env_remove(name);
    }
    let output = command
        .args(["test", "-count=1", "-timeout=1h", "-mod=readonly"])
        .args(filter_flags)
        .arg("./...")
        .current_dir(directory)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .kill_on_drop(true)
        .output()
        .await
        .unwrap_or_else(|error| panic!("go does not run: {error}"));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}\nlog of the agent:\n{}", log());
    assert!(!log().contains("panicked"), "the agent panicked:\n{}", log());
}

#[tokio::test(flavor = "multi_thread")]
async fn go_client_works_with_every_endpoint() {
    let agent = Agent::dev().await;
    run_go_tests(["-skip", "^Test(Cluster|ACL)"], &[("NOMAD_ADDR", agent.address())], || agent.log()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn go_client_works_with_a_cluster() {
    let key =
        ctl("http://127.0.0.1:1", &["operator", "gossip", "keyring", "generate"], Path::new("/")).await.expect_ok();
    let extra = ExtraConfig {
        server_block: format!("  encrypt = \"{}\"\n", key.trim()),
        server_preamble: "enable_debug = true\n".to_owned(),
        client_preamble: "enable_debug = true\n".to_owned(),
    };
    // Each endpoint is called once; with one server the leader cannot change meanwhile.
    let single_server = Cluster::form_with(1, 1, &extra).await;
    // A client-only agent responds like any other. Tests that expect a single server are left out.
    let client = &single_server.clients[0];
    let skipped_tests = "^(TestCluster.*|TestACL.*|TestTheAgent|TestTheOperator|TestStatusAndRegions)$";
    run_go_tests(["-skip", skipped_tests], &[("NOMAD_ADDR", client.address())], || client.log()).await;
    drop(single_server);
    let cluster = Cluster::form_with(3, 1, &extra).await;
    let follower = &cluster.servers[(cluster.leader().await + 1) % 3];
    let variables = [("NOMAD_ADDR", follower.address()), ("COMPAT_CLIENT", cluster.clients[0].address())];
    run_go_tests(["-run", "^TestCluster"], &variables, || follower.log()).await;
}

const ACL_CONFIG: &str = "acl {\n  enabled = true\n}\n";

#[tokio::test(flavor = "multi_thread")]
async fn go_client_manages_acls_variables_and_identities() {
    let agent = Agent::start(&["-dev"], ACL_CONFIG).await;
    let token = value_for_key(&agent.ctl_with_retry(&["acl", "bootstrap"]).await, "Secret ID");
    run_go_tests(["-run", "^TestACL"], &[("NOMAD_ADDR", agent.address()), ("NOMAD_TOKEN", token)], || agent.log())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: installs python-nomad with pip"]
async fn python_nomad_manages_acls_variables_and_identities() {
    let agent = Agent::start(&["-dev"], ACL_CONFIG).await;
    let packages = tempfile::tempdir().unwrap();
    let target = format!("--target={}", packages.path().display());
    for arguments in [&["pip", "install", "-q", &target, "-r", "requirements.txt"][..], &["unittest"]] {
        let output = Command::new("python3")
            .args(["-B", "-m"])
            .args(arguments)
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/python"))
            .env("PYTHONPATH", packages.path())
            .env("NOMAD_ADDR", agent.address())
            .env_remove("NOMAD_TOKEN")
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}\nlog of the agent:\n{}",
            String::from_utf8_lossy(&output.stderr),
            agent.log()
        );
    }
}
