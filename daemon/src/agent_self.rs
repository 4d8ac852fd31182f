//! The agent's effective configuration under Nomad's field names, for `/v1/agent/self`.
//!
//! Secrets are redacted. Some unsupported features appear as disabled, because tools written for Nomad read their
//! fields.

use std::path::Path;

use nomadd_config::{Artifact, Client, Config, Consul, Drain, Join, Mode, Search, Secret, Server, Ui, Vault};
use serde_json::{Map, Value, json};

/// Nomad's default TTL of the ACL cache, in nanoseconds.
const ACL_CACHE_TTL: u64 = 30_000_000_000;

/// The `config` object of `/v1/agent/self`.
pub fn configuration(config: &Config, name: &str) -> Map<String, Value> {
    let mut merged = Map::new();
    for part in [top_level_fields(config, name), block_fields(config)] {
        if let Value::Object(fields) = part {
            merged.extend(fields);
        }
    }
    merged.insert("Server".to_owned(), server_json(&config.server));
    let mut client_json = client(&config.client);
    // One `json!` with all keys would exceed the macro recursion limit.
    client_json["Artifact"] = artifact_json(&config.client.artifact);
    client_json["HostVolumesDir"] = json!(path_or_empty(config.client.host_volumes_dir.as_deref()));
    client_json["HostVolumePluginDir"] = json!(path_or_empty(config.client.host_volume_plugin_dir.as_deref()));
    client_json["ChrootEnv"] = json!(config.client.chroot_env);
    client_json["Drain"] = config.client.drain_on_shutdown.map_or(Value::Null, drain_json);
    merged.insert("Client".to_owned(), client_json);
    merged
}

fn top_level_fields(config: &Config, name: &str) -> Value {
    json!({
        "Region": config.region,
        "Datacenter": config.datacenter,
        "NodeName": name,
        "DataDir": config.data_dir,
        "LogLevel": config.log.level,
        "LogJson": config.log.json,
        "LogFile": config.log.file,
        "BindAddr": config.bind_addr,
        "EnableDebug": config.enable_debug,
        "DevMode": config.mode == Mode::Development,
        "Ports": { "HTTP": config.ports.http, "RPC": config.ports.rpc, "Serf": config.ports.serf },
        "Addresses": { "HTTP": config.bind_addr, "RPC": config.bind_addr, "Serf": config.bind_addr },
        "AdvertiseAddrs": { "HTTP": config.advertise_http, "RPC": config.advertise_rpc, "Serf": config.advertise_serf },
        "LeaveOnInt": config.leave_on_interrupt,
        "LeaveOnTerm": config.leave_on_terminate,
        "EnableSyslog": false,
        "SyslogFacility": "LOCAL0",
        "DisableUpdateCheck": true,
        "DisableAnonymousSignature": true,
        "HTTPAPIResponseHeaders": config.response_headers,
        "LogRotateBytes": config.log.rotate_bytes,
        "LogRotateDuration": config.log.rotate_duration.to_string(),
        "LogRotateMaxFiles": config.log.rotate_max_files,
        "LogIncludeLocation": false,
        "PluginDir": path_or_empty(config.plugin_dir.as_deref()),
        "Plugins": config.plugins.iter().map(|(name, settings)| json!({ "Name": name, "Args": null, "Config": settings })).collect::<Vec<_>>(),
    })
}

fn block_fields(config: &Config) -> Value {
    json!({
        "Files": config.files,
        "ConfigPaths": config.files,
        "ACL": { "Enabled": config.acl.enabled, "PolicyTTL": ACL_CACHE_TTL, "RoleTTL": ACL_CACHE_TTL, "TokenTTL": ACL_CACHE_TTL,
            "TokenMinExpirationTTL": config.acl.token_min_expiration_ttl, "TokenMaxExpirationTTL": config.acl.token_max_expiration_ttl,
            "ReplicationToken": redacted(&config.acl.replication_token) },
        "Audit": { "Enabled": null, "Filters": null, "Sinks": null },
        "Autopilot": {
            "CleanupDeadServers": config.autopilot.cleanup_dead_servers,
            "LastContactThreshold": config.autopilot.last_contact_threshold,
            "MaxTrailingLogs": config.autopilot.max_trailing_logs,
            "MinQuorum": config.autopilot.min_quorum,
            "ServerStabilizationTime": config.autopilot.server_stabilization_time,
        },
        "Consuls": config.consul.iter().map(consul_json).collect::<Vec<_>>(),
        "Vaults": config.vaults.iter().map(|(name, settings)| vault_json(name, settings)).collect::<Vec<_>>(),
        "TLSConfig": {
            "EnableHTTP": config.tls.http,
            "EnableRPC": config.tls.rpc,
            "VerifyHTTPSClient": config.tls.verify_https_client,
            "VerifyServerHostname": config.tls.verify_server_hostname,
            "RPCUpgradeMode": config.tls.rpc_upgrade_mode,
            "CAFile": config.tls.ca_file.as_deref().unwrap_or(Path::new("")),
            "CertFile": config.tls.cert_file.as_deref().unwrap_or(Path::new("")),
            "KeyFile": config.tls.key_file.as_deref().unwrap_or(Path::new("")),
            "TLSCipherSuites": config.tls.cipher_suites.join(","),
            "TLSMinVersion": config.tls.min_version.name(),
        },
        "UI": ui_json(&config.ui),
        "Limits": {
            "HTTPMaxConnsPerClient": config.limits.http_max_conns_per_client,
            "HTTPSHandshakeTimeout": config.limits.https_handshake_timeout.to_string(),
            "RPCHandshakeTimeout": config.limits.rpc_handshake_timeout.to_string(),
            "RPCMaxConnsPerClient": config.limits.rpc_max_conns_per_client,
        },
        "Telemetry": {
            "PrometheusMetrics": config.telemetry.prometheus_metrics,
            "CollectionInterval": config.telemetry.collection_interval.to_string(),
            "DisableHostname": false,
            "PublishAllocationMetrics": config.telemetry.allocation_metrics,
            "PublishNodeMetrics": config.telemetry.node_metrics,
            "StatsdAddr": "",
            "StatsiteAddr": "",
            "DataDogAddr": "",
        },
        "Version": { "Version": crate::NOMAD_VERSION, "Revision": "", "BuildDate": "0001-01-01T00:00:00Z", "VersionPrerelease": "", "VersionMetadata": "", "Nomadd": crate::VERSION },
    })
}

fn redacted(secret: &Secret) -> &'static str {
    if secret.0.is_empty() { "" } else { "<redacted>" }
}

/// A URL without the user and password that it may hold.
fn without_credentials(url: &str) -> String {
    match url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
        Some((scheme, host)) => format!("{scheme}://{host}"),
        None => url.to_owned(),
    }
}

fn path_or_empty(path: Option<&Path>) -> &Path {
    path.unwrap_or(Path::new(""))
}

fn ui_json(ui: &Ui) -> Value {
    let sources = |directive: &str| ui.content_security_policy.get(directive);
    json!({
        "Enabled": ui.enabled,
        "ShowCLIHints": ui.show_cli_hints,
        "Label": { "Text": ui.label_text, "BackgroundColor": ui.label_background_color, "TextColor": ui.label_text_color },
        "Consul": { "BaseUIURL": ui.consul_url },
        "Vault": { "BaseUIURL": ui.vault_url },
        "ContentSecurityPolicy": {
            "ConnectSrc": sources("connect-src"),
            "DefaultSrc": sources("default-src"),
            "FormAction": sources("form-action"),
            "FrameAncestors": sources("frame-ancestors"),
            "ImgSrc": sources("img-src"),
            "ScriptSrc": sources("script-src"),
            "StyleSrc": sources("style-src"),
        },
    })
}

fn consul_json(consul: &Consul) -> Value {
    json!({
        "Name": "default",
        "Addr": without_credentials(&consul.address),
        "Token": redacted(&consul.token),
        "Auth": redacted(&consul.auth),
        "Timeout": consul.timeout,
        "EnableSSL": consul.address.starts_with("https://"),
        "VerifySSL": !consul.tls.skip_verify,
        "CAFile": path_or_empty(consul.tls.ca_file.as_deref()),
        "CertFile": path_or_empty(consul.tls.cert_file.as_deref()),
        "KeyFile": path_or_empty(consul.tls.key_file.as_deref()),
    })
}

fn vault_json(name: &str, vault: &Vault) -> Value {
    let default_identity = vault.default_identity.as_ref().map(|identity| {
        json!({ "Audience": identity.audience, "TTL": identity.ttl, "Env": identity.env, "File": identity.file,
            "ExtraClaims": identity.extra_claims })
    });
    json!({
        "Name": name,
        "Enabled": vault.enabled,
        "Addr": without_credentials(&vault.address),
        "Namespace": vault.namespace,
        "Role": vault.create_from_role,
        "JWTAuthBackendPath": vault.jwt_auth_backend_path,
        "DefaultIdentity": default_identity,
        "TLSCaFile": path_or_empty(vault.tls.ca_file.as_deref()),
        "TLSCaPath": path_or_empty(vault.tls.ca_path.as_deref()),
        "TLSCertFile": path_or_empty(vault.tls.cert_file.as_deref()),
        "TLSKeyFile": path_or_empty(vault.tls.key_file.as_deref()),
        "TLSServerName": vault.tls.server_name,
        "TLSSkipVerify": vault.tls.skip_verify,
    })
}

fn artifact_json(artifact: &Artifact) -> Value {
    json!({
        "HTTPReadTimeout": artifact.http_read_timeout.to_string(),
        "HTTPMaxSize": artifact.http_max_size.to_string(),
        "GitTimeout": artifact.git_timeout.to_string(),
        "S3Timeout": artifact.s3_timeout.to_string(),
        "DecompressionFileCountLimit": artifact.decompression_file_count_limit,
        "DecompressionSizeLimit": artifact.decompression_size_limit.to_string(),
        "DisableArtifactInspection": artifact.disable_artifact_inspection,
        "DisableFilesystemIsolation": artifact.disable_filesystem_isolation,
        "FilesystemIsolationExtraPaths": artifact.filesystem_isolation_extra_paths,
        "SetEnvironmentVariables": artifact.set_environment_variables.join(","),
    })
}

fn server_join_json(join: &Join) -> Value {
    json!({
        "RetryJoin": join.retry,
        "StartJoin": join.start,
        "RetryInterval": join.retry_interval,
        "RetryMaxAttempts": join.retry_max,
    })
}

fn drain_json(drain: Drain) -> Value {
    json!({ "Deadline": drain.deadline.to_string(), "IgnoreSystemJobs": drain.ignore_system_jobs, "Force": drain.force })
}

fn search_json(search: &Search) -> Value {
    json!({
        "FuzzyEnabled": search.fuzzy_enabled,
        "LimitQuery": search.limit_query,
        "LimitResults": search.limit_results,
        "MinTermLength": search.min_term_length,
    })
}

fn server_json(server: &Server) -> Value {
    json!({
        "Enabled": server.enabled,
        "BootstrapExpect": server.bootstrap_expect,
        "AuthoritativeRegion": server.authoritative_region,
        "OIDCIssuer": server.oidc_issuer,
        "ACLTokenGCThreshold": server.gc.acl_token.to_string(),
        "DataDir": path_or_empty(server.data_dir.as_deref()),
        "DefaultSchedulerConfig": crate::component_config::scheduler(&server.scheduler),
        "EnableEventBroker": true,
        "NonVotingServer": false,
        "RaftSnapshotInterval": server.raft_snapshot_interval.to_string(),
        "EnabledSchedulers": (!server.enabled_schedulers.is_empty()).then_some(&server.enabled_schedulers),
        "Search": search_json(&server.search),
        "NumSchedulers": server.num_schedulers,
        "RaftProtocol": 3,
        "RaftSnapshotThreshold": server.raft_snapshot_threshold,
        "RaftTrailingLogs": server.raft_trailing_logs,
        "HeartbeatGrace": server.heartbeat_grace,
        "MinHeartbeatTTL": server.min_heartbeat_ttl,
        "MaxHeartbeatsPerSecond": server.max_heartbeats_per_second,
        "FailoverHeartbeatTTL": server.failover_heartbeat_ttl,
        "JobMaxCount": server.job_max_count,
        "JobMaxPriority": server.job_max_priority,
        "JobDefaultPriority": server.job_default_priority,
        "JobMaxSourceSize": server.job_max_source_size.to_string(),
        "JobTrackedVersions": server.job_tracked_versions,
        "JobGCInterval": server.gc.job_interval.to_string(),
        "EvalGCThreshold": server.gc.evaluation.to_string(),
        "BatchEvalGCThreshold": server.gc.batch_evaluation.to_string(),
        "JobGCThreshold": server.gc.job.to_string(),
        "NodeGCThreshold": server.gc.node.to_string(),
        "DeploymentGCThreshold": server.gc.deployment.to_string(),
        "ServerJoin": server_join_json(&server.join),
        "RetryJoin": [],
        "StartJoin": [],
    })
}

fn client(client: &Client) -> Value {
    json!({
        "Enabled": client.enabled,
        "NodeClass": client.node_class,
        "NodePool": client.node_pool,
        "NodeMaxAllocs": client.node_max_allocs,
        "Meta": client.meta,
        "Options": client.options,
        "Servers": client.servers,
        "ServerJoin": server_join_json(&client.join),
        "StateDir": client.state_dir.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        "AllocDir": client.alloc_dir.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        "NetworkInterface": client.network_interface,
        "NetworkSpeed": client.network_speed,
        "CpuCompute": client.cpu_total_compute,
        "MemoryMB": client.memory_total_mb,
        "DiskTotalMB": client.disk_total_mb,
        "DiskFreeMB": client.disk_free_mb,
        "ReservableCores": client.reservable_cores,
        "Reserved": { "CPU": client.reserved.cpu, "Cores": client.reserved.cores, "MemoryMB": client.reserved.memory_mb,
            "DiskMB": client.reserved.disk_mb, "ReservedPorts": client.reserved.ports },
        "HostVolumes": client.host_volumes.iter().map(|(name, volume)| json!({ "ID": "", "Name": name, "Path": volume.path, "ReadOnly": volume.read_only })).collect::<Vec<_>>(),
        "HostNetworks": client.host_networks.iter().map(|(name, network)| json!({ "Name": name, "CIDR": network.cidr, "Interface": network.interface, "ReservedPorts": network.reserved_ports })).collect::<Vec<_>>(),
        "MinDynamicPort": client.min_dynamic_port,
        "MaxDynamicPort": client.max_dynamic_port,
        "GCInterval": client.gc.interval,
        "GCMaxAllocs": client.gc.max_allocs,
        "GCDiskUsageThreshold": client.gc.disk_usage_threshold,
        "GCInodeUsageThreshold": client.gc.inode_usage_threshold,
        "GCParallelDestroys": client.gc.parallel_destroys,
        "MaxKillTimeout": client.max_kill_timeout.to_string(),
        "CgroupParent": client.cgroup_parent,
        "NoHostUUID": true,
        "NomadServiceDiscovery": true,
        "PreferredAddressFamily": client.preferred_address_family,
        "BindWildcardDefaultHostNetwork": client.network.bind_wildcard,
        "BridgeNetworkName": client.network.bridge_name,
        "BridgeNetworkSubnet": client.network.bridge_subnet,
        "BridgeNetworkSubnetIPv6": client.network.bridge_subnet6,
        "BridgeNetworkHairpinMode": client.network.hairpin,
        "CNIPath": client.network.cni_path.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(":"),
        "CNIConfigDir": client.network.cni_config_dir,
        "DisableRemoteExec": false,
    })
}
