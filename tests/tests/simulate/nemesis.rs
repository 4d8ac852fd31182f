//! Fault injection: temporary and overlapping partitions, crashes, disk failures and delays. Some runs add clock jumps
//! and membership changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use super::autopilot;
use super::host::Host;
use super::mutant::Mutant;
use super::net::Net;
use super::node::FakeNode;
use super::random::Random;
use super::workload::Workload;

/// The scheduled end of a fault.
enum Undo {
    Restart(usize),
    /// The operator empties the data directory of a server that lost its log.
    Replace(usize),
    /// It comes back at another address.
    Move(usize),
    Disk(usize),
    Reconnect,
}

/// The optional kinds of faults in this run.
#[derive(Clone, Copy, Default)]
pub struct ExtraFaults {
    /// Servers come, go, move, and lose their disks.
    pub servers: bool,
    /// Clocks jump.
    pub clocks: bool,
}

/// The fault injector.
pub struct Nemesis {
    random: Random,
    net: Arc<Net>,
    workload: Arc<Workload>,
    nodes: Vec<String>,
    next: Instant,
    undo: Vec<(Instant, Undo)>,
    /// Crashes the next server that grants a vote.
    waits_for_vote: bool,
    copied: Instant,
}

/// In ms.
const HOUR: u64 = 3_600_000;
/// A server that the leader heard from this recently counts as reachable.
const RECENT_CONTACT: Duration = Duration::from_millis(200);
/// How long the operator tries to remove a healthy server. No other fault starts meanwhile, because a pending removal
/// and a lost disk could together cost the quorum.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(100);

type Step = Result<(), Vec<String>>;

impl Nemesis {
    pub fn new(random: Random, net: &Arc<Net>, workload: &Arc<Workload>, nodes: &[FakeNode]) -> Self {
        let nodes = nodes.iter().map(|node| node.address.clone()).collect();
        let (net, workload, copied) = (Arc::clone(net), Arc::clone(workload), Instant::now());
        let next = copied + Duration::from_millis(500);
        Self { random, net, workload, nodes, next, undo: Vec::new(), waits_for_vote: false, copied }
    }

    fn log(&self, line: String) {
        self.net.trace.log(line);
    }
    fn later(&mut self, least: u64, most: u64, undo: Undo) {
        self.undo.push((Instant::now() + self.random.millis(least, most), undo));
    }

    /// Crashes a server; it comes back.
    fn crash(&mut self, hosts: &mut [Host], at: usize, least: u64, most: u64) {
        if hosts[at].running.is_none() {
            return;
        }
        self.log(format!("s{at} crashes"));
        hosts[at].crash();
        self.later(least, most, Undo::Restart(at));
    }

    async fn restart(&mut self, hosts: &mut [Host], at: usize) -> Step {
        if hosts[at].running.is_some() {
            return Ok(());
        }
        hosts[at].storage.full.store(false, Ordering::SeqCst);
        hosts[at].storage.failing.store(false, Ordering::SeqCst);
        if let Err(error) = hosts[at].start().await {
            return Err(vec![format!("s{at} does not start again: {error}")]);
        }
        self.log(format!("s{at} is there"));
        let refused = hosts[at].running.as_ref().and_then(|running| running.raft.refused());
        if hosts[at].lost && refused.is_none() {
            return Err(vec![format!("s{at} has lost its log and takes part")]);
        }
        Ok(())
    }

    /// Empties the data directory of a server that lost its log.
    async fn replace(&mut self, hosts: &mut [Host], at: usize) -> Step {
        self.log(format!("the operator gives s{at} an empty directory"));
        hosts[at].crash();
        hosts[at].replace_disk();
        self.restart(hosts, at).await
    }

    /// Ends the faults that are due, and occasionally starts one.
    pub async fn step(&mut self, hosts: &mut [Host]) -> Step {
        let now = Instant::now();
        if now - self.copied > Duration::from_millis(300) {
            self.copied = now;
            hosts.iter_mut().for_each(Host::copy);
        }
        let mut due = Vec::new();
        self.undo.retain_mut(|(at, undo)| {
            let over = *at <= now;
            if over {
                due.push(std::mem::replace(undo, Undo::Reconnect));
            }
            !over
        });
        for undo in due {
            match undo {
                Undo::Restart(at) => self.restart(hosts, at).await?,
                Undo::Replace(at) => self.replace(hosts, at).await?,
                Undo::Move(at) => {
                    hosts[at].move_away();
                    self.log(format!("s{at} has moved to {}", hosts[at].address));
                    self.restart(hosts, at).await?;
                }
                Undo::Disk(at) => {
                    self.log(format!("the disk of s{at} is well again"));
                    hosts[at].storage.full.store(false, Ordering::SeqCst);
                    hosts[at].storage.failing.store(false, Ordering::SeqCst);
                }
                Undo::Reconnect => {
                    self.log("the network is whole".to_owned());
                    self.net.reconnect();
                }
            }
        }
        if self.waits_for_vote {
            let voted = self.net.voted.lock().unwrap().take();
            if let Some((voter, candidate)) = voted {
                self.waits_for_vote = false;
                self.after_vote(hosts, &voter, &candidate);
            }
        }
        if now >= self.next {
            self.next = now + self.random.millis(100, 1100);
            self.inject(hosts).await;
        }
        Ok(())
    }

    /// Isolates a server until a vote for another one is granted.
    fn make_vote(&mut self, hosts: &[Host], one: usize) {
        self.log(format!("s{one} is cut off until somebody else is voted for"));
        self.isolate(hosts, one);
        *self.net.voted.lock().unwrap() = None;
        self.waits_for_vote = true;
        self.later(800, 2500, Undo::Reconnect);
    }

    /// Crashes the voter and isolates only its candidate. The voter must remember its vote when another candidate asks.
    fn after_vote(&mut self, hosts: &mut [Host], voter: &str, candidate: &str) {
        let at = |address: &str| hosts.iter().position(|host| host.address == address);
        let (Some(voter), Some(candidate)) = (at(voter), at(candidate)) else { return };
        self.log(format!("s{voter} has voted for s{candidate}, which is cut off"));
        self.net.reconnect();
        self.isolate(hosts, candidate);
        self.crash(hosts, voter, 10, 60);
        self.later(1500, 3000, Undo::Reconnect);
    }

    fn isolate(&self, hosts: &[Host], at: usize) {
        for other in hosts.iter().filter(|other| other.number != at) {
            self.net.cut(&hosts[at].address, &other.address);
            self.net.cut(&other.address, &hosts[at].address);
        }
    }

    fn leader(hosts: &[Host]) -> Option<usize> {
        hosts.iter().position(|host| host.running.as_ref().is_some_and(|running| running.server.leads()))
    }

    async fn inject(&mut self, hosts: &mut [Host]) {
        let any = self.random.below(hosts.len() as u64) as usize;
        let one = if self.random.chance(500) { Self::leader(hosts).unwrap_or(any) } else { any };
        if self.net.extra_faults.clocks && self.random.chance(250) {
            return self.set_clock(&hosts[one]);
        }
        if self.net.extra_faults.servers && self.random.chance(300) {
            return self.change_servers(hosts, one).await;
        }
        // This mutant needs many votes, since few of them meet a second candidate in the same term.
        if self.net.mutant == Some(Mutant::VoteNotPersisted) && self.random.chance(700) {
            return self.make_vote(hosts, Self::leader(hosts).unwrap_or(any));
        }
        match self.random.below(15) {
            0 | 1 => {
                self.log(format!("s{one} is cut off"));
                self.isolate(hosts, one);
                self.later(200, 2500, Undo::Reconnect);
            }
            2 => {
                let side: Vec<bool> = hosts.iter().map(|_| self.random.chance(500)).collect();
                self.log(format!("the network is split: {side:?}"));
                for a in 0..hosts.len() {
                    for b in (0..hosts.len()).filter(|b| side[a] != side[*b]) {
                        self.net.cut(&hosts[a].address, &hosts[b].address);
                    }
                }
                self.later(200, 2500, Undo::Reconnect);
            }
            3 | 4 => {
                let other = self.random.below(hosts.len() as u64) as usize;
                self.log(format!("nothing comes from s{one} to s{other}"));
                self.net.cut(&hosts[one].address, &hosts[other].address);
                if self.random.chance(500) {
                    self.log(format!("nothing comes from s{one} at all"));
                    for host in hosts.iter() {
                        self.net.cut(&hosts[one].address, &host.address);
                    }
                }
                self.later(200, 2500, Undo::Reconnect);
            }
            5 | 6 => self.crash(hosts, one, 10, 1500),
            7 => {
                self.log("the power goes".to_owned());
                for at in 0..hosts.len() {
                    self.crash(hosts, at, 10, 400);
                }
            }
            8 => {
                // Crash the leader with entries that only it may have, while the others have just restarted.
                let other = (one + 1) % hosts.len();
                self.crash(hosts, one, 500, 2500);
                self.crash(hosts, other, 10, 200);
            }
            9 => {
                self.log(format!("the disk of s{one} fails to sync"));
                hosts[one].storage.failing.store(true, Ordering::SeqCst);
                self.later(50, 1500, Undo::Disk(one));
            }
            10 => {
                self.log(format!("the disk of s{one} is full"));
                hosts[one].storage.full.store(true, Ordering::SeqCst);
                self.later(50, 1500, Undo::Disk(one));
            }
            11 => {
                // A slow disk shows itself as a slow server.
                self.log(format!("s{one} is slow"));
                self.net.slow(&hosts[one].address);
                self.later(200, 2000, Undo::Reconnect);
            }
            12 => {
                self.log("messages are late, lost and doubled".to_owned());
                self.net.late.store(self.random.below(400), Ordering::SeqCst);
                self.net.lossy.store(self.random.below(150), Ordering::SeqCst);
                self.net.doubling.store(self.random.below(200), Ordering::SeqCst);
                self.later(300, 2500, Undo::Reconnect);
            }
            13 => {
                let node = self.random.pick(&self.nodes).clone();
                self.log(format!("node {node} is cut off"));
                for host in hosts.iter() {
                    self.net.cut(&node, &host.address);
                    self.net.cut(&host.address, &node);
                }
                self.later(1000, 6000, Undo::Reconnect);
            }
            _ => self.make_vote(hosts, one),
        }
    }

    /// Sets a host's wall clock, by hours or by a little.
    fn set_clock(&self, host: &Host) {
        let most = [1000, 20_000, 3 * HOUR, 50 * HOUR][self.random.below(4) as usize];
        let skew = self.random.below(2 * most) as i64 - most as i64;
        self.log(format!("the clock of s{} is off by {:.1} s", host.number, skew as f64 / 1e3));
        host.skew.store(skew, Ordering::SeqCst);
    }

    /// Whether all servers are reachable voters. Only then may one lose its disk or move, since a lost quorum could not
    /// recover.
    fn all_are_voters(hosts: &[Host]) -> bool {
        let Some(leader) = Self::leader(hosts).and_then(|at| hosts[at].running.as_ref()) else { return false };
        let mut health = leader.raft.health();
        health.retain(|peer| peer.voter && peer.last_contact.is_some_and(|since| since < RECENT_CONTACT));
        let is_well = |host: &Host| !host.lost && health.iter().any(|peer| host.is(peer.id, &peer.server));
        !leader.raft.configuration().changing && hosts.iter().filter(|host| host.incarnations > 0).all(is_well)
    }

    /// Servers come, go, move, or lose their disks.
    async fn change_servers(&mut self, hosts: &mut [Host], one: usize) {
        match self.random.below(6) {
            0 => {
                if let Some(new) = hosts.iter().position(|host| host.incarnations == 0) {
                    self.log(format!("s{new} is new"));
                    self.later(0, 100, Undo::Restart(new));
                }
            }
            1 => self.crash(hosts, one, 2500, 5000),
            _ if hosts[one].running.is_none() || !Self::all_are_voters(hosts) => {}
            2 => {
                self.crash(hosts, one, 10, 3000);
                self.log(format!("s{one} gets a new disk"));
                hosts[one].replace_disk();
            }
            3 => {
                self.crash(hosts, one, 10, 500);
                self.log(format!("the log of s{one} is lost"));
                hosts[one].lose_log();
                self.later(700, 3000, Undo::Replace(one));
            }
            4 => {
                self.log(format!("s{one} begins to move"));
                hosts[one].crash();
                self.undo.retain(|(_, undo)| !matches!(undo, Undo::Restart(at) if *at == one));
                self.later(10, 3000, Undo::Move(one));
            }
            _ => {
                if let Some(id) = hosts[one].id() {
                    autopilot::remove(&self.workload, id, REMOVAL_TIMEOUT).await;
                }
            }
        }
    }

    /// Ends all faults.
    pub async fn heal(&mut self, hosts: &mut [Host]) -> Step {
        self.net.reconnect();
        self.undo.clear();
        for at in 0..hosts.len() {
            hosts[at].storage.full.store(false, Ordering::SeqCst);
            hosts[at].storage.failing.store(false, Ordering::SeqCst);
            if self.net.extra_faults.clocks {
                hosts[at].skew.store(self.random.below(1000) as i64 - 500, Ordering::SeqCst);
            }
            if hosts[at].lost {
                self.replace(hosts, at).await?;
            }
            self.restart(hosts, at).await?;
        }
        Ok(())
    }
}
