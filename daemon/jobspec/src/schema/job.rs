//! The schema of the file, the `job` block and the blocks that a job or group may contain.
//!
//! Each entry gives the name in HCL, then the name in Nomad's JSON API. An empty API name keeps it out of the JSON.

use super::group::GROUP;
use super::task::{SECRET, TASK, VAULT};
use super::{
    Schema, bool, duration, integer, labelled_schema, map_block, repeated_block, schema, schemaless_block,
    single_block, text, text_list, text_map, unsigned,
};

/// The top level of a file. Variables and locals are read before the job is decoded.
pub(crate) static JOB_FILE: Schema = schema(
    &[],
    &[
        single_block("job", "Job", &JOB),
        repeated_block("variable", "", &VARIABLE),
        schemaless_block("variables", ""),
        schemaless_block("locals", ""),
    ],
);

static VARIABLE: Schema = labelled_schema(&[""], &[], &[repeated_block("validation", "", &VALIDATION)]);
static VALIDATION: Schema = schema(&[], &[]);

pub(super) static JOB: Schema = Schema {
    labels: &["ID"],
    arguments: &[
        text("region", "Region"),
        text("namespace", "Namespace"),
        text("id", "ID"),
        text("name", "Name"),
        text("type", "Type"),
        integer("priority", "Priority"),
        bool("all_at_once", "AllAtOnce"),
        text_list("datacenters", "Datacenters"),
        text("node_pool", "NodePool"),
        text_map("meta", "Meta"),
    ],
    blocks: &[
        repeated_block("constraint", "Constraints", &CONSTRAINT),
        repeated_block("affinity", "Affinities", &AFFINITY),
        repeated_block("group", "TaskGroups", &GROUP),
        repeated_block("task", "Tasks", &TASK),
        single_block("update", "Update", &UPDATE),
        single_block("multiregion", "Multiregion", &MULTIREGION),
        repeated_block("spread", "Spreads", &SPREAD),
        single_block("periodic", "Periodic", &PERIODIC),
        single_block("parameterized", "ParameterizedJob", &PARAMETERIZED),
        single_block("reschedule", "Reschedule", &RESCHEDULE),
        single_block("migrate", "Migrate", &MIGRATE),
        map_block("meta", "Meta"),
        single_block("ui", "UI", &UI),
        single_block("vault", "Vault", &VAULT),
        repeated_block("secret", "Secrets", &SECRET),
        repeated_block("depends_on", "DependsOn", &DEPENDS_ON),
    ],
    obsolete: &["vault_token", "consul_token", "nomad_token"],
};

pub(super) static DEPENDS_ON: Schema = labelled_schema(&["Name"], &[text("condition", "Condition")], &[]);

pub(super) static CONSTRAINT: Schema = schema(
    &[
        text("attribute", "LTarget"),
        text("value", "RTarget"),
        text("operator", "Operand"),
        text("version", "version"),
        text("semver", "semver"),
        text("regexp", "regexp"),
        text("set_contains", "set_contains"),
        text("set_contains_all", ""),
        text("set_contains_any", ""),
        text("is_set", ""),
        text("is_not_set", ""),
        bool("distinct_hosts", "distinct_hosts"),
        text("distinct_property", "distinct_property"),
    ],
    &[],
);

pub(super) static AFFINITY: Schema = schema(
    &[
        text("attribute", "LTarget"),
        text("value", "RTarget"),
        text("operator", "Operand"),
        integer("weight", "Weight"),
        text("version", "version"),
        text("semver", "semver"),
        text("regexp", "regexp"),
        text("set_contains", "set_contains"),
        text("set_contains_all", "set_contains_all"),
        text("set_contains_any", "set_contains_any"),
    ],
    &[],
);

pub(super) static SPREAD: Schema = schema(
    &[text("attribute", "Attribute"), integer("weight", "Weight")],
    &[repeated_block("target", "SpreadTarget", &SPREAD_TARGET)],
);

static SPREAD_TARGET: Schema = labelled_schema(&["Value"], &[unsigned("percent", "Percent")], &[]);

pub(super) static UPDATE: Schema = schema(
    &[
        duration("stagger", "Stagger"),
        integer("max_parallel", "MaxParallel"),
        text("health_check", "HealthCheck"),
        duration("min_healthy_time", "MinHealthyTime"),
        duration("healthy_deadline", "HealthyDeadline"),
        duration("progress_deadline", "ProgressDeadline"),
        integer("canary", "Canary"),
        bool("auto_revert", "AutoRevert"),
        bool("auto_promote", "AutoPromote"),
    ],
    &[],
);

pub(super) static RESCHEDULE: Schema = schema(
    &[
        integer("attempts", "Attempts"),
        duration("interval", "Interval"),
        duration("delay", "Delay"),
        text("delay_function", "DelayFunction"),
        duration("max_delay", "MaxDelay"),
        bool("unlimited", "Unlimited"),
    ],
    &[],
);

pub(super) static MIGRATE: Schema = schema(
    &[
        integer("max_parallel", "MaxParallel"),
        text("health_check", "HealthCheck"),
        duration("min_healthy_time", "MinHealthyTime"),
        duration("healthy_deadline", "HealthyDeadline"),
    ],
    &[],
);

static PERIODIC: Schema = schema(
    &[
        bool("enabled", "Enabled"),
        text("cron", "Spec"),
        text_list("crons", "Specs"),
        bool("prohibit_overlap", "ProhibitOverlap"),
        text("time_zone", "TimeZone"),
    ],
    &[],
);

static PARAMETERIZED: Schema = schema(
    &[
        text("payload", "Payload"),
        text_list("meta_required", "MetaRequired"),
        text_list("meta_optional", "MetaOptional"),
    ],
    &[],
);

static MULTIREGION: Schema = schema(
    &[],
    &[
        single_block("strategy", "Strategy", &MULTIREGION_STRATEGY),
        repeated_block("region", "Regions", &MULTIREGION_REGION),
    ],
);

static MULTIREGION_STRATEGY: Schema =
    schema(&[integer("max_parallel", "MaxParallel"), text("on_failure", "OnFailure")], &[]);

static MULTIREGION_REGION: Schema = labelled_schema(
    &["Name"],
    &[
        integer("count", "Count"),
        text_list("datacenters", "Datacenters"),
        text("node_pool", "NodePool"),
        text_map("meta", "Meta"),
    ],
    &[map_block("meta", "Meta")],
);

static UI: Schema = schema(&[text("description", "Description")], &[repeated_block("link", "Links", &UI_LINK)]);

static UI_LINK: Schema = schema(&[text("label", "Label"), text("url", "URL")], &[]);
