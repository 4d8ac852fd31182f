//! Tests of a whole server, with a real Raft log on disk and fake nodes on an in-process connection.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod acl;
mod allocation_messages;
mod auto_revert;
mod children;
mod cluster;
mod drain;
mod duplicate_id;
mod force_stop;
mod gc;
mod harness;
mod identity;
mod job_settings;
mod jobs;
mod keyring;
mod kv;
mod nodes;
mod restart;
mod root_keys;
mod services;
mod storage;
mod variables;
mod volumes;
mod workers;
