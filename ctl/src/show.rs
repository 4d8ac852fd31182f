//! Texts that several commands show: allocations, deployments, failed placements, differences.
//!
//! Pure: nouns in, text out; times are parameters.

pub mod allocations;
pub mod dependencies;
pub mod deployment;
pub mod diff;
pub mod evaluations;
pub mod periodic;
pub mod placement;
