//! DNS query redirection, with real nftables rules. Echo sockets mock the agent. `up0` is the test host's uplink
//! interface.

use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nomadd_network::resolver::{BridgeDnsSocket, Config, TaskResolver};
use nomadd_network::{Mode, Networks};

use crate::support::{TestHost, attach_request, in_new_namespace, sh};

const PORT: u16 = 4053;

fn start_resolver_and_networks(test_host: &TestHost) -> (Arc<TaskResolver>, Arc<Networks>) {
    let bridge = BridgeDnsSocket { interface: "nomad".into(), gateway: Ipv4Addr::new(172, 26, 64, 1), port: PORT };
    let host_resolv_conf_path = test_host.directory.path().join("resolv.conf");
    let settings = Config { host_resolv_conf_path, loopback_dns_port: PORT, bridge: Some(bridge), forwarded_ttl: 77 };
    let resolver = Arc::new(TaskResolver::new(settings, test_host.runtime.blocking_pool.clone()));
    let mut config = test_host.config();
    config.discovery.resolver = Some(Arc::clone(&resolver));
    (resolver, test_host.networks(config))
}

/// Sends to every listed server from one socket, as musl does, and expects each packet at the agent.
fn assert_redirected(task: &UdpSocket, agent: &UdpSocket, resolv_conf: &str) {
    let servers = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver ")?.parse::<Ipv4Addr>().ok());
    let servers: Vec<_> = servers.collect();
    assert!(!servers.is_empty(), "{resolv_conf}");
    for socket in [task, agent] {
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    }
    for server in &servers {
        task.send_to(b"?", (*server, 53)).unwrap();
    }
    for server in servers {
        agent.send_to(b"!", agent.recv_from(&mut [0]).unwrap().1).unwrap();
        assert_eq!(task.recv_from(&mut [0]).unwrap().1, (server, 53).into());
    }
}

#[test]
fn redirect_survives_an_agent_restart_and_is_removed_on_stop() {
    in_new_namespace(|test_host| async move {
        sh("ip route add default dev up0");
        let (resolver, networks) = start_resolver_and_networks(&test_host);
        let host_file = networks.host_resolv_conf().await.unwrap();
        let attachment = networks.attach(&attach_request("a", Mode::Bridge)).await.unwrap();
        let namespace = attachment.namespace.as_ref().unwrap();
        let sockets = ["127.0.0.1", "172.26.64.1"].map(|address| UdpSocket::bind((address, PORT)).unwrap());
        let assert_both_redirected = || {
            let bind_ephemeral = || UdpSocket::bind("0.0.0.0:0").unwrap();
            assert_redirected(&bind_ephemeral(), &sockets[0], &fs::read_to_string(&host_file).unwrap());
            let bind_in_namespace =
                || setns(File::open(namespace).unwrap(), CloneFlags::CLONE_NEWNET).map(|()| bind_ephemeral());
            let task_socket = std::thread::scope(|scope| scope.spawn(bind_in_namespace).join()).unwrap().unwrap();
            let text = fs::read_to_string(namespace.with_file_name("resolv.conf")).unwrap();
            assert_redirected(&task_socket, &sockets[1], &text);
        };
        assert_both_redirected();

        resolver.stop().await;
        let remaining_rules = sh("nft list tables; iptables -S INPUT");
        assert!(!remaining_rules.contains("nomadd_dns") && !remaining_rules.contains("DNAT"), "{remaining_rules}");

        let (resolver, networks) = start_resolver_and_networks(&test_host);
        resolver.restore_dns_redirect().await;
        networks.restore_firewall_rules().await;
        assert_both_redirected();
        resolver.stop().await;
        networks.detach("a").await.unwrap();
    });
}
