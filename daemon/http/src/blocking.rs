//! Blocking queries: respond when the data is newer than the caller's index, or when the wait times out.
//!
//! A waiting request may be parked: its handler is dropped to save memory, and is replayed from the start when the wait
//! ends.

use std::sync::Arc;
use std::time::Duration;

use nomadd_server::Server;
use nomadd_state::{State, Table, WatchKey};
use tokio::time::Instant;

use crate::app::App;
use crate::cache::{Cache, CachedBody};
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult, QueryMeta};

/// The minimum interval between two expensive reads of one blocking query. A busy cluster changes hundreds of times a
/// second.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats `read` until its index exceeds the caller's or the wait times out.
///
/// `keys` are the watch keys that the read depends on. `read` returns the index of the data and the data.
pub async fn query<T>(
    app: &App,
    req: &ApiRequest,
    keys: &[WatchKey],
    read: impl Fn(&Arc<State>) -> Result<(u64, T), ApiError>,
) -> Result<(QueryMeta, T), ApiError> {
    let min_index = req.min_index()?;
    let wait = req.wait_time()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let server = app.server()?;
    let meta = |index: u64| QueryMeta::new(server, req, index);
    let read = || {
        let state = server.state();
        let (index, value) = read(&state)?;
        // Data from a snapshot restore counts as changed at the restore, whenever it was written. `min_table_index` is
        // the index of the last restore.
        Ok::<_, ApiError>((index.max(state.min_table_index()), value))
    };
    if min_index == 0 {
        let (index, value) = read()?;
        return Ok((meta(index), value));
    }
    let deadline = deadline(app, req, wait);
    loop {
        let watcher = server.watch(keys.iter().cloned());
        let (index, value) = read()?;
        if index > min_index || Instant::now() >= deadline {
            return Ok((meta(index), value));
        }
        let changed = async move {
            // After a timeout, the next iteration returns the current data.
            let _timed_out = tokio::time::timeout_at(deadline, watcher.changed()).await;
        };
        req.wait_or_park(deadline, changed).await;
    }
}

/// Like [`query`], for an expensive read: it runs on a blocking pool, and bursts of changes are coalesced.
///
/// `tables` are the tables that the read depends on. The result includes the state that it was read from.
pub async fn scan_query<T: Send + 'static>(
    app: &App,
    req: &ApiRequest,
    tables: &'static [Table],
    read: impl Fn(&State) -> Result<(u64, T), ApiError> + Send + Sync + 'static,
) -> Result<(QueryMeta, Arc<State>, T), ApiError> {
    let min_index = req.min_index()?;
    let wait = req.wait_time()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let server = app.server()?;
    let deadline = deadline(app, req, wait);
    let read = Arc::new(read);
    loop {
        let next_scan = Instant::now() + MIN_SCAN_INTERVAL;
        let scan = {
            let (read, server) = (Arc::clone(&read), server.clone());
            // The snapshot is taken when the scan runs, so that queued scans do not keep an old state in memory.
            move || {
                let state = server.state();
                read(&state).map(|(index, value)| (state, index, value))
            }
        };
        let (state, index, value) = app.cache.scan_pool.run(scan).await.map_err(ApiError::internal)??;
        // Data from a snapshot restore counts as changed at the restore, whenever it was written.
        let index = index.max(state.min_table_index());
        if min_index == 0 || index > min_index || Instant::now() >= deadline {
            return Ok((QueryMeta::new(server, req, index), state, value));
        }
        let scanned_index = max_index(&state, tables);
        // Do not keep an old state in memory while waiting.
        drop((state, value));
        let (server, cache) = (server.clone(), Arc::clone(&app.cache));
        let changed = async move {
            wait_for_throttled_change(&server, &cache, tables, scanned_index, deadline).await;
            tokio::time::sleep_until(next_scan.min(deadline)).await;
        };
        req.wait_or_park(deadline, changed).await;
    }
}

/// The time at which a blocking query responds even without a change.
fn deadline(app: &App, req: &ApiRequest, wait: Duration) -> Instant {
    // The jitter keeps ten thousand watchers from returning at the same moment.
    req.replayed_deadline().unwrap_or_else(|| Instant::now() + wait + app.runtime.random.jitter(wait / 16))
}

/// Waits until one of the tables is newer than the caller's index. Returns the highest index of the tables, and the
/// state.
///
/// With many watchers, wake-ups are batched into periodic rounds (see `watch_throttle`).
pub async fn wait_for_change(
    app: &App,
    req: &ApiRequest,
    tables: &'static [Table],
) -> Result<(QueryMeta, Arc<State>), ApiError> {
    let min_index = req.min_index()?;
    let wait = req.wait_time()?;
    app.check_region(req.parameter_or_empty("region"))?;
    let server = app.server()?;
    let meta = |index: u64| QueryMeta::new(server, req, index);
    if min_index == 0 || max_index(&server.state(), tables) > min_index {
        let state = server.state();
        return Ok((meta(max_index(&state, tables)), state));
    }
    let deadline = deadline(app, req, wait);
    // A request that was parked has already waited for its round.
    if req.replayed_deadline().is_none() {
        let (server, cache) = (server.clone(), Arc::clone(&app.cache));
        req.wait_or_park(deadline, async move {
            wait_for_throttled_change(&server, &cache, tables, min_index, deadline).await
        })
        .await;
    }
    let state = server.state();
    Ok((meta(max_index(&state, tables)), state))
}

/// The highest index of the given tables.
pub fn max_index(state: &State, tables: &[Table]) -> u64 {
    tables.iter().map(|table| state.table_index(*table)).max().unwrap_or(0)
}

/// Waits until a table is newer than `min_index` and the throttle lets this watcher respond, or until the deadline.
async fn wait_for_throttled_change(
    server: &Server,
    cache: &Cache,
    tables: &[Table],
    min_index: u64,
    deadline: Instant,
) {
    let throttle = cache.throttle.register();
    loop {
        let watcher = server.watch(tables.iter().copied().map(WatchKey::Table));
        let timed_out = Instant::now() >= deadline;
        if timed_out {
            return;
        }
        if max_index(&server.state(), tables) > min_index {
            let Some(next_round) = throttle.next_round() else { return };
            // Changes need not wake this watcher before its round.
            drop(watcher);
            tokio::time::sleep_until(next_round.min(deadline)).await;
            continue;
        }
        // After a timeout, the next iteration returns.
        let _timed_out = tokio::time::timeout_at(deadline, watcher.changed()).await;
    }
}

/// Serves a list: blocks as requested, then builds the body once for all identical requests at the same index.
///
/// `name` identifies the list. All parameters except those that control blocking are part of the cache key.
pub async fn list(
    app: &App,
    req: &ApiRequest,
    name: &str,
    tables: &'static [Table],
    build: impl FnOnce(&State) -> Result<CachedBody, ApiError>,
) -> ApiResult {
    let (mut meta, state) = wait_for_change(app, req, tables).await?;
    let body =
        app.cache.get_or_build(&cache_key(name, req.authorization.cache_key, &req.parameters), meta.index, || {
            build(&state)
        })?;
    meta.next_token = body.next_token;
    response::query_response_from_body(&meta, body.bytes)
}

/// The cache key: the list's name, the caller's ACL rules, and the parameters except those that control blocking.
/// Values are quoted, so that none can imitate another parameter.
pub fn cache_key(name: &str, acl_key: u64, parameters: &[(String, String)]) -> String {
    let is_blocking_parameter = |name: &str| matches!(name, "index" | "wait" | "stale" | "region" | "consistent");
    let relevant: Vec<_> = parameters.iter().filter(|(name, _)| !is_blocking_parameter(name)).collect();
    format!("{name} {acl_key} {relevant:?}")
}

/// Serializes a page for the cache.
pub fn serialize_page<T: serde::Serialize>(
    req: &ApiRequest,
    (page, next_token): (Vec<T>, Option<String>),
) -> Result<CachedBody, ApiError> {
    Ok(CachedBody { bytes: response::serialize_for_request(req, &page)?.into(), next_token })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::parse_query;

    #[test]
    fn only_identical_requests_share_a_cache_key() {
        let key_for = |query: &str| cache_key("jobs", 0, &parse_query(query).unwrap());
        assert_eq!(key_for("prefix=a&index=7&wait=5s"), key_for("prefix=a"));
        assert_ne!(key_for("namespace=a%26prefix%3Db"), key_for("namespace=a&prefix=b"));
    }
}
