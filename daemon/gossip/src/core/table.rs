//! The gossip member list by name, and its digests.
//!
//! foca, the SWIM library, tracks addresses and liveness; this table tracks names, tags, leaves and prunes. It is
//! ordered by name, so that its output is deterministic. A member's generation increases whenever it restarts or
//! refutes its death.

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_model::{SharedStr, Time};

use crate::identity::MemberIdentity;
use crate::member::{Member, Prune, Status};
use crate::wire::TagsVersion;

/// The number of buckets in a digest.
pub const BUCKETS: usize = 64;
/// The maximum number of pruned names remembered.
const MAX_TOMBSTONES: usize = 1000;

/// What is known about a name.
#[derive(Clone, Debug)]
pub struct MemberRecord {
    pub identity: MemberIdentity,
    pub status: Status,
    pub status_since: Time,
    pub tags_version: TagsVersion,
    pub tags: BTreeMap<SharedStr, SharedStr>,
    /// A pending force-leave and its time (`Now::monotonic`). It takes effect if the member is found down soon
    /// afterwards.
    pub force_leave: Option<(Prune, Duration)>,
}

/// A pruned member, remembered so that other lists do not reintroduce it.
#[derive(Clone, Debug)]
pub struct Tombstone {
    pub identity: MemberIdentity,
    pub pruned_at: Time,
}

/// The member list.
#[derive(Debug, Default)]
pub struct MemberTable {
    records: BTreeMap<SharedStr, MemberRecord>,
    tombstones: BTreeMap<SharedStr, Tombstone>,
    revision: u64,
}

impl MemberTable {
    /// A counter that increases whenever the list changes.
    pub fn revision(&self) -> u64 {
        self.revision
    }
    pub fn get(&self, name: &str) -> Option<&MemberRecord> {
        self.records.get(name)
    }
    pub fn tombstone(&self, name: &str) -> Option<&Tombstone> {
        self.tombstones.get(name)
    }
    pub fn records(&self) -> impl Iterator<Item = &MemberRecord> {
        self.records.values()
    }
    pub fn tombstones(&self) -> impl Iterator<Item = &Tombstone> {
        self.tombstones.values()
    }
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Inserts or replaces a record and removes the name's tombstone.
    pub fn insert(&mut self, record: MemberRecord) {
        self.revision += 1;
        self.tombstones.remove(&record.identity.name);
        self.records.insert(record.identity.name.clone(), record);
    }
    /// Changes a record.
    pub fn update(&mut self, name: &str, update: impl FnOnce(&mut MemberRecord)) {
        if let Some(record) = self.records.get_mut(name) {
            update(record);
            self.revision += 1;
        }
    }
    /// Sets the status and its timestamp, if the status differs.
    pub fn set_status(&mut self, name: &str, status: Status, since: Time) {
        if self.records.get(name).is_some_and(|record| record.status != status) {
            self.update(name, |record| {
                record.status = status;
                record.status_since = since;
            });
        }
    }
    /// Removes a member and leaves a tombstone.
    pub fn prune(&mut self, identity: MemberIdentity, pruned_at: Time) {
        self.revision += 1;
        self.records.remove(&identity.name);
        self.tombstones.insert(identity.name.clone(), Tombstone { identity, pruned_at });
        if self.tombstones.len() > MAX_TOMBSTONES {
            self.tombstones.pop_first();
        }
    }
    /// Forgets the members that went down or were pruned at or before the cutoff.
    pub fn reap(&mut self, cutoff: Time) {
        let before = self.records.len();
        self.records.retain(|_, record| record.status.is_alive_or_leaving() || record.status_since > cutoff);
        if self.records.len() != before {
            self.revision += 1;
        }
        self.tombstones.retain(|_, tombstone| tombstone.pruned_at > cutoff);
    }

    /// Drops the force-leave marks for whose time `is_expired` returns true.
    pub fn expire_force_leaves(&mut self, is_expired: impl Fn(Duration) -> bool) {
        for record in self.records.values_mut() {
            if record.force_leave.take_if(|(_, forced_at)| is_expired(*forced_at)).is_some() {
                self.revision += 1;
            }
        }
    }

    /// The list in its public form.
    pub fn members(&self) -> Vec<Member> {
        let to_member = |record: &MemberRecord| Member {
            name: record.identity.name.clone(),
            address: record.identity.address,
            tags: record.tags.clone(),
            status: record.status,
            generation: record.identity.generation,
            force_leave_pending: record.force_leave.is_some() && record.status.is_alive_or_leaving(),
        };
        self.records.values().map(to_member).collect()
    }

    /// One hash per bucket. Equal lists have equal hashes, regardless of order.
    pub fn digest(&self) -> Vec<u64> {
        let mut sums = vec![0_u64; BUCKETS];
        let mut add = |identity: &MemberIdentity, status: u64, version: TagsVersion| {
            let mut hash = Fnv::new();
            hash.write(identity.name.as_bytes());
            hash.write(identity.address.to_string().as_bytes());
            for number in [identity.generation, status, version.0, version.1] {
                hash.write(&number.to_be_bytes());
            }
            if let Some(slot) = sums.get_mut(bucket(&identity.name)) {
                *slot = slot.wrapping_add(hash.0);
            }
        };
        for record in self.records.values() {
            let status = match record.status {
                Status::Alive => 1,
                Status::Leaving => 2,
                Status::Left => 3,
                Status::Failed => 4,
            };
            add(&record.identity, status, record.tags_version);
        }
        for tombstone in self.tombstones.values() {
            add(&tombstone.identity, 5, (0, 0));
        }
        sums
    }
}

/// The bucket of a name; the same at every member and in every release.
pub fn bucket(name: &str) -> usize {
    let mut hash = Fnv::new();
    hash.write(name.as_bytes());
    (hash.0 % BUCKETS as u64) as usize
}

/// FNV-1a with a final mix: small, and the same everywhere.
struct Fnv(u64);
impl Fnv {
    fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.0 ^= self.0 >> 29;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, generation: u64, status: Status) -> MemberRecord {
        let identity = MemberIdentity { name: name.into(), address: "127.0.0.1:1".parse().unwrap(), generation };
        MemberRecord {
            identity,
            status,
            status_since: Time(10),
            tags_version: (generation, 0),
            tags: BTreeMap::new(),
            force_leave: None,
        }
    }

    #[test]
    fn digests_differ_exactly_where_lists_do() {
        let (mut a, mut b) = (MemberTable::default(), MemberTable::default());
        for name in ["x", "y", "z"] {
            a.insert(record(name, 1, Status::Alive));
        }
        for name in ["z", "x", "y"] {
            b.insert(MemberRecord { status_since: Time(99), ..record(name, 1, Status::Alive) });
        }
        assert_eq!(a.digest(), b.digest(), "timestamps are not part of the digest");
        b.set_status("y", Status::Failed, Time(5));
        let differing: Vec<_> = (0..BUCKETS).filter(|index| a.digest()[*index] != b.digest()[*index]).collect();
        assert_eq!(differing, [bucket("y")]);
    }

    #[test]
    fn tombstones_are_bounded() {
        let mut table = MemberTable::default();
        for count in 0..2 * MAX_TOMBSTONES {
            table.prune(record(&count.to_string(), 1, Status::Left).identity, Time(10));
        }
        assert_eq!(table.tombstones().count(), MAX_TOMBSTONES);
    }

    #[test]
    fn down_members_are_reaped() {
        let mut table = MemberTable::default();
        table.insert(record("alive", 1, Status::Alive));
        table.insert(record("failed", 1, Status::Failed));
        let pruned = record("pruned", 1, Status::Left);
        table.insert(pruned.clone());
        table.prune(pruned.identity, Time(10));
        assert!(table.tombstone("pruned").is_some());
        table.reap(Time(9));
        assert_eq!(table.len(), 2);
        table.reap(Time(10));
        assert_eq!(table.members().iter().map(|member| &*member.name).collect::<Vec<_>>(), ["alive"]);
        assert!(table.tombstone("pruned").is_none());
    }
}
