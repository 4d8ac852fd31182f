//! nomadctl: Nomad's command line over the HTTP API. `nomad` as the program's name behaves the same.
//!
//! Owns words, columns, colours and exit codes; asks agents through `nomadd_api`. One file per command below `command/`.
//! A library because the agent's program is this one, too, when it is called by its name (`daemon/src/main.rs`).

mod browser;
mod certificate;
mod cli;
mod command;
mod context;
mod failure;
mod hint;
mod input;
mod jobfile;
mod moment;
mod monitor;
mod output;
mod show;
mod specfile;
mod table;
mod text;

use std::io::Write as _;
use std::process::ExitCode;

use failure::Failure;

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    let told = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let Some(error) = panic.payload_as_str().and_then(unprinted) else { return told(panic) };
        let Failure { code, message } = Failure::unwritten(&error);
        if !message.is_empty() {
            // Not `eprintln!`, which would panic in turn: standard error may be on the same full disk.
            let _best_effort = writeln!(std::io::stderr(), "{message}");
        }
        std::process::exit(code.into());
    }));
    cli::run(std::env::args().collect())
}

/// Why `print!` could not write: it panics with the error in its text.
fn unprinted(panic: &str) -> Option<std::io::Error> {
    let (_, number) = panic.strip_prefix("failed printing to ")?.rsplit_once("(os error ")?;
    Some(std::io::Error::from_raw_os_error(number.strip_suffix(')')?.parse().ok()?))
}
