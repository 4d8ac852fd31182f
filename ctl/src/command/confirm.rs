//! Confirmation prompts.

use std::io::{BufRead as _, Read as _, Write as _};

use crate::failure::Failure;

/// Limits the input, because standard input may be a file without line breaks.
const MAX_ANSWER_BYTES: u64 = 1024;

/// Prompts for confirmation. Only `y` and `yes` confirm.
pub fn prompt(question: &str) -> Result<bool, Failure> {
    print!("{question} [y/N] ");
    let _ = std::io::stdout().flush();
    let mut answer = String::new();
    let result = std::io::stdin().lock().take(MAX_ANSWER_BYTES).read_line(&mut answer);
    match result {
        Ok(0) => Err(Failure::new("Failed to parse answer: EOF")),
        Err(error) => Err(Failure::new(format!("Failed to parse answer: {error}"))),
        Ok(_) => match answer.trim() {
            "y" | "yes" => Ok(true),
            "" | "n" | "no" => Ok(false),
            // As in Nomad, upper case does not confirm: it may be a typo, and the action cannot be undone.
            "Y" | "Yes" | "YES" => {
                println!("For confirmation, an exact ‘y’ is required.");
                Ok(false)
            }
            _ => Ok(false),
        },
    }
}
