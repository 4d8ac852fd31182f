//! The simulated network: calls and streams between hosts are delayed, lost, duplicated or cut off, in one or both
//! directions.
//!
//! It replaces sockets at `nomadd_rpc::Connection`. The code above that trait is real on both sides; the layers below
//! it (HTTP/2, TLS) have their own tests. It also checks the invariants that only messages show.
//!
//! A `Mutant` is a deliberate defect that the simulation must detect. A "token" identifies one delivery of an
//! evaluation to a scheduler worker; `token >> 40` is the Raft term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_model::{EvaluationId, SharedStr};
use nomadd_raft::{Peers, Server, ServerId};
use nomadd_rpc::{
    Connection, Dial, EvaluationAckRequest, EvaluationDequeueRequest, EvaluationDequeueResponse, Method,
    NodeAllocationUpdateRequest, NodeAllocationUpdateResponse, Peer, RpcError, Service, Tunnel, TunnelHello,
    UpdateStream, decode, encode,
};
use serde::Serialize;
use tokio::sync::mpsc;

use super::mutant::Mutant;
use super::nemesis::ExtraFaults;
use super::random::{Random, Trace};
use super::tamper;

/// The timeout of a call to an unresponsive host.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Per thousand node update batches, how many are redelivered late, even on a healthy network.
const LATE_REDELIVERY_RATE: u64 = 50;

/// One run of a host, from its start until it crashes.
#[derive(Clone, Debug)]
pub struct Incarnation(Arc<AtomicBool>);

impl Incarnation {
    pub fn start() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }
    pub fn end(&self) {
        self.0.store(false, Ordering::SeqCst);
    }
    pub fn is_alive(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

#[derive(Clone)]
struct Listener {
    service: Arc<dyn Service>,
    incarnation: Incarnation,
}

/// A delivered evaluation, as the messages show it.
#[derive(Clone, Debug)]
struct Delivery {
    job: (SharedStr, SharedStr),
    token: u64,
    worker: u64,
    expires_at: tokio::time::Instant,
}

/// The network of all hosts.
pub struct Net {
    listeners: Mutex<BTreeMap<String, Listener>>,
    cut_links: Mutex<BTreeSet<(String, String)>>,
    slow_hosts: Mutex<BTreeSet<String>>,
    deliveries: Mutex<BTreeMap<EvaluationId, Delivery>>,
    /// The newest token of each term.
    newest_tokens: Mutex<BTreeMap<u64, u64>>,
    mutant_replay_cache: Mutex<BTreeMap<String, Vec<u8>>>,
    /// The ID and address that each server last announced, by name.
    pub announced_servers: Mutex<BTreeMap<String, (ServerId, Server)>>,
    pub violations: Mutex<Vec<String>>,
    /// Per thousand messages, how many are lost or duplicated.
    pub loss_rate: AtomicU64,
    pub duplicate_rate: AtomicU64,
    /// The longest delay, in ms.
    pub max_delay_ms: AtomicU64,
    /// The voter and the candidate of the first vote request that got a response since this was last cleared.
    pub last_vote: Mutex<Option<(String, String)>>,
    pub random: Random,
    pub trace: Trace,
    pub extra_faults: ExtraFaults,
    pub mutant: Option<Mutant>,
    /// Mutants act only after the cluster has formed.
    pub mutant_armed: AtomicBool,
}

impl std::fmt::Debug for Net {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Net")
    }
}

impl Net {
    pub fn new(random: Random, trace: Trace, extra_faults: ExtraFaults, mutant: Option<Mutant>) -> Arc<Self> {
        Arc::new(Self {
            listeners: Mutex::default(),
            cut_links: Mutex::default(),
            slow_hosts: Mutex::default(),
            deliveries: Mutex::default(),
            newest_tokens: Mutex::default(),
            mutant_replay_cache: Mutex::default(),
            announced_servers: Mutex::default(),
            violations: Mutex::default(),
            loss_rate: AtomicU64::new(0),
            duplicate_rate: AtomicU64::new(0),
            max_delay_ms: AtomicU64::new(3),
            last_vote: Mutex::default(),
            random,
            trace,
            extra_faults,
            mutant,
            mutant_armed: AtomicBool::new(false),
        })
    }
    pub fn listen(&self, address: &str, service: Arc<dyn Service>, incarnation: &Incarnation) {
        self.listeners
            .lock()
            .unwrap()
            .insert(address.to_owned(), Listener { service, incarnation: incarnation.clone() });
    }
    pub fn close(&self, address: &str) {
        self.listeners.lock().unwrap().remove(address);
    }
    pub fn cut_link(&self, from: &str, to: &str) {
        self.cut_links.lock().unwrap().insert((from.to_owned(), to.to_owned()));
    }
    pub fn clear_faults(&self) {
        self.cut_links.lock().unwrap().clear();
        self.slow_hosts.lock().unwrap().clear();
        self.loss_rate.store(0, Ordering::SeqCst);
        self.duplicate_rate.store(0, Ordering::SeqCst);
        self.max_delay_ms.store(3, Ordering::SeqCst);
    }
    pub fn slow_down(&self, address: &str) {
        self.slow_hosts.lock().unwrap().insert(address.to_owned());
    }
    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.cut_links.lock().unwrap().contains(&(from.to_owned(), to.to_owned()))
    }
    /// Whether a server listens at an address and is reachable in both directions.
    pub fn is_reachable(&self, from: &str, to: &str) -> bool {
        self.listeners.lock().unwrap().contains_key(to) && !self.is_cut(from, to) && !self.is_cut(to, from)
    }
    fn is_mutant_active(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant) && self.mutant_armed.load(Ordering::SeqCst)
    }
    /// A link from one host to another, for one incarnation of the first.
    pub fn link(self: &Arc<Self>, from: &str, incarnation: &Incarnation, to: &str) -> Arc<Link> {
        Arc::new(Link {
            net: Arc::clone(self),
            from: from.to_owned(),
            to: to.to_owned(),
            incarnation: incarnation.clone(),
        })
    }

    /// Called when the leader of a term steps down or resumes. It then forgets outstanding evaluations and rejects
    /// their tokens.
    pub fn leadership_changed(&self, term: u64) {
        self.deliveries.lock().unwrap().retain(|_, delivery| delivery.token >> 40 != term);
    }

    /// A worker that dequeues holds no evaluation, so the one that it had may be delivered to another.
    fn observe_request(&self, method: Method, request: &[u8]) {
        if method == Method::EvaluationDequeue
            && let Ok(EvaluationDequeueRequest { worker, .. }) = decode(request)
            && worker != 0
        {
            self.deliveries.lock().unwrap().retain(|_, delivery| delivery.worker != worker);
        }
    }

    /// Tracks which worker holds which evaluation. Under uninterrupted leadership a job has at most one evaluation in
    /// flight. Tokens increase throughout a term, so a token from before an interruption is never reissued.
    fn observe_response(&self, method: Method, request: &[u8], response: &[u8]) {
        let mut deliveries = self.deliveries.lock().unwrap();
        match method {
            Method::EvaluationDequeue => {
                let Ok(EvaluationDequeueResponse { evaluation: Some(evaluation), token, .. }) = decode(response) else {
                    return;
                };
                let now = tokio::time::Instant::now();
                let (term, job) = (token >> 40, (evaluation.namespace.clone(), evaluation.job_id.clone()));
                let newest = self.newest_tokens.lock().unwrap().insert(term, token).unwrap_or(0);
                if token <= newest {
                    let text = format!("token {token} was issued after token {newest} of the same term");
                    self.violations.lock().unwrap().push(text);
                }
                let conflicting = deliveries
                    .iter()
                    .find(|(_, delivery)| {
                        delivery.job == job && delivery.token >> 40 == term && delivery.expires_at > now
                    })
                    .map(|(id, delivery)| (*id, delivery.token));
                if let Some((conflicting, old_token)) = conflicting {
                    self.violations.lock().unwrap().push(format!(
                        "two evaluations of job {} are in flight: {} with token {old_token} and {} with token {token}",
                        job.1,
                        conflicting.short(),
                        evaluation.id.short()
                    ));
                }
                // Shorter than the broker's nack timeout.
                let expires_at = now + Duration::from_secs(8);
                let worker = decode(request).map_or(0, |request: EvaluationDequeueRequest| request.worker);
                deliveries.insert(evaluation.id, Delivery { job, token, worker, expires_at });
            }
            Method::EvaluationAck | Method::EvaluationNack => {
                if let Ok(EvaluationAckRequest { id, token }) = decode(request)
                    && deliveries.get(&id).is_some_and(|delivery| delivery.token == token)
                {
                    deliveries.remove(&id);
                }
            }
            _ => {}
        }
    }
}

/// The dialer of one host.
#[derive(Debug)]
pub struct HostDialer {
    pub net: Arc<Net>,
    pub address: String,
    pub incarnation: Incarnation,
}
impl Peers for HostDialer {
    fn connection(&self, server: &Server, _: bool) -> Arc<dyn Connection> {
        self.net.link(&self.address, &self.incarnation, &server.address)
    }
}
impl Dial for HostDialer {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        self.net.link(&self.address, &self.incarnation, address)
    }
}

/// One direction between two hosts.
#[derive(Debug)]
pub struct Link {
    net: Arc<Net>,
    from: String,
    to: String,
    incarnation: Incarnation,
}

impl Link {
    /// Subscribes directly on this link.
    pub async fn subscribe_to(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError> {
        Connection::subscribe(self, method, request).await
    }
}

/// The wire form of a follower's response to an append.
#[derive(Serialize)]
enum AppendResponse {
    #[serde(rename = "Yes")]
    Success(&'static str),
}

impl Link {
    async fn time_out(&self) -> RpcError {
        tokio::time::sleep(CALL_TIMEOUT).await;
        RpcError::Unresponsive { address: self.to.clone() }
    }
    /// Delays a message, and returns whether it arrives.
    async fn deliver(&self, from: &str, to: &str) -> bool {
        let (net, max_delay_ms) = (&self.net, self.net.max_delay_ms.load(Ordering::SeqCst));
        let mut delay_us = 100 + net.random.below(900);
        if net.random.chance_per_thousand(100) {
            delay_us += net.random.below(max_delay_ms * 1000);
        }
        if net.slow_hosts.lock().unwrap().contains(from) {
            delay_us += 20_000 + net.random.below(180_000);
        }
        let lost = net.random.chance_per_thousand(net.loss_rate.load(Ordering::SeqCst));
        tokio::time::sleep(Duration::from_micros(delay_us)).await;
        !lost && !net.is_cut(from, to)
    }
    fn find_listener(&self) -> Result<Listener, RpcError> {
        let found = self.net.listeners.lock().unwrap().get(&self.to).cloned();
        found.ok_or_else(|| RpcError::ConnectionRefused { address: self.to.clone() })
    }

    /// Applies the mutant to a request in transit, which yields a changed request or an immediate response.
    fn mutate(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, Vec<u8>> {
        let net = &self.net;
        let should_mutate = || net.random.chance_per_thousand(200);
        match (net.mutant.filter(|mutant| net.is_mutant_active(*mutant)), method) {
            (Some(Mutant::AppendUnwritten), Method::RaftAppend) if tamper::has_entries(&request) && should_mutate() => {
                Err(encode(&AppendResponse::Success("Done")).unwrap())
            }
            (
                Some(mutant @ (Mutant::ClockInApply | Mutant::SkippedEntry | Mutant::AppliedTwice)),
                Method::RaftAppend,
            ) => {
                let clock = 1_900_000_000_000_000_000 + net.random.below(1 << 40) as i64;
                Ok(tamper::alter_append(&request, mutant, clock, should_mutate))
            }
            (Some(Mutant::DroppedStatus), Method::NodeUpdateAllocations) if should_mutate() => {
                Err(encode(&NodeAllocationUpdateResponse { index: 1, ..Default::default() }).unwrap())
            }
            _ => Ok(request),
        }
    }

    /// Delivers a node's update again through another server, possibly after newer updates.
    fn redeliver_late(&self, request: Vec<u8>) {
        let (net, from, delay) =
            (Arc::clone(&self.net), self.from.clone(), self.net.random.duration_between_ms(0, 3000));
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let listeners: Vec<Listener> = net.listeners.lock().unwrap().values().cloned().collect();
            if !listeners.is_empty() {
                let listener = net.random.pick(&listeners).clone();
                let _response =
                    listener.service.call(&Peer::in_process(), Method::NodeUpdateAllocations, &request).await;
                net.trace.hash_bytes(format!("{from} again").as_bytes());
            }
        });
    }

    async fn serve(net: Arc<Net>, listener: Listener, from: String, method: Method, request: Vec<u8>) -> CallResult {
        let peer = Peer::in_process();
        net.observe_request(method, &request);
        let response = listener.service.call(&peer, method, &request).await;
        if let Ok(response) = &response {
            net.observe_response(method, &request, response);
            if method == Method::NodeUpdateAllocations && net.is_mutant_active(Mutant::ReorderedStatus) {
                let previous = net.mutant_replay_cache.lock().unwrap().insert(from.clone(), request.clone());
                if let Some(previous) = previous
                    .filter(|previous| updates_overlap(previous, &request) && net.random.chance_per_thousand(300))
                {
                    let unnumbered = NodeAllocationUpdateRequest { sequence: 0, ..decode(&previous).unwrap() };
                    let _response = listener.service.call(&peer, method, &encode(&unnumbered).unwrap()).await;
                }
            }
        }
        response
    }
}

type CallResult = Result<Vec<u8>, RpcError>;

/// Whether both updates concern the same allocation.
fn updates_overlap(before: &[u8], after: &[u8]) -> bool {
    let ids = |bytes: &[u8]| {
        let request = decode::<NodeAllocationUpdateRequest>(bytes).unwrap_or_default();
        request.updates.into_iter().map(|update| update.id).collect::<BTreeSet<_>>()
    };
    !ids(before).is_disjoint(&ids(after))
}

/// Whether a method may be delivered twice, as after a lost response.
const fn is_idempotent(method: Method) -> bool {
    matches!(
        method,
        Method::RaftAppend
            | Method::RaftVote
            | Method::RaftPreVote
            | Method::NodeRegister
            | Method::NodeHeartbeat
            | Method::NodeUpdateAllocations
            | Method::ReadIndex
    )
}

#[async_trait::async_trait]
impl Connection for Link {
    async fn call(&self, method: Method, request: Vec<u8>) -> CallResult {
        let net = &self.net;
        // Snapshots contain randomly generated keys, so their compressed size differs between runs.
        let size = |bytes: &[u8]| if method == Method::RaftSnapshot { 0 } else { bytes.len() };
        if !self.incarnation.is_alive() {
            return Err(self.time_out().await);
        }
        if !self.deliver(&self.from, &self.to).await {
            return Err(self.time_out().await);
        }
        let listener = self.find_listener()?;
        net.trace.hash_bytes(format!("{}>{} {method:?} {}", self.from, self.to, size(&request)).as_bytes());
        let request = match self.mutate(method, request) {
            Ok(request) => request,
            Err(response) => return Ok(response),
        };
        if net.is_mutant_active(Mutant::DuplicateEvaluation) && method == Method::EvaluationDequeue {
            let cached = net.mutant_replay_cache.lock().unwrap().remove(&self.to);
            if let Some(cached) = cached {
                net.observe_response(method, &request, &cached);
                return Ok(cached);
            }
        }
        let incarnation = listener.incarnation.clone();
        let mut duplicate =
            is_idempotent(method) && net.random.chance_per_thousand(net.duplicate_rate.load(Ordering::SeqCst));
        if method == Method::NodeUpdateAllocations
            && (duplicate || net.random.chance_per_thousand(LATE_REDELIVERY_RATE))
        {
            duplicate = false;
            self.redeliver_late(request.clone());
        }
        let serve = |listener: Listener| {
            tokio::spawn(Self::serve(Arc::clone(net), listener, self.from.clone(), method, request.clone()))
        };
        let pending_response = serve(listener.clone());
        if duplicate {
            drop(serve(listener));
        }
        let result = pending_response.await;
        if !incarnation.is_alive() || !self.deliver(&self.to, &self.from).await || !self.incarnation.is_alive() {
            return Err(self.time_out().await);
        }
        let response =
            result.map_err(|_| RpcError::ConnectionLost { address: self.to.clone(), reason: "it ended".into() })??;
        net.trace.hash_bytes(format!("{}<{} {method:?} {}", self.from, self.to, size(&response)).as_bytes());
        match method {
            Method::EvaluationDequeue if net.is_mutant_active(Mutant::DuplicateEvaluation) && response.len() > 40 => {
                net.mutant_replay_cache.lock().unwrap().insert(self.to.clone(), response.clone());
            }
            Method::RaftVote if net.last_vote.lock().unwrap().is_none() => {
                *net.last_vote.lock().unwrap() = Some((self.to.clone(), self.from.clone()));
            }
            _ => {}
        }
        Ok(response)
    }

    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError> {
        if !self.incarnation.is_alive() || !self.deliver(&self.from, &self.to).await {
            return Err(self.time_out().await);
        }
        let listener = self.find_listener()?;
        let (sender, mut pushed) = mpsc::channel(16);
        listener.service.subscribe(&Peer::in_process(), method, &request, sender).await?;
        let (relay, receiver) = mpsc::channel(16);
        let (net, from, to, incarnation) =
            (Arc::clone(&self.net), self.from.clone(), self.to.clone(), self.incarnation.clone());
        let link = net.link(&from, &incarnation, &to);
        tokio::spawn(async move {
            loop {
                let message = tokio::time::timeout(Duration::from_millis(500), pushed.recv()).await;
                if !incarnation.is_alive() || !listener.incarnation.is_alive() {
                    return;
                }
                match message {
                    Ok(None) => return,
                    // A stream behaves like TCP: delayed messages arrive, and a cut ends it.
                    Ok(Some(message)) => {
                        if !link.deliver(&to, &from).await && net.is_cut(&to, &from)
                            || relay.send(message).await.is_err()
                        {
                            return;
                        }
                    }
                    Err(_) if net.is_cut(&to, &from) || net.is_cut(&from, &to) => return,
                    Err(_) => {}
                }
            }
        });
        Ok(UpdateStream::new(receiver))
    }

    async fn tunnel(&self, _: TunnelHello) -> Result<Tunnel, RpcError> {
        Err(RpcError::Busy)
    }
}
