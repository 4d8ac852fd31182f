//! The public handle of a gossip pool: start, join, leave, list members and change keys.
//!
//! The state lives in the core, an I/O-free state machine that one async task owns (`handle/event_loop.rs`). Dropping
//! the handle stops nothing; `leave`, `stop` or the runtime's shutdown do. A member's generation is a number that
//! increases with every restart.

mod counters;
mod dial;
mod event_loop;
mod join;
mod keys;
mod listen;
mod persist;

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use nomadd_model::SharedStr;
use nomadd_runtime::{Runtime, TaskKind, Tasks};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use self::counters::Counters;
use self::event_loop::EventLoop;
use crate::config::{Config, Timing};
use crate::core::{Core, Now, check_tags};
use crate::error::{ForceLeaveError, KeyringError, StartError, TagsError};
use crate::identity::MemberIdentity;
use crate::keyring::Keyring;
use crate::member::{DroppedPackets, JoinReport, KeyringReport, Member, Prune, Stats, Status};
use crate::sockets::Sockets;
use crate::wire::{KeyOperation, WireKey};

/// A closure to run on the core in the event loop. Its result is delivered after the member list is published, so that
/// the caller sees its own changes.
type LoopCommand = Box<dyn FnOnce(&mut Core, Now) -> Completion + Send>;
/// Delivers the result of a command to its caller.
type Completion = Box<dyn FnOnce() + Send>;
/// The capacity of the command queue.
const MAX_COMMANDS: usize = 256;
/// How many echo requests are sent before the other member counts as unreachable, and the wait after each.
const ECHO_ATTEMPTS: usize = 6;
const ECHO_WAIT: Duration = Duration::from_millis(150);
const KEY_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The member list that the event loop last published.
struct MemberView {
    members: Vec<Member>,
    counts: BTreeMap<Status, usize>,
    /// This member's index in `members`.
    own_index: usize,
}

/// What the async tasks of a gossip pool share.
struct PoolState {
    name: SharedStr,
    advertise: SocketAddr,
    keyring: Option<Keyring>,
    directory: Option<PathBuf>,
    timing: Timing,
    runtime: Runtime,
    tasks: Tasks,
    commands: mpsc::Sender<LoopCommand>,
    view: ArcSwap<MemberView>,
    changes: watch::Sender<u64>,
    /// Held while a received message is decoded and merged. This bounds memory: a decoded list is many times its wire
    /// size.
    decode_lock: tokio::sync::Mutex<()>,
    /// Held while the peers file is written, so that clearing it on leave is the last write.
    persist_lock: tokio::sync::Mutex<()>,
    /// The encoded list of servers that is returned to an agent that asks where they are (a locate request). Empty in
    /// the servers' pool.
    locate_response: ArcSwap<Vec<u8>>,
    counters: Counters,
    /// When a key mismatch was last logged.
    last_key_warning: Mutex<Option<Instant>>,
    core_stats: Mutex<(DroppedPackets, u64, Option<String>)>,
}

impl PoolState {
    /// Runs `work` on the core in the event loop. Returns `None` if the pool has stopped.
    async fn with_core<T: Send + 'static>(&self, work: impl FnOnce(&mut Core, Now) -> T + Send + 'static) -> Option<T> {
        let (reply, response) = oneshot::channel();
        let command: LoopCommand = Box::new(move |core, now| {
            let result = work(core, now);
            Box::new(move || drop(reply.send(result)))
        });
        self.commands.send(command).await.ok()?;
        response.await.ok()
    }

    /// Logs a key mismatch at most once per [`KEY_WARNING_INTERVAL`], because peers retry every few seconds. The host
    /// pool (the gossip pool of all agents) logs nothing: servers distribute its keys, so a mismatch there resolves
    /// itself.
    fn warn_key_mismatch(&self, message: std::fmt::Arguments<'_>) {
        let is_host_pool = !self.locate_response.load().is_empty();
        let mut last = self.last_key_warning.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_host_pool && last.is_none_or(|last| last.elapsed() >= KEY_WARNING_INTERVAL) {
            *last = Some(Instant::now());
            tracing::warn!("{message}");
        }
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(TaskKind::Gossip, work);
    }
}

/// This agent's membership of a pool. Clones share it.
#[derive(Clone)]
pub struct Gossip(Arc<PoolState>);

impl std::fmt::Debug for Gossip {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gossip").field("name", &self.0.name).field("advertise", &self.0.advertise).finish()
    }
}

impl Gossip {
    /// Binds the sockets and starts a pool of one. Peers from the previous run are rejoined in the background.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let sockets = Sockets::bind(config.bind).await?;
        Self::start_on(config, &sockets).await
    }

    /// Like [`Self::start`], on sockets that are already bound.
    pub(crate) async fn start_on(config: Config, sockets: &Sockets) -> Result<Self, StartError> {
        let Config { name, bind: _, mut advertise, tags, keyring, directory, timing, runtime } = config;
        check_tags(&tags)?;
        let (listener, socket) = sockets.duplicate_for_pool()?;
        if advertise.port() == 0 {
            advertise.set_port(sockets.port());
        }
        if advertise.ip().is_unspecified() || advertise.ip().is_multicast() {
            return Err(StartError::InvalidAdvertise(advertise));
        }
        let wall_ms = u64::try_from(runtime.clock.now().0 / 1_000_000).unwrap_or_default();
        let (generation, peers) = match directory.clone() {
            None => (wall_ms, Vec::new()),
            Some(directory) => {
                let directory_error = |source| StartError::Directory { directory: directory.clone(), source };
                let path = directory.clone();
                let load_state = move || Ok((persist::next_generation(&path, wall_ms)?, persist::load_peers(&path)));
                let result: std::io::Result<_> = runtime
                    .blocking_pool
                    .run(load_state)
                    .await
                    .unwrap_or_else(|error| Err(std::io::Error::other(error)));
                result.map_err(directory_error)?
            }
        };
        let identity = MemberIdentity { name: name.clone(), address: advertise, generation };
        if !identity.is_valid() {
            return Err(StartError::InvalidName(name));
        }
        let started_at = Instant::now();
        let now = Now { monotonic: Duration::ZERO, wall: runtime.clock.now() };
        let core = Core::new(identity, tags, timing.clone(), runtime.random.next_u64(), now);
        let (commands, command_receiver) = mpsc::channel(MAX_COMMANDS);
        let view = MemberView {
            members: core.member_table().members(),
            counts: BTreeMap::from([(Status::Alive, 1)]),
            own_index: 0,
        };
        let shared = Arc::new(PoolState {
            name,
            advertise,
            keyring,
            directory,
            timing,
            tasks: runtime.tasks.child(),
            runtime,
            commands,
            view: ArcSwap::from_pointee(view),
            changes: watch::Sender::new(core.member_table().revision()),
            decode_lock: tokio::sync::Mutex::default(),
            persist_lock: tokio::sync::Mutex::default(),
            locate_response: ArcSwap::default(),
            counters: Counters::default(),
            last_key_warning: Mutex::default(),
            core_stats: Mutex::default(),
        });
        shared.spawn(
            EventLoop { core, shared: Arc::clone(&shared), socket, commands: command_receiver, started_at }.run(),
        );
        shared.spawn(listen::serve(Arc::clone(&shared), listener));
        if !peers.is_empty() {
            shared.spawn(join::rejoin(Arc::clone(&shared), peers));
        }
        Ok(Self(shared))
    }

    /// Joins the pools at these addresses: `HOST[:PORT]`, `IP[:PORT]` or `[IPv6]:PORT`. The default port is this
    /// member's own.
    pub async fn join(&self, addresses: &[String]) -> JoinReport {
        join::join(&self.0, addresses).await
    }

    /// All known members, including this one, sorted by name.
    pub fn members(&self) -> Vec<Member> {
        self.0.view.load().members.clone()
    }

    /// The members that match a predicate, sorted by name.
    pub(crate) fn members_where(&self, mut predicate: impl FnMut(&Member) -> bool) -> Vec<Member> {
        self.0.view.load().members.iter().filter(|member| predicate(member)).cloned().collect()
    }

    /// The keys, if the pool is encrypted.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.0.keyring.as_ref()
    }

    pub(crate) fn set_locate_response(&self, response: Vec<u8>) {
        self.0.locate_response.store(Arc::new(response));
    }

    /// Whether datagrams pass in both directions between this member and the one at `address`.
    pub(crate) async fn is_reachable_over_udp(&self, address: SocketAddr) -> bool {
        let mut replied = false;
        for _ in 0..ECHO_ATTEMPTS {
            self.0.with_core(move |core, _| core.send_echo(address)).await;
            sleep(ECHO_WAIT).await;
            replied = self.0.with_core(move |core, _| core.has_echo_reply(address)).await == Some(true);
            if replied {
                break;
            }
        }
        self.0.with_core(move |core, _| core.forget_echo(address)).await;
        replied
    }

    /// Changes whenever `members` does.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// This member.
    pub fn local_member(&self) -> Member {
        let view = self.0.view.load();
        view.members.get(view.own_index).cloned().unwrap_or_else(|| Member {
            name: self.0.name.clone(),
            address: self.0.advertise,
            tags: BTreeMap::new(),
            status: Status::Left,
            generation: 0,
            force_leave_pending: false,
        })
    }

    /// A snapshot of the pool's counters.
    pub fn stats(&self) -> Stats {
        let (dropped, suspicions, conflict) = self.0.core_stats.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let counters = &self.0.counters;
        Stats {
            received: counters.received.load(std::sync::atomic::Ordering::Relaxed),
            sent: counters.sent.load(std::sync::atomic::Ordering::Relaxed),
            dropped: counters.dropped(dropped),
            members: self.0.view.load().counts.clone(),
            suspicions,
            conflict,
        }
    }

    /// Replaces this member's tags. Fails if they do not fit into a packet.
    pub async fn set_tags(&self, tags: BTreeMap<SharedStr, SharedStr>) -> Result<(), TagsError> {
        self.0.with_core(move |core, now| core.set_tags(now, tags)).await.unwrap_or(Err(TagsError::Stopped))
    }

    /// Leaves gracefully: announces the leave, waits for it to spread, and notifies a few members directly. Takes at
    /// most twice `Timing::leave_timeout`. Afterwards this member stops responding and forgets its peers.
    pub async fn leave(&self) {
        let shared = &self.0;
        let Some(has_peers) = shared.with_core(|core, now| core.start_leave(now)).await else { return };
        if has_peers {
            let announced = async {
                while shared.with_core(|core, _| core.is_leave_announced()).await == Some(false) {
                    sleep(shared.timing.gossip_interval).await;
                }
            };
            let _ = timeout(shared.timing.leave_timeout, announced).await;
        }
        let notifications = shared.with_core(|core, now| core.finish_leave(now)).await.unwrap_or_default();
        let requests =
            notifications.iter().map(|(member, request)| dial::request_once(shared, member.address, request));
        let _ = timeout(shared.timing.leave_timeout, join_all(requests)).await;
        if let Some(directory) = shared.directory.clone() {
            let _guard = shared.persist_lock.lock().await;
            let cleared = shared.runtime.blocking_pool.run(move || persist::persist_peers(&directory, &[])).await;
            if !matches!(cleared, Ok(Ok(()))) {
                tracing::warn!("cannot clear the stored list of gossip peers");
            }
        }
    }

    /// Stops without notifying other members, as a crash would.
    pub async fn stop(&self) {
        self.0.tasks.shutdown().await;
    }

    /// Marks a failed member as `left`, or prunes it, on all members. For a live member see
    /// [`Member::reported_status`].
    pub async fn force_leave(&self, name: &str, prune: Prune) -> Result<(), ForceLeaveError> {
        let name = SharedStr::from(name);
        let result = self.0.with_core(move |core, now| core.force_leave(now, &name, prune));
        result.await.unwrap_or(Err(ForceLeaveError::Stopped))
    }

    /// Lists the keys of all members.
    pub async fn keyring_list(&self) -> Result<KeyringReport, KeyringError> {
        keys::run_on_all_members(&self.0, KeyOperation::List {}).await
    }
    /// Installs a key on all members.
    pub async fn keyring_install(&self, key: &str) -> Result<KeyringReport, KeyringError> {
        keys::run_on_all_members(&self.0, KeyOperation::Install { key: WireKey(key.to_owned()) }).await
    }
    /// Makes an installed key the primary key on all members.
    pub async fn keyring_use(&self, key: &str) -> Result<KeyringReport, KeyringError> {
        keys::run_on_all_members(&self.0, KeyOperation::Use { key: WireKey(key.to_owned()) }).await
    }
    /// Removes a non-primary key from all members.
    pub async fn keyring_remove(&self, key: &str) -> Result<KeyringReport, KeyringError> {
        keys::run_on_all_members(&self.0, KeyOperation::Remove { key: WireKey(key.to_owned()) }).await
    }
}
