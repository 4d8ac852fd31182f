//! A node's subscription to its server, which delivers the credentials and seeds (members to join) of the host pool,
//! the gossip group of all agents. It also delivers requests to act as a witness: to probe a suspect node for the
//! leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nomadd_client::Client;
use nomadd_gossip::hosts::{NodeCredentials, Probe, ProbeResult, ServerPush, WitnessReport};
use nomadd_rpc::connection::call;
use nomadd_rpc::{Acknowledged, Connection, Method, Network, Reachability, RpcError, encode};
use nomadd_runtime::Backoff;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::MembershipState;

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The delay after a rejection, which is how servers of release 0.1 respond.
const REFUSED_BACKOFF: Duration = Duration::from_secs(60);
/// The timeout for reporting a probe result. The server has no use for a later one.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of concurrent probes, and of attempts per probe.
const MAX_PROBES: usize = 64;
const MAX_ATTEMPTS: usize = 4;

/// The async task that holds the subscription.
pub(super) struct Subscriber {
    pub client: Client,
    pub connection: Arc<dyn Connection>,
    pub credentials: NodeCredentials,
    pub network: Network,
    pub membership: Arc<MembershipState>,
    /// Whether to use the credentials that the server pushes. False on an agent whose local server issues them.
    pub accepts_credentials: bool,
}

impl Subscriber {
    pub(super) async fn run(self) {
        let saved = self.membership.store.saved();
        if let Some(credentials) = saved.credentials.filter(|_| self.accepts_credentials) {
            self.membership.apply_credentials(credentials).await;
            self.membership.seeds.send_replace(saved.peers);
        }
        self.client.wait_until_registered().await;
        let random = &self.membership.runtime.random;
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(random, 0.5);
        loop {
            match self.serve().await {
                Ok(()) => backoff.reset(),
                Err(RpcError::Refused(reason)) => {
                    tracing::debug!(reason, "the server does not admit this node to the host pool");
                    sleep(REFUSED_BACKOFF + random.jitter(REFUSED_BACKOFF / 2)).await;
                    continue;
                }
                Err(_) => {}
            }
            backoff.sleep().await;
        }
    }

    /// Serves one subscription until it ends.
    async fn serve(&self) -> Result<(), RpcError> {
        let mut updates = self.connection.subscribe(Method::NodeGossip, encode(&self.credentials)?).await?;
        let mut probes = FuturesUnordered::new();
        loop {
            let push = tokio::select! {
                push = updates.next::<ServerPush>() => push,
                Some(()) = probes.next() => continue,
            };
            match push {
                None => return Ok(()),
                Some(Ok(ServerPush::Pool { credentials, seeds })) if self.accepts_credentials => {
                    if self.membership.pool.gossip().is_none() || self.membership.pool.credentials() != credentials {
                        self.membership.apply_credentials(credentials).await;
                    }
                    self.membership.seeds.send_replace(seeds);
                }
                Some(Ok(ServerPush::Probe { id, probe })) if probes.len() < MAX_PROBES => {
                    probes.push(self.probe_and_report(id, probe))
                }
                // Messages added by a later release are skipped too.
                Some(_) => {}
            }
        }
    }

    async fn probe_and_report(&self, id: u64, probe: Probe) {
        let report = WitnessReport { credentials: self.credentials, id, result: self.probe(&probe).await };
        drop(timeout(REPORT_TIMEOUT, call::<_, Acknowledged>(&*self.connection, Method::NodeWitness, &report)).await);
    }

    /// Probes an address; the first response decides.
    async fn probe(&self, probe: &Probe) -> Option<ProbeResult> {
        let millis = |count: u16| Duration::from_millis(count.into());
        let (address, deadline) = (&probe.address.to_string(), Instant::now() + millis(probe.timeout_ms));
        let attempt = |delay: u16| async move {
            sleep(millis(delay)).await;
            timeout_at(deadline, self.network.probe(address)).await.unwrap_or(Reachability::Unresponsive)
        };
        let mut attempts: FuturesUnordered<_> =
            probe.attempt_delays_ms.iter().copied().take(MAX_ATTEMPTS).map(attempt).collect();
        let mut result = None;
        while let Some(reachability) = attempts.next().await {
            match reachability {
                Reachability::Responsive => return Some(ProbeResult::Accepted),
                Reachability::PortClosed => return Some(ProbeResult::Refused),
                Reachability::Unresponsive => result = Some(ProbeResult::NoResponse),
                Reachability::Unknown => {}
            }
        }
        result
    }
}
