//! What the scheduler decides: stories of clusters, properties of any, and its explanations.
#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

mod canaries;
mod contact;
mod dependencies;
mod deployments;
mod nodes;
mod pools;
mod properties;
mod stories;
mod system;
mod volumes;
mod why;
#[path = "../../fixture/world.rs"]
mod world;
