//! Progress output of an `operator debug` capture: log lines, and a status line on a terminal.

use std::io::Write as _;
use std::time::Duration;

/// The progress printer.
pub(super) struct Progress {
    is_terminal: bool,
    verbose: bool,
}

impl Progress {
    /// Creates a printer. The status line is drawn only on a terminal.
    pub(super) fn new(is_terminal: bool, verbose: bool) -> Self {
        Self { is_terminal, verbose }
    }
    /// Prints a line.
    pub(super) fn print_line(&self, text: &str) {
        self.clear();
        println!("    {}", crate::text::printable(text));
    }
    /// Prints a line with `-verbose` only.
    pub(super) fn print_verbose(&self, text: &str) {
        if self.verbose {
            self.print_line(text);
        }
    }
    /// Redraws the status line.
    pub(super) fn draw_status(&self, elapsed: Duration, total: Duration, files: usize) {
        if self.is_terminal {
            print!("\r\u{1b}[K    {}s of {}s, {files} files", elapsed.as_secs(), total.as_secs());
            // The status line is cosmetic, so errors are ignored.
            let _best_effort = std::io::stdout().flush();
        }
    }
    /// Erases the status line.
    pub(super) fn clear(&self) {
        if self.is_terminal {
            print!("\r\u{1b}[K");
        }
    }
}
