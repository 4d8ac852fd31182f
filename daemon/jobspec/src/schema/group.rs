//! The schema of the `group` block and its nested blocks. Each entry pairs an HCL name with its API name. Repeated
//! blocks become a list, keyed blocks a map by label, and a map block is a block of free-form string attributes.

use super::job::{AFFINITY, CONSTRAINT, DEPENDS_ON, MIGRATE, RESCHEDULE, SPREAD, UPDATE};
use super::service::SERVICE;
use super::task::{SECRET, TASK, VAULT};
use super::{
    Schema, bool, duration, integer, keyed_block, labelled_schema, map_block, repeated_block, schema, schemaless_block,
    single_block, text, text_list, text_map,
};

pub(super) static GROUP: Schema = labelled_schema(
    &["Name"],
    &[
        integer("count", "Count"),
        text_map("meta", "Meta"),
        duration("shutdown_delay", "ShutdownDelay"),
        duration("max_run_duration", "MaxRunDuration"),
        duration("stop_after_client_disconnect", "StopAfterClientDisconnect"),
        duration("max_client_disconnect", "MaxClientDisconnect"),
        bool("prevent_reschedule_on_lost", "PreventRescheduleOnLost"),
    ],
    &[
        repeated_block("constraint", "Constraints", &CONSTRAINT),
        repeated_block("affinity", "Affinities", &AFFINITY),
        repeated_block("task", "Tasks", &TASK),
        repeated_block("spread", "Spreads", &SPREAD),
        keyed_block("volume", "Volumes", &VOLUME),
        single_block("restart", "RestartPolicy", &RESTART),
        single_block("disconnect", "Disconnect", &DISCONNECT),
        single_block("reschedule", "ReschedulePolicy", &RESCHEDULE),
        single_block("ephemeral_disk", "EphemeralDisk", &EPHEMERAL_DISK),
        single_block("update", "Update", &UPDATE),
        single_block("migrate", "Migrate", &MIGRATE),
        repeated_block("network", "Networks", &NETWORK),
        map_block("meta", "Meta"),
        repeated_block("service", "Services", &SERVICE),
        single_block("scaling", "Scaling", &SCALING),
        single_block("consul", "Consul", &CONSUL),
        single_block("vault", "Vault", &VAULT),
        repeated_block("secret", "Secrets", &SECRET),
        repeated_block("depends_on", "DependsOn", &DEPENDS_ON),
    ],
);

pub(super) static RESTART: Schema = schema(
    &[
        duration("interval", "Interval"),
        integer("attempts", "Attempts"),
        duration("delay", "Delay"),
        text("mode", "Mode"),
        bool("render_templates", "RenderTemplates"),
    ],
    &[],
);

static DISCONNECT: Schema = schema(
    &[
        duration("lost_after", "LostAfter"),
        duration("stop_on_client_after", "StopOnClientAfter"),
        bool("replace", "Replace"),
        text("reconcile", "Reconcile"),
    ],
    &[],
);

static EPHEMERAL_DISK: Schema =
    schema(&[bool("sticky", "Sticky"), bool("migrate", "Migrate"), integer("size", "SizeMB")], &[]);

pub(super) static NETWORK: Schema = schema(
    &[
        text("mode", "Mode"),
        text("device", "Device"),
        text("cidr", "CIDR"),
        text("ip", "IP"),
        text("hostname", "Hostname"),
        integer("mbits", "MBits"),
    ],
    &[
        single_block("dns", "DNS", &DNS),
        repeated_block("port", "DynamicPorts", &PORT),
        repeated_block("reserved_ports", "ReservedPorts", &PORT),
        single_block("cni", "CNI", &CNI),
    ],
);

static PORT: Schema = labelled_schema(
    &["Label"],
    &[
        integer("static", "Value"),
        integer("to", "To"),
        text("host_network", "HostNetwork"),
        bool("ignore_collision", "IgnoreCollision"),
    ],
    &[],
);

static DNS: Schema =
    schema(&[text_list("servers", "Servers"), text_list("searches", "Searches"), text_list("options", "Options")], &[]);

static CNI: Schema = schema(&[text_map("args", "Args")], &[]);

static VOLUME: Schema = labelled_schema(
    &["Name"],
    &[
        text("type", "Type"),
        text("source", "Source"),
        bool("read_only", "ReadOnly"),
        bool("sticky", "Sticky"),
        text("access_mode", "AccessMode"),
        text("attachment_mode", "AttachmentMode"),
        bool("per_alloc", "PerAlloc"),
    ],
    &[single_block("mount_options", "MountOptions", &MOUNT_OPTIONS), single_block("create", "Create", &VOLUME_CREATE)],
);

static VOLUME_CREATE: Schema = schema(
    &[
        text("plugin_id", "PluginID"),
        text("capacity_min", "CapacityMin"),
        text("capacity_max", "CapacityMax"),
        text_map("parameters", "Parameters"),
        duration("force_detach_after", "ForceDetachAfter"),
    ],
    &[map_block("parameters", "Parameters")],
);

static MOUNT_OPTIONS: Schema = schema(&[text("fs_type", "FSType"), text_list("mount_flags", "MountFlags")], &[]);

static SCALING: Schema = schema(
    &[integer("min", "Min"), integer("max", "Max"), bool("enabled", "Enabled"), text("type", "Type")],
    &[schemaless_block("policy", "Policy")],
);

pub(super) static TASK_SCALING: Schema = labelled_schema(
    &["name"],
    &[integer("min", "Min"), integer("max", "Max"), bool("enabled", "Enabled"), text("type", "Type")],
    &[schemaless_block("policy", "Policy")],
);

pub(super) static CONSUL: Schema =
    schema(&[text("namespace", "Namespace"), text("cluster", "Cluster"), text("partition", "Partition")], &[]);
