//! The key-value store and the tokens of the Consul-compatible API, over HTTP and with Consul's own command line.

use std::time::Duration;

use nomadd_tests::agent::{PERSISTENT_STATE_CONFIG, free_port};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;

const SERVER_ONLY: &str = "bind_addr = \"127.0.0.1\"\nserver {\n  enabled = true\n  bootstrap_expect = 1\n}\n";
const SERVICE: &str = r#"
job "web" {
  group "g" {
    network {
      port "http" {}
    }
    service {
      name = "web"
      port = "http"
    }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sleep"
        args    = ["600"]
      }
    }
  }
}
"#;

#[derive(Debug)]
struct Reply {
    status: u16,
    index: u64,
    body: String,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{self:?}"))
    }
}

/// An agent with a leader, and the address of its Consul API.
async fn start(configuration: &str, discovery_settings: &str) -> (Agent, String) {
    let api = format!("127.0.0.1:{}", free_port());
    let text = format!(
        "{configuration}discovery {{\n  dns_address = \"off\"\n  consul_api_address = \"{api}\"\n{discovery_settings}}}\n"
    );
    let mut agent = Agent::prepare(&[], &text);
    agent.spawn();
    wait_until("the agent has a leader", || async {
        TcpStream::connect(agent.address().trim_start_matches("http://")).await.map_err(|_| agent.log())?;
        let leader = agent.get("/v1/status/leader").await;
        if leader == "" { Err(agent.log()) } else { Ok(()) }
    })
    .await;
    (agent, api)
}

/// Both APIs take a token as a bearer token.
async fn send(address: &str, request_line: &str, token: &str, body: &str) -> Reply {
    let mut stream = TcpStream::connect(address.trim_start_matches("http://")).await.unwrap();
    let header = if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let request =
        format!("{request_line} HTTP/1.0\r\nHost: 127.0.0.1\r\n{header}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut response)).await.unwrap().unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let index = head.lines().find_map(|line| line.strip_prefix("x-consul-index: ")?.parse().ok()).unwrap_or(0);
    Reply { status: head[9..12].parse().unwrap(), index, body: body.to_owned() }
}

#[tokio::test]
async fn without_acls_writes_are_opt_in_and_reads_block_until_a_change() {
    let (_read_only, api) = start(SERVER_ONLY, "").await;
    let refused = send(&api, "PUT /v1/kv/app/a", "", "1").await;
    assert!(refused.status == 403 && refused.body.contains("consul_kv_writes"), "{refused:?}");
    assert_eq!(send(&api, "GET /v1/kv/app/a", "", "").await.status, 404);

    let (_writable, api) = start(SERVER_ONLY, "  consul_kv_writes = true\n").await;
    assert_eq!(send(&api, "PUT /v1/kv/app/a?cas=0&flags=7", "a-token-of-another-consul", "1").await.body, "true");
    assert_eq!(send(&api, "PUT /v1/kv/app/a?cas=0", "", "2").await.body, "false");
    let read = send(&api, "GET /v1/kv/app/a", "", "").await;
    assert_eq!((&read.json()[0]["Value"], &read.json()[0]["Flags"]), (&json!("MQ=="), &json!(7)));
    let unchanged = send(&api, &format!("GET /v1/kv/app/a?index={}&wait=100ms", read.index), "", "").await;
    assert_eq!((unchanged.index, &unchanged.body), (read.index, &read.body));
    let blocking = format!("GET /v1/kv/app/a?index={}&wait=10m", read.index);
    let delete = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        send(&api, "DELETE /v1/kv/app?recurse", "", "").await
    };
    let (woken, deleted) = tokio::join!(send(&api, &blocking, "", ""), delete);
    assert!(deleted.body == "true" && woken.status == 404 && woken.index > read.index, "{deleted:?} {woken:?}");
    assert_eq!(send(&api, "PUT /v1/kv/large", "", &"x".repeat(512 * 1024 + 1)).await.status, 413);
}

#[tokio::test]
async fn with_acls_the_api_serves_only_what_a_token_allows() {
    let (agent, api) = start(&format!("{PERSISTENT_STATE_CONFIG}acl {{\n  enabled = true\n}}\n"), "").await;
    let nomad_api = agent.address();
    let root = wait_until("ACLs are bootstrapped", || async {
        let reply = send(&nomad_api, "POST /v1/acl/bootstrap", "", "").await;
        if reply.status == 200 { Ok(reply.json()["SecretID"].as_str().unwrap().to_owned()) } else { Err(reply) }
    })
    .await;
    let token_with = async |name: &str, rules: &str| {
        let policy = json!({ "Name": name, "Rules": rules }).to_string();
        let written = send(&nomad_api, &format!("POST /v1/acl/policy/{name}"), &root, &policy).await;
        assert_eq!(written.status, 200, "{written:?}");
        let token =
            send(&nomad_api, "POST /v1/acl/token", &root, &json!({ "Type": "client", "Policies": [name] }).to_string())
                .await
                .json();
        (token["SecretID"].as_str().unwrap().to_owned(), token["AccessorID"].as_str().unwrap().to_owned())
    };
    let (team_token, accessor) =
        token_with("team", "kv \"app/*\" { policy = \"write\" }\nnamespace \"default\" { policy = \"read\" }").await;
    let (other_token, _) = token_with("other", "namespace \"other\" { policy = \"read\" }").await;

    assert_eq!(send(&api, "PUT /v1/kv/secret", &root, "1").await.body, "true");
    assert_eq!(send(&api, "PUT /v1/kv/app/a", &team_token, "1").await.body, "true");
    assert_eq!(send(&api, "GET /v1/kv/?keys", &team_token, "").await.json(), json!(["app/a"]));
    for (line, token) in [
        ("GET /v1/kv/secret", team_token.as_str()),
        ("PUT /v1/kv/secret", &team_token),
        ("DELETE /v1/kv/?recurse", &team_token),
        ("GET /v1/kv/app/a", ""),
        ("GET /v1/catalog/services", ""),
        ("GET /v1/agent/self", "unknown"),
    ] {
        let reply = send(&api, line, token, "").await;
        assert!(reply.status == 403 && reply.body.starts_with("Permission denied"), "{line}: {reply:?}");
    }

    let file = agent.write_file("web.hcl", SERVICE);
    agent.ctl_with_retry(&["job", "run", "-detach", "-token", &root, file.to_str().unwrap()]).await;
    wait_until("the service is listed", || async {
        let reply = send(&api, "GET /v1/health/service/web", &team_token, "").await;
        if reply.json()[0]["Service"]["Service"] == "web" { Ok(()) } else { Err(reply) }
    })
    .await;
    assert_eq!(send(&api, "GET /v1/health/service/web", &other_token, "").await.json(), json!([]));
    assert_eq!(send(&nomad_api, &format!("DELETE /v1/acl/token/{accessor}"), &root, "").await.status, 200);
    wait_until("the deleted token is refused", || async {
        let reply = send(&api, "GET /v1/health/service/web", &team_token, "").await;
        if reply.status == 403 { Ok(()) } else { Err(reply) }
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: needs the consul binary"]
async fn consul_cli_manages_keys() {
    if Command::new("consul").arg("version").env("CHECKPOINT_DISABLE", "1").output().await.is_err() {
        return nomadd_testkit::skip("consul is not installed");
    }
    let (agent, api) = start(SERVER_ONLY, "  consul_kv_writes = true\n").await;
    let consul = async |arguments: &str| {
        let output =
            Command::new("consul").args(arguments.split(' ')).env("CONSUL_HTTP_ADDR", &api).output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    for arguments in ["kv put -flags=3 app/a one", "kv put app/b/c two", "kv put app/new three"] {
        consul(arguments).await.unwrap();
    }
    assert!(consul("kv put -cas -modify-index=1 app/a stale").await.unwrap_err().contains("CAS failed"));
    assert_eq!(consul("kv get app/a").await.unwrap(), "one\n");
    assert_eq!(consul("kv get -keys app/").await.unwrap(), "app/a\napp/b/\napp/new\n");
    let exported = consul("kv export app").await.unwrap();
    consul("kv delete -recurse app").await.unwrap();
    assert!(consul("kv get app/a").await.unwrap_err().contains("No key exists"));
    consul(&format!("kv import @{}", agent.write_file("export.json", &exported).display())).await.unwrap();
    assert_eq!(consul("kv get -recurse app").await.unwrap(), "app/a:one\napp/b/c:two\napp/new:three\n");
    assert_eq!(consul("kv export app").await.unwrap(), exported);
    assert!(consul("lock app/lock true").await.unwrap_err().contains("not supported"));
    assert_eq!(consul("catalog datacenters").await.unwrap(), "dc1\n");
}
