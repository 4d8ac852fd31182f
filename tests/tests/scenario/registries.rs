//! The agent's settings for container image registries. Certificates and tokens are tested in `nomadd-image`, the
//! program that pulls images.

use nomadd_tests::Agent;
use nomadd_tests::agent::free_port;
use nomadd_tests::image::Registry;

use super::containers::{run_for_output, skip_without_docker, to_docker_job};
use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn an_image_comes_from_the_mirror_while_its_registry_is_down() {
    let (mirror, down_registry) = (Registry::start().await, format!("127.0.0.1:{}", free_port()));
    let plugin = format!(
        "plugin \"docker\" {{\n  config {{\n    registry_mirrors = [\"{down_registry}=http://{}/cache\"]\n  }}\n}}\n",
        mirror.address
    );
    let agent = Agent::start(&["-dev"], &plugin).await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return;
    }
    mirror.push("cache/app:1", "echo mirrored > etc/motd", &[]);
    let job = to_docker_job(&jobs::batch_hcl("mirrored", 1, "cat /etc/motd"), &format!("{down_registry}/app:1"), "");
    assert_eq!(run_for_output(&agent, "mirrored", &job).await.trim(), "mirrored");
}
