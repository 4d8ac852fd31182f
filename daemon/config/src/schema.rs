//! Every key of Nomad 2.0's agent configuration, with its type and whether nomadd supports it.
//!
//! An `Ignored` key causes a warning. A `Rejected` key enables a safeguard that nomadd lacks, so the agent does not
//! start while it is set. A test checks that `docs/configuration.md` matches these tables.

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Text,
    Number,
    Bool,
    /// A duration: `30s`.
    Duration,
    TextList,
    /// A map of strings with user-defined keys.
    Map,
    /// Any value. Its consumer, such as a driver, validates it.
    Any,
    Block(&'static [Key]),
    /// Labelled blocks.
    LabeledBlocks(&'static [Key]),
    /// Blocks identified by their `name` key, which defaults to `default`.
    NamedBlocks(&'static [Key]),
}

/// Whether nomadd implements a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    Supported,
    Ignored,
    Rejected,
}

/// A key's name, type and support status.
#[derive(Clone, Copy, Debug)]
pub struct Key(pub &'static str, pub Kind, pub Support);

use Kind::{Any, Block, Bool, Duration, LabeledBlocks, Map, NamedBlocks, Number, Text, TextList};
use Support::{Ignored, Rejected, Supported};

/// The top level.
pub const AGENT_SCHEMA: &[Key] = &[
    Key("region", Text, Supported),
    Key("datacenter", Text, Supported),
    Key("name", Text, Supported),
    Key("data_dir", Text, Supported),
    Key("plugin_dir", Text, Supported),
    Key("log_level", Text, Supported),
    Key("log_json", Bool, Supported),
    Key("log_file", Text, Supported),
    Key("log_include_location", Bool, Ignored),
    Key("log_rotate_duration", Duration, Supported),
    Key("log_rotate_bytes", Number, Supported),
    Key("log_rotate_max_files", Number, Supported),
    Key("bind_addr", Text, Supported),
    Key("enable_debug", Bool, Supported),
    Key("ports", Block(PORTS), Supported),
    Key("addresses", Block(ADDRESSES), Supported),
    Key("advertise", Block(ADDRESSES), Supported),
    Key("client", Block(CLIENT), Supported),
    Key("server", Block(SERVER), Supported),
    Key("rpc", Block(RPC), Ignored),
    Key("acl", Block(ACL), Supported),
    Key("telemetry", Block(TELEMETRY), Supported),
    Key("leave_on_interrupt", Bool, Supported),
    Key("leave_on_terminate", Bool, Supported),
    Key("enable_syslog", Bool, Ignored),
    Key("syslog_facility", Text, Ignored),
    Key("disable_update_check", Bool, Supported),
    Key("disable_anonymous_signature", Bool, Supported),
    Key("ui", Block(UI), Supported),
    Key("tls", Block(TLS), Supported),
    Key("http_api_response_headers", Map, Supported),
    Key("sentinel", Any, Ignored),
    Key("autopilot", Block(AUTOPILOT), Supported),
    Key("plugin", LabeledBlocks(PLUGIN), Supported),
    Key("limits", Block(LIMITS), Supported),
    Key("audit", Block(AUDIT), Supported),
    Key("reporting", Any, Ignored),
    Key("keyring", Any, Rejected),
    Key("eventlog", Any, Ignored),
    Key("consul", NamedBlocks(CONSUL), Supported),
    Key("vault", NamedBlocks(VAULT), Supported),
    Key("discovery", Block(DISCOVERY), Supported),
];

const DISCOVERY: &[Key] = &[
    Key("dns_address", Text, Supported),
    Key("consul_api_address", Text, Supported),
    Key("consul_kv_writes", Bool, Supported),
    Key("recursors", TextList, Supported),
    Key("task_dns", Bool, Supported),
    Key("systemd_resolved", Bool, Supported),
];
const PORTS: &[Key] = &[
    Key("http", Number, Supported),
    Key("rpc", Number, Supported),
    Key("serf", Number, Supported),
    Key("gossip", Number, Supported),
];
const ADDRESSES: &[Key] = &[Key("http", Text, Supported), Key("rpc", Text, Supported), Key("serf", Text, Supported)];
const RPC: &[Key] = &[
    Key("accept_backlog", Number, Ignored),
    Key("keep_alive_interval", Duration, Ignored),
    Key("connection_write_timeout", Duration, Ignored),
    Key("stream_open_timeout", Duration, Ignored),
    Key("stream_close_timeout", Duration, Ignored),
    Key("dial_timeout", Duration, Ignored),
];
const ACL: &[Key] = &[
    Key("enabled", Bool, Supported),
    Key("token_ttl", Duration, Ignored),
    Key("policy_ttl", Duration, Ignored),
    Key("role_ttl", Duration, Ignored),
    Key("replication_token", Text, Supported),
    Key("token_min_expiration_ttl", Duration, Supported),
    Key("token_max_expiration_ttl", Duration, Supported),
];
const VAULT: &[Key] = &[
    Key("name", Text, Supported),
    Key("enabled", Bool, Supported),
    Key("address", Text, Supported),
    Key("namespace", Text, Supported),
    Key("jwt_auth_backend_path", Text, Supported),
    Key("create_from_role", Text, Supported),
    Key("ca_file", Text, Supported),
    Key("ca_path", Text, Supported),
    Key("cert_file", Text, Supported),
    Key("key_file", Text, Supported),
    Key("tls_server_name", Text, Supported),
    Key("tls_skip_verify", Bool, Supported),
    Key("default_identity", Block(DEFAULT_IDENTITY), Supported),
    Key("token", Text, Ignored),
    Key("task_token_ttl", Text, Ignored),
    Key("allow_unauthenticated", Bool, Ignored),
];
const DEFAULT_IDENTITY: &[Key] = &[
    Key("aud", TextList, Supported),
    Key("ttl", Duration, Supported),
    Key("env", Bool, Supported),
    Key("file", Bool, Supported),
    Key("extra_claims", Map, Supported),
];
const CONSUL: &[Key] = &[
    Key("name", Text, Supported),
    Key("address", Text, Supported),
    Key("token", Text, Supported),
    Key("auth", Text, Supported),
    Key("timeout", Duration, Supported),
    Key("ssl", Bool, Supported),
    Key("verify_ssl", Bool, Supported),
    Key("ca_file", Text, Supported),
    Key("cert_file", Text, Supported),
    Key("key_file", Text, Supported),
    Key("namespace", Text, Ignored),
    Key("grpc_address", Text, Ignored),
    Key("grpc_ca_file", Text, Ignored),
    Key("client_service_name", Text, Ignored),
    Key("client_http_check_name", Text, Ignored),
    Key("server_service_name", Text, Ignored),
    Key("server_http_check_name", Text, Ignored),
    Key("server_rpc_check_name", Text, Ignored),
    Key("server_serf_check_name", Text, Ignored),
    Key("service_auth_method", Text, Ignored),
    Key("task_auth_method", Text, Ignored),
    Key("auto_advertise", Bool, Ignored),
    Key("checks_use_advertise", Bool, Ignored),
    Key("client_auto_join", Bool, Ignored),
    Key("server_auto_join", Bool, Ignored),
    Key("share_ssl", Bool, Ignored),
    Key("allow_unauthenticated", Bool, Ignored),
    Key("client_failures_before_critical", Number, Ignored),
    Key("client_failures_before_warning", Number, Ignored),
    Key("server_failures_before_critical", Number, Ignored),
    Key("server_failures_before_warning", Number, Ignored),
    Key("tags", TextList, Ignored),
    Key("service_identity", Any, Ignored),
    Key("task_identity", Any, Ignored),
];
const ARTIFACT: &[Key] = &[
    Key("http_read_timeout", Duration, Supported),
    Key("http_max_size", Text, Supported),
    Key("git_timeout", Duration, Supported),
    Key("decompression_file_count_limit", Number, Supported),
    Key("decompression_size_limit", Text, Supported),
    Key("set_environment_variables", Text, Supported),
    Key("gcs_timeout", Duration, Ignored),
    Key("hg_timeout", Duration, Ignored),
    Key("s3_timeout", Duration, Supported),
    Key("disable_artifact_inspection", Bool, Supported),
    Key("disable_filesystem_isolation", Bool, Supported),
    Key("filesystem_isolation_extra_paths", TextList, Supported),
];
const TLS: &[Key] = &[
    Key("http", Bool, Supported),
    Key("rpc", Bool, Supported),
    Key("verify_server_hostname", Bool, Supported),
    Key("verify_https_client", Bool, Supported),
    Key("rpc_upgrade_mode", Bool, Supported),
    Key("ca_file", Text, Supported),
    Key("cert_file", Text, Supported),
    Key("key_file", Text, Supported),
    Key("tls_cipher_suites", Text, Supported),
    Key("tls_min_version", Text, Supported),
];
const LIMITS: &[Key] = &[
    Key("https_handshake_timeout", Duration, Supported),
    Key("http_max_conns_per_client", Number, Supported),
    Key("rpc_handshake_timeout", Duration, Supported),
    Key("rpc_max_conns_per_client", Number, Supported),
];
const AUDIT: &[Key] = &[Key("enabled", Bool, Rejected), Key("sink", Any, Ignored), Key("filter", Any, Ignored)];
const AUTOPILOT: &[Key] = &[
    Key("cleanup_dead_servers", Bool, Supported),
    Key("server_stabilization_time", Duration, Supported),
    Key("last_contact_threshold", Duration, Supported),
    Key("max_trailing_logs", Number, Supported),
    Key("min_quorum", Number, Supported),
    Key("enable_redundancy_zones", Bool, Ignored),
    Key("disable_upgrade_migration", Bool, Ignored),
    Key("enable_custom_upgrades", Bool, Ignored),
];
const UI: &[Key] = &[
    Key("enabled", Bool, Supported),
    Key("content_security_policy", Block(CONTENT_SECURITY_POLICY), Supported),
    Key("consul", Block(UI_LINK), Supported),
    Key("vault", Block(UI_LINK), Supported),
    Key("label", Block(UI_LABEL), Supported),
    Key("show_cli_hints", Bool, Supported),
];
const CONTENT_SECURITY_POLICY: &[Key] = &[
    Key("connect_src", TextList, Supported),
    Key("default_src", TextList, Supported),
    Key("form_action", TextList, Supported),
    Key("frame_ancestors", TextList, Supported),
    Key("img_src", TextList, Supported),
    Key("script_src", TextList, Supported),
    Key("style_src", TextList, Supported),
];
const UI_LINK: &[Key] = &[Key("ui_url", Text, Supported)];
const UI_LABEL: &[Key] =
    &[Key("text", Text, Supported), Key("background_color", Text, Supported), Key("text_color", Text, Supported)];
const PLUGIN: &[Key] = &[Key("args", TextList, Ignored), Key("config", Any, Supported)];
const JOIN: &[Key] = &[
    Key("start_join", TextList, Supported),
    Key("retry_join", TextList, Supported),
    Key("retry_max", Number, Supported),
    Key("retry_interval", Duration, Supported),
];
const TELEMETRY: &[Key] = &[
    Key("in_memory_collection_interval", Duration, Ignored),
    Key("in_memory_retention_period", Duration, Ignored),
    Key("statsite_address", Text, Ignored),
    Key("statsd_address", Text, Ignored),
    Key("datadog_address", Text, Ignored),
    Key("datadog_tags", TextList, Ignored),
    Key("prometheus_metrics", Bool, Supported),
    Key("disable_hostname", Bool, Ignored),
    Key("use_node_name", Bool, Ignored),
    Key("collection_interval", Duration, Ignored),
    Key("publish_allocation_metrics", Bool, Supported),
    Key("publish_node_metrics", Bool, Supported),
    Key("include_alloc_metadata_in_metrics", Bool, Ignored),
    Key("allowed_metadata_keys_in_metrics", TextList, Ignored),
    Key("prefix_filter", TextList, Ignored),
    Key("filter_default", Bool, Ignored),
    Key("disable_dispatched_job_summary_metrics", Bool, Ignored),
    Key("disable_quota_utilization_metrics", Bool, Ignored),
    Key("disable_rpc_rate_metrics_labels", Bool, Ignored),
    Key("disable_allocation_hook_metrics", Bool, Ignored),
    Key("circonus_api_token", Text, Ignored),
    Key("circonus_api_app", Text, Ignored),
    Key("circonus_api_url", Text, Ignored),
    Key("circonus_submission_interval", Duration, Ignored),
    Key("circonus_submission_url", Text, Ignored),
    Key("circonus_check_id", Text, Ignored),
    Key("circonus_check_force_metric_activation", Text, Ignored),
    Key("circonus_check_instance_id", Text, Ignored),
    Key("circonus_check_search_tag", Text, Ignored),
    Key("circonus_check_tags", Text, Ignored),
    Key("circonus_check_display_name", Text, Ignored),
    Key("circonus_broker_id", Text, Ignored),
    Key("circonus_broker_select_tag", Text, Ignored),
];
const RESERVED: &[Key] = &[
    Key("cpu", Number, Supported),
    Key("memory", Number, Supported),
    Key("disk", Number, Supported),
    Key("reserved_ports", Text, Supported),
    Key("cores", Text, Supported),
];
const HOST_VOLUME: &[Key] = &[Key("path", Text, Supported), Key("read_only", Bool, Supported)];
const HOST_NETWORK: &[Key] =
    &[Key("cidr", Text, Supported), Key("interface", Text, Supported), Key("reserved_ports", Text, Supported)];
const DRAIN: &[Key] =
    &[Key("deadline", Duration, Supported), Key("ignore_system_jobs", Bool, Supported), Key("force", Bool, Supported)];
const USERS: &[Key] = &[Key("dynamic_user_min", Number, Ignored), Key("dynamic_user_max", Number, Ignored)];
const WAIT: &[Key] = &[Key("min", Duration, Supported), Key("max", Duration, Supported)];
const TEMPLATE: &[Key] = &[
    Key("function_denylist", TextList, Supported),
    Key("function_blacklist", TextList, Supported),
    Key("disable_file_sandbox", Bool, Supported),
    Key("wait", Block(WAIT), Supported),
    Key("wait_bounds", Block(WAIT), Supported),
    Key("max_stale", Any, Ignored),
    Key("block_query_wait", Any, Ignored),
    Key("consul_retry", Any, Ignored),
    Key("vault_retry", Any, Ignored),
    Key("nomad_retry", Any, Ignored),
    Key("vault_default_lease_duration", Duration, Supported),
    Key("use_client_consul_token", Any, Ignored),
];

const CLIENT: &[Key] = &[
    Key("enabled", Bool, Supported),
    Key("state_dir", Text, Supported),
    Key("alloc_dir", Text, Supported),
    Key("alloc_mounts_dir", Text, Ignored),
    Key("host_volumes_dir", Text, Supported),
    Key("host_volume_plugin_dir", Text, Supported),
    Key("common_plugin_dir", Text, Ignored),
    Key("servers", TextList, Supported),
    Key("node_class", Text, Supported),
    Key("node_pool", Text, Supported),
    Key("options", Map, Supported),
    Key("meta", Map, Supported),
    Key("chroot_env", Map, Supported),
    Key("network_interface", Text, Supported),
    Key("preferred_address_family", Text, Supported),
    Key("network_speed", Number, Supported),
    Key("cpu_disable_dmidecode", Bool, Supported),
    Key("cpu_total_compute", Number, Supported),
    Key("memory_total_mb", Number, Supported),
    Key("disk_total_mb", Number, Supported),
    Key("disk_free_mb", Number, Supported),
    Key("reservable_cores", Text, Supported),
    Key("max_kill_timeout", Duration, Supported),
    Key("client_max_port", Number, Ignored),
    Key("client_min_port", Number, Ignored),
    Key("max_dynamic_port", Number, Supported),
    Key("min_dynamic_port", Number, Supported),
    Key("reserved", Block(RESERVED), Supported),
    Key("gc_interval", Duration, Supported),
    Key("gc_parallel_destroys", Number, Supported),
    Key("gc_disk_usage_threshold", Number, Supported),
    Key("gc_inode_usage_threshold", Number, Supported),
    Key("gc_max_allocs", Number, Supported),
    Key("gc_volumes_on_node_gc", Bool, Ignored),
    Key("no_host_uuid", Bool, Supported),
    Key("disable_remote_exec", Bool, Rejected),
    Key("template", Block(TEMPLATE), Supported),
    Key("server_join", Block(JOIN), Supported),
    Key("host_volume", LabeledBlocks(HOST_VOLUME), Supported),
    Key("cni_path", Text, Supported),
    Key("cni_config_dir", Text, Supported),
    Key("bridge_network_name", Text, Supported),
    Key("bridge_network_subnet", Text, Supported),
    Key("bridge_network_subnet_ipv6", Text, Supported),
    Key("bridge_network_hairpin_mode", Bool, Supported),
    Key("host_network", LabeledBlocks(HOST_NETWORK), Supported),
    Key("bind_wildcard_default_host_network", Bool, Supported),
    Key("cgroup_parent", Text, Supported),
    Key("supervisor", Text, Supported),
    Key("journal", Bool, Supported),
    Key("nomad_service_discovery", Bool, Ignored),
    Key("artifact", Block(ARTIFACT), Supported),
    Key("drain_on_shutdown", Block(DRAIN), Supported),
    Key("users", Block(USERS), Ignored),
    Key("node_max_allocs", Number, Supported),
    Key("log_file", Text, Ignored),
    Key("fingerprint", Any, Ignored),
    Key("default_ineligible", Bool, Rejected),
];

const PREEMPTION: &[Key] = &[
    Key("batch_scheduler_enabled", Bool, Supported),
    Key("system_scheduler_enabled", Bool, Supported),
    Key("service_scheduler_enabled", Bool, Supported),
    Key("sysbatch_scheduler_enabled", Bool, Supported),
];
const SCHEDULER: &[Key] = &[
    Key("scheduler_algorithm", Text, Supported),
    Key("memory_oversubscription_enabled", Bool, Supported),
    Key("reject_job_registration", Bool, Supported),
    Key("pause_eval_broker", Bool, Supported),
    Key("node_limit_for_feasibility_checks", Number, Supported),
    Key("preemption_config", Block(PREEMPTION), Supported),
];
const SEARCH: &[Key] = &[
    Key("fuzzy_enabled", Bool, Supported),
    Key("limit_query", Number, Supported),
    Key("limit_results", Number, Supported),
    Key("min_term_length", Number, Supported),
];
const PLAN_REJECTION_TRACKER: &[Key] =
    &[Key("enabled", Bool, Ignored), Key("node_threshold", Number, Ignored), Key("node_window", Duration, Ignored)];
const CLIENT_INTRODUCTION: &[Key] = &[
    Key("enforcement", Text, Ignored),
    Key("default_identity_ttl", Duration, Ignored),
    Key("max_identity_ttl", Duration, Ignored),
];

const SERVER: &[Key] = &[
    Key("enabled", Bool, Supported),
    Key("authoritative_region", Text, Supported),
    Key("bootstrap_expect", Number, Supported),
    Key("client_introduction", Block(CLIENT_INTRODUCTION), Ignored),
    Key("data_dir", Text, Supported),
    Key("protocol_version", Number, Ignored),
    Key("raft_protocol", Number, Ignored),
    Key("raft_multiplier", Number, Ignored),
    Key("num_schedulers", Number, Supported),
    Key("enabled_schedulers", TextList, Supported),
    Key("node_gc_threshold", Duration, Supported),
    Key("job_gc_interval", Duration, Supported),
    Key("job_gc_threshold", Duration, Supported),
    Key("eval_gc_threshold", Duration, Supported),
    Key("batch_eval_gc_threshold", Duration, Supported),
    Key("deployment_gc_threshold", Duration, Supported),
    Key("csi_volume_claim_gc_interval", Duration, Ignored),
    Key("csi_volume_claim_gc_threshold", Duration, Ignored),
    Key("csi_plugin_gc_threshold", Duration, Ignored),
    Key("acl_token_gc_threshold", Duration, Supported),
    Key("root_key_gc_interval", Duration, Ignored),
    Key("root_key_gc_threshold", Duration, Ignored),
    Key("root_key_rotation_threshold", Duration, Ignored),
    Key("heartbeat_grace", Duration, Supported),
    Key("min_heartbeat_ttl", Duration, Supported),
    Key("max_heartbeats_per_second", Number, Supported),
    Key("failover_heartbeat_ttl", Duration, Supported),
    Key("start_join", TextList, Supported),
    Key("retry_join", TextList, Supported),
    Key("retry_max", Number, Supported),
    Key("retry_interval", Duration, Supported),
    Key("rejoin_after_leave", Bool, Ignored),
    Key("non_voting_server", Bool, Ignored),
    Key("redundancy_zone", Text, Ignored),
    Key("upgrade_version", Text, Ignored),
    Key("encrypt", Text, Supported),
    Key("server_join", Block(JOIN), Supported),
    Key("default_scheduler_config", Block(SCHEDULER), Supported),
    Key("plan_rejection_tracker", Block(PLAN_REJECTION_TRACKER), Ignored),
    Key("plan_apply_pipeline", Number, Ignored),
    Key("enable_event_broker", Bool, Ignored),
    Key("event_buffer_size", Number, Ignored),
    Key("license_path", Text, Ignored),
    Key("search", Block(SEARCH), Supported),
    Key("deploy_query_rate_limit", Number, Ignored),
    Key("raft_logstore", Any, Ignored),
    Key("raft_boltdb", Any, Ignored),
    Key("raft_snapshot_threshold", Number, Supported),
    Key("raft_snapshot_interval", Duration, Supported),
    Key("raft_trailing_logs", Number, Supported),
    Key("job_default_priority", Number, Supported),
    Key("job_max_priority", Number, Supported),
    Key("job_max_count", Number, Supported),
    Key("job_max_source_size", Text, Supported),
    Key("job_tracked_versions", Number, Supported),
    Key("oidc_issuer", Text, Supported),
    Key("start_timeout", Duration, Ignored),
    Key("log_file", Text, Ignored),
    Key("non_production", Bool, Ignored),
];

/// Lists to which a later configuration file appends when the files are merged.
pub const APPENDED_LISTS: &[&str] = &["start_join", "retry_join", "servers", "enabled_schedulers"];
/// Blocks that a later file replaces as a whole: the configuration of a driver.
pub const REPLACED_BLOCKS: &[&str] = &["config"];
/// Blocks in which a later file can reset any boolean to `false`.
pub const RESETTABLE_BLOCKS: &[&str] = &["ui", "vault", "consul", "artifact"];
/// Booleans that a later file can reset to `false`, because they are pointers in Nomad's Go config. All others stay
/// `true` once set.
pub const RESETTABLE_BOOLS: &[&str] = &[
    "disable_update_check",
    "no_host_uuid",
    "nomad_service_discovery",
    "enable_event_broker",
    "cleanup_dead_servers",
    "enable_redundancy_zones",
    "disable_upgrade_migration",
    "enable_custom_upgrades",
    "filter_default",
    "show_cli_hints",
    "ignore_system_jobs",
    "force",
    "bind_wildcard_default_host_network",
    "disable_file_sandbox",
    "consul_kv_writes",
    "fuzzy_enabled",
    "task_dns",
    "systemd_resolved",
];
