//! All templates of one task: the first render, and the loop that watches their data.
//!
//! Once the task has started, a template failure does not stop it. The file keeps its content and an event reports the
//! error.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nomadd_model::{Redacted, TaskEventKind};
use nomadd_template::Request;
use tokio::time::{Instant, sleep_until};

use super::change_mode;
use super::error::{Failure, Problem};
use super::instance::{Instance, Scope};
use crate::access::PERMISSION;
use crate::context::Context;
use crate::hooks::files::Sandbox;
use crate::hooks::task::vault::Session;
use crate::hooks::{TaskHandle, task_files};

/// How long data may be missing before a task event reports it. It usually arrives at once.
const MISSING_EVENT_DELAY: Duration = Duration::from_secs(3);
const MAX_NAMED_MISSING: usize = 3;
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The task must not start before every template is written.
    FirstRender,
    /// The files are there, and the scripts with `run_on_first_render` have yet to run.
    Rendered,
    Watching,
}

pub(super) struct Watcher {
    scope: Scope,
    templates: Vec<Instance>,
    phase: Phase,
    /// The templates whose file has changed and whose `change_mode` has not been applied. It is persisted across agent
    /// restarts.
    pending_changes: BTreeSet<usize>,
    change_mode_at: Option<Instant>,
    missing: BTreeSet<String>,
    report_missing_at: Option<Instant>,
    poll_files_at: Instant,
    /// The last failure of each template, so that it is reported once.
    failures: BTreeMap<usize, String>,
}

impl Watcher {
    pub async fn new(task: &TaskHandle, context: &Context, vault: Option<Session>) -> Result<Self, Failure> {
        let scope = scope(task, context, vault);
        let mut templates = Vec::new();
        for block in task.definition().templates {
            let destination = block.dest_path.clone();
            templates.push(Instance::new(block, &scope).await.map_err(|problem| Failure { destination, problem })?);
        }
        let saved: BTreeSet<usize> = task.load_state().await.ok().flatten().unwrap_or_default();
        Ok(Self {
            pending_changes: saved.into_iter().filter(|index| *index < templates.len()).collect(),
            scope,
            templates,
            phase: Phase::FirstRender,
            change_mode_at: None,
            missing: BTreeSet::new(),
            report_missing_at: None,
            poll_files_at: Instant::now() + FILE_POLL_INTERVAL,
            failures: BTreeMap::new(),
        })
    }

    /// Brings the files up to date for a new process. Only the first render, and `render_templates`, wait for data.
    pub async fn prepare_start(&mut self) -> Result<(), Failure> {
        if self.scope.task.definition().restart_policy.is_some_and(|policy| policy.render_templates) {
            self.phase = Phase::FirstRender;
        }
        if self.phase == Phase::FirstRender {
            self.first_render().await?;
        } else {
            self.collect_changes();
            self.refresh(|_| true).await;
        }
        self.clear_pending_changes().await;
        Ok(())
    }

    async fn first_render(&mut self) -> Result<(), Failure> {
        self.templates.iter_mut().for_each(Instance::reset);
        loop {
            for template in self.templates.iter_mut().filter(|template| template.due.is_some()) {
                let result = template.refresh(&self.scope).await;
                result.map_err(|problem| Failure { destination: template.block.dest_path.clone(), problem })?;
            }
            self.update_missing();
            if self.templates.iter().all(Instance::is_written) {
                self.publish_environment();
                self.phase = Phase::Rendered;
                return Ok(());
            }
            self.wait().await;
        }
    }

    /// Continues for a process that an earlier agent started, without waiting for data.
    pub async fn adopt(&mut self) {
        self.phase = Phase::Watching;
        for index in 0..self.templates.len() {
            if let Err(problem) = self.templates[index].adopt(&self.scope).await {
                self.report(index, problem).await;
            }
        }
        self.publish_environment();
        self.schedule_change_mode();
    }

    /// Watches the data until it is cancelled.
    pub async fn watch(&mut self) {
        if std::mem::replace(&mut self.phase, Phase::Watching) == Phase::Rendered {
            let blocks =
                self.templates.iter().map(|template| &template.block).filter(|block| block.change_mode == "script");
            let scripts =
                blocks.filter_map(|block| block.change_script.as_ref()).filter(|script| script.run_on_first_render);
            change_mode::run_scripts(&self.scope.task, scripts.collect()).await;
        }
        loop {
            self.wait().await;
            let now = Instant::now();
            let changed = self.refresh(|due| due <= now).await;
            let before = self.pending_changes.len();
            self.pending_changes
                .extend(changed.into_iter().filter(|index| self.templates[*index].block.change_mode != "noop"));
            if self.pending_changes.len() > before {
                self.schedule_change_mode();
                self.save_pending_changes(self.pending_changes.clone()).await;
            }
            if self.change_mode_at.is_some_and(|at| at <= Instant::now()) {
                let blocks: Vec<_> = self.pending_changes.iter().map(|index| &self.templates[*index].block).collect();
                change_mode::apply(&self.scope.task, &blocks).await;
                self.clear_pending_changes().await;
            }
        }
    }

    /// Renders the templates that are due, and returns those whose file changed.
    async fn refresh(&mut self, is_due: impl Fn(Instant) -> bool) -> Vec<usize> {
        let mut changed = Vec::new();
        for index in 0..self.templates.len() {
            if !self.templates[index].due.is_some_and(&is_due) {
                continue;
            }
            match self.templates[index].refresh(&self.scope).await {
                Ok(has_changed) => {
                    self.failures.remove(&index);
                    changed.extend(has_changed.then_some(index));
                }
                Err(problem) => self.report(index, problem).await,
            }
        }
        self.publish_environment();
        self.update_missing();
        changed
    }

    /// Waits for a change of data or for the next timer, and handles the timers that need no render.
    async fn wait(&mut self) {
        let polls = self.templates.iter().any(Instance::reads_files).then_some(self.poll_files_at);
        let timers = self.templates.iter().map(|template| template.due).chain([
            self.change_mode_at,
            self.report_missing_at,
            polls,
        ]);
        let next = timers.flatten().min();
        if next.is_none_or(|next| next > Instant::now()) {
            tokio::select! {
                index = any_change(&mut self.templates) => {
                    let now = self.collect_changes();
                    self.templates[index].note_change(now);
                }
                () = sleep_until_some(next) => {}
            }
        }
        let now = Instant::now();
        if self.report_missing_at.take_if(|at| *at <= now).is_some() {
            self.scope.task.emit(TaskEventKind::Template, describe_missing(&self.missing)).await;
        }
        if polls.is_some_and(|at| at <= now) {
            self.poll_files_at = now + FILE_POLL_INTERVAL;
            for template in &mut self.templates {
                template.poll_files(&self.scope).await;
            }
        }
    }

    /// Records all changes with the same timestamp, which it returns, so that templates with the same data are due
    /// together.
    fn collect_changes(&mut self) -> Instant {
        let now = Instant::now();
        self.templates.iter_mut().for_each(|template| template.collect_changes(now));
        now
    }

    fn update_missing(&mut self) {
        let missing: BTreeSet<String> = self.templates.iter().flat_map(|template| template.missing.clone()).collect();
        if missing != self.missing {
            self.report_missing_at = (!missing.is_empty()).then(|| Instant::now() + MISSING_EVENT_DELAY);
            self.missing = missing;
        }
    }

    async fn report(&mut self, index: usize, problem: Problem) {
        let message = Failure { destination: self.templates[index].block.dest_path.clone(), problem }.to_string();
        if self.failures.insert(index, message.clone()).as_ref() != Some(&message) {
            self.scope.task.emit(TaskEventKind::Template, format!("{message}; the file keeps its content")).await;
        }
    }

    /// A later template wins over an earlier one.
    fn publish_environment(&self) {
        self.scope
            .task
            .set_environment(self.templates.iter().flat_map(|template| template.variables.clone()).collect());
    }

    fn schedule_change_mode(&mut self) {
        let splay = self.pending_changes.iter().map(|index| self.templates[*index].block.splay.to_std()).max();
        let seeds = &self.scope.task.alloc().runtime().seeds;
        self.change_mode_at = self.change_mode_at.or(splay.map(|splay| Instant::now() + seeds.jitter(splay)));
    }

    async fn clear_pending_changes(&mut self) {
        self.change_mode_at = None;
        if !self.pending_changes.is_empty() {
            // The restart that was just requested may cancel this, so the set is cleared only once that is saved.
            self.save_pending_changes(BTreeSet::new()).await;
            self.pending_changes.clear();
        }
    }

    async fn save_pending_changes(&self, indexes: BTreeSet<usize>) {
        if let Err(error) = self.scope.task.save_state(indexes).await {
            tracing::warn!(%error, task = %self.scope.task.name(), "cannot record which templates have changed");
        }
    }
}

fn scope(task: &TaskHandle, context: &Context, vault: Option<Session>) -> Scope {
    let (alloc, settings) = (task.alloc(), &context.config.template);
    // What the templates themselves have set is left out, so that an output does not depend on an earlier one.
    task.set_environment(BTreeMap::new());
    let environment = task.environment();
    let request = Request {
        function_denylist: settings.function_denylist.clone(),
        env: Redacted(environment.references().clone().into_iter().chain(environment.variables().clone()).collect()),
        namespace: alloc.assigned().allocation.namespace.to_string(),
        region: environment.look_up("node.region").unwrap_or_default().to_owned(),
        node: alloc.node().id.to_string(),
        has_vault: vault.is_some(),
        has_consul: context.consul.is_some(),
        ..Request::default()
    };
    Scope {
        task: task.clone(),
        catalog: context.catalog.clone(),
        vault,
        settings: settings.clone(),
        sandbox: Sandbox { reads_anywhere: settings.disable_file_sandbox, ..task_files::allocation_sandbox(task) },
        paths: task_files::host_environment(task),
        request,
    }
}

/// The index of a template whose data has changed.
async fn any_change(templates: &mut [Instance]) -> usize {
    let mut changes = FuturesUnordered::new();
    for (index, template) in templates.iter_mut().enumerate() {
        for change in template.changes() {
            changes.push(async move {
                change.await;
                index
            });
        }
    }
    match changes.next().await {
        Some(index) => index,
        None => pending().await,
    }
}

async fn sleep_until_some(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}

fn describe_missing(missing: &BTreeSet<String>) -> String {
    // A permission denial explains the other entries, so it must be listed and not just counted.
    let mut named: Vec<&str> = missing.iter().map(String::as_str).collect();
    named.sort_by_key(|name| !name.starts_with(PERMISSION));
    named.truncate(MAX_NAMED_MISSING);
    let named = named.join(", ");
    match missing.len().saturating_sub(MAX_NAMED_MISSING) {
        0 => format!("Missing: {named}"),
        more => format!("Missing: {named}, and {more} more"),
    }
}
