//! The string enums of the API: statuses, types and triggers, serialized as Nomad writes them.

use crate::string_enum;

string_enum! {
    /// The type of a job.
    pub enum JobType { #[default] Service = "service", Batch = "batch", System = "system", SystemBatch = "sysbatch" }

    /// The status of a job.
    pub enum JobStatus { #[default] Pending = "pending", Running = "running", Dead = "dead" }

    /// The status that servers want an allocation to have.
    pub enum DesiredStatus { #[default] Run = "run", Stop = "stop", Evict = "evict" }

    /// The status of an allocation as its client reports it.
    pub enum ClientStatus {
        #[default] Pending = "pending", Running = "running", Complete = "complete", Failed = "failed", Lost = "lost", Unknown = "unknown",
    }

    /// The status of a node.
    pub enum NodeStatus { #[default] Initializing = "initializing", Ready = "ready", Down = "down", Disconnected = "disconnected" }

    /// A node's scheduling eligibility.
    pub enum Eligibility { #[default] Eligible = "eligible", Ineligible = "ineligible" }

    /// The status of an evaluation.
    pub enum EvaluationStatus {
        #[default] Pending = "pending", Blocked = "blocked", Complete = "complete", Failed = "failed", Canceled = "canceled",
    }

    /// The event that triggered an evaluation.
    pub enum Trigger {
        #[default] JobRegister = "job-register",
        JobDeregister = "job-deregister",
        PeriodicJob = "periodic-job",
        NodeDrain = "node-drain",
        NodeUpdate = "node-update",
        AllocStop = "alloc-stop",
        Scheduled = "scheduled",
        RollingUpdate = "rolling-update",
        DeploymentWatcher = "deployment-watcher",
        FailedFollowUp = "failed-follow-up",
        MaxPlans = "max-plan-attempts",
        RetryFailedAlloc = "alloc-failure",
        Reschedule = "alloc-reschedule",
        QueuedAllocs = "queued-allocs",
        Preemption = "preemption",
        Scaling = "job-scaling",
        MaxDisconnectTimeout = "max-disconnect-timeout",
        Reconnect = "reconnect",
        /// Since command set 2 (the group of Raft commands added in release 0.2).
        Dependency = "dependency",
    }

    /// The status of a deployment.
    pub enum DeploymentStatus {
        #[default] Running = "running", Paused = "paused", Failed = "failed", Successful = "successful", Cancelled = "cancelled",
        Initializing = "initializing", Pending = "pending", Blocked = "blocked", Unblocking = "unblocking",
    }

    /// The state of a task.
    pub enum TaskStatus { #[default] Pending = "pending", Running = "running", Dead = "dead" }

    /// The type of a task event.
    pub enum TaskEventKind {
        #[default] Received = "Received",
        Setup = "Task Setup",
        SetupFailure = "Setup Failure",
        DriverFailure = "Driver Failure",
        DriverMessage = "Driver",
        Started = "Started",
        Terminated = "Terminated",
        Restarting = "Restarting",
        NotRestarting = "Not Restarting",
        RestartSignal = "Restart Signaled",
        Signaling = "Signaling",
        Killing = "Killing",
        Killed = "Killed",
        FailedValidation = "Failed Validation",
        DownloadingArtifacts = "Downloading Artifacts",
        ArtifactDownloadFailed = "Failed Artifact Download",
        BuildingTaskDir = "Building Task Directory",
        SiblingFailed = "Sibling Task Failed",
        LeaderDead = "Leader Task Dead",
        MainDead = "Main Tasks Dead",
        ShutdownDelay = "Waiting for shutdown delay",
        SkippedShutdownDelay = "Skipping shutdown delay",
        DiskExceeded = "Disk Resources Exceeded",
        HookFailed = "Task hook failed",
        HookMessage = "Task hook message",
        RestoreFailed = "Failed Restoring Task",
        PluginUnhealthy = "Plugin became unhealthy",
        PluginHealthy = "Plugin became healthy",
        ClientReconnected = "Reconnected",
        Pausing = "Pausing",
        Running = "Running",
        NotEnforced = "Not Enforced",
        AllocUnhealthy = "Alloc Unhealthy",
        /// Since command set 2 (the group of Raft commands added in release 0.2).
        Template = "Template",
    }
}

impl ClientStatus {
    /// Whether the allocation has finished on its client.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Lost)
    }
}
impl DesiredStatus {
    /// Whether servers want the allocation stopped.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Stop | Self::Evict)
    }
}
impl EvaluationStatus {
    /// Whether the evaluation is finished.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Canceled)
    }
}
impl DeploymentStatus {
    /// Whether the deployment is not yet terminal.
    pub const fn is_active(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Paused | Self::Initializing | Self::Pending | Self::Blocked | Self::Unblocking
        )
    }
}
impl JobType {
    /// Whether the job runs one allocation on every feasible node.
    pub const fn is_system(self) -> bool {
        matches!(self, Self::System | Self::SystemBatch)
    }
    /// Whether the job's tasks are expected to exit.
    pub const fn is_batch(self) -> bool {
        matches!(self, Self::Batch | Self::SystemBatch)
    }
}
