//! Commands about deployments.

use nomadd_model::{AllocationId, DeploymentId, DeploymentStatusUpdate, Evaluation, SharedStr, api_struct};

use super::jobs::JobRegister;

api_struct! {
    /// Sets the status of a deployment, unless it is terminal.
    pub struct DeploymentStatusSet {
        pub update: DeploymentStatusUpdate = "Update",
        pub evaluation: Option<Evaluation> = "Evaluation",
        /// An earlier job version to revert to.
        pub revert: Option<JobRegister> = "Revert",
    }

    /// Promotes the canaries of the named groups, or of all when none is named.
    pub struct DeploymentPromote {
        pub id: DeploymentId = "ID",
        pub groups: Vec<SharedStr> = "Groups",
        pub evaluation: Option<Evaluation> = "Evaluation",
    }

    /// Sets the health of allocations of a deployment.
    pub struct DeploymentAllocHealth {
        pub id: DeploymentId = "ID",
        pub healthy: Vec<AllocationId> = "Healthy",
        pub unhealthy: Vec<AllocationId> = "Unhealthy",
        pub update: Option<DeploymentStatusUpdate> = "Update",
        pub evaluation: Option<Evaluation> = "Evaluation",
        pub revert: Option<JobRegister> = "Revert",
    }

    /// Removes deployments (garbage collection); active ones are kept.
    pub struct DeploymentDelete {
        pub ids: Vec<DeploymentId> = "IDs",
    }
}
