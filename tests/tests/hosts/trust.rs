//! A cluster with mutual TLS and encrypted gossip rejects untrusted peers, and the error names the setting to change.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::lab::{CLIENT_CONFIG, Host, Lab, server_config, with_lab};
use nomadd_tests::wait_until;

#[test]
fn untrusted_peers_are_rejected_with_the_setting_to_fix() {
    with_lab(untrusted_peers);
}

/// Creates an expired certificate of the cluster's CA, which nomadctl cannot do.
const CREATE_EXPIRED_CERT: &str = "mkdir -p /tmp/shared/expired && (cd /tmp/shared/expired && \
    printf 'subjectAltName=DNS:client.global.nomad\\nextendedKeyUsage=clientAuth,serverAuth\\n' >names && \
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=client.global.nomad \
      -keyout global-client-nomad-key.pem -out request && \
    openssl x509 -req -in request -CA ../ca/nomad-agent-ca.pem -CAkey ../ca/nomad-agent-ca-key.pem -set_serial 7 -days 0 \
      -extfile names -out global-client-nomad.pem && \
    while openssl x509 -checkend -1 -noout -in global-client-nomad.pem; do sleep 0.1; done) >/dev/null 2>&1";

/// The `tls` block with files from a directory that all hosts share.
fn tls_block(ca: &str, directory: &str, role: &str) -> String {
    format!(
        "tls {{\n  rpc = true\n  verify_server_hostname = true\n  ca_file = \"/tmp/shared/{ca}/nomad-agent-ca.pem\"\n  cert_file = \"/tmp/shared/{directory}/global-{role}-nomad.pem\"\n  key_file = \"/tmp/shared/{directory}/global-{role}-nomad-key.pem\"\n}}\n"
    )
}

fn client_config(name: &str, tls: &str) -> String {
    format!("name = \"{name}\"\n{CLIENT_CONFIG}{tls}client {{\n  enabled = true\n  servers = [\"10.77.0.1\"]\n}}\n")
}

fn start_agent(lab: &Lab, name: &str, configuration: &str) -> Host {
    let host = lab.add_host(name);
    host.write_file("agent.hcl", configuration);
    host.start_agent("agent", "-config=/tmp/agent.hcl");
    host
}

/// Waits until the host's agent has logged a line that contains all these fragments.
async fn wait_until_logged(host: &Host, fragments: &[&str]) {
    wait_until(&format!("{} logs {fragments:?}", host.name()), || async {
        let log = host.log("agent");
        let is_logged = log.lines().any(|line| fragments.iter().all(|fragment| line.contains(fragment)));
        if is_logged { Ok(()) } else { Err(log) }
    })
    .await;
}

async fn untrusted_peers(lab: Lab) {
    // The first host gets 10.77.0.1, and creates the certificates before its server starts.
    let first = lab.add_host("s1");
    let ctl_in = |directory: &str, command: &str| {
        first
            .sh(&format!("mkdir -p /tmp/shared/{directory} && (cd /tmp/shared/{directory} && nomadctl {command} 2>&1)"))
    };
    ctl_in("ca", "tls ca create");
    ctl_in("ca", "tls cert create -server");
    ctl_in("ca", "tls cert create -client");
    first.sh(CREATE_EXPIRED_CERT);
    ctl_in("foreign", "tls ca create");
    ctl_in("foreign", "tls cert create -client");
    let key = ctl_in("ca", "operator gossip keyring generate");
    let encrypt_setting = |key: &str| format!("  encrypt = \"{}\"\n", key.trim());
    let server_tls = tls_block("ca", "ca", "server");
    first.write_file("agent.hcl", &server_config("s1", 1, &encrypt_setting(&key), &server_tls));
    first.start_agent("agent", "-config=/tmp/agent.hcl");
    let _client = start_agent(&lab, "c1", &client_config("c1", &tls_block("ca", "ca", "client")));
    let node_count = || async {
        let listed = first.get("/v1/nodes").await?;
        Ok::<_, String>(listed.as_array().map_or(0, Vec::len))
    };
    wait_until("the client with a valid certificate is registered", || async {
        match node_count().await {
            Ok(1) => Ok(()),
            result => Err(format!("{result:?} {}", first.log("agent"))),
        }
    })
    .await;

    let expired = start_agent(&lab, "c2", &client_config("c2", &tls_block("ca", "expired", "client")));
    let foreign = start_agent(&lab, "c3", &client_config("c3", &tls_block("ca", "foreign", "client")));
    let no_tls = start_agent(&lab, "c4", &client_config("c4", ""));
    wait_until_logged(&expired, &["expired", "tls.cert_file"]).await;
    wait_until_logged(&foreign, &["another CA", "tls.ca_file"]).await;
    wait_until_logged(&no_tls, &["tls { rpc = true }"]).await;
    assert_eq!(node_count().await, Ok(1), "an untrusted client registered");

    // A server with the gossip key and a client certificate joins gossip but not Raft.
    let impostor =
        start_agent(&lab, "s7", &server_config("s7", 0, &encrypt_setting(&key), &tls_block("ca", "ca", "client")));
    wait_until("the agent responds", || impostor.get("/v1/agent/self")).await;
    impostor.join_with_retry("10.77.0.1").await;
    wait_until_logged(&first, &["client.global.nomad", "tls.cert_file"]).await;
    let peers = first.get("/v1/operator/raft/configuration").await.unwrap();
    assert_eq!(peers["Servers"].as_array().unwrap().len(), 1, "{peers}");

    // Servers with a different gossip key, and without one.
    let dropped_packets = || async {
        let agent_info = first.ctl(&["agent-info"]).await.expect_ok();
        nomadd_tests::ctl::value_for_key(&agent_info, "packets_dropped").parse::<u64>().unwrap()
    };
    let before = dropped_packets().await;
    let other_key = ctl_in("ca", "operator gossip keyring generate");
    let wrong_key = start_agent(&lab, "s8", &server_config("s8", 0, &encrypt_setting(&other_key), &server_tls));
    let no_key = start_agent(&lab, "s9", &server_config("s9", 0, "", &server_tls));
    for (outsider, message) in [(&wrong_key, "`encrypt`"), (&no_key, "set `encrypt`")] {
        wait_until("the agent responds", || outsider.get("/v1/agent/self")).await;
        outsider.wait_until_join_fails("10.77.0.1", message).await;
    }
    wait_until("undecryptable packets are counted", || async {
        let count = dropped_packets().await;
        if count > before { Ok(()) } else { Err(count) }
    })
    .await;

    // A server with the right key and certificate is admitted, and the key is rotated while both run.
    let second = start_agent(&lab, "s2", &server_config("s2", 0, &encrypt_setting(&key), &server_tls));
    wait_until("the agent responds", || second.get("/v1/agent/self")).await;
    second.join_with_retry("10.77.0.1").await;
    wait_until("s2 becomes a Raft peer", || async {
        let peers = first.get("/v1/operator/raft/configuration").await?;
        let is_peer = peers["Servers"].as_array().into_iter().flatten().any(|member| member["Node"] == "s2.global");
        if is_peer { Ok(()) } else { Err(peers.to_string()) }
    })
    .await;
    drop(impostor);
    wait_until("the impostor is marked as failed", || async {
        let members = first.get("/v1/agent/members").await?;
        let members = members["Members"].as_array().unwrap();
        let has_failed = members.iter().any(|member| member["Name"] == "s7.global" && member["Status"] == "failed");
        if has_failed { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
    for (operation, key) in [("install", &other_key), ("use", &other_key), ("remove", &key)] {
        // Retry if a member was slow to respond.
        wait_until("the keyring is changed", || async {
            let output = first.ctl(&["operator", "gossip", "keyring", operation, key.trim()]).await;
            if output.code == 0 { Ok(()) } else { Err(output) }
        })
        .await;
    }
    let keys = second.ctl(&["operator", "gossip", "keyring", "list"]).await.expect_ok();
    assert!(keys.contains(other_key.trim()) && !keys.contains(key.trim()), "{keys}");
    // The previously rejected server now has the key.
    wrong_key.join_with_retry("10.77.0.1").await;
}
