//! A deterministic simulation of many gossip members, with packet loss, delays, partitions, crashes and virtual time.
//!
//! Each host runs a `Core`, the I/O-free state machine of one member. TCP is simulated too: a lost segment costs one
//! second, like the kernel's first retransmission, and a dead host never responds.

mod failure;
mod hostile;
mod lifecycle;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::time::Duration;

use nomadd_model::Time;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::config::Timing;
use crate::core::{Action, Core, ExchangeOutcome, ExchangeReason, Now};
use crate::identity::MemberIdentity;
use crate::member::Status;
use crate::wire::{Request, Response};

enum Event {
    Packet { to: SocketAddr, packet: Vec<u8> },
    Request { from: usize, to: SocketAddr, reason: ExchangeReason, request: Request, request_count: usize },
    Response { to: usize, from: SocketAddr, reason: ExchangeReason, response: Response, request_count: usize },
    Tick(usize),
}

struct Host {
    core: Core,
    /// The scheduled tick.
    next_tick: Option<Duration>,
    alive: bool,
    /// The packets that arrived while the process is paused, if it is.
    paused: Option<Vec<Event>>,
    started_at: Duration,
}

/// The network and its hosts.
struct Simulation {
    hosts: Vec<Host>,
    elapsed: Duration,
    /// The wall time at the start of the simulation. Tests change it to step the clocks.
    wall_clock_origin: Time,
    queue: BinaryHeap<Reverse<(Duration, u64)>>,
    events: BTreeMap<u64, Event>,
    last_event_id: u64,
    rng: SmallRng,
    /// The loss rate of datagrams and TCP segments.
    loss_rate: f64,
    /// Whether all datagrams are dropped.
    drop_udp: bool,
    /// These hosts are partitioned from the others.
    partitioned: BTreeSet<usize>,
    timing: Timing,
    packet_count: u64,
    /// Every packet, if recording is on.
    recorded: Option<Vec<(SocketAddr, Vec<u8>)>>,
    /// The members that any host saw as failed, with the time.
    observed_failures: Vec<(Duration, usize, String)>,
    seen_table_revisions: Vec<u64>,
    name_conflicts: Vec<(usize, SocketAddr)>,
}

fn address(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (host / 250) as u8, (host % 250 + 1) as u8], 4648))
}

fn name(host: usize) -> String {
    format!("server-{host}.global")
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self {
            hosts: Vec::new(),
            elapsed: Duration::ZERO,
            wall_clock_origin: Time(1_700_000_000_000_000_000),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            last_event_id: 0,
            rng: SmallRng::seed_from_u64(seed),
            loss_rate: 0.0,
            drop_udp: false,
            partitioned: BTreeSet::new(),
            timing: Timing::default(),
            packet_count: 0,
            recorded: None,
            observed_failures: Vec::new(),
            seen_table_revisions: Vec::new(),
            name_conflicts: Vec::new(),
        }
    }

    /// `members` hosts that have joined through the first one and know each other.
    fn with_joined_members(seed: u64, members: usize) -> Self {
        let mut sim = Self::new(seed);
        for host in 0..members {
            sim.start(host, &name(host));
            if host > 0 {
                sim.join(host, 0);
            }
            sim.run_for(Duration::from_millis(50));
        }
        sim.run_until(Duration::from_secs(40), "all members see each other as alive", |sim| {
            (0..members).all(|host| sim.count_members(host, Status::Alive) == members)
        });
        sim
    }

    fn now(&self) -> Now {
        Now { monotonic: self.elapsed, wall: Time(self.wall_clock_origin.0 + self.elapsed.as_nanos() as i64) }
    }

    fn start(&mut self, host: usize, name: &str) {
        let generation = (self.now().wall.0 / 1_000_000) as u64 + 1;
        let identity = MemberIdentity { name: name.into(), address: address(host), generation };
        let tags = BTreeMap::from([("role".into(), "nomad".into()), ("host".into(), host.to_string().into())]);
        let seed = self.rng.random();
        let core = Core::new(identity, tags, self.timing.clone(), seed, self.now());
        let new_host = Host { core, next_tick: None, alive: true, paused: None, started_at: self.elapsed };
        if host == self.hosts.len() {
            self.hosts.push(new_host);
            self.seen_table_revisions.push(0);
        } else {
            self.hosts[host] = new_host;
        }
        self.perform_actions(host);
    }

    fn join(&mut self, host: usize, seed_host: usize) {
        let request = self.hosts[host].core.join_request();
        self.send_request(host, address(seed_host), ExchangeReason::Join, request, 0);
    }

    /// Runs a closure on a host's core and performs the resulting actions.
    fn with_core<T>(&mut self, host: usize, work: impl FnOnce(&mut Core, Now) -> T) -> T {
        let now = self.now();
        let result = work(&mut self.hosts[host].core, now);
        self.perform_actions(host);
        result
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.last_event_id += 1;
        self.queue.push(Reverse((self.elapsed + delay, self.last_event_id)));
        self.events.insert(self.last_event_id, event);
    }

    fn latency(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(200..2000))
    }

    /// The one-way latency of a TCP exchange. Each loss adds a retransmission delay.
    fn tcp_latency(&mut self) -> Duration {
        let mut latency = self.latency();
        let mut retransmission_timeout = Duration::from_secs(1);
        while self.rng.random_bool(self.loss_rate) {
            latency += retransmission_timeout;
            retransmission_timeout *= 2;
        }
        latency
    }

    fn send_request(
        &mut self,
        from: usize,
        to: SocketAddr,
        reason: ExchangeReason,
        request: Request,
        request_count: usize,
    ) {
        let latency = self.tcp_latency();
        self.schedule(latency, Event::Request { from, to, reason, request, request_count });
    }

    fn perform_actions(&mut self, host: usize) {
        let actions = self.hosts[host].core.take_actions();
        for action in actions {
            match action {
                Action::Send { to, packet } => {
                    self.packet_count += 1;
                    if let Some(recorded) = &mut self.recorded {
                        recorded.push((to, packet.clone()));
                    }
                    if self.drop_udp || self.rng.random_bool(self.loss_rate) || self.is_partitioned(host, to) {
                        continue;
                    }
                    let latency = self.latency();
                    self.schedule(latency, Event::Packet { to, packet });
                }
                Action::Exchange { to, reason, request } => self.send_request(host, to, reason, request, 0),
                Action::PersistGeneration { .. } | Action::Warn(_) => {}
            }
        }
        if let Some(next) = self.hosts[host].core.next_deadline()
            && self.hosts[host].next_tick.is_none_or(|next_tick| next < next_tick)
        {
            self.hosts[host].next_tick = Some(next);
            self.schedule(next.saturating_sub(self.elapsed), Event::Tick(host));
        }
        let revision = self.hosts[host].core.member_table().revision();
        if self.seen_table_revisions[host] != revision {
            self.seen_table_revisions[host] = revision;
            for member in self.hosts[host].core.member_table().members() {
                if member.status == Status::Failed {
                    self.observed_failures.push((self.elapsed, host, member.name.to_string()));
                }
            }
        }
    }

    fn is_partitioned(&self, from: usize, to: SocketAddr) -> bool {
        let to = self.hosts.iter().position(|host| host.core.identity().address == to);
        to.is_some_and(|to| self.partitioned.contains(&from) != self.partitioned.contains(&to))
    }

    fn live_host_at(&self, to: SocketAddr) -> Option<usize> {
        self.hosts.iter().position(|host| host.alive && host.core.identity().address == to)
    }

    /// Advances the simulated time, dispatching the events that fall due.
    fn run_for(&mut self, duration: Duration) {
        let end = self.elapsed + duration;
        while let Some(&Reverse((at, event_id))) = self.queue.peek() {
            if at > end {
                break;
            }
            self.queue.pop();
            self.elapsed = at;
            if let Some(event) = self.events.remove(&event_id) {
                self.dispatch(event);
            }
        }
        self.elapsed = end;
    }

    /// Pauses the process. Its sockets keep buffering packets.
    fn pause(&mut self, host: usize) {
        self.hosts[host].paused = Some(Vec::new());
    }

    /// Resumes the process: it reads the buffered packets, then fires the overdue timers.
    fn resume(&mut self, host: usize) {
        for event in self.hosts[host].paused.take().unwrap_or_default() {
            self.dispatch(event);
        }
        self.with_core(host, |core, now| core.tick(now));
    }

    fn dispatch(&mut self, event: Event) {
        let host_index = match &event {
            Event::Packet { to, .. } | Event::Request { to, .. } => self.live_host_at(*to),
            Event::Response { to, .. } | Event::Tick(to) => Some(*to),
        };
        if let Some(buffered) =
            host_index.and_then(|host_index| self.hosts.get_mut(host_index)).and_then(|host| host.paused.as_mut())
        {
            buffered.push(event);
            return;
        }
        match event {
            Event::Packet { to, packet } => {
                if let Some(host) = self.live_host_at(to) {
                    self.with_core(host, |core, now| core.handle_packet(now, &packet));
                }
            }
            Event::Request { from, to, reason, request, request_count } => {
                if self.is_partitioned(from, to) {
                    return;
                }
                if let Some(host) = self.live_host_at(to) {
                    let response = self.with_core(host, |core, now| core.handle_request(now, request));
                    let latency = self.tcp_latency();
                    self.schedule(latency, Event::Response { to: from, from: to, reason, response, request_count });
                }
            }
            Event::Response { to, from, reason, response, request_count } => {
                if !self.hosts[to].alive || self.is_partitioned(to, from) {
                    return;
                }
                match self.with_core(to, |core, now| core.handle_response(now, reason, response)) {
                    ExchangeOutcome::FollowUp(request) if request_count < 4 => {
                        self.send_request(to, from, reason, request, request_count + 1)
                    }
                    ExchangeOutcome::Conflict { holder } => self.name_conflicts.push((to, holder)),
                    _ => {}
                }
            }
            Event::Tick(host) => {
                let elapsed = self.elapsed;
                let state = &mut self.hosts[host];
                if state.next_tick == Some(elapsed) || state.next_tick.is_some_and(|next_tick| next_tick <= elapsed) {
                    state.next_tick = None;
                    if state.alive && state.started_at <= elapsed {
                        self.with_core(host, |core, now| core.tick(now));
                    }
                }
            }
        }
    }

    /// Runs until `condition` holds and returns how long that took.
    fn run_until(&mut self, timeout: Duration, description: &str, condition: impl Fn(&Self) -> bool) -> Duration {
        let started_at = self.elapsed;
        while !condition(self) {
            assert!(
                self.elapsed - started_at < timeout,
                "not within {timeout:?}: {description}\n{}",
                self.format_member_lists()
            );
            self.run_for(Duration::from_millis(100));
        }
        self.elapsed - started_at
    }

    /// Every host's member list, for failure messages.
    fn format_member_lists(&self) -> String {
        let line = |host: &Host| {
            let members = host.core.member_table().members();
            let members = members.iter().map(|m| format!("{}@{} {} {}", m.name, m.address, m.status, m.generation));
            format!("{}: {}", host.core.identity().name, members.collect::<Vec<_>>().join(", "))
        };
        self.hosts.iter().take(20).map(line).collect::<Vec<_>>().join("\n")
    }

    fn status(&self, host: usize, member: &str) -> Option<Status> {
        self.hosts[host].core.member_table().get(member).map(|record| record.status)
    }

    fn count_members(&self, host: usize, status: Status) -> usize {
        self.hosts[host].core.member_table().records().filter(|record| record.status == status).count()
    }

    fn live_hosts(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].alive).collect()
    }
}
