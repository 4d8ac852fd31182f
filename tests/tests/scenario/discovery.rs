//! DNS and the Consul API of a real agent on their default ports, used by tasks and by Consul's clients.
//!
//! Each test has network and mount namespaces of its own, with its own `/etc/resolv.conf` and name server.

use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, wait_until};

use super::containers::{run_job, until_allocation_status};

const UPSTREAM_DNS: &str = "10.99.0.53";
/// The test harness disables the DNS and Consul API listeners; these are the agent's default addresses for them.
const DEFAULT_LISTENERS_CONFIG: &str =
    "discovery {\n  dns_address = \"127.0.0.1:8600\"\n  consul_api_address = \"127.0.0.1:8500\"\n}\n";

const WEB_JOB: &str = r#"
job "web" {
  group "g" {
    network {
      port "http" {}
    }
    service {
      name = "web"
      port = "http"
      tags = ["blue", "traefik.http.routers.web.rule=Path(`/page`)"]
      check {
        type     = "http"
        path     = "/page"
        interval = "1s"
        timeout  = "1s"
      }
    }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "echo served > local/page; exec busybox httpd -f -p $NOMAD_ADDR_http -h local"]
      }
    }
  }
}
"#;

/// Runs a test with an agent in its own network and mount namespaces.
fn on_isolated_host<F: Future<Output = ()>>(test: impl FnOnce(Agent) -> F + Send + 'static) {
    on_isolated_host_with(DEFAULT_LISTENERS_CONFIG, test);
}

/// Like `on_isolated_host`, with `settings` in place of the default listeners.
fn on_isolated_host_with<F: Future<Output = ()>>(
    settings: &'static str,
    test: impl FnOnce(Agent) -> F + Send + 'static,
) {
    let test_thread = std::thread::spawn(move || {
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS) {
            return eprintln!("SKIPPED: namespaces need root: {error}");
        }
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("resolv.conf");
        std::fs::write(&file, format!("nameserver {UPSTREAM_DNS}\n")).unwrap();
        // The file may be a link into /run, whose target must then be recreated.
        sh(&format!(
            "real=$(readlink -m /etc/resolv.conf) && mount --make-rprivate / && mount -t tmpfs run /run && \
             {{ test -e $real || install -D /dev/null $real; }} && mount --bind {} $real && \
             ip link set lo up && ip address add {UPSTREAM_DNS}/32 dev lo",
            file.display()
        ))
        .unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async {
            let configuration =
                format!("{PERSISTENT_STATE_CONFIG}{settings}discovery {{ systemd_resolved = false }}\n");
            let agent = Agent::start(&[], &configuration).await;
            agent.wait_until_node_ready().await;
            test(agent).await;
        });
    });
    if let Err(panic) = test_thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn sh(script: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", script]).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

async fn until_prints(script: &str, expected: &str) {
    wait_until(&format!("`{script}` prints {expected:?}"), || async {
        sh(script).and_then(|text| if text.contains(expected) { Ok(()) } else { Err(text) })
    })
    .await;
}

/// Starts a program, which is killed when the result is dropped.
fn spawn_program(program: &Path, arguments: &[&str], directory: &Path) -> tokio::process::Child {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).current_dir(directory).stdout(Stdio::null()).stderr(Stdio::null());
    command.kill_on_drop(true).spawn().unwrap()
}

fn find_program(name: &str) -> Option<PathBuf> {
    let found = sh(&format!("PATH=$PATH:$HOME/go/bin; command -v {name}")).ok();
    if found.is_none() {
        eprintln!("SKIPPED: {name} is not installed");
    }
    found.map(|path| path.trim().into())
}

async fn run_web(agent: &Agent) -> String {
    run_job(agent, "web", WEB_JOB).await;
    let allocation = until_allocation_status(agent, "web", "running").await;
    format!("127.0.0.1:{}", allocation["AllocatedResources"]["Shared"]["Ports"][0]["Value"])
}

/// Starts a task that keeps writing what two names resolve to, and returns a command that prints it.
async fn run_resolver_task(agent: &Agent, name: &str, network_block: &str) -> String {
    let script = "at() { getent ahostsv4 $1 | head -n 1 | cut -d ' ' -f 1; }; while :; do \
                  echo web=$(at web.service.consul) outside=$(at outside.example). > /alloc/data/seen; sleep 0.2; done";
    let task = format!("driver = \"exec\"\nconfig {{\ncommand = \"/bin/sh\"\nargs = [\"-c\", {script:?}]\n}}");
    run_job(
        agent,
        name,
        &format!("job {name:?} {{\ngroup \"g\" {{\n{network_block}\ntask \"t\" {{\n{task}\n}}\n}}\n}}"),
    )
    .await;
    let allocation = until_allocation_status(agent, name, "running").await;
    format!("cat {}/data/alloc/{}/alloc/data/seen", agent.path().display(), allocation["ID"].as_str().unwrap())
}

/// The host's name server. It resolves `outside.example` and returns NXDOMAIN for every other name.
async fn serve_upstream(socket: tokio::net::UdpSocket) {
    let mut buffer = [0; 512];
    while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
        let mut response = buffer[..length].to_vec();
        if response.ends_with(b"\x07outside\x07example\0\0\x01\0\x01") {
            response[2..8].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1]);
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7]);
        } else {
            response[2..4].copy_from_slice(&[0x81, 0x83]);
        }
        socket.send_to(&response, peer).await.unwrap();
    }
}

/// Queries every server of a `resolv.conf` from one socket, as musl does, and returns the response codes.
fn query_all_servers(resolv_conf: &str) -> Vec<u8> {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
    let servers = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver "));
    let sent: Vec<_> = servers.map(|server| socket.send_to(query, (server, 53)).unwrap()).collect();
    let mut response = [0; 512];
    sent.iter().map(|_| socket.recv(&mut response).map(|_| response[3] & 0x0f).unwrap()).collect()
}

#[test]
fn isolated_tasks_resolve_services_and_fall_back_upstream_while_the_agent_is_down() {
    on_isolated_host(|mut agent| async move {
        let upstream = tokio::spawn(serve_upstream(tokio::net::UdpSocket::bind((UPSTREAM_DNS, 53)).await.unwrap()));
        let print_host_result = run_resolver_task(&agent, "host", "").await;
        let print_bridge_result = run_resolver_task(&agent, "bridge", "network { mode = \"bridge\" }").await;
        let print_own_dns_result =
            run_resolver_task(&agent, "own", &format!("network {{\ndns {{ servers = [{UPSTREAM_DNS:?}] }}\n}}")).await;
        let until_both_print = async |expected| {
            until_prints(&print_host_result, expected).await;
            until_prints(&print_bridge_result, expected).await;
        };
        let (unresolved, resolved) = ("web= outside=192.0.2.7.", "web=127.0.0.1 outside=192.0.2.7.");
        until_both_print(unresolved).await;
        run_web(&agent).await;
        until_both_print(resolved).await;
        until_prints(&print_own_dns_result, unresolved).await;
        let resolv_conf = std::fs::read_to_string(agent.path().join("data/client/resolv.conf")).unwrap();
        assert_eq!(query_all_servers(&resolv_conf), [0, 0], "{resolv_conf}");
        let nsenter = format!("nsenter --net=$(ls {}/data/client/networks/*/namespace)", agent.path().display());
        until_prints(&format!("{nsenter} curl -sS 172.26.64.1:8500/v1/catalog/services"), "\"web\"").await;

        agent.kill();
        until_both_print(unresolved).await;
        agent.restart().await;
        until_both_print(resolved).await;

        upstream.abort();
        upstream.await.unwrap_err();
        UdpSocket::bind("0.0.0.0:53").expect("port 53 is free");
        TcpListener::bind("0.0.0.0:53").expect("port 53 is free");
        for job in ["host", "bridge", "own", "web"] {
            agent.ctl(&["job", "stop", "-detach", job]).await.expect_ok();
            until_allocation_status(&agent, job, "complete").await;
        }
        agent.interrupt();
        let firewall_rules = sh("nft list tables; iptables -S INPUT").unwrap();
        assert!(!firewall_rules.contains("nomadd_dns") && !firewall_rules.contains("DNAT"), "{firewall_rules}");
    });
}

#[test]
fn a_container_on_the_hosts_network_waits_for_a_service_with_nslookup() {
    on_isolated_host(|agent| async move {
        let registry = Registry::start().await;
        let image = registry.push("busybox:1", "true", &[]);
        let script = "until busybox nslookup web.service.consul; do sleep 0.2; done";
        let config =
            format!("image = {image:?}\nnetwork_mode = \"host\"\ncommand = \"sh\"\nargs = [\"-c\", {script:?}]");
        let task = format!("task \"t\" {{\ndriver = \"docker\"\nconfig {{\n{config}\n}}\n}}");
        run_job(&agent, "await", &format!("job \"await\" {{\ntype = \"batch\"\ngroup \"g\" {{\n{task}\n}}\n}}")).await;
        until_allocation_status(&agent, "await", "running").await;
        until_prints(&format!("cat {}/data/alloc/*/alloc/logs/t.stdout.0", agent.path().display()), "NXDOMAIN").await;
        run_web(&agent).await;
        until_allocation_status(&agent, "await", "complete").await;
    });
}

#[test]
fn consul_api_releases_its_port_to_a_job() {
    on_isolated_host(|agent| async move {
        until_prints("curl -sS 127.0.0.1:8500/v1/agent/self", "\"Datacenter\":\"dc1\"").await;
        run_job(&agent, "web", &WEB_JOB.replace("port \"http\" {}", "port \"http\" { static = 8500 }")).await;
        until_prints("curl -sS 127.0.0.1:8500/page", "served").await;
        until_prints("busybox nslookup -type=srv web.service.consul 127.0.0.1:8600", " 8500 7f000001.addr").await;
        assert_eq!(agent.log().matches("a job uses that port").count(), 1, "{}", agent.log());
    });
}

#[test]
#[ignore = "slow: needs consul-template"]
fn consul_template_follows_a_service() {
    let Some(program) = find_program("consul-template") else { return };
    on_isolated_host(|agent| async move {
        let template = "[{{ range service \"web\" }}{{ .Address }}:{{ .Port }} {{ .Status }}{{ end }}] \
                        {{ range services }}{{ .Name }}{{ end }} {{ with node }}{{ .Node.Datacenter }}{{ end }} \
                        {{ len nodes }} {{ datacenters }}";
        agent.write_file("in", template);
        let _running =
            spawn_program(&program, &["-consul-addr", "127.0.0.1:8500", "-template", "in:out"], agent.path());
        let print_output = format!("cat {}/out", agent.path().display());
        until_prints(&print_output, "[]  dc1 1 [dc1]").await;
        let address = run_web(&agent).await;
        until_prints(&print_output, &format!("[{address} passing] web dc1 1 [dc1]")).await;
        sh(&format!("rm {}/data/alloc/*/t/local/page", agent.path().display())).unwrap();
        until_prints(&print_output, "[] web dc1 1 [dc1]").await;
    });
}

#[test]
#[ignore = "slow: needs Traefik"]
fn traefik_routes_to_a_service() {
    let Some(program) = find_program("traefik") else { return };
    on_isolated_host(|agent| async move {
        let arguments = [
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            "--entryPoints.web.address=127.0.0.1:8080",
            "--providers.consulCatalog.watch=true",
        ];
        let _running = spawn_program(&program, &arguments, agent.path());
        until_prints("curl -sS 127.0.0.1:8080/page", "404").await;
        run_web(&agent).await;
        until_prints("curl -sS 127.0.0.1:8080/page", "served").await;
    });
}

#[test]
#[ignore = "slow: needs Prometheus"]
fn prometheus_discovers_a_service() {
    let Some(program) = find_program("prometheus") else { return };
    on_isolated_host(|agent| async move {
        let discovery = "{server: '127.0.0.1:8500', tags: [blue], refresh_interval: 1s}";
        agent.write_file(
            "prometheus.yml",
            &format!("scrape_configs: [{{job_name: all, consul_sd_configs: [{discovery}]}}]"),
        );
        let _running = spawn_program(&program, &["--web.listen-address=127.0.0.1:9090"], agent.path());
        let (address, targets) = (run_web(&agent).await, "curl -sS 127.0.0.1:9090/api/v1/targets");
        until_prints(targets, &format!("\"scrapeUrl\":\"http://{address}/metrics\"")).await;
        until_prints(targets, "\"__meta_consul_health\":\"passing\"").await;
    });
}

#[test]
#[ignore = "slow: needs the consul binary"]
fn external_consul_keeps_its_ports_and_resolves_consul_names_for_tasks() {
    let Some(consul) = find_program("consul") else { return nomadd_testkit::skip("consul is not installed") };
    on_isolated_host_with("consul {\n  address = \"127.0.0.1:8500\"\n}\n", |agent| async move {
        tokio::spawn(serve_upstream(tokio::net::UdpSocket::bind((UPSTREAM_DNS, 53)).await.unwrap()));
        // Consul binds 8500 and 8600 after the agent has started, so the agent holds neither.
        let arguments = ["agent", "-dev", "-bind", "127.0.0.1", "-hcl", "disable_update_check = true"];
        let _consul = spawn_program(&consul, &arguments, agent.path());
        let service = r#"{"Name": "web", "Address": "192.0.2.9", "Port": 80}"#;
        let register = format!("curl -sSf -X PUT -d '{service}' 127.0.0.1:8500/v1/agent/service/register && echo done");
        until_prints(&register, "done").await;
        let print_resolved = run_resolver_task(&agent, "host", "").await;
        until_prints(&print_resolved, "web=192.0.2.9 outside=192.0.2.7.").await;
    });
}
