//! The event loop that owns the core, a gossip member's I/O-free state machine. It feeds in datagrams, commands and
//! timers, and performs the resulting actions.
//!
//! Other async tasks reach the core by sending it a closure (`PoolState::with_core`), and read the member list from a
//! copy that the loop publishes. The loop also persists the peers' addresses and the generation, a number that must
//! increase with every restart.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use super::{Completion, LoopCommand, MemberView, PoolState, dial, persist};
use crate::core::{Action, Core, ExchangeOutcome, MAX_PACKET_BYTES, Now};
use crate::member::Status;
use crate::seal::{DATAGRAM_AAD, open, seal};

/// The maximum number of concurrent member list exchanges over TCP in the background.
const MAX_EXCHANGES: usize = 16;
/// How many datagrams are read before the loop yields to other work.
const MAX_DATAGRAM_BATCH: usize = 64;
/// The delay between a change of the member list and writing the peers file.
const PERSIST_DELAY: Duration = Duration::from_secs(2);
/// The minimum interval between publications of a large member list.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);
/// Lists up to this length are published on every change.
const MAX_SMALL_POOL_SIZE: usize = 100;

/// The state owned by the event loop.
pub struct EventLoop {
    pub core: Core,
    pub shared: Arc<PoolState>,
    pub socket: UdpSocket,
    pub commands: mpsc::Receiver<LoopCommand>,
    pub started_at: Instant,
}

impl EventLoop {
    /// Runs until it is cancelled.
    pub async fn run(mut self) {
        let exchange_permits = Arc::new(Semaphore::new(MAX_EXCHANGES));
        let mut buffer = vec![0; 2 * MAX_PACKET_BYTES];
        let (mut published_revision, mut published_at) = (0, self.started_at);
        let mut persister = PeerPersister { revision: 0, deadline: None };
        let mut completion: Option<Completion> = None;
        loop {
            let revision = self.core.member_table().revision();
            let mut wake_at = self.core.next_deadline().map_or_else(far_future, |at| self.started_at + at);
            if revision != published_revision {
                if self.core.member_table().len() <= MAX_SMALL_POOL_SIZE || published_at.elapsed() >= PUBLISH_INTERVAL {
                    (published_revision, published_at) = (revision, Instant::now());
                    self.publish(revision);
                } else {
                    wake_at = wake_at.min(published_at + PUBLISH_INTERVAL);
                }
            }
            if let Some(complete) = completion.take() {
                complete();
            }
            wake_at = wake_at.min(persister.persist_if_due(&self, revision).unwrap_or_else(far_future));
            tokio::select! {
                received = self.socket.recv_from(&mut buffer) => self.handle_received(received, &mut buffer),
                command = self.commands.recv() => match command {
                    Some(command) => {
                        let now = self.now();
                        completion = Some(command(&mut self.core, now));
                    }
                    None => return,
                },
                () = sleep_until(wake_at) => {
                    // After a stall, handle the packets that arrived before the overdue timers.
                    self.handle_queued_datagrams(&mut buffer);
                    let now = self.now();
                    self.core.tick(now);
                }
            }
            self.perform_actions(&exchange_permits);
            *self.shared.core_stats.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = (
                self.core.dropped_packets(),
                self.core.suspicion_count(),
                self.core.name_conflict().map(str::to_owned),
            );
        }
    }

    fn now(&self) -> Now {
        Now { monotonic: self.started_at.elapsed(), wall: self.shared.runtime.clock.now() }
    }

    fn handle_received(&mut self, received: io::Result<(usize, SocketAddr)>, buffer: &mut [u8]) {
        match received {
            Ok((length, _)) => {
                self.handle_datagram(buffer.get(..length).unwrap_or_default());
                self.handle_queued_datagrams(buffer);
            }
            Err(error) => tracing::debug!(%error, "cannot receive a gossip packet"),
        }
    }

    fn handle_queued_datagrams(&mut self, buffer: &mut [u8]) {
        for _ in 0..MAX_DATAGRAM_BATCH {
            let Ok((length, _)) = self.socket.try_recv_from(buffer) else { return };
            self.handle_datagram(buffer.get(..length).unwrap_or_default());
        }
    }

    fn handle_datagram(&mut self, packet: &[u8]) {
        self.shared.counters.record_received();
        if packet.len() > MAX_PACKET_BYTES {
            return self.shared.counters.record_oversized();
        }
        match open(self.shared.keyring.as_ref(), DATAGRAM_AAD, packet) {
            Ok(packet) => {
                let now = self.now();
                self.core.handle_packet(now, &packet);
            }
            Err(error) => self.shared.counters.record_decrypt_error(error),
        }
    }

    fn perform_actions(&mut self, exchange_permits: &Arc<Semaphore>) {
        for action in self.core.take_actions() {
            match action {
                Action::Send { to, packet } => {
                    let sealed = seal(self.shared.keyring.as_ref(), DATAGRAM_AAD, &packet);
                    match sealed.map(|packet| self.socket.try_send_to(&packet, to)) {
                        Some(Ok(_)) => self.shared.counters.record_sent(),
                        // A full send buffer counts as packet loss.
                        Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                            self.shared.counters.record_overload()
                        }
                        Some(Err(error)) => tracing::debug!(%to, %error, "cannot send a gossip packet"),
                        None => tracing::warn!(
                            "cannot encrypt a gossip packet: the system's random number generator failed"
                        ),
                    }
                }
                Action::Exchange { to, reason, request } => {
                    let Ok(permit) = Arc::clone(exchange_permits).try_acquire_owned() else {
                        self.shared.counters.record_overload();
                        continue;
                    };
                    let shared = Arc::clone(&self.shared);
                    self.shared.spawn(async move {
                        let _permit = permit;
                        match dial::exchange(&shared, to, reason, request).await {
                            Ok(ExchangeOutcome::Done) => {}
                            Ok(outcome) => {
                                tracing::debug!(%to, ?reason, ?outcome, "a member list exchange was not completed")
                            }
                            Err(error) => tracing::debug!(%to, ?reason, %error, "cannot reach a member"),
                        }
                    });
                }
                Action::PersistGeneration { generation } => {
                    if let Some(directory) = self.shared.directory.clone() {
                        let blocking_pool = self.shared.runtime.blocking_pool.clone();
                        self.shared.spawn(async move {
                            let result =
                                blocking_pool.run(move || persist::persist_generation(&directory, generation)).await;
                            if !matches!(result, Ok(Ok(()))) {
                                tracing::warn!("cannot persist the gossip generation");
                            }
                        });
                    }
                }
                Action::Warn(warning) => tracing::warn!("{warning}"),
            }
        }
    }

    fn publish(&self, revision: u64) {
        let members = self.core.member_table().members();
        let mut counts = BTreeMap::<Status, usize>::new();
        for member in &members {
            *counts.entry(member.status).or_default() += 1;
        }
        let name = &self.core.identity().name;
        let own_index = members.iter().position(|member| member.name == *name).unwrap_or_default();
        self.shared.view.store(Arc::new(MemberView { members, counts, own_index }));
        self.shared.changes.send_replace(revision);
    }
}

fn far_future() -> Instant {
    Instant::now() + Duration::from_secs(3600)
}

/// Writes the peers file shortly after the member list changes.
struct PeerPersister {
    revision: u64,
    deadline: Option<Instant>,
}

impl PeerPersister {
    fn persist_if_due(&mut self, event_loop: &EventLoop, revision: u64) -> Option<Instant> {
        let directory = event_loop.shared.directory.clone()?;
        if self.revision != revision && self.deadline.is_none() {
            self.deadline = Some(Instant::now() + PERSIST_DELAY);
        }
        let deadline = self.deadline?;
        if deadline > Instant::now() || event_loop.core.has_left() {
            return Some(deadline).filter(|_| !event_loop.core.has_left());
        }
        (self.revision, self.deadline) = (revision, None);
        let peers: Vec<_> = event_loop
            .core
            .live_peers()
            .into_iter()
            .take(persist::MAX_PEERS)
            .map(|identity| identity.address)
            .collect();
        // If all other members have failed, keep the old file: those are still the peers to try.
        if !peers.is_empty() {
            let shared = Arc::clone(&event_loop.shared);
            event_loop.shared.spawn(async move {
                let _guard = shared.persist_lock.lock().await;
                if shared.with_core(|core, _| core.has_left()).await != Some(false) {
                    return;
                }
                if !matches!(
                    shared.runtime.blocking_pool.run(move || persist::persist_peers(&directory, &peers)).await,
                    Ok(Ok(()))
                ) {
                    tracing::warn!("cannot persist the list of gossip peers");
                }
            });
        }
        None
    }
}
