//! Bridge networking on a lab host (a test host in Linux namespaces): port mapping, separate loopbacks, agent restarts,
//! port conflicts, failing CNI plugins, and complete clean-up.

use nomadd_api::Request;
use nomadd_tests::lab::{Host, Lab, SystemdHost, running_allocations, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

const AGENT_CONFIG: &str = "data_dir = \"/tmp/data\"\nserver {\n  enabled = true\n}\nplugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";

/// A task that sends a fixed greeting to each connection. The client interpolates the address and port.
fn greeter_config(address: &str, port: &str, greeting: &str) -> Value {
    let script = "import socket as s, sys\nl=s.socket(); l.setsockopt(s.SOL_SOCKET,s.SO_REUSEADDR,1)\n\
        l.bind((sys.argv[1], int(sys.argv[2]))); l.listen()\nwhile True:\n  c,_=l.accept(); c.recv(9999); c.sendall(sys.argv[3].encode()); c.close()";
    json!({ "command": "/usr/bin/python3", "args": ["-c", script, address, port, greeting] })
}

fn group(lab: &Lab, name: &str, network: &Value, config: &Value) -> Value {
    json!({
        "Name": name, "Count": 1, "Networks": [network], "EphemeralDisk": { "SizeMB": 10 },
        "RestartPolicy": { "Attempts": 1000, "Mode": "fail", "Interval": 600_000_000_000_u64, "Delay": 500_000_000 },
        "ReschedulePolicy": { "Attempts": 0, "Unlimited": false },
        "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "Config": config, "Env": { "LAB": lab.id() },
            "KillTimeout": 1_000_000_000, "Resources": { "CPU": 50, "MemoryMB": 64 },
            "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
        }],
    })
}

fn job(id: &str, groups: &[Value]) -> Value {
    json!({ "Job": { "ID": id, "Name": id, "Type": "service", "Datacenters": ["*"], "TaskGroups": groups } })
}

async fn boot(lab: &Lab, client_config: &str) -> Host {
    let host = lab.add_host("one");
    start_agent(&host, client_config).await;
    host
}

async fn start_agent(host: &Host, client_config: &str) {
    host.write_file("agent.hcl", &format!("{AGENT_CONFIG}client {{\n  enabled = true\n{client_config}}}\n"));
    host.start_agent("agent", "-config=/tmp/agent.hcl");
    wait_until("the node is ready and has fingerprinted the CNI plugins", || async {
        let nodes = host.get("/v1/nodes").await?;
        let id = nodes[0]["ID"].as_str().ok_or("no node")?.to_owned();
        let node = host.get(&format!("/v1/node/{id}")).await?;
        let is_ready = node["Attributes"]["plugins.cni.version.portmap"].is_string() && node["Status"] == "ready";
        if is_ready { Ok(()) } else { Err(format!("{}: {}", node["Status"], node["Attributes"])) }
    })
    .await;
}

async fn register(host: &Host, job: &Value) {
    let _response: Value = host.call(Request::put("/v1/jobs").json(job).unwrap()).await.unwrap();
}

/// Waits until the newest allocation of a group satisfies a predicate, and returns it.
async fn wait_for_allocation(
    host: &Host,
    job: &str,
    group: &str,
    description: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    wait_until(&format!("{job}.{group} {description}"), || async {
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

fn is_running(allocation: &Value) -> bool {
    allocation["ClientStatus"] == "running"
}

/// Waits until a connection from outside the host to its port receives the greeting.
async fn wait_for_greeting(host: &Host, port: u16, greeting: &str) {
    let url = format!("http://{}:{port}/", host.address());
    wait_until(&format!("{url} returns {greeting}"), || async {
        let output =
            tokio::process::Command::new("curl").args(["-sS", "--http0.9", "--max-time", "5", &url]).output().await;
        let received = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
        if received == greeting { Ok(()) } else { Err(received) }
    })
    .await;
}

/// Leftovers of allocation networks on a host; "" when it is clean.
fn leftovers(host: &Host) -> String {
    let commands = [
        "ip -o link show type veth | grep -v ' eth0'",
        "iptables -t nat -S | grep -- --to-destination",
        "iptables -S | grep -E -- '-[sd] 172.26.[0-9.]+/32'",
        "find /run/cni -name '172.*' 2>/dev/null",
        "ls /tmp/data/client/networks 2>/dev/null",
        "grep /networks/ /proc/self/mounts",
    ];
    host.sh(&format!("{{ {}; }} 2>/dev/null; true", commands.join("; ")))
}

async fn wait_until_clean(host: &Host) {
    wait_until("the networks are cleaned up", || async {
        let remaining = leftovers(host);
        if remaining.is_empty() { Ok(()) } else { Err(format!("{remaining}\n{}", host.log("agent"))) }
    })
    .await;
}

async fn stop_job(host: &Host, job: &str) {
    host.ctl(&["job", "stop", "-detach", job]).await.expect_ok();
}

#[test]
fn bridge_groups_are_reachable_by_mapped_ports_and_isolated_from_each_other() {
    with_lab(bridge_isolation);
}

async fn bridge_isolation(lab: Lab) {
    let host = boot(&lab, "").await;
    let static_network = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080, "To": 80 }] });
    let dynamic_network = json!({ "Mode": "bridge", "DynamicPorts": [{ "Label": "http", "To": -1 }] });
    let wildcard_greeter = |greeting: &str| greeter_config("", "${NOMAD_PORT_http}", greeting);
    let groups = [
        group(&lab, "fixed", &static_network, &wildcard_greeter("first")),
        group(&lab, "drawn", &dynamic_network, &wildcard_greeter("second")),
        group(&lab, "inner", &json!({ "Mode": "bridge" }), &greeter_config("127.0.0.1", "80", "third")),
    ];
    register(&host, &job("web", &groups)).await;
    let first = wait_for_allocation(&host, "web", "fixed", "runs", is_running).await;
    let second = wait_for_allocation(&host, "web", "drawn", "runs", is_running).await;
    let third = wait_for_allocation(&host, "web", "inner", "runs", is_running).await;
    wait_for_greeting(&host, 8080, "first").await;
    let dynamic_port = second["AllocatedResources"]["Shared"]["Ports"][0]["Value"].as_u64().unwrap();
    wait_for_greeting(&host, u16::try_from(dynamic_port).unwrap(), "second").await;

    let address = first["NetworkStatus"]["Address"].as_str().unwrap().to_owned();
    assert!(address.starts_with("172.26.") && first["NetworkStatus"]["InterfaceName"] == "eth0", "{first}");
    let id = |allocation: &Value| allocation["ID"].as_str().unwrap().to_owned();
    let status = host.ctl(&["alloc", "status", &id(&first)]).await.expect_ok();
    for expected in ["Allocation Addresses (mode = \"bridge\"):", "10.77.0.1:8080 -> 80"] {
        assert!(status.contains(expected), "no {expected:?} in:\n{status}");
    }
    let environment = host.ctl(&["alloc", "exec", &id(&first), "/usr/bin/env"]).await.expect_ok();
    for expected in [
        "NOMAD_PORT_http=80".to_owned(),
        "NOMAD_HOST_PORT_http=8080".to_owned(),
        "NOMAD_ADDR_http=10.77.0.1:8080".to_owned(),
        format!("NOMAD_ALLOC_IP_http={address}"),
        format!("NOMAD_ALLOC_ADDR_http={address}:80"),
        "NOMAD_ALLOC_INTERFACE_http=eth0".to_owned(),
    ] {
        assert!(environment.lines().any(|line| line == expected), "no {expected} in:\n{environment}");
    }
    // Each group has port 80 on its own loopback interface.
    for (allocation, greeting) in [(&first, "first"), (&third, "third")] {
        let curl = ["alloc", "exec", &id(allocation), "/usr/bin/curl", "-sS", "--http0.9", "http://127.0.0.1:80/"];
        wait_until("the task responds on its own loopback", || async {
            let output = host.ctl(&curl).await;
            if output.stdout == greeting { Ok(()) } else { Err(output) }
        })
        .await;
    }
    let from_host = host.run(&["curl", "-sS", "--max-time", "5", "http://127.0.0.1:80/"]).await;
    assert_ne!(from_host.code, 0, "{from_host:?}");

    // The agent is killed; its networks keep working, and the next agent adopts them.
    host.kill_agent("agent");
    wait_for_greeting(&host, 8080, "first").await;
    host.start_agent("agent", "-config=/tmp/agent.hcl");
    let adopted = wait_for_allocation(&host, "web", "fixed", "runs", is_running).await;
    assert_eq!((id(&adopted), &adopted["NetworkStatus"]), (id(&first), &first["NetworkStatus"]));
    wait_for_greeting(&host, 8080, "first").await;
    let node_id = host.get("/v1/nodes").await.unwrap()[0]["ID"].as_str().unwrap().to_owned();
    host.ctl(&["alloc", "restart", &id(&first)]).await.expect_ok();
    wait_for_greeting(&host, 8080, "first").await;
    let node = host.get(&format!("/v1/node/{node_id}")).await.unwrap();
    let modes: Vec<_> =
        node["NodeResources"]["Networks"].as_array().unwrap().iter().map(|n| n["Mode"].clone()).collect();
    assert!(modes.contains(&json!("bridge")), "{modes:?}");

    stop_job(&host, "web").await;
    wait_until("the job's processes have exited", || async {
        let processes = running_allocations(&lab.id(), "web");
        if processes.is_empty() { Ok(()) } else { Err(processes) }
    })
    .await;
    wait_until_clean(&host).await;
}

#[test]
fn systemd_unit_runs_in_its_groups_network() {
    with_lab(systemd_unit_network);
}

async fn systemd_unit_network(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    host.start_agent(&AGENT_CONFIG.replace("data_dir = \"/tmp/data\"\n", "client {\n  enabled = true\n}\n")).await;
    let network = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080, "To": 80 }] });
    let mut group = group(&lab, "g", &network, &greeter_config("", "${NOMAD_PORT_http}", "unit"));
    group["Count"] = json!(1);
    wait_until("the job is registered", || async {
        host.call::<Value>(Request::put("/v1/jobs").json(&job("web", &[group.clone()])).unwrap()).await
    })
    .await;
    let url = format!("http://{}:8080/", host.address());
    wait_until("the task responds", || async {
        let output = tokio::process::Command::new("curl").args(["-sS", "--http0.9", "--max-time", "5", &url]).output();
        let received = String::from_utf8_lossy(&output.await.unwrap().stdout).into_owned();
        if received == "unit" { Ok(()) } else { Err((received, host.agent_log().await)) }
    })
    .await;
    assert_eq!(host.task_units().await.len(), 1);
    let addresses =
        host.sh("for n in /lab/own/data/client/networks/*/namespace; do nsenter --net=$n ip -br addr; done").await;
    assert!(addresses.contains("172.26."), "{addresses}");
    host.kill_and_restart_agent().await;
    let _stopped: Value = host.call(Request::delete("/v1/job/web")).await.unwrap();
    wait_until("the networks are cleaned up", || async {
        let list_leftovers = "ip -o link show type veth | grep -v ' eth0'; iptables -t nat -S | grep -- --to-destination; \
            ls /lab/own/data/client/networks; true";
        let remaining = host.sh(list_leftovers).await;
        if remaining.is_empty() { Ok(()) } else { Err((remaining, host.agent_log().await)) }
    })
    .await;
}

#[test]
fn exec_task_gets_its_groups_hostname_and_dns_settings() {
    with_lab(hostname_and_dns);
}

async fn hostname_and_dns(lab: Lab) {
    let host = boot(&lab, "").await;
    let network = json!({
        "Mode": "bridge", "Hostname": "web-${NOMAD_ALLOC_INDEX}.lan",
        "DNS": { "Servers": ["10.1.2.3"], "Searches": ["example.org"], "Options": ["ndots:2"] },
        "ReservedPorts": [{ "Label": "http", "Value": 8081, "To": 81 }],
    });
    let mut group = group(&lab, "g", &network, &greeter_config("", "${NOMAD_PORT_http}", "isolated"));
    group["Tasks"][0]["Driver"] = json!("exec");
    register(&host, &job("web", &[group])).await;
    let allocation = wait_for_allocation(&host, "web", "g", "runs", is_running).await;
    wait_for_greeting(&host, 8081, "isolated").await;
    let id = allocation["ID"].as_str().unwrap();
    let address = allocation["NetworkStatus"]["Address"].as_str().unwrap();
    let files = ["/etc/hosts", "/etc/resolv.conf", "/etc/hostname", "/proc/sys/kernel/hostname"];
    let mut output = String::new();
    for file in files {
        output.push_str(&host.ctl(&["alloc", "exec", id, "/bin/cat", file]).await.expect_ok());
    }
    let hosts_line = format!("{address} web-0.lan web-0");
    for expected in [
        &hosts_line,
        "127.0.0.1 localhost",
        "nameserver 10.1.2.3",
        "search example.org",
        "options ndots:2",
        "web-0.lan",
    ] {
        assert!(output.lines().any(|line| line == expected), "no {expected:?} in:\n{output}");
    }
    assert_eq!(output.lines().filter(|line| *line == "web-0.lan").count(), 2, "{output}");
    assert_eq!(allocation["NetworkStatus"]["DNS"]["Servers"], json!(["10.1.2.3"]));
    stop_job(&host, "web").await;
    wait_until_clean(&host).await;
}

/// Waits until a connection from the host to one of its own addresses receives the greeting.
async fn wait_for_local_greeting(host: &Host, address: &str, greeting: &str) {
    wait_until(&format!("{address} returns {greeting}"), || async {
        let output = host.run(&["curl", "-sS", "--http0.9", "--max-time", "5", &format!("http://{address}/")]).await;
        if output.stdout == greeting { Ok(()) } else { Err(output) }
    })
    .await;
}

#[test]
fn groups_use_the_network_modes_and_host_networks_of_the_job() {
    with_lab(selected_networks);
}

async fn selected_networks(lab: Lab) {
    let host = lab.add_host("one");
    host.sh("ip link add inner type bridge && ip addr add 10.88.0.1/24 dev inner && ip link set inner up");
    host.sh("ip -6 addr add fd00:88::1/64 dev inner nodad && mkdir /tmp/cni");
    let conflist = json!({ "cniVersion": "0.4.0", "name": "mine", "plugins": [{ "type": "ptp", "ipMasq": false,
        "ipam": { "type": "host-local", "dataDir": "/run/cni", "subnet": "172.26.200.0/24" } }] });
    host.write_file("cni/mine.conflist", &conflist.to_string());
    let host_network =
        |name: &str, range: &str| format!("  host_network \"{name}\" {{\n    cidr = \"{range}\"\n  }}\n");
    let (ipv4_network, ipv6_network) = (host_network("inner", "10.88.0.0/24"), host_network("six", "fd00:88::/64"));
    start_agent(&host, &format!("  cni_config_dir = \"/tmp/cni\"\n{ipv4_network}{ipv6_network}")).await;

    let port = |value: u16, to: u16| json!({ "Label": "http", "Value": value, "To": to, "HostNetwork": "inner" });
    let sleep_config = json!({ "command": "/bin/sleep", "args": ["100000"] });
    let groups = [
        (
            "alias",
            json!({ "ReservedPorts": [port(8082, 0)] }),
            greeter_config("${NOMAD_IP_http}", "${NOMAD_PORT_http}", "alias"),
        ),
        ("led", json!({ "Mode": "bridge", "ReservedPorts": [port(8083, 80)] }), greeter_config("", "80", "led")),
        ("six", json!({ "DynamicPorts": [{ "Label": "http", "HostNetwork": "six" }] }), sleep_config.clone()),
        ("mine", json!({ "Mode": "cni/mine" }), greeter_config("", "80", "mine")),
        ("alone", json!({ "Mode": "none" }), sleep_config),
    ];
    let task_groups = groups.each_ref().map(|(name, network, config)| group(&lab, name, network, config));
    register(&host, &job("web", &task_groups)).await;
    let mut allocations = Vec::new();
    for (name, ..) in &groups {
        allocations.push(wait_for_allocation(&host, "web", name, "runs", is_running).await);
    }
    let [alias, _, ipv6, custom_cni, isolated] = &allocations[..] else { panic!("{allocations:?}") };

    wait_for_local_greeting(&host, "10.88.0.1:8082", "alias").await;
    wait_for_local_greeting(&host, "10.88.0.1:8083", "led").await;
    for port in [8082, 8083] {
        let other_address = host.run(&["curl", "-sS", "--max-time", "5", &format!("http://10.77.0.1:{port}/")]).await;
        assert_ne!(other_address.code, 0, "{other_address:?}");
    }
    assert_eq!(alias["AllocatedResources"]["Shared"]["Ports"][0]["HostIP"], "10.88.0.1");
    let dynamic_port = &ipv6["AllocatedResources"]["Shared"]["Ports"][0]["Value"];
    let environment = host.ctl(&["alloc", "exec", ipv6["ID"].as_str().unwrap(), "/usr/bin/env"]).await.expect_ok();
    let address = format!("NOMAD_ADDR_http=[fd00:88::1]:{dynamic_port}");
    for expected in ["NOMAD_IP_http=fd00:88::1", "NOMAD_HOST_IP_http=fd00:88::1", &address] {
        assert!(environment.lines().any(|line| line == expected), "no {expected} in:\n{environment}");
    }
    let allocation_ip = custom_cni["NetworkStatus"]["Address"].as_str().unwrap();
    assert!(allocation_ip.starts_with("172.26.200."), "{allocation_ip}");
    wait_for_local_greeting(&host, &format!("{allocation_ip}:80"), "mine").await;
    let devices =
        host.ctl(&["alloc", "exec", isolated["ID"].as_str().unwrap(), "/bin/cat", "/proc/net/dev"]).await.expect_ok();
    assert!(devices.lines().count() == 3 && devices.contains("lo:"), "only a loopback device: {devices}");
    stop_job(&host, "web").await;
    wait_until_clean(&host).await;
}

#[test]
fn a_port_in_use_is_reported_before_the_task_starts() {
    with_lab(port_conflict);
}

async fn port_conflict(lab: Lab) {
    let host = boot(&lab, "").await;
    let holder_script = "import socket as s, time\nl=s.socket(); l.bind((\"\", 9090)); l.listen()\n\
        u=[s.socket(type=s.SOCK_DGRAM) for _ in (0,1)]; u[0].bind((\"\", 9091)); u[1].bind((\"\", 9092)); time.sleep(100000)";
    host.write_file("holder.py", holder_script);
    let pid = host.sh("setsid python3 /tmp/holder.py </dev/null >/dev/null 2>&1 & echo $!");
    wait_until("the ports are held", || async {
        let listeners = host.sh("ss -lunH 'sport = 9092'");
        if listeners.is_empty() { Err("not yet") } else { Ok(()) }
    })
    .await;
    let ports = [("tcp", 9090, "host", ""), ("udp", 9091, "host", "udp"), ("inner", 9092, "bridge", " for UDP")];
    let groups = ports.map(|(name, port, mode, _)| {
        let network = json!({ "Mode": mode, "ReservedPorts": [{ "Label": "http", "Value": port }] });
        group(&lab, name, &network, &greeter_config("", "${NOMAD_PORT_http}", name))
    });
    register(&host, &job("web", &groups)).await;
    for (group, port, _, protocol) in ports {
        let is_reported = |allocation: &Value| {
            let events = allocation["TaskStates"]["t"]["Events"].as_array().cloned().unwrap_or_default();
            events.iter().any(|event| {
                let text = event["DisplayMessage"].as_str().unwrap_or_default();
                let holder_description = format!("process {} (python3) listens on 0.0.0.0:{port}", pid.trim());
                if protocol == "udp" {
                    // The port is still available for TCP.
                    return text.contains(&format!(
                        "port {port} (label \"http\") is available for TCP only: {holder_description} for UDP"
                    ));
                }
                event["Type"] == "Setup Failure"
                    && text.contains(&format!("port {port} (label \"http\") on 10.77.0.1"))
                    && text.contains(&format!("{holder_description}{protocol}"))
            })
        };
        wait_for_allocation(&host, "web", group, "reports the process that holds its port", is_reported).await;
    }
    // After the holder exits, the next attempt gets the port.
    host.sh(&format!("kill {}", pid.trim()));
    for (group, port) in [("tcp", 9090), ("udp", 9091)] {
        wait_for_allocation(&host, "web", group, "runs", is_running).await;
        wait_for_greeting(&host, port, group).await;
    }
    stop_job(&host, "web").await;
}

#[test]
fn a_failing_plugin_fails_the_allocation_with_its_message() {
    with_lab(failing_plugin);
}

async fn failing_plugin(lab: Lab) {
    let script = "#!/bin/sh\n[ \"$1\" = --version ] && { echo 'CNI portmap plugin v1.1.1'; exit 0; }\ncat >/dev/null\n\
        [ \"$CNI_COMMAND\" = DEL ] && exit 0\necho '{\"code\":99,\"msg\":\"the firewall is closed\"}'\nexit 1\n";
    let plugins = lab.shared_dir().join("cni");
    std::fs::create_dir(&plugins).unwrap();
    std::fs::write(plugins.join("portmap"), script).unwrap();
    std::fs::set_permissions(plugins.join("portmap"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let host = boot(&lab, "  cni_path = \"/tmp/shared/cni:/usr/lib/cni:/opt/cni/bin:/usr/libexec/cni\"\n").await;
    let network = json!({ "Mode": "bridge", "ReservedPorts": [{ "Label": "http", "Value": 8080 }] });
    register(&host, &job("web", &[group(&lab, "g", &network, &greeter_config("", "80", "never"))])).await;
    let failed =
        wait_for_allocation(&host, "web", "g", "fails", |allocation| allocation["ClientStatus"] == "failed").await;
    let events = failed["TaskStates"]["t"]["Events"].as_array().unwrap();
    let event = events.iter().find(|event| event["Type"] == "Setup Failure").unwrap_or_else(|| panic!("{failed}"));
    let text = event["DisplayMessage"].as_str().unwrap();
    assert!(text.contains("\"portmap\" failed: the firewall is closed"), "{text}");
    wait_until_clean(&host).await;
    // A group without a network is unaffected.
    register(
        &host,
        &job("plain", &[group(&lab, "g", &json!({}), &json!({ "command": "/bin/sleep", "args": ["1000"] }))]),
    )
    .await;
    wait_for_allocation(&host, "plain", "g", "runs", is_running).await;
    stop_job(&host, "plain").await;
}
