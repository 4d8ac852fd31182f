//! `nomadd-image`: the helper process for images and artifacts. `pull` and `load` add an image to the store. Both start
//! `unpack` once per layer, which chroots into its destination before it reads any input. `copy` merges layers on hosts
//! without overlayfs. `artifact` downloads one artifact of a task.
//!
//! This is a library because the agent binary also acts as the helper when invoked under that name
//! (`daemon/src/main.rs`). Requests are defined in `nomadd_oci::wire`. The helper knows nothing about jobs and stores
//! no secrets; credentials arrive through a pipe.

mod archive;
mod artifact;
mod copy;
mod credentials;
mod layer;
mod load;
mod process;
mod pull;
mod registry;
mod retry;
mod space;
mod tls;
mod unpack;
mod zstd;

use std::process::ExitCode;

const USAGE: &str = "nomadd-image is a helper of nomadd: it fetches and unpacks images and artifacts. It is not meant to be run by hand.";

/// Runs the subcommand given in the process's arguments.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let subcommand = arguments.next().unwrap_or_default();
    let argument = arguments.next().and_then(|argument| argument.into_string().ok()).unwrap_or_default();
    match subcommand.to_str() {
        Some("pull") => pull::main(),
        Some("load") => load::main(&argument),
        Some("unpack") => unpack::main(&argument),
        Some("artifact") => artifact::main(),
        Some("artifact-download") => artifact::download::main(),
        Some("copy") => copy::main(&argument),
        Some("--version" | "-V") => {
            println!("nomadd-image {}", env!("CARGO_PKG_VERSION"));
            ExitCode::SUCCESS
        }
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}
