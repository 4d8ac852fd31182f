//! Checks the number of positional arguments, with Nomad's error messages.

use crate::failure::Failure;

/// Requires exactly one argument.
pub fn exactly_one<'a>(args: &'a [String], placeholder: &str, command: &str) -> Result<&'a str, Failure> {
    match args {
        [arg] => Ok(arg),
        _ => Err(Failure::usage(&format!("This command takes one argument: {placeholder}"), command)),
    }
}

/// Requires at most one argument.
pub fn at_most_one<'a>(args: &'a [String], placeholder: &str, command: &str) -> Result<Option<&'a str>, Failure> {
    match args {
        [] => Ok(None),
        [arg] => Ok(Some(arg)),
        _ => Err(Failure::usage(&format!("This command takes either no arguments or one: {placeholder}"), command)),
    }
}
