//! A background workload that writes through all servers of a lab cluster (whose hosts are Linux namespaces on this
//! machine) and records which writes were acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nomadd_api::{Client, Request};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::LabCluster;
use super::ground_truth::TaskStartLog;
use super::lab_cluster::{job, json_string, put_request};
use crate::wait::wait_until;

/// The timeout of one write; longer than an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Concurrent writes.
const WORKERS: usize = 3;
/// One in this many writes is a batch job, which must run exactly once.
const WRITES_PER_JOB: u64 = 20;

#[derive(Default)]
struct WriteLog {
    namespaces: BTreeSet<String>,
    jobs: BTreeSet<String>,
    /// The newest value of the namespace that is overwritten repeatedly.
    last_overwrite: u64,
    /// Unacknowledged writes. They may still be applied, even after later ones.
    unacknowledged: BTreeSet<u64>,
    failures: Vec<String>,
}

/// A writer in the background.
pub struct BackgroundWriter {
    log: Arc<Mutex<WriteLog>>,
    stopped: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
}

impl BackgroundWriter {
    /// Starts writing.
    pub fn start(cluster: &LabCluster) -> Self {
        let (log, stopped) = (Arc::<Mutex<WriteLog>>::default(), Arc::<AtomicBool>::default());
        let sequence = Arc::<AtomicU64>::default();
        let workers = (0..WORKERS).map(|worker| {
            let servers: Vec<Client> = cluster.servers.iter().map(|server| server.api_at(4646)).collect();
            let (lab_id, sequence) = (cluster.lab.id(), sequence.clone());
            tokio::spawn(Self::write_loop(servers, lab_id, worker, sequence, log.clone(), stopped.clone()))
        });
        Self { workers: workers.collect(), log, stopped }
    }

    async fn write_loop(
        servers: Vec<Client>,
        lab_id: String,
        worker: usize,
        sequence: Arc<AtomicU64>,
        log: Arc<Mutex<WriteLog>>,
        stopped: Arc<AtomicBool>,
    ) {
        let mut server_index = worker;
        while !stopped.load(Ordering::Relaxed) {
            let number = sequence.fetch_add(1, Ordering::Relaxed) + 1;
            let (kind, request) = next_write(&lab_id, number, worker);
            let response = tokio::time::timeout(
                REQUEST_TIMEOUT,
                servers[server_index % servers.len()].call::<Option<Value>>(request),
            )
            .await;
            {
                let mut log = log.lock().expect("the lock is not poisoned");
                if !matches!(response, Ok(Ok(_))) {
                    log.unacknowledged.insert(number);
                }
                match response {
                    Ok(Ok(_)) => match kind {
                        WriteKind::Namespace(name) => drop(log.namespaces.insert(name)),
                        WriteKind::Job(name) => drop(log.jobs.insert(name)),
                        WriteKind::Overwrite => log.last_overwrite = number,
                    },
                    Ok(Err(error)) => {
                        log.failures.push(format!("{number} at s{}: {error}", server_index % servers.len() + 1))
                    }
                    Err(_) => {
                        log.failures.push(format!("{number} at s{}: no response", server_index % servers.len() + 1))
                    }
                }
            }
            server_index += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn with_log<T>(&self, read: impl FnOnce(&WriteLog) -> T) -> T {
        read(&self.log.lock().expect("the lock is not poisoned"))
    }
    /// The number of acknowledged writes.
    pub fn acknowledged_count(&self) -> usize {
        self.with_log(|log| log.namespaces.len() + log.jobs.len())
    }
    /// The failed writes, with their errors.
    pub fn failures(&self) -> Vec<String> {
        self.with_log(|log| log.failures.clone())
    }
    /// Waits for another acknowledgement, which shows that the cluster accepts writes.
    pub async fn wait_for_acknowledged_writes(&self) {
        let (initial_count, initial_failures) = (self.acknowledged_count(), self.failures().len());
        wait_until("a write is acknowledged", || async {
            if self.acknowledged_count() > initial_count + 3 {
                Ok(())
            } else {
                Err(self.failures().split_off(initial_failures))
            }
        })
        .await;
    }

    /// Checks that every running server has all acknowledged writes, and that each batch job ran once, or again only
    /// after its host was disconnected.
    pub async fn verify(&self, cluster: &LabCluster) {
        let (namespaces, jobs, last_overwrite, unacknowledged) = self
            .with_log(|log| (log.namespaces.clone(), log.jobs.clone(), log.last_overwrite, log.unacknowledged.clone()));
        for server in cluster.running_servers() {
            let response = wait_until("the namespaces are listed", || server.get("/v1/namespaces")).await;
            let present: BTreeSet<String> =
                response.as_array().into_iter().flatten().map(|namespace| json_string(&namespace["Name"])).collect();
            let lost: Vec<&String> = namespaces.difference(&present).collect();
            assert!(lost.is_empty(), "{} has lost {} of {}: {lost:?}", server.name(), lost.len(), namespaces.len());
            let value = response.as_array().into_iter().flatten().find(|namespace| namespace["Name"] == "newest");
            let value =
                value.and_then(|namespace| namespace["Description"].as_str()?.parse::<u64>().ok()).unwrap_or_default();
            let is_late_write = unacknowledged.contains(&value);
            assert!(
                value >= last_overwrite || is_late_write,
                "{} shows {value}, and {last_overwrite} was acknowledged",
                server.name()
            );
            wait_until("all batch jobs are done", || async {
                let response = server.get("/v1/jobs?prefix=once-").await?;
                let done = response.as_array().into_iter().flatten().filter(|job| job["Status"] == "dead");
                let done: BTreeSet<String> = done.map(|job| json_string(&job["ID"])).collect();
                let pending: Vec<&String> = jobs.difference(&done).collect();
                if pending.is_empty() {
                    Ok(())
                } else {
                    Err(format!("{}: {pending:?} of {}", server.name(), jobs.len()))
                }
            })
            .await;
        }
        let starts = TaskStartLog::read(&cluster.lab.shared_dir());
        for job in &jobs {
            let hosts = starts.hosts_for(job);
            assert!(!hosts.is_empty(), "{job} never ran");
            // A job runs again if its completion could not be reported.
            let connected_runs = hosts.iter().filter(|host| !cluster.lab.was_disconnected(host)).count();
            assert!(connected_runs <= 1, "{job} ran more than once: on {hosts:?}");
        }
    }

    /// Stops writing, verifies, and returns the number of acknowledged writes and the failures.
    pub async fn finish(mut self, cluster: &LabCluster) -> (usize, Vec<String>) {
        self.stopped.store(true, Ordering::Relaxed);
        for worker in std::mem::take(&mut self.workers) {
            worker.await.expect("the writer exits cleanly");
        }
        self.verify(cluster).await;
        (self.acknowledged_count(), self.failures())
    }
}

enum WriteKind {
    Namespace(String),
    Job(String),
    Overwrite,
}

/// The next write.
fn next_write(lab_id: &str, number: u64, worker: usize) -> (WriteKind, Request) {
    let namespace =
        |name: &str| put_request("/v1/namespace", &json!({ "Name": name, "Description": number.to_string() }));
    if number.is_multiple_of(WRITES_PER_JOB) {
        let name = format!("once-{number}");
        let request = put_request("/v1/jobs", &job(lab_id, &name, "batch", 1, "exit 0"));
        return (WriteKind::Job(name), request);
    }
    // Only one worker overwrites, so that the newest value is known.
    if worker == 0 && number.is_multiple_of(2) {
        return (WriteKind::Overwrite, namespace("newest"));
    }
    let name = format!("written-{number}");
    let request = namespace(&name);
    (WriteKind::Namespace(name), request)
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}
