//! Allocations on this node: the decisions about them (pure state machines) and the loop that performs those.
//!
//! `machine` decides for an allocation, `task` for one task, both by `rules`; `restart` and `health` judge; `runner` and `task_runner` perform.

pub mod archive;
pub mod assignment;
pub mod health;
pub mod limits;
pub mod machine;
pub mod network;
pub mod previous;
pub mod remote;
pub mod restart;
pub mod rules;
pub mod runner;
pub mod shared;
pub mod task;
pub mod task_env;
pub mod task_runner;
