//! The test harness: agents of the real binaries on free ports, nomadctl, and waiting for conditions.
//!
//! `lab` provides isolated hosts, each a set of Linux namespaces on a private bridge, and `hosts` provides lighter ones
//! that only have their own network namespace. `simulation` provides simulated nodes for load tests, and `vm` provides
//! virtual machines.

#![expect(clippy::expect_used, reason = "a harness error fails the test")]

pub mod acl;
pub mod agent;
pub mod cluster;
pub mod ctl;
pub mod hosts;
pub mod image;
pub mod lab;
pub mod load;
pub mod process;
pub mod scenarios;
pub mod simulation;
pub mod vm;
pub mod wait;

pub use agent::Agent;
pub use cluster::Cluster;
pub use wait::wait_until;
