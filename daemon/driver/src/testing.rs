//! A default task context for driver tests.

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_supervisor::{Limits, LogSpec, TaskHandleId, TaskLabels};
use serde_json::Value;

use crate::task::{KillSignalOrigin, TaskContext, TaskNetwork};

pub fn test_task_context(config: Value) -> TaskContext {
    TaskContext {
        id: TaskHandleId::new("a", "web"),
        labels: TaskLabels::default(),
        config,
        env: BTreeMap::from([("PATH".into(), "/bin".into()), ("AWS_KEY".into(), "k".into()), ("A".into(), "b".into())]),
        user: None,
        task_directory: "/usr".into(),
        shared_directory: "/tmp".into(),
        volumes: Vec::new(),
        image: None,
        network: TaskNetwork::default(),
        limits: Limits { core_mhz: 2000, ..Limits::default() },
        log: LogSpec {
            directory: "/tmp".into(),
            task: "web".into(),
            max_files: 1,
            max_file_size_bytes: 1,
            disabled: true,
        },
        state_directory: "/tmp/x".into(),
        kill_signal: 2,
        kill_signal_origin: KillSignalOrigin::Driver,
        kill_timeout: Duration::from_secs(5),
    }
}
