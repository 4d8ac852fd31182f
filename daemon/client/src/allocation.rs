//! The allocations on this node: pure state machines that decide, and the loops that perform their actions.
//!
//! `state_machine` decides for an allocation and `task` for one task, both from the job settings in `rules`. `restart`
//! applies the restart policy and `health` evaluates deployment health. `runner` and `task_runner` do the I/O.

pub mod archive;
pub mod assignment;
pub mod disk_migration;
pub mod health;
pub mod limits;
pub mod network;
pub mod restart;
pub mod rules;
pub mod runner;
pub mod shared;
pub mod state_machine;
pub mod sticky_disk;
pub mod task;
pub mod task_env;
pub mod task_runner;
