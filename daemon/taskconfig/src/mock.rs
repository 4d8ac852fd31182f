//! The keys of `mock_driver`.

use crate::schema::{Key, ValueKind, key};

/// The driver's `config` keys.
pub const KEYS: [Key; 16] = [
    key("start_error", ValueKind::Str),
    key("start_error_recoverable", ValueKind::Bool),
    key("start_block_for", ValueKind::Duration),
    key("kill_after", ValueKind::Duration),
    key("plugin_exit_after", ValueKind::Duration),
    key("run_for", ValueKind::Duration),
    key("exit_code", ValueKind::Number),
    key("exit_signal", ValueKind::Number),
    key("exit_err_msg", ValueKind::Str),
    key("signal_error", ValueKind::Str),
    key("stdout_string", ValueKind::Str),
    key("stdout_repeat", ValueKind::Number),
    key("stdout_repeat_duration", ValueKind::Duration),
    key("stderr_string", ValueKind::Str),
    key("stderr_repeat", ValueKind::Number),
    key("stderr_repeat_duration", ValueKind::Duration),
];
