//! Two Elasticsearch deployments, on a server and two clients in their own network namespace: "the scenario"
//! (third-party Nomad files in `shared/scenarios/elasticsearch`) and `examples/elasticsearch`.
//!
//! Only images and limits are replaced in the job files. The quick test uses a fake Elasticsearch; the slow ones use
//! the real one.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nomadd_tests::agent::binary_path;
use nomadd_tests::image::Registry;
use nomadd_tests::wait::wait_until_with_timeout;
use nomadd_tests::{Agent, cluster, scenarios, wait_until};
use serde_json::Value;

const VOLUMES: [&str; 6] = ["es-master-0", "es-master-1", "es-master-2", "es-data-0", "es-data-1", "es-kibana"];
const ADDRESSES_TEMPLATE: &str = "{{ range service \"es-req\" }}{{ .Address }}:{{ .Port }}\n{{ end }}";
/// Five JVMs start on two cores.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(600);

/// Builds a fake Elasticsearch, which serves its volume on both ports.
const FAKE_ELASTICSEARCH: &str = r#"mkdir -p opt/elasticsearch/bin opt/elasticsearch/config srv
cat > opt/elasticsearch/bin/elasticsearch <<'END'
#!/bin/sh
for argument; do
  case $argument in
    -Ehttp.port=*) http=${argument#*=} ;;
    -Etransport.tcp.port=*) transport=${argument#*=} ;;
  esac
done
cp config/elasticsearch.yml /srv/index.html
httpd -p "127.0.0.1:$transport" -h /srv
trap 'exit 0' TERM
httpd -f -p "127.0.0.1:$http" -h /srv &
wait
END
chmod +x opt/elasticsearch/bin/elasticsearch"#;

/// Builds a fake Kibana, which serves the response of the Elasticsearch named in its rendered `kibana.yml`.
const FAKE_KIBANA: &str = r#"mkdir -p opt/kibana/bin opt/kibana/config srv
cat > opt/kibana/bin/kibana <<'END'
#!/bin/sh
until wget -q -O /srv/index.html "$(grep -o 'http://.*' config/kibana.yml)/"; do sleep 1; done
trap 'exit 0' TERM
httpd -f -p "$4" -h /srv &
wait
END
chmod +x opt/kibana/bin/kibana"#;

fn repo_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs a test on a thread with its own network namespace, which every process it starts inherits.
fn in_network_namespace<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let thread = std::thread::spawn(|| {
        if let Err(error) = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET) {
            return eprintln!("SKIPPED: cannot create a network namespace: {error}");
        }
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test());
    });
    assert!(thread.join().is_ok(), "the test thread panicked");
}

struct Fixture {
    clients: Vec<Agent>,
    server: Agent,
    registry: Registry,
    storage: tempfile::TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let mut server = cluster::prepare_server("server", 1, "");
        server.restart().await;
        let mut clients = Vec::new();
        for number in 0..2 {
            let (host, min_port) = (cluster::unique_address(), 20_000 + number * 5000);
            let configuration = format!(
                "name = \"client-{number}\"\nbind_addr = \"{host}\"\nclient {{\n  enabled = true\n  network_interface = \"lo\"\n  \
                 servers = [\"{}\"]\n  min_dynamic_port = {min_port}\n  max_dynamic_port = {}\n  memory_total_mb = 4500\n  \
                 max_kill_timeout = \"300s\"\n}}\nplugin \"raw_exec\" {{\n  config {{\n    enabled = true\n  }}\n}}\n\
                 discovery {{\n  dns_address = \"127.0.0.1:{}\"\n  consul_api_address = \"127.0.0.1:{}\"\n  \
                 recursors = [\"127.0.0.1:5353\"]\n  systemd_resolved = false\n}}\n",
                server.rpc_address(),
                min_port + 4999,
                8600 + number,
                8500 + number,
            );
            let mut client = Agent::prepare_at(&host, &[], &configuration);
            client.restart().await;
            clients.push(client);
        }
        wait_until("both nodes are ready", || async {
            let nodes = server.ctl(&["node", "status"]).await.stdout;
            if nodes.matches(" ready").count() == 2 { Ok(()) } else { Err(nodes) }
        })
        .await;
        Self { clients, server, registry: Registry::start().await, storage: tempfile::tempdir().unwrap() }
    }

    fn push_real_image(&self, install_dir: &str) -> String {
        let script = format!("{} . {install_dir}", repo_root().join("packaging/install-elasticsearch").display());
        let start = format!("{install_dir}/bin/elasticsearch");
        let config = ["--config.workingdir", install_dir, "--config.user", "1000:0", "--config.cmd", &start];
        self.registry.push("elasticsearch:7.12.1", &script, &config)
    }

    /// Runs the test CSI plugin under the scenario's plugin ID, and registers the scenario's volumes.
    async fn register_volumes(&self, specification: &str) {
        let plugin = format!(
            r#"job "plugin" {{
              type = "system"
              group "g" {{
                task "t" {{
                  driver = "raw_exec"
                  config {{
                    command = "{}"
                    args = ["--root", "{}", "--node-id", "${{node.unique.id}}", "--create-unknown", "--mode", "777"]
                  }}
                  csi_plugin {{
                    id = "ceph-csi"
                    type = "monolith"
                  }}
                  resources {{
                    memory = 64
                  }}
                }}
              }}
            }}"#,
            binary_path("nomadd-csi-plugin").display(),
            self.storage.path().display(),
        );
        self.run_job("plugin.nomad", &plugin).await;
        wait_until("the plugin is healthy on both nodes", || async {
            let plugins = self.server.get("/v1/plugins?type=csi").await;
            if plugins[0]["NodesHealthy"] == 2 && plugins[0]["ControllersHealthy"] == 2 { Ok(()) } else { Err(plugins) }
        })
        .await;
        self.server.ctl(&["namespace", "apply", "elasticsearch"]).await.expect_ok();
        for (number, name) in VOLUMES.into_iter().enumerate() {
            let text =
                specification.replace("es-master-0", name).replace("cacacacacae2", &format!("cacacacacae{number}"));
            self.server.write_file("volume.hcl", &text);
            self.server.ctl(&["volume", "register", "-namespace", "elasticsearch", "volume.hcl"]).await.expect_ok();
        }
        let listed = self.server.ctl(&["volume", "status", "-namespace", "elasticsearch"]).await.expect_ok();
        assert!(VOLUMES.iter().all(|name| listed.contains(name)), "{listed}");
    }

    async fn run_job(&self, file: &str, text: &str) {
        self.server.write_file(file, text);
        self.server.ctl(&["job", "run", "-detach", file]).await.expect_ok();
    }

    /// Purges a job and waits until its allocations are terminal.
    async fn purge(&self, namespace: &str, job: &str) {
        self.server.ctl(&["job", "stop", "-namespace", namespace, "-purge", "-detach", job]).await.expect_ok();
        wait_until("the job's allocations are terminal", || async {
            let allocations = self.server.get(&format!("/v1/allocations?namespace={namespace}")).await;
            let is_live = |allocation: &&Value| {
                allocation["JobID"] == job && matches!(allocation["ClientStatus"].as_str(), Some("running" | "pending"))
            };
            allocations.as_array().unwrap().iter().find(is_live).map_or(Ok(()), |live| Err(live.clone()))
        })
        .await;
    }

    /// The addresses of Elasticsearch's HTTP service `es-req`, as `template render` prints them, once five pass their
    /// checks.
    async fn until_five_addresses(&self) -> Vec<String> {
        self.server.write_file("addresses.tpl", ADDRESSES_TEMPLATE);
        wait_until_with_timeout(STARTUP_TIMEOUT, "five instances pass their checks", || async {
            let rendered = self.server.ctl(&["template", "render", "addresses.tpl"]).await.expect_ok();
            let mut addresses: Vec<String> = rendered.lines().map(str::to_owned).collect();
            addresses.sort();
            if addresses.len() == 5 {
                return Ok(addresses);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            Err(self.server.ctl(&["job", "why", "-namespace", "*", "elasticsearch"]).await)
        })
        .await
    }

    /// The address of an Elasticsearch node, once the cluster of five is green.
    async fn wait_until_green(&self) -> String {
        wait_until_with_timeout(STARTUP_TIMEOUT, "the cluster is green with five nodes", || async {
            let address = self.until_five_addresses().await.remove(0);
            let health = curl(&[&format!("{address}/_cluster/health?wait_for_status=green&wait_for_nodes=5")]).await?;
            if health.contains(r#""status":"green""#) && health.contains(r#""number_of_nodes":5"#) {
                Ok(address)
            } else {
                Err(health)
            }
        })
        .await
    }

    /// Runs the Kibana job and returns what it got from Elasticsearch.
    async fn run_kibana(&self, job: &str) -> String {
        self.run_job("kibana.nomad", job).await;
        wait_until("Kibana has reached Elasticsearch", || curl(&["127.0.0.1:5601/"])).await
    }

    /// Stops every job, so that no volume stays mounted below the agents' directories. Checks that no log contains a
    /// panic or the volumes' secret key (`AQAvo5Jg…`).
    async fn shut_down(self, namespace: &str, jobs: &[&str]) {
        for job in jobs {
            self.purge(namespace, job).await;
        }
        wait_until("every claim is released", || async {
            let volumes = self.server.get("/v1/volumes?type=csi&namespace=*").await;
            let is_free = |volume: &Value| volume["CurrentWriters"] == 0;
            if volumes.as_array().unwrap().iter().all(is_free) { Ok(()) } else { Err(volumes) }
        })
        .await;
        for agent in self.clients.iter().chain([&self.server]) {
            let log = agent.log();
            assert!(!log.contains("panicked") && !log.contains("AQAvo5Jg"), "{log}");
        }
    }
}

async fn curl(arguments: &[&str]) -> Result<String, String> {
    let mut command = tokio::process::Command::new("curl");
    let output = command.args(["-sSf", "--noproxy", "*", "-m", "60"]).args(arguments).output().await.unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// The scenario's three files.
struct ScenarioFiles {
    elasticsearch: String,
    kibana: String,
    volume: String,
}

impl ScenarioFiles {
    fn read() -> Option<Self> {
        let read = |name: &str| scenarios::read_scenario(&format!("elasticsearch/{name}"));
        Some(Self {
            elasticsearch: read("elasticsearch.nomad")?,
            kibana: read("kibana.nomad")?,
            volume: read("es-volume-master-0.hcl")?,
        })
    }

    /// Substitutes the test's images, and lowers the limits to what this host can grant.
    fn adapt(&mut self, fixture: &Fixture, elasticsearch_image: &str) {
        let kibana_image = fixture.registry.push("kibana:7.12.1", FAKE_KIBANA, &["--config.workingdir", "/opt/kibana"]);
        let limit = |flag: &str, factor: u64| {
            let output = Command::new("bash").args(["-c", &format!("ulimit -H {flag}")]).output().unwrap();
            String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().ok().map(|limit| limit * factor)
        };
        let memlock = limit("-l", 1024).map_or("-1".to_owned(), |limit| limit.to_string());
        let [nofile, nproc] = ["-n", "-u"].map(|flag| limit(flag, 1).unwrap_or(u64::MAX).min(65536));
        for text in [&mut self.elasticsearch, &mut self.kibana] {
            *text = text
                .replace("mykidong/elasticsearch:7.12.1", elasticsearch_image)
                .replace("mykidong/kibana:7.12.1", &kibana_image)
                .replace("busybox:1.28", &kibana_image)
                .replace("memlock = \"-1\"", &format!("memlock = \"{memlock}\""))
                .replace("nofile = \"65536\"", &format!("nofile = \"{nofile}\""))
                .replace("nproc = \"65536\"", &format!("nproc = \"{nproc}\""));
        }
    }
}

async fn index_documents(address: &str) {
    for number in 0..3 {
        let url = format!("{address}/notes/_doc/{number}?refresh=true");
        curl(&["-XPUT", "-H", "Content-Type: application/json", "-d", r#"{"text": "kept"}"#, &url]).await.unwrap();
    }
}

async fn expect_documents(address: &str) {
    wait_until("the three documents are found", || async {
        let count = curl(&[&format!("{address}/notes/_count?q=text:kept")]).await?;
        if count.contains(r#""count":3"#) { Ok(()) } else { Err(count) }
    })
    .await;
}

#[test]
fn scenario_runs_with_a_fake_elasticsearch() {
    let Some(mut files) = ScenarioFiles::read() else { return };
    in_network_namespace(|| async move {
        let fixture = Fixture::start().await;
        let image = fixture.registry.push(
            "elasticsearch:7.12.1",
            FAKE_ELASTICSEARCH,
            &["--config.workingdir", "/opt/elasticsearch"],
        );
        files.adapt(&fixture, &image);
        fixture.register_volumes(&files.volume).await;
        fixture.run_job("elasticsearch.nomad", &files.elasticsearch).await;
        // The other Elasticsearch nodes are restarted when the first master appears in their template.
        wait_until("all five nodes have the first master as their seed", || async {
            let mut seeds = Vec::new();
            for address in fixture.until_five_addresses().await {
                let configuration = curl(&[&address]).await?;
                let seed = configuration.split("seed_hosts:\n    - ").nth(1).and_then(|rest| rest.lines().next());
                seeds.push(seed.ok_or(configuration.clone())?.to_owned());
            }
            if seeds.iter().all(|seed| *seed == seeds[0]) { Ok(()) } else { Err(seeds.join(" ")) }
        })
        .await;
        assert!(fixture.run_kibana(&files.kibana).await.contains("name: my-cluster"));

        let allocations = fixture.server.get("/v1/job/elasticsearch/allocations?namespace=elasticsearch").await;
        let data =
            allocations.as_array().unwrap().iter().find(|allocation| allocation["TaskGroup"] == "data-1").unwrap();
        let id = data["ID"].as_str().unwrap();
        fixture
            .server
            .ctl(&["alloc", "exec", "-namespace", "elasticsearch", id, "sh", "-c", "echo kept > /srv/document"])
            .await
            .expect_ok();
        fixture.purge("elasticsearch", "kibana").await;
        fixture.purge("elasticsearch", "elasticsearch").await;
        fixture.run_job("elasticsearch.nomad", &files.elasticsearch).await;
        wait_until("exactly one node has the document", || async {
            let mut found = Vec::new();
            for address in fixture.until_five_addresses().await {
                found.extend(curl(&[&format!("{address}/document")]).await);
            }
            if found == ["kept\n"] { Ok(()) } else { Err(found) }
        })
        .await;
        fixture.shut_down("elasticsearch", &["elasticsearch"]).await;
    });
}

#[test]
#[ignore = "slow: five real Elasticsearch nodes, twice"]
fn the_scenario_runs_with_the_real_elasticsearch() {
    let Some(mut files) = ScenarioFiles::read() else { return };
    in_network_namespace(|| async move {
        let fixture = Fixture::start().await;
        files.adapt(&fixture, &fixture.push_real_image("/opt/elasticsearch"));
        fixture.register_volumes(&files.volume).await;
        fixture.run_job("elasticsearch.nomad", &files.elasticsearch).await;
        index_documents(&fixture.wait_until_green().await).await;

        let mut consul_template = tokio::process::Command::new("consul-template");
        consul_template.args(["-once", "-consul-addr=127.0.0.1:8500", "-template=addresses.tpl:addresses"]);
        assert!(consul_template.current_dir(fixture.server.path()).status().await.unwrap().success());
        let rendered = std::fs::read_to_string(fixture.server.path().join("addresses")).unwrap();
        let mut from_consul_template: Vec<&str> = rendered.lines().collect();
        from_consul_template.sort_unstable();
        assert_eq!(from_consul_template, fixture.until_five_addresses().await);
        assert!(fixture.run_kibana(&files.kibana).await.contains("7.12.1"));

        fixture.purge("elasticsearch", "kibana").await;
        fixture.purge("elasticsearch", "elasticsearch").await;
        fixture.run_job("elasticsearch.nomad", &files.elasticsearch).await;
        expect_documents(&fixture.wait_until_green().await).await;
        assert!(fixture.run_kibana(&files.kibana).await.contains("7.12.1"));
        fixture.shut_down("elasticsearch", &["kibana", "elasticsearch"]).await;
    });
}

#[test]
#[ignore = "slow: five real Elasticsearch nodes, twice"]
fn example_keeps_its_documents_in_automatically_created_volumes() {
    in_network_namespace(|| async {
        let fixture = Fixture::start().await;
        let image = format!("image={}", fixture.push_real_image("/usr/share/elasticsearch"));
        let job = repo_root().join("examples/elasticsearch/elasticsearch.nomad.hcl");
        let run = ["job", "run", "-detach", "-var", &image, job.to_str().unwrap()];
        fixture.server.ctl(&run).await.expect_ok();
        index_documents(&fixture.wait_until_green().await).await;
        fixture.purge("default", "elasticsearch").await;
        fixture.server.ctl(&run).await.expect_ok();
        expect_documents(&fixture.wait_until_green().await).await;
        assert_eq!(fixture.server.get("/v1/volumes?type=host").await.as_array().unwrap().len(), 5);
        fixture.shut_down("default", &["elasticsearch"]).await;
    });
}
