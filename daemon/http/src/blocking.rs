//! Blocking queries: respond when the data is newer than the caller's index, or when the wait times out.

use std::sync::Arc;
use std::time::Duration;

use nomadd_server::Server;
use nomadd_state::{State, Table, WatchKey};
use tokio::time::Instant;

use crate::answer::{self, Answered, Meta};
use crate::app::App;
use crate::cache::{Cache, Made};
use crate::call::Call;
use crate::failure::Failure;

/// The minimum interval between two expensive reads of one blocking query. A busy cluster changes hundreds of times a
/// second.
const BETWEEN_LOOKS: Duration = Duration::from_millis(100);

/// Repeats `read` until its index exceeds the caller's or the wait times out.
///
/// `keys` are the watch keys that the read depends on. `read` returns the index of the data and the data.
pub async fn query<T>(
    app: &App,
    call: &Call,
    keys: &[WatchKey],
    read: impl Fn(&Arc<State>) -> Result<(u64, T), Failure>,
) -> Result<(Meta, T), Failure> {
    let seen = call.index()?;
    let wait = call.wait()?;
    app.check_region(call.text("region"))?;
    let server = app.server()?;
    let meta = |index: u64| Meta::of(server, call, index);
    let read = || {
        let state = server.state();
        let (index, value) = read(&state)?;
        // Restored data counts as new, whenever it was written.
        Ok::<_, Failure>((index.max(state.oldest_table_index()), value))
    };
    if seen == 0 {
        let (index, value) = read()?;
        return Ok((meta(index), value));
    }
    let deadline = deadline(app, call, wait);
    loop {
        let watcher = server.watch(keys.iter().cloned());
        let (index, value) = read()?;
        if index > seen || Instant::now() >= deadline {
            return Ok((meta(index), value));
        }
        let wait = async move {
            // After a timeout, the next iteration returns the current data.
            let _time_is_up = tokio::time::timeout_at(deadline, watcher.changed()).await;
        };
        call.rest(deadline, wait).await;
    }
}

/// Like [`query`], for an expensive read: it runs on a blocking pool, and bursts of changes are coalesced.
///
/// `tables` are the tables that the read depends on. The result includes the state that it was read from.
pub async fn long_query<T: Send + 'static>(
    app: &App,
    call: &Call,
    tables: &'static [Table],
    read: impl Fn(&State) -> Result<(u64, T), Failure> + Send + Sync + 'static,
) -> Result<(Meta, Arc<State>, T), Failure> {
    let seen = call.index()?;
    let wait = call.wait()?;
    app.check_region(call.text("region"))?;
    let server = app.server()?;
    let deadline = deadline(app, call, wait);
    let read = Arc::new(read);
    loop {
        let next = Instant::now() + BETWEEN_LOOKS;
        let look = {
            let (read, server) = (Arc::clone(&read), server.clone());
            // The snapshot is taken when the job runs, so queued jobs do not pin an old state.
            move || {
                let state = server.state();
                read(&state).map(|(index, value)| (state, index, value))
            }
        };
        let (state, index, value) = app.cache.looks.run(look).await.map_err(Failure::internal)??;
        // Restored data counts as new, whenever it was written.
        let index = index.max(state.oldest_table_index());
        if seen == 0 || index > seen || Instant::now() >= deadline {
            return Ok((Meta::of(server, call, index), state, value));
        }
        let looked_at = newest(&state, tables);
        // Do not pin an old state while waiting.
        drop((state, value));
        let (server, cache) = (server.clone(), Arc::clone(&app.cache));
        let wait = async move {
            turn(&server, &cache, tables, looked_at, deadline).await;
            tokio::time::sleep_until(next.min(deadline)).await;
        };
        call.rest(deadline, wait).await;
    }
}

/// The time at which a blocking query responds even without a change.
fn deadline(app: &App, call: &Call, wait: Duration) -> Instant {
    // The jitter keeps ten thousand watchers from returning at the same moment.
    call.waits_until().unwrap_or_else(|| Instant::now() + wait + app.runtime.seeds.jitter(wait / 16))
}

/// Waits until one of the tables is newer than the caller's index. Returns the highest index of the tables, and the
/// state.
///
/// With many watchers, wake-ups are throttled into rounds.
pub async fn changed(app: &App, call: &Call, tables: &'static [Table]) -> Result<(Meta, Arc<State>), Failure> {
    let seen = call.index()?;
    let wait = call.wait()?;
    app.check_region(call.text("region"))?;
    let server = app.server()?;
    let meta = |index: u64| Meta::of(server, call, index);
    if seen == 0 || newest(&server.state(), tables) > seen {
        let state = server.state();
        return Ok((meta(newest(&state, tables)), state));
    }
    let deadline = deadline(app, call, wait);
    // A request that was parked has already waited for its round.
    if call.waits_until().is_none() {
        let (server, cache) = (server.clone(), Arc::clone(&app.cache));
        call.rest(deadline, async move { turn(&server, &cache, tables, seen, deadline).await }).await;
    }
    let state = server.state();
    Ok((meta(newest(&state, tables)), state))
}

/// The highest index of the given tables.
pub fn newest(state: &State, tables: &[Table]) -> u64 {
    tables.iter().map(|table| state.table_index(*table)).max().unwrap_or(0)
}

/// Waits until a table is newer than `seen` and the throttle lets this watcher respond, or until the deadline.
async fn turn(server: &Server, cache: &Cache, tables: &[Table], seen: u64, deadline: Instant) {
    let place = cache.crowd.join();
    loop {
        let watcher = server.watch(tables.iter().copied().map(WatchKey::Table));
        let late = Instant::now() >= deadline;
        if late {
            return;
        }
        if newest(&server.state(), tables) > seen {
            let Some(next) = place.when() else { return };
            // Changes need not wake this watcher before its round.
            drop(watcher);
            tokio::time::sleep_until(next.min(deadline)).await;
            continue;
        }
        // After a timeout, the next iteration returns.
        let _time_is_up = tokio::time::timeout_at(deadline, watcher.changed()).await;
    }
}

/// Serves a list: blocks as requested, then builds the body once for all identical requests at the same index.
///
/// `name` identifies the list. All parameters except those that control blocking are part of the cache key.
pub async fn list(
    app: &App,
    call: &Call,
    name: &str,
    tables: &'static [Table],
    make: impl FnOnce(&State) -> Result<Made, Failure>,
) -> Answered {
    let (mut meta, state) = changed(app, call, tables).await?;
    let made = app.cache.get(&key(name, call.access.cache_key, &call.parameters), meta.index, || make(&state))?;
    meta.next_token = made.next;
    answer::read_bytes(&meta, made.bytes)
}

/// The cache key: the list's name, the caller's ACL rules, and the parameters except those that control blocking.
/// Values are quoted, so that none can imitate another parameter.
pub fn key(name: &str, rules: u64, parameters: &[(String, String)]) -> String {
    let waits = |name: &str| matches!(name, "index" | "wait" | "stale" | "region" | "consistent");
    let asked: Vec<_> = parameters.iter().filter(|(name, _)| !waits(name)).collect();
    format!("{name} {rules} {asked:?}")
}

/// Serializes a page for the cache.
pub fn made<T: serde::Serialize>(call: &Call, (page, next): (Vec<T>, Option<String>)) -> Result<Made, Failure> {
    Ok(Made { bytes: answer::bytes(call, &page)?.into(), next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::parameters;

    #[test]
    fn only_who_asks_the_same_shares_an_answer() {
        let key = |query: &str| key("jobs", 0, &parameters(query).unwrap());
        assert_eq!(key("prefix=a&index=7&wait=5s"), key("prefix=a"));
        assert_ne!(key("namespace=a%26prefix%3Db"), key("namespace=a&prefix=b"));
    }
}
