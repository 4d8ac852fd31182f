//! The binary of the test CSI plugin.

use nomadd_csi_plugin::{Options, serve};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let options = Options::parse(std::env::args().skip(1), std::env::var("CSI_ENDPOINT").ok())?;
    // The first process of a container ignores signals that it does not handle.
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        result = serve(options) => result,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}
