//! Code shared by the agent and the executor (the per-task monitor process): the record format, task specifications,
//! reports, state files and rotated log files. It also holds the last steps before exec (`program`, `privileges`),
//! which the executor and the launcher (the helper program that creates a container) share so that a task and its exec
//! sessions get the same privileges.
//!
//! It depends only on the standard library and libc, because one `nomadd-executor` runs per task and its memory use is
//! multiplied. The agent's `nomadd-supervisor` crate uses this library to talk to executors, and the mock driver uses
//! its log files.

pub mod cgroup;
pub mod container;
pub mod dynamic_user;
pub mod handshake;
pub mod logs;
pub mod netns;
pub mod newline;
pub mod privileges;
pub mod process;
pub mod program;
pub mod record;
pub mod report;
mod rlimit;
pub mod seccomp;
pub mod spec;
pub mod sys;

/// The version of the protocol between agent and executor, and of the executor's files.
///
/// Both sides ignore unknown keys, so adding a key keeps the version. Changing a key's meaning raises it.
pub const PROTOCOL_VERSION: u32 = 1;

/// The descriptor of the connection to the agent, in an executor or in the helper process of an `alloc exec`.
pub const CONTROL_FD: i32 = 3;

/// The first argument of an executor started by systemd, which gets its connection to the agent as standard input.
pub const SYSTEMD_MODE_ARGUMENT: &str = "unit";

/// The `argv[0]` of a process that will enter a container. It makes the process re-execute itself from a read-only
/// mount.
pub const READ_ONLY_REEXEC_ARGV0: &str = "nomadd-container";

/// The binary that creates containers and mounts volumes; it is installed in the executor's directory.
pub const LAUNCHER_NAME: &str = "nomadd-launcher";

/// The cgroup v2 controllers that systemd delegates to a task's unit, and the executor to the task.
pub const DELEGATED_CONTROLLERS: [&str; 5] = ["cpu", "cpuset", "io", "memory", "pids"];

/// The unix socket in the state directory on which a running executor accepts requests.
pub const SOCKET_FILE: &str = "executor.sock";
/// The file in the state directory that describes the running task. It is written once, at the start.
pub const STATE_FILE: &str = "executor.state";
/// The file in the state directory that describes the task's private namespaces. The agent writes it before the start.
pub const CONTAINER_FILE: &str = "executor.container";
/// The file in the state directory with the task's exit status. It is written once, when the task exits.
pub const EXIT_FILE: &str = "executor.exit";
