//! A submitted group and its blocks, some of which can also appear at the job level.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::api_struct;
use crate::dependency::Dependency;
use crate::spec::{NetworkResource, Service, Task};
use crate::value::Duration;

api_struct! {
    /// A group of tasks that run together on one node.
    pub struct TaskGroup {
        pub name: Option<String> = "Name",
        pub count: Option<i64> = "Count",
        pub constraints: Option<Vec<Constraint>> = "Constraints",
        pub affinities: Option<Vec<Affinity>> = "Affinities",
        pub tasks: Option<Vec<Task>> = "Tasks",
        pub spreads: Option<Vec<Spread>> = "Spreads",
        pub volumes: Option<BTreeMap<String, VolumeRequest>> = "Volumes",
        pub restart_policy: Option<RestartPolicy> = "RestartPolicy",
        pub disconnect: Option<DisconnectStrategy> = "Disconnect",
        pub reschedule_policy: Option<ReschedulePolicy> = "ReschedulePolicy",
        pub ephemeral_disk: Option<EphemeralDisk> = "EphemeralDisk",
        pub update: Option<UpdateStrategy> = "Update",
        pub migrate: Option<MigrateStrategy> = "Migrate",
        pub networks: Option<Vec<NetworkResource>> = "Networks",
        pub meta: Option<BTreeMap<String, String>> = "Meta",
        pub services: Option<Vec<Service>> = "Services",
        pub shutdown_delay: Option<Duration> = "ShutdownDelay",
        pub max_run_duration: Option<Duration> = "MaxRunDuration",
        pub stop_after_client_disconnect: Option<Duration> = "StopAfterClientDisconnect",
        pub max_client_disconnect: Option<Duration> = "MaxClientDisconnect",
        pub scaling: Option<ScalingPolicy> = "Scaling",
        pub consul: Option<Consul> = "Consul",
        pub prevent_reschedule_on_lost: Option<bool> = "PreventRescheduleOnLost",
        pub depends_on: Vec<Dependency> = "DependsOn" [omit_empty],
    }

    /// The policy for restarting a task on its node.
    pub struct RestartPolicy {
        pub interval: Option<Duration> = "Interval",
        pub attempts: Option<i64> = "Attempts",
        pub delay: Option<Duration> = "Delay",
        pub mode: Option<String> = "Mode",
        pub render_templates: Option<bool> = "RenderTemplates",
    }

    /// The behaviour of allocations while their client is disconnected.
    pub struct DisconnectStrategy {
        pub lost_after: Option<Duration> = "LostAfter",
        pub stop_on_client_after: Option<Duration> = "StopOnClientAfter",
        pub replace: Option<bool> = "Replace",
        pub reconcile: Option<String> = "Reconcile",
    }

    /// The policy for rescheduling a failed allocation.
    pub struct ReschedulePolicy {
        pub attempts: Option<i64> = "Attempts",
        pub interval: Option<Duration> = "Interval",
        pub delay: Option<Duration> = "Delay",
        pub delay_function: Option<String> = "DelayFunction",
        pub max_delay: Option<Duration> = "MaxDelay",
        pub unlimited: Option<bool> = "Unlimited",
    }

    /// A placement preference, with a weight from -100 to 100.
    pub struct Affinity {
        pub l_target: String = "LTarget",
        pub r_target: String = "RTarget",
        pub operand: String = "Operand",
        pub weight: Option<i64> = "Weight",
    }

    /// A condition that a node must meet.
    pub struct Constraint {
        pub l_target: String = "LTarget",
        pub r_target: String = "RTarget",
        pub operand: String = "Operand",
    }

    /// A preference for spreading allocations over the values of an attribute, with a weight from 1 to 100.
    pub struct Spread {
        pub attribute: String = "Attribute",
        pub weight: Option<i64> = "Weight",
        pub spread_target: Option<Vec<SpreadTarget>> = "SpreadTarget",
    }

    /// The percentage of allocations for one value of a spread's attribute.
    pub struct SpreadTarget {
        pub value: String = "Value",
        pub percent: u64 = "Percent",
    }

    /// The disk that the tasks of a group share, in MB.
    pub struct EphemeralDisk {
        pub sticky: Option<bool> = "Sticky",
        pub migrate: Option<bool> = "Migrate",
        pub size_mb: Option<i64> = "SizeMB",
    }

    /// The strategy for migrating allocations off a draining node.
    pub struct MigrateStrategy {
        pub max_parallel: Option<i64> = "MaxParallel",
        pub health_check: Option<String> = "HealthCheck",
        pub min_healthy_time: Option<Duration> = "MinHealthyTime",
        pub healthy_deadline: Option<Duration> = "HealthyDeadline",
    }

    /// The strategy for rolling out a new job version.
    pub struct UpdateStrategy {
        pub stagger: Option<Duration> = "Stagger",
        pub max_parallel: Option<i64> = "MaxParallel",
        pub health_check: Option<String> = "HealthCheck",
        pub min_healthy_time: Option<Duration> = "MinHealthyTime",
        pub healthy_deadline: Option<Duration> = "HealthyDeadline",
        pub progress_deadline: Option<Duration> = "ProgressDeadline",
        pub canary: Option<i64> = "Canary",
        pub auto_revert: Option<bool> = "AutoRevert",
        pub auto_promote: Option<bool> = "AutoPromote",
    }

    /// A volume that a group requests.
    pub struct VolumeRequest {
        pub name: String = "Name",
        pub kind: String = "Type",
        pub source: String = "Source",
        pub read_only: bool = "ReadOnly",
        pub sticky: bool = "Sticky",
        pub access_mode: String = "AccessMode",
        pub attachment_mode: String = "AttachmentMode",
        pub mount_options: Option<CSIMountOptions> = "MountOptions",
        pub per_alloc: bool = "PerAlloc",
        /// Not in Nomad: creates the volume if it is missing.
        pub create: Option<crate::volume::VolumeCreate> = "Create" [omit_empty],
    }

    /// The mount options of a CSI volume.
    pub struct CSIMountOptions {
        pub fs_type: String = "FSType",
        pub mount_flags: Option<Vec<String>> = "MountFlags",
    }

    /// Bounds and rules for scaling a count or a resource.
    pub struct ScalingPolicy {
        pub min: Option<i64> = "Min",
        pub max: Option<i64> = "Max",
        pub policy: Option<Map<String, Value>> = "Policy",
        pub enabled: Option<bool> = "Enabled",
        pub kind: String = "Type",
        pub id: String = "ID",
        pub namespace: String = "Namespace",
        pub target: Option<BTreeMap<String, String>> = "Target",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }

    /// Selects a Consul cluster, namespace and partition.
    pub struct Consul {
        pub namespace: String = "Namespace",
        pub cluster: String = "Cluster",
        pub partition: String = "Partition",
    }
}
