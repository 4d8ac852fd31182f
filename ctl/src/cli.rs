//! Parses the command line and runs the command.
//!
//! Nomad's long flags have one dash (`-check-index`) and clap expects two, so a second dash is added before parsing.

use std::io::IsTerminal as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Parser};

use crate::command::Command;
use crate::context::{Context, GlobalFlags};
use crate::failure::program_name;

/// nomadctl manages the jobs, nodes and allocations of a nomadd or Nomad cluster.
#[derive(Debug, Parser)]
#[command(name = "nomadctl", version = VERSION, disable_help_subcommand = true, subcommand_required = true, args_override_self = true, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    global: GlobalFlags,
    #[command(subcommand)]
    command: Command,
}

/// The text that `-version` prints after the program name.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (compatible with Nomad v2.0.5)");

/// Returns the command tree, for completions and man pages.
pub fn command_tree() -> clap::Command {
    Cli::command()
}

/// Runs the command.
pub fn run(arguments: Vec<String>) -> ExitCode {
    // The `nomadd` binary implements `agent` and `config`, so these commands are passed to it.
    if let [_, command, rest @ ..] = arguments.as_slice()
        && matches!(command.as_str(), "agent" | "config")
    {
        return crate::command::agent::exec(command, rest);
    }
    let arguments = normalize_flags(arguments);
    let cli = match parse(arguments.clone()) {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(error, &arguments),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error: {}", nomadd_text::error_chain(&error));
            return ExitCode::FAILURE;
        }
    };
    let global = &cli.global;
    let use_color = !global.no_color && (global.force_color || std::io::stderr().is_terminal());
    let result = Context::new(&cli.global, cli.command.agent_access())
        .and_then(|context| runtime.block_on(cli.command.run(context)));
    if global.ui && result.is_ok() && !crate::hint::command_has_ui_page() {
        eprintln!("-ui opened nothing: this output has no page in the web UI");
    }
    // A reader of standard input blocks its thread: do not wait for it.
    runtime.shutdown_background();
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            let (code, message) = (failure.code, failure.to_string());
            if !message.is_empty() {
                let message = if use_color { format!("\u{1b}[91m{message}\u{1b}[0m") } else { message };
                eprintln!("{message}");
            }
            ExitCode::from(code)
        }
    }
}

/// Parses the arguments. Go's boolean flags accept `=true` and `=false` and clap's do not, so such an argument is
/// rewritten when clap rejects it.
fn parse(mut arguments: Vec<String>) -> Result<Cli, clap::Error> {
    loop {
        let error = match Cli::try_parse_from(&arguments) {
            Ok(cli) => return Ok(cli),
            Err(error) => error,
        };
        if error.kind() != ErrorKind::TooManyValues {
            return Err(error);
        }
        let error_detail = |kind| match error.get(kind) {
            Some(ContextValue::String(error_detail)) => error_detail.clone(),
            _ => String::new(),
        };
        let (name, value) = (error_detail(ContextKind::InvalidArg), error_detail(ContextKind::InvalidValue));
        let argument = format!("{}={value}", name.split([' ', '=', '[']).next().unwrap_or_default());
        let Some(index) = arguments.iter().position(|arg| *arg == argument) else { return Err(error) };
        match value.as_str() {
            "true" | "1" | "t" | "T" | "TRUE" | "True" => arguments[index].truncate(argument.len() - value.len() - 1),
            "false" | "0" | "f" | "F" | "FALSE" | "False" => drop(arguments.remove(index)),
            _ => return Err(error),
        }
    }
}

/// Adds a second dash to long flags, up to `--` or the program that `alloc exec` or `var lock` runs.
fn normalize_flags(arguments: Vec<String>) -> Vec<String> {
    let command_start = child_command_start(&arguments).unwrap_or(usize::MAX);
    let mut is_past_flags = false;
    let normalized = arguments.into_iter().enumerate().map(|(index, arg)| {
        is_past_flags |= arg == "--" || index >= command_start;
        // As in Nomad, -v means -version only as the first argument. Subcommands may define their own -v.
        if index == 1 && arg == "-v" {
            return "--version".to_owned();
        }
        match arg.strip_prefix('-') {
            Some(rest) if !is_past_flags && is_long_flag(rest) => format!("--{rest}"),
            // `-t=…` and `-n=5`: clap takes short flags with `=`, too.
            _ => arg,
        }
    });
    normalized.collect()
}

/// Whether a flag name, given without its dash, is longer than one letter.
fn is_long_flag(flag: &str) -> bool {
    let name = flag.split('=').next().unwrap_or_default();
    name.len() > 1 && name.starts_with(|c: char| c.is_ascii_lowercase())
}

/// Returns the index at which a child command (a program to run, with its own flags) starts: after the allocation of
/// `alloc exec` and `exec`, or after the path of `var lock`.
fn child_command_start(arguments: &[String]) -> Option<usize> {
    /// Flags whose value is the next argument.
    const FLAGS_WITH_VALUE: &[&str] = &[
        "address",
        "region",
        "namespace",
        "token",
        "ca-cert",
        "ca-path",
        "client-cert",
        "client-key",
        "tls-server-name",
        "task",
        "group",
        "e",
        "ttl",
        "delay",
        "backoff",
        "max-retry",
    ];
    let arg_at = |index: usize| arguments.get(index).map(String::as_str);
    // Finds the next argument that is not a flag. Flags may precede each subcommand.
    let after_flags = |mut index: usize| {
        while let Some(flag) = arg_at(index)?.strip_prefix('-') {
            index += if FLAGS_WITH_VALUE.contains(&flag.trim_start_matches('-')) { 2 } else { 1 };
        }
        Some(index)
    };
    let mut index = after_flags(1)?;
    let command = if arg_at(index) == Some("var") { "lock" } else { "exec" };
    if matches!(arg_at(index), Some("alloc" | "var")) {
        index = after_flags(index + 1)?;
    }
    let target_index = after_flags(index + 1).filter(|_| arg_at(index) == Some(command))?;
    Some(target_index + 1)
}

/// Prints a parse result. Help and version exit with 0, an unknown top-level command with 127, and other usage errors
/// with 1.
fn report_usage_error(mut error: clap::Error, arguments: &[String]) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            print!("{error}");
            ExitCode::SUCCESS
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand if arguments.len() <= 1 => {
            println!("{}", command_tree().render_help());
            ExitCode::from(127)
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            print!("{error}");
            ExitCode::FAILURE
        }
        ErrorKind::InvalidSubcommand => {
            let is_top_level = arguments.get(1).is_some_and(|arg| command_tree().find_subcommand(arg).is_none());
            if is_top_level
                && let Some(ContextValue::String(group)) = error.get(ContextKind::InvalidSubcommand)
                && let Some(feature) = unsupported_feature(group)
            {
                eprintln!("{} {group} is not supported: nomadd has no {feature}", program_name());
                return ExitCode::FAILURE;
            }
            replace_suggestion(&mut error, arguments);
            eprint!("{error}");
            ExitCode::from(if is_top_level { 127 } else { 1 })
        }
        _ => {
            eprint!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Replaces clap's suggestion for a misspelt command, because clap offers dissimilar names and misses transposed
/// letters.
fn replace_suggestion(error: &mut clap::Error, arguments: &[String]) {
    let Some(ContextValue::String(invalid)) = error.get(ContextKind::InvalidSubcommand) else { return };
    let tree = command_tree();
    let parent_commands = arguments.iter().skip(1).take_while(|arg| *arg != invalid);
    let group = parent_commands.fold(&tree, |group, arg| group.find_subcommand(arg).unwrap_or(group));
    let subcommands = group.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name);
    let suggestion = nomadd_text::closest_match(invalid, subcommands).map(str::to_owned);
    error.remove(ContextKind::SuggestedSubcommand);
    if let Some(suggestion) = suggestion {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![suggestion]));
    }
}

/// Names the feature behind a top-level Nomad command that is not implemented. The API reports the same for its routes.
fn unsupported_feature(group: &str) -> Option<&'static str> {
    match group {
        "quota" => Some("quotas"),
        "recommendation" => Some("recommendations"),
        "sentinel" => Some("Sentinel policies"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_command_arguments_are_not_normalized() {
        let args = ["nomad", "alloc", "exec", "-i=false", "-task", "web", "8a4a5953", "ls", "-la", "-tail"];
        let normalized = normalize_flags(args.iter().map(|arg| (*arg).to_owned()).collect());
        assert_eq!(normalized[4], "--task");
        assert_eq!(normalized[7..], ["ls", "-la", "-tail"]);
        for leading_args in
            [&["-namespace", "exec", "alloc"][..], &["-region=eu", "alloc", "-no-color"], &["-token", "x"]]
        {
            let args = [&["nomad"][..], leading_args, &["exec", "8a4a5953", "ls", "-la"]].concat();
            let normalized = normalize_flags(args.iter().map(|arg| (*arg).to_owned()).collect());
            assert!(
                normalized[1].starts_with("--") && normalized.ends_with(&["ls".to_owned(), "-la".to_owned()]),
                "{normalized:?}"
            );
        }
    }

    #[test]
    fn var_lock_command_arguments_are_not_normalized() {
        let args = ["nomad", "var", "lock", "-ttl", "20s", "-shell=false", "app/lock", "find", "-name", "-verbose"];
        let normalized = normalize_flags(args.map(str::to_owned).to_vec());
        assert_eq!(normalized[3..], ["--ttl", "20s", "--shell=false", "app/lock", "find", "-name", "-verbose"]);
        assert!(format!("{:?}", parse(normalized).unwrap()).contains(r#"["app/lock", "find", "-name", "-verbose"]"#));
    }

    #[test]
    fn suggests_a_misspelt_command() {
        for (args, suggestion) in [
            (["nomadctl", "jbo", "status"], Some("'job'")),
            (["nomadctl", "job", "statsu"], Some("'status'")),
            (["nomadctl", "keygen", "x"], None),
        ] {
            let args = args.map(str::to_owned).to_vec();
            let mut error = parse(args.clone()).unwrap_err();
            replace_suggestion(&mut error, &args);
            let text = error.to_string();
            assert_eq!(text.contains("similar"), suggestion.is_some(), "{text}");
            assert!(text.contains(suggestion.unwrap_or_default()), "{text}");
        }
    }

    #[test]
    fn v_means_version_only_as_the_first_argument() {
        let normalize = |args: &[&str]| normalize_flags(args.iter().map(|arg| (*arg).to_owned()).collect());
        assert_eq!(normalize(&["nomadctl", "-v"])[1], "--version");
        assert_eq!(normalize(&["nomadctl", "node", "-v"])[2], "-v");
    }

    #[test]
    fn boolean_flags_accept_explicit_values_and_repetition() {
        let parse_args = |args: &[&str]| parse(args.iter().map(|arg| (*arg).to_owned()).collect());
        assert!(parse_args(&["nomadctl", "job", "status", "--verbose=true", "--short=false", "x"]).is_ok());
        assert!(parse_args(&["nomadctl", "job", "plan", "--diff=false", "--verbose=false", "--diff", "x"]).is_ok());
        assert!(parse_args(&["nomadctl", "job", "status", "--verbose=maybe"]).is_err());
        assert_eq!(parse_args(&["nomadctl", "job", "statsu"]).unwrap_err().kind(), ErrorKind::InvalidSubcommand);
    }

    #[test]
    fn command_tree_is_valid_and_long_flags_accept_one_dash() {
        command_tree().debug_assert();
        let args = [
            "nomadctl",
            "job",
            "run",
            "-check-index",
            "5",
            "-var=a=b",
            "-t",
            "-n=5",
            "--json",
            "-",
            "-1",
            "--",
            "-verbose",
        ];
        let normalized = normalize_flags(args.iter().map(|arg| (*arg).to_owned()).collect());
        let expected = [
            "nomadctl",
            "job",
            "run",
            "--check-index",
            "5",
            "--var=a=b",
            "-t",
            "-n=5",
            "--json",
            "-",
            "-1",
            "--",
            "-verbose",
        ];
        assert_eq!(normalized, expected);
    }
}
