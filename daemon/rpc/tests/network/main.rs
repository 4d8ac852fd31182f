//! Tests of the RPC transport over real loopback sockets, with generated certificates.

#![expect(clippy::unwrap_used, reason = "tests panic on setup failure")]

mod certificates;
mod harness;
mod peer_failures;
mod rejections;
mod reload;
mod traffic;
