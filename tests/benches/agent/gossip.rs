//! The gossip pool of all agents: time until an unreachable host is marked down when its HTTP port is closed to the
//! servers, and idle gossip traffic.
//!
//! The agents run in a lab: test hosts in Linux namespaces on a private bridge.

use std::time::{Duration, Instant};

use nomadd_gossip::hosts::idle_bytes_per_second;
use nomadd_tests::lab::{CLIENT_CONFIG, Host, Lab, server_config, with_lab};
use nomadd_tests::wait_until;

use super::report::{GoalDirection, percentile, print_result};

const HOSTS: usize = 50;
/// The time for join broadcasts to finish. Traffic is then counted for `SAMPLE_WINDOW`.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const SAMPLE_WINDOW: Duration = Duration::from_secs(9);
/// How long each network fault lasts.
const FAULT_DURATION: Duration = Duration::from_secs(10);

/// Starts one server and its clients, and waits until all are ready. `prepare` is called on each client's host before
/// its agent starts.
async fn form_cluster(lab: &Lab, clients: usize, prepare: impl Fn(usize, &Host, &Host)) -> (Host, Vec<Host>) {
    let server = lab.add_host("s1");
    server.write_file("agent.hcl", &server_config("s1", 1, "", ""));
    server.start_agent("agent", "-config=/tmp/agent.hcl");
    let hosts: Vec<Host> = (0..clients).map(|number| lab.add_host(&format!("c{number}"))).collect();
    for (number, host) in hosts.iter().enumerate() {
        prepare(number, host, &server);
        let (name, address) = (host.name(), server.address());
        host.write_file(
            "agent.hcl",
            &format!(
                "name = \"{name}\"\n{CLIENT_CONFIG}client {{\n  enabled = true\n  servers = [\"{address}\"]\n}}\n"
            ),
        );
        host.start_agent("agent", "-config=/tmp/agent.hcl");
    }
    wait_until("all nodes are ready", || async {
        let ready = nodes_with_status(&server, "ready").await?.len();
        if ready == clients { Ok(()) } else { Err(format!("{ready} are ready")) }
    })
    .await;
    (server, hosts)
}

async fn nodes_with_status(server: &Host, status: &str) -> Result<Vec<String>, String> {
    let nodes = server.get("/v1/nodes").await?;
    let matching = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == status);
    Ok(matching.map(|node| node["Name"].as_str().unwrap_or_default().to_owned()).collect())
}

/// Time from cutting a host's link until its node is `down`. Every second host drops all TCP traffic from the server to
/// its HTTP and gossip ports, so only witnesses (other agents that probe a suspect host for the leader) can reach it.
pub async fn failure_detection_time() {
    with_lab(|lab| async move {
        let (server, clients) = form_cluster(&lab, 12, |number, host, server| {
            let ports = if number % 2 == 0 { "4646" } else { "{ 4646, 4649 }" };
            host.drop_incoming(&format!("ip saddr {} tcp dport {ports}", server.address()));
        })
        .await;
        // The server selects witnesses again after three seconds, when all of them have subscribed to its updates.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut samples = Vec::new();
        for client in &clients[..6] {
            let started_at = Instant::now();
            lab.set_link_up(client, false);
            while !nodes_with_status(&server, "down")
                .await
                .expect("the server responds")
                .iter()
                .any(|name| name == client.name())
            {
                assert!(started_at.elapsed() < Duration::from_secs(60), "{} is not marked down", client.name());
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            samples.push(started_at.elapsed().as_secs_f64());
        }
        let (name, workload) =
            ("a host vanishes → down, with its HTTP port unreachable from the servers", "1 server, 12 clients");
        print_result(&format!("{name}: p50"), "s", GoalDirection::Lower, &samples, 3.0, workload);
        print_result(&format!("{name}: max"), "s", GoalDirection::Lower, &[percentile(&samples, 1.0)], 5.0, workload);
    });
}

/// Counts the nodes that are falsely marked down under packet loss.
pub async fn false_positives_under_loss() {
    with_lab(|lab| async move {
        let (server, clients) = form_cluster(&lab, 8, |_, host, _| host.drop_incoming("tcp dport 4646")).await;
        let down_count = || server.log("agent").matches("node missed its heartbeats").count();
        for (name, drop_rule) in
            [("at 10 % packet loss", "numgen random mod 10 0"), ("with all UDP dropped", "meta l4proto udp")]
        {
            let before = down_count();
            for client in &clients {
                client.clear_drop_rules();
                client.drop_incoming("tcp dport 4646");
                client.drop_incoming(drop_rule);
                client.drop_outgoing(drop_rule);
            }
            tokio::time::sleep(FAULT_DURATION).await;
            let workload = "8 clients with the HTTP port closed, for 10 s";
            print_result(
                &format!("false down {name}"),
                "nodes",
                GoalDirection::Lower,
                &[(down_count() - before) as f64],
                0.0,
                workload,
            );
        }
    });
}

/// The bytes that an idle client sends and receives for gossip, with IP headers.
pub async fn idle_traffic() {
    with_lab(|lab| async move {
        let (_server, clients) = form_cluster(&lab, HOSTS - 1, |_, _, _| ()).await;
        tokio::time::sleep(SETTLE_TIME).await;
        let sampled_clients = &clients[..10];
        for client in sampled_clients {
            client.sh("nft add table inet count && nft add counter inet count gossip");
            for (hook, port) in [
                ("input", "th dport 4649"),
                ("input", "tcp sport 4649"),
                ("output", "th sport 4649"),
                ("output", "tcp dport 4649"),
            ] {
                client.sh(&format!("nft 'add chain inet count {hook} {{ type filter hook {hook} priority 0; }}'"));
                client.sh(&format!("nft add rule inet count {hook} {port} counter name gossip"));
            }
        }
        let read_counter = |client: &Host| {
            let counter_output = client.sh("nft list counter inet count gossip");
            let count = counter_output.split_whitespace().skip_while(|word| *word != "bytes").nth(1);
            (Instant::now(), count.and_then(|count| count.parse::<f64>().ok()).expect("nft prints the counter"))
        };
        let before: Vec<_> = sampled_clients.iter().map(read_counter).collect();
        tokio::time::sleep(SAMPLE_WINDOW).await;
        let rate = |((end, after), (start, before)): ((Instant, f64), (Instant, f64))| {
            (after - before) / (end - start).as_secs_f64() / 1e3
        };
        let samples: Vec<f64> = sampled_clients.iter().map(read_counter).zip(before).map(rate).collect();
        assert!(samples.iter().all(|rate| *rate > 0.0), "a client does not gossip");
        print_result(
            "gossip of an idle client among 50 real hosts",
            "KB/s",
            GoalDirection::Lower,
            &samples,
            1.0,
            "sent and received, with IP headers",
        );
    });
    let rate = idle_bytes_per_second(5000).expect("the member sees all others as alive") / 1e3;
    let workload = "one real member among 4,999 scripted ones, encrypted, for 10 simulated minutes";
    print_result(
        "gossip of an idle client among 5,000 in simulated time",
        "KB/s",
        GoalDirection::Lower,
        &[rate],
        5.0,
        workload,
    );
}
