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
use super::error::{TemplateBlockError, TemplateBlockErrorKind};
use super::instance::{TemplateContext, TemplateInstance};
use crate::access::DENIAL_PREFIX;
use crate::context::Context;
use crate::hooks::files::Sandbox;
use crate::hooks::task::vault::VaultSession;
use crate::hooks::{TaskHandle, task_files};

/// How long data may be missing before a task event reports it. It usually arrives at once.
const MISSING_EVENT_DELAY: Duration = Duration::from_secs(3);
const MAX_LISTED_MISSING: usize = 3;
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
    context: TemplateContext,
    templates: Vec<TemplateInstance>,
    phase: Phase,
    /// The templates whose file has changed and whose `change_mode` has not been applied. It is persisted across agent
    /// restarts.
    pending_changes: BTreeSet<usize>,
    change_mode_at: Option<Instant>,
    missing_dependencies: BTreeSet<String>,
    report_missing_at: Option<Instant>,
    poll_files_at: Instant,
    /// The last failure of each template, so that it is reported once.
    failures: BTreeMap<usize, String>,
}

impl Watcher {
    pub async fn new(
        task: &TaskHandle,
        context: &Context,
        vault: Option<VaultSession>,
    ) -> Result<Self, TemplateBlockError> {
        let template_context = build_template_context(task, context, vault);
        let mut templates = Vec::new();
        for block in task.definition().templates {
            let destination = block.dest_path.clone();
            templates.push(
                TemplateInstance::new(block, &template_context)
                    .await
                    .map_err(|kind| TemplateBlockError { destination, kind })?,
            );
        }
        let saved: BTreeSet<usize> = task.load_state().await.ok().flatten().unwrap_or_default();
        Ok(Self {
            pending_changes: saved.into_iter().filter(|index| *index < templates.len()).collect(),
            context: template_context,
            templates,
            phase: Phase::FirstRender,
            change_mode_at: None,
            missing_dependencies: BTreeSet::new(),
            report_missing_at: None,
            poll_files_at: Instant::now() + FILE_POLL_INTERVAL,
            failures: BTreeMap::new(),
        })
    }

    /// Brings the files up to date for a new process. Only the first render, and `render_templates`, wait for data.
    pub async fn prepare_start(&mut self) -> Result<(), TemplateBlockError> {
        if self.context.task.definition().restart_policy.is_some_and(|policy| policy.render_templates) {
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

    async fn first_render(&mut self) -> Result<(), TemplateBlockError> {
        self.templates.iter_mut().for_each(TemplateInstance::reset);
        loop {
            for template in self.templates.iter_mut().filter(|template| template.render_at.is_some()) {
                let result = template.refresh(&self.context).await;
                result.map_err(|kind| TemplateBlockError { destination: template.block.dest_path.clone(), kind })?;
            }
            self.update_missing();
            if self.templates.iter().all(TemplateInstance::is_written) {
                self.publish_environment();
                self.phase = Phase::Rendered;
                return Ok(());
            }
            self.wait().await;
        }
    }

    /// Takes over the templates of a task that is still running from before an agent restart, without waiting for data.
    pub async fn resume_for_running_task(&mut self) {
        self.phase = Phase::Watching;
        for index in 0..self.templates.len() {
            if let Err(kind) = self.templates[index].adopt(&self.context).await {
                self.report_error(index, kind).await;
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
            change_mode::run_scripts(&self.context.task, scripts.collect()).await;
        }
        loop {
            self.wait().await;
            let now = Instant::now();
            let changed = self.refresh(|render_at| render_at <= now).await;
            let previous_count = self.pending_changes.len();
            self.pending_changes
                .extend(changed.into_iter().filter(|index| self.templates[*index].block.change_mode != "noop"));
            if self.pending_changes.len() > previous_count {
                self.schedule_change_mode();
                self.save_pending_changes(self.pending_changes.clone()).await;
            }
            if self.change_mode_at.is_some_and(|deadline| deadline <= Instant::now()) {
                let blocks: Vec<_> = self.pending_changes.iter().map(|index| &self.templates[*index].block).collect();
                change_mode::apply(&self.context.task, &blocks).await;
                self.clear_pending_changes().await;
            }
        }
    }

    /// Renders the templates that are due, and returns those whose file changed.
    async fn refresh(&mut self, is_due: impl Fn(Instant) -> bool) -> Vec<usize> {
        let mut changed = Vec::new();
        for index in 0..self.templates.len() {
            if !self.templates[index].render_at.is_some_and(&is_due) {
                continue;
            }
            match self.templates[index].refresh(&self.context).await {
                Ok(has_changed) => {
                    self.failures.remove(&index);
                    changed.extend(has_changed.then_some(index));
                }
                Err(kind) => self.report_error(index, kind).await,
            }
        }
        self.publish_environment();
        self.update_missing();
        changed
    }

    /// Waits for a change of data or for the next timer, and handles the timers that need no render.
    async fn wait(&mut self) {
        let poll_at = self.templates.iter().any(TemplateInstance::reads_files).then_some(self.poll_files_at);
        let timers = self.templates.iter().map(|template| template.render_at).chain([
            self.change_mode_at,
            self.report_missing_at,
            poll_at,
        ]);
        let next = timers.flatten().min();
        if next.is_none_or(|next| next > Instant::now()) {
            tokio::select! {
                index = wait_for_change(&mut self.templates) => {
                    let now = self.collect_changes();
                    self.templates[index].record_change(now);
                }
                () = sleep_until_some(next) => {}
            }
        }
        let now = Instant::now();
        if self.report_missing_at.take_if(|deadline| *deadline <= now).is_some() {
            self.context.task.emit(TaskEventKind::Template, describe_missing(&self.missing_dependencies)).await;
        }
        if poll_at.is_some_and(|deadline| deadline <= now) {
            self.poll_files_at = now + FILE_POLL_INTERVAL;
            for template in &mut self.templates {
                template.poll_files(&self.context).await;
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
        if missing != self.missing_dependencies {
            self.report_missing_at = (!missing.is_empty()).then(|| Instant::now() + MISSING_EVENT_DELAY);
            self.missing_dependencies = missing;
        }
    }

    async fn report_error(&mut self, index: usize, kind: TemplateBlockErrorKind) {
        let message =
            TemplateBlockError { destination: self.templates[index].block.dest_path.clone(), kind }.to_string();
        if self.failures.insert(index, message.clone()).as_ref() != Some(&message) {
            self.context.task.emit(TaskEventKind::Template, format!("{message}; the file keeps its content")).await;
        }
    }

    /// Passes the variables of the `env = true` templates to the task. A later template wins over an earlier one.
    fn publish_environment(&self) {
        self.context
            .task
            .set_environment(self.templates.iter().flat_map(|template| template.variables.clone()).collect());
    }

    fn schedule_change_mode(&mut self) {
        let splay = self.pending_changes.iter().map(|index| self.templates[*index].block.splay.to_std()).max();
        let random = &self.context.task.alloc().runtime().random;
        self.change_mode_at = self.change_mode_at.or(splay.map(|splay| Instant::now() + random.jitter(splay)));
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
        if let Err(error) = self.context.task.save_state(indexes).await {
            tracing::warn!(%error, task = %self.context.task.name(), "cannot record which templates have changed");
        }
    }
}

fn build_template_context(task: &TaskHandle, context: &Context, vault: Option<VaultSession>) -> TemplateContext {
    let (alloc, settings) = (task.alloc(), &context.config.template);
    // What the templates themselves have set is left out, so that an output does not depend on an earlier one.
    task.set_environment(BTreeMap::new());
    let environment = task.environment();
    let base_request = Request {
        function_denylist: settings.function_denylist.clone(),
        env: Redacted(
            environment.node_references().clone().into_iter().chain(environment.variables().clone()).collect(),
        ),
        namespace: alloc.assignment().allocation.namespace.to_string(),
        region: environment.lookup("node.region").unwrap_or_default().to_owned(),
        node_id: alloc.node().id.to_string(),
        has_vault: vault.is_some(),
        has_consul: context.consul.is_some(),
        ..Request::default()
    };
    TemplateContext {
        task: task.clone(),
        catalog: context.catalog.clone(),
        vault,
        settings: settings.clone(),
        sandbox: Sandbox { unconfined_reads: settings.disable_file_sandbox, ..task_files::allocation_sandbox(task) },
        environment_with_host_paths: task_files::environment_with_host_paths(task),
        base_request,
    }
}

/// The index of a template whose data has changed.
async fn wait_for_change(templates: &mut [TemplateInstance]) -> usize {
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
    let mut listed: Vec<&str> = missing.iter().map(String::as_str).collect();
    listed.sort_by_key(|name| !name.starts_with(DENIAL_PREFIX));
    listed.truncate(MAX_LISTED_MISSING);
    let listed = listed.join(", ");
    match missing.len().saturating_sub(MAX_LISTED_MISSING) {
        0 => format!("Missing: {listed}"),
        omitted => format!("Missing: {listed}, and {omitted} more"),
    }
}
