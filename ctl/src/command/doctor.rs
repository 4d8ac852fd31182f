//! `doctor`: checks the host by executing `nomadd doctor`.

use std::path::PathBuf;

use crate::command::agent;
use crate::failure::CommandResult;

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Agent configuration file or directory; can be repeated [default: /etc/nomad.d]
    #[arg(long)]
    config: Vec<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

/// Executes `nomadd doctor`. Returns 2, meaning that nothing was checked, if nomadd is missing.
pub fn run(args: Args) -> CommandResult {
    let mut arguments: Vec<String> = args.config.iter().map(|path| format!("-config={}", path.display())).collect();
    arguments.extend(args.json.then(|| "-json".to_owned()));
    agent::exec("doctor", &arguments);
    Ok(2)
}
