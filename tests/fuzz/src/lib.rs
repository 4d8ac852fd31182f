//! The bodies of the fuzz targets: one function per parser of untrusted bytes. Each returns whether the input parsed,
//! and asserts the properties that hold for every input beyond not panicking.
//!
//! `fuzz/fuzz_targets` passes them to libFuzzer; `tests/corpus.rs` runs them over `fuzz/corpus` and mutations of it.

pub mod fix_checksums;
mod stored;
mod text;
mod wire;

pub use stored::{archive, command, executor_record, log_segment, snapshot};
pub use text::{address, agent_config, filter, job_file, job_hcl1, job_json};
pub use wire::{gossip_message, gossip_packet, raft_message, rpc_frame};

/// A target's name, which is also its corpus directory, and its function.
pub type Target = (&'static str, fn(&[u8]) -> bool);

/// All targets. An executor is the per-task monitor process, a command is an entry of the Raft log, and an archive is a
/// snapshot file.
pub const TARGETS: &[Target] = &[
    ("address", address),
    ("agent_config", agent_config),
    ("archive", archive),
    ("command", command),
    ("executor_record", executor_record),
    ("filter", filter),
    ("gossip_message", gossip_message),
    ("gossip_packet", gossip_packet),
    ("job_file", job_file),
    ("job_hcl1", job_hcl1),
    ("job_json", job_json),
    ("log_segment", log_segment),
    ("raft_message", raft_message),
    ("rpc_frame", rpc_frame),
    ("snapshot", snapshot),
];
