//! The stored autopilot configuration.

use crate::api_struct;
use crate::value::Duration;

api_struct! {
    /// The autopilot configuration. The HTTP API writes its durations as strings such as `200ms`.
    pub struct AutopilotConfiguration {
        pub cleanup_dead_servers: bool = "CleanupDeadServers",
        pub last_contact_threshold: Duration = "LastContactThreshold",
        pub max_trailing_logs: u64 = "MaxTrailingLogs",
        pub min_quorum: u64 = "MinQuorum",
        pub server_stabilization_time: Duration = "ServerStabilizationTime",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }
}
