//! Stories of a whole server: a real log on a real disk, fake nodes that speak over an in-process connection.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

mod auto_revert;
mod cluster;
mod copies;
mod drain;
mod garbage;
mod harness;
mod jobs;
mod keyring;
mod nodes;
mod pushes;
mod restart;
mod root_keys;
mod services;
mod storage;
mod variables;
mod volumes;
