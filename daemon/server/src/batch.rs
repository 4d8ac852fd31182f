//! Group commit: items that arrive while a write is in flight go into the next write, with no added delay. Under load,
//! some kinds wait briefly for more (`LINGER`).
//!
//! It is used for plans, evaluations and client updates. Each sender gets its result when the write is durable. Writes
//! in flight keep their order, unless the quorum responds late. The queue is bounded, and senders wait while it is
//! full.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use nomadd_raft::{CommitResult, ProposeError, Raft};
use nomadd_state::{Command, Response};
use tokio::sync::{mpsc, oneshot};

use crate::error::{EndpointError, EndpointResult};

/// Turns the items of one kind into batched Raft commands.
pub(crate) trait BatchWriter: Send + 'static {
    /// One item.
    type Item: Send + 'static;
    /// The result for the sender of one item.
    type Output: Send + 'static;
    /// The data that `outputs` needs besides the response.
    type Metadata: Send + 'static;
    /// Returns the result for an item that need not be written.
    fn reject_early(&mut self, item: &Self::Item) -> Option<Self::Output> {
        let _ = item;
        None
    }
    /// The maximum number of writes in flight.
    const MAX_IN_FLIGHT: usize;
    /// A batch is closed when the weights of its items reach this.
    const MAX_WEIGHT: usize;
    /// How long the next batch waits for more items after a batch of at least a sixteenth of `MAX_WEIGHT`. A similar
    /// load is likely to follow, and one large Raft entry is cheaper for every server. There is no wait after a full
    /// batch, because more items are already queued.
    const LINGER: Duration = Duration::ZERO;
    /// How much an item adds to a batch.
    fn weight(item: &Self::Item) -> usize;
    /// The command that writes a batch.
    fn command(&mut self, items: Vec<Self::Item>) -> (Command, Self::Metadata);
    /// One result per item, in order.
    fn outputs(&mut self, index: u64, response: Response, metadata: Self::Metadata) -> Vec<Self::Output>;
}

type Responder<A> = oneshot::Sender<EndpointResult<A>>;

/// The sending end of the queue of items to write.
pub(crate) struct BatchQueue<B: BatchWriter>(mpsc::Sender<(B::Item, Responder<B::Output>)>);

impl<B: BatchWriter> Clone for BatchQueue<B> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<B: BatchWriter> BatchQueue<B> {
    /// Returns a queue for `capacity` items, and the loop that writes them.
    pub(crate) fn new(writer: B, raft: Raft, capacity: usize) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Self(sender), run(writer, raft, receiver))
    }

    /// Writes an item; returns when it is durable.
    pub(crate) async fn write(&self, item: B::Item) -> EndpointResult<B::Output> {
        self.send(item).await?.await.unwrap_or_else(|_| Err(shutdown_error()))
    }

    /// Queues an item. The receiver gets the result.
    pub(crate) async fn send(&self, item: B::Item) -> EndpointResult<oneshot::Receiver<EndpointResult<B::Output>>> {
        let (sender, receiver) = oneshot::channel();
        self.0.send((item, sender)).await.map_err(|_| shutdown_error())?;
        Ok(receiver)
    }

    /// How many items wait to be written.
    pub(crate) fn depth(&self) -> usize {
        self.0.max_capacity() - self.0.capacity()
    }
}

fn shutdown_error() -> EndpointError {
    EndpointError::new(503, "the server is shutting down")
}

struct PendingWrite<B: BatchWriter> {
    write: Pin<Box<dyn Future<Output = Result<CommitResult, ProposeError>> + Send>>,
    responders: Vec<Responder<B::Output>>,
    metadata: B::Metadata,
}

async fn run<B: BatchWriter>(mut writer: B, raft: Raft, mut receiver: mpsc::Receiver<(B::Item, Responder<B::Output>)>) {
    let mut in_flight: VecDeque<PendingWrite<B>> = VecDeque::new();
    let mut linger = Duration::ZERO;
    loop {
        if in_flight.is_empty() && !linger.is_zero() {
            tokio::time::sleep(std::mem::take(&mut linger)).await;
        }
        let first = if in_flight.len() >= B::MAX_IN_FLIGHT {
            None
        } else if let Some(oldest) = in_flight.front_mut() {
            tokio::select! {
                biased;
                outcome = &mut oldest.write => {
                    complete_oldest(&mut writer, &mut in_flight, outcome);
                    continue;
                }
                item = receiver.recv() => item,
            }
        } else {
            match receiver.recv().await {
                Some(item) => Some(item),
                None => return,
            }
        };
        let Some((item, responder)) = first else {
            // The in-flight limit is reached or all senders are gone, so wait for the oldest write.
            let Some(oldest) = in_flight.front_mut() else { return };
            let outcome = (&mut oldest.write).await;
            complete_oldest(&mut writer, &mut in_flight, outcome);
            continue;
        };
        let (mut weight, mut items, mut responders) = (0, Vec::new(), Vec::new());
        let mut next = Some((item, responder));
        while let Some((item, responder)) = next {
            match writer.reject_early(&item) {
                // The sender may have been cancelled.
                Some(output) => drop(responder.send(Ok(output))),
                None => {
                    weight += B::weight(&item);
                    items.push(item);
                    responders.push(responder);
                }
            }
            next = if weight < B::MAX_WEIGHT { receiver.try_recv().ok() } else { None };
        }
        if items.is_empty() {
            continue;
        }
        linger = if (B::MAX_WEIGHT / 16..B::MAX_WEIGHT).contains(&weight) { B::LINGER } else { Duration::ZERO };
        let (command, metadata) = writer.command(items);
        let raft = raft.clone();
        let mut write: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move { raft.propose(command).await });
        // The first poll submits the command to the Raft log, which preserves the order of the writes.
        match poll_once(&mut write).await {
            None => in_flight.push_back(PendingWrite { write, responders, metadata }),
            Some(outcome) => respond(&mut writer, outcome, responders, metadata),
        }
    }
}

async fn poll_once<T>(future: &mut Pin<Box<dyn Future<Output = T> + Send>>) -> Option<T> {
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        std::task::Poll::Ready(value) => std::task::Poll::Ready(Some(value)),
        std::task::Poll::Pending => std::task::Poll::Ready(None),
    })
    .await
}

fn complete_oldest<B: BatchWriter>(
    writer: &mut B,
    in_flight: &mut VecDeque<PendingWrite<B>>,
    outcome: Result<CommitResult, ProposeError>,
) {
    if let Some(oldest) = in_flight.pop_front() {
        respond(writer, outcome, oldest.responders, oldest.metadata);
    }
}

fn respond<B: BatchWriter>(
    writer: &mut B,
    outcome: Result<CommitResult, ProposeError>,
    responders: Vec<Responder<B::Output>>,
    metadata: B::Metadata,
) {
    let rejection = match outcome {
        Ok(CommitResult { index, response, .. }) => match response {
            Response::Refused(reason) => EndpointError::from(reason),
            response => {
                let results = writer.outputs(index, response, metadata);
                for (output, responder) in results.into_iter().zip(responders) {
                    // The sender may have been cancelled.
                    let _ = responder.send(Ok(output));
                }
                return;
            }
        },
        Err(error) => EndpointError::from(error),
    };
    for responder in responders {
        let _ = responder.send(Err(rejection.clone()));
    }
}
