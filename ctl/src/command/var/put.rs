//! `var put`: creates a variable or replaces its items, from arguments, files and standard input.

use nomadd_api::WriteOutcome;
use nomadd_model::{MAX_VARIABLE_BYTES, Variable};

use super::render::{self, Format};
use super::spec;
use crate::command::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::input::{self, InputError};
use crate::specfile::{self, Syntax};

/// Arguments of `var put`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// [PATH] [@SPEC | -] [KEY=VALUE | KEY=@FILE | KEY=-]...; later values win
    #[arg(value_name = "ARGUMENT")]
    positionals: Vec<String>,
    /// Write only if the modify index matches [default: the index in SPEC, else the variable must not exist]
    #[arg(long, value_name = "INDEX", conflicts_with = "force")]
    check_index: Option<u64>,
    /// Overwrite the variable regardless of its modify index
    #[arg(long)]
    force: bool,
    /// The syntax of SPEC [default: by its content]
    #[arg(long = "in", value_name = "SYNTAX")]
    syntax: Option<Syntax>,
    /// How to print the result [default: none on a terminal, else json]
    #[arg(long, value_name = "FORMAT")]
    out: Option<Format>,
    /// The template for -out go-template
    #[arg(long)]
    template: Option<String>,
    /// Report the path and namespace on standard error
    #[arg(long)]
    verbose: bool,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let format = args.out.unwrap_or(if context.stdout_is_terminal { Format::None } else { Format::Json });
    render::check_template(format == Format::GoTemplate, args.template.as_deref())?;
    let mut variable = build_variable(&args.positionals, args.syntax)?;
    if variable.items.is_empty() {
        return Err(Failure::usage("Must supply data", "var put"));
    }
    // A namespace from the command line or the environment takes precedence, so that a file can be copied into another
    // namespace.
    let file_namespace = if context.client.namespace.is_empty() { variable.namespace.as_str() } else { "" };
    let context = &find::with_namespace(context, file_namespace);
    variable.namespace = context.namespace().into();
    variable.path = super::checked_path(&variable.path, context)?.into();
    let check_index = (!args.force).then(|| args.check_index.unwrap_or(variable.modify_index));
    if args.verbose {
        eprintln!(
            "Writing {} items to {:?} in namespace {:?}",
            variable.items.len(),
            variable.path.as_str(),
            context.namespace()
        );
    }
    let result = context.client.put_variable(&variable, check_index).await;
    let stored = match result.map_err(|error| Failure::from_api_error("creating variable", &error))? {
        WriteOutcome::Applied(stored) => stored,
        WriteOutcome::Conflict(current) => return Err(super::conflict_failure(check_index, &current, "-force or ")),
    };
    if format == Format::None {
        println!("Created variable {:?} with modify index {}", stored.path.as_str(), stored.modify_index);
    }
    render::print(&stored, format, args.template, context)?;
    if format == Format::Table || context.open_ui {
        render::print_ui_link(&stored.path, context).await;
    }
    Ok(0)
}

/// Builds the variable from the positional arguments.
fn build_variable(args: &[String], syntax: Option<Syntax>) -> Result<Variable, Failure> {
    let (path, rest) = match args {
        [] => return Err(Failure::usage("Not enough arguments (expected >1, got 0)", "var put")),
        [first, rest @ ..] if input::path_from_argument(first).is_none() => (Some(first.as_str()), rest),
        all_args => (None, all_args),
    };
    if path.is_some_and(|path| path.contains('=')) {
        return Err(Failure::usage("The first argument must be the variable's path, not an item", "var put"));
    }
    let spec_file = rest.first().and_then(|arg| input::path_from_argument(arg));
    let pairs = &rest[usize::from(spec_file.is_some())..];
    let from_stdin =
        pairs.iter().filter_map(|pair| input::path_from_argument(pair.split_once('=')?.1)).chain(spec_file);
    if from_stdin.filter(|file| *file == "-").count() > 1 {
        return Err(Failure::new("Standard input can be read only once"));
    }
    let mut variable = match spec_file {
        Some(file) => {
            let (name, text) = specfile::read_spec(file)?;
            syntax.map_or(Ok(()), |syntax| syntax.check(&name, &text))?;
            spec::parse(&name, &text)?
        }
        None => Variable::default(),
    };
    if let Some(path) = path {
        // The file's modify index applies only to the path in the file.
        if !variable.path.is_empty() && variable.path.as_str() != path {
            variable.modify_index = 0;
        }
        variable.path = path.into();
    }
    for (index, pair) in pairs.iter().enumerate() {
        // The argument is not quoted in the error, because it may be a part of a secret.
        let (key, value) = pair.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or_else(|| {
            let position = args.len() - pairs.len() + index + 1;
            Failure::usage(
                &format!("Argument {position} is not KEY=VALUE; put a value with spaces in quotes"),
                "var put",
            )
        })?;
        variable.items.insert(key.to_owned(), item_value(key, value)?);
    }
    Ok(variable)
}

/// Returns the literal value, or the unchanged content of the file that it names.
fn item_value(key: &str, value: &str) -> Result<String, Failure> {
    let Some(file) = input::path_from_argument(value) else {
        return Ok(value.strip_prefix("\\@").map_or_else(|| value.to_owned(), |rest| format!("@{rest}")));
    };
    let to_failure =
        |reason: &dyn std::fmt::Display| Failure::new(format!("Error reading the value of {key:?}: {reason}"));
    // The name is left out of the error: it may be a password that begins with @.
    let bytes = input::read_bytes(file, MAX_VARIABLE_BYTES).map_err(|error| match error {
        InputError::Io(_) => {
            to_failure(&format_args!("{error}; a value that begins with @ names a file, and \\@ is a literal @"))
        }
        _ => to_failure(&"variables are limited to 64KiB in total size"),
    })?;
    String::from_utf8(bytes)
        .map_err(|_| to_failure(&"it is not UTF-8 text; save it as UTF-8, or encode binary data with base64"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(args: &[&str]) -> Result<Variable, String> {
        build_variable(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(), None)
            .map_err(|failure| failure.message)
    }

    #[test]
    fn arguments_override_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let (spec, value) = (directory.path().join("spec.hcl"), directory.path().join("value"));
        std::fs::write(&spec, "path = \"old\"\nmodify_index = 9\nitems {\n  a = \"1\"\n  b = \"2\"\n}\n").unwrap();
        std::fs::write(&value, "line\r\n").unwrap();
        let (spec, value) = (format!("@{}", spec.display()), format!("c=@{}", value.display()));
        let variable = build(&["new", &spec, "b=x=y", &value, "d=\\@home"]).unwrap();
        assert_eq!((variable.path.as_str(), variable.modify_index), ("new", 0));
        assert_eq!(Vec::from_iter(variable.items.values()), ["1", "x=y", "line\r\n", "@home"]);
        assert_eq!(build(&[&spec]).unwrap().modify_index, 9);
    }

    #[test]
    fn errors_do_not_quote_what_may_be_a_secret() {
        for (args, cause) in [
            (&["p", "a=two", "hunter2"][..], "Argument 3 is not KEY=VALUE"),
            (&["p", "a=@hunter2"], "names a file"),
            (&["a=hunter2"], "must be the variable's path"),
            (&["p", "-", "a=-"], "only once"),
        ] {
            let message = build(args).unwrap_err();
            assert!(message.contains(cause) && !message.contains("hunter2"), "{message}");
        }
    }
}
