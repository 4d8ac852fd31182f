//! Cluster load tests with real servers and simulated nodes. Used by the benchmarks, and at a small scale by a test.
//! `c1m` ("one million containers") places a million allocations.

pub mod c1m;
pub mod http;
pub mod simulated;
pub mod usage;
