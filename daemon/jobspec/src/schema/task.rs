//! The schema of the `task` block and its nested blocks.

use super::group::{CONSUL, NETWORK, RESTART, TASK_SCALING};
use super::job::{AFFINITY, CONSTRAINT};
use super::service::{IDENTITY, SERVICE};
use super::{
    Schema, bool, duration, integer, labelled_schema, map_block, one_per_label, repeated_block, required, schema,
    schemaless_block, single_block, text, text_list, text_map, unsigned,
};

pub(super) static TASK: Schema = labelled_schema(
    &["Name"],
    &[
        text("driver", "Driver"),
        text("user", "User"),
        text_map("env", "Env"),
        text_map("meta", "Meta"),
        duration("kill_timeout", "KillTimeout"),
        bool("leader", "Leader"),
        duration("shutdown_delay", "ShutdownDelay"),
        text("kill_signal", "KillSignal"),
        text("kind", "Kind"),
    ],
    &[
        single_block("lifecycle", "Lifecycle", &LIFECYCLE),
        schemaless_block("config", "Config"),
        repeated_block("constraint", "Constraints", &CONSTRAINT),
        repeated_block("affinity", "Affinities", &AFFINITY),
        map_block("env", "Env"),
        repeated_block("service", "Services", &SERVICE),
        single_block("resources", "Resources", &RESOURCES),
        single_block("restart", "RestartPolicy", &RESTART),
        map_block("meta", "Meta"),
        single_block("logs", "LogConfig", &LOGS),
        repeated_block("artifact", "Artifacts", &ARTIFACT),
        single_block("vault", "Vault", &VAULT),
        single_block("consul", "Consul", &CONSUL),
        repeated_block("template", "Templates", &TEMPLATE),
        single_block("dispatch_payload", "DispatchPayload", &DISPATCH_PAYLOAD),
        repeated_block("volume_mount", "VolumeMounts", &VOLUME_MOUNT),
        single_block("csi_plugin", "CSIPluginConfig", &CSI_PLUGIN),
        one_per_label("scaling", "ScalingPolicies", &TASK_SCALING),
        repeated_block("secret", "Secrets", &SECRET),
        repeated_block("identity", "Identities", &IDENTITY),
        repeated_block("action", "Actions", &ACTION),
        single_block("schedule", "Schedule", &SCHEDULE),
    ],
);

static LIFECYCLE: Schema = schema(&[required(text("hook", "Hook")), bool("sidecar", "Sidecar")], &[]);

pub(super) static RESOURCES: Schema = schema(
    &[
        integer("cpu", "CPU"),
        integer("cores", "Cores"),
        integer("memory", "MemoryMB"),
        integer("memory_max", "MemoryMaxMB"),
        integer("disk", "DiskMB"),
        integer("secrets", "SecretsMB"),
        integer("iops", "IOPS"),
    ],
    &[
        repeated_block("network", "Networks", &NETWORK),
        repeated_block("device", "Devices", &DEVICE),
        single_block("numa", "NUMA", &NUMA),
    ],
);

static DEVICE: Schema = labelled_schema(
    &["Name"],
    &[unsigned("count", "Count")],
    &[repeated_block("constraint", "Constraints", &CONSTRAINT), repeated_block("affinity", "Affinities", &AFFINITY)],
);

static NUMA: Schema = schema(&[text("affinity", "Affinity"), text_list("devices", "Devices")], &[]);

pub(super) static LOGS: Schema = schema(
    &[
        integer("max_files", "MaxFiles"),
        integer("max_file_size", "MaxFileSizeMB"),
        bool("enabled", "Enabled"),
        bool("disabled", "Disabled"),
    ],
    &[],
);

static ARTIFACT: Schema = schema(
    &[
        text("source", "GetterSource"),
        text_map("options", "GetterOptions"),
        text_map("headers", "GetterHeaders"),
        text("mode", "GetterMode"),
        bool("insecure", "GetterInsecure"),
        text("destination", "RelativeDest"),
        bool("chown", "Chown"),
    ],
    &[map_block("options", "GetterOptions"), map_block("headers", "GetterHeaders")],
);

static TEMPLATE: Schema = schema(
    &[
        text("source", "SourcePath"),
        text("destination", "DestPath"),
        text("data", "EmbeddedTmpl"),
        text("engine", "Engine"),
        text("change_mode", "ChangeMode"),
        text("change_signal", "ChangeSignal"),
        bool("once", "Once"),
        duration("splay", "Splay"),
        text("perms", "Perms"),
        integer("uid", "Uid"),
        integer("gid", "Gid"),
        text("left_delimiter", "LeftDelim"),
        text("right_delimiter", "RightDelim"),
        bool("env", "Envvars"),
        duration("vault_grace", "VaultGrace"),
        bool("error_on_missing_key", "ErrMissingKey"),
    ],
    &[single_block("change_script", "ChangeScript", &CHANGE_SCRIPT), single_block("wait", "Wait", &WAIT)],
);

static WAIT: Schema = schema(&[required(duration("min", "Min")), required(duration("max", "Max"))], &[]);

static CHANGE_SCRIPT: Schema = schema(
    &[
        required(text("command", "Command")),
        text_list("args", "Args"),
        duration("timeout", "Timeout"),
        bool("fail_on_error", "FailOnError"),
        bool("run_on_first_render", "RunOnFirstRender"),
    ],
    &[],
);

pub(super) static VAULT: Schema = schema(
    &[
        text_list("policies", "Policies"),
        text("role", "Role"),
        text("namespace", "Namespace"),
        text("cluster", "Cluster"),
        bool("env", "Env"),
        bool("disable_file", "DisableFile"),
        text("change_mode", "ChangeMode"),
        text("change_signal", "ChangeSignal"),
        bool("allow_token_expiration", "AllowTokenExpiration"),
    ],
    &[],
);

pub(super) static SECRET: Schema = labelled_schema(
    &["Name"],
    &[text("provider", "Provider"), text("path", "Path"), text_map("env", "Env")],
    &[schemaless_block("config", "Config"), map_block("env", "Env")],
);

static ACTION: Schema =
    labelled_schema(&["Name"], &[required(text("command", "Command")), text_list("args", "Args")], &[]);

static SCHEDULE: Schema = schema(&[], &[single_block("cron", "Cron", &SCHEDULE_CRON)]);

static SCHEDULE_CRON: Schema = schema(&[text("start", "Start"), text("end", "End"), text("timezone", "Timezone")], &[]);

static DISPATCH_PAYLOAD: Schema = schema(&[text("file", "File")], &[]);

pub(super) static VOLUME_MOUNT: Schema = schema(
    &[
        text("volume", "Volume"),
        text("destination", "Destination"),
        bool("read_only", "ReadOnly"),
        text("propagation_mode", "PropagationMode"),
        text("selinux_label", "SELinuxLabel"),
    ],
    &[],
);

static CSI_PLUGIN: Schema = schema(
    &[
        text("id", "ID"),
        text("type", "Type"),
        text("mount_dir", "MountDir"),
        text("stage_publish_base_dir", "StagePublishBaseDir"),
        duration("health_timeout", "HealthTimeout"),
    ],
    &[],
);
