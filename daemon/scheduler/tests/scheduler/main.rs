//! Scheduler tests: cluster scenarios, properties, and `job why`.
#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod canaries;
mod dependencies;
mod deployments;
mod disconnect;
mod fixture;
mod jobs;
mod nodes;
mod pools;
mod properties;
mod system;
mod volumes;
mod why;
