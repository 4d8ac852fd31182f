//! Segment files after crashes, disk corruption and operator mistakes.

use super::*;
use crate::disk::{Durability, RealDisk};
use crate::testing::TempDir;
use crate::types::{Entry, Proposal};

const SEGMENT_BYTES: u64 = 4096;

fn open(temp_dir: &TempDir) -> Result<(Segments, LogContents), LogError> {
    let disk = Arc::new(RealDisk { durability: Durability::NoSync });
    Segments::open(disk, &temp_dir.0, 7, SEGMENT_BYTES)
}

fn entry(index: u64, size: usize) -> LogChange {
    let stored = bytes::Bytes::from(vec![index as u8; size]);
    let entry =
        Entry { log_id: log_id(1, index), payload: openraft::EntryPayload::Normal(Proposal::from_encoded(stored)) };
    LogChange::Entry(record::encode_entry(&entry).unwrap())
}

/// Writes entries 0, 1-3 and 4-5 in three batches. Returns the file and the end offset of each batch.
fn write_three_batches(temp_dir: &TempDir) -> (PathBuf, Vec<u64>) {
    let (mut log, contents) = open(temp_dir).unwrap();
    assert!(contents.last().is_none() && contents.vote.is_none());
    let mut batch_ends = vec![log.end_offset];
    for batch in [0..1, 1..4, 4..6] {
        let changes: Vec<LogChange> = batch.map(|index| entry(index, 50)).collect();
        assert_eq!(log.write(&changes).unwrap().len(), changes.len());
        batch_ends.push(log.end_offset);
    }
    (log.path(1), batch_ends)
}

/// The written part of a file, without the preallocated space.
fn written_bytes(path: &Path, batch_ends: &[u64]) -> Vec<u8> {
    let mut bytes = std::fs::read(path).unwrap();
    bytes.truncate(batch_ends[3] as usize);
    bytes
}

fn last_index(contents: &LogContents) -> Option<u64> {
    contents.last().map(|id| id.index)
}

#[test]
fn write_torn_at_any_byte_is_truncated_and_the_log_stays_writable() {
    let temp_dir = TempDir::new("torn");
    let (path, batch_ends) = write_three_batches(&temp_dir);
    let intact = written_bytes(&path, &batch_ends);
    for cut in batch_ends[2]..batch_ends[3] {
        for is_zero_padded in [false, true] {
            let mut torn = intact[..cut as usize].to_vec();
            if is_zero_padded {
                // The rest of the preallocated space is still zero.
                torn.resize(intact.len() + 99, 0);
            }
            std::fs::write(&path, &torn).unwrap();
            let (mut log, contents) = open(&temp_dir).unwrap();
            assert_eq!(last_index(&contents), Some(3), "cut at {cut}");
            assert_eq!(contents.torn_bytes > 0, cut > batch_ends[2], "cut at {cut}");
            log.write(&[entry(4, 9)]).unwrap();
            drop(log);
            let (_, contents) = open(&temp_dir).unwrap();
            assert_eq!((last_index(&contents), contents.torn_bytes), (Some(4), 0), "cut at {cut}");
        }
    }
}

#[test]
fn bit_flip_before_the_last_batch_stops_the_server() {
    let temp_dir = TempDir::new("flipped");
    let (path, batch_ends) = write_three_batches(&temp_dir);
    let intact = written_bytes(&path, &batch_ends);
    for bit in 0..batch_ends[3] * 8 {
        let mut corrupted = intact.clone();
        corrupted[(bit / 8) as usize] ^= 1 << (bit % 8);
        std::fs::write(&path, &corrupted).unwrap();
        match open(&temp_dir) {
            Err(LogError::Damaged { path: reported_path, .. }) => {
                assert!(bit / 8 < batch_ends[2], "bit {bit}");
                assert_eq!(reported_path, path);
            }
            Err(other) => panic!("bit {bit}: {other}"),
            // A corrupt last batch looks like a torn write: it is dropped, and nothing before it is.
            Ok((_, contents)) => {
                assert!(bit / 8 >= batch_ends[2], "bit {bit}: the corruption was not detected");
                assert_eq!(last_index(&contents), Some(3), "bit {bit}");
            }
        }
    }
}

#[test]
fn segments_roll_over_and_a_missing_or_truncated_one_is_reported() {
    let temp_dir = TempDir::new("rolled");
    let (mut log, _) = open(&temp_dir).unwrap();
    let vote = Vote::new_committed(3, crate::membership::ServerId(nomadd_model::NodeId([5; 16])));
    log.write(&[LogChange::Vote(vote), LogChange::Committed(log_id(1, 0))]).unwrap();
    for index in 0..60 {
        log.write(&[entry(index, 500)]).unwrap();
    }
    let newest = log.newest_number();
    assert!(newest > 5);
    drop(log);
    let (log, contents) = open(&temp_dir).unwrap();
    assert_eq!((last_index(&contents), contents.positions.len(), contents.vote), (Some(59), 60, Some(vote)));
    drop(log);

    let second_segment = temp_dir.0.join("0000000002.log");
    let mut original = std::fs::read(&second_segment).unwrap();
    original.truncate(original.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    std::fs::remove_file(&second_segment).unwrap();
    assert!(matches!(open(&temp_dir), Err(LogError::MissingSegment { number: 2, .. })));
    std::fs::write(&second_segment, &original[..original.len() / 2]).unwrap();
    assert!(matches!(open(&temp_dir), Err(LogError::Damaged { .. })));
    // Truncated exactly between two batches: the next segment's header reveals the gap.
    let salt = SegmentHeader::decode(&original).unwrap().salt;
    let first_batch_end = frame::decode_batch(&original, SEGMENT_HEADER_BYTES, salt).unwrap().end;
    std::fs::write(&second_segment, &original[..first_batch_end]).unwrap();
    assert!(matches!(open(&temp_dir), Err(LogError::Damaged { .. })));
    std::fs::write(&second_segment, &original).unwrap();

    let (mut log, _) = open(&temp_dir).unwrap();
    let first_segment = log.remove_through(30).unwrap();
    assert!(first_segment > 2);
    drop(log);
    let (_, contents) = open(&temp_dir).unwrap();
    assert_eq!(
        (last_index(&contents), contents.vote),
        (Some(59), Some(vote)),
        "the vote is carried over to newer segments"
    );
    assert!(
        contents.first_index() > 0 && contents.first_index() <= 31,
        "only whole segments are removed, {}",
        contents.first_index()
    );
}

#[test]
fn failed_segment_removal_is_retried_before_later_segments() {
    let temp_dir = TempDir::new("stuck");
    let (mut log, _) = open(&temp_dir).unwrap();
    for index in 0..60 {
        log.write(&[entry(index, 500)]).unwrap();
    }
    // A directory in the file's place makes the removal fail.
    let (oldest, backup) = (log.path(1), temp_dir.0.join("aside"));
    std::fs::rename(&oldest, &backup).unwrap();
    std::fs::create_dir(&oldest).unwrap();
    assert!(log.remove_through(20).is_err());
    std::fs::remove_dir(&oldest).unwrap();
    std::fs::rename(&backup, &oldest).unwrap();
    assert!(log.remove_through(30).unwrap() > 2);
    drop(log);
    let (_, contents) = open(&temp_dir).unwrap();
    assert_eq!(last_index(&contents), Some(59));
    assert!(!oldest.exists());
}

#[test]
fn truncated_entries_are_replaced_by_new_ones() {
    let temp_dir = TempDir::new("truncated");
    let (mut log, _) = open(&temp_dir).unwrap();
    log.write(&(0..10).map(|index| entry(index, 20)).collect::<Vec<_>>()).unwrap();
    log.write(&[LogChange::Truncate { retained_count: 4, last: Some(log_id(1, 3)) }, entry(4, 30), entry(5, 30)])
        .unwrap();
    drop(log);
    let (_, contents) = open(&temp_dir).unwrap();
    assert_eq!((last_index(&contents), contents.positions.len()), (Some(5), 6));
}

#[test]
fn replays_a_truncation_into_deleted_segments() {
    let temp_dir = TempDir::new("dropped");
    let (mut log, _) = open(&temp_dir).unwrap();
    for index in 0..20 {
        log.write(&[entry(index, 500)]).unwrap();
    }
    let newest = log.newest_number();
    // The truncation reaches into older segments, and new entries follow in the newest.
    log.write(&[LogChange::Truncate { retained_count: 9, last: Some(log_id(1, 8)) }]).unwrap();
    for index in 9..40 {
        log.write(&[entry(index, 500)]).unwrap();
    }
    // A snapshot covers everything in the older segments, so the formerly newest one is now the first.
    assert_eq!(log.remove_through(18).unwrap(), newest);
    drop(log);
    let (_, contents) = open(&temp_dir).unwrap();
    assert_eq!((contents.before_first, last_index(&contents)), (Some(log_id(1, 8)), Some(39)));
}

#[test]
fn reset_after_a_snapshot_drops_earlier_entries() {
    let temp_dir = TempDir::new("reset");
    let (mut log, _) = open(&temp_dir).unwrap();
    for index in 0..20 {
        log.write(&[entry(index, 500)]).unwrap();
    }
    log.reset(log_id(2, 100)).unwrap();
    log.write(&[entry(101, 5)]).unwrap();
    drop(log);
    let (log, contents) = open(&temp_dir).unwrap();
    assert_eq!((contents.before_first, last_index(&contents)), (Some(log_id(2, 100)), Some(101)));
    assert_eq!(log.files().len(), 1);
}

#[test]
fn leftovers_of_a_crash_are_removed_and_other_files_left_alone() {
    let temp_dir = TempDir::new("leftover");
    write_three_batches(&temp_dir);
    std::fs::write(temp_dir.0.join("0000000002.tmp"), b"half a segment").unwrap();
    std::fs::write(temp_dir.0.join("note"), b"not ours").unwrap();
    let (_, contents) = open(&temp_dir).unwrap();
    assert_eq!(last_index(&contents), Some(5));
    assert!(!temp_dir.0.join("0000000002.tmp").exists() && temp_dir.0.join("note").exists());
}
