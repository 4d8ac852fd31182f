//! Bridge networking on a lab host: port mapping, separate loopbacks, agent restarts, port conflicts, failing plugins,
//! and complete clean-up.

use nomadd_api::Request;
use nomadd_tests::lab::{Booted, Host, Lab, on_hosts, running};
use nomadd_tests::until;
use serde_json::{Value, json};

const AGENT: &str = "data_dir = \"/tmp/data\"\nserver {\n  enabled = true\n}\nplugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";

/// A task that sends a fixed greeting to each connection. The client interpolates the address and port.
fn greeter(address: &str, port: &str, word: &str) -> Value {
    let script = "import socket as s, sys\nl=s.socket(); l.setsockopt(s.SOL_SOCKET,s.SO_REUSEADDR,1)\n\
        l.bind((sys.argv[1], int(sys.argv[2]))); l.listen()\nwhile True:\n  c,_=l.accept(); c.recv(9999); c.sendall(sys.argv[3].encode()); c.close()";
    json!({ "command": "/usr/bin/python3", "args": ["-c", script, address, port, word] })
}

fn group(lab: &Lab, name: &str, network: &Value, config: &Value) -> Value {
    json!({
        "Name": name, "Count": 1, "Networks": [network], "EphemeralDisk": { "SizeMB": 10 },
        "RestartPolicy": { "Attempts": 1000, "Mode": "fail", "Interval": 600_000_000_000_u64, "Delay": 500_000_000 },
        "ReschedulePolicy": { "Attempts": 0, "Unlimited": false },
        "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "Config": config, "Env": { "LAB": lab.token() },
            "KillTimeout": 1_000_000_000, "Resources": { "CPU": 50, "MemoryMB": 64 },
            "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
        }],
    })
}

fn job(id: &str, groups: &[Value]) -> Value {
    json!({ "Job": { "ID": id, "Name": id, "Type": "service", "Datacenters": ["*"], "TaskGroups": groups } })
}

async fn boot(lab: &Lab, client: &str) -> Host {
    let host = lab.host("one");
    serve(&host, client).await;
    host
}

async fn serve(host: &Host, client: &str) {
    host.file("agent.hcl", &format!("{AGENT}client {{\n  enabled = true\n{client}}}\n"));
    host.start("agent", "-config=/tmp/agent.hcl");
    until("the node is ready and has fingerprinted the CNI plugins", || async {
        let nodes = host.get("/v1/nodes").await?;
        let id = nodes[0]["ID"].as_str().ok_or("no node")?.to_owned();
        let node = host.get(&format!("/v1/node/{id}")).await?;
        let known = node["Attributes"]["plugins.cni.version.portmap"].is_string() && node["Status"] == "ready";
        if known { Ok(()) } else { Err(format!("{}: {}", node["Status"], node["Attributes"])) }
    })
    .await;
}

async fn register(host: &Host, job: &Value) {
    let _answer: Value = host.ask(Request::put("/v1/jobs").json(job).unwrap()).await.unwrap();
}

/// Waits until the newest allocation of a group satisfies a predicate, and returns it.
async fn until_status(host: &Host, job: &str, group: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(&format!("{job}.{group} {what}"), || async {
        let stubs = host.get(&format!("/v1/job/{job}/allocations")).await?;
        let mut stubs: Vec<Value> = stubs.as_array().cloned().unwrap_or_default();
        stubs.retain(|stub| stub["TaskGroup"] == group);
        stubs.sort_by_key(|stub| stub["CreateIndex"].as_u64());
        let id = stubs.last().and_then(|stub| stub["ID"].as_str()).ok_or("no allocation yet")?;
        let allocation = host.get(&format!("/v1/allocation/{id}")).await?;
        if condition(&allocation) { Ok(allocation) } else { Err(format!("{}", allocation["TaskStates"])) }
    })
    .await
}

fn runs(allocation: &Value) -> bool {
    allocation["ClientStatus"] == "running"
}

/// Waits until a connection from outside the host to its port receives the greeting.
async fn until_receives(host: &Host, port: u16, word: &str) {
    let url = format!("http://{}:{port}/", host.address());
    until(&format!("{url} returns {word}"), || async {
        let output =
            tokio::process::Command::new("curl").args(["-sS", "--http0.9", "--max-time", "5", &url]).output().await;
        let received = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
        if received == word { Ok(()) } else { Err(received) }
    })
    .await;
}

/// Leftovers of allocation networks on a host; "" when it is clean.
fn leftovers(host: &Host) -> String {
    let lines = [
        "ip -o link show type veth | grep -v ' eth0'",
        "iptables -t nat -S | grep -- --to-destination",
        "iptables -S | grep -E -- '-[sd] 172.26.[0-9.]+/32'",
        "find /run/cni -name '172.*' 2>/dev/null",
        "ls /tmp/data/client/networks 2>/dev/null",
        "grep /networks/ /proc/self/mounts",
    ];
    host.sh(&format!("{{ {}; }} 2>/dev/null; true", lines.join("; ")))
}

async fn until_clean(host: &Host) {
    until("the networks are cleaned up", || async {
        let left = leftovers(host);
        if left.is_empty() { Ok(()) } else { Err(format!("{left}\n{}", host.log("agent"))) }
    })
    .await;
}

async fn stop(host: &Host, job: &str) {
    host.ctl(&["job", "stop", "-detach", job]).await.ok();
}

#[test]
fn groups_on_the_bridge_are_reached_by_their_ports_and_apart_from_each_other() {
    on_hosts(bridge_isolation);
}

async fn bridge_isolation(lab: Lab) {
    let host = boot(&lab, "").await;
    let fixed = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080, "To": 80 }] });
    let dynamic = json!({ "Mode": "bridge", "DynamicPorts": [{ "Label": "http", "To": -1 }] });
    let greeter_on_all = |word: &str| greeter("", "${NOMAD_PORT_http}", word);
    let groups = [
        group(&lab, "fixed", &fixed, &greeter_on_all("first")),
        group(&lab, "drawn", &dynamic, &greeter_on_all("second")),
        group(&lab, "inner", &json!({ "Mode": "bridge" }), &greeter("127.0.0.1", "80", "third")),
    ];
    register(&host, &job("web", &groups)).await;
    let first = until_status(&host, "web", "fixed", "runs", runs).await;
    let second = until_status(&host, "web", "drawn", "runs", runs).await;
    let third = until_status(&host, "web", "inner", "runs", runs).await;
    until_receives(&host, 8080, "first").await;
    let dynamic = second["AllocatedResources"]["Shared"]["Ports"][0]["Value"].as_u64().unwrap();
    until_receives(&host, u16::try_from(dynamic).unwrap(), "second").await;

    let address = first["NetworkStatus"]["Address"].as_str().unwrap().to_owned();
    assert!(address.starts_with("172.26.") && first["NetworkStatus"]["InterfaceName"] == "eth0", "{first}");
    let id = |allocation: &Value| allocation["ID"].as_str().unwrap().to_owned();
    let shown = host.ctl(&["alloc", "status", &id(&first)]).await.ok();
    for wanted in ["Allocation Addresses (mode = \"bridge\"):", "10.77.0.1:8080 -> 80"] {
        assert!(shown.contains(wanted), "no {wanted:?} in:\n{shown}");
    }
    let environment = host.ctl(&["alloc", "exec", &id(&first), "/usr/bin/env"]).await.ok();
    for wanted in [
        "NOMAD_PORT_http=80".to_owned(),
        "NOMAD_HOST_PORT_http=8080".to_owned(),
        "NOMAD_ADDR_http=10.77.0.1:8080".to_owned(),
        format!("NOMAD_ALLOC_IP_http={address}"),
        format!("NOMAD_ALLOC_ADDR_http={address}:80"),
        "NOMAD_ALLOC_INTERFACE_http=eth0".to_owned(),
    ] {
        assert!(environment.lines().any(|line| line == wanted), "no {wanted} in:\n{environment}");
    }
    // Each group has port 80 on its own loopback interface.
    for (allocation, word) in [(&first, "first"), (&third, "third")] {
        let ask = ["alloc", "exec", &id(allocation), "/usr/bin/curl", "-sS", "--http0.9", "http://127.0.0.1:80/"];
        until("the task responds on its own loopback", || async {
            let printed = host.ctl(&ask).await;
            if printed.out == word { Ok(()) } else { Err(printed) }
        })
        .await;
    }
    let outside = host.run(&["curl", "-sS", "--max-time", "5", "http://127.0.0.1:80/"]).await;
    assert_ne!(outside.code, 0, "{outside:?}");

    // The agent is killed; its networks keep working, and the next agent adopts them.
    host.kill("agent");
    until_receives(&host, 8080, "first").await;
    host.start("agent", "-config=/tmp/agent.hcl");
    let again = until_status(&host, "web", "fixed", "runs", runs).await;
    assert_eq!((id(&again), &again["NetworkStatus"]), (id(&first), &first["NetworkStatus"]));
    until_receives(&host, 8080, "first").await;
    let node = host.get("/v1/nodes").await.unwrap()[0]["ID"].as_str().unwrap().to_owned();
    host.ctl(&["alloc", "restart", &id(&first)]).await.ok();
    until_receives(&host, 8080, "first").await;
    let node = host.get(&format!("/v1/node/{node}")).await.unwrap();
    let modes: Vec<_> =
        node["NodeResources"]["Networks"].as_array().unwrap().iter().map(|n| n["Mode"].clone()).collect();
    assert!(modes.contains(&json!("bridge")), "{modes:?}");

    stop(&host, "web").await;
    until("the job's processes have exited", || async {
        let processes = running(&lab.token(), "web");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
    until_clean(&host).await;
}

#[test]
fn a_unit_of_systemd_is_in_its_groups_network() {
    on_hosts(unit);
}

async fn unit(lab: Lab) {
    let host = Booted::boot(&lab, "host").await;
    host.start_agent(&AGENT.replace("data_dir = \"/tmp/data\"\n", "client {\n  enabled = true\n}\n")).await;
    let network = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080, "To": 80 }] });
    let mut group = group(&lab, "g", &network, &greeter("", "${NOMAD_PORT_http}", "unit"));
    group["Count"] = json!(1);
    until("the job is registered", || async {
        host.ask::<Value>(Request::put("/v1/jobs").json(&job("web", &[group.clone()])).unwrap()).await
    })
    .await;
    let url = format!("http://{}:8080/", host.address());
    until("the task responds", || async {
        let output = tokio::process::Command::new("curl").args(["-sS", "--http0.9", "--max-time", "5", &url]).output();
        let received = String::from_utf8_lossy(&output.await.unwrap().stdout).into_owned();
        if received == "unit" { Ok(()) } else { Err((received, host.agent_log().await)) }
    })
    .await;
    assert_eq!(host.units().await.len(), 1);
    let seen =
        host.sh("for n in /lab/own/data/client/networks/*/namespace; do nsenter --net=$n ip -br addr; done").await;
    assert!(seen.contains("172.26."), "{seen}");
    host.kill_agent().await;
    let _stopped: Value = host.ask(Request::delete("/v1/job/web")).await.unwrap();
    until("the networks are cleaned up", || async {
        let left = "ip -o link show type veth | grep -v ' eth0'; iptables -t nat -S | grep -- --to-destination; \
            ls /lab/own/data/client/networks; true";
        let left = host.sh(left).await;
        if left.is_empty() { Ok(()) } else { Err((left, host.agent_log().await)) }
    })
    .await;
}

#[test]
fn an_isolated_task_has_the_name_and_the_name_servers_of_its_group() {
    on_hosts(named);
}

async fn named(lab: Lab) {
    let host = boot(&lab, "").await;
    let network = json!({
        "Mode": "bridge", "Hostname": "web-${NOMAD_ALLOC_INDEX}.lan",
        "DNS": { "Servers": ["10.1.2.3"], "Searches": ["example.org"], "Options": ["ndots:2"] },
        "ReservedPorts": [{ "Label": "http", "Value": 8081, "To": 81 }],
    });
    let mut group = group(&lab, "g", &network, &greeter("", "${NOMAD_PORT_http}", "isolated"));
    group["Tasks"][0]["Driver"] = json!("exec");
    register(&host, &job("web", &[group])).await;
    let allocation = until_status(&host, "web", "g", "runs", runs).await;
    until_receives(&host, 8081, "isolated").await;
    let id = allocation["ID"].as_str().unwrap();
    let address = allocation["NetworkStatus"]["Address"].as_str().unwrap();
    let files = ["/etc/hosts", "/etc/resolv.conf", "/etc/hostname", "/proc/sys/kernel/hostname"];
    let mut seen = String::new();
    for file in files {
        seen.push_str(&host.ctl(&["alloc", "exec", id, "/bin/cat", file]).await.ok());
    }
    let hosts_line = format!("{address} web-0.lan web-0");
    for wanted in [
        &hosts_line,
        "127.0.0.1 localhost",
        "nameserver 10.1.2.3",
        "search example.org",
        "options ndots:2",
        "web-0.lan",
    ] {
        assert!(seen.lines().any(|line| line == wanted), "no {wanted:?} in:\n{seen}");
    }
    assert_eq!(seen.lines().filter(|line| *line == "web-0.lan").count(), 2, "{seen}");
    assert_eq!(allocation["NetworkStatus"]["DNS"]["Servers"], json!(["10.1.2.3"]));
    stop(&host, "web").await;
    until_clean(&host).await;
}

/// Waits until a connection from the host to one of its own addresses receives the greeting.
async fn until_receives_locally(host: &Host, address: &str, word: &str) {
    until(&format!("{address} returns {word}"), || async {
        let output = host.run(&["curl", "-sS", "--http0.9", "--max-time", "5", &format!("http://{address}/")]).await;
        if output.out == word { Ok(()) } else { Err(output) }
    })
    .await;
}

#[test]
fn groups_are_on_the_networks_and_their_ports_on_the_addresses_that_the_job_names() {
    on_hosts(selected_networks);
}

async fn selected_networks(lab: Lab) {
    let host = lab.host("one");
    host.sh("ip link add inner type bridge && ip addr add 10.88.0.1/24 dev inner && ip link set inner up");
    host.sh("ip -6 addr add fd00:88::1/64 dev inner nodad && mkdir /tmp/cni");
    let mine = json!({ "cniVersion": "0.4.0", "name": "mine", "plugins": [{ "type": "ptp", "ipMasq": false,
        "ipam": { "type": "host-local", "dataDir": "/run/cni", "subnet": "172.26.200.0/24" } }] });
    host.file("cni/mine.conflist", &mine.to_string());
    let named = |name: &str, range: &str| format!("  host_network \"{name}\" {{\n    cidr = \"{range}\"\n  }}\n");
    let (four, six) = (named("inner", "10.88.0.0/24"), named("six", "fd00:88::/64"));
    serve(&host, &format!("  cni_config_dir = \"/tmp/cni\"\n{four}{six}")).await;

    let port = |value: u16, to: u16| json!({ "Label": "http", "Value": value, "To": to, "HostNetwork": "inner" });
    let sleeps = json!({ "command": "/bin/sleep", "args": ["100000"] });
    let groups = [
        (
            "alias",
            json!({ "ReservedPorts": [port(8082, 0)] }),
            greeter("${NOMAD_IP_http}", "${NOMAD_PORT_http}", "alias"),
        ),
        ("led", json!({ "Mode": "bridge", "ReservedPorts": [port(8083, 80)] }), greeter("", "80", "led")),
        ("six", json!({ "DynamicPorts": [{ "Label": "http", "HostNetwork": "six" }] }), sleeps.clone()),
        ("mine", json!({ "Mode": "cni/mine" }), greeter("", "80", "mine")),
        ("alone", json!({ "Mode": "none" }), sleeps),
    ];
    let all = groups.each_ref().map(|(name, network, config)| group(&lab, name, network, config));
    register(&host, &job("web", &all)).await;
    let mut found = Vec::new();
    for (name, ..) in &groups {
        found.push(until_status(&host, "web", name, "runs", runs).await);
    }
    let [alias, _, six, mine, alone] = &found[..] else { panic!("{found:?}") };

    until_receives_locally(&host, "10.88.0.1:8082", "alias").await;
    until_receives_locally(&host, "10.88.0.1:8083", "led").await;
    for port in [8082, 8083] {
        let elsewhere = host.run(&["curl", "-sS", "--max-time", "5", &format!("http://10.77.0.1:{port}/")]).await;
        assert_ne!(elsewhere.code, 0, "{elsewhere:?}");
    }
    assert_eq!(alias["AllocatedResources"]["Shared"]["Ports"][0]["HostIP"], "10.88.0.1");
    let dynamic = &six["AllocatedResources"]["Shared"]["Ports"][0]["Value"];
    let environment = host.ctl(&["alloc", "exec", six["ID"].as_str().unwrap(), "/usr/bin/env"]).await.ok();
    let address = format!("NOMAD_ADDR_http=[fd00:88::1]:{dynamic}");
    for wanted in ["NOMAD_IP_http=fd00:88::1", "NOMAD_HOST_IP_http=fd00:88::1", &address] {
        assert!(environment.lines().any(|line| line == wanted), "no {wanted} in:\n{environment}");
    }
    let inside = mine["NetworkStatus"]["Address"].as_str().unwrap();
    assert!(inside.starts_with("172.26.200."), "{inside}");
    until_receives_locally(&host, &format!("{inside}:80"), "mine").await;
    let devices = host.ctl(&["alloc", "exec", alone["ID"].as_str().unwrap(), "/bin/cat", "/proc/net/dev"]).await.ok();
    assert!(devices.lines().count() == 3 && devices.contains("lo:"), "only a loopback device: {devices}");
    stop(&host, "web").await;
    until_clean(&host).await;
}

#[test]
fn a_port_in_use_is_reported_before_the_task_starts() {
    on_hosts(port_conflict);
}

async fn port_conflict(lab: Lab) {
    let host = boot(&lab, "").await;
    let holder = "import socket as s, time\nl=s.socket(); l.bind((\"\", 9090)); l.listen()\n\
        u=[s.socket(type=s.SOCK_DGRAM) for _ in (0,1)]; u[0].bind((\"\", 9091)); u[1].bind((\"\", 9092)); time.sleep(100000)";
    host.file("holder.py", holder);
    let pid = host.sh("setsid python3 /tmp/holder.py </dev/null >/dev/null 2>&1 & echo $!");
    until("the ports are held", || async {
        let listeners = host.sh("ss -lunH 'sport = 9092'");
        if listeners.is_empty() { Err("not yet") } else { Ok(()) }
    })
    .await;
    let ports = [("tcp", 9090, "host", ""), ("udp", 9091, "host", "udp"), ("inner", 9092, "bridge", " for UDP")];
    let groups = ports.map(|(name, port, mode, _)| {
        let network = json!({ "Mode": mode, "ReservedPorts": [{ "Label": "http", "Value": port }] });
        group(&lab, name, &network, &greeter("", "${NOMAD_PORT_http}", name))
    });
    register(&host, &job("web", &groups)).await;
    for (group, port, _, protocol) in ports {
        let is_reported = |allocation: &Value| {
            let events = allocation["TaskStates"]["t"]["Events"].as_array().cloned().unwrap_or_default();
            events.iter().any(|event| {
                let text = event["DisplayMessage"].as_str().unwrap_or_default();
                let listens = format!("process {} (python3) listens on 0.0.0.0:{port}", pid.trim());
                if protocol == "udp" {
                    // The port is still available for TCP.
                    return text.contains(&format!(
                        "port {port} (label \"http\") is available for TCP only: {listens} for UDP"
                    ));
                }
                event["Type"] == "Setup Failure"
                    && text.contains(&format!("port {port} (label \"http\") on 10.77.0.1"))
                    && text.contains(&format!("{listens}{protocol}"))
            })
        };
        until_status(&host, "web", group, "reports the process that holds its port", is_reported).await;
    }
    // After the holder exits, the next attempt gets the port.
    host.sh(&format!("kill {}", pid.trim()));
    for (group, port) in [("tcp", 9090), ("udp", 9091)] {
        until_status(&host, "web", group, "runs", runs).await;
        until_receives(&host, port, group).await;
    }
    stop(&host, "web").await;
}

#[test]
fn a_failing_plugin_fails_the_allocation_with_its_message() {
    on_hosts(failing);
}

async fn failing(lab: Lab) {
    let script = "#!/bin/sh\n[ \"$1\" = --version ] && { echo 'CNI portmap plugin v1.1.1'; exit 0; }\ncat >/dev/null\n\
        [ \"$CNI_COMMAND\" = DEL ] && exit 0\necho '{\"code\":99,\"msg\":\"the firewall is closed\"}'\nexit 1\n";
    let plugins = lab.shared().join("cni");
    std::fs::create_dir(&plugins).unwrap();
    std::fs::write(plugins.join("portmap"), script).unwrap();
    std::fs::set_permissions(plugins.join("portmap"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let host = boot(&lab, "  cni_path = \"/tmp/shared/cni:/usr/lib/cni:/opt/cni/bin:/usr/libexec/cni\"\n").await;
    let network = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080 }] });
    register(&host, &job("web", &[group(&lab, "g", &network, &greeter("", "80", "never"))])).await;
    let failed = until_status(&host, "web", "g", "fails", |allocation| allocation["ClientStatus"] == "failed").await;
    let events = failed["TaskStates"]["t"]["Events"].as_array().unwrap();
    let event = events.iter().find(|event| event["Type"] == "Setup Failure").unwrap_or_else(|| panic!("{failed}"));
    let text = event["DisplayMessage"].as_str().unwrap();
    assert!(text.contains("\"portmap\" failed: the firewall is closed"), "{text}");
    until_clean(&host).await;
    // A group without a network is unaffected.
    register(
        &host,
        &job("plain", &[group(&lab, "g", &json!({}), &json!({ "command": "/bin/sleep", "args": ["1000"] }))]),
    )
    .await;
    until_status(&host, "plain", "g", "runs", runs).await;
    stop(&host, "plain").await;
}
