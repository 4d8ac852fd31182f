//! Allocation commands: plans, client updates and desired transitions.

use nomadd_model::{
    AllocDeploymentStatus, AllocNetworkStatus, AllocationId, ClientStatus, DesiredTransition, Evaluation, Plan,
    ServiceInstance, SharedStr, SmallMap, TaskState, Time, api_struct,
};

api_struct! {
    /// A client's update of one allocation.
    pub struct AllocationClientUpdate {
        pub id: AllocationId = "ID",
        pub client_status: ClientStatus = "ClientStatus",
        pub client_description: SharedStr = "ClientDescription",
        /// The states of all tasks. Empty means unchanged.
        pub task_states: SmallMap<SharedStr, TaskState> = "TaskStates",
        /// The health that the client determined. Absent means unchanged.
        pub deployment_status: Option<AllocDeploymentStatus> = "DeploymentStatus",
        /// Absent means unchanged.
        pub network_status: Option<Box<AllocNetworkStatus>> = "NetworkStatus",
        /// When the client observed the change. Zero means the time of the command.
        pub time: Time = "Time",
        /// The sequence number of the node's batch. The update is ignored after a batch with a higher number. Zero
        /// disables this check.
        pub sequence: u64 = "Number",
        /// All service instances of the allocation; if absent, they stay as they are.
        pub services: Option<Vec<ServiceInstance>> = "Services" [omit_empty],
    }

    /// Allocation updates from clients. Unknown allocations are ignored.
    pub struct AllocationClientUpdates {
        pub updates: Vec<AllocationClientUpdate> = "Updates",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// The desired transition of one allocation. Absent fields are unchanged.
    pub struct AllocationTransition {
        pub id: AllocationId = "ID",
        pub transition: DesiredTransition = "Transition",
    }

    /// Sets the desired transitions of allocations.
    pub struct AllocationDesiredTransitions {
        pub transitions: Vec<AllocationTransition> = "Transitions",
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }

    /// Plans to be checked and committed, in order.
    pub struct PlanResults {
        pub plans: Vec<Plan> = "Plans",
        /// Evaluations for the jobs whose allocations were preempted.
        pub evaluations: Vec<Evaluation> = "Evaluations",
    }
}
