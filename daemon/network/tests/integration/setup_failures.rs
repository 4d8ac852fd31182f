//! Plugins that fail, hang, print garbage or are missing, and an agent that dies during setup. Each must leave the host
//! clean. A `TestHost` is one test's network namespace and directories.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use nomadd_network::{Mode, RestoredNetwork};

use crate::support::{NO_LEFTOVERS, TestHost, attach_request, in_new_namespace, port_mapping};

/// Far longer than any working plugin takes.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);

/// Sets up a network whose last plugin is this script, with the given plugin timeout, and returns the error.
async fn attach_error_with_portmap(test_host: &TestHost, script: &str, timeout: Duration) -> String {
    let directory = test_host.write_plugin("portmap", script);
    let mut config = test_host.config();
    config.plugin_dirs.insert(0, directory);
    config.plugin_timeout = timeout;
    let networks = test_host.networks(config);
    let mut network_request = attach_request("a-1", Mode::Bridge);
    network_request.ports = vec![port_mapping(28_080, 80)];
    error_chain(&networks.attach(&network_request).await.unwrap_err())
}

/// An error and its causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error} | {}", error_chain(source)),
        None => error.to_string(),
    }
}

#[test]
fn plugin_failure_is_reported_and_rolled_back() {
    in_new_namespace(async |test_host: TestHost| {
        let script = r#"cat >/dev/null; [ "$CNI_COMMAND" = DEL ] && exit 0; echo '{"code":7,"msg":"no more ports","details":"28080"}'; exit 1"#;
        let message = attach_error_with_portmap(&test_host, script, LONG_TIMEOUT).await;
        assert!(message.contains("the CNI plugin \"portmap\" failed: no more ports: 28080"), "{message}");
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn hanging_invalid_or_endless_plugin_is_reported() {
    in_new_namespace(async |test_host: TestHost| {
        let on_add = |script: &str| format!("cat >/dev/null; [ \"$CNI_COMMAND\" = DEL ] && exit 0; {script}");
        for (script, timeout, expected) in [
            (on_add("sleep 1000"), Duration::from_secs(10), "took more than 10 s"),
            (on_add("echo yes"), LONG_TIMEOUT, "returned an invalid result"),
            (on_add("echo '{}'"), LONG_TIMEOUT, "no address"),
            (on_add("exec cat /dev/zero"), LONG_TIMEOUT, "longer than"),
        ] {
            let message = attach_error_with_portmap(&test_host, &script, timeout).await;
            assert!(message.contains(expected), "{script}: {message}");
            assert_eq!(test_host.leftovers(), NO_LEFTOVERS, "{script}");
        }
    });
}

#[test]
fn missing_plugin_error_lists_the_search_path() {
    in_new_namespace(async |test_host: TestHost| {
        let mut config = test_host.config();
        config.plugin_dirs = vec!["/nowhere/cni".into()];
        let error = test_host.networks(config).attach(&attach_request("a-1", Mode::Bridge)).await.unwrap_err();
        let message = error_chain(&error);
        assert!(message.contains("\"bridge\" is missing; looked for in /nowhere/cni"), "{message}");
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn failed_teardown_at_startup_blocks_its_port_and_is_retried() {
    in_new_namespace(async |test_host: TestHost| {
        // `DEL` fails twice, so the first teardown and its immediate retry both fail.
        let script = "cat >/dev/null; [ $CNI_COMMAND = ADD ] && exit 0; echo >>$0.tried; [ $(wc -l <$0.tried) -gt 2 ]";
        let mut config = test_host.config();
        config.plugin_dirs.insert(0, test_host.write_plugin("portmap", script));
        let mut network_request = attach_request("a-1", Mode::Bridge);
        network_request.ports = vec![port_mapping(28_080, 80)];
        test_host.networks(config.clone()).attach(&network_request).await.unwrap();

        let new_agent = test_host.networks(config);
        let concurrent_check = async { new_agent.pending_teardowns_with_port(&BTreeSet::from([28_080])) };
        let ((), pending_teardowns) = tokio::join!(new_agent.remove_unused(vec!["a-1".to_owned()]), concurrent_check);
        assert_eq!(pending_teardowns, [("a-1".to_owned(), 28_080)]);
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn partial_setup_of_a_dead_agent_is_removed() {
    in_new_namespace(async |test_host: TestHost| {
        let directory = test_host.write_plugin(
            "portmap",
            r#"cat >/dev/null; [ "$CNI_COMMAND" = DEL ] && exit 0; echo >$0.hangs; sleep 1000"#,
        );
        let hang_marker = directory.join("portmap.hangs");
        let mut config = test_host.config();
        config.plugin_dirs.insert(0, directory);
        let networks = test_host.networks(config);
        let network_request = attach_request("a-1", Mode::Bridge);
        {
            let attach = networks.attach(&network_request);
            tokio::pin!(attach);
            let plugin_hanging = async {
                while !hang_marker.exists() {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                _ = &mut attach => panic!("the plugin did not hang"),
                () = plugin_hanging => {}
            }
            // Dropped here, as when the agent dies.
        }
        let new_agent = test_host.networks(test_host.config());
        assert_eq!(new_agent.restore("a-1"), RestoredNetwork::Broken);
        new_agent.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
        let attachment = new_agent.attach(&network_request).await.unwrap();
        assert!(!attachment.address.is_empty());
        new_agent.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn teardown_waits_for_or_kills_an_orphaned_plugin() {
    for (work, timeout, expected) in
        [("sleep 2", LONG_TIMEOUT, "ADD\nDEL\n"), ("sleep 1000", Duration::from_secs(10), "DEL\n")]
    {
        in_new_namespace(async move |test_host: TestHost| {
            let script = r#"cat >/dev/null; [ -z "$WORK" ] || { echo; $WORK; }; [ -z "$WORK" -a $CNI_COMMAND = ADD ] || echo $CNI_COMMAND >>$0.done"#;
            let directory = test_host.write_plugin("portmap", script);
            let mut config = test_host.config();
            config.plugin_dirs.insert(0, directory.clone());
            test_host.networks(config.clone()).attach(&attach_request("a-1", Mode::Bridge)).await.unwrap();
            // Start the plugin as an agent would. It signals when it is running.
            let mut orphan = Command::new(directory.join("portmap"))
                .envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", "a-1"), ("WORK", work)])
                .env("CNI_PATH", nomadd_network::plugin::search_path(&config.plugin_dirs))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .process_group(0)
                .spawn()
                .unwrap();
            orphan.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

            config.plugin_timeout = timeout;
            test_host.networks(config).detach("a-1").await.unwrap();
            orphan.wait().unwrap();
            assert_eq!(std::fs::read_to_string(directory.join("portmap.done")).unwrap(), expected);
            assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
        });
    }
}
