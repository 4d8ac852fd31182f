//! The schema of service mesh blocks. They parse, but are rejected at registration.

use super::service::IDENTITY;
use super::task::{LOGS, RESOURCES, VOLUME_MOUNT};
use super::{
    ArgumentType, Schema, argument, bool, duration, integer, keyed_block, labelled_schema, map_block, repeated_block,
    schema, schemaless_block, single_block, text, text_list, text_map, unsigned,
};

pub(super) static CONNECT: Schema = schema(
    &[bool("native", "Native")],
    &[
        single_block("gateway", "Gateway", &GATEWAY),
        single_block("sidecar_service", "SidecarService", &SIDECAR_SERVICE),
        single_block("sidecar_task", "SidecarTask", &SIDECAR_TASK),
    ],
);

static SIDECAR_SERVICE: Schema = schema(
    &[
        text_list("tags", "Tags"),
        text("port", "Port"),
        bool("disable_default_tcp_check", "DisableDefaultTCPCheck"),
        text_map("meta", "Meta"),
    ],
    &[single_block("proxy", "Proxy", &PROXY), map_block("meta", "Meta")],
);

static SIDECAR_TASK: Schema = schema(
    &[
        text("name", "Name"),
        text("driver", "Driver"),
        text("user", "User"),
        text_map("env", "Env"),
        text_map("meta", "Meta"),
        duration("kill_timeout", "KillTimeout"),
        duration("shutdown_delay", "ShutdownDelay"),
        text("kill_signal", "KillSignal"),
    ],
    &[
        schemaless_block("config", "Config"),
        map_block("env", "Env"),
        single_block("resources", "Resources", &RESOURCES),
        map_block("meta", "Meta"),
        single_block("logs", "LogConfig", &LOGS),
        repeated_block("volume_mount", "VolumeMounts", &VOLUME_MOUNT),
        repeated_block("identity", "Identities", &IDENTITY),
    ],
);

static PROXY: Schema = schema(
    &[text("local_service_address", "LocalServiceAddress"), integer("local_service_port", "LocalServicePort")],
    &[
        single_block("expose", "Expose", &EXPOSE),
        repeated_block("upstreams", "Upstreams", &UPSTREAMS),
        single_block("transparent_proxy", "TransparentProxy", &TRANSPARENT_PROXY),
        schemaless_block("config", "Config"),
    ],
);

static UPSTREAMS: Schema = schema(
    &[
        text("destination_name", "DestinationName"),
        text("destination_namespace", "DestinationNamespace"),
        text("destination_peer", "DestinationPeer"),
        text("destination_partition", "DestinationPartition"),
        text("destination_type", "DestinationType"),
        integer("local_bind_port", "LocalBindPort"),
        text("datacenter", "Datacenter"),
        text("local_bind_address", "LocalBindAddress"),
        text("local_bind_socket_path", "LocalBindSocketPath"),
        text("local_bind_socket_mode", "LocalBindSocketMode"),
    ],
    &[single_block("mesh_gateway", "MeshGateway", &MESH_GATEWAY), schemaless_block("config", "Config")],
);

static MESH_GATEWAY: Schema = schema(&[text("mode", "Mode")], &[]);

static EXPOSE: Schema = schema(&[], &[repeated_block("path", "Paths", &EXPOSE_PATH)]);

static EXPOSE_PATH: Schema = schema(
    &[
        text("path", "Path"),
        text("protocol", "Protocol"),
        integer("local_path_port", "LocalPathPort"),
        text("listener_port", "ListenerPort"),
    ],
    &[],
);

static TRANSPARENT_PROXY: Schema = schema(
    &[
        text("uid", "UID"),
        unsigned("outbound_port", "OutboundPort"),
        text_list("exclude_inbound_ports", "ExcludeInboundPorts"),
        argument("exclude_outbound_ports", "ExcludeOutboundPorts", ArgumentType::IntegerList),
        text_list("exclude_outbound_cidrs", "ExcludeOutboundCIDRs"),
        text_list("exclude_uids", "ExcludeUIDs"),
        bool("no_dns", "NoDNS"),
    ],
    &[],
);

static GATEWAY: Schema = schema(
    &[],
    &[
        single_block("proxy", "Proxy", &GATEWAY_PROXY),
        single_block("ingress", "Ingress", &INGRESS),
        single_block("terminating", "Terminating", &TERMINATING),
        single_block("mesh", "Mesh", &MESH),
    ],
);

static MESH: Schema = schema(&[], &[]);

static GATEWAY_PROXY: Schema = schema(
    &[
        duration("connect_timeout", "ConnectTimeout"),
        bool("envoy_gateway_bind_tagged_addresses", "EnvoyGatewayBindTaggedAddresses"),
        bool("envoy_gateway_no_default_bind", "EnvoyGatewayNoDefaultBind"),
        text("envoy_dns_discovery_type", "EnvoyDNSDiscoveryType"),
    ],
    &[
        keyed_block("envoy_gateway_bind_addresses", "EnvoyGatewayBindAddresses", &BIND_ADDRESS),
        schemaless_block("config", "Config"),
    ],
);

static BIND_ADDRESS: Schema = labelled_schema(&["Name"], &[text("address", "Address"), integer("port", "Port")], &[]);

static INGRESS: Schema =
    schema(&[], &[single_block("tls", "TLS", &TLS), repeated_block("listener", "Listeners", &LISTENER)]);

static TLS: Schema = schema(
    &[
        bool("enabled", "Enabled"),
        text("tls_min_version", "TLSMinVersion"),
        text("tls_max_version", "TLSMaxVersion"),
        text_list("cipher_suites", "CipherSuites"),
    ],
    &[single_block("sds", "SDS", &SDS)],
);

static SDS: Schema = schema(&[text("cluster_name", "ClusterName"), text("cert_resource", "CertResource")], &[]);

static LISTENER: Schema = schema(
    &[integer("port", "Port"), text("protocol", "Protocol")],
    &[repeated_block("service", "Services", &INGRESS_SERVICE)],
);

static INGRESS_SERVICE: Schema = schema(
    &[
        text("name", "Name"),
        text_list("hosts", "Hosts"),
        unsigned("max_connections", "MaxConnections"),
        unsigned("max_pending_requests", "MaxPendingRequests"),
        unsigned("max_concurrent_requests", "MaxConcurrentRequests"),
    ],
    &[
        single_block("tls", "TLS", &TLS),
        single_block("request_headers", "RequestHeaders", &HEADERS),
        single_block("response_headers", "ResponseHeaders", &HEADERS),
    ],
);

static HEADERS: Schema = schema(
    &[text_list("remove", "Remove"), text_map("add", "Add"), text_map("set", "Set")],
    &[map_block("add", "Add"), map_block("set", "Set")],
);

static TERMINATING: Schema = schema(&[], &[repeated_block("service", "Services", &LINKED_SERVICE)]);

static LINKED_SERVICE: Schema = schema(
    &[
        text("name", "Name"),
        text("ca_file", "CAFile"),
        text("cert_file", "CertFile"),
        text("key_file", "KeyFile"),
        text("sni", "SNI"),
    ],
    &[],
);
