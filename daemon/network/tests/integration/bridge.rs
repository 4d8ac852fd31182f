//! Bridge networks: setup, connectivity and cleanup. Each test runs in a new network namespace that acts as the host,
//! at 10.99.0.1.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use nomadd_network::{Mode, RestoredNetwork};

use crate::support::{NO_LEFTOVERS, TestHost, attach_request, in_new_namespace, port_mapping, sh, sh_in_namespace};

/// A server in a namespace that sends its name to every client. It is killed on drop.
struct Greeter(std::process::Child);

impl Greeter {
    fn start(namespace: &std::path::Path, port: u16, greeting: &str) -> Self {
        let script = format!(
            "import socket as s\nl=s.socket(); l.setsockopt(s.SOL_SOCKET,s.SO_REUSEADDR,1); l.bind(('', {port})); l.listen()\n\
             while True:\n  c,_=l.accept(); c.recv(9999); c.sendall(b'{greeting}'); c.close()"
        );
        let netns_flag = format!("--net={}", namespace.display());
        let child =
            std::process::Command::new("nsenter").args([&netns_flag, "python3", "-c", &script]).spawn().unwrap();
        Self(child)
    }
}

impl Drop for Greeter {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Waits for a listener at the address and returns what it sends.
fn read_greeting(address: &str) -> String {
    let address: SocketAddr = address.parse().unwrap();
    for _ in 0..1200 {
        let mut greeting = String::new();
        if let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) {
            drop(stream.write_all(b"who\n"));
            if stream.read_to_string(&mut greeting).is_ok() && !greeting.is_empty() {
                return greeting;
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("no response from {address}")
}

#[test]
fn host_port_is_forwarded_and_teardown_is_complete() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let mut network_request = attach_request("a-1", Mode::Bridge);
        network_request.ports = vec![port_mapping(28_080, 80)];
        let attachment = networks.attach(&network_request).await.unwrap();
        assert!(attachment.address.starts_with("172.26.64."), "{attachment:?}");
        assert_eq!(attachment.interface, "eth0");
        let namespace = attachment.namespace.clone().unwrap();
        let output = sh_in_namespace(&namespace, "ip -br addr");
        assert!(
            output.contains("lo ") && output.contains("127.0.0.1/8") && output.contains(&attachment.address),
            "{output}"
        );
        let hosts_mount = attachment.file_mounts.iter().find(|(_, target)| target.ends_with("hosts")).unwrap();
        let text = std::fs::read_to_string(&hosts_mount.0).unwrap();
        assert!(
            text.contains(&format!("{} web", attachment.address)) && text.contains("172.26.64.1 _gateway\n"),
            "{text}"
        );

        let _greeter = Greeter::start(&namespace, 80, "hello");
        assert_eq!(read_greeting("10.99.0.1:28080"), "hello");
        assert_eq!(read_greeting("127.0.0.1:28080"), "hello");
        assert_eq!(read_greeting(&format!("{}:80", attachment.address)), "hello");

        drop(_greeter);
        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
        networks.detach("a-1").await.unwrap();
    });
}

#[test]
fn traffic_to_a_host_loopback_listener_is_not_forwarded() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let host_listener = std::net::TcpListener::bind("127.0.0.1:28082").unwrap();
        let host_listener = std::thread::spawn(move || {
            let (mut stream, _) = host_listener.accept().unwrap();
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(b"outside").unwrap();
        });
        let mut network_request = attach_request("a-1", Mode::Bridge);
        network_request.ports = vec![port_mapping(28_082, 80)];
        let attachment = networks.attach(&network_request).await.unwrap();
        let greeter = Greeter::start(attachment.namespace.as_ref().unwrap(), 80, "inside");
        assert_eq!(read_greeting("10.99.0.1:28082"), "inside");
        assert_eq!(read_greeting("127.0.0.1:28082"), "outside");

        host_listener.join().unwrap();
        drop(greeter);
        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn namespace_cannot_reach_the_hosts_loopback() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let mut network_request = attach_request("a-1", Mode::Bridge);
        // The kernel accepts loopback-addressed packets from the bridge only once a port is mapped.
        network_request.ports = vec![port_mapping(28_083, 80)];
        let attachment = networks.attach(&network_request).await.unwrap();
        let host_listener = UdpSocket::bind("0.0.0.0:28084").unwrap();
        host_listener.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        // Bind to the interface, so that packets do not stay on the namespace's own loopback.
        let script = "import socket as s\n\
             c=s.socket(s.AF_INET, s.SOCK_DGRAM); c.setsockopt(s.SOL_SOCKET, s.SO_BINDTODEVICE, b'eth0')\n\
             for host in ('127.0.0.1', '172.26.64.1'): c.sendto(host.encode(), (host, 28084))";
        let netns_flag = format!("--net={}", attachment.namespace.as_ref().unwrap().display());
        let status =
            std::process::Command::new("nsenter").args([netns_flag.as_str(), "python3", "-c", script]).status();
        assert!(status.unwrap().success());
        let mut first_packet = [0; 64];
        let (length, _) = host_listener.recv_from(&mut first_packet).unwrap();
        assert_eq!(String::from_utf8_lossy(&first_packet[..length]), "172.26.64.1");

        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn namespaces_have_separate_addresses_and_loopbacks() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let (first, second) = (attach_request("a-1", Mode::Bridge), attach_request("a-2", Mode::Bridge));
        let (first, second) = tokio::join!(networks.attach(&first), networks.attach(&second));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_ne!(first.address, second.address);
        let (first_namespace, second_namespace) = (first.namespace.clone().unwrap(), second.namespace.clone().unwrap());
        let _greeter = Greeter::start(&first_namespace, 80, "first");
        assert_eq!(read_greeting(&format!("{}:80", first.address)), "first");
        let curl = |address: &str| {
            let script = format!("curl -sS --http0.9 --max-time 60 http://{address}:80/ 2>&1 || true");
            sh_in_namespace(&second_namespace, &script)
        };
        assert!(curl(&first.address).contains("first"), "{}", curl(&first.address));
        let refused = curl("127.0.0.1");
        assert!(refused.contains("refused") || refused.contains("connect"), "{refused}");
        networks.detach("a-1").await.unwrap();
        networks.detach("a-2").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn next_agent_restores_networks_and_removes_unused_ones() {
    in_new_namespace(async |test_host: TestHost| {
        let old_agent = test_host.networks(test_host.config());
        let mut network_request = attach_request("kept", Mode::Bridge);
        network_request.ports = vec![port_mapping(28_081, 81)];
        let attachment = old_agent.attach(&network_request).await.unwrap();
        old_agent.attach(&attach_request("gone", Mode::Bridge)).await.unwrap();
        old_agent.attach(&attach_request("unused", Mode::None)).await.unwrap();
        drop(old_agent);

        let new_agent = test_host.networks(test_host.config());
        assert_eq!(new_agent.restore("other"), RestoredNetwork::NotFound);
        let mut ids = new_agent.ids_with_prefix("");
        ids.sort();
        // A network that is restored before `remove_unused` reaches it is not removed.
        let ((), restored) = tokio::join!(new_agent.remove_unused(ids), async { new_agent.restore("kept") });
        assert_eq!(restored, RestoredNetwork::Intact(attachment.clone()));
        assert_eq!(new_agent.restore("gone"), RestoredNetwork::NotFound);
        assert_eq!(new_agent.restore("unused"), RestoredNetwork::NotFound);
        assert_eq!(new_agent.active_attachment("kept").as_ref(), Some(&attachment));
        assert_eq!(new_agent.ports("kept"), network_request.ports);
        let _greeter = Greeter::start(attachment.namespace.as_ref().unwrap(), 81, "still");
        assert_eq!(read_greeting("10.99.0.1:28081"), "still");

        drop(_greeter);
        test_host.simulate_reboot(&attachment);
        assert_eq!(new_agent.restore("kept"), RestoredNetwork::Broken);
        new_agent.detach("kept").await.unwrap();
        test_host.wait_until_clean().await;
    });
}

#[test]
fn network_lost_in_a_reboot_frees_its_address() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let old = networks.attach(&attach_request("old", Mode::Bridge)).await.unwrap();
        test_host.simulate_reboot(&old);
        let new = networks.attach(&attach_request("new", Mode::Bridge)).await.unwrap();
        assert_eq!(new.address, old.address);
        let rules = || sh("iptables -S CNI-FORWARD");
        let rules_before = rules();
        assert!(rules_before.contains(&format!("-s {}/32 -j ACCEPT", new.address)), "{rules_before}");
        networks.detach("old").await.unwrap();
        assert_eq!(rules(), rules_before);
        networks.detach("new").await.unwrap();
        test_host.wait_until_clean().await;
    });
}

#[test]
fn bridge_rules_are_restored_after_a_firewall_reload() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        networks.attach(&attach_request("a-1", Mode::Bridge)).await.unwrap();
        sh("iptables -F && iptables -t mangle -F");
        networks.attach(&attach_request("a-2", Mode::Bridge)).await.unwrap();
        let rules = sh("iptables -S NOMAD-ADMIN");
        assert_eq!(rules.matches("-o nomad").count(), 1, "{rules}");
        let rules = sh("iptables -t mangle -S PREROUTING");
        assert_eq!(rules.matches("-i nomad").count(), 1, "{rules}");
        networks.detach("a-1").await.unwrap();
        networks.detach("a-2").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn mode_none_has_only_a_loopback_interface() {
    in_new_namespace(async |test_host: TestHost| {
        let networks = test_host.networks(test_host.config());
        let attachment = networks.attach(&attach_request("a-1", Mode::None)).await.unwrap();
        let output = sh_in_namespace(attachment.namespace.as_ref().unwrap(), "ip -br addr; ip route");
        assert!(output.starts_with("lo") && output.contains("127.0.0.1/8") && output.lines().count() == 1, "{output}");
        assert_eq!((attachment.address.as_str(), attachment.interface.as_str()), ("", ""));
        let read_port_start = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
        assert_eq!(
            sh_in_namespace(attachment.namespace.as_ref().unwrap(), read_port_start),
            "0",
            "unprivileged users may bind any port"
        );
        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn dual_stack_bridge_assigns_ipv4_and_ipv6_addresses() {
    in_new_namespace(async |test_host: TestHost| {
        let mut config = test_host.config();
        config.bridge.subnet6 = Some("fd00:a110:c8::/64".to_owned());
        let networks = test_host.networks(config);
        let attachment = networks.attach(&attach_request("a-1", Mode::Bridge)).await.unwrap();
        assert!(attachment.address6.starts_with("fd00:a110:c8:"), "{attachment:?}");
        let output = sh_in_namespace(attachment.namespace.as_ref().unwrap(), "ip -6 -br addr show eth0");
        assert!(output.contains(&attachment.address6), "{output}");
        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}

#[test]
fn custom_cni_network_is_set_up_from_its_conflist() {
    in_new_namespace(async |test_host: TestHost| {
        let config = test_host.config();
        std::fs::create_dir_all(&config.config_dir).unwrap();
        let list = serde_json::json!({
            "cniVersion": "0.4.0", "name": "mine",
            "plugins": [{ "type": "ptp", "ipMasq": false, "dns": { "nameservers": ["10.9.9.9"] }, "ipam": {
                "type": "host-local", "dataDir": config.bridge.ipam_dir, "subnet": "172.26.200.0/24" } }],
        });
        std::fs::write(config.config_dir.join("mine.conflist"), list.to_string()).unwrap();
        let networks = test_host.networks(config);
        let attachment = networks.attach(&attach_request("a-1", Mode::Cni("mine".to_owned()))).await.unwrap();
        assert!(attachment.address.starts_with("172.26.200."), "{attachment:?}");
        assert_eq!(attachment.dns.clone().unwrap().servers, Some(vec!["10.9.9.9".to_owned()]));
        let resolv_conf_mount =
            attachment.file_mounts.iter().find(|(_, target)| target.ends_with("resolv.conf")).unwrap();
        assert!(std::fs::read_to_string(&resolv_conf_mount.0).unwrap().contains("nameserver 10.9.9.9"));
        networks.detach("a-1").await.unwrap();
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
        let error = networks.attach(&attach_request("a-2", Mode::Cni("other".to_owned()))).await.unwrap_err();
        assert!(error.to_string().contains("\"other\""), "{error}");
        assert_eq!(test_host.leftovers(), NO_LEFTOVERS);
    });
}
