//! Dependencies between jobs, and between the groups of one job.

use crate::value::SharedStr;
use crate::{api_struct, string_enum};

/// The maximum number of `depends_on` blocks in one job or group.
pub const MAX_DEPENDENCIES: usize = 64;

string_enum! {
    /// The condition that a dependency must meet before anything is placed.
    pub enum DependencyCondition {
        /// All of its allocations are running.
        Running = "running",
        /// All of its allocations are running and healthy.
        #[default] Healthy = "healthy",
        /// All of its allocations have completed successfully.
        Complete = "complete",
    }

    /// Whether the condition of a dependency holds.
    pub enum DependencyState {
        #[default] Waiting = "waiting",
        Met = "met",
        /// The dependency has failed permanently.
        Failed = "failed",
    }
}

api_struct! {
    /// A `depends_on` block. In a group, the name means a group of the same job if there is one; otherwise a job of the
    /// namespace.
    pub struct Dependency {
        pub name: SharedStr = "Name",
        pub condition: DependencyCondition = "Condition",
    }

    /// The current state of one `depends_on` block.
    pub struct DependencyStatus {
        /// The group that waits; empty if the whole job does.
        pub group: SharedStr = "Group",
        pub name: SharedStr = "Name",
        /// Whether the name means a group of the same job.
        pub is_group: bool = "IsGroup",
        pub condition: DependencyCondition = "Condition",
        pub state: DependencyState = "State",
        /// Why it is in that state, such as `1 of 3 allocations are healthy`.
        pub description: String = "Description",
    }
}
