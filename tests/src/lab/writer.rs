//! A background workload that writes through all servers and records which writes were acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nomadd_api::{Client, Request};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::LabCluster;
use super::checks::Starts;
use super::fleet::{job, put, text};
use crate::wait::until;

/// The timeout of one write; longer than an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Concurrent writes.
const WORKERS: usize = 3;
/// One in this many writes is a batch job, which must run exactly once.
const JOB_EVERY: u64 = 20;

#[derive(Default)]
struct Acknowledged {
    namespaces: BTreeSet<String>,
    jobs: BTreeSet<String>,
    /// The newest value of the namespace that is overwritten repeatedly.
    newest: u64,
    /// Unacknowledged writes. They may still be applied, even after later ones.
    unacknowledged: BTreeSet<u64>,
    failures: Vec<String>,
}

/// A writer in the background.
pub struct Writer {
    acknowledged: Arc<Mutex<Acknowledged>>,
    stopped: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writer {
    /// Starts writing.
    pub fn start(fleet: &LabCluster) -> Self {
        let (acknowledged, stopped) = (Arc::<Mutex<Acknowledged>>::default(), Arc::<AtomicBool>::default());
        let numbers = Arc::<AtomicU64>::default();
        let tasks = (0..WORKERS).map(|worker| {
            let servers: Vec<Client> = fleet.servers.iter().map(|server| server.api_at(4646)).collect();
            let (token, numbers) = (fleet.lab.token(), numbers.clone());
            tokio::spawn(Self::write(servers, token, worker, numbers, acknowledged.clone(), stopped.clone()))
        });
        Self { tasks: tasks.collect(), acknowledged, stopped }
    }

    async fn write(
        servers: Vec<Client>,
        token: String,
        worker: usize,
        numbers: Arc<AtomicU64>,
        acknowledged: Arc<Mutex<Acknowledged>>,
        stop: Arc<AtomicBool>,
    ) {
        let mut server_index = worker;
        while !stop.load(Ordering::Relaxed) {
            let number = numbers.fetch_add(1, Ordering::Relaxed) + 1;
            let (kind, request) = write(&token, number, worker);
            let response = tokio::time::timeout(
                REQUEST_TIMEOUT,
                servers[server_index % servers.len()].call::<Option<Value>>(request),
            )
            .await;
            {
                let mut acknowledged = acknowledged.lock().expect("the lock is not poisoned");
                if !matches!(response, Ok(Ok(_))) {
                    acknowledged.unacknowledged.insert(number);
                }
                match response {
                    Ok(Ok(_)) => match kind {
                        Kind::Namespace(name) => drop(acknowledged.namespaces.insert(name)),
                        Kind::Job(name) => drop(acknowledged.jobs.insert(name)),
                        Kind::Newest => acknowledged.newest = number,
                    },
                    Ok(Err(error)) => acknowledged
                        .failures
                        .push(format!("{number} at s{}: {error}", server_index % servers.len() + 1)),
                    Err(_) => acknowledged
                        .failures
                        .push(format!("{number} at s{}: no response", server_index % servers.len() + 1)),
                }
            }
            server_index += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn read<T>(&self, check: impl FnOnce(&Acknowledged) -> T) -> T {
        check(&self.acknowledged.lock().expect("the lock is not poisoned"))
    }
    /// The number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.read(|acknowledged| acknowledged.namespaces.len() + acknowledged.jobs.len())
    }
    /// The failed writes, with their errors.
    pub fn failures(&self) -> Vec<String> {
        self.read(|acknowledged| acknowledged.failures.clone())
    }
    /// Waits for another acknowledgement, which shows that the cluster accepts writes.
    pub async fn until_acknowledged(&self) {
        let (before, failed) = (self.count(), self.failures().len());
        until("a write is acknowledged", || async {
            if self.count() > before + 3 { Ok(()) } else { Err(self.failures().split_off(failed)) }
        })
        .await;
    }

    /// Checks that every running server has all acknowledged writes, and that each batch job ran once, or again only
    /// after its host was disconnected.
    pub async fn verify(&self, fleet: &LabCluster) {
        let (namespaces, jobs, newest, unacknowledged) = self.read(|acknowledged| {
            (
                acknowledged.namespaces.clone(),
                acknowledged.jobs.clone(),
                acknowledged.newest,
                acknowledged.unacknowledged.clone(),
            )
        });
        for server in fleet.up() {
            let listed = until("the namespaces are listed", || server.get("/v1/namespaces")).await;
            let present: BTreeSet<String> =
                listed.as_array().into_iter().flatten().map(|one| text(&one["Name"])).collect();
            let lost: Vec<&String> = namespaces.difference(&present).collect();
            assert!(lost.is_empty(), "{} has lost {} of {}: {lost:?}", server.name(), lost.len(), namespaces.len());
            let value = listed.as_array().into_iter().flatten().find(|one| one["Name"] == "newest");
            let value = value.and_then(|one| one["Description"].as_str()?.parse::<u64>().ok()).unwrap_or_default();
            let is_late_write = unacknowledged.contains(&value);
            assert!(value >= newest || is_late_write, "{} shows {value}, and {newest} was acknowledged", server.name());
            until("all batch jobs are done", || async {
                let listed = server.get("/v1/jobs?prefix=once-").await?;
                let done = listed.as_array().into_iter().flatten().filter(|job| job["Status"] == "dead");
                let done: BTreeSet<String> = done.map(|job| text(&job["ID"])).collect();
                let pending: Vec<&String> = jobs.difference(&done).collect();
                if pending.is_empty() {
                    Ok(())
                } else {
                    Err(format!("{}: {pending:?} of {}", server.name(), jobs.len()))
                }
            })
            .await;
        }
        let starts = Starts::read(&fleet.lab.shared());
        for job in &jobs {
            let hosts = starts.hosts(job);
            assert!(!hosts.is_empty(), "{job} never ran");
            // A job runs again if its completion could not be reported.
            let connected_runs = hosts.iter().filter(|host| !fleet.lab.was_cut(host)).count();
            assert!(connected_runs <= 1, "{job} ran more than once: on {hosts:?}");
        }
    }

    /// Stops writing, verifies, and returns the number of acknowledged writes and the failures.
    pub async fn finish(mut self, fleet: &LabCluster) -> (usize, Vec<String>) {
        self.stopped.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            task.await.expect("the writer exits cleanly");
        }
        self.verify(fleet).await;
        (self.count(), self.failures())
    }
}

enum Kind {
    Namespace(String),
    Job(String),
    Newest,
}

/// The next write.
fn write(token: &str, number: u64, worker: usize) -> (Kind, Request) {
    let namespace = |name: &str| put("/v1/namespace", &json!({ "Name": name, "Description": number.to_string() }));
    if number.is_multiple_of(JOB_EVERY) {
        let name = format!("once-{number}");
        let request = put("/v1/jobs", &job(token, &name, "batch", 1, "exit 0"));
        return (Kind::Job(name), request);
    }
    // Only one worker overwrites, so that the newest value is known.
    if worker == 0 && number.is_multiple_of(2) {
        return (Kind::Newest, namespace("newest"));
    }
    let name = format!("written-{number}");
    let request = namespace(&name);
    (Kind::Namespace(name), request)
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}
