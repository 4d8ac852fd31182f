//! Delegates `agent`, `config` and other host commands to nomadd by executing it.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Replaces this process by `nomadd COMMAND ARGUMENTS…`; returns only when that fails.
pub fn exec(command: &str, arguments: &[String]) -> ExitCode {
    let program = sibling_nomadd().unwrap_or_else(|| PathBuf::from("nomadd"));
    let error = Command::new(&program).arg(command).args(arguments).exec();
    let error = nomadd_text::error_chain(&error);
    eprintln!(
        "Error starting {}: {error}: install nomadd next to {} or in a directory on PATH",
        program.display(),
        std::env::current_exe().unwrap_or_default().display()
    );
    ExitCode::FAILURE
}

/// Finds nomadd in the directory of this executable, with symlinks resolved.
fn sibling_nomadd() -> Option<PathBuf> {
    let executable = std::env::current_exe().ok()?;
    let path = executable.parent().map(Path::to_owned)?.join("nomadd");
    path.is_file().then_some(path)
}
