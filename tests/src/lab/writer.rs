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
const LANES: usize = 3;
/// One in this many writes is a batch job, which must run exactly once.
const JOBS: u64 = 20;

#[derive(Default)]
struct Acknowledged {
    spaces: BTreeSet<String>,
    jobs: BTreeSet<String>,
    /// The newest value of the namespace that is overwritten repeatedly.
    newest: u64,
    /// Unacknowledged writes. They may still be applied, even after later ones.
    unacknowledged: BTreeSet<u64>,
    failures: Vec<String>,
}

/// A writer in the background.
pub struct Writer {
    known: Arc<Mutex<Acknowledged>>,
    ended: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Writer {
    /// Starts writing.
    pub fn start(fleet: &LabCluster) -> Self {
        let (known, ended) = (Arc::<Mutex<Acknowledged>>::default(), Arc::<AtomicBool>::default());
        let numbers = Arc::<AtomicU64>::default();
        let tasks = (0..LANES).map(|lane| {
            let servers: Vec<Client> = fleet.servers.iter().map(|server| server.api_at(4646)).collect();
            let (token, numbers) = (fleet.lab.token(), numbers.clone());
            tokio::spawn(Self::write(servers, token, lane, numbers, known.clone(), ended.clone()))
        });
        Self { tasks: tasks.collect(), known, ended }
    }

    async fn write(
        servers: Vec<Client>,
        token: String,
        lane: usize,
        numbers: Arc<AtomicU64>,
        notes: Arc<Mutex<Acknowledged>>,
        end: Arc<AtomicBool>,
    ) {
        let mut place = lane;
        while !end.load(Ordering::Relaxed) {
            let number = numbers.fetch_add(1, Ordering::Relaxed) + 1;
            let (kind, request) = write(&token, number, lane);
            let asked =
                tokio::time::timeout(REQUEST_TIMEOUT, servers[place % servers.len()].call::<Option<Value>>(request))
                    .await;
            {
                let mut notes = notes.lock().expect("notes");
                if !matches!(asked, Ok(Ok(_))) {
                    notes.unacknowledged.insert(number);
                }
                match asked {
                    Ok(Ok(_)) => match kind {
                        Kind::Space(name) => drop(notes.spaces.insert(name)),
                        Kind::Job(name) => drop(notes.jobs.insert(name)),
                        Kind::Newest => notes.newest = number,
                    },
                    Ok(Err(error)) => {
                        notes.failures.push(format!("{number} at s{}: {error}", place % servers.len() + 1))
                    }
                    Err(_) => notes.failures.push(format!("{number} at s{}: no answer", place % servers.len() + 1)),
                }
            }
            place += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn read<T>(&self, check: impl FnOnce(&Acknowledged) -> T) -> T {
        check(&self.known.lock().expect("notes"))
    }
    /// The number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.read(|known| known.spaces.len() + known.jobs.len())
    }
    /// The failed writes, with their errors.
    pub fn failures(&self) -> Vec<String> {
        self.read(|known| known.failures.clone())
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
        let (spaces, jobs, newest, unacknowledged) =
            self.read(|known| (known.spaces.clone(), known.jobs.clone(), known.newest, known.unacknowledged.clone()));
        for server in fleet.up() {
            let listed = until("the namespaces are listed", || server.get("/v1/namespaces")).await;
            let there: BTreeSet<String> =
                listed.as_array().into_iter().flatten().map(|one| text(&one["Name"])).collect();
            let lost: Vec<&String> = spaces.difference(&there).collect();
            assert!(lost.is_empty(), "{} has lost {} of {}: {lost:?}", server.name(), lost.len(), spaces.len());
            let value = listed.as_array().into_iter().flatten().find(|one| one["Name"] == "newest");
            let value = value.and_then(|one| one["Description"].as_str()?.parse::<u64>().ok()).unwrap_or_default();
            let late = unacknowledged.contains(&value);
            assert!(value >= newest || late, "{} shows {value}, and {newest} was acknowledged", server.name());
            until("all batch jobs are done", || async {
                let listed = server.get("/v1/jobs?prefix=once-").await?;
                let done = listed.as_array().into_iter().flatten().filter(|job| job["Status"] == "dead");
                let done: BTreeSet<String> = done.map(|job| text(&job["ID"])).collect();
                let open: Vec<&String> = jobs.difference(&done).collect();
                if open.is_empty() { Ok(()) } else { Err(format!("{}: {open:?} of {}", server.name(), jobs.len())) }
            })
            .await;
        }
        let starts = Starts::read(&fleet.lab.shared());
        for job in &jobs {
            let hosts = starts.hosts(job);
            assert!(!hosts.is_empty(), "{job} never ran");
            // A job runs again if its completion could not be reported.
            let received = hosts.iter().filter(|host| !fleet.lab.was_cut(host)).count();
            assert!(received <= 1, "{job} ran more than once: on {hosts:?}");
        }
    }

    /// Stops writing, verifies, and returns the number of acknowledged writes and the failures.
    pub async fn finish(mut self, fleet: &LabCluster) -> (usize, Vec<String>) {
        self.ended.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            task.await.expect("the writer ends in order");
        }
        self.verify(fleet).await;
        (self.count(), self.failures())
    }
}

enum Kind {
    Space(String),
    Job(String),
    Newest,
}

/// The next write.
fn write(token: &str, number: u64, lane: usize) -> (Kind, Request) {
    let space = |name: &str| put("/v1/namespace", &json!({ "Name": name, "Description": number.to_string() }));
    if number.is_multiple_of(JOBS) {
        let name = format!("once-{number}");
        let request = put("/v1/jobs", &job(token, &name, "batch", 1, "exit 0"));
        return (Kind::Job(name), request);
    }
    // Only one lane overwrites, so that the newest value is known.
    if lane == 0 && number.is_multiple_of(2) {
        return (Kind::Newest, space("newest"));
    }
    let name = format!("written-{number}");
    let request = space(&name);
    (Kind::Space(name), request)
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}
