//! Tests the task supervisor with real processes: the per-task monitor (`nomadd-executor`), this host's cgroups, and
//! shells as tasks.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "tests report failures by panicking")]

mod adopt;
mod bench;
mod container;
mod exec;
mod limits;
mod logs;
mod start;
mod stop;
mod support;
