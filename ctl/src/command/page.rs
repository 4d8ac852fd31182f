//! The pagination flags, and the hint that shows how to get the next page.

use nomadd_api::{ListOptions, Request};

use crate::context::Context;
use crate::failure::program_name;
use crate::text::shell_quote;

/// The pagination flags.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct PageFlags {
    /// Maximum number of results per page
    #[arg(long, value_name = "COUNT")]
    pub per_page: Option<u64>,
    /// Token of the page to show, as printed with the previous page
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
}

impl PageFlags {
    /// Returns the list options that request this page.
    pub fn options(&self) -> ListOptions {
        ListOptions { per_page: self.per_page, next_token: self.page_token.clone(), ..ListOptions::default() }
    }

    /// Adds the query parameters that request this page.
    pub fn apply_to(&self, request: Request) -> Request {
        let per_page = self.per_page.map(|count| count.to_string()).unwrap_or_default();
        request.query("per_page", per_page).query("next_token", &self.page_token)
    }
}

/// Prints the command for the next page to standard output, as Nomad does, if there is one. `flags` are those that
/// selected the list; empty ones are left out.
pub fn print_next_page_command(
    command: &str,
    flags: &[(&str, &str)],
    per_page: Option<u64>,
    token: &str,
    context: &Context,
) {
    if token.is_empty() {
        return;
    }
    let per_page = per_page.map(|count| count.to_string()).unwrap_or_default();
    let common = [("namespace", context.client.namespace.as_str()), ("per-page", &per_page), ("page-token", token)];
    let non_empty = flags.iter().chain(&common).filter(|(_, value)| !value.is_empty());
    let flags: String = non_empty.map(|(name, value)| format!(" -{name} {}", shell_quote(value))).collect();
    println!("\nResults have been paginated. To get the next page run:\n\n{} {command}{flags}", program_name());
}

/// Prints to standard error how to get the next page, if there is one.
pub fn print_next_page_hint(command: &str, token: &str) {
    if !token.is_empty() {
        eprintln!(
            "\nResults have been paginated. To get the next page, run '{} {command}' again with -page-token {}",
            program_name(),
            shell_quote(token)
        );
    }
}
