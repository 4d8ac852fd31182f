//! Tests of merging, type checks, unsupported keys and address templates.

mod checks;

use std::net::IpAddr;

use super::*;

fn interfaces() -> Interfaces {
    let interface = |name: &str, address: &str, prefix_len, default_route, loopback| Interface {
        name: name.into(),
        addresses: vec![(address.parse().unwrap(), prefix_len)],
        default_route,
        up: true,
        loopback,
        is_virtual_bridge: false,
    };
    Interfaces(vec![
        interface("lo", "127.0.0.1", 8, false, true),
        interface("eth0", "10.1.2.3", 24, true, false),
        interface("eth1", "192.0.2.7", 24, false, false),
    ])
}

fn source(name: &str, text: &str) -> SourceFile {
    SourceFile { name: name.into(), text: text.into() }
}

fn load_files(files: &[(&str, &str)], flags: &str) -> Result<LoadedConfig, Problems> {
    let sources: Vec<SourceFile> = files.iter().map(|(name, text)| source(name, text)).collect();
    load(Mode::Normal, &sources, &[flags.to_owned()], &interfaces())
}

const SERVER: &str = "data_dir = \"/opt/nomad\"\nserver {\n  enabled = true\n  bootstrap_expect = 1\n}\n";

#[test]
fn defaults_match_nomad() {
    let config = load_files(&[("a.hcl", SERVER)], "").unwrap().config;
    assert_eq!(
        (config.region.as_str(), config.datacenter.as_str(), config.bind_addr.as_str()),
        ("global", "dc1", "0.0.0.0")
    );
    assert_eq!((config.ports.http, config.ports.rpc, config.ports.serf), (4646, 4647, 4648));
    assert_eq!(config.advertise_http, "10.1.2.3:4646");
    let dev = load(Mode::Development, &[], &[], &interfaces()).unwrap().config;
    assert!(dev.server.enabled && dev.client.enabled);
    assert_eq!(dev.http_addresses[0].to_string(), "127.0.0.1:4646");
}

#[test]
fn server_requires_a_reachable_advertise_address() {
    let [lo, private, public] = interfaces().0.try_into().unwrap();
    let docker = Interface { name: "docker0".into(), default_route: false, is_virtual_bridge: true, ..private.clone() };
    let down = Interface { up: false, ..private.clone() };
    let advertised = |interfaces: &[&Interface], text: &str| {
        let interfaces = Interfaces(interfaces.iter().copied().cloned().collect());
        load(Mode::Normal, &[source("a.hcl", text)], &[], &interfaces).map(|loaded| loaded.config.advertise_rpc)
    };
    assert_eq!(advertised(&[&lo, &docker, &down, &public], SERVER).unwrap(), "192.0.2.7:4647");
    let non_default = Interface { default_route: false, ..private };
    let default = Interface { default_route: true, ..public };
    assert_eq!(
        advertised(&[&lo, &default, &non_default], SERVER).unwrap(),
        "10.1.2.3:4647",
        "the private one, as in Nomad"
    );
    let error = advertised(&[&lo, &docker], SERVER).unwrap_err().to_string();
    assert!(error.contains("\"advertise.serf\": this host has no routable address"), "{error}");
    assert_eq!(advertised(&[&lo], &format!("{SERVER}bind_addr = \"127.0.0.1\"\n")).unwrap(), "127.0.0.1:4647");
    let client = "data_dir = \"/opt/nomad\"\nclient {\n  enabled = true\n}\n";
    assert!(advertised(&[&lo], client).is_ok(), "a client must start without a network");
    let ipv6_only = Interface { addresses: vec![("2001:db8::7".parse().unwrap(), 64)], ..default };
    assert_eq!(advertised(&[&lo, &ipv6_only], client).unwrap(), "[2001:db8::7]:4647");
}

#[test]
fn later_files_and_flags_win_maps_merge_and_booleans_stay_true() {
    let first = format!("{SERVER}\nclient {{\n  enabled = true\n  meta {{ a = \"1\" b = 2 }}\n}}\nleave_on_terminate = true\nname = \"one\"\n")
        .replace("{ a = \"1\" b = 2 }", "{\n a = \"1\"\n b = 2\n}");
    let second = r#"{"name": "two", "client": {"meta": {"b": "3"}, "enabled": false}, "leave_on_terminate": false, "ports": {"http": "5646"}}"#;
    let config = load_files(&[("a.hcl", &first), ("b.json", second)], "name = \"three\"").unwrap().config;
    assert_eq!(config.name, "three");
    assert_eq!(config.client.meta.get("a").map(String::as_str), Some("1"));
    assert_eq!(config.client.meta.get("b").map(String::as_str), Some("3"));
    assert!(config.client.enabled && config.leave_on_terminate);
    assert_eq!(config.ports.http, 5646);
}

#[test]
fn a_later_file_replaces_driver_config_and_warns_about_booleans_it_cannot_reset() {
    let drivers = |raw_exec: &str, docker: &str| {
        format!("plugin \"raw_exec\" {{ config {{ {raw_exec} }} }}\nplugin \"docker\" {{ config {{ {docker} }} }}\n")
    };
    let first = format!("{SERVER}{}", drivers("enabled = true", "allow_privileged = true"));
    let second = format!("{}server {{ enabled = false }}\n", drivers("enabled = false", ""));
    let LoadedConfig { config, warnings, .. } = load_files(&[("a.hcl", &first), ("b.hcl", &second)], "").unwrap();
    assert_eq!(config.plugins["raw_exec"]["enabled"], false);
    assert_eq!(config.plugins["docker"]["allow_privileged"], true, "an empty block changes nothing");
    assert!(config.server.enabled);
    let reported: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(reported, ["b.hcl:3:10: \"enabled\" stays true: a later file cannot reset it; change it at a.hcl:3:3."]);
}

#[test]
fn format_of_a_file_without_extension_is_detected_from_content() {
    let config =
        load_files(&[("nomad", "  {\"data_dir\": \"/x\", \"server\": {\"enabled\": true}}")], "").unwrap().config;
    assert!(config.server.enabled);
}

#[test]
fn warns_about_unknown_and_ignored_keys() {
    let text = format!("{SERVER}\nclient {{\n  node_clas = \"x\"\n  log_file = \"/x\"\n  enabled = true\n}}\n");
    let warnings = load_files(&[("a.hcl", &text)], "").unwrap().warnings;
    let texts: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    assert_eq!(
        texts,
        [
            "a.hcl:9:3: \"client.log_file\" is not supported and has no effect.",
            "a.hcl:8:3: unknown key \"client.node_clas\": it is ignored. Did you mean \"node_class\"?"
        ]
    );
}

#[test]
fn unsupported_safeguards_stop_the_agent() {
    for (text, key) in [
        ("audit { enabled = true }", "audit.enabled"),
        ("client { disable_remote_exec = true }", "client.disable_remote_exec"),
        ("client { default_ineligible = true }", "client.default_ineligible"),
    ] {
        let text = text.replace("{ ", "{\n").replace(" }", "\n}");
        let problems = load_files(&[("a.hcl", SERVER), ("b.hcl", &text)], "").unwrap_err();
        assert!(problems.to_string().contains(&format!("{key:?} enables a safeguard")), "{problems}");
    }
    assert!(load_files(&[("a.hcl", SERVER), ("b.hcl", "acl {\n  enabled = false\n}")], "").is_ok());
}

#[test]
fn wrong_types_and_values_are_reported_with_their_position() {
    for (text, expected) in [
        ("ports {\n  http = \"many\"\n}", "b.hcl:2:3: \"ports.http\" must be a number, not \"many\""),
        ("ports {\n  http = 70000\n}", "b.hcl:2:3: \"http\" must be a whole number from 0 to 65535, not 70000"),
        (
            "server {\n  heartbeat_grace = \"soon\"\n}",
            "b.hcl:2:3: \"server.heartbeat_grace\": invalid duration \"soon\"",
        ),
        (
            "server {\n  server_join {\n    retry_join = [\"provider=aws tag_key=x\"]\n  }\n}",
            "cloud auto-join is not supported; list addresses, or use a command that prints them: \"exec:COMMAND\"",
        ),
        (
            "server {\n  retry_join = [\"a\"]\n  start_join = [\"b\"]\n}",
            "\"start_join\" and \"retry_join\" are mutually exclusive",
        ),
        ("tls {\n  rpc = true\n}", "b.hcl:2:3: \"tls.rpc\" is enabled, but \"tls.ca_file\" is not set"),
        ("tls {\n  verify_https_client = true\n}", "b.hcl:2:3: \"tls.verify_https_client\" requires \"tls.http\""),
        (
            "tls {\n  tls_min_version = \"tls10\"\n}",
            "b.hcl:2:3: \"tls.tls_min_version\": \"tls10\" is not supported; use one of tls12, tls13",
        ),
        (
            "tls {\n  tls_cipher_suites = \"TLS_AES_128_GCM_SHA256, TLS_RSA_WITH_AES_128_CBC_SHA\"\n}",
            "b.hcl:2:3: \"tls.tls_cipher_suites\": TLS_RSA_WITH_AES_128_CBC_SHA is not supported; use TLS_AES_128_GCM_SHA256, ",
        ),
        (
            "limits {\n  rpc_handshake_timeout = \"0s\"\n}",
            "b.hcl:2:3: \"limits.rpc_handshake_timeout\" must be longer than 0s and at most 10m0s, not 0s",
        ),
        (
            "server {\n  raft_snapshot_interval = \"0s\"\n}",
            "b.hcl:2:3: \"raft_snapshot_interval\" must be at least 5ms, not 0s",
        ),
        (
            "client {\n  reserved {\n    reserved_ports = \"22,8000-8100 9000\"\n  }\n}",
            "b.hcl:3:5: \"reserved_ports\": \"8000-8100 9000\" is neither a port nor a range",
        ),
        (
            "client {\n  host_network \"a\" {\n    reserved_ports = \"90-80\"\n  }\n}",
            "b.hcl:3:5: \"reserved_ports\": \"90-80\" is neither a port nor a range",
        ),
        ("client {\n  cgroup_parent = \"../x\"\n}", "b.hcl:2:3: \"cgroup_parent\" must not contain"),
        ("clinet {\n}\nclient = 5", "b.hcl:1:1: warning: "),
        ("log_level = \"loud\"", "b.hcl:1:1: \"log_level\" must be one of"),
        ("client = 5", "b.hcl:1:1: \"client\" must be a block, not 5"),
        (
            "bind_addr = \"{{ GetInterfaceIP \\\"eth9\\\" }}\"",
            "this host has no interface \"eth9\"; it has lo, eth0, eth1",
        ),
        ("name = \"a\"\nname = \"b\"", "b.hcl:2:1: invalid HCL: \"name\" is already set on line 1"),
        ("a = {", "b.hcl:1:"),
        ("data_dir = \"relative\"", "b.hcl:1:1: \"data_dir\" must be an absolute path"),
    ] {
        let problems = load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").unwrap_err().to_string();
        assert!(problems.contains(expected), "{text}\n{problems}");
    }
    assert!(
        load_files(&[("a.hcl", "server {\n  enabled = true\n}")], "")
            .unwrap_err()
            .to_string()
            .contains("\"data_dir\" is missing")
    );
}

#[test]
fn the_cloud_auto_join_error_omits_credentials() {
    let text = "server {\n  retry_join = [\"provider=aws access_key_id=A secret_access_key=hidden\"]\n}";
    let problems = load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").unwrap_err().to_string();
    assert!(problems.contains("\"provider=aws\": cloud auto-join is not supported"), "{problems}");
    assert!(!problems.contains("hidden"), "{problems}");
}

#[test]
fn resolves_address_templates() {
    for (template, expected) in [
        ("{{ GetPrivateIP }}", "10.1.2.3"),
        ("{{ GetPublicIP }}", "192.0.2.7"),
        ("{{ GetInterfaceIP \"eth1\" }}", "192.0.2.7"),
        ("{{GetInterfaceIP `eth1`}}", "192.0.2.7"),
        (
            "{{ GetAllInterfaces | include `name` `^eth` | include `flags` `forwardable|up` | attr `address` }}",
            "10.1.2.3",
        ),
        ("{{ GetAllInterfaces | exclude \"name\" \"lo|docker.*|.*0\" | attr \"address\" }}", "192.0.2.7"),
        ("{{ GetAllInterfaces | include \"network\" \"10.0.0.0/8\" | attr \"address\" }}", "10.1.2.3"),
        (
            "{{ GetAllInterfaces | exclude \"name\" \"lo\" | sort \"-address\" | limit 1 | attr \"address\" }}",
            "192.0.2.7",
        ),
        ("{{ GetAllInterfaces | include \"type\" \"ipv4\" | join \"address\" \" \" }}", "127.0.0.1 10.1.2.3 192.0.2.7"),
        ("127.0.0.1 ::1", "127.0.0.1 ::1"),
    ] {
        let addresses: Vec<String> =
            address::resolve(template, &interfaces()).unwrap().iter().map(ToString::to_string).collect();
        assert_eq!(addresses.join(" "), expected, "{template}");
    }
    let invalid_regex = "{{ GetAllInterfaces | include \"name\" \"(\" }}";
    for bad in ["{{ GetNothing }}", "{{ GetPrivateIP", "host name", "{{ include \"a\" \"b\" }}", invalid_regex] {
        assert!(address::resolve(bad, &interfaces()).is_err(), "{bad}");
    }
}

#[test]
fn a_floating_ip_is_not_chosen_as_the_host_address() {
    for (addresses, expected) in [
        // keepalived adds floating IPs as /32 or with the prefix length of the host's address.
        ([("10.1.2.1", 32), ("10.1.2.3", 24), ("10.1.2.2", 24)], "10.1.2.3"),
        // The kernel lists the newest IPv6 address first, and DHCPv6 assigns a /128.
        ([("fd00::9", 64), ("fd00::2", 64), ("fe80::1", 64)], "fd00::2"),
        ([("fd00::9", 128), ("fe80::1", 64), ("169.254.0.1", 16)], "fd00::9"),
    ] {
        let mut interfaces = interfaces();
        interfaces.0[1].addresses =
            addresses.map(|(address, prefix_len)| (address.parse().unwrap(), prefix_len)).to_vec();
        let expected: IpAddr = expected.parse().unwrap();
        assert_eq!(interfaces.advertise_address(None), Some(expected));
        for template in ["{{ GetPrivateIP }}", "{{ GetInterfaceIP \"eth0\" }}"] {
            assert_eq!(address::resolve(template, &interfaces).unwrap(), [expected], "{template}");
        }
    }
}

#[test]
fn network_interface_accepts_a_template() {
    let interface_for = |template: &str, enabled: bool| {
        let client = format!("client {{\n  enabled = {enabled}\n  network_interface = {template:?}\n}}");
        load_files(&[("a.hcl", SERVER), ("b.hcl", &client)], "").map(|loaded| loaded.config.client.network_interface)
    };
    let by_network = "{{ GetAllInterfaces | include \"network\" \"192.0.2.0/24\" | attr \"name\" }}";
    assert_eq!(interface_for(by_network, true).unwrap(), "eth1");
    assert_eq!(interface_for("eth7", true).unwrap(), "eth7", "a missing interface is reported later, by the client");
    let no_match = "{{ GetAllInterfaces | include \"name\" \"eth7\" | attr \"name\" }}";
    let problem = interface_for(no_match, true).unwrap_err().to_string();
    assert!(
        problem.starts_with("b.hcl:3:3: ") && problem.contains("matches no network interface of this host"),
        "{problem}"
    );
    assert!(interface_for(no_match, false).is_ok(), "a disabled client needs no interface");
}

#[test]
fn a_host_network_interface_template_may_match_nothing() {
    let interface_for = |template: &str| {
        let client = format!("client {{\n  host_network \"x\" {{\n    interface = {template:?}\n  }}\n}}");
        load_files(&[("a.hcl", SERVER), ("b.hcl", &client)], "").unwrap().config.client.host_networks["x"]
            .interface
            .clone()
    };
    assert_eq!(interface_for("{{ GetAllInterfaces | include \"network\" \"192.0.2.0/24\" | attr \"name\" }}"), "eth1");
    for unmatched in ["eth7", "{{ GetAllInterfaces | include \"name\" \"eth7\" | attr \"name\" }}"] {
        assert_eq!(interface_for(unmatched), unmatched);
    }
}

#[test]
fn join_addresses_merge_and_disable_the_default_bootstrap() {
    let text = "server {\n  retry_join = [\"a\"]\n  server_join {\n    retry_join = [\"b:4648\"]\n    retry_max = 3\n    retry_interval = \"5s\"\n  }\n}\nclient {\n  servers = [\"c\"]\n}";
    let first = "data_dir = \"/opt/nomad\"\nserver {\n  enabled = true\n}\n";
    let config = load_files(&[("a.hcl", first), ("b.hcl", text)], "").unwrap().config;
    assert_eq!(config.server.join.retry, ["a", "b:4648"]);
    assert_eq!((config.server.join.retry_max, config.server.join.retry_interval.to_string()), (3, "5s".to_owned()));
    assert_eq!((config.server.bootstrap_expect, config.client.servers), (0, vec!["c".to_owned()]));
    assert_eq!(load_files(&[("a.hcl", first)], "").unwrap().config.server.bootstrap_expect, 1);
}

#[test]
fn driver_configuration_is_passed_through() {
    let text = "plugin \"raw_exec\" {\n  config {\n    enabled = true\n    denied_envvars = [\"AWS_*\"]\n  }\n}\n";
    let config = load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").unwrap().config;
    assert_eq!(config.plugins["raw_exec"]["enabled"], true);
    assert_eq!(config.plugins["raw_exec"]["denied_envvars"][0], "AWS_*");
}

#[test]
fn repeated_config_blocks_in_a_plugin_block_are_merged() {
    let blocks = "plugin \"raw_exec\" {\n  config { enabled = true }\n  config { denied_host_uids = \"0\" }\n}\n";
    let json = r#"{"plugin": [{"raw_exec": [{"config": [{"enabled": true}, {"denied_host_uids": "0"}]}]}]}"#;
    for (name, text) in [("b.hcl", blocks), ("b.json", json)] {
        let config = load_files(&[("a.hcl", SERVER), (name, text)], "").unwrap().config;
        let raw_exec = &config.plugins["raw_exec"];
        assert!(raw_exec["enabled"] == true && raw_exec["denied_host_uids"] == "0", "{name}: {raw_exec}");
    }
}

#[test]
fn tls_versions_and_cipher_suites_use_nomad_names() {
    let load_tls = |text: &str| load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").unwrap().config.tls;
    assert_eq!((load_tls("").min_version, load_tls("").cipher_suites), (TlsVersion::V12, vec![]));
    let suites = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    let tls = load_tls(&format!("tls {{\n  tls_min_version = \"tls13\"\n  tls_cipher_suites = \"{suites}\"\n}}"));
    assert_eq!(tls.min_version, TlsVersion::V13);
    let expected = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"];
    assert_eq!(tls.cipher_suites, expected);
}

#[test]
fn differences_list_keys_and_never_values() {
    let load_raw = |text: &str| load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").unwrap().raw;
    let old = load_raw("name = \"a\"\nclient {\n  node_class = \"x\"\n  meta {\n    rack = \"1\"\n  }\n}");
    let reordered = load_raw("\n\nclient {\n  meta {\n    rack = \"1\"\n  }\n  node_class = \"x\"\n}\nname = \"a\"");
    assert_eq!(old.differences(&reordered), [""; 0], "positions in the file are ignored");
    let new = load_raw(
        "name = \"a\"\nserver {\n  encrypt = \"secret\"\n}\nclient {\n  meta {\n    rack = \"2\"\n  }\n  \
         host_volume \"data\" {\n    path = \"/srv\"\n  }\n}",
    );
    let expected = ["client.host_volume.data.path", "client.meta.rack", "client.node_class", "server.encrypt"];
    assert_eq!(old.differences(&new), expected);
}

#[test]
fn docs_list_every_key_with_its_type_and_status() {
    use crate::schema::{AGENT_SCHEMA, Key, Kind, Support};
    fn walk(prefix: &str, keys: &[Key], rows: &mut Vec<String>) {
        for Key(name, kind, support) in keys {
            let type_name = match kind {
                Kind::Text => "string",
                Kind::Number => "number",
                Kind::Bool => "bool",
                Kind::Duration => "duration",
                Kind::TextList => "list of strings",
                Kind::Map => "map of strings",
                Kind::Any => "any",
                Kind::Block(_) | Kind::NamedBlocks(_) => "block",
                Kind::LabeledBlocks(_) => "named blocks",
            };
            let status = match support {
                Support::Supported => "supported",
                Support::Ignored => "ignored",
                Support::Rejected => "rejected",
            };
            rows.push(format!("| `{prefix}{name}` | {type_name} | {status} |"));
            if let Kind::Block(inner) | Kind::LabeledBlocks(inner) | Kind::NamedBlocks(inner) = kind {
                walk(&format!("{prefix}{name}."), inner, rows);
            }
        }
    }
    let mut expected = Vec::new();
    walk("", AGENT_SCHEMA, &mut expected);
    let page = include_str!("../../../docs/configuration.md");
    let mut rows: Vec<&str> = page.lines().filter(|line| line.starts_with("| `")).collect();
    for row in &expected {
        let position = rows.iter().position(|line| line.starts_with(row.as_str()));
        rows.remove(position.unwrap_or_else(|| panic!("docs/configuration.md lacks a line that begins with {row}")));
    }
    assert!(rows.is_empty(), "docs/configuration.md has lines for unknown keys: {rows:#?}");
}

#[test]
fn discovery_listeners_are_configurable_and_off_with_external_consul() {
    let load_discovery =
        |text: &str| load_files(&[("a.hcl", SERVER), ("b.hcl", text)], "").map(|loaded| loaded.config.discovery);
    let address = |text: &str| Some(text.parse().unwrap());
    let default = load_discovery("").unwrap();
    assert_eq!((default.dns, default.consul_api), (address("127.0.0.1:8600"), address("127.0.0.1:8500")));
    assert!(default.task_dns && default.systemd_resolved && default.recursors.is_none());

    let text = "discovery {\n dns_address = \"off\"\n consul_api_address = \"[::1]:1\"\n recursors = [\"10.0.0.1\"]\n}";
    let custom = load_discovery(text).unwrap();
    assert_eq!((custom.dns, custom.consul_api, custom.task_dns), (None, address("[::1]:1"), false));
    assert_eq!(custom.recursors, Some(vec!["10.0.0.1:53".parse().unwrap()]));

    let with_consul = load_discovery("consul { address = \"127.0.0.1:8500\" }").unwrap();
    assert_eq!((with_consul.dns, with_consul.consul_api), (None, None));
    for (text, expected) in [("dns_address = \"8600\"", "IP:PORT"), ("recursors = [\"ns.lan\"]", "\"ns.lan\"")] {
        let problems = load_discovery(&format!("discovery {{ {text} }}")).unwrap_err().to_string();
        assert!(problems.contains("b.hcl:1") && problems.contains(expected), "{problems}");
    }
}

#[test]
fn consul_api_is_disabled_when_client_certificates_are_required() {
    let tls = "tls {\n http = true\n verify_https_client = true\n ca_file = \"/a\"\n cert_file = \"/b\"\n key_file = \"/c\"\n}";
    assert_eq!(load_files(&[("a.hcl", SERVER), ("b.hcl", tls)], "").unwrap().config.discovery.consul_api, None);
    let explicit =
        load_files(&[("a.hcl", SERVER), ("b.hcl", tls)], "discovery { consul_api_address = \"127.0.0.1:1\" }");
    assert!(explicit.unwrap_err().to_string().contains("verify_https_client"));
}

#[test]
fn template_settings_replace_the_defaults() {
    let load_settings = |text: &str| {
        let client = format!("client {{\n template {{\n{text}\n }}\n}}");
        load_files(&[("a.hcl", SERVER), ("b.hcl", &client)], "").map(|loaded| loaded.config.client.template)
    };
    let seconds = nomadd_model::Duration::from_secs;
    assert_eq!(load_settings("").unwrap(), nomadd_model::TemplateSettings::default());
    let settings =
        load_settings("function_denylist = []\nwait { max = \"1s\" }\nwait_bounds { max = \"9s\" }").unwrap();
    assert!(settings.function_denylist.is_empty());
    assert_eq!((settings.wait, settings.wait_bounds), ((seconds(1), seconds(1)), Some((seconds(0), seconds(9)))));
    let problems = load_settings("wait {\n min = \"2s\"\n max = \"1s\"\n}").unwrap_err().to_string();
    assert!(problems.contains("min (2s) must be between 0s and max (1s)"), "{problems}");
}

proptest::proptest! {
    #[test]
    fn arbitrary_input_does_not_panic(text in "[ -~\n]{0,200}") {
        let _result = load_files(&[("a.hcl", &text)], "");
        let _result = load_files(&[("a.json", &text)], "");
        let _result = address::resolve(&text, &interfaces());
    }
}

#[test]
fn vault_and_consul_blocks_merge_by_name_and_can_be_disabled() {
    let first = "vault {\n enabled = true\n address = \"http://a:8200/\"\n}\nvault {\n name = \"b\"\n enabled = true\n}\n\
        consul {\n address = \"c:8501\"\n ssl = true\n token = \"hidden\"\n}\nui {\n enabled = true\n}\n";
    let second = "vault {\n default_identity {\n aud = [\"x\"]\n ttl = \"2h\"\n }\n}\n\
        vault {\n name = \"b\"\n enabled = false\n}\nui {\n enabled = false\n}\nacl {\n enabled = true\n}\n";
    let config = load_files(&[("a.hcl", SERVER), ("b.hcl", first), ("c.hcl", second)], "").unwrap().config;
    let vault = &config.vaults["default"];
    assert_eq!((vault.enabled, vault.address.as_str()), (true, "http://a:8200"));
    assert_eq!(vault.default_identity.as_ref().unwrap().ttl, nomadd_model::Duration::from_secs(7200));
    assert!(!config.vaults["b"].enabled && !config.ui.enabled && config.acl.enabled);
    assert_eq!(config.consul.as_ref().unwrap().address, "https://c:8501");
    assert!(config.discovery.task_dns && !format!("{config:?}").contains("hidden"));
}

#[test]
fn artifact_sizes_take_decimal_and_binary_units() {
    for (text, expected) in [("0", 0), ("500MB", 500_000_000), ("1.5 GiB", 3 << 29), ("2k", 2000)] {
        let block = format!("client {{\n artifact {{\n http_max_size = \"{text}\"\n }}\n}}");
        assert_eq!(
            load_files(&[("a.hcl", SERVER), ("b.hcl", &block)], "").unwrap().config.client.artifact.http_max_size,
            expected
        );
    }
}

#[test]
fn invalid_integration_settings_are_reported_with_their_position() {
    for (text, expected) in [
        ("client { artifact { http_max_size = \"lots\" } }", "must be a size"),
        ("client { artifact { git_timeout = \"-1s\" } }", "must not be negative"),
        ("client { artifact { filesystem_isolation_extra_paths = [\"/etc\"] } }", "must be d or f"),
        ("ui { consul { ui_url = \"javascript:x\" } }", "must be a URL"),
        ("ui { content_security_policy { img_src = [\"a; script-src *\"] } }", "is not a single source"),
        ("vault { cert_file = \"/c\" }", "requires \"key_file\""),
        ("consul { address = \"ftp://c\" }", "must be HOST:PORT"),
        ("acl { token_max_expiration_ttl = \"1s\" }", "exceeds"),
        ("server { oidc_issuer = \"example.com\" }", "must be a URL"),
    ] {
        let text = text.replace("{ ", "{\n").replace(" }", "\n}");
        let problems = load_files(&[("a.hcl", SERVER), ("b.hcl", &text)], "").unwrap_err().to_string();
        assert!(problems.contains("b.hcl:") && problems.contains(expected), "{text}: {problems}");
    }
}
