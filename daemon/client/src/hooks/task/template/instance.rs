//! One template of a task: its subscriptions, when it is rendered next, and the render passes that bring its file up to
//! date.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nomadd_discovery::{Cache, Watch};
use nomadd_model::{Bytes, DataKey, Redacted, Template, TemplateSettings};
use nomadd_template::{Engine, Inputs, MAX_OUTPUT_BYTES, MAX_TEMPLATE_BYTES, Request, SecretQuery, parse_env_file};
use tokio::time::Instant;

use super::block::Wait;
use super::error::Problem;
use super::renderer;
use crate::access::{Access, Read, authorize};
use crate::environment::Environment;
use crate::hooks::TaskHandle;
use crate::hooks::files::{self, Output, Permissions, Replace, Sandbox, normalize};
use crate::hooks::task::vault::{SecretWatch, Session};

/// Each level of nested lookups takes one pass.
const MAX_PASSES: usize = 64;
const RETRY_DELAY: Duration = Duration::from_secs(5);

type Files = BTreeMap<String, Result<Bytes, String>>;

/// What the templates of one task have in common.
pub(super) struct Scope {
    pub task: TaskHandle,
    pub catalog: Cache,
    pub vault: Option<Session>,
    pub settings: TemplateSettings,
    pub sandbox: Sandbox,
    /// The task's environment with its directories as host paths.
    pub paths: Environment,
    /// The render request fields that all its templates share.
    pub request: Request,
}

pub(super) struct Instance {
    pub block: Template,
    /// The variables from its last output, if it has `env = true`.
    pub variables: Vec<(String, String)>,
    /// The data that its last pass is waiting for.
    pub missing: BTreeSet<String>,
    /// When it is rendered next.
    pub due: Option<Instant>,
    request: Request,
    destination: PathBuf,
    permissions: Permissions,
    wait: Wait,
    access: Access,
    watches: BTreeMap<DataKey, Watch>,
    secrets: BTreeMap<SecretQuery, SecretWatch>,
    files: Files,
    /// When the oldest change that is not rendered yet arrived.
    changed_at: Option<Instant>,
    /// Passes that requested new data since the last complete one.
    incomplete_passes: usize,
    /// A hash of the last output. While that stays the same, the file is left alone even if the task has edited it.
    written: Option<u64>,
}

impl Instance {
    pub async fn new(block: Template, scope: &Scope) -> Result<Self, Problem> {
        let source = scope.paths.interpolate(&block.source_path);
        let request = Request {
            engine: Engine::select(&block.engine, &source)?,
            text: if source.is_empty() { block.embedded_tmpl.clone() } else { read_source(scope, source).await? },
            left_delim: block.left_delim.clone(),
            right_delim: block.right_delim.clone(),
            error_on_missing_key: block.err_missing_key,
            ..scope.request.clone()
        };
        Ok(Self {
            variables: Vec::new(),
            missing: BTreeSet::new(),
            due: Some(Instant::now()),
            request,
            destination: scope.sandbox.destination(&scope.paths.interpolate(&block.dest_path))?,
            permissions: Permissions::of(&block)?,
            wait: Wait::of(&block, &scope.settings),
            access: Access::new(&scope.catalog, scope.task.alloc().id(), scope.task.name()),
            watches: BTreeMap::new(),
            secrets: BTreeMap::new(),
            files: Files::new(),
            changed_at: None,
            incomplete_passes: 0,
            written: None,
            block,
        })
    }

    /// Whether it has had an output since it was created or reset.
    pub fn is_written(&self) -> bool {
        self.written.is_some()
    }

    /// Forces the next output to be compared with the file on disk.
    pub fn reset(&mut self) {
        self.written = None;
        self.due = Some(Instant::now());
    }

    /// Takes over the file that an earlier agent wrote. A template with `once` is not rendered again.
    pub async fn adopt(&mut self, scope: &Scope) -> Result<(), Problem> {
        self.due = self.due.filter(|_| !self.block.once);
        if self.block.envvars {
            let confined = Sandbox { reads_anywhere: false, ..scope.sandbox.clone() };
            let path = confined.alloc_dir.join(&self.destination);
            let content =
                scope.task.alloc().pool().run(move || files::read(&confined, &path, MAX_OUTPUT_BYTES)).await?;
            let content = content.map_err(|error| Problem::Source { path: self.block.dest_path.clone(), error })?;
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
            self.note_change(now);
        }
    }

    /// Schedules a pass. Only a complete template is debounced.
    pub fn note_change(&mut self, now: Instant) {
        let first = *self.changed_at.get_or_insert(now);
        let is_complete = self.is_written() && self.missing.is_empty();
        self.due = Some(if is_complete { (now + self.wait.min).min(first + self.wait.max) } else { now });
    }

    pub async fn poll_files(&mut self, scope: &Scope) {
        if let Ok(files) = read_files(scope, self.files.keys().cloned().collect()).await
            && files != self.files
        {
            self.files = files;
            self.note_change(Instant::now());
        }
    }

    /// Renders the template and writes its file, unless data is missing. Returns whether the file changed.
    pub async fn refresh(&mut self, scope: &Scope) -> Result<bool, Problem> {
        let result = match self.render(scope).await {
            Ok(Some(content)) => self.write(scope, content).await,
            other => other.map(|_| false),
        };
        self.changed_at = None;
        self.due = result.as_ref().is_err_and(Problem::is_transient).then(|| Instant::now() + RETRY_DELAY);
        if self.block.once && self.is_written() {
            self.watches.clear();
            self.secrets.clear();
            self.access.release();
            self.files.clear();
        }
        result
    }

    /// Runs passes until the template is complete, or needs data that has not arrived yet.
    async fn render(&mut self, scope: &Scope) -> Result<Option<Vec<u8>>, Problem> {
        loop {
            let (inputs, denied) = self.inputs();
            let rendered = renderer::render(scope.task.alloc().runtime(), &self.request, inputs).await?;
            self.missing = rendered.missing;
            // After an error the subscriptions stay, because a change of their data may repair it.
            let output = rendered.output.inspect_err(|_| self.missing.clear())?;
            self.watches.retain(|key, _| rendered.used.contains(key));
            self.secrets.retain(|query, _| rendered.secrets.contains(query));
            self.missing
                .extend(denied.into_iter().filter(|(key, _)| rendered.used.contains(key)).map(|(_, text)| text));
            self.files.retain(|path, _| rendered.files.contains(path));
            if let Some(Redacted(Bytes(content))) = output {
                self.incomplete_passes = 0;
                return Ok(Some(content));
            }

            let new_keys: Vec<_> = rendered.used.into_iter().filter(|key| !self.watches.contains_key(key)).collect();
            let new_files: Vec<_> = rendered.files.into_iter().filter(|path| !self.files.contains_key(path)).collect();
            let new_secrets: Vec<_> =
                rendered.secrets.into_iter().filter(|query| !self.secrets.contains_key(query)).collect();
            self.incomplete_passes +=
                usize::from(!new_keys.is_empty() || !new_files.is_empty() || !new_secrets.is_empty());
            if self.incomplete_passes > MAX_PASSES {
                self.incomplete_passes = 0;
                return Err(Problem::TooManyPasses(MAX_PASSES));
            }
            let mut has_more = !new_files.is_empty();
            for key in new_keys {
                let watch = self.access.watch(key.clone());
                has_more |= watch.current().is_some() || self.access.has_grant();
                self.watches.insert(key, watch);
            }
            for (query, vault) in new_secrets.into_iter().filter_map(|query| Some((query, scope.vault.as_ref()?))) {
                let mut watch = vault.watch(&scope.task, &query);
                has_more |= watch.latest().is_some();
                self.secrets.insert(query, watch);
            }
            if !has_more {
                return Ok(None);
            }
            self.files.extend(read_files(scope, new_files).await?);
        }
    }

    /// The data that has arrived and that the task may read, and the permissions that it lacks for the rest.
    fn inputs(&mut self) -> (Inputs, Vec<(DataKey, String)>) {
        let (acl, mut data, mut denied) = (self.access.acl(), BTreeMap::new(), Vec::new());
        for (key, watch) in &mut self.watches {
            match authorize(acl.as_ref(), key, watch.latest()) {
                Read::Value(value) => _ = data.insert(key.clone(), value),
                Read::Denied(permission) => denied.push((key.clone(), permission)),
                Read::Pending => {}
            }
        }
        let secrets = self.secrets.iter_mut().filter_map(|(query, watch)| Some((query.clone(), watch.latest()?)));
        (Inputs { data, files: Redacted(self.files.clone()), secrets: Redacted(secrets.collect()) }, denied)
    }

    async fn write(&mut self, scope: &Scope, content: Vec<u8>) -> Result<bool, Problem> {
        let mut hasher = DefaultHasher::new();
        content.hash(&mut hasher);
        let hash = Some(hasher.finish());
        if self.written == hash {
            return Ok(false);
        }
        // An invalid environment file must not replace a valid one.
        let variables = if self.block.envvars { parse_variables(&content, &self.request)? } else { Vec::new() };
        let sandbox = scope.sandbox.clone();
        let host_path = normalize(&sandbox.alloc_dir.join(&self.destination));
        let is_bound = scope.task.bind_sources().iter().any(|source| normalize(source) == host_path);
        let replace = if is_bound { Replace::InPlace } else { Replace::ByRename };
        let output = Output { path: self.destination.clone(), content, permissions: self.permissions, replace };
        let random = scope.task.alloc().runtime().seeds.seed();
        let changed = scope.task.alloc().pool().run(move || files::write(&sandbox, &output, random)).await?;
        let changed = changed.map_err(|error| {
            if files::escapes(&error) { Problem::Escapes("destination") } else { Problem::Write(error) }
        })?;
        (self.written, self.variables) = (hash, variables);
        Ok(changed)
    }
}

/// Parses an env file. A user who dispatches a job chooses its meta, and must not be able to set other variables with a
/// newline in it.
fn parse_variables(content: &[u8], request: &Request) -> Result<Vec<(String, String)>, Problem> {
    let text = String::from_utf8_lossy(content);
    let mut meta = request.env.iter().filter(|(name, _)| name.starts_with("NOMAD_META_"));
    let is_inside_line = |value: &str| text.match_indices(value).any(|(at, _)| at > 0 && !text[..at].ends_with('\n'));
    match meta.find(|(_, value)| value.trim_end().contains('\n') && is_inside_line(value)) {
        Some((name, _)) => Err(Problem::MultilineMeta(name.clone())),
        None => Ok(parse_env_file(content)?),
    }
}

async fn read_source(scope: &Scope, path: String) -> Result<String, Problem> {
    let (sandbox, source) = (scope.sandbox.clone(), PathBuf::from(&path));
    match scope.task.alloc().pool().run(move || files::read(&sandbox, &source, MAX_TEMPLATE_BYTES)).await? {
        Ok(content) => String::from_utf8(content).map_err(|_| Problem::SourceEncoding(path)),
        Err(error) if files::escapes(&error) => Err(Problem::Escapes("source")),
        Err(error) => Err(Problem::Source { path, error }),
    }
}

/// Reads the files that the `file` function requests. The files of one call share one size limit.
async fn read_files(scope: &Scope, paths: Vec<String>) -> Result<Files, Problem> {
    if paths.is_empty() {
        return Ok(Files::new());
    }
    let sandbox = scope.sandbox.clone();
    let mut budget = MAX_TEMPLATE_BYTES;
    let read = move |path: String| {
        let content = files::read(&sandbox, Path::new(&path), budget).inspect(|content| budget -= content.len());
        let content = content.map(Bytes).map_err(|error| match files::escapes(&error) {
            true => format!("{path:?} is outside of the allocation's directory"),
            false => format!("cannot read {path:?}: {error}"),
        });
        (path, content)
    };
    Ok(scope.task.alloc().pool().run(move || paths.into_iter().map(read).collect()).await?)
}
