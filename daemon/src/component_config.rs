//! Translates the agent's configuration into the configuration types of the server, client and Raft crates.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_client::{
    AddressFamily, Bridge, ClientConfig, GcConfig, Hairpin, HostNetwork, HostVolume, JournalMode, LoopbackPolicy,
    NetworkConfig, PortBindScope, Reserved, SupervisorKind,
};
use nomadd_config::{Config, Mode};
use nomadd_model::{PreemptionConfig, SchedulerConfiguration, SharedStr};
use nomadd_server::autopilot::AutopilotSettings;
use nomadd_server::config::SearchConfig;

use crate::data_dir::DataDirs;
use crate::{driver_config, integrations};

/// Applies the Raft snapshot and log retention settings.
pub fn apply_raft_limits(config: &Config, limits: &mut nomadd_raft::Limits) {
    limits.snapshot_threshold = config.server.raft_snapshot_threshold;
    limits.snapshot_interval = config.server.raft_snapshot_interval.to_std();
    limits.trailing_logs = config.server.raft_trailing_logs;
}

/// The server's configuration.
pub fn server(config: &Config, name: &str, id: &str, directory: PathBuf) -> nomadd_server::Config {
    let settings = &config.server;
    let mut server = nomadd_server::Config::new(directory);
    server.region = config.region.as_str().into();
    server.datacenter = config.datacenter.as_str().into();
    server.name = name.into();
    server.id = id.into();
    server.rpc_address = config.advertise_rpc.as_str().into();
    server.version = crate::NOMAD_VERSION.into();
    server.bootstrap_expect = u32::try_from(settings.bootstrap_expect).unwrap_or(0);
    server.autopilot = AutopilotSettings {
        cleanup_dead_servers: config.autopilot.cleanup_dead_servers,
        last_contact_threshold: config.autopilot.last_contact_threshold,
        max_trailing_logs: config.autopilot.max_trailing_logs,
        min_quorum: config.autopilot.min_quorum,
        server_stabilization_time: config.autopilot.server_stabilization_time,
    };
    server.num_schedulers = settings.num_schedulers.unwrap_or(server.num_schedulers);
    server.heartbeats.grace = settings.heartbeat_grace;
    server.heartbeats.min_ttl = settings.min_heartbeat_ttl;
    server.heartbeats.max_per_second = settings.max_heartbeats_per_second;
    server.heartbeats.failover_ttl = settings.failover_heartbeat_ttl;
    server.gc.job_interval = settings.gc.job_interval;
    server.gc.evaluation_age = settings.gc.evaluation;
    server.gc.batch_evaluation_age = settings.gc.batch_evaluation;
    server.gc.job_age = settings.gc.job;
    server.gc.deployment_age = settings.gc.deployment;
    server.gc.node_age = settings.gc.node;
    server.job_max_count = settings.job_max_count;
    server.enabled_schedulers.clone_from(&settings.enabled_schedulers);
    let nomadd_config::Search { fuzzy_enabled, limit_query, limit_results, min_term_length } = settings.search;
    server.search = SearchConfig { fuzzy_enabled, limit_query, limit_results, min_term_length };
    server.job_max_priority = settings.job_max_priority;
    server.job_default_priority = settings.job_default_priority;
    server.job_tracked_versions = settings.job_tracked_versions;
    server.job_max_source_size = settings.job_max_source_size;
    server.scheduler = scheduler(&settings.scheduler);
    server.acl = integrations::acl_config(config);
    server.identity = integrations::identity_config(config);
    server.driver_config_check = Arc::new(|driver, config| {
        nomadd_driver::registry::validate_config(driver, config).map_err(|error| error.to_string())
    });
    server
}

/// The scheduler configuration that a new cluster starts with.
pub fn scheduler(settings: &nomadd_config::Scheduler) -> SchedulerConfiguration {
    SchedulerConfiguration {
        scheduler_algorithm: settings.algorithm.clone(),
        memory_oversubscription_enabled: settings.memory_oversubscription,
        reject_job_registration: settings.reject_job_registration,
        pause_eval_broker: settings.pause_eval_broker,
        node_limit_for_feasibility_checks: settings.max_scored_nodes,
        preemption_config: PreemptionConfig {
            batch_scheduler_enabled: settings.preempt_batch,
            system_scheduler_enabled: settings.preempt_system,
            service_scheduler_enabled: settings.preempt_service,
            sys_batch_scheduler_enabled: settings.preempt_system_batch,
        },
        ..Default::default()
    }
}

/// The server's gossip tags.
pub fn gossip_tags(config: &Config, id: &str) -> BTreeMap<SharedStr, SharedStr> {
    let (host, port) = config.advertise_rpc.rsplit_once(':').unwrap_or((&config.advertise_rpc, "0"));
    let expect = config.server.bootstrap_expect.to_string();
    let mut tags: BTreeMap<SharedStr, SharedStr> = [
        ("role", "nomad"),
        ("region", config.region.as_str()),
        ("dc", config.datacenter.as_str()),
        ("build", crate::NOMAD_VERSION),
        ("nomadd", crate::VERSION),
        ("vsn", "1"),
        ("raft_vsn", "3"),
        ("port", port),
        ("rpc_addr", host.trim_matches(['[', ']'])),
        ("id", id),
        ("expect", expect.as_str()),
        ("revision", ""),
    ]
    .into_iter()
    .map(|(key, value)| (key.into(), value.into()))
    .collect();
    if config.server.bootstrap_expect == 1 {
        tags.insert("bootstrap".into(), "1".into());
    }
    tags
}

/// The client's configuration.
pub fn client(config: &Config, dirs: &DataDirs, name: &str) -> anyhow::Result<ClientConfig> {
    let settings = &config.client;
    let is_development = config.mode == Mode::Development;
    let mut client =
        if is_development { ClientConfig::dev(&dirs.client_state) } else { ClientConfig::new(&dirs.client_state) };
    client.state_dir = dirs.client_state.clone();
    client.alloc_dir = dirs.allocations.clone();
    client.host_volumes_dir = dirs.host_volumes.clone();
    client.host_volume_plugin_dir = dirs.host_volume_plugins.clone();
    client.template = settings.template.clone();
    client.artifact = integrations::artifact_config(&settings.artifact);
    client.vault = integrations::vault_configs(config);
    client.consul = integrations::consul_config(config);
    client.name = name.to_owned();
    client.region = config.region.clone();
    client.datacenter = config.datacenter.clone();
    client.node_class = settings.node_class.clone();
    client.node_pool = settings.node_pool.clone();
    client.meta = settings.meta.clone();
    client.http_address.clone_from(&config.advertise_http);
    client.https = config.tls.http;
    client.attributes = BTreeMap::from([
        ("nomad.version".to_owned(), crate::NOMAD_VERSION.to_owned()),
        ("nomad.revision".to_owned(), String::new()),
        ("nomadd.version".to_owned(), crate::VERSION.to_owned()),
        ("nomad.service_discovery".to_owned(), "true".to_owned()),
    ]);
    client.network_interface = Some(settings.network_interface.clone()).filter(|name| !name.is_empty());
    client.loopback = if is_development { LoopbackPolicy::Use } else { LoopbackPolicy::Avoid };
    client.network_speed = settings.network_speed;
    let if_positive = |amount: i64| u64::try_from(amount).ok().filter(|amount| *amount > 0);
    client.cpu_total_compute = if_positive(settings.cpu_total_compute);
    client.memory_total_mb = if_positive(settings.memory_total_mb);
    client.disk_total_mb = if_positive(settings.disk_total_mb);
    client.disk_free_mb = if_positive(settings.disk_free_mb);
    client.reservable_cores = Some(settings.reservable_cores.clone()).filter(|cores| !cores.is_empty());
    client.reserved = Reserved {
        cpu: settings.reserved.cpu,
        cores: settings.reserved.cores.clone(),
        memory_mb: settings.reserved.memory_mb,
        disk_mb: settings.reserved.disk_mb,
        ports: settings.reserved.ports.clone(),
    };
    client.host_volumes = host_volumes(settings);
    client.host_networks = settings
        .host_networks
        .iter()
        .map(|(name, network)| {
            let network = HostNetwork {
                cidr: network.cidr.clone(),
                interface: network.interface.clone(),
                reserved_ports: network.reserved_ports.clone(),
            };
            (name.clone(), network)
        })
        .collect();
    client.preferred_family = match settings.preferred_address_family.as_str() {
        "ipv4" => Some(AddressFamily::V4),
        "ipv6" => Some(AddressFamily::V6),
        _ => None,
    };
    let network = &settings.network;
    client.network = NetworkConfig {
        plugin_dirs: network.cni_path.clone(),
        config_dir: network.cni_config_dir.clone(),
        bridge: Bridge {
            name: network.bridge_name.clone(),
            subnet: network.bridge_subnet.clone(),
            subnet6: Some(network.bridge_subnet6.clone()).filter(|subnet| !subnet.is_empty()),
            hairpin: if network.hairpin { Hairpin::Enabled } else { Hairpin::Disabled },
            ..Bridge::default()
        },
        // As in Nomad, named host networks are kept apart: servers can assign the same port once on each.
        port_bind_scope: if network.bind_wildcard && settings.host_networks.is_empty() {
            PortBindScope::AllAddresses
        } else {
            PortBindScope::AssignedAddress
        },
    };
    client.min_dynamic_port = settings.min_dynamic_port;
    client.max_dynamic_port = settings.max_dynamic_port;
    client.max_kill_timeout = settings.max_kill_timeout;
    client.node_max_allocs = settings.node_max_allocs;
    if !settings.cgroup_parent.is_empty() {
        client.cgroup_parent = settings.cgroup_parent.clone();
    }
    client.journal = if settings.journal { JournalMode::FilesAndJournal } else { JournalMode::FilesOnly };
    client.supervisor = match settings.supervisor.to_ascii_lowercase().as_str() {
        "systemd" => SupervisorKind::Systemd,
        "direct" => SupervisorKind::Direct,
        _ => SupervisorKind::Auto,
    };
    // The warnings of this call are dropped here, because the `config_check` module reports them.
    driver_config::apply(config, &mut client.drivers)?;
    client.options = settings.options.clone();
    client.gc = GcConfig {
        interval: settings.gc.interval,
        parallel_destroys: settings.gc.parallel_destroys,
        disk_usage_threshold: settings.gc.disk_usage_threshold,
        inode_usage_threshold: settings.gc.inode_usage_threshold,
        max_allocs: settings.gc.max_allocs,
    };
    Ok(client)
}

/// The host directories that jobs may mount.
pub fn host_volumes(settings: &nomadd_config::Client) -> BTreeMap<String, HostVolume> {
    let volume =
        |volume: &nomadd_config::HostVolume| HostVolume { path: volume.path.clone(), read_only: volume.read_only };
    settings.host_volumes.iter().map(|(name, configured)| (name.clone(), volume(configured))).collect()
}

#[cfg(test)]
pub mod tests {
    use nomadd_config::{Interfaces, LoadedConfig, SourceFile};

    use super::*;

    /// Loads a client configuration with `text` appended.
    pub fn load_client_config(text: &str) -> LoadedConfig {
        let text =
            format!("data_dir = \"/nowhere\"\nbind_addr = \"10.0.0.7\"\nclient {{\n  enabled = true\n}}\n{text}");
        let sources = [SourceFile { name: "a.hcl".to_owned(), text }];
        nomadd_config::load(Mode::Normal, &sources, &[], &Interfaces::default()).unwrap()
    }

    #[test]
    fn ports_are_mapped_on_all_addresses_only_without_host_networks() {
        let directory = tempfile::tempdir().unwrap();
        for (line, expected) in [
            ("", PortBindScope::AllAddresses),
            ("bind_wildcard_default_host_network = false", PortBindScope::AssignedAddress),
            ("host_network \"vpn\" {\n    cidr = \"10.8.0.0/16\"\n  }", PortBindScope::AssignedAddress),
        ] {
            let config = load_client_config(&format!("client {{\n  {line}\n}}\n")).config;
            let config = Config { data_dir: Some(directory.path().to_owned()), ..config };
            let client = client(&config, &DataDirs::prepare(&config).unwrap(), "n").unwrap();
            assert_eq!(client.network.port_bind_scope, expected, "{line}");
        }
    }

    #[test]
    fn a_node_registers_its_advertised_address() {
        let directory = tempfile::tempdir().unwrap();
        let text = "addresses {\n  http = \"127.0.0.1\"\n}\nadvertise {\n  http = \"10.0.0.8:80\"\n}\n\
            tls {\n  http = true\n  ca_file = \"/ca\"\n  cert_file = \"/cert\"\n  key_file = \"/key\"\n}\n";
        let config = Config { data_dir: Some(directory.path().to_owned()), ..load_client_config(text).config };
        let client = client(&config, &DataDirs::prepare(&config).unwrap(), "n").unwrap();
        assert_eq!((client.http_address.as_str(), client.https), ("10.0.0.8:80", true));
    }
}
