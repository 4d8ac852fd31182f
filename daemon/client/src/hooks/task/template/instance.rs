//! One template of a task: its subscriptions, when it is rendered next, and the render passes that bring its file up to
//! date.
//!
//! A *pass* evaluates the template once with the data that has arrived; it is *complete* if no data was missing. The
//! `catalog` is the node's cache of services, variables and KV entries, and a task's *grant* is the set of ACL policies
//! that decide what it may read there.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nomadd_discovery::{Cache, Watch};
use nomadd_model::{Bytes, Redacted, SubscriptionKey, Template, TemplateSettings};
use nomadd_template::{Engine, Inputs, MAX_OUTPUT_BYTES, MAX_TEMPLATE_BYTES, Request, SecretQuery, parse_env_file};
use tokio::time::Instant;

use super::block::Debounce;
use super::error::TemplateBlockErrorKind;
use super::renderer;
use crate::access::{ReadOutcome, TaskAccess, authorize};
use crate::environment::Environment;
use crate::hooks::TaskHandle;
use crate::hooks::files::{self, OutputFile, Permissions, ReplaceMode, Sandbox, normalize_path};
use crate::hooks::task::vault::{SecretWatch, VaultSession};

/// Each level of nested lookups takes one pass.
const MAX_PASSES: usize = 64;
const RETRY_DELAY: Duration = Duration::from_secs(5);

type FileContents = BTreeMap<String, Result<Bytes, String>>;

/// What the templates of one task have in common.
pub(super) struct TemplateContext {
    pub task: TaskHandle,
    pub catalog: Cache,
    pub vault: Option<VaultSession>,
    pub settings: TemplateSettings,
    pub sandbox: Sandbox,
    /// The task's environment with its directories as host paths.
    pub environment_with_host_paths: Environment,
    /// The render request fields that all its templates share.
    pub base_request: Request,
}

pub(super) struct TemplateInstance {
    pub block: Template,
    /// The variables from its last output, if it has `env = true`.
    pub variables: Vec<(String, String)>,
    /// The data that its last pass is waiting for.
    pub missing: BTreeSet<String>,
    /// When it is rendered next.
    pub render_at: Option<Instant>,
    request: Request,
    destination: PathBuf,
    permissions: Permissions,
    debounce: Debounce,
    access: TaskAccess,
    watches: BTreeMap<SubscriptionKey, Watch>,
    secrets: BTreeMap<SecretQuery, SecretWatch>,
    files: FileContents,
    /// When the oldest change that is not rendered yet arrived.
    changed_at: Option<Instant>,
    /// Passes that requested new data since the last complete one.
    incomplete_passes: usize,
    /// A hash of the last output. While that stays the same, the file is left alone even if the task has edited it.
    output_hash: Option<u64>,
}

impl TemplateInstance {
    pub async fn new(block: Template, context: &TemplateContext) -> Result<Self, TemplateBlockErrorKind> {
        let source = context.environment_with_host_paths.interpolate(&block.source_path);
        let request = Request {
            engine: Engine::select(&block.engine, &source)?,
            text: if source.is_empty() { block.embedded_tmpl.clone() } else { read_source(context, source).await? },
            left_delim: block.left_delim.clone(),
            right_delim: block.right_delim.clone(),
            error_on_missing_key: block.err_missing_key,
            ..context.base_request.clone()
        };
        Ok(Self {
            variables: Vec::new(),
            missing: BTreeSet::new(),
            render_at: Some(Instant::now()),
            request,
            destination: context
                .sandbox
                .resolve_destination(&context.environment_with_host_paths.interpolate(&block.dest_path))?,
            permissions: Permissions::from_template(&block)?,
            debounce: Debounce::from_template(&block, &context.settings),
            access: TaskAccess::new(&context.catalog, context.task.alloc().id(), context.task.name()),
            watches: BTreeMap::new(),
            secrets: BTreeMap::new(),
            files: FileContents::new(),
            changed_at: None,
            incomplete_passes: 0,
            output_hash: None,
            block,
        })
    }

    /// Whether it has had an output since it was created or reset.
    pub fn is_written(&self) -> bool {
        self.output_hash.is_some()
    }

    /// Forces the next output to be compared with the file on disk.
    pub fn reset(&mut self) {
        self.output_hash = None;
        self.render_at = Some(Instant::now());
    }

    /// Takes over the file that was written before the agent restarted. A template with `once` is not rendered again.
    pub async fn adopt(&mut self, context: &TemplateContext) -> Result<(), TemplateBlockErrorKind> {
        self.render_at = self.render_at.filter(|_| !self.block.once);
        if self.block.envvars {
            let confined = Sandbox { unconfined_reads: false, ..context.sandbox.clone() };
            let path = confined.alloc_dir.join(&self.destination);
            let content = context
                .task
                .alloc()
                .file_io_pool()
                .run(move || files::read(&confined, &path, MAX_OUTPUT_BYTES))
                .await?;
            let content = content
                .map_err(|error| TemplateBlockErrorKind::ReadSource { path: self.block.dest_path.clone(), error })?;
            self.variables = parse_env_file(&content)?;
        }
        Ok(())
    }

    /// One future for each of its subscriptions, which is ready when that has changed.
    pub fn changes(&mut self) -> impl Iterator<Item = BoxFuture<'_, ()>> {
        let data = self.watches.values_mut().map(|watch| watch.changed().boxed());
        let secrets = self.secrets.values_mut().map(|watch| watch.changed().boxed());
        data.chain(secrets).chain([self.access.changed().boxed()])
    }

    pub fn reads_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Records the changes that its subscriptions have received.
    pub fn collect_changes(&mut self, now: Instant) {
        if self.changes().filter_map(|change| change.now_or_never()).count() > 0 {
            self.record_change(now);
        }
    }

    /// Schedules a pass. Only a complete template is debounced.
    pub fn record_change(&mut self, now: Instant) {
        let first_change_at = *self.changed_at.get_or_insert(now);
        let is_complete = self.is_written() && self.missing.is_empty();
        self.render_at =
            Some(if is_complete { (now + self.debounce.min).min(first_change_at + self.debounce.max) } else { now });
    }

    pub async fn poll_files(&mut self, context: &TemplateContext) {
        if let Ok(files) = read_files(context, self.files.keys().cloned().collect()).await
            && files != self.files
        {
            self.files = files;
            self.record_change(Instant::now());
        }
    }

    /// Renders the template and writes its file, unless data is missing. Returns whether the file changed.
    pub async fn refresh(&mut self, context: &TemplateContext) -> Result<bool, TemplateBlockErrorKind> {
        let result = match self.render(context).await {
            Ok(Some(content)) => self.write(context, content).await,
            other => other.map(|_| false),
        };
        self.changed_at = None;
        self.render_at =
            result.as_ref().is_err_and(TemplateBlockErrorKind::is_transient).then(|| Instant::now() + RETRY_DELAY);
        if self.block.once && self.is_written() {
            self.watches.clear();
            self.secrets.clear();
            self.access.unsubscribe_from_grant();
            self.files.clear();
        }
        result
    }

    /// Runs passes until the template is complete, or needs data that has not arrived yet.
    async fn render(&mut self, context: &TemplateContext) -> Result<Option<Vec<u8>>, TemplateBlockErrorKind> {
        loop {
            let (inputs, denied) = self.inputs();
            let rendered = renderer::render(context.task.alloc().runtime(), &self.request, inputs).await?;
            self.missing = rendered.missing;
            // After an error the subscriptions stay, because a change of their data may repair it.
            let output = rendered.output.inspect_err(|_| self.missing.clear())?;
            self.watches.retain(|key, _| rendered.subscription_keys.contains(key));
            self.secrets.retain(|query, _| rendered.secrets.contains(query));
            self.missing.extend(
                denied.into_iter().filter(|(key, _)| rendered.subscription_keys.contains(key)).map(|(_, text)| text),
            );
            self.files.retain(|path, _| rendered.files.contains(path));
            if let Some(Redacted(Bytes(content))) = output {
                self.incomplete_passes = 0;
                return Ok(Some(content));
            }

            let new_keys: Vec<_> =
                rendered.subscription_keys.into_iter().filter(|key| !self.watches.contains_key(key)).collect();
            let new_files: Vec<_> = rendered.files.into_iter().filter(|path| !self.files.contains_key(path)).collect();
            let new_secrets: Vec<_> =
                rendered.secrets.into_iter().filter(|query| !self.secrets.contains_key(query)).collect();
            self.incomplete_passes +=
                usize::from(!new_keys.is_empty() || !new_files.is_empty() || !new_secrets.is_empty());
            if self.incomplete_passes > MAX_PASSES {
                self.incomplete_passes = 0;
                return Err(TemplateBlockErrorKind::TooManyPasses(MAX_PASSES));
            }
            let mut has_new_data = !new_files.is_empty();
            for key in new_keys {
                let watch = self.access.watch(key.clone());
                has_new_data |= watch.current().is_some() || self.access.has_grant();
                self.watches.insert(key, watch);
            }
            for (query, vault) in new_secrets.into_iter().filter_map(|query| Some((query, context.vault.as_ref()?))) {
                let mut watch = vault.watch(&context.task, &query);
                has_new_data |= watch.latest().is_some();
                self.secrets.insert(query, watch);
            }
            if !has_new_data {
                return Ok(None);
            }
            self.files.extend(read_files(context, new_files).await?);
        }
    }

    /// The data that has arrived and that the task may read, and the permissions that it lacks for the rest.
    fn inputs(&mut self) -> (Inputs, Vec<(SubscriptionKey, String)>) {
        let (acl, mut data, mut denied) = (self.access.acl(), BTreeMap::new(), Vec::new());
        for (key, watch) in &mut self.watches {
            match authorize(acl.as_ref(), key, watch.current_and_mark_seen()) {
                ReadOutcome::Value(value) => _ = data.insert(key.clone(), value),
                ReadOutcome::Denied(permission) => denied.push((key.clone(), permission)),
                ReadOutcome::Pending => {}
            }
        }
        let secrets = self.secrets.iter_mut().filter_map(|(query, watch)| Some((query.clone(), watch.latest()?)));
        (Inputs { data, files: Redacted(self.files.clone()), secrets: Redacted(secrets.collect()) }, denied)
    }

    async fn write(&mut self, context: &TemplateContext, content: Vec<u8>) -> Result<bool, TemplateBlockErrorKind> {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let hash = Some(hasher.finish());
        if self.output_hash == hash {
            return Ok(false);
        }
        // An invalid environment file must not replace a valid one.
        let variables = if self.block.envvars { parse_variables(&content, &self.request)? } else { Vec::new() };
        let sandbox = context.sandbox.clone();
        let host_path = normalize_path(&sandbox.alloc_dir.join(&self.destination));
        let is_bind_mounted = context.task.bind_sources().iter().any(|source| normalize_path(source) == host_path);
        let replace = if is_bind_mounted { ReplaceMode::InPlace } else { ReplaceMode::ByRename };
        let output = OutputFile { path: self.destination.clone(), content, permissions: self.permissions, replace };
        let random_suffix = context.task.alloc().runtime().random.next_u64();
        let changed =
            context.task.alloc().file_io_pool().run(move || files::write(&sandbox, &output, random_suffix)).await?;
        let changed = changed.map_err(|error| {
            if files::is_escape_error(&error) {
                TemplateBlockErrorKind::PathEscapesAllocDir("destination")
            } else {
                TemplateBlockErrorKind::Write(error)
            }
        })?;
        (self.output_hash, self.variables) = (hash, variables);
        Ok(changed)
    }
}

/// Parses an env file. A user who dispatches a job chooses its meta, and must not be able to set other variables with a
/// newline in it.
fn parse_variables(content: &[u8], request: &Request) -> Result<Vec<(String, String)>, TemplateBlockErrorKind> {
    let text = String::from_utf8_lossy(content);
    let mut meta = request.env.iter().filter(|(name, _)| name.starts_with("NOMAD_META_"));
    let is_inside_line =
        |value: &str| text.match_indices(value).any(|(offset, _)| offset > 0 && !text[..offset].ends_with('\n'));
    match meta.find(|(_, value)| value.trim_end().contains('\n') && is_inside_line(value)) {
        Some((name, _)) => Err(TemplateBlockErrorKind::MultilineMeta(name.clone())),
        None => Ok(parse_env_file(content)?),
    }
}

async fn read_source(context: &TemplateContext, path: String) -> Result<String, TemplateBlockErrorKind> {
    let (sandbox, source) = (context.sandbox.clone(), PathBuf::from(&path));
    match context.task.alloc().file_io_pool().run(move || files::read(&sandbox, &source, MAX_TEMPLATE_BYTES)).await? {
        Ok(content) => String::from_utf8(content).map_err(|_| TemplateBlockErrorKind::SourceEncoding(path)),
        Err(error) if files::is_escape_error(&error) => Err(TemplateBlockErrorKind::PathEscapesAllocDir("source")),
        Err(error) => Err(TemplateBlockErrorKind::ReadSource { path, error }),
    }
}

/// Reads the files that the `file` function requests. The files of one call share one size limit.
async fn read_files(context: &TemplateContext, paths: Vec<String>) -> Result<FileContents, TemplateBlockErrorKind> {
    if paths.is_empty() {
        return Ok(FileContents::new());
    }
    let sandbox = context.sandbox.clone();
    let mut remaining_bytes = MAX_TEMPLATE_BYTES;
    let read = move |path: String| {
        let content = files::read(&sandbox, Path::new(&path), remaining_bytes)
            .inspect(|content| remaining_bytes -= content.len());
        let content = content.map(Bytes).map_err(|error| match files::is_escape_error(&error) {
            true => format!("{path:?} is outside of the allocation's directory"),
            false => format!("cannot read {path:?}: {error}"),
        });
        (path, content)
    };
    Ok(context.task.alloc().file_io_pool().run(move || paths.into_iter().map(read).collect()).await?)
}
