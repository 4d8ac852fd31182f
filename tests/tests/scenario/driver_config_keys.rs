//! Config keys of Nomad's docker and podman drivers, as real jobs write them.

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, wait_until};

use super::containers::{run_for_output, skip_without_docker, to_docker_job};
use super::jobs;

const PLUGIN: &str = r#"plugin "docker" {
  config {
    allow_caps = ["net_admin"]
    volumes {
      enabled      = true
      selinuxlabel = "z"
    }
  }
}
"#;

/// A `mount` block for the volume driver `local`.
fn local_volume(target: &str, kind: &str, device: &str, options: &str) -> String {
    let options = format!("options {{\n type = \"{kind}\"\n device = \"{device}\"\n o = \"{options}\"\n}}");
    format!(
        "mount {{\n type = \"volume\"\n source = \"v\"\n target = \"{target}\"\n volume_options {{\n driver_config {{\n{options}\n}}\n}}\n}}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_key_syntax_and_volume_mounts_apply_to_the_container() {
    let agent = Agent::start(&["-dev"], PLUGIN).await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("keys:1", "mkdir seeded; echo seed > seeded/file", &[]);
    let keys = r#"userns = "keep-id:uid=33,gid=34"
        socket = "default"
        shm_size = "32m"
        devices = ["/dev/zero:/dev/nothing:rw"]
        tmpfs = ["/scratch:rw,size=16m"]
        volumes = ["local/data:/data:ro:rprivate"]"#;
    let script = "id -u; id -g; df -k /dev/shm /scratch | awk 'NR > 1 { print $2 }'; head -c 3 /dev/nothing | wc -c
        grep -c ' /data .* ro,' /proc/mounts";
    let job = to_docker_job(&jobs::batch_hcl("podman", 1, script), &image, keys).replace("\"docker\"", "\"podman\"");
    assert_eq!(
        run_for_output(&agent, "podman", &job).await.split_whitespace().collect::<Vec<_>>(),
        ["33", "34", "32768", "16384", "3", "1"]
    );

    let host_dir = agent.path().join("share");
    std::fs::create_dir(&host_dir).unwrap();
    agent.write_file("share/file", "shared\n");
    let keys = [
        local_volume("/seeded", "tmpfs", "tmpfs", "size=8m"),
        local_volume("/share", "none", host_dir.to_str().unwrap(), "bind,ro"),
        "mount {\n type = \"volume\"\n target = \"/anonymous\"\n}\nnetwork_mode = \"none\"\ncap_add = [\"net_admin\"]"
            .to_owned(),
    ];
    let script =
        "cat /seeded/file /share/file; df -k /seeded | awk 'NR > 1 { print $2 }'; touch /share/x || echo read-only
        touch /anonymous/x && echo written; if [ -c /dev/net/tun ]; then true < /dev/net/tun && echo tun; fi";
    let printed = run_for_output(
        &agent,
        "volumes",
        &to_docker_job(&jobs::batch_hcl("volumes", 1, script), &image, &keys.concat()),
    )
    .await;
    let tun = if std::path::Path::new("/dev/net/tun").exists() { "\ntun" } else { "" };
    assert_eq!(printed.trim(), format!("seed\nshared\n8192\nread-only\nwritten{tun}"));
    let id = agent.allocations("volumes").await[0]["ID"].as_str().unwrap().to_owned();
    wait_until("the container's file systems are unmounted", || async {
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        if mounts.contains(&format!("/mounts/{id}")) { Err(mounts) } else { Ok(()) }
    })
    .await;
    assert!(host_dir.join("file").exists(), "the files of a bind-mounted directory outlive the container");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_config_is_checked_without_an_agent() {
    let stopped = Agent::prepare(&["-dev"], "");
    let validate = |keys: &str| {
        stopped.write_file("job.nomad.hcl", &to_docker_job(&jobs::batch_hcl("j", 1, "true"), "busybox:1", keys));
        stopped.ctl(&["job", "validate", "job.nomad.hcl"])
    };
    validate("shm_size = \"64m\"").await.expect_ok();
    for (keys, expected) in
        [("shm_sise = 1", "did you mean \"shm_size\""), ("userns = \"auto\"", "use \"host\" or \"keep-id\"")]
    {
        let refused = validate(keys).await.expect_code(1);
        assert!(format!("{}{}", refused.stdout, refused.stderr).contains(expected), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_of_another_user_has_that_users_home_and_name() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    for driver in ["raw_exec", "exec"] {
        let script = "test \"$HOME\" = ~daemon && echo $USER $LOGNAME";
        let job = jobs::batch_hcl(driver, 1, script)
            .replace("driver = \"raw_exec\"", &format!("driver = \"{driver}\"\nuser = \"daemon\""));
        assert_eq!(run_for_output(&agent, driver, &job).await.trim(), "daemon daemon");
    }
}
