//! Job files in HCL1.

use nomadd_tests::{Agent, wait_until};

const HCL1_JOB: &str = r#"job "old" {
  datacenters = ["dc1"]
  type = "service"
  group "g" {
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args = ["-c", "env; exec sleep 1000"]
      }
      env {
        "OLD_KEY" = "quoted"
      }
      resources {
        cpu = 10,
        memory = 16,
        network {
          mbits = 10
          port "http" {}
        }
      }
    }
  }
}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn hcl1_job_file_runs() {
    let agent = Agent::dev().await;
    agent.write_file("old.nomad", HCL1_JOB);
    for flags in [&["job", "run", "-detach", "-hcl1", "old.nomad"][..], &["job", "run", "-detach", "old.nomad"]] {
        agent.ctl(flags).await.expect_ok();
    }
    let allocations = agent
        .wait_for_allocations("old", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    assert_eq!(allocations.len(), 1, "the second run of the same file changes nothing");
    let id = allocations[0]["ID"].as_str().unwrap();
    wait_until("the task has printed its environment", || async {
        let logs = agent.ctl(&["alloc", "logs", id]).await;
        let has = |text: &str| logs.stdout.contains(text);
        if has("OLD_KEY=quoted") && has("NOMAD_PORT_http=") { Ok(()) } else { Err(logs) }
    })
    .await;
}
