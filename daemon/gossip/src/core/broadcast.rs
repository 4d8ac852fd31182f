//! The announcements that travel as custom broadcasts of foca, the SWIM library: tags, leaving and force-leave.
//!
//! foca asks this module whether an announcement is new. New ones are queued, and the member's state machine drains the
//! queue after each call into foca. Versions start with the member's generation, which increases whenever it restarts
//! or refutes its death.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};

use nomadd_model::SharedStr;

use crate::identity::{MAX_NAME_LENGTH, MemberIdentity};
use crate::wire::{Announcement, AnnouncementBody, MAX_TAGS_SIZE, TagsVersion, decode, tags_size};

/// The size limit of an announcement. foca would keep one that fits no packet forever.
const MAX_BROADCAST_BYTES: usize = MAX_TAGS_SIZE + MAX_NAME_LENGTH + 100;

/// The kind of an announcement. A later announcement supersedes earlier ones of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AnnouncementKind {
    Tags,
    Leaving,
    ForceLeave,
}

/// The name, kind and version of an announcement.
#[derive(Clone, Debug)]
pub struct BroadcastKey {
    name: SharedStr,
    kind: AnnouncementKind,
    version: TagsVersion,
}

impl foca::Invalidates for BroadcastKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.name == other.name && self.kind == other.kind && self.version >= other.version
    }
}

#[derive(Debug, Default)]
struct InboxState {
    versions: BTreeMap<(SharedStr, AnnouncementKind), TagsVersion>,
    queue: Vec<Announcement>,
}

/// The announcements received. Clones share the state.
#[derive(Clone, Debug)]
pub struct AnnouncementInbox {
    state: Arc<Mutex<InboxState>>,
    max_entries: usize,
}

impl AnnouncementInbox {
    /// Remembers the versions of at most `max_names` names.
    pub fn new(max_names: usize) -> Self {
        Self { state: Arc::default(), max_entries: max_names.saturating_mul(3) }
    }
    /// Takes the new announcements.
    pub fn take(&self) -> Vec<Announcement> {
        std::mem::take(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner).queue)
    }
    /// Forgets the names for which `keep` returns false.
    pub fn retain(&self, keep: impl Fn(&SharedStr) -> bool) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.versions.retain(|(name, _), _| keep(name));
    }
}

impl foca::BroadcastHandler<MemberIdentity> for AnnouncementInbox {
    type Key = BroadcastKey;
    type Error = Infallible;

    fn receive_item(
        &mut self,
        data: &[u8],
        _sender: Option<&MemberIdentity>,
    ) -> Result<Option<BroadcastKey>, Infallible> {
        // Announcements from a newer release are dropped without an error.
        let Some(announcement) = decode::<Announcement>(data) else { return Ok(None) };
        if announcement.name.is_empty() || announcement.name.len() > MAX_NAME_LENGTH || data.len() > MAX_BROADCAST_BYTES
        {
            return Ok(None);
        }
        let (kind, version) = match &announcement.body {
            AnnouncementBody::Tags { version, tags } if tags_size(tags) <= MAX_TAGS_SIZE => {
                (AnnouncementKind::Tags, *version)
            }
            AnnouncementBody::Tags { .. } => return Ok(None),
            AnnouncementBody::Leaving {} => (AnnouncementKind::Leaving, (announcement.generation, 0)),
            AnnouncementBody::ForceLeave { prune } => {
                (AnnouncementKind::ForceLeave, (announcement.generation, u64::from(*prune)))
            }
        };
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let version_key = (announcement.name.clone(), kind);
        match state.versions.get(&version_key) {
            Some(latest) if *latest >= version => return Ok(None),
            None if state.versions.len() >= self.max_entries => return Ok(None),
            _ => {}
        }
        state.versions.insert(version_key, version);
        let key = BroadcastKey { name: announcement.name.clone(), kind, version };
        state.queue.push(announcement);
        Ok(Some(key))
    }
}

#[cfg(test)]
mod tests {
    use foca::BroadcastHandler as _;

    use super::*;
    use crate::wire::encode;

    fn encode_tags(name: &str, version: TagsVersion) -> Vec<u8> {
        let body = AnnouncementBody::Tags { version, tags: BTreeMap::from([("role".into(), "server".into())]) };
        encode(&Announcement { name: name.into(), generation: version.0, body }).unwrap()
    }

    #[test]
    fn only_newer_versions_are_queued() {
        let mut inbox = AnnouncementInbox::new(2);
        assert!(inbox.receive_item(&encode_tags("a", (1, 1)), None).unwrap().is_some());
        assert!(inbox.receive_item(&encode_tags("a", (1, 1)), None).unwrap().is_none());
        assert!(inbox.receive_item(&encode_tags("a", (1, 2)), None).unwrap().is_some());
        assert!(inbox.receive_item(&encode_tags("a", (1, 1)), None).unwrap().is_none());
        assert!(inbox.receive_item(&encode_tags("a", (2, 0)), None).unwrap().is_some());
        assert_eq!(inbox.take().len(), 3);
        assert!(inbox.take().is_empty());
        assert!(inbox.receive_item(b"junk", None).unwrap().is_none());
    }

    #[test]
    fn oversized_broadcast_is_dropped() {
        let mut inbox = AnnouncementInbox::new(10);
        let mut oversized = encode_tags("a", (1, 1));
        oversized.resize(MAX_BROADCAST_BYTES + 1, 0);
        assert!(inbox.receive_item(&oversized, None).unwrap().is_none());
        let tags = BTreeMap::from([("k".into(), "v".repeat(MAX_TAGS_SIZE - 5).into())]);
        let longest = AnnouncementBody::Tags { version: (u64::MAX, u64::MAX), tags };
        let announcement =
            Announcement { name: "n".repeat(MAX_NAME_LENGTH).into(), generation: u64::MAX, body: longest };
        assert!(
            inbox.receive_item(&encode(&announcement).unwrap(), None).unwrap().is_some(),
            "the largest valid announcement is accepted"
        );
    }

    #[test]
    fn forged_names_use_bounded_memory() {
        let mut inbox = AnnouncementInbox::new(10);
        for count in 0..1000 {
            let _ = inbox.receive_item(&encode_tags(&count.to_string(), (1, 1)), None);
        }
        assert_eq!(inbox.take().len(), 30);
        inbox.retain(|name| name == "7");
        assert!(inbox.receive_item(&encode_tags("900", (1, 1)), None).unwrap().is_some());
    }
}
