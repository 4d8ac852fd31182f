//! Polls a condition until a deadline.

use std::fmt::Debug;
use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

/// The default timeout, far above what a loaded machine needs. Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(300);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until the closure returns `Ok`; panics with the last error on timeout.
pub async fn until<T, E: Debug, F: Future<Output = Result<T, E>>>(what: &str, condition: impl FnMut() -> F) -> T {
    until_within(DEADLINE, what, condition).await
}

/// Like [`until`], with a custom timeout for slow operations.
pub async fn until_within<T, E: Debug, F: Future<Output = Result<T, E>>>(
    limit: Duration,
    what: &str,
    mut condition: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        match condition().await {
            Ok(found) => return found,
            Err(seen) if Instant::now() > deadline => panic!("{what}: not within {limit:?}; last seen: {seen:?}"),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
