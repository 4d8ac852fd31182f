//! Bridge networks: setup, connectivity and cleanup.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use nomadd_network::{Mode, RestoredNetwork};

use crate::support::{CLEAN, World, alone, inside, port, request, sh};

/// A server in a namespace that sends its name to every client. It is killed on drop.
struct Greeter(std::process::Child);

impl Greeter {
    fn start(namespace: &std::path::Path, port: u16, word: &str) -> Self {
        let script = format!(
            "import socket as s\nl=s.socket(); l.setsockopt(s.SOL_SOCKET,s.SO_REUSEADDR,1); l.bind(('', {port})); l.listen()\n\
             while True:\n  c,_=l.accept(); c.recv(9999); c.sendall(b'{word}'); c.close()"
        );
        let net = format!("--net={}", namespace.display());
        let child = std::process::Command::new("nsenter").args([&net, "python3", "-c", &script]).spawn().unwrap();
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
fn hear(address: &str) -> String {
    let address: SocketAddr = address.parse().unwrap();
    for _ in 0..1200 {
        let mut word = String::new();
        if let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(2)) {
            drop(stream.write_all(b"who\n"));
            if stream.read_to_string(&mut word).is_ok() && !word.is_empty() {
                return word;
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("nobody answers at {address}")
}

#[test]
fn host_port_is_forwarded_and_teardown_is_complete() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let mut wanted = request("a-1", Mode::Bridge);
        wanted.ports = vec![port(28_080, 80)];
        let attached = networks.attach(&wanted).await.unwrap();
        assert!(attached.address.starts_with("172.26.64."), "{attached:?}");
        assert_eq!(attached.interface, "eth0");
        let namespace = attached.namespace.clone().unwrap();
        let seen = inside(&namespace, "ip -br addr");
        assert!(seen.contains("lo ") && seen.contains("127.0.0.1/8") && seen.contains(&attached.address), "{seen}");
        let hosts = attached.files.iter().find(|(_, target)| target.ends_with("hosts")).unwrap();
        let text = std::fs::read_to_string(&hosts.0).unwrap();
        assert!(
            text.contains(&format!("{} web", attached.address)) && text.contains("172.26.64.1 _gateway\n"),
            "{text}"
        );

        let _greeter = Greeter::start(&namespace, 80, "hello");
        assert_eq!(hear("10.99.0.1:28080"), "hello");
        assert_eq!(hear("127.0.0.1:28080"), "hello");
        assert_eq!(hear(&format!("{}:80", attached.address)), "hello");

        drop(_greeter);
        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
        networks.detach("a-1").await.unwrap();
    });
}

#[test]
fn traffic_to_a_host_loopback_listener_is_not_forwarded() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let program = std::net::TcpListener::bind("127.0.0.1:28082").unwrap();
        let program = std::thread::spawn(move || {
            let (mut stream, _) = program.accept().unwrap();
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(b"outside").unwrap();
        });
        let mut wanted = request("a-1", Mode::Bridge);
        wanted.ports = vec![port(28_082, 80)];
        let attached = networks.attach(&wanted).await.unwrap();
        let greeter = Greeter::start(attached.namespace.as_ref().unwrap(), 80, "inside");
        assert_eq!(hear("10.99.0.1:28082"), "inside");
        assert_eq!(hear("127.0.0.1:28082"), "outside");

        program.join().unwrap();
        drop(greeter);
        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn namespace_cannot_reach_the_hosts_loopback() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let mut wanted = request("a-1", Mode::Bridge);
        // The kernel accepts loopback-addressed packets from the bridge only once a port is mapped.
        wanted.ports = vec![port(28_083, 80)];
        let attached = networks.attach(&wanted).await.unwrap();
        let program = UdpSocket::bind("0.0.0.0:28084").unwrap();
        program.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        // Bind to the interface, so that packets do not stay on the namespace's own loopback.
        let script = "import socket as s\n\
             c=s.socket(s.AF_INET, s.SOCK_DGRAM); c.setsockopt(s.SOL_SOCKET, s.SO_BINDTODEVICE, b'eth0')\n\
             for host in ('127.0.0.1', '172.26.64.1'): c.sendto(host.encode(), (host, 28084))";
        let net = format!("--net={}", attached.namespace.as_ref().unwrap().display());
        let sent = std::process::Command::new("nsenter").args([net.as_str(), "python3", "-c", script]).status();
        assert!(sent.unwrap().success());
        let mut first = [0; 64];
        let (length, _) = program.recv_from(&mut first).unwrap();
        assert_eq!(String::from_utf8_lossy(&first[..length]), "172.26.64.1");

        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn two_namespaces_have_addresses_and_loopbacks_of_their_own() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let (first, second) = (request("a-1", Mode::Bridge), request("a-2", Mode::Bridge));
        let (first, second) = tokio::join!(networks.attach(&first), networks.attach(&second));
        let (first, second) = (first.unwrap(), second.unwrap());
        assert_ne!(first.address, second.address);
        let (one, other) = (first.namespace.clone().unwrap(), second.namespace.clone().unwrap());
        let _greeter = Greeter::start(&one, 80, "first");
        assert_eq!(hear(&format!("{}:80", first.address)), "first");
        let ask = |address: &str| {
            let script = format!("curl -sS --http0.9 --max-time 60 http://{address}:80/ 2>&1 || true");
            inside(&other, &script)
        };
        assert!(ask(&first.address).contains("first"), "{}", ask(&first.address));
        let refused = ask("127.0.0.1");
        assert!(refused.contains("refused") || refused.contains("connect"), "{refused}");
        networks.detach("a-1").await.unwrap();
        networks.detach("a-2").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn next_agent_restores_networks_and_removes_unused_ones() {
    alone(async |world: World| {
        let earlier = world.networks(world.config());
        let mut wanted = request("kept", Mode::Bridge);
        wanted.ports = vec![port(28_081, 81)];
        let attached = earlier.attach(&wanted).await.unwrap();
        earlier.attach(&request("gone", Mode::Bridge)).await.unwrap();
        earlier.attach(&request("lonely", Mode::None)).await.unwrap();
        drop(earlier);

        let later = world.networks(world.config());
        assert_eq!(later.restore("other"), RestoredNetwork::Nothing);
        let mut all = later.ids_with_prefix("");
        all.sort();
        // A network that is reused before the sweep reaches it is kept.
        let ((), kept) = tokio::join!(later.sweep(all), async { later.restore("kept") });
        assert_eq!(kept, RestoredNetwork::Intact(attached.clone()));
        assert_eq!(later.restore("gone"), RestoredNetwork::Nothing);
        assert_eq!(later.restore("lonely"), RestoredNetwork::Nothing);
        assert_eq!(later.current("kept").as_ref(), Some(&attached));
        assert_eq!(later.ports("kept"), wanted.ports);
        let _greeter = Greeter::start(attached.namespace.as_ref().unwrap(), 81, "still");
        assert_eq!(hear("10.99.0.1:28081"), "still");

        drop(_greeter);
        world.boot(&attached);
        assert_eq!(later.restore("kept"), RestoredNetwork::Broken);
        later.detach("kept").await.unwrap();
        world.until_clean().await;
    });
}

#[test]
fn network_lost_in_a_reboot_frees_its_address() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let old = networks.attach(&request("old", Mode::Bridge)).await.unwrap();
        world.boot(&old);
        let new = networks.attach(&request("new", Mode::Bridge)).await.unwrap();
        assert_eq!(new.address, old.address);
        let rules = || sh("iptables -S CNI-FORWARD");
        let whole = rules();
        assert!(whole.contains(&format!("-s {}/32 -j ACCEPT", new.address)), "{whole}");
        networks.detach("old").await.unwrap();
        assert_eq!(rules(), whole);
        networks.detach("new").await.unwrap();
        world.until_clean().await;
    });
}

#[test]
fn bridge_rules_are_restored_after_a_firewall_reload() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        networks.attach(&request("a-1", Mode::Bridge)).await.unwrap();
        sh("iptables -F && iptables -t mangle -F");
        networks.attach(&request("a-2", Mode::Bridge)).await.unwrap();
        let rules = sh("iptables -S NOMAD-ADMIN");
        assert_eq!(rules.matches("-o nomad").count(), 1, "{rules}");
        let rules = sh("iptables -t mangle -S PREROUTING");
        assert_eq!(rules.matches("-i nomad").count(), 1, "{rules}");
        networks.detach("a-1").await.unwrap();
        networks.detach("a-2").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn a_namespace_without_a_network_has_a_loopback_and_no_way_out() {
    alone(async |world: World| {
        let networks = world.networks(world.config());
        let attached = networks.attach(&request("a-1", Mode::None)).await.unwrap();
        let seen = inside(attached.namespace.as_ref().unwrap(), "ip -br addr; ip route");
        assert!(seen.starts_with("lo") && seen.contains("127.0.0.1/8") && seen.lines().count() == 1, "{seen}");
        assert_eq!((attached.address.as_str(), attached.interface.as_str()), ("", ""));
        let first_port = "cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
        assert_eq!(inside(attached.namespace.as_ref().unwrap(), first_port), "0", "all ports are for everybody");
        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn a_bridge_with_both_families_gives_an_address_of_each() {
    alone(async |world: World| {
        let mut config = world.config();
        config.bridge.subnet6 = Some("fd00:a110:c8::/64".to_owned());
        let networks = world.networks(config);
        let attached = networks.attach(&request("a-1", Mode::Bridge)).await.unwrap();
        assert!(attached.address6.starts_with("fd00:a110:c8:"), "{attached:?}");
        let seen = inside(attached.namespace.as_ref().unwrap(), "ip -6 -br addr show eth0");
        assert!(seen.contains(&attached.address6), "{seen}");
        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
    });
}

#[test]
fn an_operators_own_network_is_set_up_by_its_file() {
    alone(async |world: World| {
        let config = world.config();
        std::fs::create_dir_all(&config.configurations).unwrap();
        let list = serde_json::json!({
            "cniVersion": "0.4.0", "name": "mine",
            "plugins": [{ "type": "ptp", "ipMasq": false, "dns": { "nameservers": ["10.9.9.9"] }, "ipam": {
                "type": "host-local", "dataDir": config.bridge.addresses, "subnet": "172.26.200.0/24" } }],
        });
        std::fs::write(config.configurations.join("mine.conflist"), list.to_string()).unwrap();
        let networks = world.networks(config);
        let attached = networks.attach(&request("a-1", Mode::Cni("mine".to_owned()))).await.unwrap();
        assert!(attached.address.starts_with("172.26.200."), "{attached:?}");
        assert_eq!(attached.dns.clone().unwrap().servers, Some(vec!["10.9.9.9".to_owned()]));
        let resolver = attached.files.iter().find(|(_, target)| target.ends_with("resolv.conf")).unwrap();
        assert!(std::fs::read_to_string(&resolver.0).unwrap().contains("nameserver 10.9.9.9"));
        networks.detach("a-1").await.unwrap();
        assert_eq!(world.left(), CLEAN);
        let error = networks.attach(&request("a-2", Mode::Cni("other".to_owned()))).await.unwrap_err();
        assert!(error.to_string().contains("\"other\""), "{error}");
        assert_eq!(world.left(), CLEAN);
    });
}
