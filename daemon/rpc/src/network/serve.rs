//! Dispatches calls, subscriptions and tunnels (duplex byte streams that carry HTTP) to the service, after checking
//! format, region, role, size and the listener's limits.
//!
//! A multiplexed stream carries many small calls, each request or response as one `Part`. A `Budget` limits concurrent
//! calls and their buffered bytes.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame};
use hyper::body::Incoming;
use nomadd_runtime::TaskKind;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, StreamingService, UnaryService};
use tonic::{Status, Streaming};

use super::multiplex::{self, Part};
use super::stream::{StreamTunnel, outgoing_channel};
use super::wire::{self, RawCodec};
use super::{Limits, NetworkShared};
use crate::codec::{MAX_MESSAGE_BYTES, decode};
use crate::connection::{MAX_QUEUED_UPDATES, Service};
use crate::error::RpcError;
use crate::method::{Method, MethodKind};
use crate::peer::{Peer, Role};
use crate::tunnel::TunnelHello;

/// How long a multiplexed response may wait for queue space. After that the caller's own timeout ends the call.
const SEND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// The largest tunnel message. Each tunnel may buffer one incomplete message.
const MAX_TUNNEL_MESSAGE: usize = 64 << 10;

/// The request handler of a listener.
pub(crate) struct Dispatcher {
    shared: Arc<NetworkShared>,
    service: Arc<dyn Service>,
    node_budget: Budget,
    /// A separate budget for server-only methods, so that nodes cannot starve Raft.
    server_budget: Budget,
    stream_permits: Arc<Semaphore>,
    /// Subscriptions to services and variables have their own limit, so that they cannot keep a node from getting its
    /// allocations.
    watch_permits: Arc<Semaphore>,
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dispatcher")
    }
}

/// Limits on concurrent calls and their buffered requests.
struct Budget {
    calls: Arc<Semaphore>,
    /// Request bytes, in KiB.
    request_kib: Arc<Semaphore>,
}

impl Budget {
    fn new(limits: &Limits) -> Self {
        let [calls, request_kib] =
            [limits.max_calls, limits.max_request_bytes >> 10].map(|count| Arc::new(Semaphore::new(count)));
        Self { calls, request_kib }
    }

    /// Acquires a slot for a call, or fails with `Busy`.
    fn try_acquire(&self) -> Result<OwnedSemaphorePermit, RpcError> {
        Arc::clone(&self.calls).try_acquire_owned().map_err(|_| RpcError::Busy)
    }

    fn metered(&self, request: Request<Incoming>) -> (Request<MeteredBody>, BudgetPermit) {
        let budget_permit = BudgetPermit::default();
        let budget = Arc::clone(&self.request_kib);
        let request = request.map(|inner| MeteredBody {
            inner,
            prefix: Vec::new(),
            budget,
            budget_permit: Arc::clone(&budget_permit),
        });
        (request, budget_permit)
    }
}

fn refused_error(explanation: impl Into<String>) -> RpcError {
    RpcError::Refused(explanation.into())
}
fn security_error(reason: String) -> RpcError {
    RpcError::Security { address: String::new(), reason }
}

fn header<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Dispatcher {
    pub(crate) fn new(shared: Arc<NetworkShared>, service: Arc<dyn Service>) -> Self {
        let limits = &shared.config.limits;
        let (node_budget, server_budget) = (Budget::new(limits), Budget::new(limits));
        let stream_permits = Arc::new(Semaphore::new(limits.max_streams));
        let watch_permits = Arc::new(Semaphore::new(limits.max_watches));
        Self { shared, service, node_budget, server_budget, stream_permits, watch_permits }
    }

    /// The budget for a call. A client never uses the servers' budget, whichever method it names.
    fn budget(&self, peer: &Peer, method: Option<Method>) -> &Budget {
        let is_client = peer.identity.as_ref().is_some_and(|identity| identity.role == Role::Client);
        let uses_server_budget = !is_client && method.is_some_and(|method| !method.roles().contains(&Role::Client));
        if uses_server_budget { &self.server_budget } else { &self.node_budget }
    }

    /// Handles one HTTP/2 request.
    pub(crate) async fn handle_request(self: Arc<Self>, peer: Arc<Peer>, request: Request<Incoming>) -> Response<Body> {
        let address = peer.address;
        let result = match request.uri().path() {
            wire::CALL_PATH => self.call(peer, request).await,
            wire::MULTIPLEX_PATH => self.multiplexed_calls(peer, request).await,
            wire::SUBSCRIBE_PATH => self.subscribe(peer, request).await,
            wire::TUNNEL_PATH => self.tunnel(peer, request).await,
            _ => return Status::unimplemented("no such path").into_http(),
        };
        result.unwrap_or_else(|error| {
            self.log_rejection(address, &error);
            wire::to_status(&error).into_http()
        })
    }

    /// Logs a rejection, unless it is transient.
    fn log_rejection(&self, address: SocketAddr, error: &RpcError) {
        if !error.is_transient() {
            let explanation = match error {
                RpcError::Security { reason, .. } => reason.clone(),
                other => other.to_string(),
            };
            self.shared.log_limiter.warn(address.ip(), "call", &explanation);
        }
    }

    fn check_format(headers: &HeaderMap) -> Result<(), RpcError> {
        let format = header(headers, wire::FORMAT_HEADER);
        if format == wire::FORMAT_VERSION {
            return Ok(());
        }
        Err(refused_error(format!(
            "the caller uses RPC format {format:?} and this agent format {:?}: run the same or consecutive releases \
             on both",
            wire::FORMAT_VERSION
        )))
    }

    /// The method, if this peer may call it here.
    fn admit_request(&self, peer: &Peer, headers: &HeaderMap, kind: MethodKind) -> Result<Method, RpcError> {
        Self::check_format(headers)?;
        self.admit(peer, header(headers, wire::METHOD_HEADER), header(headers, wire::REGION_HEADER), kind)
    }

    fn admit(&self, peer: &Peer, name: &str, target_region: &str, kind: MethodKind) -> Result<Method, RpcError> {
        let method = Method::from_name(name).ok_or_else(|| {
            refused_error(format!("this release does not know the method {name:?}: upgrade servers first"))
        })?;
        if method.kind() != kind {
            return Err(refused_error(format!("{method} is a {:?}, not a {kind:?}", method.kind())));
        }
        let local_region = &self.shared.config.region;
        if target_region != &**local_region && !method.allows_cross_region() {
            return Err(security_error(format!(
                "this agent is in region {local_region}, but the caller wants region {target_region}: check the \
                 caller's region, server_join and retry_join"
            )));
        }
        if let Some(identity) = &peer.identity {
            if !method.roles().contains(&identity.role) {
                return Err(security_error(format!(
                    "a {} may not call {method}: set tls.cert_file of the caller to a certificate for \
                     server.{local_region}.nomad",
                    identity.role
                )));
            }
            if identity.region != *local_region && !method.allows_cross_region() {
                return Err(security_error(format!(
                    "the caller's certificate is for {}.{}.nomad and {method} is for region {local_region} only: \
                     check region and tls.cert_file of the caller",
                    identity.role, identity.region
                )));
            }
        }
        Ok(method)
    }

    async fn call(&self, peer: Arc<Peer>, request: Request<Incoming>) -> Result<Response<Body>, RpcError> {
        let method = self.admit_request(&peer, request.headers(), MethodKind::Call)?;
        let budget = self.budget(&peer, Some(method));
        let permit = budget.try_acquire()?;
        let (request, budget_permit) = budget.metered(request);
        let handler = CallHandler { service: Arc::clone(&self.service), peer, method, budget_permit };
        let mut grpc = Grpc::new(RawCodec)
            .max_decoding_message_size(method.request_limit())
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let result = timeout(self.shared.config.limits.call_timeout, grpc.unary(handler, request)).await;
        drop(permit);
        result.map_err(|_| RpcError::Timeout { address: "the server".to_owned() })
    }

    async fn multiplexed_calls(
        self: &Arc<Self>,
        peer: Arc<Peer>,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, RpcError> {
        Self::check_format(request.headers())?;
        let region = header(request.headers(), wire::REGION_HEADER).to_owned();
        let permit = Arc::clone(&self.stream_permits).try_acquire_owned().map_err(|_| RpcError::Busy)?;
        let handler = MultiplexHandler { dispatcher: Arc::clone(self), peer, region, permit: Some(permit) };
        let mut grpc = Grpc::new(RawCodec).max_decoding_message_size(multiplex::MAX_BATCH_BYTES);
        Ok(grpc.streaming(handler, request).await)
    }

    /// Handles one multiplexed call.
    async fn handle_part(&self, peer: &Peer, region: &str, request: &Part) -> Part {
        let call_timeout = self.shared.config.limits.call_timeout;
        let response = async {
            let name = std::str::from_utf8(&request.method_or_error).unwrap_or_default();
            let method = self
                .admit(peer, name, region, MethodKind::Call)
                .inspect_err(|error| self.log_rejection(peer.address, error))?;
            let result = timeout(call_timeout, self.service.call(peer, method, &request.body)).await;
            result.map_err(|_| RpcError::Timeout { address: "the server".to_owned() })?
        };
        response_part(request.call_id, response.await)
    }

    async fn subscribe(&self, peer: Arc<Peer>, request: Request<Incoming>) -> Result<Response<Body>, RpcError> {
        let method = self.admit_request(&peer, request.headers(), MethodKind::Subscription)?;
        let semaphore = if method == Method::NodeWatch { &self.watch_permits } else { &self.stream_permits };
        let permit = Arc::clone(semaphore).try_acquire_owned().map_err(|_| RpcError::Busy)?;
        let (request, budget_permit) = self.budget(&peer, Some(method)).metered(request);
        let handler =
            SubscribeHandler { service: Arc::clone(&self.service), peer, method, budget_permit, permit: Some(permit) };
        let mut grpc = Grpc::new(RawCodec)
            .max_decoding_message_size(method.request_limit())
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let opened = timeout(self.shared.config.limits.call_timeout, grpc.server_streaming(handler, request)).await;
        opened.map_err(|_| RpcError::Timeout { address: "the server".to_owned() })
    }

    async fn tunnel(self: &Arc<Self>, peer: Arc<Peer>, request: Request<Incoming>) -> Result<Response<Body>, RpcError> {
        Self::check_format(request.headers())?;
        let local_region = &self.shared.config.region;
        let target_region = header(request.headers(), wire::REGION_HEADER);
        if target_region != &**local_region {
            return Err(security_error(format!(
                "this agent is in region {local_region}, but the caller wants region {target_region}: check the \
                 caller's region and server addresses"
            )));
        }
        let permit = Arc::clone(&self.stream_permits).try_acquire_owned().map_err(|_| RpcError::Busy)?;
        let handler = TunnelHandler { dispatcher: Arc::clone(self), peer, permit: Some(permit) };
        let mut grpc = Grpc::new(RawCodec).max_decoding_message_size(MAX_TUNNEL_MESSAGE);
        let opened = timeout(self.shared.config.limits.call_timeout, grpc.streaming(handler, request)).await;
        opened.map_err(|_| RpcError::Timeout { address: "the server".to_owned() })
    }
}

/// The share of the byte budget that a request holds until it has been handled.
type BudgetPermit = Arc<Mutex<Option<OwnedSemaphorePermit>>>;

/// A request body that reserves its declared size from the budget before it is read.
struct MeteredBody {
    inner: Incoming,
    /// gRPC's message prefix: a flag and the length. The budget is charged once it is complete.
    prefix: Vec<u8>,
    budget: Arc<Semaphore>,
    budget_permit: BudgetPermit,
}

const GRPC_PREFIX_SIZE: usize = 5;
/// Requests up to this size are limited only by the call count, so that an exhausted byte budget cannot block
/// heartbeats.
const MAX_UNMETERED_BYTES: u32 = 64 << 10;

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Some(frame) = ready!(Pin::new(&mut this.inner).poll_frame(cx)) else { return Poll::Ready(None) };
        let frame = frame.map_err(|error| Status::unavailable(error.to_string()))?;
        if this.prefix.len() < GRPC_PREFIX_SIZE
            && let Some(data) = frame.data_ref()
        {
            this.prefix.extend(data.chunk().iter().take(GRPC_PREFIX_SIZE - this.prefix.len()));
            if let [_, a, b, c, d] = *this.prefix {
                let size = u32::from_be_bytes([a, b, c, d]).min(u32::try_from(MAX_MESSAGE_BYTES).unwrap_or(u32::MAX));
                if size > MAX_UNMETERED_BYTES {
                    let permit = Arc::clone(&this.budget).try_acquire_many_owned((size >> 10) + 1);
                    let permit = permit.map_err(|_| wire::to_status(&RpcError::Busy))?;
                    *this.budget_permit.lock().unwrap_or_else(PoisonError::into_inner) = Some(permit);
                }
            }
        }
        Poll::Ready(Some(Ok(frame)))
    }
    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }
}

type ResponseFuture<T> = BoxFuture<'static, Result<tonic::Response<T>, Status>>;

struct CallHandler {
    service: Arc<dyn Service>,
    peer: Arc<Peer>,
    method: Method,
    budget_permit: BudgetPermit,
}

impl UnaryService<Bytes> for CallHandler {
    type Response = Bytes;
    type Future = ResponseFuture<Bytes>;
    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (service, peer, method) = (Arc::clone(&self.service), Arc::clone(&self.peer), self.method);
        let budget_permit = Arc::clone(&self.budget_permit);
        Box::pin(async move {
            let reply = service.call(&peer, method, request.get_ref()).await;
            drop(budget_permit);
            reply.map(|bytes| tonic::Response::new(Bytes::from(bytes))).map_err(|error| wire::to_status(&error))
        })
    }
}

fn response_part(call_id: u32, result: Result<Vec<u8>, RpcError>) -> Part {
    let (tag, body) = match result {
        Ok(bytes) => ("", bytes),
        Err(error) => {
            let (tag, text) = wire::encode_error(&error);
            (tag, text.into_bytes())
        }
    };
    Part { call_id, method_or_error: Bytes::from_static(tag.as_bytes()), body: body.into() }
}

struct MultiplexHandler {
    dispatcher: Arc<Dispatcher>,
    peer: Arc<Peer>,
    region: String,
    permit: Option<OwnedSemaphorePermit>,
}

impl StreamingService<Bytes> for MultiplexHandler {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = ResponseFuture<Self::ResponseStream>;
    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let (dispatcher, peer, permit) = (Arc::clone(&self.dispatcher), Arc::clone(&self.peer), self.permit.take());
        let (responses, messages) = multiplex::outgoing();
        let region: Arc<str> = self.region.as_str().into();
        let tasks = dispatcher.shared.runtime.tasks.clone();
        drop(tasks.clone().spawn(TaskKind::RpcStream, async move {
            let mut incoming = request.into_inner();
            while let Ok(Some(message)) = incoming.message().await {
                for part in multiplex::parts(message) {
                    // A malformed request ends the whole stream.
                    let Some(part) = part else { return };
                    let method = std::str::from_utf8(&part.method_or_error).ok().and_then(Method::from_name);
                    let Ok(permit) = dispatcher.budget(&peer, method).try_acquire() else {
                        let _caller_disconnected =
                            responses.send(response_part(part.call_id, Err(RpcError::Busy))).await;
                        continue;
                    };
                    let (dispatcher, peer, region) = (Arc::clone(&dispatcher), Arc::clone(&peer), Arc::clone(&region));
                    let responses = responses.clone();
                    drop(tasks.spawn(TaskKind::RpcStream, async move {
                        tokio::select! {
                            reply = dispatcher.handle_part(&peer, &region, &part) => {
                                // A caller that does not read its responses must not hold slots for long.
                                drop(timeout(SEND_TIMEOUT, responses.send(reply)).await);
                            }
                            // Cancel the call when the caller disconnects, so that it does not dequeue an evaluation
                            // that no worker receives.
                            () = responses.closed() => {}
                        }
                        drop(permit);
                    }));
                }
            }
        }));
        let messages = messages.map(move |bytes| {
            let _permit_held_by_stream = &permit;
            Ok(bytes)
        });
        Box::pin(std::future::ready(Ok(tonic::Response::new(messages.boxed()))))
    }
}

struct SubscribeHandler {
    service: Arc<dyn Service>,
    peer: Arc<Peer>,
    method: Method,
    budget_permit: BudgetPermit,
    permit: Option<OwnedSemaphorePermit>,
}

impl ServerStreamingService<Bytes> for SubscribeHandler {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = ResponseFuture<Self::ResponseStream>;
    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (service, peer, method) = (Arc::clone(&self.service), Arc::clone(&self.peer), self.method);
        let (budget_permit, permit) = (Arc::clone(&self.budget_permit), self.permit.take());
        Box::pin(async move {
            let (updates, receiver) = mpsc::channel(MAX_QUEUED_UPDATES);
            let opened = service.subscribe(&peer, method, request.get_ref(), updates).await;
            drop(budget_permit);
            opened.map_err(|error| wire::to_status(&error))?;
            let messages = ReceiverStream::new(receiver).map(move |bytes| {
                let _permit_held_by_stream = &permit;
                Ok(Bytes::from(bytes))
            });
            Ok(tonic::Response::new(messages.boxed()))
        })
    }
}

struct TunnelHandler {
    dispatcher: Arc<Dispatcher>,
    peer: Arc<Peer>,
    permit: Option<OwnedSemaphorePermit>,
}

impl TunnelHandler {
    async fn open(
        dispatcher: &Dispatcher,
        peer: &Peer,
        mut incoming: Streaming<Bytes>,
    ) -> Result<super::stream::Outgoing, RpcError> {
        let hello = incoming.message().await.map_err(|status| refused_error(status.message()))?;
        let hello: TunnelHello = decode(&hello.unwrap_or_default())?;
        let local_region = &dispatcher.shared.config.region;
        if let Some(identity) = &peer.identity
            && identity.region != *local_region
            && (identity.role, hello) != (Role::Server, TunnelHello::Http)
        {
            return Err(security_error(format!(
                "the caller's certificate is for {}.{}.nomad, but this agent is in region {local_region}: check the \
                 caller's region and tls.cert_file",
                identity.role, identity.region
            )));
        }
        let (sender, receiver) = outgoing_channel();
        dispatcher.service.tunnel(peer, hello, Box::new(StreamTunnel::new(incoming, sender))).await?;
        Ok(receiver)
    }
}

impl StreamingService<Bytes> for TunnelHandler {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = ResponseFuture<Self::ResponseStream>;
    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let (dispatcher, peer, permit) = (Arc::clone(&self.dispatcher), Arc::clone(&self.peer), self.permit.take());
        Box::pin(async move {
            let opened = Self::open(&dispatcher, &peer, request.into_inner()).await;
            let receiver = opened.map_err(|error| wire::to_status(&error))?;
            let messages = ReceiverStream::new(receiver).map(move |bytes| {
                let _permit_held_by_stream = &permit;
                Ok(bytes)
            });
            Ok(tonic::Response::new(messages.boxed()))
        })
    }
}
