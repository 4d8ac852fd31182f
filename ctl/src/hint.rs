//! Links to the web UI on standard error, which Nomad calls CLI hints, and the `-ui` flag that opens them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nomadd_api::{Address, Request, encode_path_segment};
use serde_json::Value;

use crate::browser;
use crate::context::Context;
use crate::text::printable;

/// The timeout for reading the agent's `ui` block. It is short because the link is optional.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

static COMMAND_HAS_UI_PAGE: AtomicBool = AtomicBool::new(false);

/// The page of a job.
pub fn job_ui_path(id: &str, namespace: &str) -> String {
    format!("/jobs/{}@{}", encode_path_segment(id), encode_path_segment(namespace))
}

/// Whether the command has named a page that `-ui` could open.
pub fn command_has_ui_page() -> bool {
    COMMAND_HAS_UI_PAGE.load(Ordering::Relaxed)
}

/// Prints `==> View SUBJECT in the Web UI: URL` if links are enabled, and opens the page with `-ui`.
pub async fn print_web_ui_link(context: &Context, subject: &str, page: &str) {
    COMMAND_HAS_UI_PAGE.store(true, Ordering::Relaxed);
    let url = format!("{}/ui{page}", context.client.address);
    if links_enabled(context).await {
        let label = context.with_ansi_style("1;35", &format!("==> View {subject} in the Web UI:"));
        eprintln!("\n\n{label} {}", context.with_ansi_style("34", &printable(&url)));
    }
    if context.open_ui
        && let Err(error) = browser::open(&url).await
    {
        eprintln!("Failed to open {}: {error}", printable(&url));
    }
}

/// Whether to print links: `NOMAD_CLI_SHOW_HINTS` if set, or else the agent's `ui` block. False if the agent's
/// configuration cannot be read.
async fn links_enabled(context: &Context) -> bool {
    if matches!(context.client.address, Address::Unix(_)) {
        return false;
    }
    match std::env::var("NOMAD_CLI_SHOW_HINTS").unwrap_or_default().to_lowercase().as_str() {
        "0" | "f" | "false" => return false,
        "1" | "t" | "true" => return true,
        _ => {}
    }
    let query = context.client.call::<Value>(Request::get("/v1/agent/self"));
    let Ok(Ok(agent)) = tokio::time::timeout(QUERY_TIMEOUT, query).await else { return false };
    let ui = &agent.value["config"]["UI"];
    ui["Enabled"] == true && ui["ShowCLIHints"] != false
}
