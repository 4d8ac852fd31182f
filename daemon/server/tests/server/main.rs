//! Stories of a whole server: a real log on a real disk, fake nodes that speak over an in-process connection.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

mod acl;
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
mod pushes;
mod restart;
mod root_keys;
mod services;
mod storage;
mod variables;
mod volumes;
mod workers;
