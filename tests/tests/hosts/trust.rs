//! A cluster with mutual TLS and encrypted gossip rejects untrusted peers, and the error names the setting to change.

use nomadd_tests::lab::{CLIENT, Host, Lab, on_hosts, server_text};
use nomadd_tests::until;

#[test]
fn untrusted_peers_are_rejected_with_the_setting_to_fix() {
    on_hosts(untrusted_peers);
}

/// Creates an expired certificate of the cluster's CA, which nomadctl cannot do.
const EXPIRED: &str = "mkdir -p /tmp/shared/expired && (cd /tmp/shared/expired && \
    printf 'subjectAltName=DNS:client.global.nomad\\nextendedKeyUsage=clientAuth,serverAuth\\n' >names && \
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=client.global.nomad \
      -keyout global-client-nomad-key.pem -out request && \
    openssl x509 -req -in request -CA ../ca/nomad-agent-ca.pem -CAkey ../ca/nomad-agent-ca-key.pem -set_serial 7 -days 0 \
      -extfile names -out global-client-nomad.pem && \
    while openssl x509 -checkend -1 -noout -in global-client-nomad.pem; do sleep 0.1; done) >/dev/null 2>&1";

/// The `tls` block with files from a directory that all hosts share.
fn tls(ca: &str, directory: &str, role: &str) -> String {
    format!(
        "tls {{\n  rpc = true\n  verify_server_hostname = true\n  ca_file = \"/tmp/shared/{ca}/nomad-agent-ca.pem\"\n  cert_file = \"/tmp/shared/{directory}/global-{role}-nomad.pem\"\n  key_file = \"/tmp/shared/{directory}/global-{role}-nomad-key.pem\"\n}}\n"
    )
}

fn client(name: &str, tls: &str) -> String {
    format!("name = \"{name}\"\n{CLIENT}{tls}client {{\n  enabled = true\n  servers = [\"10.77.0.1\"]\n}}\n")
}

fn start(lab: &Lab, name: &str, configuration: &str) -> Host {
    let host = lab.host(name);
    host.file("agent.hcl", configuration);
    host.start("agent", "-config=/tmp/agent.hcl");
    host
}

/// Waits until the host's agent has logged a line that contains all these fragments.
async fn until_logged(host: &Host, words: &[&str]) {
    until(&format!("{} logs {words:?}", host.name()), || async {
        let log = host.log("agent");
        let is_logged = log.lines().any(|line| words.iter().all(|word| line.contains(word)));
        if is_logged { Ok(()) } else { Err(log) }
    })
    .await;
}

async fn untrusted_peers(lab: Lab) {
    // The first host gets 10.77.0.1, and creates the certificates before its server starts.
    let first = lab.host("s1");
    let make = |directory: &str, command: &str| {
        first
            .sh(&format!("mkdir -p /tmp/shared/{directory} && (cd /tmp/shared/{directory} && nomadctl {command} 2>&1)"))
    };
    make("ca", "tls ca create");
    make("ca", "tls cert create -server");
    make("ca", "tls cert create -client");
    first.sh(EXPIRED);
    make("foreign", "tls ca create");
    make("foreign", "tls cert create -client");
    let key = make("ca", "operator gossip keyring generate");
    let encrypt = |key: &str| format!("  encrypt = \"{}\"\n", key.trim());
    let secure = tls("ca", "ca", "server");
    first.file("agent.hcl", &server_text("s1", 1, &encrypt(&key), &secure));
    first.start("agent", "-config=/tmp/agent.hcl");
    let _client = start(&lab, "c1", &client("c1", &tls("ca", "ca", "client")));
    let nodes = || async {
        let listed = first.get("/v1/nodes").await?;
        Ok::<_, String>(listed.as_array().map_or(0, Vec::len))
    };
    until("the client with a valid certificate is registered", || async {
        match nodes().await {
            Ok(1) => Ok(()),
            other => Err(format!("{other:?} {}", first.log("agent"))),
        }
    })
    .await;

    let expired = start(&lab, "c2", &client("c2", &tls("ca", "expired", "client")));
    let foreign = start(&lab, "c3", &client("c3", &tls("ca", "foreign", "client")));
    let no_tls = start(&lab, "c4", &client("c4", ""));
    until_logged(&expired, &["expired", "tls.cert_file"]).await;
    until_logged(&foreign, &["another CA", "tls.ca_file"]).await;
    until_logged(&no_tls, &["tls { rpc = true }"]).await;
    assert_eq!(nodes().await, Ok(1), "an untrusted client registered");

    // A server with the gossip key and a client certificate joins gossip but not Raft.
    let impostor = start(&lab, "s7", &server_text("s7", 0, &encrypt(&key), &tls("ca", "ca", "client")));
    until("the agent responds", || impostor.get("/v1/agent/self")).await;
    impostor.join_with_retry("10.77.0.1").await;
    until_logged(&first, &["client.global.nomad", "tls.cert_file"]).await;
    let peers = first.get("/v1/operator/raft/configuration").await.unwrap();
    assert_eq!(peers["Servers"].as_array().unwrap().len(), 1, "{peers}");

    // Servers with a different gossip key, and without one.
    let dropped = || async {
        let shown = first.ctl(&["agent-info"]).await.ok();
        nomadd_tests::ctl::value(&shown, "packets_dropped").parse::<u64>().unwrap()
    };
    let before = dropped().await;
    let other = make("ca", "operator gossip keyring generate");
    let wrong_key = start(&lab, "s8", &server_text("s8", 0, &encrypt(&other), &secure));
    let no_key = start(&lab, "s9", &server_text("s9", 0, "", &secure));
    for (outsider, message) in [(&wrong_key, "`encrypt`"), (&no_key, "set `encrypt`")] {
        until("the agent responds", || outsider.get("/v1/agent/self")).await;
        outsider.until_join_fails("10.77.0.1", message).await;
    }
    until("undecryptable packets are counted", || async {
        let now = dropped().await;
        if now > before { Ok(()) } else { Err(now) }
    })
    .await;

    // A server with the right key and certificate is admitted, and the key is rotated while both run.
    let second = start(&lab, "s2", &server_text("s2", 0, &encrypt(&key), &secure));
    until("the agent responds", || second.get("/v1/agent/self")).await;
    second.join_with_retry("10.77.0.1").await;
    until("s2 becomes a Raft peer", || async {
        let peers = first.get("/v1/operator/raft/configuration").await?;
        let is_peer = peers["Servers"].as_array().into_iter().flatten().any(|one| one["Node"] == "s2.global");
        if is_peer { Ok(()) } else { Err(peers.to_string()) }
    })
    .await;
    drop(impostor);
    until("the impostor is marked as failed", || async {
        let members = first.get("/v1/agent/members").await?;
        let members = members["Members"].as_array().unwrap();
        let gone = members.iter().any(|one| one["Name"] == "s7.global" && one["Status"] == "failed");
        if gone { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
    for (operation, key) in [("install", &other), ("use", &other), ("remove", &key)] {
        // Retry if a member was slow to respond.
        until("the keyring is changed", || async {
            let output = first.ctl(&["operator", "gossip", "keyring", operation, key.trim()]).await;
            if output.code == 0 { Ok(()) } else { Err(output) }
        })
        .await;
    }
    let keys = second.ctl(&["operator", "gossip", "keyring", "list"]).await.ok();
    assert!(keys.contains(other.trim()) && !keys.contains(key.trim()), "{keys}");
    // The previously rejected server now has the key.
    wrong_key.join_with_retry("10.77.0.1").await;
}
