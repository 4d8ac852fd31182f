//! Fuzz targets for stored data: the Raft log, its commands, snapshots, and the records of executors (the per-task
//! monitor processes). Each returns whether the input parsed.
//!
//! Each input is tried as it is and again with repaired checksums, since few mutations would get past them.

use nomadd_executor::record::KeyValueRecord;
use nomadd_model::Time;
use nomadd_state::{Command, State, snapshot as stored};

use crate::fix_checksums;

/// A segment of the Raft log, with the commands in it.
pub fn log_segment(data: &[u8]) -> bool {
    let _unrepaired = nomadd_raft::check_segment(data);
    let mut repaired = data.to_vec();
    fix_checksums::in_log_segment(&mut repaired);
    nomadd_raft::check_segment(&repaired).is_ok()
}

/// A stored command must survive a round trip, and applying it to any state must not panic.
pub fn command(data: &[u8]) -> bool {
    let Ok(command) = Command::decode(data) else { return false };
    let encoded = command.encode().unwrap_or_else(|error| panic!("cannot encode a decoded command: {error}"));
    let round_tripped =
        Command::decode(&encoded).unwrap_or_else(|error| panic!("cannot decode an encoded command: {error}"));
    // Compared by their debug output, because NaN is not equal to itself.
    assert_eq!(format!("{round_tripped:?}"), format!("{command:?}"), "a command survives a round trip");
    let mut state = State::new();
    let _first_result = state.apply(1, Time(1), command.clone());
    let _second_result = state.apply(2, Time(2), command);
    true
}

/// The encoded state inside a snapshot must survive a round trip.
pub fn snapshot(data: &[u8]) -> bool {
    let _unrepaired = stored::read(data);
    let mut repaired = data.to_vec();
    fix_checksums::in_state_frames(&mut repaired);
    let Ok(state) = stored::read(repaired.as_slice()) else { return false };
    let serialized = serialize_state(&state);
    let round_tripped = stored::read(serialized.as_slice());
    let round_tripped = round_tripped.unwrap_or_else(|error| panic!("cannot read a written snapshot: {error}"));
    assert_eq!(serialized, serialize_state(&round_tripped), "restore(snapshot(s)) = s");
    true
}

fn serialize_state(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    stored::write(state, &mut bytes).unwrap_or_else(|error| panic!("a state cannot be written: {error}"));
    bytes
}

/// A snapshot file, as `operator snapshot inspect` and a restore read it.
pub fn archive(data: &[u8]) -> bool {
    let _unrepaired = nomadd_raft::archive::inspect(data);
    let mut repaired = data.to_vec();
    fix_checksums::in_snapshot_file(&mut repaired);
    let Ok(info) = nomadd_raft::archive::inspect(repaired.as_slice()) else { return false };
    assert!(info.size <= repaired.len() as u64, "the reported size does not exceed the input");
    true
}

/// A record between agent and executor, as a file and as a frame on a socket.
pub fn executor_record(data: &[u8]) -> bool {
    let decoded = KeyValueRecord::decode(data);
    if let Ok(record) = &decoded {
        assert_eq!(record.encode(), data, "a record encodes to the bytes it was decoded from");
        let _version = record.check_version();
    }
    let mut buffer = data.to_vec();
    while let Ok(Some(_)) = KeyValueRecord::take_frame(&mut buffer) {}
    let mut wrapper = KeyValueRecord::new("fuzz");
    wrapper.push_bytes("data", data);
    let round_tripped = KeyValueRecord::decode(&wrapper.encode())
        .unwrap_or_else(|error| panic!("a record can hold arbitrary bytes: {error}"));
    assert_eq!(round_tripped.get_bytes("data"), Some(data));
    decoded.is_ok()
}
