//! The keys of `mock_driver`.

use crate::schema::{ConfigKey, ValueKind, optional_key};

/// The driver's `config` keys.
pub const KEYS: [ConfigKey; 16] = [
    optional_key("start_error", ValueKind::Str),
    optional_key("start_error_recoverable", ValueKind::Bool),
    optional_key("start_block_for", ValueKind::Duration),
    optional_key("kill_after", ValueKind::Duration),
    optional_key("plugin_exit_after", ValueKind::Duration),
    optional_key("run_for", ValueKind::Duration),
    optional_key("exit_code", ValueKind::Number),
    optional_key("exit_signal", ValueKind::Number),
    optional_key("exit_err_msg", ValueKind::Str),
    optional_key("signal_error", ValueKind::Str),
    optional_key("stdout_string", ValueKind::Str),
    optional_key("stdout_repeat", ValueKind::Number),
    optional_key("stdout_repeat_duration", ValueKind::Duration),
    optional_key("stderr_string", ValueKind::Str),
    optional_key("stderr_repeat", ValueKind::Number),
    optional_key("stderr_repeat_duration", ValueKind::Duration),
];
