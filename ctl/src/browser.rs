//! Opens an address in the user's browser.

use std::process::{Command, Stdio};
use std::time::Duration;

use crate::input;

/// If the command that opens the address is still running after this time, it is assumed to be the browser itself.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(1);

/// An error from opening the browser.
#[derive(Debug, thiserror::Error)]
pub enum BrowserError {
    #[error("only http and https addresses are opened")]
    Scheme,
    #[error("cannot start {program}: {}; set BROWSER to the command of a browser", input::format_io_error(.error))]
    Start { program: String, error: std::io::Error },
    #[error("{program} failed with {status}")]
    Failed { program: String, status: std::process::ExitStatus },
}

/// Runs the command in `BROWSER`, or else `xdg-open`.
pub async fn open(url: &str) -> Result<(), BrowserError> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        return Err(BrowserError::Scheme);
    }
    let configured = std::env::var("BROWSER").unwrap_or_default();
    let mut words = configured.split(':').next().unwrap_or_default().split_whitespace();
    let program = words.next().unwrap_or("xdg-open").to_owned();
    let mut command = Command::new(&program);
    command.args(words.filter(|word| *word != "%s")).arg(url).env_remove("NOMAD_TOKEN");
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = match tokio::process::Command::from(command).spawn() {
        Ok(child) => child,
        Err(error) => return Err(BrowserError::Start { program, error }),
    };
    match tokio::time::timeout(LAUNCH_TIMEOUT, child.wait()).await {
        Ok(Ok(status)) if !status.success() => Err(BrowserError::Failed { program, status }),
        _ => Ok(()),
    }
}
