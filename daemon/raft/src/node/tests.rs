//! Tests a Raft server with a log that it cannot apply or a slow disk, and the metrics that it emits.

use std::collections::BTreeSet;
use std::sync::Mutex;

use metrics::{
    Counter, CounterFn, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use nomadd_runtime::Runtime;

use nomadd_state::Command;

use super::*;
use crate::disk::{Durability, RealDisk};
use crate::handle::Raft;
use crate::log::record;
use crate::log::segments::{LogChange, Segments};
use crate::membership::Server;
use crate::node::start::wait_with_warnings;
use crate::testing::TempDir;
use crate::types::{Entry, Proposal, log_id};

#[tokio::test]
async fn entry_of_a_newer_release_halts_the_server_and_is_not_skipped() {
    let temp_dir = TempDir::new("unknown");
    let config =
        || Config::new(temp_dir.0.clone(), Server::default(), Durability::NoSync, Runtime::with_blocking_threads(1));
    let (raft, _) = Raft::open(config()).await.unwrap();
    let last_index = raft.propose(Command::Noop).await.unwrap().index;
    let term = raft.leadership().borrow().term;
    raft.shutdown().await;
    let (mut log, _) = Segments::open(Arc::new(RealDisk::default()), &temp_dir.0.join("log"), 1, 1 << 20).unwrap();
    let mut encoded_unknown_command = 7_i64.to_le_bytes().to_vec();
    rmp_serde::encode::write_named(&mut encoded_unknown_command, "Teleport").unwrap();
    let payload = openraft::EntryPayload::Normal(Proposal::from_encoded(encoded_unknown_command.into()));
    let entry = Entry { log_id: log_id(term, last_index + 1), payload };
    log.write(&[LogChange::Entry(record::encode_entry(&entry).unwrap())]).unwrap();
    drop(log);
    for _ in 0..2 {
        let text = Raft::open(config()).await.unwrap_err().to_string();
        assert!(text.contains(&format!("log entry {} cannot be applied", last_index + 1)), "{text}");
        assert!(text.contains("\"Teleport\"") && text.contains("run the release that wrote it"), "{text}");
    }
}

/// The names of all recorded metrics.
#[derive(Clone, Default)]
struct MetricNames(Arc<Mutex<BTreeSet<String>>>);

/// One recorded metric.
struct RecordedMetric(MetricNames, String);

impl RecordedMetric {
    fn register(names: &MetricNames, key: &Key) -> Arc<Self> {
        Arc::new(Self(names.clone(), key.name().to_owned()))
    }
    fn mark_recorded(&self) {
        self.0.0.lock().unwrap().insert(self.1.clone());
    }
}

impl CounterFn for RecordedMetric {
    fn increment(&self, _: u64) {
        self.mark_recorded();
    }
    fn absolute(&self, _: u64) {
        self.mark_recorded();
    }
}

impl HistogramFn for RecordedMetric {
    fn record(&self, _: f64) {
        self.mark_recorded();
    }
}

impl Recorder for MetricNames {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(RecordedMetric::register(self, key))
    }
    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }
    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(RecordedMetric::register(self, key))
    }
}

#[tokio::test(start_paused = true)]
async fn writes_and_elections_use_nomads_metric_names() {
    let names = MetricNames::default();
    let _recorder = metrics::set_default_local_recorder(&names);
    let temp_dir = TempDir::new("metrics");
    // A simulated runtime does all work on this thread, the only one that the recorder sees.
    let runtime = Runtime::simulated(1);
    let config = Config::new(temp_dir.0.clone(), Server::default(), Durability::NoSync, runtime);
    let (raft, _) = Raft::open(config).await.unwrap();
    let has = |name: &str| names.0.lock().unwrap().contains(name);
    assert!(has("nomad.raft.state.leader") && !has("nomad.raft.apply") && !has("nomad.raft.commitTime"));
    raft.propose(Command::Noop).await.unwrap();
    for name in ["nomad.raft.apply", "nomad.raft.commitTime", "nomad.raft.fsm.apply"] {
        assert!(has(name), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn startup_waits_for_slow_first_writes_without_a_timeout() {
    let writes = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        "written"
    };
    assert_eq!(wait_with_warnings(writes).await, "written");
}
