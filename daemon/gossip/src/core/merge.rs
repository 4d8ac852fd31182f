//! Merges another gossip member's list into this one's, and into that of foca, the SWIM library. `Core` is this
//! member's state machine.
//!
//! A member's generation increases whenever it restarts or refutes its death, and a higher one supersedes a lower one.
//! Within a generation, a member that left or failed does not return, but a "failed" entry counts only as a suspicion,
//! which the member may refute. A present (alive or leaving) member never loses its name to a newer one.

use nomadd_model::Time;

use super::table::MemberRecord;
use super::{Core, Now};
use crate::identity::MemberIdentity;
use crate::member::Status;
use crate::wire::{Announcement, AnnouncementBody, MAX_TAGS_SIZE, MemberEntry, MemberState, tags_size};

impl Core {
    /// Merges a list. `from` is the sender of a request, which is thereby known to be alive.
    pub(super) fn merge(&mut self, now: Now, entries: Vec<MemberEntry>, from: Option<&MemberIdentity>) {
        // A joining member need not rebroadcast the list that it learns. Members that merge two pools must.
        let rebroadcast = self.foca.num_members() > 0 || from.is_some();
        for entry in entries {
            if !entry.identity.is_valid() || tags_size(&entry.tags) > MAX_TAGS_SIZE {
                self.dropped_packets.malformed += 1;
                continue;
            }
            if entry.identity.name == self.identity.name || entry.identity.address == self.identity.address {
                self.merge_local(now, &entry);
                continue;
            }
            let is_sender = from == Some(&entry.identity);
            self.merge_entry(now, entry, is_sender, rebroadcast);
        }
    }

    /// Handles an entry about this member.
    fn merge_local(&mut self, now: Now, entry: &MemberEntry) {
        let MemberEntry { identity, incarnation, state, state_since: _, tags_version: _, tags: _ } = entry;
        if identity.name != self.identity.name || identity.address != self.identity.address {
            // A previous owner of the address or name. If it is alive, its own packets trigger the conflict check.
            return;
        }
        if identity.generation > self.identity.generation {
            self.start_generation(now, identity.generation.saturating_add(1));
            return;
        }
        if identity.generation < self.identity.generation {
            return;
        }
        let (identity, incarnation) = (identity.clone(), *incarnation);
        let foca_state = match state {
            MemberState::Suspect => foca::State::Suspect,
            MemberState::Failed | MemberState::Left | MemberState::Pruned
                if self.leave_state == super::LeaveState::Running =>
            {
                foca::State::Down
            }
            _ => return,
        };
        let member = foca::Member::new(identity, incarnation, foca_state);
        self.foca_step(now, |foca, effects| foca.apply_many(std::iter::once(member), true, effects));
    }

    fn merge_entry(&mut self, now: Now, mut entry: MemberEntry, is_sender: bool, rebroadcast: bool) {
        // The time comes from another host's clock. An entry dated in the future would never be reaped.
        entry.state_since = entry.state_since.min(self.monotonic_wall_time(now).0);
        let name = entry.identity.name.clone();
        let is_present_state = matches!(entry.state, MemberState::Alive | MemberState::Suspect | MemberState::Leaving);
        let mut evicted_newer = false;
        if self
            .member_table
            .tombstone(&name)
            .is_some_and(|tombstone| tombstone.identity.generation >= entry.identity.generation)
        {
            return;
        }
        if is_present_state {
            if let Some(holder) = self.prior_name_holder(&entry.identity) {
                self.dropped_packets.conflict += 1;
                self.record_conflict(&name, holder, entry.identity.address);
                return;
            }
            evicted_newer = self.evict_newer_name_holder(now, &entry.identity);
        } else if entry.state_since <= self.reap_cutoff(now).0 {
            // Skip expired entries, or members would keep reintroducing what each is about to reap.
            return;
        }
        match self.member_table.get(&name) {
            None if self.member_table.len() >= self.timing.max_members => {
                self.dropped_packets.overload += 1;
                return;
            }
            None => self.merge_unknown(now, &entry, rebroadcast),
            Some(existing) => {
                let existing = existing.clone();
                self.merge_known(now, &entry, &existing, evicted_newer, rebroadcast);
            }
        }
        self.merge_tags(entry, is_sender);
    }

    fn merge_unknown(&mut self, now: Now, entry: &MemberEntry, rebroadcast: bool) {
        match entry.state {
            MemberState::Alive | MemberState::Suspect => self.apply_to_foca(now, entry, rebroadcast),
            MemberState::Leaving => {
                self.apply_to_foca(now, entry, rebroadcast);
                self.member_table.set_status(&entry.identity.name, Status::Leaving, self.monotonic_wall_time(now));
            }
            MemberState::Left => self.insert_down_member(entry, Status::Left),
            MemberState::Failed => self.insert_down_member(entry, Status::Failed),
            MemberState::Pruned => self.member_table.prune(entry.identity.clone(), Time(entry.state_since)),
            MemberState::Unknown => {}
        }
    }

    fn merge_known(
        &mut self,
        now: Now,
        entry: &MemberEntry,
        existing: &MemberRecord,
        evicted_newer: bool,
        rebroadcast: bool,
    ) {
        let MemberEntry { identity, state, .. } = entry;
        let (name, was_present) = (&identity.name, existing.status.is_alive_or_leaving());
        let is_newer_generation = identity.generation > existing.identity.generation;
        if identity.generation < existing.identity.generation && !evicted_newer {
            return;
        }
        if identity.address != existing.identity.address && was_present && !is_present(*state) {
            // The entry reports another generation at another address as down, while this one is alive.
            return;
        }
        match state {
            MemberState::Alive | MemberState::Suspect => self.apply_to_foca(now, entry, rebroadcast),
            MemberState::Leaving => {
                self.apply_to_foca(now, entry, rebroadcast);
                if self
                    .member_table
                    .get(name)
                    .is_some_and(|record| record.identity == *identity && record.status == Status::Alive)
                {
                    self.member_table.set_status(name, Status::Leaving, self.monotonic_wall_time(now));
                }
            }
            // Treat it as a suspect: a live member refutes that, and otherwise the probes confirm it.
            MemberState::Failed if was_present => self.apply_to_foca(now, entry, rebroadcast),
            MemberState::Failed if is_newer_generation => self.insert_down_member(entry, Status::Failed),
            MemberState::Failed => {}
            MemberState::Left => {
                if was_present {
                    // Set first, so that foca's down notification counts as a leave and not as a failure.
                    self.member_table.set_status(name, Status::Leaving, self.monotonic_wall_time(now));
                    self.apply_to_foca(now, entry, rebroadcast);
                }
                if is_newer_generation || existing.status != Status::Left {
                    self.insert_down_member(entry, Status::Left);
                }
            }
            // It is alive here, which the member that pruned it will learn.
            MemberState::Pruned if was_present && !is_newer_generation => {}
            MemberState::Pruned => {
                if was_present {
                    self.apply_to_foca(now, entry, rebroadcast);
                }
                self.member_table.prune(identity.clone(), Time(entry.state_since));
            }
            MemberState::Unknown => {}
        }
    }

    /// Applies an entry to foca, which reports any resulting change as a notification.
    fn apply_to_foca(&mut self, now: Now, entry: &MemberEntry, rebroadcast: bool) {
        if !self.has_capacity_for(entry.identity.address) {
            self.dropped_packets.overload += 1;
            return;
        }
        let state = match entry.state {
            MemberState::Alive | MemberState::Leaving => foca::State::Alive,
            MemberState::Suspect | MemberState::Failed => foca::State::Suspect,
            MemberState::Left | MemberState::Pruned | MemberState::Unknown => foca::State::Down,
        };
        let member = foca::Member::new(entry.identity.clone(), entry.incarnation, state);
        self.foca_step(now, |foca, effects| foca.apply_many(std::iter::once(member), rebroadcast, effects));
    }

    fn insert_down_member(&mut self, entry: &MemberEntry, status: Status) {
        let MemberEntry { identity, state_since, tags_version, tags, .. } = entry.clone();
        self.member_table.insert(MemberRecord {
            identity,
            status,
            status_since: Time(state_since),
            tags_version,
            tags,
            force_leave: None,
        });
    }

    fn merge_tags(&mut self, entry: MemberEntry, is_sender: bool) {
        let MemberEntry { identity, tags_version, tags, .. } = entry;
        let Some(existing) = self.member_table.get(&identity.name) else { return };
        if existing.tags_version >= tags_version || tags_version.0 > existing.identity.generation {
            return;
        }
        self.member_table.update(&identity.name, |record| {
            record.tags_version = tags_version;
            record.tags.clone_from(&tags);
        });
        if is_sender {
            let body = AnnouncementBody::Tags { version: tags_version, tags };
            self.broadcast(&Announcement { name: identity.name, generation: identity.generation, body });
        }
    }
}

fn is_present(state: MemberState) -> bool {
    matches!(state, MemberState::Alive | MemberState::Suspect | MemberState::Leaving)
}
