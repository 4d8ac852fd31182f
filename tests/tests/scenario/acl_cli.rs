//! The `acl` and `kv` commands against an agent with ACLs.
//!
//! `replay` runs numbered commands of a recorded Nomad CLI session and compares the output. `replay_with` also takes an
//! ID to substitute and the prefixes of the lines to compare (`["-"]`: only the exit code).

use std::process::Command;

use nomadd_tests::Agent;
use nomadd_tests::agent::{binary_path, free_port};
use nomadd_tests::ctl::value_for_key;

use super::cli_jobs::transcript::RecordedSession;

async fn start_acl_agent() -> Agent {
    Agent::start(&["-dev"], "acl {\n  enabled = true\n}\n").await
}

#[tokio::test(flavor = "multi_thread")]
async fn acl_commands_match_the_recording() {
    let agent = start_acl_agent().await;
    let Some(mut session) = RecordedSession::open("07-acl", &agent) else { return };
    session.replay(&[1, 2, 3, 4]).await;
    for (number, token) in [(5, "ffffffff-aaaa-bbbb-cccc-dddddddddddd"), (6, "nonsense")] {
        session.token = token.to_owned();
        session.replay(&[number]).await;
    }
    session.token.clear();
    let root = value_for_key(&session.replay_with(7, "", &[]).await, "Secret ID");
    session.replay_with(8, "", &["-"]).await;
    session.token = root.clone();
    session.replay(&[9, 11, 12, 13, 14, 18, 19, 20]).await;
    session.replay_until_match(10, "", &[]).await;
    session.replay_with(15, "", &["-"]).await;
    let created = session.replay_with(21, "", &[]).await;
    let (accessor, reader) = (value_for_key(&created, "Accessor ID"), value_for_key(&created, "Secret ID"));
    session.replay(&[22, 24, 31]).await;
    let json: serde_json::Value = serde_json::from_str(&session.replay_with(27, "", &["-"]).await).unwrap();
    assert_eq!(json["Policies"], serde_json::json!(["reader"]));
    session.replay_with(28, "", &["Name", "Bootstrap", "reader", "short", "j "]).await;
    session.replay_with(29, &accessor, &[]).await;
    session.replay_with(32, &accessor, &[]).await;
    let role = value_for_key(&session.replay_with(33, "", &[]).await, "ID");
    session.replay(&[34, 38, 39]).await;
    session.replay_with(35, &role, &[]).await;
    let developer = value_for_key(&session.replay_with(37, "", &[]).await, "Secret ID");

    let allocation = nomadd_tests::wait_until("the task runs", || async {
        let rows = session.ctl(&["job", "allocs", "sleep"], "").await.rows("ID ");
        rows.iter().find(|row| row["Status"] == "running").map(|row| row["ID"].clone()).ok_or(rows)
    })
    .await;
    assert_eq!(session.ctl(&["alloc", "exec", &allocation, "/bin/echo", "hi"], "").await.expect_ok(), "hi\n");
    session.token = reader.clone();
    session.replay(&[40, 41, 43, 45, 46, 49]).await;
    session.replay_with(47, &allocation, &[]).await;
    assert_eq!(session.ctl(&["acl", "policy", "self", "-o", "name"], "").await.expect_ok(), "reader\n");
    session.token = developer;
    session.replay(&[50]).await;
    session.token.clear();
    session.replay_with(52, &reader, &[]).await;
    session.token = root.clone();
    session.replay_with(53, &accessor, &[]).await;
    session.token = reader;
    session.replay(&[54]).await;
    session.token = root;
    session.replay(&[55]).await;
    session.replay_with(56, &role, &[]).await;
}

/// Runs a command line, split at spaces, with a token.
async fn run(agent: &Agent, token: &str, line: &str) -> nomadd_tests::ctl::CommandOutput {
    agent.ctl(&[vec!["-token", token], line.split(' ').collect()].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwt_is_exchanged_for_a_token_that_reads_its_keys() {
    let agent = start_acl_agent().await;
    let root = "0b5c2a0e-7c55-4a6b-9d0e-3f1f6f2c8a11";
    agent.write_file("secret", &format!("\u{feff}{root}\r\n"));
    assert_eq!(value_for_key(&agent.ctl(&["acl", "bootstrap", "secret"]).await.expect_ok(), "Secret ID"), root);
    let admin = async |line: &str| run(&agent, root, line).await.expect_ok();

    let script = r#"set -e; openssl genrsa -out key.pem 2048; openssl rsa -in key.pem -pubout -out public.pem
        encode() { basenc -w0 --base64url | tr -d =; }
        claims="{\"aud\":\"nomad\",\"sub\":\"ci\",\"team\":\"ops\",\"iat\":$(date +%s),\"exp\":$(($(date +%s) + 3600))}"
        signed=$(printf '{"alg":"RS256","typ":"JWT"}' | encode).$(printf %s "$claims" | encode)
        echo "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign key.pem | encode)" > jwt"#;
    let output = Command::new("sh").args(["-c", script]).current_dir(agent.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let key = std::fs::read_to_string(agent.path().join("public.pem")).unwrap();
    let config = serde_json::json!({ "JWTValidationPubKeys": [key], "BoundAudiences": ["nomad"], "ClaimMappings": { "team": "team" } });
    agent.write_file("method.json", &config.to_string());
    agent.write_file("policy.hcl", "kv \"app/*\" {\n  policy = \"read\"\n}\n");
    admin("acl policy apply keys policy.hcl").await;
    let role = value_for_key(&admin("acl role create -name=team -policy=keys").await, "ID");
    assert_eq!(value_for_key(&admin(&format!("acl role update -name=ops {role}")).await, "Policies"), "keys");
    assert_eq!(value_for_key(&admin("acl role info -by-name ops").await, "ID"), role);
    admin("acl auth-method create -name=ci -type=jwt -max-token-ttl=10m -token-locality=local -config @method.json")
        .await;
    assert!(
        agent.ctl(&["login", "-login-token", "@jwt"]).await.expect_code(1).stderr.contains("no default auth method")
    );
    assert_eq!(value_for_key(&admin("acl auth-method update -default ci").await, "Max Token TTL"), "10m0s");
    let rule =
        value_for_key(&admin("acl binding-rule create -auth-method=ci -bind-type=role -bind-name=none").await, "ID");
    agent.ctl(&["login", "-login-token", "@jwt"]).await.expect_code(1);
    admin(&format!("acl binding-rule update -bind-name=${{value.team}} {rule}")).await;
    let token = value_for_key(&run(&agent, "stale", "login -login-token @jwt").await.expect_ok(), "Secret ID");

    admin("kv put -flags=7 app/a#b blue").await;
    admin("kv put other hunter2").await;
    assert_eq!(run(&agent, &token, "kv get app/a#b").await.expect_ok(), "blue\n");
    assert!(run(&agent, &token, "kv get other").await.expect_code(1).stderr.contains("Permission denied"));
    run(&agent, &token, "kv put app/a#b red").await.expect_code(1);
    agent
        .write_file("template", "{{ key \"app/a#b\" }} {{ keyOrDefault \"app/none\" \"x\" }} {{ len (tree \"app\") }}");
    assert_eq!(admin("template render template").await, "blue x 1");
    assert!(run(&agent, root, "kv put -cas app/a#b red").await.expect_code(1).stderr.contains("CAS failed"));
    let export = admin("kv export app/").await;
    assert_eq!(export, "[\n\t{\n\t\t\"key\": \"app/a#b\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"Ymx1ZQ==\"\n\t}\n]\n");
    agent.write_file("export.json", &export);
    admin("kv delete -recurse app/").await;
    assert_eq!(admin("kv import -prefix copy @export.json").await, "Imported: copy/app/a#b\n");
    assert_eq!(admin("kv get -keys").await, "copy/\nother\n");
    assert_eq!(admin("kv get -recurse copy").await, "copy/app/a#b:blue\n");

    let url = run(&agent, &token, "ui -authenticate -show-url").await.expect_ok();
    assert!(url.contains("?ott=") && !url.contains(&token), "{url}");
    admin("var put app password=hunter2").await;
    admin("operator debug -duration=1s -interval=1s -event-topic=all -event-index=1 -output=debug").await;
    let search =
        |text: &str| Command::new("grep").args(["-rlF", text, "debug"]).current_dir(agent.path()).output().unwrap();
    assert!(search("AccessorID").status.success() || search("\"ACL\"").status.success());
    for secret in [root, &token, "hunter2", "aHVudGVyMg"] {
        assert_eq!(search(secret).status.code(), Some(1), "{:?}", search(secret));
    }
    admin(&format!("acl binding-rule delete {rule}")).await;
    admin("acl auth-method delete ci").await;
    assert_eq!(admin("acl auth-method list").await, "No ACL auth methods found\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: installs npm's oidc-provider"]
async fn login_completes_the_browser_flow_of_a_real_oidc_provider() {
    let agent = start_acl_agent().await;
    let root = value_for_key(&agent.ctl_with_retry(&["acl", "bootstrap"]).await, "Secret ID");
    let (port, callback) = (free_port().to_string(), format!("localhost:{}", free_port()));
    let redirect = format!("http://{callback}/oidc/callback");
    agent.write_file("package.json", "{}");
    agent.write_file("provider.mjs", &include_str!("login/provider.mjs").replace("${issuer}/callback", &redirect));
    let install = ["install", "--ignore-scripts", "--no-audit", "--no-fund", "oidc-provider@9.16.1"];
    let installed = Command::new("npm").args(install).current_dir(agent.path()).output().unwrap();
    assert!(installed.status.success(), "{installed:?}");
    let mut node = tokio::process::Command::new("node");
    let _provider = node.args(["provider.mjs", &port]).current_dir(agent.path()).kill_on_drop(true).spawn().unwrap();
    nomadd_tests::wait_until("the provider listens", || tokio::net::TcpStream::connect(format!("127.0.0.1:{port}")))
        .await;

    let config = serde_json::json!({
        "OIDCDiscoveryURL": format!("http://127.0.0.1:{port}"), "OIDCClientID": "nomad", "OIDCClientSecret": "client-secret",
        "OIDCEnablePKCE": true, "BoundAudiences": ["nomad"], "AllowedRedirectURIs": [redirect],
    });
    agent.write_file("sso.json", &config.to_string());
    for line in [
        "acl auth-method create -name=sso -type=OIDC -max-token-ttl=1h -token-locality=local -config @sso.json",
        "acl auth-method update -default sso",
        "acl binding-rule create -auth-method=sso -bind-type=management",
    ] {
        assert!(!run(&agent, &root, line).await.expect_ok().contains("client-secret"));
    }
    agent.write_file("browser", "curl --silent --location --noproxy '*' --cookie '' --output page \"$1\"\n");
    let mut login = tokio::process::Command::new(binary_path("nomadctl"));
    login.args(["login", "-address", &agent.address(), "-oidc-callback-addr", &callback]);
    let output = login.env("BROWSER", "sh browser").current_dir(agent.path()).kill_on_drop(true).output().await;
    let printed = nomadd_tests::ctl::CommandOutput::from(output.unwrap()).expect_ok();
    assert!(printed.starts_with("Successfully logged in via OIDC and sso\n"), "{printed}");
    assert!(
        run(&agent, &value_for_key(&printed, "Secret ID"), "acl token list").await.expect_ok().contains("OIDC-sso")
    );
}
