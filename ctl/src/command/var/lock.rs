//! `var lock`: runs a command while holding a variable's lock, and stops it if the lock is lost.

use std::io::IsTerminal as _;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use nomadd_api::{ApiError, Client, WriteOutcome};
use nomadd_model::{Variable, VariableLock};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};

/// How long a command has between SIGTERM and SIGKILL. Servers keep a lock for twice its TTL, and a TTL is at least 10
/// s.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a failed renewal is retried.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `var lock`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The variable's path, then the command and its arguments
    #[arg(value_name = "PATH COMMAND", trailing_var_arg = true)]
    positionals: Vec<String>,
    /// How long the lock lasts without renewal, from 10s to 24h
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse_duration)]
    ttl: Duration,
    /// How long the lock cannot be acquired after it has expired
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse_duration)]
    delay: Duration,
    /// Delay between attempts to acquire the lock
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration)]
    backoff: Duration,
    /// Maximum number of retries after a failed request
    #[arg(long, value_name = "COUNT", default_value_t = 5)]
    max_retry: u32,
    /// If the lock is held, exit with 0 without running the command
    #[arg(long)]
    early_return: bool,
    /// Join the arguments and run them with $SHELL -c
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    shell: bool,
    /// Report on standard error when the lock is acquired and released
    #[arg(long)]
    verbose: bool,
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let nanoseconds = nomadd_model::Duration::parse(text).ok().and_then(|duration| u64::try_from(duration.0).ok());
    nanoseconds.filter(|count| *count > 0).map(Duration::from_nanos).ok_or("a duration such as 15s is expected")
}

/// A lock that this process holds.
struct Lease<'a> {
    client: &'a Client,
    path: &'a str,
    id: String,
    /// When the last successful request was sent. The servers' timer started no earlier.
    renewed_at: Instant,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let positionals: Vec<&str> = args.positionals.iter().map(String::as_str).collect();
    let ([path, "--", command @ ..] | [path, command @ ..]) = positionals.as_slice() else { return Err(usage_error()) };
    let [program, arguments @ ..] = command else { return Err(usage_error()) };
    let path = super::checked_path(path, context)?;
    let mut process = if args.shell {
        let mut shell =
            Command::new(std::env::var_os("SHELL").filter(|name| !name.is_empty()).unwrap_or("/bin/sh".into()));
        shell.arg("-c").arg(command.join(" "));
        shell
    } else {
        let mut direct = Command::new(program);
        direct.args(arguments);
        direct
    };
    let Some(lease) = acquire(&args, path, context).await? else {
        eprintln!("The lock on {path:?} is held by another process; the command was not run");
        return Ok(0);
    };
    if args.verbose {
        eprintln!("Acquired the lock on {path:?}");
    }
    let outcome = supervise(&mut process, &lease, args.ttl).await;
    match timeout(RELEASE_TIMEOUT, context.client.release_lock(path, &lease.id)).await {
        Ok(Ok(WriteOutcome::Applied(()))) if args.verbose => eprintln!("Released the lock on {path:?}"),
        Ok(Ok(_)) => {}
        Ok(Err(error)) => {
            eprintln!("Warning: the lock was not released and will expire: {}", format_error_chain(&error))
        }
        Err(_) => eprintln!("Warning: the lock was not released and will expire: the agent did not respond"),
    }
    outcome
}

fn usage_error() -> Failure {
    Failure::usage("This command takes at least two arguments: <path> <command>", "var lock")
}

/// Waits for the lock. Returns `None` if another process holds it and `-early-return` was given.
async fn acquire<'a>(args: &Args, path: &'a str, context: &'a Context) -> Result<Option<Lease<'a>>, Failure> {
    let client = &context.client;
    let format_duration =
        |duration: Duration| nomadd_model::Duration(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)).to_string();
    let lock =
        VariableLock { ttl: format_duration(args.ttl), lock_delay: format_duration(args.delay), id: String::new() };
    // A request without items leaves the variable's existing items unchanged.
    let request =
        Variable { namespace: context.namespace().into(), path: path.into(), lock: Some(lock), ..Variable::default() };
    let mut error_count = 0;
    loop {
        let sent_at = Instant::now();
        match client.acquire_lock(&request).await {
            Ok(WriteOutcome::Applied(variable)) => {
                return Ok(Some(Lease { client, path, id: variable.lock.unwrap_or_default().id, renewed_at: sent_at }));
            }
            Ok(WriteOutcome::Conflict(_)) if args.early_return => return Ok(None),
            Ok(WriteOutcome::Conflict(_)) => error_count = 0,
            Err(error) if error_count < args.max_retry && is_transient(&error) => error_count += 1,
            Err(error) => return Err(Failure::from_api_error("acquiring the lock", &error)),
        }
        sleep(args.backoff).await;
    }
}

fn is_transient(error: &ApiError) -> bool {
    error.status().is_none_or(|status| status >= 500 || status == 429)
}

/// Renews the lock until that fails, and returns the reason.
async fn renew_until_lost(lease: &Lease<'_>, ttl: Duration) -> String {
    let mut renewed_at = lease.renewed_at;
    let mut next_renewal = renewed_at + ttl / 3;
    loop {
        sleep_until(next_renewal).await;
        let sent_at = Instant::now();
        match timeout_at(renewed_at + ttl, lease.client.renew_lock(lease.path, &lease.id)).await {
            Ok(Ok(WriteOutcome::Applied(()))) => (renewed_at, next_renewal) = (sent_at, sent_at + ttl / 3),
            Ok(Ok(WriteOutcome::Conflict(_))) => return "it has expired or was released".to_owned(),
            Ok(Err(error)) if is_transient(&error) && sent_at + RENEW_RETRY_DELAY < renewed_at + ttl => {
                next_renewal = sent_at + RENEW_RETRY_DELAY
            }
            Ok(Err(error)) => return format_error_chain(&error),
            Err(_) => return "the agent did not respond within the TTL".to_owned(),
        }
    }
}

/// Runs the command until it exits, forwards signals to it, and returns its exit code.
async fn supervise(command: &mut Command, lease: &Lease<'_>, ttl: Duration) -> CommandResult {
    let to_failure = |error: std::io::Error| Failure::new(format!("Error running the command: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(to_failure)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(to_failure)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(to_failure)?;
    // A process group lets signals reach the command's children, but a background group cannot read from the terminal.
    let uses_process_group = !std::io::stdin().is_terminal();
    if uses_process_group {
        command.process_group(0);
    }
    let mut child: Child = command.spawn().map_err(to_failure)?;
    let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    let send_signal = |signal| {
        // This fails only if the command has already exited.
        let _ =
            pid.map(|pid| if uses_process_group { kill_process_group(pid, signal) } else { kill_process(pid, signal) });
    };
    let mut lock_lost = std::pin::pin!(renew_until_lost(lease, ttl));
    let reason = loop {
        tokio::select! {
            status = child.wait() => {
                let status = status.map_err(to_failure)?;
                let code = status.code().or(status.signal().map(|signal| 128 + signal));
                return Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
            }
            reason = &mut lock_lost => break reason,
            // On a terminal, Ctrl-C reaches the command directly.
            _ = interrupt.recv() => if uses_process_group { send_signal(Signal::INT) },
            _ = terminate.recv() => send_signal(Signal::TERM),
            _ = hangup.recv() => send_signal(Signal::HUP),
        }
    };
    send_signal(Signal::TERM);
    let has_exited = timeout(KILL_TIMEOUT, child.wait()).await.is_ok();
    if uses_process_group || !has_exited {
        send_signal(Signal::KILL);
    }
    child.wait().await.map_err(to_failure)?;
    Err(Failure::new(format!("Lost the lock on {:?}, so the command was stopped: {reason}", lease.path)))
}
