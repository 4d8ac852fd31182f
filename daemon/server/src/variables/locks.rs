//! Variable locks. The state records the holder. The time of the last renewal is only in the leader's memory, so a new
//! leader restarts every lock's timer. A lock can be renewed for twice its TTL, and is released after its lock delay on
//! top of that.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nomadd_model::{Duration, ObjectId, SecretMap, Time, Variable, VariableLock, VariableMetadata};
use nomadd_state::{Command, State, Table, VariableLockAcquire, VariableLockRelease, WatchKey};

use super::{WriteOutcome, conflict_outcome, encryption_context, lock_id, validate, write};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::keyring;
use crate::server::Server;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest sleep of the expiry loop.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// The time of each lock's last renewal, by lock ID, on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct LockRenewals(Mutex<Timers>);

#[derive(Debug, Default)]
struct Timers {
    term: u64,
    renewed_at: BTreeMap<String, Time>,
}

impl LockRenewals {
    /// The timers of the current leadership term.
    fn current_timers(server: &Server) -> MutexGuard<'_, Timers> {
        let term = server.raft().leadership().borrow().term;
        let mut timers = server.lock_renewals().0.lock().unwrap_or_else(PoisonError::into_inner);
        if timers.term != term {
            *timers = Timers { term, renewed_at: BTreeMap::new() };
        }
        timers
    }
}

impl Timers {
    /// Returns a lock's renewal deadline and its release time. Its timer starts when it is first seen.
    fn deadlines(&mut self, lock: &VariableLock, now: Time) -> (Time, Time) {
        let (ttl, delay) = validate::lock_times(lock).unwrap_or_default();
        let expiry = self.renewed_at.entry(lock.id.clone()).or_insert(now).plus(ttl).plus(ttl);
        (expiry, expiry.plus(delay))
    }

    /// The locks to release now, and when the next one is due. Timers of locks that no longer exist are dropped.
    fn find_expired(&mut self, state: &State, now: Time) -> (Vec<VariableLockRelease>, Option<Time>) {
        let mut previous = std::mem::take(&mut self.renewed_at);
        let (mut expired, mut next) = (Vec::new(), None);
        for stored in state.variable_locks() {
            let VariableMetadata { namespace, path, lock: Some(lock), .. } = &stored.meta else { continue };
            self.renewed_at.extend(previous.remove_entry(&lock.id));
            let (_, release_at) = self.deadlines(lock, now);
            if release_at <= now {
                expired.push(VariableLockRelease {
                    namespace: namespace.clone(),
                    path: path.clone(),
                    lock_id: lock.id.as_str().into(),
                });
            } else {
                next = Some(next.map_or(release_at, |next: Time| next.min(release_at)));
            }
        }
        (expired, next)
    }
}

/// Acquires the lock on a variable, which is created if it does not exist. Items in the request replace the stored
/// ones.
pub async fn acquire_lock(server: &Server, _caller: &Caller, request: Variable) -> EndpointResult<WriteOutcome> {
    validate::check_location(&server.state(), &request)?;
    validate::check_items(&request.items)?;
    let (ttl, delay) = validate::lock_times(&request.lock.clone().unwrap_or_default())?;
    let id = ObjectId::from_random(server.runtime().random.id()).to_string();
    let lock = VariableLock { ttl: ttl.to_string(), lock_delay: delay.to_string(), id };
    let items = if request.items.is_empty() {
        None
    } else {
        Some(keyring::encrypt(server, encryption_context(&request), &request.items).await?)
    };
    let acquire = VariableLockAcquire { namespace: request.namespace.clone(), path: request.path.clone(), items, lock };
    write(server, Command::VariableLockAcquire(acquire), request).await
}

/// Releases a lock at once and keeps the variable.
pub async fn release_lock(server: &Server, _caller: &Caller, request: Variable) -> EndpointResult<WriteOutcome> {
    require_lock_id(&request)?;
    if !request.items.is_empty() {
        return Err(EndpointError::bad_request("lock release operation doesn't take variable items"));
    }
    let release = VariableLockRelease {
        namespace: request.namespace.clone(),
        path: request.path.clone(),
        lock_id: lock_id(&request),
    };
    write(server, Command::VariableLockRelease(release), request).await
}

/// Restarts a lock's timer. Nothing is committed.
pub async fn renew_lock(server: &Server, _caller: &Caller, request: Variable) -> EndpointResult<WriteOutcome> {
    require_lock_id(&request)?;
    // A deposed leader must not confirm a lock that its successor may release.
    server.read_barrier().await?;
    let state = server.state();
    let stored = state.variable(&request.namespace, &request.path);
    let meta = &stored.ok_or_else(|| EndpointError::not_found("variable doesn't exist"))?.meta;
    let is_renewed = meta.lock.as_ref().filter(|lock| *lock_id(&request) == *lock.id).is_some_and(|lock| {
        let mut timers = LockRenewals::current_timers(server);
        let now = server.monotonic_now();
        let in_time = now < timers.deadlines(lock, now).0;
        if in_time {
            timers.renewed_at.insert(lock.id.clone(), now);
        }
        in_time
    });
    if !is_renewed {
        return conflict_outcome(server, state.index(), request);
    }
    Ok(WriteOutcome::Applied { index: meta.modify_index, variable: Variable::new(meta.clone(), SecretMap::default()) })
}

/// Releases the locks that were not renewed in time.
pub(crate) async fn release_expired_locks(server: Server) {
    let watcher = server.watch([WatchKey::Table(Table::Variables)]);
    loop {
        let (expired, next) =
            LockRenewals::current_timers(&server).find_expired(&server.state(), server.monotonic_now());
        let mut sleep_time = next.map_or(IDLE_INTERVAL, |next| next.since(server.monotonic_now()));
        for release in expired {
            if let Err(error) = server.propose(Command::VariableLockRelease(release)).await {
                tracing::warn!(%error, "failed to release an expired lock; retrying");
                sleep_time = RETRY_INTERVAL;
                break;
            }
        }
        let _changed = tokio::time::timeout(sleep_time.max(Duration::from_millis(1)).to_std(), watcher.changed()).await;
    }
}

fn require_lock_id(request: &Variable) -> EndpointResult<()> {
    if lock_id(request).is_empty() {
        return Err(EndpointError::bad_request("missing lock ID: pass the Lock.ID that acquiring the lock returned"));
    }
    Ok(())
}
