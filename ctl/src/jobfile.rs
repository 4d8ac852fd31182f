//! Reads a job from a file, standard input or a URL, together with the source that is submitted with it.
//!
//! `nomadd_jobspec` does the parsing.

mod errors;
mod local;
mod remote;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use nomadd_jobspec::{Dialect, MAX_FILE_BYTES, Options, Source, Variables};
use nomadd_model::{JobSubmission, spec};

use crate::context::Context;
use crate::failure::Failure;
use crate::text;

pub use remote::redact_url;

/// The flags of commands that read a job file.
#[derive(Clone, Debug, clap::Args)]
pub struct Flags {
    /// Parse the file as API JSON, bare or wrapped in "Job" (usually detected without this flag)
    #[arg(long)]
    pub json: bool,
    /// Parse the file as HCL1
    #[arg(long, conflicts_with = "json")]
    pub hcl1: bool,
    /// Reject values for variables that the file does not declare
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", action = clap::ArgAction::Set)]
    pub hcl2_strict: bool,
    /// Value of a variable; can be repeated
    #[arg(long = "var", value_name = "NAME=VALUE")]
    pub variables: Vec<String>,
    /// File with values of variables; can be repeated
    #[arg(long = "var-file", value_name = "PATH")]
    pub variable_files: Vec<String>,
    /// Vault namespace to set in the job
    #[arg(long, value_name = "NAMESPACE", hide = true)]
    pub vault_namespace: Option<String>,
}

/// A job file that was read.
#[derive(Debug)]
pub struct JobFile {
    /// The file's name in errors. `None` for API JSON, which has no source locations.
    pub name: Option<String>,
    /// The job as its author wrote it.
    pub job: spec::Job,
    /// The source that is submitted with the job.
    pub submission: Option<JobSubmission>,
    /// The parser's warnings.
    pub warnings: Vec<String>,
}

impl JobFile {
    /// The job's id, or its name.
    pub fn id(&self) -> String {
        self.job.id.clone().or_else(|| self.job.name.clone()).unwrap_or_default().to_string()
    }
    /// The schedule that will launch it, if there is one. A parameterized job passes its schedule on to its children.
    pub fn schedule(&self) -> Option<nomadd_model::PeriodicConfig> {
        let config = self.job.periodic.as_ref().filter(|_| !self.is_parameterized())?;
        let mut periodic: nomadd_model::PeriodicConfig =
            serde_json::to_value(config).and_then(serde_json::from_value).ok()?;
        periodic.enabled = config.enabled != Some(false);
        periodic.spec_type = "cron".into();
        Some(periodic)
    }
    /// Whether the job is parameterized.
    pub fn is_parameterized(&self) -> bool {
        self.job.parameterized_job.is_some()
    }
    /// Returns a context for the region and namespace that the job specifies.
    pub fn request_context(&self, context: &Context) -> Context {
        let mut context = context.clone();
        if let Some(region) = self.job.region.as_ref().filter(|region| !region.is_empty()) {
            context.client.region = region.to_string();
        }
        if let Some(namespace) = self.job.namespace.as_ref().filter(|namespace| !namespace.is_empty()) {
            context.client.namespace = namespace.to_string();
        }
        context
    }
}

/// Reads the job file at a path or URL. `-` is standard input.
pub async fn read(path: &str, flags: &Flags) -> Result<JobFile, Failure> {
    if flags.json && !(flags.variables.is_empty() && flags.variable_files.is_empty()) {
        return Err(Failure::new("Invalid job options: cannot use variables with JSON files."));
    }
    let invalid = |text: String| Failure::new(format!("Error getting job struct: {text}"));
    let name = redact_url(path);
    let text = if remote::is_url(path) { remote::fetch(path).await } else { read_local(path) };
    let text = text.map_err(|text| invalid(format!("Error getting jobfile from {name:?}: {text}")))?;
    let has_variables = !(flags.variables.is_empty() && flags.variable_files.is_empty());
    let is_json = flags.json || nomadd_jobspec::is_api_json(&text);
    if is_json && has_variables {
        return Err(invalid(format!("{name} is a job in the API's JSON, which has no variables")));
    }
    let mut file = if is_json { from_json(text) } else { from_hcl(&name, text, flags) }.map_err(invalid)?;
    if let Some(namespace) = &flags.vault_namespace {
        file.job.vault_namespace = Some(namespace.as_str().into());
    }
    Ok(file)
}

/// Reads the text of a local job file.
fn read_local(path: &str) -> Result<String, String> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    crate::input::read_text(path, MAX_FILE_BYTES).map_err(|error| match error.io_kind() {
        Some(ErrorKind::NotFound) => format!("source path error: stat {}: {error}", absolute.display()),
        Some(ErrorKind::IsADirectory) => format!("{} is a directory, not a job file", absolute.display()),
        _ => error.to_string(),
    })
}

fn from_json(text: String) -> Result<JobFile, String> {
    let job = nomadd_jobspec::parse_json_job(&text).map_err(|error| format!("Failed to parse JSON job: {error}"))?;
    let submission = JobSubmission { source: text, format: "json".to_owned(), ..JobSubmission::default() };
    Ok(JobFile { name: None, job, submission: Some(submission), warnings: Vec::new() })
}

fn from_hcl(path: &str, text: String, flags: &Flags) -> Result<JobFile, String> {
    let name = if path == "-" { "stdin" } else { path };
    let parse_error = |text: String| format!("Error parsing job file from {name}:\n{text}");
    let mut variables = Variables::default();
    for flag in &flags.variables {
        let (name, value) = flag.split_once('=').ok_or_else(|| {
            parse_error(format!("the flag -var {flag:?} has no equals sign: -var NAME=VALUE is expected"))
        })?;
        variables.flags.push((name.to_owned(), value.to_owned()));
    }
    for path in &flags.variable_files {
        let text = crate::input::read_text(path, MAX_FILE_BYTES).map_err(|error| {
            parse_error(format!(
                "unable to parse var file: <nil>: Failed to read file; failed to read {path:?}: open {path}: {error}"
            ))
        })?;
        variables.files.push((path.clone(), text));
    }
    // Any environment variable may contain invalid UTF-8, which would make `env::vars` panic.
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let environment = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
    variables.env = environment.filter(|(name, _)| name.starts_with("NOMAD_VAR_")).collect();
    // As in Nomad, paths are relative to the current directory and not to the job file.
    let files = local::LocalFiles::new(Path::new("."));
    let now = text::now();
    let options = Options {
        variables,
        rejects_undeclared_variables: flags.hcl2_strict,
        dialect: if flags.hcl1 { Dialect::Hcl1 } else { Dialect::Auto },
        files: Some(&files),
        now,
        seed: now.0.unsigned_abs() ^ (u64::from(std::process::id()) << 32),
    };
    let source = Source { name, text: &text };
    let parsed = nomadd_jobspec::parse(source, &options).map_err(|errors| parse_error(errors.to_string()))?;
    let format = if parsed.dialect == Dialect::Hcl1 { "hcl1" } else { "hcl2" };
    let from_environment = options.variables.env.iter().filter_map(|(name, value)| {
        let name = name.strip_prefix("NOMAD_VAR_")?;
        parsed.variables.contains_key(name).then(|| (name.to_owned(), value.clone()))
    });
    let variable_flags: BTreeMap<String, String> = from_environment.chain(options.variables.flags.clone()).collect();
    let file_texts: Vec<&str> = options.variables.files.iter().map(|(_, text)| text.as_str()).collect();
    let variables = file_texts.join("\n");
    let submission = JobSubmission { format: format.to_owned(), source: text, variable_flags, variables };
    let name = Some(name.to_owned());
    Ok(JobFile { name, job: parsed.job, submission: Some(submission), warnings: parsed.warnings })
}
