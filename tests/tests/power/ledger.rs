//! Records writes and acknowledgements, and compares them with a server's content.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nomadd_api::{Client, Request};
use nomadd_tests::vm::SECTOR_SIZE;
use nomadd_tests::wait::wait_until_with_timeout;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// The number of concurrent writers.
const WRITERS: u64 = 4;
/// The timeout for one write, or for all writes before a power cut, on an overloaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A server's content: the description of each namespace, the name of each job.
pub type StoredObjects = BTreeMap<ObjectKey, String>;

/// The key of a written object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKey {
    Namespace(String),
    Job(String),
}

#[derive(Default)]
struct LedgerState {
    /// The last acknowledged value; `None` for a deletion.
    acknowledged_values: BTreeMap<ObjectKey, Option<String>>,
    /// Unacknowledged values. The server may have either this or the acknowledged value.
    in_flight_writes: BTreeMap<ObjectKey, Option<String>>,
    acknowledged_count: u64,
    sequence: u64,
    failure: Option<String>,
    failures_expected: bool,
}

/// All writes to one server, across its reboots.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<LedgerState>>);

impl Ledger {
    fn lock_state(&self) -> MutexGuard<'_, LedgerState> {
        self.0.lock().unwrap()
    }

    /// Starts writing on several connections, until a write fails.
    pub fn spawn_writers(&self, api: &Client) -> Vec<JoinHandle<()>> {
        self.lock_state().failures_expected = false;
        (0..WRITERS).map(|writer| tokio::spawn(self.clone().write_loop(api.clone(), writer))).collect()
    }

    async fn write_loop(self, api: Client, writer: u64) {
        let mut job_to_purge = None;
        loop {
            let (key, value, request) = {
                let mut state = self.lock_state();
                state.sequence += 1;
                let (key, value, request) = next_write(writer, state.sequence, &mut job_to_purge);
                state.in_flight_writes.insert(key.clone(), value.clone());
                (key, value, request)
            };
            let result = tokio::time::timeout(TIMEOUT, api.call::<Value>(request)).await;
            let mut state = self.lock_state();
            match result {
                Ok(Ok(_)) => {
                    state.in_flight_writes.remove(&key);
                    state.acknowledged_values.insert(key, value);
                    state.acknowledged_count += 1;
                }
                Ok(Err(_)) if state.failures_expected => return,
                Ok(Err(error)) => return state.failure = Some(format!("{key:?}: {error:?}")),
                Err(_) => return state.failure = Some(format!("{key:?}: no response within {TIMEOUT:?}")),
            }
        }
    }

    /// Waits for `count` more acknowledgements.
    pub async fn wait_for_acks(&self, count: u64, console_output: impl Fn() -> String) {
        let target = self.acknowledged_count() + count;
        wait_until_with_timeout(TIMEOUT, "the writes are acknowledged", || async {
            let state = self.lock_state();
            if let Some(failure) = &state.failure {
                panic!("a write failed: {failure}\n{}", console_output());
            }
            if state.acknowledged_count >= target {
                Ok(())
            } else {
                Err(format!("{} of {target}\n{}", state.acknowledged_count, console_output()))
            }
        })
        .await;
    }

    /// From now on writes may fail: the power is about to be cut.
    pub fn expect_failures(&self) {
        self.lock_state().failures_expected = true;
    }
    /// How many writes were acknowledged.
    pub fn acknowledged_count(&self) -> u64 {
        self.lock_state().acknowledged_count
    }
    /// The number of writes in flight.
    pub fn in_flight_count(&self) -> usize {
        self.lock_state().in_flight_writes.len()
    }

    /// Lists the violations in a server's content. Unacknowledged writes that it has count as acknowledged from now on.
    pub fn verify(&self, content: &StoredObjects) -> Vec<String> {
        let mut state = self.lock_state();
        let mut violations = Vec::new();
        let in_flight_writes = std::mem::take(&mut state.in_flight_writes);
        let mut keys: Vec<ObjectKey> =
            state.acknowledged_values.keys().chain(in_flight_writes.keys()).chain(content.keys()).cloned().collect();
        keys.sort();
        keys.dedup();
        for key in keys {
            let actual = content.get(&key).cloned();
            let acknowledged = state.acknowledged_values.get(&key).cloned().flatten();
            let in_flight = in_flight_writes.get(&key);
            if actual != acknowledged && Some(&actual) != in_flight {
                let in_flight_note = in_flight.map(|value| format!("; {value:?} was in flight")).unwrap_or_default();
                violations.push(format!("{key:?} is {actual:?}; {acknowledged:?} was acknowledged{in_flight_note}"));
            }
            state.acknowledged_values.insert(key, actual);
        }
        violations
    }
}

/// A writer's next write: mostly new namespaces, also overwrites of the writer's own namespace, and multi-sector jobs
/// of which every other one is purged.
fn next_write(writer: u64, number: u64, job_to_purge: &mut Option<String>) -> (ObjectKey, Option<String>, Request) {
    let put = |path: &str, body: &Value| Request::put(path).json(body).unwrap();
    if let Some(id) = job_to_purge.take_if(|_| number % 8 > 3) {
        let request = Request::delete(format!("/v1/job/{id}")).query("purge", true);
        return (ObjectKey::Job(id), None, request);
    }
    let value = number.to_string();
    if number % 8 < 2 {
        let id = format!("job-{number}");
        let body = json!({ "Job": {
            "ID": id, "Name": value, "Type": "batch", "Datacenters": ["dc1"],
            "Meta": { "long": value.repeat(SECTOR_SIZE) },
            "TaskGroups": [{
                "Name": "g",
                "Tasks": [{ "Name": "t", "Driver": "raw_exec", "Config": { "command": "/bin/true" } }],
            }],
        } });
        *job_to_purge = Some(id.clone()).filter(|_| number.is_multiple_of(8));
        return (ObjectKey::Job(id), Some(value), put("/v1/jobs", &body));
    }
    let name = if number % 8 == 2 { format!("again-{writer}") } else { format!("once-{number}") };
    let request = put("/v1/namespace", &json!({ "Name": name, "Description": value }));
    (ObjectKey::Namespace(name), Some(value), request)
}

#[test]
fn lost_and_stale_values_are_violations_but_in_flight_writes_are_not() {
    let ledger = Ledger::default();
    let key = |name: &str| ObjectKey::Namespace(name.to_owned());
    let some = |value: &str| Some(value.to_owned());
    let fill = |state: &mut LedgerState| {
        state.acknowledged_values = BTreeMap::from([(key("a"), some("1")), (key("b"), some("2")), (key("gone"), None)]);
        state.in_flight_writes = BTreeMap::from([(key("b"), some("3")), (key("c"), some("4"))]);
    };
    let compare = |content: &[(&str, &str)]| {
        fill(&mut ledger.lock_state());
        let content = content.iter().map(|(name, value)| (key(name), (*value).to_owned())).collect();
        ledger.verify(&content).len()
    };
    assert_eq!(compare(&[("a", "1"), ("b", "2")]), 0);
    assert_eq!(compare(&[("a", "1"), ("b", "3"), ("c", "4")]), 0);
    assert_eq!(compare(&[("b", "2")]), 1, "a is lost");
    assert_eq!(compare(&[("a", "1"), ("b", "1")]), 1, "b is older than what was acknowledged");
    assert_eq!(compare(&[("a", "1"), ("b", "2"), ("gone", "5")]), 1, "the deleted key reappeared");
    // A value that was observed once must persist.
    assert_eq!(compare(&[("a", "1"), ("b", "3"), ("c", "4")]), 0);
    let content = StoredObjects::from([(key("a"), "1".to_owned()), (key("b"), "2".to_owned())]);
    assert_eq!(ledger.verify(&content).len(), 2, "b was rolled back and c was lost");
}
