//! A dialled connection: calls, subscriptions and tunnels as gRPC over the pool's HTTP/2 connection.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use hyper::body::Incoming;
use nomadd_runtime::TaskKind;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Code, Request, Status, Streaming};

use super::Shared;
use super::dial::{Failure, OpenConnection, Slot};
use super::multiplex::{self, Part};
use super::stream::{StreamTunnel, outgoing};
use super::wire::{self, Raw};
use crate::codec::{MAX_MESSAGE, encode};
use crate::connection::{Connection, Updates};
use crate::error::RpcError;
use crate::method::Method;
use crate::tunnel::{Tunnel, TunnelHello};

/// How long to wait before retrying after a peer rejected a multiplexed stream.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// A connection of the pool; dialled when it is used.
#[derive(Debug)]
pub(crate) struct Dialed {
    shared: Arc<Shared>,
    slot: Arc<Slot>,
}

/// A connection failure, wrapped as an error that can pass through tonic.
#[derive(Debug)]
pub(crate) struct Unconnected(Failure);
impl std::fmt::Display for Unconnected {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no connection")
    }
}
impl std::error::Error for Unconnected {}

/// The tower service for one call. It records which connection the call used.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    shared: Arc<Shared>,
    slot: Arc<Slot>,
    used: Arc<Mutex<Option<Arc<OpenConnection>>>>,
}

impl tower_service::Service<http::Request<Body>> for Route {
    type Response = http::Response<Incoming>;
    type Error = Unconnected;
    type Future = BoxFuture<'static, Result<Self::Response, Unconnected>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Unconnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { shared, slot, used } = self.clone();
        Box::pin(async move {
            let mut may_retry = true;
            loop {
                let live = slot.get_or_dial(&shared).await.map_err(Unconnected)?;
                *used.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&live));
                let mut error = match live.send.clone().try_send_request(request).await {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                };
                slot.forget(&live);
                match error.take_message() {
                    // The request was never sent, because the connection had closed unnoticed. Retry once.
                    Some(unsent) if may_retry => {
                        may_retry = false;
                        request = unsent;
                    }
                    _ => {
                        let text = error.error().to_string();
                        return Err(Unconnected(live.failure(|| Failure::Lost(text)).await));
                    }
                }
            }
        })
    }
}

impl Route {
    /// Converts a gRPC status into an [`RpcError`].
    async fn error(&self, status: Status) -> RpcError {
        if let Some(error) = wire::from_status(&status, &self.slot.address) {
            return error;
        }
        if let Some(Unconnected(failure)) = source(&status) {
            return failure.clone().into_rpc_error(&self.slot.address);
        }
        match status.code() {
            Code::OutOfRange => RpcError::Refused(format!("a message is too large: {}", status.message())),
            Code::Unimplemented => RpcError::Refused(format!(
                "the peer does not support this kind of call ({}): does it run another release?",
                status.message()
            )),
            _ => self.failure(status.message()).await.into_rpc_error(&self.slot.address),
        }
    }

    /// Why the call's connection closed, falling back to the given message.
    async fn failure(&self, message: &str) -> Failure {
        let live = self.used.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let otherwise = || Failure::Lost(message.to_owned());
        match live {
            Some(live) => live.failure(otherwise).await,
            None => otherwise(),
        }
    }
}

fn source(status: &Status) -> Option<&Unconnected> {
    let mut error: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    while let Some(inner) = error {
        if let Some(found) = inner.downcast_ref() {
            return Some(found);
        }
        error = inner.source();
    }
    None
}

impl Dialed {
    pub(crate) fn new(shared: Arc<Shared>, slot: Arc<Slot>) -> Self {
        Self { shared, slot }
    }

    fn grpc(&self) -> (Grpc<Route>, Route) {
        let route = Route { shared: Arc::clone(&self.shared), slot: Arc::clone(&self.slot), used: Arc::default() };
        let origin = http::Uri::from_static("http://nomadd");
        (Grpc::with_origin(route.clone(), origin).max_decoding_message_size(MAX_MESSAGE), route)
    }

    fn request<T>(&self, method: &str, message: T) -> Result<Request<T>, RpcError> {
        let mut request = Request::new(message);
        for (name, value) in
            [(wire::METHOD, method), (wire::REGION, &self.slot.region), (wire::FORMAT, wire::FORMAT_VERSION)]
        {
            let value =
                value.parse().map_err(|_| RpcError::Refused(format!("{value:?} is not a valid header value")))?;
            request.metadata_mut().insert(name, value);
        }
        Ok(request)
    }

    /// Returns the multiplexer if this call should use it. It is opened once many calls are in flight. Until then, and
    /// with peers that do not support it, each call uses its own stream.
    fn multiplexer(&self, size: usize) -> Option<Arc<multiplex::Multiplexer>> {
        let in_flight = self.shared.config.limits.calls_per_connection - self.slot.calls.available_permits();
        if size > multiplex::MAX_REQUEST || in_flight < multiplex::MIN_IN_FLIGHT {
            return None;
        }
        let open = self.slot.multiplexer.load_full();
        if open.is_none() && !self.slot.opening.swap(true, Ordering::AcqRel) {
            let this = Self::new(Arc::clone(&self.shared), Arc::clone(&self.slot));
            drop(self.shared.runtime.tasks.spawn(TaskKind::RpcStream, async move {
                if let Err(error) = this.run_multiplexer().await {
                    tracing::debug!(%error, "cannot open a multiplexed call stream to another agent");
                    tokio::time::sleep(REOPEN_DELAY).await;
                }
                this.slot.opening.store(false, Ordering::Release);
            }));
        }
        open
    }

    /// Opens a multiplexed stream and dispatches its responses until it ends.
    async fn run_multiplexer(&self) -> Result<(), RpcError> {
        let (requests, messages) = multiplex::outgoing();
        let request = self.request("calls", messages)?;
        let (grpc, route) = self.grpc();
        // The largest response may be batched with others.
        let mut grpc = grpc.max_decoding_message_size(MAX_MESSAGE + multiplex::MAX_BATCH);
        let open = grpc.streaming(request, PathAndQuery::from_static(wire::CALLS), Raw);
        let mut incoming = match timeout(self.limit(), open).await.map_err(|_| self.deadline_error())? {
            Ok(answer) => answer.into_inner(),
            Err(status) => return Err(route.error(status).await),
        };
        let multiplexer = Arc::new(multiplex::Multiplexer::new(requests));
        self.slot.multiplexer.store(Some(Arc::clone(&multiplexer)));
        let end = loop {
            match incoming.message().await {
                Ok(Some(message)) => {
                    multiplex::parts(message).flatten().for_each(|answer| multiplexer.complete(answer))
                }
                Ok(None) => break "the peer closed the stream".to_owned(),
                Err(status) => break status.message().to_owned(),
            }
        };
        self.slot.multiplexer.store(None);
        multiplexer.end(&route.failure(&end).await);
        Ok(())
    }

    fn deadline_error(&self) -> RpcError {
        RpcError::Deadline { address: self.slot.address.clone() }
    }

    fn limit(&self) -> Duration {
        self.shared.config.limits.call
    }
}

fn check_request_size(method: Method, request: Vec<u8>) -> Result<Bytes, RpcError> {
    let (size, limit) = (request.len(), method.request_limit());
    if size > limit {
        return Err(RpcError::Refused(format!("a request of {method} has {size} bytes; at most {limit} are allowed")));
    }
    Ok(Bytes::from(request))
}

#[async_trait]
impl Connection for Dialed {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        let request = check_request_size(method, request)?;
        let _permit = self.slot.calls.try_acquire().map_err(|_| RpcError::Busy)?;
        if let Some(multiplexer) = self.multiplexer(request.len()) {
            let answer = timeout(self.limit(), multiplexer.request_response(method.as_str(), request.clone())).await;
            match answer.map_err(|_| self.deadline_error())? {
                Some(Ok(answer)) if answer.tag.is_empty() => return Ok(answer.body.into()),
                Some(Ok(Part { tag, body, .. })) => {
                    return Err(wire::read(&tag, String::from_utf8_lossy(&body).into_owned(), &self.slot.address));
                }
                Some(Err(failure)) => return Err(failure.into_rpc_error(&self.slot.address)),
                None => {}
            }
        }
        let request = self.request(method.as_str(), request)?;
        let (mut grpc, route) = self.grpc();
        let call = grpc.unary(request, PathAndQuery::from_static(wire::CALL), Raw);
        match timeout(self.limit(), call).await.map_err(|_| self.deadline_error())? {
            Ok(answer) => Ok(answer.into_inner().into()),
            Err(status) => Err(route.error(status).await),
        }
    }

    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<Updates, RpcError> {
        let request = self.request(method.as_str(), check_request_size(method, request)?)?;
        let watch = (method == Method::NodeWatch).then(|| Arc::clone(&self.slot.watches).try_acquire_owned());
        let watch = watch.transpose().map_err(|_| {
            let limit = self.shared.config.limits.watches_per_connection;
            RpcError::Refused(format!("a node can watch at most {limit} services and variables at a time"))
        })?;
        let _permit = self.slot.calls.try_acquire().map_err(|_| RpcError::Busy)?;
        let (mut grpc, route) = self.grpc();
        let open = grpc.server_streaming(request, PathAndQuery::from_static(wire::SUBSCRIBE), Raw);
        match timeout(self.limit(), open).await.map_err(|_| self.deadline_error())? {
            Ok(answer) => {
                Ok(Updates::network(SubscriptionStream { stream: answer.into_inner(), route, _watch: watch }))
            }
            Err(status) => Err(route.error(status).await),
        }
    }

    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError> {
        let hello = Bytes::from(encode(&hello)?);
        let (sender, receiver) = outgoing();
        let messages = futures_util::stream::iter([hello]).chain(ReceiverStream::new(receiver));
        let request = self.request("tunnel", messages)?;
        let _permit = self.slot.calls.try_acquire().map_err(|_| RpcError::Busy)?;
        let (mut grpc, route) = self.grpc();
        let open = grpc.streaming(request, PathAndQuery::from_static(wire::TUNNEL), Raw);
        match timeout(self.limit(), open).await.map_err(|_| self.deadline_error())? {
            Ok(answer) => Ok(Box::new(StreamTunnel::new(answer.into_inner(), sender))),
            Err(status) => Err(route.error(status).await),
        }
    }
}

/// The messages of a subscription over the network.
#[derive(Debug)]
pub(crate) struct SubscriptionStream {
    stream: Streaming<Bytes>,
    route: Route,
    _watch: Option<tokio::sync::OwnedSemaphorePermit>,
}

impl SubscriptionStream {
    /// The next message; `None` when the server ended the subscription; an error when the connection did.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, RpcError>> {
        match self.stream.message().await {
            Ok(message) => message.map(Ok),
            Err(status) => Some(Err(self.route.error(status).await)),
        }
    }
}
