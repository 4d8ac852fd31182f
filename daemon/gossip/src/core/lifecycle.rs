//! Membership changes: the notifications of foca (the SWIM library), broadcasts, tags, leaving, and refuting a false
//! failure report.
//!
//! A member's generation increases whenever it restarts or refutes its death. The version of its tags is the pair
//! (generation, counter).

use std::collections::BTreeMap;
use std::time::Duration;

use foca::OwnedNotification;
use nomadd_model::{SharedStr, Time};
use rand::RngExt as _;

use super::table::MemberRecord;
use super::timers::TimerKind;
use super::{Action, Core, HOUSEKEEPING_INTERVAL, LeaveState, Now, nanos};
use crate::error::{ForceLeaveError, TagsError};
use crate::identity::MemberIdentity;
use crate::member::{Prune, Status};
use crate::wire::{
    Announcement, AnnouncementBody, MAX_TAGS_SIZE, MemberEntry, MemberState, Request, TagsVersion, encode, tags_size,
};

/// The maximum number of tag sets held for members that foca has not reported yet.
const MAX_EARLY_TAGS: usize = 1000;
/// How long a force-leave of a live member stays in effect.
const FORCE_LEAVE_TTL: Duration = Duration::from_secs(60);
/// How many members are notified directly of a leave.
const MAX_LEAVE_NOTIFICATIONS: usize = 5;

impl Core {
    /// Handles a notification from foca.
    pub(super) fn on_notification(&mut self, now: Now, notification: OwnedNotification<MemberIdentity>) {
        match notification {
            OwnedNotification::MemberUp(identity) => self.on_member_up(now, identity),
            OwnedNotification::MemberDown(identity) => self.on_member_down(now, &identity),
            OwnedNotification::Rename(old, new) => self.on_member_renamed(now, &old, new),
            // This member is connected. Broadcast its tags, which also happens in each new generation.
            OwnedNotification::Active => self.broadcast_local_tags(),
            OwnedNotification::Defunct if self.leave_state == LeaveState::Running => {
                self.start_generation(now, self.identity.generation + 1);
            }
            _ => {}
        }
    }

    fn on_member_up(&mut self, now: Now, identity: MemberIdentity) {
        if let Some(holder) = self.prior_name_holder(&identity) {
            // Drop it from foca without notifying other members.
            self.dropped_packets.conflict += 1;
            self.record_conflict(&identity.name, holder, identity.address);
            self.forget_in_foca(now, identity);
            return;
        }
        self.evict_newer_name_holder(now, &identity);
        if self
            .member_table
            .tombstone(&identity.name)
            .is_some_and(|tombstone| tombstone.identity.generation >= identity.generation)
        {
            self.forget_in_foca(now, identity);
            return;
        }
        if self.member_table.len() >= self.timing.max_members && self.member_table.get(&identity.name).is_none() {
            self.dropped_packets.overload += 1;
            self.forget_in_foca(now, identity);
            return;
        }
        let (mut tags_version, mut tags) = Default::default();
        let mut status_since = self.monotonic_wall_time(now);
        if let Some(existing) = self.member_table.get(&identity.name) {
            // Tags from a later generation of this name do not belong to this member.
            if existing.identity.generation <= identity.generation {
                (tags_version, tags) = (existing.tags_version, existing.tags.clone());
            }
            if existing.status == Status::Alive {
                status_since = existing.status_since;
                if existing.identity == identity {
                    return;
                }
            }
        }
        if let Some((early_version, early_tags)) = self.early_tags.remove(&identity.name)
            && early_version > tags_version
            && early_version.0 <= identity.generation
        {
            (tags_version, tags) = (early_version, early_tags);
        }
        self.member_table.insert(MemberRecord {
            identity,
            status: Status::Alive,
            status_since,
            tags_version,
            tags,
            force_leave: None,
        });
    }

    fn on_member_down(&mut self, now: Now, identity: &MemberIdentity) {
        let since = self.monotonic_wall_time(now);
        let Some(record) = self.member_table.get(&identity.name).filter(|record| record.identity == *identity) else {
            return;
        };
        let force_leave = record
            .force_leave
            .filter(|(_, forced_at)| now.monotonic.saturating_sub(*forced_at) < FORCE_LEAVE_TTL)
            .map(|(prune, _)| prune);
        match (force_leave, record.status) {
            (Some(Prune::Remove), _) => self.member_table.prune(identity.clone(), since),
            (Some(Prune::Keep), _) | (None, Status::Leaving | Status::Left) => {
                self.member_table.set_status(&identity.name, Status::Left, since);
            }
            (None, _) => self.member_table.set_status(&identity.name, Status::Failed, since),
        }
    }

    /// Handles a new generation or a new name at a known address.
    fn on_member_renamed(&mut self, now: Now, old: &MemberIdentity, new: MemberIdentity) {
        if old.name != new.name && self.member_table.get(&old.name).is_some_and(|record| record.identity == *old) {
            self.member_table.set_status(&old.name, Status::Failed, self.monotonic_wall_time(now));
        }
        let is_active = self.foca.iter_members().any(|member| *member.id() == new);
        if is_active {
            self.on_member_up(now, new);
        } else if let Some(record) = self.member_table.get(&new.name)
            && record.identity.address == new.address
            && record.identity.generation <= new.generation
        {
            let name = new.name.clone();
            self.member_table.update(&name, |record| record.identity = new.clone());
            self.on_member_down(now, &new);
        }
    }

    /// Marks a member as down in foca without broadcasting that.
    pub(super) fn forget_in_foca(&mut self, now: Now, identity: MemberIdentity) {
        self.foca_step(now, |foca, effects| {
            foca.apply_many(std::iter::once(foca::Member::down(identity)), false, effects)
        });
    }

    /// Evicts the listed member in favor of `older`, which had the name first. Returns whether there was one to evict.
    pub(super) fn evict_newer_name_holder(&mut self, now: Now, older: &MemberIdentity) -> bool {
        let Some(record) = self.member_table.get(&older.name) else { return false };
        if self.conflicting_address(older).is_none() || record.identity.name == self.identity.name {
            return false;
        }
        let newer = record.identity.clone();
        self.record_conflict(&older.name, older.address, newer.address);
        self.member_table.set_status(&older.name, Status::Failed, self.monotonic_wall_time(now));
        self.forget_in_foca(now, newer);
        true
    }

    /// Starts a new generation, because other members declared this one dead or remember a later generation.
    pub(super) fn start_generation(&mut self, now: Now, generation: u64) {
        // Increase it as little as possible: in a name conflict the lower generation wins, and a member that was
        // falsely declared dead must not lose its name.
        let generation = generation.max(self.identity.generation + 1);
        if generation == u64::MAX {
            return;
        }
        self.identity.generation = generation;
        self.actions.push(Action::PersistGeneration { generation });
        let identity = self.identity.clone();
        let name = identity.name.clone();
        self.member_table.update(&name, |record| {
            record.identity = identity.clone();
            record.tags_version = (generation, 0);
        });
        self.foca_step(now, |foca, effects| {
            foca.change_identity(identity, &mut *effects)?;
            // foca waits for a packet before it probes again. An empty update resumes probing of the known members.
            foca.apply_many(std::iter::empty(), false, effects)
        });
    }

    /// Handles a broadcast that has not been seen before.
    pub(super) fn on_announcement(&mut self, now: Now, announcement: Announcement) {
        let Announcement { name, generation, body } = announcement;
        let is_local = name == self.identity.name;
        match body {
            AnnouncementBody::Tags { version, tags } if is_local => self.on_local_tags(version, &tags),
            AnnouncementBody::Tags { version, tags } => match self.member_table.get(&name) {
                Some(record) if version <= record.tags_version => {}
                Some(record) if version.0 <= record.identity.generation => self.member_table.update(&name, |record| {
                    record.tags_version = version;
                    record.tags = tags;
                }),
                // foca has not reported this name or generation yet.
                _ if self.early_tags.len() < MAX_EARLY_TAGS => {
                    self.early_tags.insert(name, (version, tags));
                }
                _ => {}
            },
            AnnouncementBody::Leaving {} if is_local => {}
            AnnouncementBody::Leaving {} => {
                let since = self.monotonic_wall_time(now);
                let Some(record) =
                    self.member_table.get(&name).filter(|record| record.identity.generation == generation)
                else {
                    return;
                };
                match record.status {
                    Status::Alive => self.member_table.set_status(&name, Status::Leaving, since),
                    Status::Failed => self.member_table.set_status(&name, Status::Left, since),
                    Status::Leaving | Status::Left => {}
                }
            }
            AnnouncementBody::ForceLeave { prune } => {
                let prune = if prune { Prune::Remove } else { Prune::Keep };
                self.apply_force_leave(now, &name, generation, prune);
            }
        }
    }

    fn apply_force_leave(&mut self, now: Now, name: &SharedStr, generation: u64, prune: Prune) {
        let since = self.monotonic_wall_time(now);
        let Some(record) = self.member_table.get(name).filter(|record| record.identity.generation <= generation) else {
            return;
        };
        match (record.status.is_alive_or_leaving(), prune) {
            // It may be dead but not yet detected. Only mark it: a live member is never taken down.
            (true, _) => self.member_table.update(name, |record| record.force_leave = Some((prune, now.monotonic))),
            (false, Prune::Remove) => {
                let identity = record.identity.clone();
                self.member_table.prune(identity, since);
            }
            (false, Prune::Keep) => self.member_table.set_status(name, Status::Left, since),
        }
    }

    /// Refutes wrong tags that others attribute to this generation by broadcasting a higher version. Tags of other
    /// generations are ignored.
    fn on_local_tags(&mut self, version: TagsVersion, tags: &BTreeMap<SharedStr, SharedStr>) {
        let Some(local_record) = self.member_table.get(&self.identity.name) else { return };
        let is_consistent =
            version < local_record.tags_version || (version == local_record.tags_version && *tags == local_record.tags);
        if is_consistent || version.0 != self.identity.generation {
            return;
        }
        let name = self.identity.name.clone();
        self.member_table.update(&name, |record| record.tags_version = (version.0, version.1.saturating_add(1)));
        self.broadcast_local_tags();
    }

    /// Broadcasts this member's current tags.
    pub(super) fn broadcast_local_tags(&mut self) {
        let Some(local_record) = self.member_table.get(&self.identity.name) else { return };
        let body = AnnouncementBody::Tags { version: local_record.tags_version, tags: local_record.tags.clone() };
        self.broadcast(&Announcement { name: self.identity.name.clone(), generation: self.identity.generation, body });
    }

    pub(super) fn broadcast(&mut self, announcement: &Announcement) {
        if let Some(bytes) = encode(announcement) {
            // A broadcast that is too large or already known is dropped.
            let _ = self.foca.add_broadcast(&bytes);
        }
    }

    /// Replaces this member's tags.
    pub fn set_tags(&mut self, now: Now, tags: BTreeMap<SharedStr, SharedStr>) -> Result<(), TagsError> {
        check_tags(&tags)?;
        let name = self.identity.name.clone();
        if self.member_table.get(&name).is_some_and(|local_record| local_record.tags == tags) {
            return Ok(());
        }
        self.member_table.update(&name, |record| {
            record.tags_version.1 += 1;
            record.tags = tags;
        });
        self.broadcast_local_tags();
        self.foca_step(now, |foca, effects| foca.gossip(effects));
        Ok(())
    }

    /// Marks a failed member as left, or prunes it, on all members. A live member is only marked for
    /// [`FORCE_LEAVE_TTL`], in case it fails in that time.
    pub fn force_leave(&mut self, now: Now, name: &SharedStr, prune: Prune) -> Result<(), ForceLeaveError> {
        let Some(record) = self.member_table.get(name) else {
            return match self.member_table.tombstone(name) {
                Some(_) => Ok(()),
                None => Err(ForceLeaveError::UnknownMember(name.clone())),
            };
        };
        let (generation, body) =
            (record.identity.generation, AnnouncementBody::ForceLeave { prune: prune == Prune::Remove });
        self.broadcast(&Announcement { name: name.clone(), generation, body });
        // Apply it directly too: foca ignores a broadcast that it knows from an earlier attempt.
        self.apply_force_leave(now, name, generation, prune);
        self.foca_step(now, |foca, effects| foca.gossip(effects));
        Ok(())
    }

    /// Announces that this member is leaving. Returns false if there are no other members.
    pub fn start_leave(&mut self, now: Now) -> bool {
        if self.leave_state == LeaveState::Running {
            self.leave_state = LeaveState::Leaving;
            let name = self.identity.name.clone();
            self.member_table.set_status(&name, Status::Leaving, self.monotonic_wall_time(now));
            self.broadcast(&Announcement {
                name,
                generation: self.identity.generation,
                body: AnnouncementBody::Leaving {},
            });
            self.foca_step(now, |foca, effects| foca.gossip(effects));
        }
        self.foca.num_members() > 0
    }

    /// Whether all broadcasts, including the leave, have been fully transmitted.
    pub fn is_leave_announced(&self) -> bool {
        self.foca.custom_broadcast_backlog() == 0
    }

    /// Leaves the pool. Returns requests to send over TCP, so that at least a few members learn of it reliably.
    pub fn finish_leave(&mut self, now: Now) -> Vec<(MemberIdentity, Request)> {
        if self.leave_state == LeaveState::Left {
            return Vec::new();
        }
        self.leave_state = LeaveState::Leaving;
        self.foca_step(now, |foca, effects| foca.leave_cluster(effects));
        for _ in 0..3 {
            self.foca_step(now, |foca, effects| foca.gossip(effects));
        }
        self.leave_state = LeaveState::Left;
        let name = self.identity.name.clone();
        self.member_table.set_status(&name, Status::Left, self.monotonic_wall_time(now));
        let local_entry = self.local_entry();
        let mut candidates = self.live_peers();
        let mut notifications = Vec::new();
        while notifications.len() < MAX_LEAVE_NOTIFICATIONS && !candidates.is_empty() {
            let peer = candidates.swap_remove(self.rng.random_range(0..candidates.len()));
            let entries = vec![MemberEntry { state: MemberState::Left, ..local_entry.clone() }];
            notifications.push((peer, Request::Entries { sender: self.identity.clone(), entries }));
        }
        notifications
    }

    /// Whether this member has left.
    pub fn has_left(&self) -> bool {
        self.leave_state == LeaveState::Left
    }

    /// Starts a generation far in the future, as a wrong clock would.
    #[cfg(test)]
    pub fn set_generation_for_test(&mut self, now: Now, generation: u64) {
        self.start_generation(now, generation);
    }

    /// The sizes that other members can influence: foca's members, down members, and pending broadcasts.
    #[cfg(test)]
    pub fn state_sizes_for_test(&self) -> [usize; 3] {
        [self.foca.iter_membership_state().len(), self.down_members.len(), self.foca.custom_broadcast_backlog()]
    }

    pub(super) fn run_housekeeping(&mut self, now: Now) {
        // At the member limit, reap all down members at once: an attacker may have invented them.
        let is_full = self.member_table.len().max(self.foca.iter_membership_state().len()) >= self.timing.max_members;
        self.member_table.reap(if is_full { self.monotonic_wall_time(now) } else { self.reap_cutoff(now) });
        self.member_table.expire_force_leaves(|time| now.monotonic.saturating_sub(time) >= FORCE_LEAVE_TTL);
        let expired = self.down_members.values().filter(|(time, _)| is_full || *time <= now.monotonic);
        for identity in expired.map(|(_, identity)| identity.clone()).collect::<Vec<_>>() {
            self.down_members.remove(&identity.address);
            self.foca_step(now, |foca, effects| foca.handle_timer(foca::Timer::RemoveDown(identity), effects));
        }
        let (table, early_tags) = (&self.member_table, &mut self.early_tags);
        self.announcement_inbox.retain(|name| table.get(name).is_some() || table.tombstone(name).is_some());
        early_tags.clear();
        self.timers.push(now.monotonic + HOUSEKEEPING_INTERVAL, TimerKind::Housekeeping);
    }

    /// The cutoff for reaping: members that went down or were pruned at or before this time are forgotten.
    pub(super) fn reap_cutoff(&self, now: Now) -> Time {
        Time(self.monotonic_wall_time(now).0.saturating_sub(nanos(self.timing.reap_timeout)))
    }

    /// Scales a duration by a random factor between 0.8 and 1.2.
    pub(super) fn jittered(&mut self, duration: Duration) -> Duration {
        duration.mul_f64(self.rng.random_range(0.8..1.2))
    }
}

/// Whether tags fit into a packet.
pub fn check_tags(tags: &BTreeMap<SharedStr, SharedStr>) -> Result<(), TagsError> {
    match tags_size(tags) {
        size if size > MAX_TAGS_SIZE => Err(TagsError::TooLarge { size, max: MAX_TAGS_SIZE }),
        _ => Ok(()),
    }
}
