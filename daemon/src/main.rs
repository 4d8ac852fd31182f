//! The nomadd binary: the agent, `config validate`, `doctor` and `version`. It contains only wiring.
//!
//! It is a multi-call binary: under their names it also runs as the CLI, the image helper (which downloads images and
//! artifacts) and the template worker (which renders templates). They share most of their code, so packages install it
//! once.

mod advertise;
mod agent;
mod agent_self;
mod allocator;
mod cli;
mod component_config;
mod config_check;
mod consul_backend;
mod control;
mod data_dir;
mod discovery;
mod doctor;
mod driver_config;
mod forwarding;
mod hosts;
mod integrations;
mod interfaces;
mod join;
mod metrics_recorder;
mod network;
mod reload;
mod roles;
mod sd_notify;
mod shutdown;
mod signals;
mod snapshot;
mod stop_reason;

use std::ffi::OsString;
use std::process::ExitCode;

/// The Nomad version whose API, job files and messages this build is compatible with.
pub const NOMAD_VERSION: &str = "2.0.5";
/// The version of nomadd.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

fn main() -> ExitCode {
    let program = std::env::args_os().next().map(std::path::PathBuf::from).unwrap_or_default();
    match program.file_name().and_then(|name| name.to_str()) {
        Some("nomadctl" | "nomad") => nomadctl::main(),
        Some("nomadd-image") => nomadd_image::main(),
        Some(nomadd_template::worker::PROGRAM_NAME) => nomadd_template::worker::main(expand_sockaddr),
        _ => run_agent_cli(),
    }
}

fn expand_sockaddr(template: &str) -> Result<String, String> {
    nomadd_config::address::expand_templates(template, &interfaces::read())
}

fn run_agent_cli() -> ExitCode {
    nomadd_template::worker::declare_built_in();
    nomadd_driver::declare_image_helper_built_in();
    let arguments = match std::env::args_os().skip(1).map(OsString::into_string).collect::<Result<Vec<_>, _>>() {
        Ok(arguments) => arguments,
        Err(argument) => {
            eprintln!("The argument {argument:?} is not valid UTF-8");
            return ExitCode::FAILURE;
        }
    };
    match cli::parse(&arguments) {
        Ok(cli::Action::Agent(options)) => agent::run(options),
        Ok(cli::Action::Validate(paths)) => agent::validate(&paths),
        Ok(cli::Action::Doctor(options)) => doctor::run(&options),
        Ok(cli::Action::InspectSnapshot(path)) => snapshot::inspect(&path),
        Ok(cli::Action::Version) => {
            println!("nomadd v{VERSION} (compatible with Nomad v{NOMAD_VERSION})");
            ExitCode::SUCCESS
        }
        Ok(cli::Action::Help(text)) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(usage) => {
            eprintln!("{usage}");
            ExitCode::from(usage.exit_code())
        }
    }
}
