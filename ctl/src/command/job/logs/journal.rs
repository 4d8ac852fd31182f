//! Reads a job's log lines from the systemd journals of its nodes, and merges them by timestamp. Each journal is read
//! through its node's agent, so this works remotely.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nomadd_admission::glob;
use nomadd_api::{ApiError, Lines, Request};
use nomadd_model::{AllocationListStub, Job, JournalLine, NodeId, NodeListStub, NodeStatus, Time};
use serde::Deserialize as _;
use serde_json::Value;

use super::{Args, LineSource, ResolvedJob, copy_lines, follow, format_prefix, is_dead, tail};
use crate::command::job::requests;
use crate::context::Context;
use crate::failure::{self, CommandResult, Failure};
use crate::text::{self, IdLength};

/// The idle timeout for the last lines once all allocations are terminal.
const JOURNAL_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of nodes that are queried at once. An agent accepts 100 connections per address, and nodes that have
/// lines keep theirs open.
const MAX_CONCURRENT_NODES: usize = 20;
/// The HTTP status of an agent whose host has no journal, or no task logs in it.
const STATUS_NO_JOURNAL: u16 = 501;

/// The journal stream of one node.
struct NodeJournal {
    node: NodeId,
    /// The node's name.
    node_name: String,
    lines: Lines,
    /// The next line, read ahead for merging.
    next: Option<JournalLine>,
}

/// An error from opening a node's journal.
struct OpenError {
    has_journal: bool,
    /// The node's name and the cause.
    message: String,
}

/// Prints the existing journal lines, and with `-f` follows new ones.
pub async fn run(args: &Args, tail_lines: Option<usize>, resolved: &ResolvedJob, context: &Context) -> CommandResult {
    let allocation_nodes = nodes_of_allocations(&requests::fetch_allocations(resolved, context, true).await?);
    let fallback_nodes = other_nodes(&allocation_nodes, resolved, context).await?;
    let (mut sources, mut open_errors) = (Vec::new(), Vec::new());
    for opened in open(&allocation_nodes, args, resolved, context).await {
        match opened {
            Ok(source) => sources.push(source),
            Err(open_error) => open_errors.push(open_error.message),
        }
    }
    for opened in open(&fallback_nodes, args, resolved, context).await {
        match opened {
            Ok(source) if source.next.is_some() => sources.push(source),
            // The job most likely never ran on these nodes, so their errors do not fail the command.
            Err(open_error) if open_error.has_journal => eprintln!("{}", open_error.message),
            _ => {}
        }
    }
    if sources.is_empty() && open_errors.is_empty() {
        let text = "is known, and no journal has matching lines";
        return Err(Failure::new(format!("No allocation of job {:?} {text}", resolved.id)));
    }
    if sources.is_empty() {
        let logs_command =
            failure::suggested_command("job logs", &resolved.client.namespace, &text::shell_quote(&resolved.id));
        let text =
            "No journal could be read. Log files have no timestamps, so --since, --until and --journal need a journal";
        return Err(Failure::new(format!(
            "{text}:\n{}\n'{logs_command}' shows the log files.",
            open_errors.join("\n")
        )));
    }
    for open_error in &open_errors {
        eprintln!("{open_error}");
    }
    let journal_count = sources.len() + open_errors.len();
    let Backlog { last_times, dropped_lines, interrupted_streams } =
        print_backlog(args, tail_lines, &mut sources, context).await;
    if dropped_lines > 0 {
        eprintln!(
            "{dropped_lines} more lines exceeded the journal's rate limit: they are only in the log files, without \
             timestamps"
        );
    }
    // There is nothing to follow if the job is dead and has no allocations left.
    if !args.follow || allocation_nodes.is_empty() && is_dead(resolved).await {
        return match open_errors.len() + interrupted_streams {
            0 => Ok(0),
            failed_count => {
                Err(Failure::new(format!("{failed_count} of {journal_count} journals could not be read completely")))
            }
        };
    }
    let mut followed_nodes = BTreeSet::new();
    let completion = follow(resolved, context, JOURNAL_DRAIN_TIMEOUT, |allocations, log_streams| {
        for (node, node_name) in nodes_of_allocations(allocations) {
            if followed_nodes.insert(node) {
                // Resume after the node's last line by its own clock, which may differ from the local one.
                let since = last_times.get(&node).map(|time| Time(time.0 + 1)).or(args.since);
                let request = journal_request(args, resolved, node, None, true);
                let formatter =
                    LineFormatter { context: context.clone(), id_length: IdLength::from_verbose(args.verbose) };
                let follower = JournalFollower { request, node_name, since, lines: None, formatter };
                log_streams.streams.spawn(copy_lines(follower, log_streams.line_sender.clone()));
            }
        }
    });
    // A journal stream never ends, so reaching the idle timeout is not an error.
    completion.await.map(|_| 0)
}

/// Returns the IDs and names of the allocations' nodes.
fn nodes_of_allocations(allocations: &[AllocationListStub]) -> BTreeMap<NodeId, String> {
    allocations.iter().map(|allocation| (allocation.node_id, text::printable(&allocation.node_name))).collect()
}

/// Returns the other nodes that the job may run on. After an allocation is garbage collected, only the journal has its
/// lines, and its node is no longer known.
async fn other_nodes(
    allocation_nodes: &BTreeMap<NodeId, String>,
    resolved: &ResolvedJob,
    context: &Context,
) -> Result<BTreeMap<NodeId, String>, Failure> {
    let job: Job = requests::call(context, Request::get(resolved.api_path("")), "querying job").await?;
    let nodes: Option<Vec<NodeListStub>> = requests::call(context, Request::get("/v1/nodes"), "querying nodes").await?;
    let mut nodes = nodes.unwrap_or_default();
    nodes.retain(|node| {
        node.status == NodeStatus::Ready && may_run_on(&job, node) && !allocation_nodes.contains_key(&node.id)
    });
    Ok(nodes.into_iter().map(|node| (node.id, text::printable(&node.name))).collect())
}

/// Whether a node is in the pool and the datacenters of a job.
fn may_run_on(job: &Job, node: &NodeListStub) -> bool {
    (job.node_pool == "all" || job.node_pool == node.node_pool)
        && job.datacenters.iter().any(|pattern| glob(pattern, &node.datacenter))
}

/// Opens the journals of several nodes concurrently.
async fn open(
    nodes: &BTreeMap<NodeId, String>,
    args: &Args,
    resolved: &ResolvedJob,
    context: &Context,
) -> Vec<Result<NodeJournal, OpenError>> {
    let futures = nodes.iter().map(|(node, name)| {
        let request = journal_request(args, resolved, *node, args.since, false);
        NodeJournal::open(*node, name, request, context)
    });
    stream::iter(futures).buffered(MAX_CONCURRENT_NODES).collect::<Vec<_>>().await
}

fn journal_request(args: &Args, resolved: &ResolvedJob, node: NodeId, since: Option<Time>, follow: bool) -> Request {
    let mut request = Request::get("/v1/client/journal").query("node_id", node).query("job", &resolved.id);
    let kind = match (args.stdout, args.stderr) {
        (true, false) => Some("stdout".to_owned()),
        (false, true) => Some("stderr".to_owned()),
        _ => None,
    };
    let parameters = [
        ("group", args.group.clone()),
        ("task", args.task.clone()),
        ("type", kind),
        ("grep", args.grep.as_ref().map(ToString::to_string)),
        ("since", since.map(|time| time.0.to_string())),
        ("until", args.until.map(|time| time.0.to_string())),
        ("follow", follow.then(|| "true".to_owned())),
    ];
    for (name, value) in parameters {
        if let Some(value) = value {
            request = request.query(name, value);
        }
    }
    request
}

/// The result of printing the existing lines.
#[derive(Default)]
struct Backlog {
    /// The time of each node's last line.
    last_times: BTreeMap<NodeId, Time>,
    /// The number of lines that the journal dropped, which are only in the log files.
    dropped_lines: u64,
    /// The number of journal streams that were interrupted.
    interrupted_streams: usize,
}

/// Prints the existing lines in time order.
async fn print_backlog(
    args: &Args,
    tail_lines: Option<usize>,
    sources: &mut [NodeJournal],
    context: &Context,
) -> Backlog {
    let formatter = LineFormatter { context: context.clone(), id_length: IdLength::from_verbose(args.verbose) };
    let mut backlog = Backlog::default();
    let mut buffered_lines = tail::Tail::new(tail_lines);
    while let Some((source, line)) = take_earliest(sources) {
        backlog.last_times.insert(source.node, line.time);
        backlog.dropped_lines += line.missing;
        if let Some(line) = buffered_lines.push(formatter.format(&line)) {
            println!("{line}");
        }
        if let Err(reason) = source.advance().await {
            eprintln!("{}: {reason}", source.node_name);
            backlog.interrupted_streams += 1;
        }
    }
    for line in buffered_lines.flush() {
        println!("{line}");
    }
    backlog
}

/// Takes the oldest pending line, and returns it with its source.
fn take_earliest(sources: &mut [NodeJournal]) -> Option<(&mut NodeJournal, JournalLine)> {
    let non_empty = sources.iter_mut().filter(|source| source.next.is_some());
    let source = non_empty.min_by_key(|source| source.next.as_ref().map(|line| line.time))?;
    let line = source.next.take()?;
    Some((source, line))
}

impl NodeJournal {
    /// Opens a node's journal and reads the first line.
    async fn open(node: NodeId, name: &str, request: Request, context: &Context) -> Result<Self, OpenError> {
        let open_error = |has_journal, reason: String| OpenError { has_journal, message: format!("{name}: {reason}") };
        let opened = context.client.lines(request).await;
        let lines = opened.map_err(|error| {
            open_error(error.status() != Some(STATUS_NO_JOURNAL), failure::format_error_chain(&error))
        })?;
        let mut source = Self { node, node_name: name.to_owned(), lines, next: None };
        source.advance().await.map_err(|reason| open_error(true, reason))?;
        Ok(source)
    }

    async fn advance(&mut self) -> Result<(), String> {
        self.next = read_journal_line(&mut self.lines).await?;
        Ok(())
    }
}

/// Reads the next line, skipping heartbeats.
async fn read_journal_line(lines: &mut Lines) -> Result<Option<JournalLine>, String> {
    let to_message = |error: ApiError| failure::format_error_chain(&error);
    while let Some(text) = lines.next().await.map_err(to_message)? {
        let value: Value = serde_json::from_str(&text).map_err(|error| format!("{text:?} is not JSON: {error}"))?;
        if let Some(error) = value["Error"].as_str() {
            return Err(text::printable(error));
        }
        if value.as_object().is_some_and(|fields| !fields.is_empty()) {
            return JournalLine::deserialize(value).map(Some).map_err(|error| error.to_string());
        }
    }
    Ok(None)
}

/// Formats journal lines.
struct LineFormatter {
    context: Context,
    id_length: IdLength,
}

impl LineFormatter {
    fn format(&self, line: &JournalLine) -> String {
        let JournalLine { time, alloc_id, task, kind, text, missing: _ } = line;
        let source = format!("{} {} {task}", text::local_time_millis(*time), self.id_length.format(alloc_id));
        format!("{} {text}", format_prefix(&self.context, &source, kind))
    }
}

/// Follows a node's journal and reconnects after errors.
struct JournalFollower {
    /// The request without its `since` parameter.
    request: Request,
    node_name: String,
    since: Option<Time>,
    lines: Option<Lines>,
    formatter: LineFormatter,
}

impl LineSource for JournalFollower {
    async fn read_line(&mut self) -> Result<Option<String>, String> {
        let line = self.next_line().await.map_err(|reason| format!("{} ({reason})", self.node_name))?;
        self.since = Some(Time(line.time.0 + 1));
        Ok(Some(self.formatter.format(&line)))
    }
}

impl JournalFollower {
    async fn next_line(&mut self) -> Result<JournalLine, String> {
        let mut lines = match self.lines.take() {
            Some(lines) => lines,
            None => {
                let since = self.since.map(|time| time.0.to_string()).unwrap_or_default();
                let opened = self.formatter.context.client.lines(self.request.clone().query("since", since)).await;
                opened.map_err(|error| failure::format_error_chain(&error))?
            }
        };
        // A followed journal has no end, so a closed stream is an error.
        let line = read_journal_line(&mut lines).await?.ok_or("the journal stream was closed")?;
        self.lines = Some(lines);
        Ok(line)
    }
}
