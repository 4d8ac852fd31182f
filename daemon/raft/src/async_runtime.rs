//! The async runtime for openraft: tokio, with seeded randomness and without sub-microsecond sleeps.
//!
//! Random numbers come from the Raft node's random source (`with_random_source`), so that a deterministic test with the
//! same seed reproduces its elections.
//!
//! openraft reports flushed entries at most once per microsecond and sleeps for the remainder. tokio's timer resolution
//! is a millisecond, so under load every batch would wait 1 to 2 ms needlessly (3.7 ms instead of 0.2 ms with 16
//! writers).

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use nomadd_runtime::RandomSource;
use openraft::type_config::async_runtime::Instant as _;
use openraft::{AsyncRuntime, OptionalSend, TokioInstant, TokioRuntime};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

tokio::task_local! {
    static RANDOM_SOURCE: RandomSource;
}

/// Runs a future, and the openraft tasks that it spawns, with random numbers from `random`.
pub(crate) fn with_random_source<F: Future>(random: RandomSource, future: F) -> impl Future<Output = F::Output> {
    RANDOM_SOURCE.scope(random, future)
}

/// Sleeps up to this long return immediately.
const MIN_SLEEP: Duration = Duration::from_micros(1);

/// Tokio without the shortest sleeps.
#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

/// A sleep that may be ready immediately.
#[derive(Debug)]
pub(crate) struct RaftSleep(Option<Pin<Box<tokio::time::Sleep>>>);

impl Future for RaftSleep {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Ready(()), |sleep| sleep.as_mut().poll(context))
    }
}

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = RaftSleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // A tokio task inherits the random source of its parent.
        let random = RANDOM_SOURCE.try_with(RandomSource::clone).unwrap_or_else(|_| RandomSource::from_entropy());
        TokioRuntime::spawn(RANDOM_SOURCE.scope(random, future))
    }
    fn sleep(duration: Duration) -> Self::Sleep {
        RaftSleep((duration > MIN_SLEEP).then(|| Box::pin(TokioRuntime::sleep(duration))))
    }
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let must_sleep = deadline > TokioInstant::now() + MIN_SLEEP;
        RaftSleep(must_sleep.then(|| Box::pin(TokioRuntime::sleep_until(deadline))))
    }
    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }
    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }
    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }
    fn thread_rng() -> Self::ThreadLocalRng {
        let seed =
            RANDOM_SOURCE.try_with(RandomSource::next_u64).unwrap_or_else(|_| RandomSource::from_entropy().next_u64());
        SmallRng::seed_from_u64(seed)
    }
    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }
    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
