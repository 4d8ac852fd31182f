//! `alloc exec`: runs a command inside a task, attached to the local terminal if there is one.

use std::io::IsTerminal as _;

use nomadd_api::{ApiError, Client, ExecInput, ExecReceiver, ExecSender, ExecSize, Request};
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::select::{self, AllocationSelector};
use super::stream::{self, Destination};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::text::IdLength;

mod escape;
mod terminal;

use escape::{Escape, EscapeScanner};
use terminal::RawMode;

/// Arguments of `alloc exec`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Task name
    #[arg(long, value_name = "TASK", default_value = "", hide_default_value = true)]
    task: String,
    /// Treat the argument as a job ID and use its newest running allocation
    #[arg(long)]
    job: bool,
    /// With -job, select only among allocations of this group
    #[arg(long, value_name = "GROUP", default_value = "", hide_default_value = true)]
    group: String,
    #[command(flatten)]
    session: ExecSessionFlags,
    /// Allocation ID or prefix (with -job, a job ID), followed by the command
    #[arg(value_name = "ALLOCATION COMMAND", trailing_var_arg = true)]
    positionals: Vec<String>,
}

/// Flags that control how a remote command is attached to the local terminal.
#[derive(Debug, clap::Args)]
pub struct ExecSessionFlags {
    /// Forward standard input
    #[arg(short = 'i', num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    interactive: bool,
    /// Allocate a pseudo-terminal [default: if standard input and output are terminals]
    #[arg(short = 't', num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    terminal: Option<bool>,
    /// Escape character: followed by a dot at the start of a line, it ends a terminal session; "none" disables it
    #[arg(short = 'e', value_name = "CHAR", default_value = "~")]
    escape: String,
}

/// The number of input chunks that may be queued for sending.
const INPUT_QUEUE_LEN: usize = 16;
/// The maximum size of an input chunk.
const CHUNK_BYTES: usize = 8 << 10;

/// Runs the remote command and returns its exit code.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, command) = match args.positionals.split_first() {
        None if args.job => return Err(Failure::usage("A job ID is required", "alloc exec")),
        None => return Err(Failure::usage("An allocation ID is required", "alloc exec")),
        Some((_, [])) => return Err(Failure::usage("A command is required", "alloc exec")),
        Some((prefix, command)) => (prefix, command),
    };
    let selector = AllocationSelector { prefix, by_job: args.job, group: &args.group, task: &args.task, wait: false };
    let selected = select::select(&context, selector, IdLength::Short).await?;
    let task = if args.task.is_empty() {
        selected.only_task().await?
    } else {
        selected.require_task(&args.task).await?;
        args.task.clone()
    };
    let command_json = serde_json::to_string(command).map_err(|error| Failure::new(error.to_string()))?;
    let request = Request::get(format!("/v1/client/allocation/{}/exec", selected.id))
        .query("task", &task)
        .query("command", command_json);
    match args.session.run(&selected.client, request, &context, "alloc exec").await {
        Err(failure) => Err(selected.append_not_running_reason(&task, failure).await),
        result => result,
    }
}

impl ExecSessionFlags {
    /// Opens the session of an exec or action request, and serves it until the command ends.
    pub async fn run(&self, client: &Client, request: Request, context: &Context, command: &str) -> CommandResult {
        let escape =
            Escape::parse(&self.escape).ok_or_else(|| Failure::usage("-e takes one character, or none", command))?;
        let stdin_is_terminal = std::io::stdin().is_terminal();
        // Redirected output must be byte-exact. A pseudo-terminal would translate newlines and mix in standard error.
        let tty = self.terminal.unwrap_or(stdin_is_terminal && context.stdout_is_terminal);
        let session = client.exec(request.query("tty", tty)).await.map_err(|error| exec_failure(&error))?;
        let (sender, receiver) = session.split();
        let raw_mode = if tty && stdin_is_terminal && self.interactive { RawMode::enter() } else { None };
        let input = InputOptions {
            forward_stdin: self.interactive,
            tty,
            escape: raw_mode.is_some().then_some(escape).flatten(),
        };
        let result = run_session(sender, receiver, input).await;
        // Restore the terminal before a failure is printed.
        drop(raw_mode);
        result
    }
}

/// Formats the error of a command that failed to start or was cut off.
fn exec_failure(error: &ApiError) -> Failure {
    let text = match error {
        // Codes from 1000 come from a WebSocket close frame, whose reason says why the command did not start.
        ApiError::Status { status: 400 | 403 | 1000.., body } => body.clone(),
        other => format_error_chain(other),
    };
    let reason = text.strip_prefix("failed to exec into task: ").unwrap_or(&text);
    Failure::new(format!("failed to exec into task: {reason}"))
}

/// Options for forwarding input.
#[derive(Clone, Copy, Debug)]
struct InputOptions {
    forward_stdin: bool,
    tty: bool,
    escape: Option<Escape>,
}

async fn run_session(sender: ExecSender, receiver: ExecReceiver, input: InputOptions) -> CommandResult {
    // Notifies the sender that the command has closed its output.
    let (output_closed_sender, output_closed) = mpsc::channel(1);
    let receiving = receive(receiver, output_closed_sender);
    let sending = send(sender, input, output_closed);
    tokio::pin!(receiving, sending);
    let mut is_sending = true;
    loop {
        tokio::select! {
            result = &mut receiving => return result,
            outcome = &mut sending, if is_sending => match outcome {
                SendOutcome::Escaped => return Ok(0),
                // Keep receiving: the agent's error is more informative than a send error.
                SendOutcome::Finished => is_sending = false,
            },
        }
    }
}

async fn receive(mut receiver: ExecReceiver, output_closed: mpsc::Sender<()>) -> CommandResult {
    let (mut stdout_open, mut stderr_open) = (true, true);
    while let Some(output) = receiver.next().await.map_err(|error| exec_failure(&error))? {
        for (chunk, destination, open) in [
            (output.stdout, Destination::Stdout, &mut stdout_open),
            (output.stderr, Destination::Stderr, &mut stderr_open),
        ] {
            let Some(chunk) = chunk else { continue };
            stream::write_output(destination, &chunk.data.0)?;
            *open &= !chunk.close;
        }
        if !stdout_open && !stderr_open {
            // The agent reports the exit code only after standard input is closed.
            let _best_effort = output_closed.try_send(());
        }
        if output.exited {
            let code = output.result.map(|result| result.exit_code).unwrap_or_default();
            return Ok(u8::try_from(code & 0xff).unwrap_or(1));
        }
    }
    Err(Failure::new("failed to exec into task: the connection was closed before the command ended"))
}

/// The reason why sending ended.
#[derive(Debug, PartialEq, Eq)]
enum SendOutcome {
    /// All input was sent, or the connection no longer accepts any.
    Finished,
    /// The user typed the escape sequence.
    Escaped,
}

async fn send(mut sender: ExecSender, input: InputOptions, mut output_closed: mpsc::Receiver<()>) -> SendOutcome {
    let (chunk_sender, mut stdin_chunks) = mpsc::channel(INPUT_QUEUE_LEN);
    if input.forward_stdin {
        tokio::spawn(read_stdin(chunk_sender));
    } else {
        drop(chunk_sender);
    }
    let mut resize_signal = if input.tty { signal(SignalKind::window_change()).ok() } else { None };
    if input.tty && sender.send(&resize_message()).await.is_err() {
        return SendOutcome::Finished;
    }
    let mut scanner = EscapeScanner::default();
    loop {
        let resized = async {
            match &mut resize_signal {
                Some(resize_signal) => _ = resize_signal.recv().await,
                None => std::future::pending().await,
            }
        };
        let message = tokio::select! {
            () = resized => resize_message(),
            chunk = stdin_chunks.recv() => match chunk {
                Some(chunk) => {
                    let (chunk, escaped) = match input.escape {
                        Some(escape) => scanner.scan(escape, chunk),
                        None => (chunk, false),
                    };
                    if escaped {
                        return SendOutcome::Escaped;
                    }
                    if chunk.is_empty() {
                        continue;
                    }
                    stdin_message(chunk)
                }
                None => break,
            },
            _ = output_closed.recv() => break,
        };
        if sender.send(&message).await.is_err() {
            return SendOutcome::Finished;
        }
    }
    // A connection error is reported by the receiver.
    let _best_effort = sender.send(&stdin_eof_message()).await;
    while let Some(resize_signal) = &mut resize_signal {
        if resize_signal.recv().await.is_none() || sender.send(&resize_message()).await.is_err() {
            break;
        }
    }
    // Keep the sender alive for the rest of the session.
    std::future::pending().await
}

async fn read_stdin(chunk_sender: mpsc::Sender<Vec<u8>>) {
    let mut input = tokio::io::stdin();
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = input.read(&mut buffer).await {
        if chunk_sender.send(buffer[..count].to_vec()).await.is_err() {
            return;
        }
    }
}

fn stdin_message(bytes: Vec<u8>) -> ExecInput {
    let data = nomadd_model::Bytes(bytes);
    ExecInput { stdin: Some(nomadd_api::ExecData { data, close: false }), tty_size: None }
}

fn stdin_eof_message() -> ExecInput {
    ExecInput { stdin: Some(nomadd_api::ExecData { close: true, ..Default::default() }), tty_size: None }
}

fn resize_message() -> ExecInput {
    let (height, width) = terminal::size();
    ExecInput { stdin: None, tty_size: Some(ExecSize { height, width }) }
}
