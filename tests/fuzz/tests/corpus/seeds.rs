//! Generates the binary inputs of the fuzz corpus: Raft commands, a log segment, snapshots, and snapshot files
//! (archives). Run it when a format changes: `cargo test -p nomadd-fuzz -- --ignored`. Committed inputs must stay
//! readable, so add files rather than replace them.

use std::path::Path;
use std::sync::Arc;

use nomadd_fuzz::fix_checksums;
use nomadd_model::{Evaluation, Job, Node, NodeStatus, SecretId, Task, TaskGroup, Time};
use nomadd_state::{Command, JobDeregister, JobRegister, NodeRegister, NodeStatusSet, State, snapshot};

/// A short history: a node registers, a job is registered, the node goes down, the job is stopped.
fn commands() -> Vec<(&'static str, Command)> {
    let mut node =
        Node { id: nomadd_model::NodeId([1; 16]), name: "one".into(), status: NodeStatus::Ready, ..Node::default() };
    node.node_resources.cpu.cpu_shares = 4000;
    node.node_resources.memory.memory_mb = 2048;
    let group = TaskGroup {
        name: "g".into(),
        count: 2,
        tasks: vec![Task { name: "t".into(), driver: "mock_driver".into(), ..Task::default() }],
        ..TaskGroup::default()
    };
    let job = Job {
        id: "j".into(),
        namespace: "default".into(),
        node_pool: "default".into(),
        task_groups: vec![group],
        ..Job::default()
    };
    let evaluation = Evaluation { namespace: "default".into(), job_id: "j".into(), ..Evaluation::default() };
    let register_node =
        Command::NodeRegister(NodeRegister { node: Arc::new(node), secret: SecretId([2; 16]), evaluations: vec![] });
    let mark_node_down =
        NodeStatusSet { id: nomadd_model::NodeId([1; 16]), status: NodeStatus::Down, ..NodeStatusSet::default() };
    let register_job = JobRegister { job: Arc::new(job), evaluation: Some(evaluation), ..JobRegister::default() };
    let stop_job = JobDeregister { namespace: "default".into(), id: "j".into(), ..JobDeregister::default() };
    vec![
        ("noop", Command::Noop),
        ("node", register_node),
        ("job", Command::JobRegister(register_job)),
        ("batch", Command::Batch(vec![Command::NodeStatus(mark_node_down), Command::JobDeregister(stop_job)])),
    ]
}

/// A segment with one batch: a vote and the commands as entries. The checksums are filled in last.
fn segment() -> Vec<u8> {
    let mut bytes = vec![0; 64];
    bytes[..8].copy_from_slice(b"nomaddL\x01");
    bytes[8] = 1;
    bytes[16] = 1;
    bytes[48] = 5;
    let mut records: Vec<(u8, Vec<u8>)> = vec![(2, [&1_u64.to_le_bytes()[..], &[9; 16], &[1]].concat())];
    for (index, (_, command)) in commands().into_iter().enumerate() {
        let encoded = command.encode().expect("the command encodes");
        let index_and_term = [(index as u64).to_le_bytes(), 1_u64.to_le_bytes()].concat();
        records.push((1, [&index_and_term[..], &[1], &1_700_000_000_000_000_000_i64.to_le_bytes(), &encoded].concat()));
    }
    let body: Vec<u8> = records
        .iter()
        .flat_map(|(kind, body)| [&[1, *kind, 0, 0][..], &(body.len() as u32).to_le_bytes(), &[0; 4], body].concat())
        .collect();
    bytes.extend_from_slice(b"nLb\xa7\x01\x00");
    bytes.extend_from_slice(&(records.len() as u16).to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&1_u64.to_le_bytes());
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&body);
    fix_checksums::in_log_segment(&mut bytes);
    bytes
}

fn archive(encoded_state: &[u8]) -> Vec<u8> {
    let mut header = nomadd_raft::SnapshotHeader::default();
    (header.index, header.term, header.release) = (4, 1, "0.1.0".to_owned());
    let header = rmp_serde::to_vec_named(&header).expect("the header encodes");
    let mut bytes = b"nomaddS\x01".to_vec();
    for part in [header.as_slice(), encoded_state] {
        bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(part);
    }
    bytes.extend_from_slice(&[0; 16]);
    fix_checksums::in_snapshot_file(&mut bytes);
    bytes
}

#[test]
#[ignore = "regenerates corpus files"]
fn regenerate_stored_data_inputs() {
    let mut state = State::new();
    let mut empty = Vec::new();
    snapshot::write(&state, &mut empty).expect("an empty snapshot");
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus");
    let write_input = |target: &str, name: &str, bytes: &[u8]| {
        std::fs::write(directory.join(target).join(name), bytes).expect("the input is written")
    };
    for (index, (name, command)) in commands().into_iter().enumerate() {
        write_input("command", name, &command.encode().expect("the command encodes"));
        state.apply(index as u64 + 1, Time(1_700_000_000_000_000_000), command);
    }
    let mut full = Vec::new();
    snapshot::write(&state, &mut full).expect("a snapshot");
    write_input("snapshot", "empty", &empty);
    write_input("snapshot", "small", &full);
    write_input("archive", "empty", &archive(&empty));
    write_input("archive", "small", &archive(&full));
    let complete = segment();
    write_input("log_segment", "whole", &complete);
    write_input("log_segment", "torn", &complete[..complete.len() - 40]);
}

/// Wire inputs: the crates' format fixtures, and the traffic between two gossip members. The fixture files "words" and
/// "NodeOrder" hold control messages between Raft peers and from a server to a node.
#[test]
#[ignore = "regenerates corpus files"]
fn regenerate_wire_inputs() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let write_input = |target: &str, name: &str, bytes: &[u8]| {
        let directory = root.join("fuzz/corpus").join(target);
        std::fs::create_dir_all(&directory).expect("a directory of the corpus");
        std::fs::write(directory.join(name), bytes).expect("the input is written");
    };
    let (packets, messages) = nomadd_gossip::sample_messages();
    // One of each length: the others differ in numbers only.
    for (target, samples) in [("gossip_packet", packets), ("gossip_message", messages)] {
        let by_length: std::collections::BTreeMap<usize, Vec<u8>> =
            samples.into_iter().map(|bytes| (bytes.len(), bytes)).collect();
        for (length, bytes) in by_length {
            write_input(target, &format!("of-{length}"), &bytes);
        }
    }
    let first_sample = |crate_name: &str, name: &str| {
        let golden_file =
            std::fs::read(root.join("daemon").join(crate_name).join("tests/golden/0.1").join(name)).expect("a sample");
        let length = u32::from_le_bytes(golden_file[..4].try_into().expect("a length")) as usize;
        golden_file[4..4 + length].to_vec()
    };
    for name in ["append", "vote", "snapshot-piece", "words", "replies"] {
        write_input("raft_message", name, &first_sample("raft", name));
    }
    let frames = [
        "NodeRegisterRequest",
        "NodeAllocationUpdateRequest",
        "NodeAllocations",
        "ServerHelloRequest",
        "ServerHelloResponse",
    ];
    for (kind, name) in frames.into_iter().enumerate() {
        write_input("rpc_frame", name, &[&[kind as u8], first_sample("rpc", name).as_slice()].concat());
    }
    write_input(
        "rpc_frame",
        "PlanSubmitRequest",
        &[&[9], first_sample("rpc", "PlanSubmitRequest").as_slice()].concat(),
    );
    write_input("rpc_frame", "NodeOrder", &[&[11], first_sample("rpc", "NodeOrder").as_slice()].concat());
}

#[test]
fn committed_stored_data_inputs_are_readable() {
    let read = |target: &str, name: &str| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target).join(name);
        std::fs::read(path).expect("a committed input")
    };
    let segment = nomadd_raft::check_segment(&read("log_segment", "whole")).expect("a valid segment");
    assert_eq!((segment.entries, segment.commands, segment.torn_bytes), (4, 4, 0));
    assert!(
        nomadd_raft::check_segment(&read("log_segment", "torn")).expect("a torn tail is not corruption").torn_bytes > 0
    );
    for (name, _) in commands() {
        Command::decode(&read("command", name)).expect("a command of an earlier build");
    }
    for name in ["empty", "small"] {
        snapshot::read(read("snapshot", name).as_slice()).expect("a snapshot of an earlier build");
        nomadd_raft::archive::inspect(read("archive", name).as_slice()).expect("a file of an earlier build");
    }
}
