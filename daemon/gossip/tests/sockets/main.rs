//! Tests of the public API over real loopback sockets: gossip pools and their encryption keys.

#![expect(clippy::unwrap_used, reason = "a test that cannot start a member has failed")]

mod common;
mod keys;
mod pool;
