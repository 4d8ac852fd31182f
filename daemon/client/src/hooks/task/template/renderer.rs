//! Runs render passes in worker processes, which are started on demand and stopped when they are idle. A pass evaluates
//! one template once, with the data that is available.
//!
//! A pass starts with a fast-pass permit. One that takes long exchanges it for a slow-pass permit, so that runaway
//! templates delay mostly each other, and the number of workers stays small.

use std::io;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_runtime::{Runtime, TaskKind};
use nomadd_template::worker::{self, MAX_RESPONSE_BYTES, PROGRAM_NAME};
use nomadd_template::{Inputs, RenderResult, Request};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::error::TemplateBlockErrorKind;

const SLOW_PASS_THRESHOLD: Duration = Duration::from_millis(250);
/// The worker limits its own CPU time. This catches one that is stopped or starved.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

static FAST_PASS_PERMITS: Semaphore = Semaphore::const_new(2);
static SLOW_PASS_PERMITS: Semaphore = Semaphore::const_new(2);
static IDLE_WORKERS: Mutex<IdleWorkers> = Mutex::new(IdleWorkers { workers: Vec::new(), has_reaper: false });

struct IdleWorkers {
    workers: Vec<(Child, Instant)>,
    has_reaper: bool,
}

fn lock_idle_workers() -> MutexGuard<'static, IdleWorkers> {
    IDLE_WORKERS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn render(
    runtime: &Runtime,
    request: &Request,
    inputs: Inputs,
) -> Result<RenderResult, TemplateBlockErrorKind> {
    if request.engine.is_plain_text(&request.text, &request.left_delim) {
        return Ok(RenderResult::from_plain_text(&request.text));
    }
    if !worker::is_available() {
        let request = request.clone();
        return Ok(runtime.blocking_pool.run(move || nomadd_template::render(request, inputs, None)).await?);
    }
    let fast_permit = FAST_PASS_PERMITS.acquire().await;
    let frame = worker::encode_request(request, &inputs).map_err(TemplateBlockErrorKind::Worker)?;
    let mut pass = Box::pin(run_pass(runtime, &frame));
    if let Ok(result) = timeout(SLOW_PASS_THRESHOLD, &mut pass).await {
        return result.map_err(TemplateBlockErrorKind::Worker);
    }
    let slow_permit = SLOW_PASS_PERMITS.try_acquire();
    if slow_permit.is_err() {
        // This kills the worker. The pass restarts once it has a permit.
        pass = Box::pin(run_pass(runtime, &frame));
    }
    drop(fast_permit);
    let _slow_permit = match slow_permit {
        Ok(permit) => Some(permit),
        Err(_) => SLOW_PASS_PERMITS.acquire().await.ok(),
    };
    timeout(RESPONSE_TIMEOUT, pass)
        .await
        .unwrap_or(Err(io::ErrorKind::TimedOut.into()))
        .map_err(TemplateBlockErrorKind::Worker)
}

/// Runs one pass in a worker. Cancelling this kills the worker.
async fn run_pass(runtime: &Runtime, frame: &[u8]) -> io::Result<RenderResult> {
    let mut child = take_idle().map_or_else(spawn_worker, Ok)?;
    match send_and_receive(&mut child, frame).await {
        Ok(rendered) => {
            put_idle(runtime, child);
            Ok(rendered)
        }
        Err(error) if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) => {
            let status = child.wait().await?;
            worker::exceeded_limit(status)
                .map(RenderResult::failed)
                .ok_or_else(|| io::Error::other(format!("it exited with {status}")))
        }
        Err(error) => Err(error),
    }
}

async fn send_and_receive(child: &mut Child, frame: &[u8]) -> io::Result<RenderResult> {
    let (input, output) = child.stdin.as_mut().zip(child.stdout.as_mut()).ok_or(io::ErrorKind::NotConnected)?;
    input.write_all(frame).await?;
    let length = output.read_u32().await? as usize;
    if length > MAX_RESPONSE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut response = vec![0; length];
    output.read_exact(&mut response).await?;
    worker::decode_response(&response)
}

fn spawn_worker() -> io::Result<Child> {
    // The link resolves to the running binary, even after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROGRAM_NAME).env_clear().current_dir("/").process_group(0).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
}

fn take_idle() -> Option<Child> {
    let mut idle = lock_idle_workers();
    std::iter::from_fn(|| idle.workers.pop())
        .find_map(|(mut child, _)| matches!(child.try_wait(), Ok(None)).then_some(child))
}

fn put_idle(runtime: &Runtime, child: Child) {
    let mut idle = lock_idle_workers();
    idle.workers.push((child, Instant::now()));
    if !std::mem::replace(&mut idle.has_reaper, true) {
        runtime.tasks.spawn(TaskKind::Background, reap_idle_workers());
    }
}

async fn reap_idle_workers() {
    loop {
        sleep(IDLE_TIMEOUT / 4).await;
        let mut idle = lock_idle_workers();
        idle.workers.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        if idle.workers.is_empty() {
            idle.has_reaper = false;
            return;
        }
    }
}
