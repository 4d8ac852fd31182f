//! nomadctl: Nomad's command line, implemented over the HTTP API. It behaves the same when invoked as `nomad`.
//!
//! This crate owns wording, tables, colours and exit codes, and sends requests through `nomadd_api`. Each command has a
//! file below `command/`. It is a library because the nomadd binary also acts as the CLI when invoked under its name
//! (`daemon/src/main.rs`).

mod browser;
mod certificate;
mod cli;
mod command;
mod context;
mod failure;
mod hint;
mod input;
mod jobfile;
mod monitor;
mod output;
mod show;
mod specfile;
mod table;
mod text;
mod time_arg;

use std::io::Write as _;
use std::process::ExitCode;

use failure::Failure;

/// Runs the command that the process was started with.
pub fn main() -> ExitCode {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let Some(error) = panic.payload_as_str().and_then(parse_print_panic) else { return default_hook(panic) };
        let Failure { code, message } = Failure::from_write_error(&error);
        if !message.is_empty() {
            // Not `eprintln!`, which would panic in turn: standard error may be on the same full disk.
            let _best_effort = writeln!(std::io::stderr(), "{message}");
        }
        std::process::exit(code.into());
    }));
    cli::run(std::env::args().collect())
}

/// Recovers the I/O error from the panic message of a failed `print!`.
fn parse_print_panic(panic: &str) -> Option<std::io::Error> {
    let (_, number) = panic.strip_prefix("failed printing to ")?.rsplit_once("(os error ")?;
    Some(std::io::Error::from_raw_os_error(number.strip_suffix(')')?.parse().ok()?))
}
