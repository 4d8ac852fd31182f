//! The lines of a job's tasks as the journals of their hosts have them: of all hosts in the order of time, each after its
//! time. A host is asked by its agent, so this works from anywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nomadd_admission::glob;
use nomadd_api::{ApiError, Lines, Request};
use nomadd_model::{AllocationListStub, Job, JournalLine, NodeId, NodeListStub, NodeStatus, Time};
use serde::Deserialize as _;
use serde_json::Value;

use super::{Args, Feed, Found, copy, follow, is_dead, prefix, tail};
use crate::command::job::read;
use crate::context::Context;
use crate::failure::{self, Failure, Outcome};
use crate::text::{self, Length};

/// How long the last lines may take once every allocation has ended.
const LAST_LINES: Duration = Duration::from_secs(1);
/// How many hosts are asked at a time. An agent takes 100 connections of one address, and hosts with lines keep theirs.
const AT_ONCE: usize = 20;
/// The status with which an agent answers whose host has no journal, or none of tasks.
const NO_JOURNAL: u16 = 501;

/// A host's lines.
struct Source {
    node: NodeId,
    /// The host's name.
    name: String,
    lines: Lines,
    /// The line that comes next.
    next: Option<JournalLine>,
}

/// Why a host's lines cannot be read.
struct Refusal {
    has_journal: bool,
    /// The host's name and the reason.
    text: String,
}

/// What the journals have, and what comes to them with `-f`.
pub async fn run(args: &Args, last: Option<usize>, found: &Found, context: &Context) -> Outcome {
    let known = nodes(&read::allocations(found, context, true).await?);
    let others = others(&known, found, context).await?;
    let (mut sources, mut refusals) = (Vec::new(), Vec::new());
    for opened in open(&known, args, found, context).await {
        match opened {
            Ok(source) => sources.push(source),
            Err(refusal) => refusals.push(refusal.text),
        }
    }
    for opened in open(&others, args, found, context).await {
        match opened {
            Ok(source) if source.next.is_some() => sources.push(source),
            // Most likely nothing of the job was ever there.
            Err(refusal) if refusal.has_journal => eprintln!("{}", refusal.text),
            _ => {}
        }
    }
    if sources.is_empty() && refusals.is_empty() {
        let text = "is known any more or yet, and no journal has such lines of it";
        return Err(Failure::new(format!("No allocation of job {:?} {text}", found.id)));
    }
    if sources.is_empty() {
        let files = failure::command("job logs", &found.client.namespace, &crate::text::shell_word(&found.id));
        let text = "No journal could be read. Log files have no times, so --since, --until and --journal need one";
        return Err(Failure::new(format!(
            "{text}:\n{}\n'{files}' shows what the log files have.",
            refusals.join("\n")
        )));
    }
    for refusal in &refusals {
        eprintln!("{refusal}");
    }
    let count = sources.len() + refusals.len();
    let Past { seen, missing, broken } = past(args, last, &mut sources, context).await;
    if missing > 0 {
        eprintln!("{missing} more lines came too fast for the journal: they are only in the log files, without times");
    }
    // Nothing more comes where no allocation is left and none will be placed.
    if !args.follow || known.is_empty() && is_dead(found).await {
        return match refusals.len() + broken {
            0 => Ok(0),
            broken => Err(Failure::new(format!("{broken} of {count} journals could not be read to their end"))),
        };
    }
    let mut open = BTreeSet::new();
    let whole = follow(found, context, LAST_LINES, |allocations, copies| {
        for (node, name) in nodes(allocations) {
            if open.insert(node) {
                // After the last line of that host by its own clock, which may differ from ours.
                let since = seen.get(&node).map(|time| Time(time.0 + 1)).or(args.since);
                let request = request(args, found, node, None, true);
                let printed = Printed { context: context.clone(), length: Length::of(args.verbose) };
                let coming = Coming { request, name, since, lines: None, printed };
                copies.streams.spawn(copy(coming, copies.printer.clone()));
            }
        }
    });
    // A journal has no end, so nobody can say whether that was all.
    whole.await.map(|_| 0)
}

/// The hosts of allocations, with their names.
fn nodes(allocations: &[AllocationListStub]) -> BTreeMap<NodeId, String> {
    allocations.iter().map(|allocation| (allocation.node_id, text::printable(&allocation.node_name))).collect()
}

/// The other hosts that the job may use. Servers forget allocations that ended a while ago, and clients then remove
/// their log files: only a journal still has those lines, and nobody knows which.
async fn others(
    known: &BTreeMap<NodeId, String>,
    found: &Found,
    context: &Context,
) -> Result<BTreeMap<NodeId, String>, Failure> {
    let job: Job = read::get(context, Request::get(found.path("")), "querying job").await?;
    let nodes: Option<Vec<NodeListStub>> = read::get(context, Request::get("/v1/nodes"), "querying nodes").await?;
    let mut nodes = nodes.unwrap_or_default();
    nodes.retain(|node| node.status == NodeStatus::Ready && is_in_reach(&job, node) && !known.contains_key(&node.id));
    Ok(nodes.into_iter().map(|node| (node.id, text::printable(&node.name))).collect())
}

/// Whether a node is in the pool and the datacenters of a job.
fn is_in_reach(job: &Job, node: &NodeListStub) -> bool {
    (job.node_pool == "all" || job.node_pool == node.node_pool)
        && job.datacenters.iter().any(|pattern| glob(pattern, &node.datacenter))
}

/// Asks hosts for what they have, several at a time.
async fn open(
    nodes: &BTreeMap<NodeId, String>,
    args: &Args,
    found: &Found,
    context: &Context,
) -> Vec<Result<Source, Refusal>> {
    let asked = nodes.iter().map(|(node, name)| {
        let request = request(args, found, *node, args.since, false);
        Source::open(*node, name, request, context)
    });
    stream::iter(asked).buffered(AT_ONCE).collect::<Vec<_>>().await
}

fn request(args: &Args, found: &Found, node: NodeId, since: Option<Time>, follow: bool) -> Request {
    let mut request = Request::get("/v1/client/journal").query("node_id", node).query("job", &found.id);
    let kind = match (args.stdout, args.stderr) {
        (true, false) => Some("stdout".to_owned()),
        (false, true) => Some("stderr".to_owned()),
        _ => None,
    };
    let more = [
        ("group", args.group.clone()),
        ("task", args.task.clone()),
        ("type", kind),
        ("grep", args.grep.as_ref().map(ToString::to_string)),
        ("since", since.map(|time| time.0.to_string())),
        ("until", args.until.map(|time| time.0.to_string())),
        ("follow", follow.then(|| "true".to_owned())),
    ];
    for (name, value) in more {
        if let Some(value) = value {
            request = request.query(name, value);
        }
    }
    request
}

/// What was read of lines that were there.
#[derive(Default)]
struct Past {
    /// The time of each host's last line.
    seen: BTreeMap<NodeId, Time>,
    /// How many lines are only in files.
    missing: u64,
    /// How many journals broke off.
    broken: usize,
}

/// Prints what is there.
async fn past(args: &Args, last: Option<usize>, sources: &mut [Source], context: &Context) -> Past {
    let printed = Printed { context: context.clone(), length: Length::of(args.verbose) };
    let mut past = Past::default();
    let mut kept = tail::Tail::new(last);
    while let Some((source, line)) = earliest(sources) {
        past.seen.insert(source.node, line.time);
        past.missing += line.missing;
        if let Some(line) = kept.push(printed.line(&line)) {
            println!("{line}");
        }
        if let Err(reason) = source.advance().await {
            eprintln!("{}: {reason}", source.name);
            past.broken += 1;
        }
    }
    for line in kept.rest() {
        println!("{line}");
    }
    past
}

/// The host whose next line is the oldest of all, and that line.
fn earliest(sources: &mut [Source]) -> Option<(&mut Source, JournalLine)> {
    let waiting = sources.iter_mut().filter(|source| source.next.is_some());
    let source = waiting.min_by_key(|source| source.next.as_ref().map(|line| line.time))?;
    let line = source.next.take()?;
    Some((source, line))
}

impl Source {
    /// Asks a host, and reads its first line.
    async fn open(node: NodeId, name: &str, request: Request, context: &Context) -> Result<Self, Refusal> {
        let refused = |has_journal, reason: String| Refusal { has_journal, text: format!("{name}: {reason}") };
        let opened = context.client.lines(request).await;
        let lines = opened.map_err(|error| refused(error.status() != Some(NO_JOURNAL), failure::chain(&error)))?;
        let mut source = Self { node, name: name.to_owned(), lines, next: None };
        source.advance().await.map_err(|reason| refused(true, reason))?;
        Ok(source)
    }

    async fn advance(&mut self) -> Result<(), String> {
        self.next = next(&mut self.lines).await?;
        Ok(())
    }
}

/// The next line of a host; signs of life are passed over.
async fn next(lines: &mut Lines) -> Result<Option<JournalLine>, String> {
    let told = |error: ApiError| failure::chain(&error);
    while let Some(text) = lines.next().await.map_err(told)? {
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

/// How lines look.
struct Printed {
    context: Context,
    length: Length,
}

impl Printed {
    fn line(&self, line: &JournalLine) -> String {
        let JournalLine { time, alloc_id, task, kind, text, missing: _ } = line;
        let whose = format!("{} {} {task}", text::precise(*time), self.length.id(alloc_id));
        format!("{} {text}", prefix(&self.context, &whose, kind))
    }
}

/// What comes to a host's journal.
struct Coming {
    /// Without the time from which on lines are wanted.
    request: Request,
    name: String,
    since: Option<Time>,
    lines: Option<Lines>,
    printed: Printed,
}

impl Feed for Coming {
    async fn next(&mut self) -> Result<Option<String>, String> {
        let line = self.line().await.map_err(|reason| format!("{} ({reason})", self.name))?;
        self.since = Some(Time(line.time.0 + 1));
        Ok(Some(self.printed.line(&line)))
    }
}

impl Coming {
    async fn line(&mut self) -> Result<JournalLine, String> {
        let mut lines = match self.lines.take() {
            Some(lines) => lines,
            None => {
                let since = self.since.map(|time| time.0.to_string()).unwrap_or_default();
                let opened = self.printed.context.client.lines(self.request.clone().query("since", since)).await;
                opened.map_err(|error| failure::chain(&error))?
            }
        };
        // A journal goes on for ever: only who reads it ends.
        let line = next(&mut lines).await?.ok_or("its journal is no longer read")?;
        self.lines = Some(lines);
        Ok(line)
    }
}
