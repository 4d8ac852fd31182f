//! Queries the agents, masks and saves the responses, and records the requests that failed.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io::Write as _;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use nomadd_api::{Client, Request};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::super::autopilot::unhealthy_report;
use super::CaptureOptions;
use super::agents::Targets;
use super::directory::{CaptureDir, WriteError, path_component};
use super::mask;
use super::progress::Progress;
use crate::cli::VERSION;
use crate::failure::format_error_chain;

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of requests in flight.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The page size for lists. At most `MAX_PAGES` pages are saved.
const PAGE_SIZE: usize = 5_000;
const MAX_PAGES: usize = 20;
/// The maximum number of jobs that are saved in full.
const MAX_JOBS: usize = 500;
/// The size limit for one agent's log, and for the events.
const MAX_LOG_BYTES: usize = 64 << 20;

/// The lists that are captured at each interval, as file name and API path.
const LIST_ENDPOINTS: &[(&str, &str)] = &[
    ("allocations", "/v1/allocations"),
    ("deployments", "/v1/deployments"),
    ("evaluations", "/v1/evaluations"),
    ("jobs", "/v1/jobs"),
    ("nodes", "/v1/nodes"),
];
/// The cluster data that is captured once, as file name and API path.
const CLUSTER_ENDPOINTS: &[(&str, &str)] = &[
    ("agent-self", "/v1/agent/self"),
    ("autopilot-configuration", "/v1/operator/autopilot/configuration"),
    ("leader", "/v1/status/leader"),
    ("members", "/v1/agent/members"),
    ("namespaces", "/v1/namespaces"),
    ("node-pools", "/v1/node/pools"),
    ("peers", "/v1/status/peers"),
    ("regions", "/v1/regions"),
    ("root-keys", "/v1/operator/keyring/keys"),
    ("scaling-policies", "/v1/scaling/policies"),
    ("scheduler-configuration", "/v1/operator/scheduler/configuration"),
];

/// An agent: the query parameter that selects it, and its directory in the archive.
struct Agent<'a> {
    query_key: &'static str,
    name: &'a str,
    directory: String,
}

/// The state of a running capture.
pub(super) struct Capture {
    client: Client,
    pub(super) namespace: String,
    stale: bool,
    directory: CaptureDir,
    pub(super) progress: Progress,
    failed_requests: RefCell<Vec<Value>>,
    file_count: Cell<usize>,
    masked_count: Cell<usize>,
    /// The first write error.
    write_error: RefCell<Option<WriteError>>,
}

impl Capture {
    pub(super) fn new(
        client: Client,
        namespace: String,
        stale: bool,
        directory: CaptureDir,
        progress: Progress,
    ) -> Self {
        Self {
            client,
            namespace,
            stale,
            directory,
            progress,
            failed_requests: RefCell::default(),
            file_count: Cell::new(0),
            masked_count: Cell::new(0),
            write_error: RefCell::default(),
        }
    }

    /// Captures everything until the duration has elapsed.
    pub(super) async fn capture_all(&self, targets: &Targets, options: &CaptureOptions, start: Instant) {
        let deadline = start + options.duration;
        let servers = targets.selected_servers.iter().map(|name| Agent {
            query_key: "server_id",
            name,
            directory: format!("server/{}", path_component(name)),
        });
        let nodes = targets.selected_nodes.iter().map(|node| Agent {
            query_key: "node_id",
            name: &node.id,
            directory: format!("client/{}", path_component(&node.id)),
        });
        let agents: Vec<Agent<'_>> = servers.chain(nodes).collect();
        let one_time_captures = async {
            self.capture_cluster().await;
            for_each_concurrent(&agents, |agent| self.capture_agent_info(agent)).await;
            self.capture_jobs().await;
        };
        // Every agent's log is followed at the same time, however many there are.
        let logs = futures_util::future::join_all(
            agents.iter().map(|agent| self.capture_log(agent, &options.log_level, deadline)),
        );
        let work = async {
            tokio::join!(
                one_time_captures,
                logs,
                self.capture_events(options, deadline),
                self.capture_intervals(&agents, options, start)
            )
        };
        let report_progress = async {
            loop {
                self.progress.draw_status(start.elapsed(), options.duration, self.file_count.get());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            _ = work => {}
            () = report_progress => {}
        }
    }

    /// Writes `index.json`, the summary of the capture. Returns the directory, the number of failed requests and the
    /// number of files.
    pub(super) fn finish(self, mut index: Value) -> Result<(CaptureDir, usize, usize), WriteError> {
        if let Some(write_error) = self.write_error.into_inner() {
            return Err(write_error);
        }
        let failures = self.failed_requests.into_inner();
        let (failure_count, file_count) = (failures.len(), self.file_count.get());
        index["Files"] = file_count.into();
        index["Masked"] = self.masked_count.get().into();
        index["Missing"] = failures.into();
        self.directory.write("index.json", pretty_json(&index).as_bytes())?;
        Ok((self.directory, failure_count, file_count))
    }

    async fn capture_cluster(&self) {
        self.save_json("cluster/version.json", json!({ "nomadctl": VERSION }));
        for (file, path) in CLUSTER_ENDPOINTS {
            self.fetch(&format!("cluster/{file}.json"), path, &[]).await;
        }
    }

    /// Captures the agent data that rarely changes.
    async fn capture_agent_info(&self, agent: &Agent<'_>) {
        let Agent { query_key, name, directory } = agent;
        let agent_query = [(*query_key, *name)];
        for endpoint in ["self", "host", "health"] {
            self.fetch(&format!("{directory}/agent-{endpoint}.json"), &format!("/v1/agent/{endpoint}"), &agent_query)
                .await;
        }
        if *query_key == "server_id" {
            for endpoint in ["members", "schedulers"] {
                self.fetch(
                    &format!("{directory}/agent-{endpoint}.json"),
                    &format!("/v1/agent/{endpoint}"),
                    &agent_query,
                )
                .await;
            }
        } else {
            self.fetch(
                &format!("{directory}/node.json"),
                &format!("/v1/node/{}", nomadd_api::encode_path_segment(name)),
                &[],
            )
            .await;
            self.fetch_list(
                &format!("{directory}/allocations.json"),
                &format!("/v1/node/{}/allocations", nomadd_api::encode_path_segment(name)),
                "",
            )
            .await;
        }
    }

    /// Captures the job specifications, with secrets masked.
    async fn capture_jobs(&self) {
        let request = Request::get("/v1/jobs")
            .query("namespace", &self.namespace)
            .query("per_page", MAX_JOBS + 1)
            .query("stale", self.stale_query_value());
        // The first interval already records a failure to list the jobs.
        let Ok(Ok(response)) = tokio::time::timeout(REQUEST_TIMEOUT, self.client.call::<Value>(request)).await else {
            return;
        };
        let field = |stub: &Value, name: &str| stub[name].as_str().unwrap_or_default().to_owned();
        let stubs: Vec<(String, String)> = response
            .value
            .as_array()
            .into_iter()
            .flatten()
            .map(|stub| (field(stub, "Namespace"), field(stub, "ID")))
            .collect();
        if stubs.len() > MAX_JOBS {
            self.record_failed_request(
                "cluster/jobs",
                "GET /v1/jobs",
                &format!("only the first {MAX_JOBS} jobs are captured in full"),
            );
        }
        for_each_concurrent(&stubs[..stubs.len().min(MAX_JOBS)], async |(namespace, id): &(String, String)| {
            let file = format!("cluster/jobs/{}/{}.json", path_component(namespace), path_component(id));
            self.fetch(&file, &format!("/v1/job/{}", nomadd_api::encode_path_segment(id)), &[("namespace", namespace)])
                .await;
        })
        .await;
    }

    /// Captures lists, metrics and each agent's background (tokio) tasks at each interval.
    async fn capture_intervals(&self, agents: &[Agent<'_>], options: &CaptureOptions, start: Instant) {
        let count = (options.duration.as_nanos() / options.interval.as_nanos().max(1)).max(1);
        for round in 0..u32::try_from(count).unwrap_or(u32::MAX) {
            tokio::time::sleep_until(start + options.interval * round).await;
            let directory = format!("interval/{round:04}");
            self.progress.print_line(&format!("Capture interval {round:04}"));
            for (file, path) in LIST_ENDPOINTS {
                self.fetch_list(&format!("{directory}/{file}.json"), path, &self.namespace).await;
            }
            self.fetch(&format!("{directory}/autopilot-health.json"), "/v1/operator/autopilot/health", &[]).await;
            self.fetch(&format!("{directory}/raft-configuration.json"), "/v1/operator/raft/configuration", &[]).await;
            for_each_concurrent(agents, async |agent: &Agent<'_>| {
                let agent_query = [(agent.query_key, agent.name)];
                let agent_directory = format!("{directory}/{}", agent.directory);
                self.fetch(&format!("{agent_directory}/metrics.json"), "/v1/metrics", &agent_query).await;
                self.fetch(&format!("{agent_directory}/tasks.json"), "/v1/agent/tasks", &agent_query).await;
                // This response has the Raft, gossip and client counters.
                self.fetch(&format!("{agent_directory}/agent-self.json"), "/v1/agent/self", &agent_query).await;
                if agent.query_key == "node_id" {
                    self.fetch(&format!("{agent_directory}/stats.json"), "/v1/client/stats", &agent_query).await;
                }
            })
            .await;
        }
        tokio::time::sleep_until(start + options.duration).await;
    }

    async fn capture_log(&self, agent: &Agent<'_>, level: &str, deadline: Instant) {
        let request = Request::get("/v1/agent/monitor")
            .query("plain", "true")
            .query("log_level", level)
            .query(agent.query_key, agent.name);
        let request_line = format!("GET /v1/agent/monitor?{}={}", agent.query_key, agent.name);
        self.save_stream(&format!("{}/monitor.log", agent.directory), &request_line, request, deadline, |line| {
            let (masked_line, count) = mask::mask_text(&line).unwrap_or((line, 0));
            Some((masked_line, count))
        })
        .await;
    }

    async fn capture_events(&self, options: &CaptureOptions, deadline: Instant) {
        if options.topics.is_empty() {
            return;
        }
        let index = if options.event_index > 0 { options.event_index.to_string() } else { String::new() };
        let mut request = Request::get("/v1/event/stream").query("namespace", &self.namespace).query("index", index);
        for topic in &options.topics {
            request = request.query("topic", topic);
        }
        self.save_stream("cluster/eventstream.json", "GET /v1/event/stream", request, deadline, |line| {
            let mut event: Value = serde_json::from_str(&line).ok()?;
            let is_heartbeat = event.as_object().is_some_and(serde_json::Map::is_empty);
            let count = mask::mask_json(&mut event);
            (!is_heartbeat).then(|| (event.to_string(), count))
        })
        .await;
    }

    /// Saves the lines of a stream until the deadline.
    async fn save_stream(
        &self,
        file: &str,
        request_line: &str,
        request: Request,
        deadline: Instant,
        mask_line: impl Fn(String) -> Option<(String, usize)>,
    ) {
        let mut out = match self.directory.create_file(file) {
            Ok(out) => out,
            Err(error) => return self.record_write_error(error),
        };
        self.file_count.set(self.file_count.get() + 1);
        let (mut bytes_written, mut masked_count) = (0, 0);
        let copy_lines = async {
            let mut lines = self.client.lines(request).await.map_err(|error| format_error_chain(&error))?;
            while let Some(line) = lines.next().await.map_err(|error| format_error_chain(&error))? {
                let Some((line, count)) = mask_line(line) else { continue };
                let line = format!("{}\n", self.mask_token(line));
                (bytes_written, masked_count) = (bytes_written + line.len(), masked_count + count);
                out.write_all(line.as_bytes()).map_err(|error| format_error_chain(&error))?;
                if bytes_written > MAX_LOG_BYTES {
                    return Err(format!("only the first {} MiB are captured", MAX_LOG_BYTES >> 20));
                }
            }
            Err::<(), _>("the stream ended before the capture did".to_owned())
        };
        if let Ok(Err(reason)) = tokio::time::timeout_at(deadline, copy_lines).await {
            self.record_failed_request(file, request_line, &reason);
        }
        self.masked_count.set(self.masked_count.get() + masked_count);
    }

    fn stale_query_value(&self) -> &'static str {
        if self.stale { "true" } else { "" }
    }

    /// Sends one request and saves the response.
    async fn fetch(&self, file: &str, path: &str, parameters: &[(&str, &str)]) {
        let mut request = Request::get(path).query("stale", self.stale_query_value());
        for (name, value) in parameters {
            request = request.query(name, value);
        }
        match tokio::time::timeout(REQUEST_TIMEOUT, self.client.call::<Value>(request)).await {
            Ok(Ok(response)) => self.save_json(file, response.value),
            Ok(Err(error)) if let Some(health) = unhealthy_report(&error) => self.save_json(file, health),
            result => {
                let query_pairs: Vec<String> =
                    parameters.iter().map(|(name, value)| format!("{name}={value}")).collect();
                let request_line =
                    format!("GET {path}{}{}", if query_pairs.is_empty() { "" } else { "?" }, query_pairs.join("&"));
                self.record_failed_request(
                    file,
                    &request_line,
                    &describe_error(result.map(|response| response.map(drop)), path),
                );
            }
        }
    }

    /// Fetches a list page by page and saves it.
    async fn fetch_list(&self, file: &str, path: &str, namespace: &str) {
        let (mut entries, mut next_token) = (Vec::new(), String::new());
        for _ in 0..MAX_PAGES {
            let request = Request::get(path)
                .query("namespace", namespace)
                .query("stale", self.stale_query_value())
                .query("per_page", PAGE_SIZE)
                .query("next_token", &next_token);
            match tokio::time::timeout(REQUEST_TIMEOUT, self.client.call::<Value>(request)).await {
                Ok(Ok(mut response)) => {
                    if let Some(items) = response.value.as_array_mut() {
                        entries.append(items);
                    }
                    next_token = response.meta.next_token;
                }
                result => {
                    return self.record_failed_request(
                        file,
                        &format!("GET {path}"),
                        &describe_error(result.map(|response| response.map(drop)), path),
                    );
                }
            }
            if next_token.is_empty() {
                break;
            }
        }
        if !next_token.is_empty() {
            self.record_failed_request(
                file,
                &format!("GET {path}"),
                &format!("only the first {} are captured", entries.len()),
            );
        }
        self.save_json(file, Value::Array(entries));
    }

    fn save_json(&self, file: &str, mut value: Value) {
        self.masked_count.set(self.masked_count.get() + mask::mask_json(&mut value));
        match self.directory.write(file, self.mask_token(pretty_json(&value)).as_bytes()) {
            Ok(()) => {
                self.file_count.set(self.file_count.get() + 1);
                self.progress.print_verbose(file);
            }
            Err(error) => self.record_write_error(error),
        }
    }

    /// Masks the caller's own token. Agents should never return it, so this is a safeguard.
    fn mask_token(&self, text: String) -> String {
        match self.client.token.as_str() {
            token if token.len() >= 8 && text.contains(token) => text.replace(token, mask::MASKED),
            _ => text,
        }
    }

    fn record_failed_request(&self, file: &str, request_line: &str, reason: &str) {
        self.progress.print_verbose(&format!("{file}: {reason}"));
        self.failed_requests
            .borrow_mut()
            .push(json!({ "File": file, "Request": request_line, "Error": self.mask_token(reason.to_owned()) }));
    }

    fn record_write_error(&self, error: WriteError) {
        self.write_error.borrow_mut().get_or_insert(error);
    }
}

/// Runs `action` for each item, with bounded concurrency.
async fn for_each_concurrent<'a, T, F: Future<Output = ()>>(items: &'a [T], action: impl Fn(&'a T) -> F) {
    stream::iter(items).map(action).buffer_unordered(MAX_CONCURRENT_REQUESTS).for_each(|()| async {}).await;
}

fn pretty_json(value: &Value) -> String {
    // Formatting a JSON value cannot fail.
    format!("{value:#}\n")
}

/// Describes a failed request, with advice if there is any.
fn describe_error(result: Result<Result<(), nomadd_api::ApiError>, tokio::time::error::Elapsed>, path: &str) -> String {
    match result {
        Ok(Ok(())) => String::new(),
        Err(_) => format!("no response within {} s", REQUEST_TIMEOUT.as_secs()),
        Ok(Err(error)) if error.status() == Some(403) && path == "/v1/agent/host" => {
            format!("{}: set enable_debug = true for the agent", format_error_chain(&error))
        }
        Ok(Err(error)) => format_error_chain(&error),
    }
}
