//! Switches the local terminal to raw mode for a session, and reads its size.

use std::io::{stdin, stdout};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

/// A guard that restores the terminal settings when dropped.
#[derive(Debug)]
pub struct RawMode(Termios);

impl RawMode {
    /// Puts standard input into raw mode. Returns `None` if that fails.
    pub fn enter() -> Option<Self> {
        let original = tcgetattr(stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(original))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // A destructor cannot report a failure.
        let _best_effort = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Returns the terminal's rows and columns, or 24 by 80 without a terminal.
pub fn size() -> (i64, i64) {
    match tcgetwinsize(stdout()).or_else(|_| tcgetwinsize(stdin())) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (i64::from(size.ws_row), i64::from(size.ws_col)),
        _ => (24, 80),
    }
}
