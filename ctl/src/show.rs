//! Formatting that several commands share: allocations, deployments, placement failures and diffs.
//!
//! These functions do no I/O, and take the current time as a parameter.

pub mod allocations;
pub mod dependencies;
pub mod deployment;
pub mod diff;
pub mod evaluations;
pub mod periodic;
pub mod placement;
