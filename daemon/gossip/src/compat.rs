//! Checks that the gossip formats of every release still decode: the packet headers and members of foca (the SWIM
//! library), encrypted ("sealed") and plain packets, member lists, requests, responses and the keyring file. A member's
//! generation increases with every restart.

use std::fmt::Debug;

use foca::{Codec as _, Header, Member, Message, State as FocaState};
use nomadd_testkit::GoldenFiles;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::Codec;
use crate::identity::MemberIdentity;
use crate::keyring::Keyring;
use crate::seal::{self, DATAGRAM_AAD};
use crate::wire::{
    Announcement, AnnouncementBody, KeyOperation, MemberEntry, MemberState, NameConflict, Request, Response, WireKey,
    decode, encode,
};

const KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";

pub(crate) fn identity(name: &str, address: &str) -> MemberIdentity {
    MemberIdentity { name: name.into(), address: address.parse().unwrap(), generation: 7 }
}

/// A packet header of every kind.
pub(crate) fn headers() -> Vec<Header<MemberIdentity>> {
    let (a, b, c) = (identity("a.global", "10.0.0.1:4648"), identity("b", "[fd00::2]:1"), identity("c", "127.0.0.1:9"));
    let messages = [
        Message::Ping(3),
        Message::Ack(4),
        Message::PingReq { target: c.clone(), probe_number: 1 },
        Message::IndirectPing { origin: c.clone(), probe_number: 2 },
        Message::IndirectAck { target: c.clone(), probe_number: 3 },
        Message::ForwardedAck { origin: c, probe_number: 255 },
        Message::Announce,
        Message::Feed,
        Message::Gossip,
        Message::Broadcast,
        Message::TurnUndead,
    ];
    let header = |message| Header { src: a.clone(), src_incarnation: 9, dst: b.clone(), message };
    messages.into_iter().map(header).collect()
}

fn entry(state: MemberState) -> MemberEntry {
    let tags = [("role".into(), "nomad".into())].into();
    MemberEntry {
        identity: identity("a.global", "10.0.0.1:4648"),
        incarnation: 3,
        state,
        state_since: 5,
        tags_version: (7, 2),
        tags,
    }
}

fn check_decoded<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    fixtures: &mut GoldenFiles,
    name: &str,
    samples: &[T],
) {
    fixtures.check(name, samples, |value| encode(value).unwrap(), |bytes| decode(bytes).unwrap());
}

/// Types that carry keys implement neither comparison nor a revealing `Debug`, so they are compared in encoded form.
fn check_encoded<T: Serialize + DeserializeOwned>(fixtures: &mut GoldenFiles, name: &str, samples: &[T]) {
    let samples: Vec<Vec<u8>> = samples.iter().map(|value| encode(value).unwrap()).collect();
    fixtures.check(name, &samples, Clone::clone, |bytes| encode(&decode::<T>(bytes).unwrap()).unwrap());
}

#[test]
fn messages_of_every_release_decode() {
    let mut fixtures = GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    let (a, b) = (identity("a.global", "10.0.0.1:4648"), identity("b", "[fd00::2]:1"));
    let headers = headers();
    let write = |header: &Header<MemberIdentity>| {
        let mut bytes = Vec::new();
        Codec::default().encode_header(header, &mut bytes).unwrap();
        bytes
    };
    fixtures.check("headers", &headers, write, |bytes| Codec::default().decode_header(bytes).unwrap());
    let members =
        [FocaState::Alive, FocaState::Suspect, FocaState::Down].map(|state| Member::new(b.clone(), 65535, state));
    let write = |member: &Member<MemberIdentity>| {
        let mut bytes = Vec::new();
        Codec::default().encode_member(member, &mut bytes).unwrap();
        bytes
    };
    fixtures.check("members", &members, write, |bytes| Codec::default().decode_member(bytes).unwrap());

    let loaded_keyring = Keyring::in_memory(KEY).unwrap();
    let hello = [b"hello".to_vec()];
    let sealed = |bytes: &Vec<u8>| seal::seal(Some(&loaded_keyring), DATAGRAM_AAD, bytes).unwrap();
    fixtures.check("sealed", &hello, sealed, |packet| seal::open(Some(&loaded_keyring), DATAGRAM_AAD, packet).unwrap());
    let unencrypted = |bytes: &Vec<u8>| seal::seal(None, DATAGRAM_AAD, bytes).unwrap();
    fixtures.check("clear", &hello, unencrypted, |packet| seal::open(None, DATAGRAM_AAD, packet).unwrap());
    let keys = |keyring: &Keyring| keyring.keys().iter().map(crate::key::GossipKey::to_base64).collect::<Vec<_>>();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("serf.keyring");
    let write = |_: &Vec<String>| {
        Keyring::load(&file, Some(KEY)).unwrap().unwrap();
        std::fs::read(&file).unwrap()
    };
    fixtures.check("keyring", &[keys(&loaded_keyring)], write, |bytes| {
        let file = directory.path().join("read.keyring");
        std::fs::write(&file, bytes).unwrap();
        keys(&Keyring::load(&file, None).unwrap().unwrap())
    });

    let announcement = |body| Announcement { name: "a.global".into(), generation: 7, body };
    let tags = [("role".into(), "nomad".into())].into();
    let announcements = [
        AnnouncementBody::Tags { version: (7, 2), tags },
        AnnouncementBody::Leaving {},
        AnnouncementBody::ForceLeave { prune: true },
    ]
    .map(announcement);
    check_decoded(&mut fixtures, "news", &announcements);
    let states = [
        MemberState::Alive,
        MemberState::Suspect,
        MemberState::Leaving,
        MemberState::Left,
        MemberState::Failed,
        MemberState::Pruned,
    ];
    check_decoded(&mut fixtures, "entries", &states.map(entry));
    let (holder, claimant) = (a.address, b.address);
    check_decoded(&mut fixtures, "taken", &[NameConflict { name: "a.global".into(), holder, claimant }]);
    let key = || WireKey(KEY.to_owned());
    let keyring_request = |operation| Request::Keyring { sender: a.clone(), operation };
    let requests = [
        Request::Join { sender: a.clone(), entries: vec![entry(MemberState::Alive)] },
        Request::Digest { sender: a.clone(), buckets: vec![1, u64::MAX] },
        Request::Entries { sender: a.clone(), entries: vec![entry(MemberState::Left)] },
        keyring_request(KeyOperation::List {}),
        keyring_request(KeyOperation::Install { key: key() }),
        keyring_request(KeyOperation::Use { key: key() }),
        keyring_request(KeyOperation::Remove { key: key() }),
    ];
    check_encoded(&mut fixtures, "requests", &requests);
    let responses = [
        Response::Entries { entries: vec![entry(MemberState::Alive)] },
        Response::Differs { buckets: vec![1, 2], entries: vec![entry(MemberState::Failed)] },
        Response::Keyring { keys: vec![key()], error: Some("e".into()) },
        Response::Conflict { name: "a.global".into(), holder, claimant },
        Response::Rejected { reason: "r".into() },
    ];
    check_encoded(&mut fixtures, "responses", &responses);
    fixtures.finish();
}
