//! Ranking: scores the feasible nodes.

pub mod binpack;
pub mod index;
pub mod spread;
