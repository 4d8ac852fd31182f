//! The state machine of one member of a gossip pool. Packets, responses and time go in; packets, TCP exchanges and
//! warnings come out. It does no I/O.
//!
//! foca, the SWIM library, detects failures by address. This module adds the member list by name (`core/table.rs`),
//! packet validation, list exchange over TCP (`core/exchange.rs`, `core/merge.rs`), and joining and leaving
//! (`core/lifecycle.rs`). `handle.rs` runs it on sockets and `simulation.rs` on a simulated network. A member's
//! generation is a number that increases whenever it restarts or refutes its death.

pub mod broadcast;
mod echo;
mod exchange;
pub mod lifecycle;
mod merge;
pub mod replay;
pub mod table;
pub mod timers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Codec as _, Foca, OwnedNotification, PeriodicParams};
use nomadd_model::{SharedStr, Time};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use self::broadcast::AnnouncementInbox;
pub use self::exchange::{ExchangeOutcome, ExchangeReason};
pub use self::lifecycle::check_tags;
use self::replay::{ReplayError, ReplayFilter};
use self::table::{MemberRecord, MemberTable};
use self::timers::{TimerKind, Timers};
use crate::codec::Codec;
use crate::config::Timing;
use crate::identity::MemberIdentity;
use crate::member::{DroppedPackets, Status};
use crate::seal;
use crate::wire::{NameConflict, Request, TagsVersion, decode, encode};

/// The maximum datagram size, small enough to avoid fragmentation.
pub const MAX_PACKET_BYTES: usize = 1400;
/// The size of the packet kind and sequence number that precede foca's bytes.
pub const PACKET_PREFIX_BYTES: usize = 9;
const FOCA_PACKET: u8 = 1;
const NAME_CONFLICT: u8 = 2;
const ECHO_REQUEST: u8 = 3;
const ECHO_REPLY: u8 = 4;

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic time since an arbitrary origin.
    pub monotonic: Duration,
    /// The wall clock, which may jump; see `Core::monotonic_wall_time`.
    pub wall: Time,
}

/// An I/O action for the caller to perform.
#[derive(Debug)]
pub enum Action {
    /// Encrypt and send a datagram.
    Send { to: SocketAddr, packet: Vec<u8> },
    /// Send a request over TCP and pass the response to `handle_response`.
    Exchange { to: SocketAddr, reason: ExchangeReason, request: Request },
    /// Persist the generation, so that the next start uses a higher one.
    PersistGeneration { generation: u64 },
    /// Log a warning.
    Warn(String),
}

/// The effects that foca requested in one step.
#[derive(Default)]
struct Effects {
    sends: Vec<(SocketAddr, Vec<u8>)>,
    timers: Vec<(foca::Timer<MemberIdentity>, Duration)>,
    notifications: Vec<OwnedNotification<MemberIdentity>>,
}

impl foca::Runtime<MemberIdentity> for Effects {
    fn notify(&mut self, notification: foca::Notification<'_, MemberIdentity>) {
        self.notifications.push(notification.to_owned());
    }
    fn send_to(&mut self, to: MemberIdentity, data: &[u8]) {
        self.sends.push((to.address, data.to_vec()));
    }
    fn submit_after(&mut self, event: foca::Timer<MemberIdentity>, after: Duration) {
        self.timers.push((event, after));
    }
}

/// This member's progress in leaving the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaveState {
    Running,
    Leaving,
    Left,
}

/// The state machine of one member.
pub struct Core {
    foca: Foca<MemberIdentity, Codec, SmallRng, AnnouncementInbox>,
    foca_config: foca::Config,
    codec: Codec,
    announcement_inbox: AnnouncementInbox,
    /// Tags that arrived before foca reported their member.
    early_tags: BTreeMap<SharedStr, (TagsVersion, BTreeMap<SharedStr, SharedStr>)>,
    identity: MemberIdentity,
    leave_state: LeaveState,
    member_table: MemberTable,
    timers: Timers,
    /// The down member at each address, and when foca should forget it. With one entry per address, forged packets
    /// cannot make this larger than foca's own list.
    down_members: BTreeMap<SocketAddr, (Duration, MemberIdentity)>,
    replay_filter: ReplayFilter,
    timing: Timing,
    /// The wall time at which `Now::monotonic` was zero, by the clock as it was at startup.
    wall_clock_origin: Time,
    rng: SmallRng,
    /// The sequence number of the last packet sent.
    sequence: u64,
    actions: Vec<Action>,
    dropped_packets: DroppedPackets,
    suspicion_count: u64,
    name_conflict: Option<String>,
    /// When a name conflict was last reported, for rate limiting.
    conflict_reported_at: Option<Duration>,
    /// The addresses to which an echo request (a UDP reachability test) went, and whether each has replied.
    echo_replied: BTreeMap<SocketAddr, bool>,
}

impl Core {
    /// Creates a member that knows no others. `seed` determines its random choices.
    pub fn new(
        identity: MemberIdentity,
        tags: BTreeMap<SharedStr, SharedStr>,
        timing: Timing,
        seed: u64,
        now: Now,
    ) -> Self {
        let codec = Codec::default();
        let announcement_inbox = AnnouncementInbox::new(timing.max_members);
        let foca_config = foca_config(&timing, 1);
        let foca = Foca::with_custom_broadcast(
            identity.clone(),
            foca_config.clone(),
            SmallRng::seed_from_u64(seed),
            codec.clone(),
            announcement_inbox.clone(),
        );
        let mut core = Self {
            foca,
            foca_config,
            codec,
            announcement_inbox,
            early_tags: BTreeMap::new(),
            leave_state: LeaveState::Running,
            member_table: MemberTable::default(),
            timers: Timers::default(),
            down_members: BTreeMap::new(),
            replay_filter: ReplayFilter::new(timing.max_members.saturating_mul(2)),
            wall_clock_origin: Time(now.wall.0.saturating_sub(nanos(now.monotonic))),
            rng: SmallRng::seed_from_u64(seed ^ 0x6f73_7369_7067),
            sequence: 0,
            actions: Vec::new(),
            dropped_packets: DroppedPackets::default(),
            suspicion_count: 0,
            name_conflict: None,
            conflict_reported_at: None,
            echo_replied: BTreeMap::new(),
            identity: identity.clone(),
            timing,
        };
        let tags_version = (identity.generation, 0);
        core.member_table.insert(MemberRecord {
            identity,
            status: Status::Alive,
            status_since: now.wall,
            tags_version,
            tags,
            force_leave: None,
        });
        for (timer_kind, interval) in
            [(TimerKind::Sync, core.timing.sync_interval), (TimerKind::Reconnect, core.timing.reconnect_interval)]
        {
            let delay = core.jittered(interval);
            core.timers.push(now.monotonic + delay, timer_kind);
        }
        core.timers.push(now.monotonic + HOUSEKEEPING_INTERVAL, TimerKind::Housekeeping);
        core
    }

    /// This member's identity in its current generation.
    pub fn identity(&self) -> &MemberIdentity {
        &self.identity
    }
    /// The member list.
    pub fn member_table(&self) -> &MemberTable {
        &self.member_table
    }
    /// The packets dropped by the core. The caller counts decryption failures.
    pub fn dropped_packets(&self) -> DroppedPackets {
        self.dropped_packets
    }
    /// The number of suspicions raised by this member.
    pub fn suspicion_count(&self) -> u64 {
        self.suspicion_count
    }
    /// A description of the last name conflict.
    pub fn name_conflict(&self) -> Option<&str> {
        self.name_conflict.as_deref()
    }
    /// Takes the pending actions.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }
    /// When `tick` is to be called next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline().filter(|_| self.leave_state != LeaveState::Left)
    }

    /// Fires the timers that are due at `now`.
    pub fn tick(&mut self, now: Now) {
        if self.leave_state == LeaveState::Left {
            return;
        }
        if let Some(lag) = self.timers.next_deadline().and_then(|deadline| now.monotonic.checked_sub(deadline))
            && lag > self.timing.probe_interval * 2
        {
            self.timers.postpone_suspicions(lag);
        }
        while let Some(timer_kind) = self.timers.pop_expired(now.monotonic) {
            match timer_kind {
                TimerKind::Foca(timer) => {
                    // foca reports a probe that was interrupted by a stall as an error, which is ignored.
                    self.foca_step(now, |foca, effects| foca.handle_timer(timer, effects));
                }
                TimerKind::Sync => self.start_sync(now),
                TimerKind::Reconnect => self.start_reconnect(now),
                TimerKind::Housekeeping => self.run_housekeeping(now),
            }
        }
    }

    /// Handles a decrypted datagram. Invalid packets are counted and dropped.
    pub fn handle_packet(&mut self, now: Now, packet: &[u8]) {
        if self.leave_state == LeaveState::Left {
            return;
        }
        match packet.split_first_chunk::<PACKET_PREFIX_BYTES>() {
            _ if packet.len() > MAX_PACKET_BYTES - seal::ENCRYPTION_OVERHEAD => self.dropped_packets.oversized += 1,
            Some(([FOCA_PACKET, sequence @ ..], data)) => {
                self.handle_foca_packet(now, u64::from_be_bytes(*sequence), data)
            }
            Some(([NAME_CONFLICT, ..], data)) => self.on_name_conflict(now, data),
            Some(([kind @ (ECHO_REQUEST | ECHO_REPLY), ..], data)) => self.handle_echo_packet(*kind, data),
            _ => self.dropped_packets.malformed += 1,
        }
    }

    fn handle_foca_packet(&mut self, now: Now, sequence: u64, data: &[u8]) {
        let mut rest = data;
        let Ok(header) = self.codec.clone().decode_header(&mut rest) else {
            self.dropped_packets.malformed += 1;
            return;
        };
        let sender = header.src;
        // Members join over TCP, where names are checked, so foca's own join messages are rejected.
        if matches!(header.message, foca::Message::Announce | foca::Message::Feed) {
            self.dropped_packets.malformed += 1;
            return;
        }
        if sender.address == self.identity.address || header.dst.address != self.identity.address {
            self.dropped_packets.stale += 1;
            return;
        }
        if let Some(holder) = self.prior_name_holder(&sender) {
            self.dropped_packets.conflict += 1;
            self.send_name_conflict(now, &sender, holder);
            return;
        }
        if header.dst != self.identity {
            self.dropped_packets.stale += 1;
            return;
        }
        match self.replay_filter.check(&sender, sequence) {
            Err(ReplayError::Replayed) => {
                self.dropped_packets.replayed += 1;
                return;
            }
            Err(ReplayError::Stale) => {
                self.dropped_packets.stale += 1;
                return;
            }
            Ok(()) => {}
        }
        if !self.has_capacity_for(sender.address) {
            self.dropped_packets.overload += 1;
            return;
        }
        // At the member limit, use only the header: the payload could add sixty more members.
        let data = if self.is_full() { &data[..data.len() - rest.len()] } else { data };
        self.evict_newer_name_holder(now, &sender);
        self.foca_step(now, |foca, effects| foca.handle_data(data, effects));
    }

    /// Runs one step of foca and applies its effects.
    fn foca_step(
        &mut self,
        now: Now,
        step: impl FnOnce(
            &mut Foca<MemberIdentity, Codec, SmallRng, AnnouncementInbox>,
            &mut Effects,
        ) -> Result<(), foca::Error>,
    ) {
        let mut effects = Effects::default();
        match step(&mut self.foca, &mut effects) {
            Err(
                foca::Error::Decode(_)
                | foca::Error::MalformedPacket
                | foca::Error::IndirectForOurselves
                | foca::Error::CustomBroadcast(_),
            ) => self.dropped_packets.malformed += 1,
            Err(foca::Error::DataTooBig) => self.dropped_packets.oversized += 1,
            Err(foca::Error::DataFromOurselves) => self.dropped_packets.stale += 1,
            _ => {}
        }
        self.apply_effects(now, effects);
    }

    fn apply_effects(&mut self, now: Now, effects: Effects) {
        let Effects { sends, timers, notifications } = effects;
        for (to, data) in sends {
            self.send(to, FOCA_PACKET, &data);
        }
        for (timer, delay) in timers {
            let deadline = now.monotonic + delay;
            match timer {
                foca::Timer::RemoveDown(identity) => {
                    drop(self.down_members.insert(identity.address, (deadline, identity)))
                }
                timer => {
                    if let foca::Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer {
                        self.suspicion_count += 1;
                        self.confirm_suspicion(member_id.clone(), *incarnation);
                    }
                    self.timers.push(deadline, TimerKind::Foca(timer));
                }
            }
        }
        for notification in notifications {
            self.on_notification(now, notification);
        }
        for announcement in self.announcement_inbox.take() {
            self.on_announcement(now, announcement);
        }
        self.scale_to_pool_size();
    }

    fn send(&mut self, to: SocketAddr, kind: u8, data: &[u8]) {
        self.sequence += 1;
        let mut packet = Vec::with_capacity(PACKET_PREFIX_BYTES + data.len());
        packet.push(kind);
        packet.extend_from_slice(&self.sequence.to_be_bytes());
        packet.extend_from_slice(data);
        self.actions.push(Action::Send { to, packet });
    }

    /// The wall time used for expiry. It advances monotonically from startup and ignores later clock changes.
    fn monotonic_wall_time(&self, now: Now) -> Time {
        Time(self.wall_clock_origin.0.saturating_add(nanos(now.monotonic)))
    }

    /// Whether foca has reached the limit of members (including down ones) or of pending broadcasts.
    fn is_full(&self) -> bool {
        let max = self.timing.max_members;
        self.foca.iter_membership_state().len() >= max || self.foca.custom_broadcast_backlog() >= max
    }

    /// Whether foca already knows this address or has capacity for another member.
    fn has_capacity_for(&self, address: SocketAddr) -> bool {
        let mut members = self.foca.iter_membership_state();
        members.len() < self.timing.max_members || members.any(|member| member.id().address == address)
    }

    /// The address of a present (alive or leaving) member with the same name, if it differs from this identity's.
    fn conflicting_address(&self, identity: &MemberIdentity) -> Option<SocketAddr> {
        let record = self.member_table.get(&identity.name)?;
        let is_conflict = record.identity.address != identity.address && record.status.is_alive_or_leaving();
        is_conflict.then_some(record.identity.address)
    }

    /// The address of the member that wins a name conflict with `sender`, because it had the name first.
    fn prior_name_holder(&self, sender: &MemberIdentity) -> Option<SocketAddr> {
        let record = self.member_table.get(&sender.name)?;
        let has_priority =
            record.identity.name == self.identity.name || record.identity.generation <= sender.generation;
        self.conflicting_address(sender).filter(|_| has_priority)
    }

    fn send_name_conflict(&mut self, now: Now, sender: &MemberIdentity, holder: SocketAddr) {
        if self.conflict_reported_at.is_some_and(|reported_at| now.monotonic < reported_at + Duration::from_secs(1)) {
            return;
        }
        self.conflict_reported_at = Some(now.monotonic);
        self.record_conflict(&sender.name, holder, sender.address);
        let conflict = NameConflict { name: sender.name.clone(), holder, claimant: sender.address };
        if let Some(bytes) = encode(&conflict) {
            self.send(sender.address, NAME_CONFLICT, &bytes);
        }
    }

    fn on_name_conflict(&mut self, now: Now, data: &[u8]) {
        match decode::<NameConflict>(data) {
            Some(NameConflict { name, holder, claimant: rejected_address })
                if name == self.identity.name && rejected_address == self.identity.address =>
            {
                if self
                    .conflict_reported_at
                    .is_none_or(|reported_at| now.monotonic >= reported_at + Duration::from_secs(1))
                {
                    self.conflict_reported_at = Some(now.monotonic);
                    self.record_conflict(&name, holder, rejected_address);
                }
            }
            Some(_) => self.dropped_packets.stale += 1,
            None => self.dropped_packets.malformed += 1,
        }
    }

    fn record_conflict(&mut self, name: &str, holder: SocketAddr, claimant: SocketAddr) {
        let warning = format!(
            "two agents have the name {name}: {holder}, which keeps it, and {claimant}, which is rejected as a \
             member; change `name` of one of the two"
        );
        if self.name_conflict.as_ref() != Some(&warning) {
            // A member list full of conflicts must not flood the log.
            if self.actions.iter().filter(|action| matches!(action, Action::Warn(_))).count() < 3 {
                self.actions.push(Action::Warn(warning.clone()));
            }
            self.name_conflict = Some(warning);
        }
    }

    /// Scales the retransmission count and suspicion timeout with the number of members.
    fn scale_to_pool_size(&mut self) {
        let members = self.foca.num_members() + 1;
        let (transmissions, suspicion) = (self.timing.transmissions(members), self.timing.suspicion_timeout(members));
        if self.foca_config.max_transmissions.get() != transmissions
            || self.foca_config.suspect_to_down_after != suspicion
        {
            self.foca_config = foca_config(&self.timing, members);
            // foca rejects only changes to settings that are not changed here.
            let _ = self.foca.set_config(self.foca_config.clone());
        }
    }
}

const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(10);

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

fn foca_config(timing: &Timing, members: usize) -> foca::Config {
    let non_zero = |count: usize| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
    foca::Config {
        probe_period: timing.probe_interval,
        probe_rtt: timing.probe_timeout,
        num_indirect_probes: non_zero(timing.indirect_probes),
        max_transmissions: NonZeroU8::new(timing.transmissions(members)).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: timing.suspicion_timeout(members),
        remove_down_after: Some(timing.reap_timeout),
        max_packet_size: non_zero(MAX_PACKET_BYTES - seal::ENCRYPTION_OVERHEAD - PACKET_PREFIX_BYTES),
        notify_down_members: true,
        // The member list exchange over TCP replaces both.
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: Some(PeriodicParams {
            frequency: timing.gossip_interval,
            num_members: non_zero(timing.indirect_probes),
        }),
    }
}
