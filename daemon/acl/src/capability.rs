//! The capabilities of each kind of rule, and the capabilities that each `policy` value expands to.

use std::fmt::Display;
use std::str::FromStr;

use nomadd_model::string_enum;

string_enum! {
    /// The access level that a rule grants. Each level includes those before it.
    pub enum AccessLevel { #[default] List = "list", Read = "read", Write = "write" }

    /// A capability of a `namespace` rule.
    pub enum NamespaceCapability {
        #[default] ListJobs = "list-jobs",
        ParseJob = "parse-job",
        ReadJob = "read-job",
        SubmitJob = "submit-job",
        DispatchJob = "dispatch-job",
        ReadLogs = "read-logs",
        ReadFs = "read-fs",
        AllocExec = "alloc-exec",
        AllocNodeExec = "alloc-node-exec",
        AllocLifecycle = "alloc-lifecycle",
        SentinelOverride = "sentinel-override",
        CsiRegisterPlugin = "csi-register-plugin",
        CsiWriteVolume = "csi-write-volume",
        CsiReadVolume = "csi-read-volume",
        CsiListVolume = "csi-list-volume",
        CsiMountVolume = "csi-mount-volume",
        HostVolumeCreate = "host-volume-create",
        HostVolumeRegister = "host-volume-register",
        HostVolumeRead = "host-volume-read",
        HostVolumeWrite = "host-volume-write",
        HostVolumeDelete = "host-volume-delete",
        ListScalingPolicies = "list-scaling-policies",
        ReadScalingPolicy = "read-scaling-policy",
        ReadJobScaling = "read-job-scaling",
        ScaleJob = "scale-job",
        SubmitRecommendation = "submit-recommendation",
        RegisterJob = "register-job",
        RevertJob = "revert-job",
        DeregisterJob = "deregister-job",
        PurgeJob = "purge-job",
        EvaluateJob = "evaluate-job",
        PlanJob = "plan-job",
        StableJob = "stable-job",
        TagJobVersion = "tag-job-version",
        ForcePeriodicJob = "force-periodic-job",
        FailDeployment = "fail-deployment",
        PauseDeployment = "pause-deployment",
        PromoteDeployment = "promote-deployment",
        UnblockDeployment = "unblock-deployment",
        CancelDeployment = "cancel-deployment",
        SetAllocHealthDeployment = "set-alloc-health-deployment",
        GcAllocation = "gc-allocation",
        PauseAllocation = "pause-allocation",
        DeleteServiceRegistration = "delete-service-registration",
    }

    /// A capability of a `path` rule in a `variables` block.
    pub enum VariableCapability { #[default] List = "list", Read = "read", Write = "write", Destroy = "destroy" }

    /// A capability of a `node_pool` rule.
    pub enum PoolCapability { #[default] Read = "read", Write = "write", Delete = "delete" }

    /// A capability of a `host_volume` rule.
    pub enum VolumeCapability { #[default] MountReadOnly = "mount-readonly", MountReadWrite = "mount-readwrite" }

    /// A capability of the `operator` rule.
    pub enum OperatorCapability {
        #[default] SnapshotSave = "snapshot-save",
        LicenseRead = "license-read",
        KeyringRead = "keyring-read",
        KeyringRotate = "keyring-rotate",
        KeyringDelete = "keyring-delete",
    }

    /// A capability of the `sentinel` rule. No route requires one, but policies written for Nomad must parse.
    pub enum SentinelCapability { #[default] Read = "sentinel-read", Submit = "sentinel-submit", Delete = "sentinel-delete" }
}

/// The capabilities of one kind of rule.
pub(crate) trait CapabilityKind: Copy + Ord + Display + FromStr + 'static {
    /// Every value that `capabilities` may hold, besides `deny`.
    const CAPABILITIES: &'static [Self];
    /// The values that `policy` may have, besides `deny`.
    const POLICIES: &'static [&'static str];
    /// Expands one of [`Self::POLICIES`] to its capabilities.
    fn from_policy(policy: &str) -> Vec<Self>;
    /// The other capabilities that this one includes.
    fn implied(self) -> &'static [Self] {
        &[]
    }
}

impl CapabilityKind for NamespaceCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &["read", "write", "scale"];

    fn from_policy(policy: &str) -> Vec<Self> {
        use NamespaceCapability::*;
        let scaling = [ReadJobScaling, ListScalingPolicies, ReadScalingPolicy];
        let read =
            [&[ListJobs, ParseJob, ReadJob, CsiListVolume, CsiReadVolume][..], &scaling, &[HostVolumeRead]].concat();
        let write = [
            SubmitJob,
            DispatchJob,
            ScaleJob,
            ReadLogs,
            ReadFs,
            AllocExec,
            AllocLifecycle,
            CsiMountVolume,
            CsiWriteVolume,
            HostVolumeCreate,
            SubmitRecommendation,
        ];
        match policy {
            "read" => read,
            "write" => [&read[..], &write].concat(),
            _ => [&scaling[..], &[ReadJob, ScaleJob, SubmitRecommendation]].concat(),
        }
    }

    fn implied(self) -> &'static [Self] {
        use NamespaceCapability::*;
        match self {
            SubmitJob => &[
                RegisterJob,
                RevertJob,
                DeregisterJob,
                PurgeJob,
                EvaluateJob,
                PlanJob,
                StableJob,
                TagJobVersion,
                ForcePeriodicJob,
                FailDeployment,
                PauseDeployment,
                PromoteDeployment,
                UnblockDeployment,
                CancelDeployment,
                SetAllocHealthDeployment,
                GcAllocation,
                PauseAllocation,
                DeleteServiceRegistration,
                ParseJob,
                ScaleJob,
            ],
            PurgeJob => &[DeregisterJob],
            HostVolumeCreate => &[HostVolumeRead],
            HostVolumeRegister => &[HostVolumeCreate, HostVolumeRead],
            HostVolumeWrite => &[HostVolumeRegister, HostVolumeCreate, HostVolumeDelete, HostVolumeRead],
            _ => &[],
        }
    }
}

impl CapabilityKind for VariableCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &[];

    fn from_policy(_: &str) -> Vec<Self> {
        Vec::new()
    }
    fn implied(self) -> &'static [Self] {
        if self == Self::Read { &[Self::List] } else { &[] }
    }
}

impl CapabilityKind for PoolCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &["read", "write"];

    fn from_policy(policy: &str) -> Vec<Self> {
        if policy == "read" { vec![Self::Read] } else { Self::ALL.to_vec() }
    }
}

impl CapabilityKind for VolumeCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &["read", "write"];

    fn from_policy(policy: &str) -> Vec<Self> {
        if policy == "read" { vec![Self::MountReadOnly] } else { Self::ALL.to_vec() }
    }
    fn implied(self) -> &'static [Self] {
        if self == Self::MountReadWrite { &[Self::MountReadOnly] } else { &[] }
    }
}

impl CapabilityKind for OperatorCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &["read", "write"];

    fn from_policy(policy: &str) -> Vec<Self> {
        if policy == "read" { vec![Self::LicenseRead, Self::KeyringRead] } else { Self::ALL.to_vec() }
    }
}

impl CapabilityKind for SentinelCapability {
    const CAPABILITIES: &'static [Self] = Self::ALL;
    const POLICIES: &'static [&'static str] = &["read", "write"];

    fn from_policy(policy: &str) -> Vec<Self> {
        if policy == "read" { vec![Self::Read] } else { Self::ALL.to_vec() }
    }
}

/// Rules that have a `policy` and no `capabilities`.
impl CapabilityKind for AccessLevel {
    const CAPABILITIES: &'static [Self] = &[];
    const POLICIES: &'static [&'static str] = &["list", "read", "write"];

    fn from_policy(policy: &str) -> Vec<Self> {
        Self::ALL
            .iter()
            .copied()
            .filter(|level| policy.parse().is_ok_and(|max_level: Self| *level <= max_level))
            .collect()
    }
}
