//! A handle to the process that runs simulated nodes, which speak the client's RPC protocol but run no tasks.

use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::agent::binary_path;

/// A running process of simulated nodes; it is killed when this is dropped.
pub struct SimulatedNodes {
    child: Child,
    latest_counts: Arc<Mutex<Value>>,
}

impl SimulatedNodes {
    /// Starts `nodes` nodes that use these servers (`HOST:PORT` of their RPC).
    pub fn start(nodes: usize, servers: &[String]) -> Self {
        let mut child = Command::new(binary_path("nomadd-simulated-nodes"))
            .arg(nodes.to_string())
            .args(servers)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the process of simulated nodes starts");
        let output = child.stdout.take().expect("its output is piped");
        let latest_counts = Arc::new(Mutex::new(Value::Null));
        let shared_counts = Arc::clone(&latest_counts);
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if let Ok(counts) = serde_json::from_str(&line) {
                    *shared_counts.lock().unwrap_or_else(PoisonError::into_inner) = counts;
                }
            }
        });
        Self { child, latest_counts }
    }

    /// The latest value of a counter that the process prints, such as `assigned` (allocations that the nodes have
    /// received).
    pub fn count(&self, name: &str) -> u64 {
        self.latest_counts.lock().unwrap_or_else(PoisonError::into_inner)[name].as_u64().unwrap_or(0)
    }

    /// The latest values of all counters.
    pub fn counts(&self) -> Value {
        self.latest_counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The id of the process.
    pub fn pid(&self) -> u32 {
        self.child.id().expect("the process is running")
    }

    /// Waits until a counter reaches a value; returns `false` on timeout.
    pub async fn wait_for_count(&self, name: &str, target: u64, timeout: Duration) -> bool {
        let started_at = std::time::Instant::now();
        while self.count(name) < target {
            if started_at.elapsed() > timeout {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        true
    }
}
