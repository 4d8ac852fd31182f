//! Runs render passes in worker processes, which are started on demand and stopped when they are idle.
//!
//! A pass starts with a fast-pass permit. One that takes long exchanges it for a slow-pass permit, so that runaway
//! templates delay mostly each other, and the number of workers stays small.

use std::io;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_runtime::{Runtime, TaskKind};
use nomadd_template::worker::{self, MAX_RESPONSE_BYTES, PROGRAM_NAME};
use nomadd_template::{Inputs, Rendered, Request};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::error::Problem;

const FAST_LANE_TIME: Duration = Duration::from_millis(250);
/// The worker limits its own CPU time. This catches one that is stopped or starved.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

static FAST_LANE: Semaphore = Semaphore::const_new(2);
static SLOW_LANE: Semaphore = Semaphore::const_new(2);
static IDLE: Mutex<Idle> = Mutex::new(Idle { workers: Vec::new(), has_reaper: false });

struct Idle {
    workers: Vec<(Child, Instant)>,
    has_reaper: bool,
}

fn idle() -> MutexGuard<'static, Idle> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn render(runtime: &Runtime, request: &Request, inputs: Inputs) -> Result<Rendered, Problem> {
    if request.engine.is_plain_text(&request.text, &request.left_delim) {
        return Ok(Rendered::plain(&request.text));
    }
    if !worker::is_available() {
        let request = request.clone();
        return Ok(runtime.pool.run(move || nomadd_template::render(request, inputs, None)).await?);
    }
    let fast_lane = FAST_LANE.acquire().await;
    let frame = worker::encode_request(request, &inputs).map_err(Problem::Worker)?;
    let mut pass = Box::pin(exchange(runtime, &frame));
    if let Ok(result) = timeout(FAST_LANE_TIME, &mut pass).await {
        return result.map_err(Problem::Worker);
    }
    let slow_lane = SLOW_LANE.try_acquire();
    if slow_lane.is_err() {
        // This kills the worker. The pass restarts once it has a permit.
        pass = Box::pin(exchange(runtime, &frame));
    }
    drop(fast_lane);
    let _slow_lane = match slow_lane {
        Ok(permit) => Some(permit),
        Err(_) => SLOW_LANE.acquire().await.ok(),
    };
    timeout(ANSWER_TIMEOUT, pass).await.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(Problem::Worker)
}

/// Runs one pass in a worker. Cancelling this kills the worker.
async fn exchange(runtime: &Runtime, frame: &[u8]) -> io::Result<Rendered> {
    let mut child = take_idle().map_or_else(spawn, Ok)?;
    match send_and_receive(&mut child, frame).await {
        Ok(rendered) => {
            put_idle(runtime, child);
            Ok(rendered)
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) => {
            let status = child.wait().await?;
            worker::exceeded_limit(status)
                .map(Rendered::failed)
                .ok_or_else(|| io::Error::other(format!("it exited with {status}")))
        }
        Err(error) => Err(error),
    }
}

async fn send_and_receive(child: &mut Child, frame: &[u8]) -> io::Result<Rendered> {
    let (input, output) = child.stdin.as_mut().zip(child.stdout.as_mut()).ok_or(io::ErrorKind::NotConnected)?;
    input.write_all(frame).await?;
    let length = output.read_u32().await? as usize;
    if length > MAX_RESPONSE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut answer = vec![0; length];
    output.read_exact(&mut answer).await?;
    worker::decode_response(&answer)
}

fn spawn() -> io::Result<Child> {
    // The link resolves to the running binary, even after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROGRAM_NAME).env_clear().current_dir("/").process_group(0).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
}

fn take_idle() -> Option<Child> {
    let mut idle = idle();
    std::iter::from_fn(|| idle.workers.pop())
        .find_map(|(mut child, _)| matches!(child.try_wait(), Ok(None)).then_some(child))
}

fn put_idle(runtime: &Runtime, child: Child) {
    let mut idle = idle();
    idle.workers.push((child, Instant::now()));
    if !std::mem::replace(&mut idle.has_reaper, true) {
        runtime.tasks.spawn(TaskKind::Background, end_idle_workers());
    }
}

async fn end_idle_workers() {
    loop {
        sleep(IDLE_TIMEOUT / 4).await;
        let mut idle = idle();
        idle.workers.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        if idle.workers.is_empty() {
            idle.has_reaper = false;
            return;
        }
    }
}
