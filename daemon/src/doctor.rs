//! `nomadd doctor`: checks whether this host can run an agent and its tasks, and suggests repairs. It works with or
//! without a running agent, and changes nothing except a small temporary file that times the disk.
//!
//! `gather` collects facts, `checks` evaluates them without I/O, and `report` prints the findings. The exit code is 0
//! if there is at most advice, 1 if there are problems, and 2 if something could not be checked.

mod checks;
mod facts;
mod gather;
mod report;

use std::path::PathBuf;
use std::process::ExitCode;

pub use report::Format;

/// The configuration directory that nomadd's OS packages install.
const DEFAULT_CONFIG_DIR: &str = "/etc/nomad.d";

/// The options of `nomadd doctor`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The agent's configuration files and directories; `DEFAULT_CONFIG_DIR` if empty.
    pub files: Vec<PathBuf>,
    /// The output format.
    pub format: Format,
}

/// Collects facts, checks them and prints the findings.
pub fn run(options: &Options) -> ExitCode {
    let mut files = options.files.clone();
    if files.is_empty() && PathBuf::from(DEFAULT_CONFIG_DIR).exists() {
        files.push(DEFAULT_CONFIG_DIR.into());
    }
    let facts = gather::collect_facts(&files);
    let mut findings = checks::run_checks(&facts);
    for finding in &mut findings {
        finding.message = nomadd_text::without_errno(&finding.message).into_owned();
    }
    report::write(&findings, options.format);
    ExitCode::from(checks::exit_code(&findings))
}
