//! `job logs`: merges the logs of all allocations of a job, and prefixes each line with its source.
//!
//! Without `-f`, allocations are printed one after another. With it, lines are printed as they arrive, from new
//! allocations too, until the job is dead. Log files have no timestamps, so time filters read the copy in the nodes'
//! systemd journals (module `journal`).

mod journal;
mod reader;
mod tail;

use std::collections::BTreeSet;
use std::time::Duration;

use nomadd_api::Request;
use nomadd_model::{AllocationId, AllocationListStub, JobStatus, Time};
use nomadd_runtime::Backoff;
use regex::{Regex, RegexBuilder};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::reader::LogReader;
use super::requests;
use super::resolve::{self, ResolvedJob};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;
use crate::time_arg;

/// Arguments of `job logs`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Follow the logs, including those of new allocations
    #[arg(short = 'f')]
    follow: bool,
    /// Show only the last lines: 10, or as set by -n
    #[arg(long)]
    tail: bool,
    /// Show the last LINES lines of each log
    #[arg(short = 'n', value_name = "LINES")]
    lines: Option<usize>,
    /// Show only standard error
    #[arg(long)]
    stderr: bool,
    /// Show only standard output
    #[arg(long)]
    stdout: bool,
    /// Show only the logs of this group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Show only the logs of this task
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// Show only lines that match this regular expression; start it with (?i) to ignore case
    #[arg(long, value_name = "PATTERN", value_parser = parse_pattern, allow_hyphen_values = true)]
    grep: Option<Regex>,
    /// Show only lines since this time: 10m, 14:30, yesterday, "2026-12-18 14:30" (reads the journal)
    #[arg(long, value_name = "TIME", value_parser = time_arg::parse, allow_hyphen_values = true)]
    since: Option<Time>,
    /// Show only lines before this time (reads the journal)
    #[arg(long, value_name = "TIME", value_parser = time_arg::parse, allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<Time>,
    /// Read the nodes' journals, which have timestamps, instead of the log files
    #[arg(long)]
    journal: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Compiles the `-grep` pattern, with a limit on its memory use.
fn parse_pattern(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text).size_limit(1 << 20).build().map_err(|error| error.to_string())
}

/// One log of one task.
#[derive(Clone, Debug)]
struct TaskLog {
    allocation: AllocationId,
    task: String,
    log_type: &'static str,
    line_prefix: String,
    grep: Option<Regex>,
}

impl TaskLog {
    fn matches_pattern(&self, line: &str) -> bool {
        self.grep.as_ref().is_none_or(|pattern| pattern.is_match(line))
    }
}

/// The number of lines that may be queued for printing.
const LINE_QUEUE_LEN: usize = 1024;
/// The idle timeout for draining log files once all allocations are terminal. It is long because `-grep` may match
/// nothing for a while.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff before an interrupted log is reopened.
const REOPEN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job logs")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let tail_lines = (args.tail || args.lines.is_some()).then(|| args.lines.unwrap_or(10));
    if args.journal || args.since.is_some() || args.until.is_some() {
        return journal::run(&args, tail_lines, &resolved, &context).await;
    }
    if args.group.is_some() || args.task.is_some() {
        let job = requests::call(&context, Request::get(resolved.api_path("")), "querying job").await?;
        let allocations = requests::fetch_allocations(&resolved, &context, false).await?;
        super::group_task_flags::validate(
            &job,
            &allocations,
            args.group.as_deref().as_slice(),
            args.task.as_deref().as_slice(),
        )?;
    }
    if args.follow {
        let mut opened_logs: BTreeSet<(AllocationId, String, &'static str)> = BTreeSet::new();
        let mut tail_lines = tail_lines;
        let completion = follow(&resolved, &context, DRAIN_TIMEOUT, |allocations, log_streams| {
            // Only logs that exist at the start are tailed. Later ones are shown in full.
            let tail_lines = tail_lines.take();
            for log in allocations.iter().rev().flat_map(|allocation| select_logs(allocation, &args, &context)) {
                if opened_logs.insert((log.allocation, log.task.clone(), log.log_type)) {
                    let reader = LogReader::new(context.client.clone(), log, tail_lines, true);
                    log_streams.streams.spawn(copy_lines(reader, log_streams.line_sender.clone()));
                }
            }
        });
        return match completion.await? {
            true => Ok(0),
            false => Err(Failure::new("Some logs could not be read completely")),
        };
    }
    let mut allocations = requests::fetch_allocations(&resolved, &context, false).await?;
    allocations.reverse();
    let (mut log_count, mut interrupted_count) = (0, 0);
    for log in allocations.iter().flat_map(|allocation| select_logs(allocation, &args, &context)) {
        log_count += 1;
        let mut reader = LogReader::new(context.client.clone(), log, tail_lines, false);
        loop {
            match reader.read_line().await {
                Ok(Some(line)) => println!("{line}"),
                Ok(None) => break,
                Err(reason) => {
                    eprintln!("{reason}");
                    interrupted_count += 1;
                    break;
                }
            }
        }
    }
    if log_count == 0 {
        return Err(Failure::new(format!("No allocation of job {:?} has logs yet; -f waits for them", resolved.id)));
    }
    if interrupted_count > 0 {
        return Err(Failure::new(format!("{interrupted_count} of {log_count} logs could not be read completely")));
    }
    Ok(0)
}

/// A resumable source of lines. After an error, reading continues with the next unread line.
trait LineSource: Send {
    /// Returns the next line, `None` at the end, or an error that may be retried.
    fn read_line(&mut self) -> impl Future<Output = Result<Option<String>, String>> + Send;
}

/// The tokio tasks that copy logs, and the channel they print to.
struct LogStreams {
    streams: JoinSet<()>,
    line_sender: mpsc::Sender<String>,
}

/// Prints logs until the job is dead and all its allocations are terminal. `open_streams` starts the streams that are
/// not running yet. Returns whether all streams reached their end without being idle for longer than `idle_timeout`.
async fn follow(
    resolved: &ResolvedJob,
    context: &Context,
    idle_timeout: Duration,
    mut open_streams: impl FnMut(&[AllocationListStub], &mut LogStreams),
) -> Result<bool, Failure> {
    let (line_sender, mut line_queue) = mpsc::channel::<String>(LINE_QUEUE_LEN);
    let mut log_streams = LogStreams { streams: JoinSet::new(), line_sender };
    let mut index = 0;
    loop {
        let query = watch_allocations(resolved, context, index);
        let mut query = std::pin::pin!(query);
        let response = loop {
            tokio::select! {
                response = &mut query => break response,
                Some(line) = line_queue.recv() => println!("{line}"),
            }
        };
        let (allocations, response_index) = match response {
            // The agent may be restarting. The streams report their own errors.
            Err(_) if !log_streams.streams.is_empty() => (Vec::new(), 0),
            response => response?,
        };
        open_streams(&allocations, &mut log_streams);
        let all_terminal = allocations.iter().all(|allocation| allocation.client_status.is_terminal());
        if response_index > 0 && all_terminal && is_dead(resolved).await {
            if log_streams.streams.is_empty() {
                return Err(Failure::new(format!("No allocation of job {:?} has logs", resolved.id)));
            }
            // Each stream drops its sender at its end, so the channel closes when all are done.
            drop(log_streams.line_sender);
            loop {
                match tokio::time::timeout(idle_timeout, line_queue.recv()).await {
                    Ok(Some(line)) => println!("{line}"),
                    Ok(None) => return Ok(true),
                    Err(_) => return Ok(false),
                }
            }
        }
        // A job becomes dead shortly after its allocations end, which does not wake a blocking query on them, so poll.
        index = if all_terminal && !allocations.is_empty() { 0 } else { response_index };
        if index == 0 {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Whether the job is dead or purged, so that it gets no more allocations.
async fn is_dead(resolved: &ResolvedJob) -> bool {
    let jobs = resolve::list_by_prefix(&resolved.client, &resolved.id).await;
    jobs.is_ok_and(|jobs| {
        jobs.iter().find(|job| *job.id == *resolved.id).is_none_or(|job| job.status == JobStatus::Dead)
    })
}

/// Runs a blocking query for the job's allocations.
async fn watch_allocations(
    resolved: &ResolvedJob,
    context: &Context,
    index: u64,
) -> Result<(Vec<AllocationListStub>, u64), Failure> {
    let request = Request::get(resolved.api_path("/allocations")).query("index", index).query("wait", "30s");
    let response = context.client.call::<Option<Vec<AllocationListStub>>>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("retrieving allocations", &error))?;
    // The index is 0 until the first allocation exists, and a query with index 0 would not block.
    Ok((response.value.unwrap_or_default(), response.meta.index.max(1)))
}

/// Sends lines to be printed until the source ends. Agents can restart while tasks keep running, so errors are retried
/// with backoff, and each distinct error is printed once.
async fn copy_lines(mut source: impl LineSource, line_sender: mpsc::Sender<String>) {
    let (mut backoff, mut last_error) = (REOPEN_BACKOFF, String::new());
    loop {
        match source.read_line().await {
            Ok(None) => return,
            Ok(Some(line)) => {
                (backoff, last_error) = (REOPEN_BACKOFF, String::new());
                if line_sender.send(line).await.is_err() {
                    return;
                }
            }
            Err(reason) => {
                // Errors go to standard error, so that piped output contains only log lines.
                if line_sender.is_closed() {
                    return;
                }
                if reason != last_error {
                    eprintln!("{reason}");
                }
                last_error = reason;
                backoff.sleep().await;
            }
        }
    }
}

/// Returns the selected logs of an allocation's tasks that have started.
fn select_logs(allocation: &AllocationListStub, args: &Args, context: &Context) -> Vec<TaskLog> {
    if args.group.as_deref().is_some_and(|group| group != &*allocation.task_group) {
        return Vec::new();
    }
    let log_types: &[&'static str] = match (args.stdout, args.stderr) {
        (true, false) => &["stdout"],
        (false, true) => &["stderr"],
        _ => &["stdout", "stderr"],
    };
    let started_tasks = allocation.task_states.iter().filter(|(task, state)| {
        state.started_at.0 != 0 && args.task.as_deref().is_none_or(|filter| filter == &***task)
    });
    let id = IdLength::from_verbose(args.verbose).format(allocation.id);
    started_tasks
        .flat_map(|(task, _)| {
            let id = &id;
            log_types.iter().map(move |log_type| {
                let line_prefix = format_prefix(context, &format!("{id} {task}"), log_type);
                TaskLog {
                    allocation: allocation.id,
                    task: task.to_string(),
                    log_type,
                    line_prefix,
                    grep: args.grep.clone(),
                }
            })
        })
        .collect()
}

/// Formats a line prefix: the source and a marker for the stream.
fn format_prefix(context: &Context, source: &str, log_type: &str) -> String {
    let (ansi_color, marker) = if log_type == "stderr" { ("31", "!") } else { ("36", "|") };
    context.with_ansi_style(ansi_color, &format!("{} {marker}", crate::text::printable(source)))
}
