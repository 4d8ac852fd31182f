//! A dialled connection: calls, subscriptions and tunnels (duplex byte streams) as gRPC over the pool's HTTP/2
//! connection.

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

use super::NetworkShared;
use super::dial::{ConnectionFailure, OpenConnection, PoolSlot};
use super::multiplex::{self, Part};
use super::stream::{StreamTunnel, outgoing_channel};
use super::wire::{self, RawCodec};
use crate::codec::{MAX_MESSAGE_BYTES, encode};
use crate::connection::{Connection, UpdateStream};
use crate::error::RpcError;
use crate::method::Method;
use crate::tunnel::{Tunnel, TunnelHello};

/// How long to wait before retrying after a peer rejected a multiplexed stream.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// A connection of the pool; dialled when it is used.
#[derive(Debug)]
pub(crate) struct PooledConnection {
    shared: Arc<NetworkShared>,
    slot: Arc<PoolSlot>,
}

/// A connection failure, wrapped as an error that can pass through tonic.
#[derive(Debug)]
pub(crate) struct TransportError(ConnectionFailure);
impl std::fmt::Display for TransportError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no connection")
    }
}
impl std::error::Error for TransportError {}

/// The tower service for one call. It records which connection the call used.
#[derive(Clone, Debug)]
pub(crate) struct CallService {
    shared: Arc<NetworkShared>,
    slot: Arc<PoolSlot>,
    connection: Arc<Mutex<Option<Arc<OpenConnection>>>>,
}

impl tower_service::Service<http::Request<Body>> for CallService {
    type Response = http::Response<Incoming>;
    type Error = TransportError;
    type Future = BoxFuture<'static, Result<Self::Response, TransportError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { shared, slot, connection: used_connection } = self.clone();
        Box::pin(async move {
            let mut may_retry = true;
            loop {
                let connection = slot.get_or_dial(&shared).await.map_err(TransportError)?;
                *used_connection.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&connection));
                let mut error = match connection.sender.clone().try_send_request(request).await {
                    Ok(response) => return Ok(response),
                    Err(error) => error,
                };
                slot.discard(&connection);
                match error.take_message() {
                    // The request was never sent, because the connection had closed unnoticed. Retry once.
                    Some(unsent) if may_retry => {
                        may_retry = false;
                        request = unsent;
                    }
                    _ => {
                        let text = error.error().to_string();
                        return Err(TransportError(connection.failure(|| ConnectionFailure::Lost(text)).await));
                    }
                }
            }
        })
    }
}

impl CallService {
    /// Converts a gRPC status into an [`RpcError`].
    async fn to_rpc_error(&self, status: Status) -> RpcError {
        if let Some(error) = wire::from_status(&status, &self.slot.address) {
            return error;
        }
        if let Some(TransportError(failure)) = find_transport_error(&status) {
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
    async fn failure(&self, message: &str) -> ConnectionFailure {
        let connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let fallback = || ConnectionFailure::Lost(message.to_owned());
        match connection {
            Some(connection) => connection.failure(fallback).await,
            None => fallback(),
        }
    }
}

fn find_transport_error(status: &Status) -> Option<&TransportError> {
    let mut error: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    while let Some(inner) = error {
        if let Some(found) = inner.downcast_ref() {
            return Some(found);
        }
        error = inner.source();
    }
    None
}

impl PooledConnection {
    pub(crate) fn new(shared: Arc<NetworkShared>, slot: Arc<PoolSlot>) -> Self {
        Self { shared, slot }
    }

    fn grpc(&self) -> (Grpc<CallService>, CallService) {
        let service =
            CallService { shared: Arc::clone(&self.shared), slot: Arc::clone(&self.slot), connection: Arc::default() };
        let origin = http::Uri::from_static("http://nomadd");
        (Grpc::with_origin(service.clone(), origin).max_decoding_message_size(MAX_MESSAGE_BYTES), service)
    }

    fn request<T>(&self, method: &str, message: T) -> Result<Request<T>, RpcError> {
        let mut request = Request::new(message);
        for (name, value) in [
            (wire::METHOD_HEADER, method),
            (wire::REGION_HEADER, &self.slot.region),
            (wire::FORMAT_HEADER, wire::FORMAT_VERSION),
        ] {
            let value =
                value.parse().map_err(|_| RpcError::Refused(format!("{value:?} is not a valid header value")))?;
            request.metadata_mut().insert(name, value);
        }
        Ok(request)
    }

    /// Returns the multiplexer, which batches many small calls on one stream, if this call should use it. It is opened
    /// once many calls are in flight. Until then, and with peers that do not support it, each call uses its own stream.
    fn multiplexer(&self, size: usize) -> Option<Arc<multiplex::Multiplexer>> {
        let in_flight = self.shared.config.limits.max_calls_per_connection - self.slot.call_permits.available_permits();
        if size > multiplex::MAX_REQUEST_BYTES || in_flight < multiplex::MIN_IN_FLIGHT {
            return None;
        }
        let current = self.slot.multiplexer.load_full();
        if current.is_none() && !self.slot.is_opening_multiplexer.swap(true, Ordering::AcqRel) {
            let this = Self::new(Arc::clone(&self.shared), Arc::clone(&self.slot));
            drop(self.shared.runtime.tasks.spawn(TaskKind::RpcStream, async move {
                if let Err(error) = this.run_multiplexer().await {
                    tracing::debug!(%error, "cannot open a multiplexed call stream to another agent");
                    tokio::time::sleep(REOPEN_DELAY).await;
                }
                this.slot.is_opening_multiplexer.store(false, Ordering::Release);
            }));
        }
        current
    }

    /// Opens a multiplexed stream and dispatches its responses until it ends. Each message is a batch of parts; a
    /// `Part` is one request or response.
    async fn run_multiplexer(&self) -> Result<(), RpcError> {
        let (requests, messages) = multiplex::outgoing();
        let request = self.request("calls", messages)?;
        let (grpc, service) = self.grpc();
        // The largest response may be batched with others.
        let mut grpc = grpc.max_decoding_message_size(MAX_MESSAGE_BYTES + multiplex::MAX_BATCH_BYTES);
        let open = grpc.streaming(request, PathAndQuery::from_static(wire::MULTIPLEX_PATH), RawCodec);
        let mut incoming = match timeout(self.call_timeout(), open).await.map_err(|_| self.timeout_error())? {
            Ok(response) => response.into_inner(),
            Err(status) => return Err(service.to_rpc_error(status).await),
        };
        let multiplexer = Arc::new(multiplex::Multiplexer::new(requests));
        self.slot.multiplexer.store(Some(Arc::clone(&multiplexer)));
        let end_reason = loop {
            match incoming.message().await {
                Ok(Some(message)) => {
                    multiplex::parts(message).flatten().for_each(|response| multiplexer.complete(response))
                }
                Ok(None) => break "the peer closed the stream".to_owned(),
                Err(status) => break status.message().to_owned(),
            }
        };
        self.slot.multiplexer.store(None);
        multiplexer.close(&service.failure(&end_reason).await);
        Ok(())
    }

    fn timeout_error(&self) -> RpcError {
        RpcError::Timeout { address: self.slot.address.clone() }
    }

    fn call_timeout(&self) -> Duration {
        self.shared.config.limits.call_timeout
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
impl Connection for PooledConnection {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        let request = check_request_size(method, request)?;
        let _permit = self.slot.call_permits.try_acquire().map_err(|_| RpcError::Busy)?;
        if let Some(multiplexer) = self.multiplexer(request.len()) {
            let response =
                timeout(self.call_timeout(), multiplexer.request_response(method.as_str(), request.clone())).await;
            match response.map_err(|_| self.timeout_error())? {
                Some(Ok(response)) if response.method_or_error.is_empty() => return Ok(response.body.into()),
                Some(Ok(Part { method_or_error, body, .. })) => {
                    return Err(wire::decode_error(
                        &method_or_error,
                        String::from_utf8_lossy(&body).into_owned(),
                        &self.slot.address,
                    ));
                }
                Some(Err(failure)) => return Err(failure.into_rpc_error(&self.slot.address)),
                None => {}
            }
        }
        let request = self.request(method.as_str(), request)?;
        let (mut grpc, service) = self.grpc();
        let call = grpc.unary(request, PathAndQuery::from_static(wire::CALL_PATH), RawCodec);
        match timeout(self.call_timeout(), call).await.map_err(|_| self.timeout_error())? {
            Ok(response) => Ok(response.into_inner().into()),
            Err(status) => Err(service.to_rpc_error(status).await),
        }
    }

    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError> {
        let request = self.request(method.as_str(), check_request_size(method, request)?)?;
        let watch_permit =
            (method == Method::NodeWatch).then(|| Arc::clone(&self.slot.watch_permits).try_acquire_owned());
        let watch_permit = watch_permit.transpose().map_err(|_| {
            let limit = self.shared.config.limits.max_watches_per_connection;
            RpcError::Refused(format!("a node can watch at most {limit} services and variables at a time"))
        })?;
        let _permit = self.slot.call_permits.try_acquire().map_err(|_| RpcError::Busy)?;
        let (mut grpc, service) = self.grpc();
        let open = grpc.server_streaming(request, PathAndQuery::from_static(wire::SUBSCRIBE_PATH), RawCodec);
        match timeout(self.call_timeout(), open).await.map_err(|_| self.timeout_error())? {
            Ok(response) => Ok(UpdateStream::from_network(SubscriptionStream {
                stream: response.into_inner(),
                service,
                _watch_permit: watch_permit,
            })),
            Err(status) => Err(service.to_rpc_error(status).await),
        }
    }

    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError> {
        let hello = Bytes::from(encode(&hello)?);
        let (sender, receiver) = outgoing_channel();
        let messages = futures_util::stream::iter([hello]).chain(ReceiverStream::new(receiver));
        let request = self.request("tunnel", messages)?;
        let _permit = self.slot.call_permits.try_acquire().map_err(|_| RpcError::Busy)?;
        let (mut grpc, service) = self.grpc();
        let open = grpc.streaming(request, PathAndQuery::from_static(wire::TUNNEL_PATH), RawCodec);
        match timeout(self.call_timeout(), open).await.map_err(|_| self.timeout_error())? {
            Ok(response) => Ok(Box::new(StreamTunnel::new(response.into_inner(), sender))),
            Err(status) => Err(service.to_rpc_error(status).await),
        }
    }
}

/// The messages of a subscription over the network.
#[derive(Debug)]
pub(crate) struct SubscriptionStream {
    stream: Streaming<Bytes>,
    service: CallService,
    _watch_permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

impl SubscriptionStream {
    /// The next message; `None` when the server ended the subscription; an error when the connection did.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, RpcError>> {
        match self.stream.message().await {
            Ok(message) => message.map(Ok),
            Err(status) => Some(Err(self.service.to_rpc_error(status).await)),
        }
    }
}
