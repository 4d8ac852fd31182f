//! The flags of paginated lists, and the hint to the next page.

use nomadd_api::ListOptions;

use crate::failure::program;
use crate::text::shell_word;

/// Which page.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Page {
    /// At most so many
    #[arg(long, value_name = "COUNT")]
    per_page: Option<u64>,
    /// Where the page begins
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
}

impl Page {
    /// The options that ask for this page.
    pub fn options(&self) -> ListOptions {
        ListOptions { per_page: self.per_page, next_token: self.page_token.clone(), ..ListOptions::default() }
    }
}

/// Says on standard error how to get the next page, if there is one.
pub fn announce_next(command: &str, token: &str) {
    if !token.is_empty() {
        eprintln!(
            "\nResults have been paginated. To get the next page, run '{} {command}' again with -page-token {}",
            program(),
            shell_word(token)
        );
    }
}
