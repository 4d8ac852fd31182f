//! A simulated host: the real Raft node and server on a simulated disk and network, which can crash and restart.
//!
//! An incarnation is one run of the server, from start to crash. A `Mutant` is a deliberate defect that the simulation
//! must detect; it is "armed" once the cluster has formed.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use nomadd_model::{Duration as SignedDuration, Time};
use nomadd_raft::{Bootstrap, Config, Durability, Raft, ServerId};
use nomadd_runtime::{Clock, Runtime, TaskKind};
use nomadd_server::{RpcService, Server};

use super::autopilot;
use super::disk::{DiskImage, HostDisk, SimDisk};
use super::mutant::Mutant;
use super::net::{HostDialer, Incarnation, Net};
use super::random::Random;

/// The wall-clock time at which simulations start.
pub const START_TIME: i64 = 1_800_000_000_000_000_000;

/// A running server.
#[derive(Clone)]
pub struct RunningServer {
    pub incarnation: Incarnation,
    pub raft: Raft,
    pub server: Server,
    server_tasks: nomadd_runtime::Tasks,
}

/// A simulated machine that runs one server.
pub struct Host {
    pub number: usize,
    pub address: String,
    pub storage: Arc<HostDisk>,
    pub running: Option<RunningServer>,
    pub start_count: u64,
    /// The offset of its wall clock.
    pub skew_ms: Arc<AtomicI64>,
    /// Its disk has lost the Raft log but still has the server's ID.
    pub log_lost: bool,
    disk_images: Vec<(tokio::time::Instant, DiskImage)>,
    keystore_dir: tempfile::TempDir,
    net: Arc<Net>,
    random: Random,
}

impl Host {
    pub fn new(number: usize, net: &Arc<Net>, random: Random) -> Self {
        let storage = HostDisk::new(random.clone(), net.mutant);
        let skew_ms = Arc::new(AtomicI64::new(random.below(1000) as i64 - 500));
        let keystore_dir = tempfile::tempdir().unwrap();
        let (address, net) = (format!("s{number}:4647"), Arc::clone(net));
        let (running, start_count, log_lost, disk_images) = (None, 0, false, Vec::new());
        Self {
            number,
            address,
            storage,
            running,
            start_count,
            skew_ms,
            log_lost,
            disk_images,
            keystore_dir,
            net,
            random,
        }
    }

    fn raft_server(&self) -> nomadd_raft::Server {
        nomadd_raft::Server { name: format!("s{}.global", self.number), address: self.address.clone() }
    }

    /// Drives the clock of one incarnation: wall-clock time is offset by `skew_ms`, monotonic time is not.
    fn drive_clock(&self, clock: Clock, incarnation: Incarnation) {
        let (skew, started_at) = (Arc::clone(&self.skew_ms), self.net.trace.started_at());
        let single_clock = self.net.mutant == Some(Mutant::OneClock);
        let mut last_tick = started_at.elapsed();
        let mut update_clock = move || {
            let now = started_at.elapsed();
            let wall_time = Time(START_TIME + now.as_nanos() as i64 + skew.load(Ordering::SeqCst) * 1_000_000);
            if single_clock {
                clock.advance(wall_time.since(clock.now()));
            } else {
                clock.advance(SignedDuration((now - last_tick).as_nanos() as i64));
                clock.set(wall_time);
            }
            last_tick = now;
        };
        update_clock();
        tokio::spawn(async move {
            while incarnation.is_alive() {
                tokio::time::sleep(Duration::from_millis(10)).await;
                update_clock();
            }
        });
    }

    /// Opens the disk and starts serving.
    pub async fn start(&mut self) -> Result<(), String> {
        self.start_count += 1;
        let incarnation = Incarnation::start();
        let runtime = Runtime::simulated(self.random.next_u64());
        self.drive_clock(runtime.clock.clone(), incarnation.clone());
        let dialer = || {
            Arc::new(HostDialer {
                net: Arc::clone(&self.net),
                address: self.address.clone(),
                incarnation: incarnation.clone(),
            })
        };
        let mut config = Config::new("/sim/raft".into(), self.raft_server(), Durability::Sync, runtime.clone());
        config.bootstrap = Bootstrap::Wait;
        config.disk = Arc::new(SimDisk(self.storage.view()));
        config.peers = Some(dialer());
        config.limits.min_free_bytes = 0;
        config.limits.segment_bytes = 64 << 10;
        config.limits.snapshot_threshold = 150;
        config.limits.snapshot_interval = Duration::from_millis(700);
        config.limits.trailing_logs = 30;
        let opened = tokio::time::timeout(Duration::from_secs(20), Raft::open(config)).await;
        let (raft, _) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => {
                incarnation.end();
                let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
                return Err(format!("{error}{}", source.unwrap_or_default()));
            }
            Err(_) => return Err("opening the disk timed out".to_owned()),
        };
        let mut config = nomadd_server::Config::new(self.keystore_dir.path().to_owned());
        config.name = format!("s{}", self.number).into();
        config.id = raft.id().to_string().into();
        config.rpc_address = self.address.as_str().into();
        config.bootstrap_expect = 0;
        config.dialer = Some(dialer());
        config.num_schedulers = 1;
        config.heartbeats.min_ttl = SignedDuration::from_secs(2);
        config.heartbeats.grace = SignedDuration::from_secs(2);
        config.heartbeats.failover_ttl = SignedDuration::from_secs(6);
        config.broker.nack_timeout = SignedDuration::from_secs(10);
        config.broker.initial_delay = SignedDuration::from_millis(200);
        config.broker.subsequent_delay = SignedDuration::from_secs(1);
        config.broker.delivery_limit = 20;
        // The first leader's setting applies to all: with 1 s most absent servers are removed, with 5 s few are.
        config.autopilot.server_stabilization_time = SignedDuration::from_secs(*self.random.pick(&[1, 5]));
        let server_tasks = runtime.tasks.child();
        let runtime = Runtime { tasks: server_tasks.clone(), ..runtime };
        let server = Server::start(config, raft.clone(), runtime).map_err(|error| error.to_string())?;
        if self.net.extra_faults.membership_changes {
            server_tasks.spawn(TaskKind::LeaderLoop, autopilot::run_autopilot(server.clone(), Arc::clone(&self.net)));
        }
        let (net, mut leadership) = (Arc::clone(&self.net), raft.leadership());
        tokio::spawn(async move {
            while leadership.changed().await.is_ok() {
                let term = leadership.borrow_and_update().term;
                net.leadership_changed(term);
            }
        });
        self.net.listen(&self.address, Arc::new(RpcService::new(server.clone())), &incarnation);
        self.net.announced_servers.lock().unwrap().insert(self.raft_server().name, (raft.id(), self.raft_server()));
        self.running = Some(RunningServer { incarnation, raft, server, server_tasks });
        Ok(())
    }

    /// Simulates a power loss.
    pub fn crash(&mut self) {
        let Some(running) = self.running.take() else { return };
        running.incarnation.end();
        self.net.close(&self.address);
        self.storage.crash();
        running.server_tasks.cancel();
        let armed = self.net.mutant_armed.load(Ordering::SeqCst);
        match self.net.mutant.filter(|_| armed) {
            Some(Mutant::ReusedId) => self.storage.delete_all_except(&["version.json"]),
            Some(Mutant::OldCopy) => {
                let is_old = |taken_at: &tokio::time::Instant| taken_at.elapsed() > Duration::from_secs(2);
                if let Some((_, image)) = self.disk_images.iter().rev().find(|(taken_at, _)| is_old(taken_at)) {
                    self.storage.restore(image);
                    self.storage.crash();
                }
            }
            _ => {}
        }
    }

    /// Deletes the Raft log, but keeps the server's ID (`version.json`) and the marker that it had a log (`member`).
    /// The server must then refuse to take part in Raft.
    pub fn lose_log(&mut self) {
        self.storage.delete_all_except(&["version.json", "member"]);
        self.disk_images.clear();
        self.log_lost = true;
    }

    /// Replaces the disk, so that the server restarts with a new ID and the same name.
    pub fn replace_disk(&mut self) {
        self.storage.delete_all_except(&[]);
        self.disk_images.clear();
        self.keystore_dir = tempfile::tempdir().unwrap();
        self.log_lost = false;
    }

    /// Gives the host a new address.
    pub fn change_address(&mut self) {
        self.address = format!("s{}:{}", self.number, 5000 + self.start_count);
    }

    /// Saves an image of the disk, for the mutant that restores it.
    pub fn save_disk_image(&mut self) {
        if self.net.mutant == Some(Mutant::OldCopy) && self.net.mutant_armed.load(Ordering::SeqCst) {
            self.disk_images.push((tokio::time::Instant::now(), self.storage.capture_image()));
        }
    }

    pub fn id(&self) -> Option<ServerId> {
        self.running.as_ref().map(|running| running.raft.id())
    }
    pub fn id_and_raft_server(&self) -> Option<(ServerId, nomadd_raft::Server)> {
        self.id().map(|id| (id, self.raft_server()))
    }
    /// Whether it runs with this server's ID and address.
    pub fn has_identity(&self, id: ServerId, server: &nomadd_raft::Server) -> bool {
        self.id() == Some(id) && self.raft_server() == *server
    }
}
