//! Checks the number of positional arguments, with Nomad's error messages.

use crate::failure::Failure;

/// Requires exactly one argument.
pub fn one<'a>(words: &'a [String], placeholder: &str, command: &str) -> Result<&'a str, Failure> {
    match words {
        [word] => Ok(word),
        _ => Err(Failure::usage(&format!("This command takes one argument: {placeholder}"), command)),
    }
}

/// Requires at most one argument.
pub fn optional<'a>(words: &'a [String], placeholder: &str, command: &str) -> Result<Option<&'a str>, Failure> {
    match words {
        [] => Ok(None),
        [word] => Ok(Some(word)),
        _ => Err(Failure::usage(&format!("This command takes either no arguments or one: {placeholder}"), command)),
    }
}
