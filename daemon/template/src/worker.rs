//! The worker process that renders templates for the agent, and its protocol.
//!
//! The worker is the agent's binary, started under the name [`PROGRAM_NAME`]. It reads one request at a time from
//! standard input and exits when that is closed. The kernel enforces its limits by killing it, which affects only the
//! template in progress.

use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;

use crate::error::{ErrorKind, TemplateError};
use crate::limits::{MAX_OUTPUT_BYTES, STACK_BYTES};
use crate::request::{Inputs, RenderResult, Request, SockaddrFn};

/// The `argv[0]` that makes the agent's binary run as a worker.
pub const PROGRAM_NAME: &str = "nomadd-template";
/// The maximum size of a worker's response.
pub const MAX_RESPONSE_BYTES: usize = 2 * MAX_OUTPUT_BYTES;
const MAX_CPU_SECONDS: u64 = 5;
const MAX_MEMORY_BYTES: u64 = 512 << 20;

static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// Declares that this binary calls [`main`] when it is started as [`PROGRAM_NAME`].
pub fn declare_built_in() {
    IS_AVAILABLE.store(true, Ordering::Relaxed);
}

/// Whether this binary can be started as a worker. A binary that only links the client crate, such as a test, cannot.
pub fn is_available() -> bool {
    IS_AVAILABLE.load(Ordering::Relaxed)
}

/// Encodes a request with a four-byte big-endian length prefix. Responses have the same framing.
pub fn encode_request(request: &Request, inputs: &Inputs) -> io::Result<Vec<u8>> {
    encode(&(request, inputs))
}

/// Decodes a response without its length prefix.
pub fn decode_response(bytes: &[u8]) -> io::Result<RenderResult> {
    rmp_serde::from_slice(bytes).map_err(io::Error::other)
}

/// Returns the limit for which a worker was killed, or `None` if the template did not cause its exit.
pub fn exceeded_limit(status: ExitStatus) -> Option<TemplateError> {
    let message = match Signal::from_named_raw(status.signal()?)? {
        Signal::XCPU => format!("the template takes more than {MAX_CPU_SECONDS} seconds of CPU time"),
        // Rust aborts when a memory allocation fails or the stack overflows.
        Signal::ABORT | Signal::SEGV => {
            format!("the template needs more than {} MiB of memory", MAX_MEMORY_BYTES >> 20)
        }
        _ => return None,
    };
    Some(TemplateError::new(ErrorKind::Limit, message))
}

/// Runs the worker. `sockaddr` expands go-sockaddr templates, such as `{{ GetPrivateIP }}`.
pub fn main(sockaddr: SockaddrFn) -> ExitCode {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || serve(sockaddr));
    match thread.map(std::thread::JoinHandle::join) {
        Ok(Ok(Ok(()))) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn serve(sockaddr: SockaddrFn) -> io::Result<()> {
    // The agent is protected from the OOM killer, and the worker must not inherit that. Without /proc the score stays
    // unchanged.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    // A core dump would hold the values of Nomad variables.
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    set_soft_limit(Resource::Core, 0)?;
    set_soft_limit(Resource::Data, MAX_MEMORY_BYTES + STACK_BYTES as u64)?;
    let (mut input, mut output) = (io::stdin().lock(), io::stdout().lock());
    while let Some(frame) = read_frame(&mut input)? {
        let cpu_seconds_used = clock_gettime(ClockId::ProcessCPUTime).tv_sec.unsigned_abs();
        set_soft_limit(Resource::Cpu, cpu_seconds_used + 1 + MAX_CPU_SECONDS)?;
        let (request, inputs) = rmp_serde::from_slice(&frame).map_err(io::Error::other)?;
        let rendered = std::panic::catch_unwind(|| crate::render_on_current_thread(request, inputs, Some(sockaddr)));
        let failure = |kind, message| RenderResult::failed(TemplateError::new(kind, message));
        let mut response =
            encode(&rendered.unwrap_or_else(|_| failure(ErrorKind::Execution, "the template engine failed")))?;
        if response.len() > MAX_RESPONSE_BYTES {
            response =
                encode(&failure(ErrorKind::Limit, "the names of the data that the template reads are too long"))?;
        }
        output.write_all(&response)?;
        output.flush()?;
    }
    Ok(())
}

fn set_soft_limit(resource: Resource, limit: u64) -> io::Result<()> {
    let maximum = getrlimit(resource).maximum;
    Ok(setrlimit(resource, Rlimit { current: Some(limit.min(maximum.unwrap_or(u64::MAX))), maximum })?)
}

fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    rmp_serde::encode::write_named(&mut frame, message).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

fn read_frame(input: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    match input.read_exact(&mut length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    input.read_exact(&mut frame)?;
    Ok(Some(frame))
}
