//! Hooks: the lifecycle steps of a task (`task`) and of an allocation (`alloc`).
//!
//! Each hook has its own file, and one line in the ordered list of task hooks or allocation hooks. It acts on its task
//! or allocation through a handle (`handle`), and is built only for the jobs that use it. A hook is cancelled by
//! dropping its future, so it must leave nothing half done that its next call cannot finish. Work that outlives a call
//! belongs in a [`BackgroundTask`], which is cancelled when it is dropped.

pub mod alloc;
mod files;
pub mod handle;
mod retry;
pub mod task;
mod task_files;

pub use alloc::{AllocHook, PostrunReason, PrerunReason};
pub use handle::{AllocHandle, BackgroundTask, MountedVolume, RestartKind, ScriptError, ScriptOutput, TaskHandle};
pub use task::{PrestartOutput, PrestartReason, TaskHook};

pub use crate::allocation::task::StartFailure;
