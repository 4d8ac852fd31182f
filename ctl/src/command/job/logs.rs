//! `job logs`: the logs of all allocations of a job, merged, each line after where it comes from.
//!
//! Without `-f` one allocation after the other; with it as lines come, new allocations included, until all have ended.
//! Log files have no times: who asks for some reads the hosts' journals (`journal`).

mod journal;
mod reader;
mod tail;

use std::collections::BTreeSet;
use std::time::Duration;

use nomadd_api::Request;
use nomadd_model::{AllocationId, AllocationListStub, JobStatus, Time};
use regex::{Regex, RegexBuilder};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::reader::Reader;
use super::read;
use super::resolve::{self, Found};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::moment;
use crate::text::Length;

/// Whose logs.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The job's id or the beginning of it
    job: Vec<String>,
    /// Go on as lines come
    #[arg(short = 'f')]
    follow: bool,
    /// Only the last lines (10, or as many as -n says)
    #[arg(long)]
    tail: bool,
    /// How many lines (with -tail)
    #[arg(short = 'n', value_name = "LINES")]
    lines: Option<usize>,
    /// Only standard error
    #[arg(long)]
    stderr: bool,
    /// Only standard output
    #[arg(long)]
    stdout: bool,
    /// Only this group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Only this task
    #[arg(long, value_name = "TASK")]
    task: Option<String>,
    /// Only lines that match a regular expression; (?i) before it ignores case
    #[arg(long, value_name = "PATTERN", value_parser = pattern, allow_hyphen_values = true)]
    grep: Option<Regex>,
    /// Only what was written since then: 10m, 14:30, yesterday, "2026-12-18 14:30" (reads the journal)
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    since: Option<Time>,
    /// Only what was written before then (reads the journal)
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true, conflicts_with = "follow")]
    until: Option<Time>,
    /// Read the copy in the journals of the hosts, whose lines have times, and not the log files
    #[arg(long)]
    journal: bool,
    /// Show whole ids
    #[arg(long)]
    verbose: bool,
}

/// A pattern; those that would take much memory are refused.
fn pattern(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text).size_limit(1 << 20).build().map_err(|error| error.to_string())
}

/// One log of one task.
#[derive(Clone, Debug)]
struct Log {
    allocation: AllocationId,
    task: String,
    kind: &'static str,
    prefix: String,
    pattern: Option<Regex>,
}

impl Log {
    fn wants(&self, line: &str) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(line))
    }
}

/// Lines that wait to be printed.
const WAITING: usize = 1024;
/// How long nothing may come of log files once every allocation has ended: a pattern may match nowhere for a while.
const READING: Duration = Duration::from_secs(30);
/// The first and the longest pause before a log that broke off is opened again.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// Prints them.
pub async fn run(args: Args, context: Context) -> Outcome {
    let prefix = arguments::one(&args.job, "<job>", "job logs")?;
    let (found, context) = read::job(prefix, &context).await?;
    let last = (args.tail || args.lines.is_some()).then(|| args.lines.unwrap_or(10));
    if args.journal || args.since.is_some() || args.until.is_some() {
        return journal::run(&args, last, &found, &context).await;
    }
    if args.group.is_some() || args.task.is_some() {
        let job = read::get(&context, Request::get(found.path("")), "querying job").await?;
        let allocations = read::allocations(&found, &context, false).await?;
        super::names::check(&job, &allocations, args.group.as_deref().as_slice(), args.task.as_deref().as_slice())?;
    }
    if args.follow {
        let mut open: BTreeSet<(AllocationId, String, &'static str)> = BTreeSet::new();
        let mut last = last;
        let whole = follow(&found, &context, READING, |allocations, copies| {
            // What began after us is shown from its start.
            let last = last.take();
            for log in allocations.iter().rev().flat_map(|allocation| logs(allocation, &args, &context)) {
                if open.insert((log.allocation, log.task.clone(), log.kind)) {
                    let reader = Reader::new(context.client.clone(), log, last, true);
                    copies.streams.spawn(copy(reader, copies.printer.clone()));
                }
            }
        });
        return match whole.await? {
            true => Ok(0),
            false => Err(Failure::new("Some logs could not be read to their end")),
        };
    }
    let mut allocations = read::allocations(&found, &context, false).await?;
    allocations.reverse();
    let (mut count, mut broken) = (0, 0);
    for log in allocations.iter().flat_map(|allocation| logs(allocation, &args, &context)) {
        count += 1;
        let mut reader = Reader::new(context.client.clone(), log, last, false);
        loop {
            match reader.next().await {
                Ok(Some(line)) => println!("{line}"),
                Ok(None) => break,
                Err(reason) => {
                    eprintln!("{reason}");
                    broken += 1;
                    break;
                }
            }
        }
    }
    if count == 0 {
        return Err(Failure::new(format!("No allocation of job {:?} has logs yet; -f waits for them", found.id)));
    }
    if broken > 0 {
        return Err(Failure::new(format!("{broken} of {count} logs could not be read to their end")));
    }
    Ok(0)
}

/// Lines that come until they are over. After an error the next one is the one that would have come.
trait Feed: Send {
    /// The next line, or why it cannot be had now.
    fn next(&mut self) -> impl Future<Output = Result<Option<String>, String>> + Send;
}

/// Logs that are copied to the terminal.
struct Copies {
    streams: JoinSet<()>,
    printer: mpsc::Sender<String>,
}

/// Prints what comes of a job's allocations until all have ended and no more will come; `open` sees to those that are not copied
/// yet. Whether all was read to its end: that is waited for as long as something comes within `quiet`.
async fn follow(
    found: &Found,
    context: &Context,
    quiet: Duration,
    mut open: impl FnMut(&[AllocationListStub], &mut Copies),
) -> Result<bool, Failure> {
    let (printer, mut printed) = mpsc::channel::<String>(WAITING);
    let mut copies = Copies { streams: JoinSet::new(), printer };
    let mut index = 0;
    loop {
        let asking = look(found, context, index);
        let mut asking = std::pin::pin!(asking);
        let answer = loop {
            tokio::select! {
                answer = &mut asking => break answer,
                Some(line) = printed.recv() => println!("{line}"),
            }
        };
        let (allocations, newest) = match answer {
            // The agent that is asked may be restarted, too: the copies say why they wait.
            Err(_) if !copies.streams.is_empty() => (Vec::new(), 0),
            answer => answer?,
        };
        open(&allocations, &mut copies);
        let ended = allocations.iter().all(|allocation| allocation.client_status.is_terminal());
        if newest > 0 && ended && is_dead(found).await {
            if copies.streams.is_empty() {
                return Err(Failure::new(format!("No allocation of job {:?} has logs", found.id)));
            }
            // Who has read a log to its end lets go of the printer.
            drop(copies.printer);
            loop {
                match tokio::time::timeout(quiet, printed.recv()).await {
                    Ok(Some(line)) => println!("{line}"),
                    Ok(None) => return Ok(true),
                    Err(_) => return Ok(false),
                }
            }
        }
        // A job ends a moment after its allocations, and that changes none of them.
        index = if ended && !allocations.is_empty() { 0 } else { newest };
        if index == 0 {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Whether a job gets no allocations any more.
async fn is_dead(found: &Found) -> bool {
    let jobs = resolve::matches(&found.client, &found.id).await;
    jobs.is_ok_and(|jobs| jobs.iter().find(|job| *job.id == *found.id).is_none_or(|job| job.status == JobStatus::Dead))
}

/// The allocations, once they have changed.
async fn look(found: &Found, context: &Context, index: u64) -> Result<(Vec<AllocationListStub>, u64), Failure> {
    let request = Request::get(found.path("/allocations")).query("index", index).query("wait", "30s");
    let answer = context.client.call::<Option<Vec<AllocationListStub>>>(request).await;
    let answer = answer.map_err(|error| Failure::request("retrieving allocations", &error))?;
    // The index is 0 until the first allocation exists, and a query with index 0 would not block.
    Ok((answer.value.unwrap_or_default(), answer.meta.index.max(1)))
}

/// Copies lines to the printer until they are over. Agents are restarted while tasks run on: what broke off is tried again, less
/// and less often, and each reason is said once.
async fn copy(mut source: impl Feed, printer: mpsc::Sender<String>) {
    let (mut pause, mut told) = (PAUSES.0, String::new());
    loop {
        match source.next().await {
            Ok(None) => return,
            Ok(Some(line)) => {
                (pause, told) = (PAUSES.0, String::new());
                if printer.send(line).await.is_err() {
                    return;
                }
            }
            Err(reason) => {
                // Beside the lines: who reads them from a pipe wants nothing else there.
                if printer.is_closed() {
                    return;
                }
                if reason != told {
                    eprintln!("{reason}");
                }
                told = reason;
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSES.1);
            }
        }
    }
}

/// The logs of an allocation that are wanted, of tasks that began.
fn logs(allocation: &AllocationListStub, args: &Args, context: &Context) -> Vec<Log> {
    if args.group.as_deref().is_some_and(|group| group != &*allocation.task_group) {
        return Vec::new();
    }
    let kinds: &[&'static str] = match (args.stdout, args.stderr) {
        (true, false) => &["stdout"],
        (false, true) => &["stderr"],
        _ => &["stdout", "stderr"],
    };
    let began = allocation.task_states.iter().filter(|(task, state)| {
        state.started_at.0 != 0 && args.task.as_deref().is_none_or(|wanted| wanted == &***task)
    });
    let id = Length::of(args.verbose).id(allocation.id);
    began
        .flat_map(|(task, _)| {
            let id = &id;
            kinds.iter().map(move |kind| {
                let prefix = prefix(context, &format!("{id} {task}"), kind);
                Log { allocation: allocation.id, task: task.to_string(), kind, prefix, pattern: args.grep.clone() }
            })
        })
        .collect()
}

/// What stands before a line: whose it is, with a mark for its stream.
fn prefix(context: &Context, whose: &str, kind: &str) -> String {
    let (style, mark) = if kind == "stderr" { ("31", "!") } else { ("36", "|") };
    context.paint(style, &format!("{} {mark}", crate::text::printable(whose)))
}
