//! Polls a condition until a deadline.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

/// The default timeout, far above what a loaded machine needs. Only a failing test waits this long.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until the closure returns `Ok`; panics with the last error on timeout.
pub async fn wait_until<T, E: Debug, F: Future<Output = Result<T, E>>>(
    description: &str,
    condition: impl FnMut() -> F,
) -> T {
    wait_until_with_timeout(DEFAULT_TIMEOUT, description, condition).await
}

/// Like [`wait_until`], with a custom timeout for slow operations.
pub async fn wait_until_with_timeout<T, E: Debug, F: Future<Output = Result<T, E>>>(
    timeout: Duration,
    description: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match condition().await {
            Ok(found) => return found,
            Err(last_error) if Instant::now() > deadline => {
                panic!("{description}: not within {timeout:?}; last seen: {last_error:?}")
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
