//! What the handle, the room, the network and the answers share: who this server is, the running consensus, what is known of
//! the others, and why this server must not take part, if so.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use nomadd_runtime::Runtime;
use openraft::errors::Fatal;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::answer::{Heard, Incoming, Order};
use crate::config::{Config, Limits};
use crate::disk::Disk;
use crate::error::ProposeError;
use crate::handle::Leadership;
use crate::log::Log;
use crate::machine::{Machine, Published};
use crate::membership::{Server, ServerId};
use crate::peers::Peers;
use crate::snapshots::Snapshots;
use crate::types::{LogId, Types};
use crate::wire::{Head, Why};

pub(crate) type Consensus = openraft::Raft<Types, Machine>;

/// The running consensus.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) raft: Consensus,
    pub(crate) log: Log,
}

/// What they share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) id: ServerId,
    /// Name and address of this server, as it was configured.
    pub(crate) me: Server,
    /// Made when the folder was opened.
    pub(crate) instance: u64,
    pub(crate) peers: Option<Arc<dyn Peers>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) runtime: Runtime,
    pub(crate) limits: Limits,
    pub(crate) published: Arc<Published>,
    pub(crate) snapshots: Arc<Snapshots>,
    /// None while it is not running; then `trouble` says why.
    pub(crate) core: ArcSwapOption<Core>,
    pub(crate) trouble: ArcSwap<ProposeError>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// The term in which this server lets another one lead, and since when.
    handing_over: Mutex<Option<(u64, Instant)>>,
    /// When the leader was heard last; for one that led: when it last had a majority.
    contact: Mutex<Option<Instant>>,
    /// Wakes the compaction.
    pub(crate) grown: Arc<Notify>,
    /// How often the consensus was started again after a failure.
    pub(crate) restarts: AtomicU64,
    /// Why this server must not take part.
    pub(crate) refused: watch::Sender<Option<(Why, Arc<str>)>>,
    /// The servers of the newest membership, and the index of its entry.
    pub(crate) servers: ArcSwap<BTreeMap<ServerId, Server>>,
    pub(crate) membership: AtomicU64,
    /// Members that were found elsewhere while nobody led: what the membership said of each, and where it is.
    pub(crate) moved: ArcSwap<BTreeMap<ServerId, (Server, Server)>>,
    /// The newest entry that a server acknowledged to this one, and in which term.
    acknowledged: Mutex<HashMap<ServerId, (u64, Option<LogId>)>>,
    /// Numbers the streams of appends.
    pub(crate) streams: AtomicU64,
    /// The order of appends that come in.
    pub(crate) order: Order,
    /// The snapshot that comes in.
    pub(crate) incoming: Incoming,
    /// Who was heard under which id.
    pub(crate) heard: Heard,
}

/// How often a change that nobody has answered yet is looked after.
const UNANSWERED: Duration = Duration::from_secs(5);
/// Writes that have come in are in the log after so long: a leader that hands over takes them still.
const LAST_WRITES: Duration = Duration::from_millis(20);
/// After so long another server leads, or none wants to.
const HANDED_OVER: Duration = Duration::from_secs(3);

/// What `Raft::last_contact` says before the first word of a leader: as many nanoseconds as clients' numbers hold, as Nomad
/// does.
pub const NEVER: Duration = Duration::from_nanos(i64::MAX as u64);

impl Shared {
    pub(crate) fn new(config: &Config, id: ServerId, published: Arc<Published>, snapshots: Arc<Snapshots>) -> Self {
        let starting = ProposeError::Storage { reason: "it is being opened".into() };
        Self {
            id,
            me: config.server.clone(),
            instance: config.runtime.seeds.seed(),
            peers: config.peers.clone(),
            disk: Arc::clone(&config.disk),
            runtime: config.runtime.clone(),
            limits: config.limits.clone(),
            published,
            snapshots,
            core: ArcSwapOption::empty(),
            trouble: ArcSwap::from_pointee(starting),
            leadership: watch::Sender::default(),
            handing_over: Mutex::default(),
            contact: Mutex::default(),
            grown: Arc::default(),
            restarts: AtomicU64::new(0),
            refused: watch::Sender::default(),
            servers: ArcSwap::default(),
            membership: AtomicU64::new(0),
            moved: ArcSwap::default(),
            acknowledged: Mutex::default(),
            streams: AtomicU64::new(0),
            order: Order::default(),
            incoming: Incoming::default(),
            heard: Heard::default(),
        }
    }

    /// Who asks whom.
    pub(crate) fn head(&self, to: ServerId) -> Head {
        Head {
            from: self.id,
            to,
            name: self.me.name.clone(),
            address: self.me.address.clone(),
            instance: self.instance,
            membership: (!self.servers.load().is_empty()).then(|| self.membership.load(Ordering::Relaxed)),
        }
    }

    /// A member where the newest membership says that it is, or where it was found since.
    pub(crate) fn server(&self, id: ServerId) -> Option<Server> {
        let known = self.servers.load().get(&id).cloned()?;
        match self.moved.load().get(&id) {
            Some((before, now)) if *before == known => Some(now.clone()),
            _ => Some(known),
        }
    }

    /// From now on this server takes no part; the first reason stands, except that a removal is the weakest.
    pub(crate) fn refuse(&self, why: Why, text: &str) {
        let news = self.refused.send_if_modified(|refused| {
            let weaker = refused.as_ref().is_none_or(|(before, _)| *before == Why::Removed && why != Why::Removed);
            if weaker {
                *refused = Some((why, text.into()));
            }
            weaker
        });
        if news && why == Why::Removed {
            // Whoever leaves in order is removed, too.
            tracing::info!(reason = text, "this server is excluded from Raft");
        } else if news {
            tracing::error!(reason = text, "this server is excluded from Raft");
        }
        self.elect_only_if_wanted();
    }
    /// A server that was no member is one now.
    pub(crate) fn wanted_again(&self) {
        let news = self.refused.send_if_modified(|refused| {
            let removed = refused.as_ref().is_some_and(|(why, _)| *why == Why::Removed);
            if removed {
                *refused = None;
            }
            removed
        });
        if news {
            tracing::info!("this server is now a member of the Raft cluster");
            self.elect_only_if_wanted();
        }
    }
    /// Why this server takes no part.
    pub(crate) fn refusal(&self) -> Option<(Why, Arc<str>)> {
        self.refused.borrow().clone()
    }
    /// One that must not take part must not become leader.
    pub(crate) fn elect_only_if_wanted(&self) {
        if let Some(core) = self.core.load_full() {
            core.raft.runtime_config().elect(self.refused.borrow().is_none());
        }
    }

    /// The leader was heard.
    pub(crate) fn note_contact(&self, at: Instant) {
        let mut contact = self.contact.lock().unwrap_or_else(PoisonError::into_inner);
        *contact = contact.max(Some(at));
    }
    /// How long ago the leader was heard; nothing while this server leads, `NEVER` before the first word.
    pub(crate) fn last_contact(&self) -> Duration {
        if self.leadership.borrow().leading {
            return Duration::ZERO;
        }
        let contact = *self.contact.lock().unwrap_or_else(PoisonError::into_inner);
        contact.map_or(NEVER, |at| at.elapsed())
    }

    /// Lets another server lead. openraft takes no writes from then on, long before that one is elected: who asks whether this server
    /// leads hears no a moment earlier.
    pub(crate) async fn hand_over(&self, core: &Core, to: ServerId) -> Result<(), Fatal<Types>> {
        let term = self.leadership.borrow().term;
        *self.handing_over.lock().unwrap_or_else(PoisonError::into_inner) = Some((term, Instant::now()));
        tokio::time::sleep(LAST_WRITES).await;
        core.raft.trigger().transfer_leader(to).await
    }
    /// Whether this server leads, has applied everything of earlier terms, and does not hand over.
    pub(crate) fn leads(&self) -> bool {
        let leadership = self.leadership.borrow();
        let handing_over = *self.handing_over.lock().unwrap_or_else(PoisonError::into_inner);
        let is_past = |(term, since): (u64, Instant)| term != leadership.term || since.elapsed() >= HANDED_OVER;
        leadership.leading && handing_over.is_none_or(is_past)
    }

    /// Waits for what a majority has to take. As long as there is none that never comes: nothing, once this server no longer leads.
    pub(crate) async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(UNANSWERED, work.as_mut()).await {
                Ok(done) => return Some(done),
                Err(_) if !self.leadership.borrow().leading => return None,
                Err(_) => {}
            }
        }
    }

    /// The newest entry that a server acknowledged in a term of this leader.
    pub(crate) fn acknowledged(&self, server: ServerId, term: u64) -> Option<LogId> {
        let all = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&server).filter(|(of, _)| *of == term).and_then(|(_, last)| *last)
    }
    pub(crate) fn acknowledge(&self, server: ServerId, term: u64, last: Option<LogId>) {
        let mut all = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.entry(server).or_default();
        *known = if known.0 == term { (term, known.1.max(last)) } else { (term, last) };
    }
    /// A server that left and comes back begins anew.
    pub(crate) fn forget(&self, server: ServerId) {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).remove(&server);
    }

    /// Blocking work, beside the reactor; inline in a simulation.
    pub(crate) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        blocking(self.runtime.pool.is_inline(), work).await
    }
}

/// Blocking work on a thread of its own, or here.
pub(crate) async fn blocking<T: Send + 'static>(
    inline: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if inline {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}
