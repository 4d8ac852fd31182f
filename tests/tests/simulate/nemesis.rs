//! Fault injection for the deterministic cluster simulation ("nemesis" is Jepsen's term): temporary and overlapping
//! partitions, crashes, disk failures and delays. Some runs add clock jumps and membership changes.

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
enum Recovery {
    Restart(usize),
    /// The operator empties the data directory of a server that lost its Raft log.
    ReplaceDisk(usize),
    /// The server restarts at another address.
    ChangeAddress(usize),
    RepairDisk(usize),
    Reconnect,
}

/// The optional kinds of faults in this run.
#[derive(Clone, Copy, Default)]
pub struct ExtraFaults {
    /// Servers join, leave, change address, and lose their disks.
    pub membership_changes: bool,
    /// Clocks jump.
    pub clock_jumps: bool,
}

/// The fault injector.
pub struct Nemesis {
    random: Random,
    net: Arc<Net>,
    workload: Arc<Workload>,
    node_addresses: Vec<String>,
    next_fault_at: Instant,
    recoveries: Vec<(Instant, Recovery)>,
    /// Crashes the next server that grants a vote.
    crash_next_voter: bool,
    last_disk_image_at: Instant,
}

/// One hour, in milliseconds.
const HOUR_MS: u64 = 3_600_000;
/// A server that contacted the leader within this time counts as reachable.
const RECENT_CONTACT: Duration = Duration::from_millis(200);
/// How long the operator tries to remove a healthy server. No other fault starts meanwhile, because a pending removal
/// and a lost disk could together cost the quorum.
const REMOVAL_TIMEOUT: Duration = Duration::from_millis(100);

type StepResult = Result<(), Vec<String>>;

impl Nemesis {
    pub fn new(random: Random, net: &Arc<Net>, workload: &Arc<Workload>, nodes: &[FakeNode]) -> Self {
        let node_addresses = nodes.iter().map(|node| node.address.clone()).collect();
        let (net, workload, last_disk_image_at) = (Arc::clone(net), Arc::clone(workload), Instant::now());
        let next_fault_at = last_disk_image_at + Duration::from_millis(500);
        Self {
            random,
            net,
            workload,
            node_addresses,
            next_fault_at,
            recoveries: Vec::new(),
            crash_next_voter: false,
            last_disk_image_at,
        }
    }

    fn trace(&self, line: String) {
        self.net.trace.log(line);
    }
    fn schedule_recovery(&mut self, min_ms: u64, max_ms: u64, recovery: Recovery) {
        self.recoveries.push((Instant::now() + self.random.duration_between_ms(min_ms, max_ms), recovery));
    }

    /// Crashes a server, and schedules its restart.
    fn crash(&mut self, hosts: &mut [Host], index: usize, min_ms: u64, max_ms: u64) {
        if hosts[index].running.is_none() {
            return;
        }
        self.trace(format!("s{index} crashes"));
        hosts[index].crash();
        self.schedule_recovery(min_ms, max_ms, Recovery::Restart(index));
    }

    async fn restart(&mut self, hosts: &mut [Host], index: usize) -> StepResult {
        if hosts[index].running.is_some() {
            return Ok(());
        }
        hosts[index].storage.full.store(false, Ordering::SeqCst);
        hosts[index].storage.sync_fails.store(false, Ordering::SeqCst);
        if let Err(error) = hosts[index].start().await {
            return Err(vec![format!("s{index} does not start again: {error}")]);
        }
        self.trace(format!("s{index} is up"));
        let exclusion_reason = hosts[index].running.as_ref().and_then(|running| running.raft.exclusion_reason());
        if hosts[index].log_lost && exclusion_reason.is_none() {
            return Err(vec![format!("s{index} has lost its log and still participates")]);
        }
        Ok(())
    }

    /// Empties the data directory of a server that lost its Raft log.
    async fn replace_disk(&mut self, hosts: &mut [Host], index: usize) -> StepResult {
        self.trace(format!("the operator gives s{index} an empty directory"));
        hosts[index].crash();
        hosts[index].replace_disk();
        self.restart(hosts, index).await
    }

    /// Ends the faults that are due, and occasionally starts one.
    pub async fn step(&mut self, hosts: &mut [Host]) -> StepResult {
        let now = Instant::now();
        if now - self.last_disk_image_at > Duration::from_millis(300) {
            self.last_disk_image_at = now;
            hosts.iter_mut().for_each(Host::save_disk_image);
        }
        let mut due = Vec::new();
        self.recoveries.retain_mut(|(due_at, recovery)| {
            let is_due = *due_at <= now;
            if is_due {
                due.push(std::mem::replace(recovery, Recovery::Reconnect));
            }
            !is_due
        });
        for recovery in due {
            match recovery {
                Recovery::Restart(target) => self.restart(hosts, target).await?,
                Recovery::ReplaceDisk(target) => self.replace_disk(hosts, target).await?,
                Recovery::ChangeAddress(target) => {
                    hosts[target].change_address();
                    self.trace(format!("s{target} has moved to {}", hosts[target].address));
                    self.restart(hosts, target).await?;
                }
                Recovery::RepairDisk(target) => {
                    self.trace(format!("the disk of s{target} has recovered"));
                    hosts[target].storage.full.store(false, Ordering::SeqCst);
                    hosts[target].storage.sync_fails.store(false, Ordering::SeqCst);
                }
                Recovery::Reconnect => {
                    self.trace("the network is healed".to_owned());
                    self.net.clear_faults();
                }
            }
        }
        if self.crash_next_voter {
            let voted = self.net.last_vote.lock().unwrap().take();
            if let Some((voter, candidate)) = voted {
                self.crash_next_voter = false;
                self.crash_voter(hosts, &voter, &candidate);
            }
        }
        if now >= self.next_fault_at {
            self.next_fault_at = now + self.random.duration_between_ms(100, 1100);
            self.inject(hosts).await;
        }
        Ok(())
    }

    /// Isolates a server until a vote for another one is granted.
    fn force_election(&mut self, hosts: &[Host], target: usize) {
        self.trace(format!("s{target} is isolated until another server gets a vote"));
        self.isolate(hosts, target);
        *self.net.last_vote.lock().unwrap() = None;
        self.crash_next_voter = true;
        self.schedule_recovery(800, 2500, Recovery::Reconnect);
    }

    /// Crashes the voter and isolates only its candidate. The voter must remember its vote when another candidate
    /// requests one.
    fn crash_voter(&mut self, hosts: &mut [Host], voter: &str, candidate: &str) {
        let index_of = |address: &str| hosts.iter().position(|host| host.address == address);
        let (Some(voter), Some(candidate)) = (index_of(voter), index_of(candidate)) else { return };
        self.trace(format!("s{voter} has voted for s{candidate}, which is cut off"));
        self.net.clear_faults();
        self.isolate(hosts, candidate);
        self.crash(hosts, voter, 10, 60);
        self.schedule_recovery(1500, 3000, Recovery::Reconnect);
    }

    fn isolate(&self, hosts: &[Host], index: usize) {
        for other in hosts.iter().filter(|other| other.number != index) {
            self.net.cut_link(&hosts[index].address, &other.address);
            self.net.cut_link(&other.address, &hosts[index].address);
        }
    }

    fn leader(hosts: &[Host]) -> Option<usize> {
        hosts.iter().position(|host| host.running.as_ref().is_some_and(|running| running.server.is_leader()))
    }

    async fn inject(&mut self, hosts: &mut [Host]) {
        let random_host = self.random.below(hosts.len() as u64) as usize;
        let target =
            if self.random.chance_per_thousand(500) { Self::leader(hosts).unwrap_or(random_host) } else { random_host };
        if self.net.extra_faults.clock_jumps && self.random.chance_per_thousand(250) {
            return self.skew_clock(&hosts[target]);
        }
        if self.net.extra_faults.membership_changes && self.random.chance_per_thousand(300) {
            return self.change_membership(hosts, target).await;
        }
        // This mutant (a deliberate defect to be detected) needs many votes, since few voters meet a second candidate
        // in the same term.
        if self.net.mutant == Some(Mutant::VoteNotPersisted) && self.random.chance_per_thousand(700) {
            return self.force_election(hosts, Self::leader(hosts).unwrap_or(random_host));
        }
        match self.random.below(15) {
            0 | 1 => {
                self.trace(format!("s{target} is cut off"));
                self.isolate(hosts, target);
                self.schedule_recovery(200, 2500, Recovery::Reconnect);
            }
            2 => {
                let side: Vec<bool> = hosts.iter().map(|_| self.random.chance_per_thousand(500)).collect();
                self.trace(format!("the network is split: {side:?}"));
                for a in 0..hosts.len() {
                    for b in (0..hosts.len()).filter(|b| side[a] != side[*b]) {
                        self.net.cut_link(&hosts[a].address, &hosts[b].address);
                    }
                }
                self.schedule_recovery(200, 2500, Recovery::Reconnect);
            }
            3 | 4 => {
                let other = self.random.below(hosts.len() as u64) as usize;
                self.trace(format!("messages from s{target} to s{other} are dropped"));
                self.net.cut_link(&hosts[target].address, &hosts[other].address);
                if self.random.chance_per_thousand(500) {
                    self.trace(format!("all messages from s{target} are dropped"));
                    for host in hosts.iter() {
                        self.net.cut_link(&hosts[target].address, &host.address);
                    }
                }
                self.schedule_recovery(200, 2500, Recovery::Reconnect);
            }
            5 | 6 => self.crash(hosts, target, 10, 1500),
            7 => {
                self.trace("all servers lose power".to_owned());
                for index in 0..hosts.len() {
                    self.crash(hosts, index, 10, 400);
                }
            }
            8 => {
                // Crash the leader with entries that only it may have, while the others have just restarted.
                let other = (target + 1) % hosts.len();
                self.crash(hosts, target, 500, 2500);
                self.crash(hosts, other, 10, 200);
            }
            9 => {
                self.trace(format!("the disk of s{target} fails to sync"));
                hosts[target].storage.sync_fails.store(true, Ordering::SeqCst);
                self.schedule_recovery(50, 1500, Recovery::RepairDisk(target));
            }
            10 => {
                self.trace(format!("the disk of s{target} is full"));
                hosts[target].storage.full.store(true, Ordering::SeqCst);
                self.schedule_recovery(50, 1500, Recovery::RepairDisk(target));
            }
            11 => {
                // A slow disk is modelled as a slow server.
                self.trace(format!("s{target} is slow"));
                self.net.slow_down(&hosts[target].address);
                self.schedule_recovery(200, 2000, Recovery::Reconnect);
            }
            12 => {
                self.trace("messages are delayed, lost and duplicated".to_owned());
                self.net.max_delay_ms.store(self.random.below(400), Ordering::SeqCst);
                self.net.loss_rate.store(self.random.below(150), Ordering::SeqCst);
                self.net.duplicate_rate.store(self.random.below(200), Ordering::SeqCst);
                self.schedule_recovery(300, 2500, Recovery::Reconnect);
            }
            13 => {
                let node = self.random.pick(&self.node_addresses).clone();
                self.trace(format!("node {node} is cut off"));
                for host in hosts.iter() {
                    self.net.cut_link(&node, &host.address);
                    self.net.cut_link(&host.address, &node);
                }
                self.schedule_recovery(1000, 6000, Recovery::Reconnect);
            }
            _ => self.force_election(hosts, target),
        }
    }

    /// Offsets a host's wall clock, by up to a second or up to 50 hours.
    fn skew_clock(&self, host: &Host) {
        let max_ms = [1000, 20_000, 3 * HOUR_MS, 50 * HOUR_MS][self.random.below(4) as usize];
        let skew = self.random.below(2 * max_ms) as i64 - max_ms as i64;
        self.trace(format!("the clock of s{} is off by {:.1} s", host.number, skew as f64 / 1e3));
        host.skew_ms.store(skew, Ordering::SeqCst);
    }

    /// Whether all servers are reachable voters. Only then may one lose its disk or move, since a lost quorum could not
    /// recover.
    fn all_are_voters(hosts: &[Host]) -> bool {
        let Some(leader) = Self::leader(hosts).and_then(|index| hosts[index].running.as_ref()) else { return false };
        let mut health = leader.raft.peer_health();
        health.retain(|peer| peer.voter && peer.last_contact.is_some_and(|age| age < RECENT_CONTACT));
        let is_healthy =
            |host: &Host| !host.log_lost && health.iter().any(|peer| host.has_identity(peer.id, &peer.server));
        !leader.raft.configuration().is_joint && hosts.iter().filter(|host| host.start_count > 0).all(is_healthy)
    }

    /// Makes a server join, leave, change address, or lose its disk.
    async fn change_membership(&mut self, hosts: &mut [Host], target: usize) {
        match self.random.below(6) {
            0 => {
                if let Some(unused_host) = hosts.iter().position(|host| host.start_count == 0) {
                    self.trace(format!("s{unused_host} joins as a new server"));
                    self.schedule_recovery(0, 100, Recovery::Restart(unused_host));
                }
            }
            1 => self.crash(hosts, target, 2500, 5000),
            _ if hosts[target].running.is_none() || !Self::all_are_voters(hosts) => {}
            2 => {
                self.crash(hosts, target, 10, 3000);
                self.trace(format!("s{target} gets a new disk"));
                hosts[target].replace_disk();
            }
            3 => {
                self.crash(hosts, target, 10, 500);
                self.trace(format!("the log of s{target} is lost"));
                hosts[target].lose_log();
                self.schedule_recovery(700, 3000, Recovery::ReplaceDisk(target));
            }
            4 => {
                self.trace(format!("s{target} stops to change its address"));
                hosts[target].crash();
                self.recoveries
                    .retain(|(_, recovery)| !matches!(recovery, Recovery::Restart(index) if *index == target));
                self.schedule_recovery(10, 3000, Recovery::ChangeAddress(target));
            }
            _ => {
                if let Some(id) = hosts[target].id() {
                    autopilot::remove_server(&self.workload, id, REMOVAL_TIMEOUT).await;
                }
            }
        }
    }

    /// Ends all faults.
    pub async fn heal(&mut self, hosts: &mut [Host]) -> StepResult {
        self.net.clear_faults();
        self.recoveries.clear();
        for index in 0..hosts.len() {
            hosts[index].storage.full.store(false, Ordering::SeqCst);
            hosts[index].storage.sync_fails.store(false, Ordering::SeqCst);
            if self.net.extra_faults.clock_jumps {
                hosts[index].skew_ms.store(self.random.below(1000) as i64 - 500, Ordering::SeqCst);
            }
            if hosts[index].log_lost {
                self.replace_disk(hosts, index).await?;
            }
            self.restart(hosts, index).await?;
        }
        Ok(())
    }
}
