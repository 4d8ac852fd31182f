//! Checks that the Raft formats of every release still decode: the log with every record kind, a snapshot file, the
//! data directory's files, and the RPC messages. The `state` crate covers commands and state.

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use nomadd_model::{NodeId, Time};
use nomadd_state::{ClusterIdSet, Command, CommandSet, State};
use nomadd_testkit::GoldenFiles;
use openraft::EntryPayload;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::archive::{self, SnapshotHeader};
use crate::data_dir::{DataDir, LockMode};
use crate::disk::{Durability, RealDisk};
use crate::frame;
use crate::fsm;
use crate::log::record;
use crate::log::segments::{LogChange, Segments};
use crate::membership::{SerializedMembership, Server, ServerId};
use crate::restore::RestoreChunk;
use crate::testing::TempDir;
use crate::types::{Entry, LogId, Membership, Payload, Proposal, Vote, log_id};
use crate::wire::{
    AppendHeader, AppendResponse, ControlMessage, ControlResponse, Header, RejectReason, Rejection, Reply,
    SnapshotChunk, SnapshotChunkResponse, WireVote, WireVoteRequest, WireVoteResponse, decode_append, write_append,
};

fn server_id(number: u8) -> ServerId {
    ServerId(NodeId([number; 16]))
}

fn membership() -> Membership {
    let server_entry = |number: u8| {
        let server = Server { name: format!("s{number}.global"), address: format!("10.0.0.{number}:4647") };
        (server_id(number), server)
    };
    let voters = vec![[server_id(1), server_id(2)].into(), [server_id(2), server_id(3)].into()];
    Membership::new(voters, [1, 2, 3, 4].map(server_entry).into_iter().collect::<std::collections::BTreeMap<_, _>>())
        .unwrap()
}

/// The content of an entry, in comparable form.
#[derive(Debug, PartialEq)]
enum EntryContent {
    Blank,
    Command(Time, Box<Command>),
    RestoreChunk(Vec<u8>),
    Servers(SerializedMembership),
}

fn entry_content(entry: &Entry) -> (LogId, EntryContent) {
    let content = match &entry.payload {
        EntryPayload::Blank => EntryContent::Blank,
        EntryPayload::Membership(membership) => EntryContent::Servers(membership.into()),
        EntryPayload::Normal(proposal) => match RestoreChunk::decode(&proposal.encoded).unwrap() {
            Some(chunk) => EntryContent::RestoreChunk(chunk.encode(Time(11)).unwrap()),
            None => {
                let (now, command) = fsm::decode_command(proposal, CommandSet::CURRENT).unwrap();
                EntryContent::Command(now, Box::new(command))
            }
        },
    };
    (entry.log_id, content)
}

fn entries() -> Vec<Entry> {
    let command = Command::ClusterId(ClusterIdSet { id: "c".into(), create_time: 5 });
    let encoded_command = fsm::encode_command(Time(7), &command).unwrap();
    let mut encoded_restore_chunk = 11_i64.to_le_bytes().to_vec();
    encoded_restore_chunk.push(0xc1);
    rmp_serde::encode::write_named(&mut encoded_restore_chunk, &RestoreChunk::default()).unwrap();
    let payloads: [Payload; 4] = [
        EntryPayload::Membership(membership()),
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal::from_encoded(encoded_command.into())),
        EntryPayload::Normal(Proposal::from_encoded(encoded_restore_chunk.into())),
    ];
    payloads
        .into_iter()
        .enumerate()
        .map(|(index, payload)| Entry { log_id: log_id(2, index as u64), payload })
        .collect()
}

/// The content of a log: its vote, commit index and entries.
type LogContent = (Vote, Option<LogId>, Vec<(LogId, EntryContent)>);

fn expected_log() -> LogContent {
    (Vote::new_committed(2, server_id(1)), Some(log_id(2, 1)), entries().iter().map(entry_content).collect())
}

fn open_segments(directory: &Path) -> (Segments, crate::log::segments::LogContents) {
    let disk = Arc::new(RealDisk { durability: Durability::NoSync });
    Segments::open(disk, directory, 7, 1 << 20).unwrap()
}

fn write_log(_: &LogContent) -> Vec<u8> {
    let temp_dir = TempDir::new("compat");
    let (mut segments, _) = open_segments(&temp_dir.0);
    let change = |entry: &Entry| LogChange::Entry(record::encode_entry(entry).unwrap());
    // The last two entries are written, truncated and written again.
    let mut changes = vec![LogChange::Vote(Vote::new(1, server_id(2)))];
    changes.extend(entries().iter().map(change));
    changes.push(LogChange::Vote(Vote::new_committed(2, server_id(1))));
    segments.write(&changes).unwrap();
    let mut changes = vec![LogChange::Truncate { retained_count: 2, last: Some(log_id(2, 1)) }];
    changes.extend(entries()[2..].iter().map(change));
    changes.push(LogChange::Committed(log_id(2, 1)));
    segments.write(&changes).unwrap();
    drop(segments);
    let mut bytes = std::fs::read(temp_dir.0.join("0000000001.log")).unwrap();
    let salt = frame::SegmentHeader::decode(&bytes).unwrap().salt;
    let mut end = frame::SEGMENT_HEADER_BYTES;
    while let Some(batch) = frame::decode_batch(&bytes, end, salt) {
        end = batch.end;
    }
    bytes.truncate(end);
    bytes
}

fn read_log(bytes: &[u8]) -> LogContent {
    let temp_dir = TempDir::new("compat");
    std::fs::write(temp_dir.0.join("0000000001.log"), bytes).unwrap();
    let (_, contents) = open_segments(&temp_dir.0);
    assert_eq!(contents.torn_bytes, 0);
    let entry = |position: &crate::log::segments::EntryPosition| {
        let record = &bytes[position.offset as usize..(position.offset + position.length) as usize];
        entry_content(&record::decode_entry(&record[frame::RECORD_HEADER_BYTES..]).unwrap())
    };
    (contents.vote.unwrap(), contents.committed, contents.positions.iter().map(entry).collect())
}

/// Checks messages against their golden files. They are compared in encoded form, which proves that no field was
/// dropped.
fn check_encoded<T: Serialize + DeserializeOwned>(golden: &mut GoldenFiles, name: &str, samples: &[T]) {
    let samples: Vec<Vec<u8>> = samples.iter().map(|sample| nomadd_rpc::encode(sample).unwrap()).collect();
    let read = |bytes: &[u8]| nomadd_rpc::encode(&nomadd_rpc::decode::<T>(bytes).unwrap()).unwrap();
    golden.check(name, &samples, Clone::clone, read);
}

fn check_messages(golden: &mut GoldenFiles) {
    let header = Header {
        from: server_id(1),
        to: server_id(2),
        name: "s1.global".into(),
        address: "10.0.0.1:4647".into(),
        instance: 5,
        membership_index: Some(6),
    };
    let vote = WireVote::from(&Vote::new_committed(2, server_id(1)));
    let last_log_id = Some(log_id(2, 9).into());
    let rejection = |reason| Rejection { reason, message: "because".into() };
    let append = AppendHeader {
        header: header.clone(),
        stream: 4,
        sequence: 3,
        vote,
        prev_log_id: last_log_id,
        leader_commit: last_log_id,
    };
    let append = write_append(&append, &entries()).unwrap();
    golden.check("append", &[append], Clone::clone, |bytes| {
        let (header, entries) = decode_append(bytes).unwrap();
        write_append(&header, &entries).unwrap()
    });
    check_encoded(
        golden,
        "append-answers",
        &[AppendResponse::Success, AppendResponse::Conflict, AppendResponse::HigherVote(vote)],
    );
    check_encoded(
        golden,
        "vote",
        &[WireVoteRequest { header: header.clone(), vote, last_log_id, is_leadership_transfer: true }],
    );
    check_encoded(golden, "vote-answer", &[WireVoteResponse { vote, granted: true, last_log_id }]);
    let data = nomadd_model::Bytes(vec![1, 2, 3]);
    let chunk = SnapshotChunk {
        header: header.clone(),
        vote,
        last_log_id,
        size: 9,
        file_checksum: 8,
        offset: 7,
        data,
        data_crc: 6,
    };
    check_encoded(golden, "snapshot-piece", &[chunk]);
    check_encoded(
        golden,
        "snapshot-answer",
        &[SnapshotChunkResponse { vote, next_offset: 4, installed: true, error: Some("e".into()) }],
    );
    let reasons = [
        RejectReason::Removed,
        RejectReason::LostLog,
        RejectReason::DuplicateId,
        RejectReason::WrongServer,
        RejectReason::Unavailable,
    ];
    let mut control_messages = vec![
        ControlMessage::TransferLeader { header: header.clone(), vote, to: server_id(2), last_log_id },
        ControlMessage::Identify { header: header.clone() },
    ];
    control_messages
        .extend(reasons.map(|reason| ControlMessage::Exclude { header: header.clone(), rejection: rejection(reason) }));
    check_encoded(golden, "words", &control_messages);
    let response = ControlResponse {
        id: server_id(2),
        name: "s2.global".into(),
        instance: 5,
        last_log_id,
        exclusion: Some("r".into()),
        transfer_error: Some("w".into()),
    };
    check_encoded(golden, "replies", &[Reply::Accepted(response), Reply::Rejected(rejection(RejectReason::LostLog))]);
}

#[test]
fn files_and_messages_of_every_release_decode() {
    let mut golden = GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"));
    golden.check("log", &[expected_log()], write_log, read_log);
    let mut state = State::new();
    state.apply(9, Time(7), Command::ClusterId(ClusterIdSet { id: "c".into(), create_time: 5 }));
    let header = SnapshotHeader {
        index: 9,
        term: 2,
        created: Time(8),
        release: "0.1.0".into(),
        empty: false,
        membership_index_and_term: Some((0, 2)),
        servers: (&membership()).into(),
    };
    golden.check(
        "snapshot",
        // Both the uncompressed and the compressed format.
        &[(header.clone(), state.clone()), (header, state)],
        |(header, state)| {
            let mut bytes = Vec::new();
            archive::write(state, header, &mut bytes).unwrap();
            bytes
        },
        |mut bytes| archive::read(&mut bytes, u64::MAX, CommandSet::CURRENT).unwrap(),
    );
    let disk = RealDisk { durability: Durability::NoSync };
    golden.check(
        "version.json",
        &[server_id(1)],
        |id| {
            let temp_dir = TempDir::new("compat");
            drop(DataDir::open(&disk, &temp_dir.0, *id, LockMode::Unlocked).unwrap());
            std::fs::read(temp_dir.0.join("version.json")).unwrap()
        },
        |bytes| {
            let temp_dir = TempDir::new("compat");
            std::fs::write(temp_dir.0.join("version.json"), bytes).unwrap();
            DataDir::open(&disk, &temp_dir.0, server_id(2), LockMode::Unlocked).unwrap().server_id
        },
    );
    check_messages(&mut golden);
    golden.finish();
}
