//! Tests of the errors and warnings for keys and values that cannot work.

use super::*;

const BOTH_ROLES: &str = "data_dir = \"/opt/nomad\"\nserver { enabled = true }\nclient { enabled = true }\n";

fn load_with(text: &str) -> Result<LoadedConfig, Problems> {
    load_files(&[("a.hcl", BOTH_ROLES), ("b.hcl", text)], "")
}

fn only_warning(text: &str) -> String {
    let warnings = load_with(text).unwrap().warnings;
    assert_eq!(warnings.len(), 1, "{text}: {warnings:?}");
    warnings[0].to_string()
}

#[test]
fn valid_configuration_has_no_warnings() {
    let text = r#"
        server { retry_join = ["a.example", "10.0.0.1:4648", "[::1]:4648", "fd00::1", "exec:cat /etc/peers"] }
        client { options { "driver.raw_exec.enable" = "1" } host_network "lan" { cidr = "10.0.0.0/8, fd00::/8" } }
        vault { enabled = false address = "https://vault:8200" }
        advertise { http = "a.example:80" }
    "#;
    assert_eq!(load_with(text).unwrap().warnings, []);
}

#[test]
fn relative_path_warning_shows_the_resolved_path() {
    let resolved = format!("{:?}", std::env::current_dir().unwrap().join("here"));
    for (text, key) in [
        (r#"server { data_dir = "here" }"#, "server.data_dir"),
        (r#"client { state_dir = "here" }"#, "client.state_dir"),
        (r#"client { alloc_dir = "here" }"#, "client.alloc_dir"),
        (r#"client { cni_path = "/opt/cni/bin:here" }"#, "client.cni_path"),
        (r#"log_file = "here""#, "log_file"),
        (r#"vault { enabled = true ca_file = "here" }"#, "vault.ca_file"),
    ] {
        let warning = only_warning(text);
        assert!(warning.starts_with("b.hcl:1:") && warning.contains(key) && warning.contains(&resolved), "{warning}");
    }
}

#[test]
fn ineffective_keys_and_suspicious_values_cause_one_warning() {
    for (text, expected) in [
        ("client { no_host_uuid = false }", "\"client.no_host_uuid\" = false has no effect"),
        ("log_rotate_bytes = 5", "has no effect without \"log_file\""),
        (r#"tls { ca_file = "/ca" }"#, "traffic is not encrypted"),
        (r#"consul { token = "t" }"#, "without \"consul.address\""),
        (r#"vault { address = "https://vault:8200" }"#, "without enabled = true"),
        (r#"acl { enabled = true replication_token = "t" }"#, "without \"server.authoritative_region\""),
        (r#"client { options { "docker.volumes.enabled" = "true" } }"#, "in plugin \"docker\""),
        (r#"client { options { "user.denylst" = "root" } }"#, "did you mean \"user.denylist\"?"),
        (r#"client { meta = ["rack"] }"#, "in a list is ignored"),
        (r#"client { servers = ["a", "http://b:4647"] }"#, "entry 2 of \"client.servers\" can never be reached"),
        (r#"client { gc_interval = "0s" }"#, "must be positive"),
        ("client { gc_disk_usage_threshold = 800 }", "is never reached"),
        ("client { memory_total_mb = 512 reserved { memory = 512 } }", "no allocation fits"),
        (r#"client { host_network "lan" { cidr = "10.0.0/8" } }"#, "matches no address"),
        (r#"advertise { rpc = "0.0.0.0" }"#, "other agents cannot reach"),
        ("server { job_max_count = -1 }", "the default, 50000, is used"),
        (r#"server { enabled_schedulers = ["bach"] }"#, "\"bach\" is ignored"),
    ] {
        let warning = only_warning(text);
        assert!(warning.starts_with("b.hcl:1:") && warning.contains(expected), "{text}: {warning}");
    }
}

#[test]
fn warns_when_a_later_file_drops_a_driver_setting() {
    let plugin = |setting: &str| format!("plugin \"raw_exec\" {{ config {{ {setting} }} }}");
    let (first, second) = (plugin("denied_host_uids = \"0\""), plugin("enabled = true"));
    let warnings = load_files(&[("a.hcl", SERVER), ("b.hcl", &first), ("c.hcl", &second)], "").unwrap().warnings;
    let warning = warnings[0].to_string();
    assert!(warning.starts_with("b.hcl:1:") && warning.contains("\"denied_host_uids\" has no effect"), "{warning}");
}

#[test]
fn fatal_values_are_rejected_with_their_position() {
    for (text, expected) in [
        ("ports { http = 4647 }", "\"ports.http\" and \"ports.rpc\" are both 4647"),
        (r#"client { reservable_cores = "0..3" }"#, "must be a list of cores"),
        (r#"client { reserved { cores = "3-1" } }"#, "must be a list of cores"),
        (r#"client { node_pool = "all" }"#, "cannot register"),
        (r#"client { node_pool = "gpu nodes" }"#, "cannot register"),
        (r#"client { chroot_env { "/bin" = "bin" } }"#, "must be an absolute path"),
        (r#"server { retry_join = ["provider=aws"] }"#, "provider=aws"),
    ] {
        let error = load_with(text).unwrap_err().to_string();
        assert!(error.starts_with("b.hcl:1:") && error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn decodes_server_limits_and_case_insensitive_values() {
    let text = r#"
        server {
          job_max_count       = 200000
          job_max_source_size = "2MiB"
          search { fuzzy_enabled = false }
          default_scheduler_config { scheduler_algorithm = "Spread" }
        }
        client { preferred_address_family = "IPv6" }
    "#;
    let Config { server, client, .. } = load_with(text).unwrap().config;
    assert_eq!((server.job_max_count, server.job_max_source_size), (200_000, 2 << 20));
    assert_eq!((server.search.fuzzy_enabled, server.search.limit_results), (false, 100));
    assert_eq!((server.scheduler.algorithm.as_str(), client.preferred_address_family.as_str()), ("spread", "ipv6"));
}
