//! The keys of `mock_driver`.

use crate::schema::{Key, Kind, key};

/// The driver's `config` keys.
pub const KEYS: [Key; 16] = [
    key("start_error", Kind::Text),
    key("start_error_recoverable", Kind::Bool),
    key("start_block_for", Kind::Time),
    key("kill_after", Kind::Time),
    key("plugin_exit_after", Kind::Time),
    key("run_for", Kind::Time),
    key("exit_code", Kind::Number),
    key("exit_signal", Kind::Number),
    key("exit_err_msg", Kind::Text),
    key("signal_error", Kind::Text),
    key("stdout_string", Kind::Text),
    key("stdout_repeat", Kind::Number),
    key("stdout_repeat_duration", Kind::Time),
    key("stderr_string", Kind::Text),
    key("stderr_repeat", Kind::Number),
    key("stderr_repeat_duration", Kind::Time),
];
