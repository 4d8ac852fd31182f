//! Parses job files in HCL2, HCL1 or JSON into the job as written, with a position in every error.
//!
//! The crate does no I/O. The caller provides file access, the time and a random seed; the server provides no file
//! access. Input is bounded in size, depth and work, and no input panics.
//!
//! `nomadd_hcl` or `json_body` builds the syntax tree, and `variables` resolves its variables. `decode` then walks it
//! by the tables in `schema`, using `evaluate` and `functions`, and builds a tree with one `Node` per block. `rules`
//! applies the job specification's shorthands and the settings that tasks and groups inherit.

mod decode;
mod evaluate;
pub mod expression;
mod functions;
mod json;
mod json_body;
mod line_endings;
mod locate;
mod node;
mod rules;
mod schema;
#[cfg(test)]
mod tests;
mod types;
mod value;
mod variables;

use std::collections::BTreeMap;

use nomadd_hcl::{diagnostic, hcl1, hcl2, number, source, tree};
use nomadd_model::spec::Job;
use nomadd_model::value::Time;
use serde_json::Value as Json;

use decode::{BlockInstance, Decoder};
use diagnostic::SpanDiagnostic;
pub use diagnostic::{Diagnostic, Errors};
use evaluate::{Evaluator, Scope};
pub use functions::names as function_names;
pub use locate::{TaskError, locate_task_errors};
use node::Node;
use source::{File, Span};
use tree::{Body, Item};

/// The maximum size of a job file, in bytes.
pub const MAX_FILE_BYTES: usize = 8 << 20;

/// The number of user-defined names that are compared with a misspelt one. It bounds the cost of an error in a loop.
const MAX_SUGGESTION_CANDIDATES: usize = 200;

/// The maximum size of a value, and therefore of a file read by `file()`, in bytes.
pub use value::MAX_VALUE_BYTES;

/// A file's text and its name in errors.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub name: &'a str,
    pub text: &'a str,
}

/// Values for a file's variables. In increasing precedence: `env`, `files`, `inline`, `flags`.
#[derive(Clone, Debug, Default)]
pub struct Variables {
    /// `-var name=value`, split at the first equals sign.
    pub flags: Vec<(String, String)>,
    /// Environment variables by their full names. Those without the prefix `NOMAD_VAR_` are ignored.
    pub env: Vec<(String, String)>,
    /// Name and text of each variable file, in the order given.
    pub files: Vec<(String, String)>,
    /// The text of a variable file submitted with the job.
    pub inline: String,
}

/// The syntax of a job file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// JSON if the file starts with a brace, otherwise HCL2, with a fallback to HCL1 on a syntax error.
    #[default]
    Auto,
    /// HCL1 only.
    Hcl1,
}

/// An error from reading a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The file does not exist.
    #[error("no such file")]
    NotFound,
    /// Any other failure, with its message.
    #[error("{0}")]
    Failed(String),
}

/// File access for `file`, `fileset` and related functions. The implementation chooses the base of relative paths.
pub trait FileAccess {
    /// Returns the contents of a file.
    fn read(&self, path: &str) -> Result<Vec<u8>, FileError>;
    /// Returns whether `path` is a regular file.
    fn exists(&self, path: &str) -> Result<bool, FileError>;
    /// Lists all regular files below `dir`, as relative paths separated by `/`.
    fn list(&self, dir: &str) -> Result<Vec<String>, FileError>;
    /// Returns the home directory, for `~`.
    fn home_dir(&self) -> Option<String>;
    /// Returns the base directory of relative paths.
    fn current_dir(&self) -> String;
}

/// The options of [`parse`].
#[derive(Clone, Default)]
pub struct Options<'a> {
    pub variables: Variables,
    /// Whether a value for a variable that the file does not declare is an error, not a warning.
    pub rejects_undeclared_variables: bool,
    pub dialect: Dialect,
    /// File access. With `None`, file functions fail.
    pub files: Option<&'a dyn FileAccess>,
    /// The current time, which is mixed with the seed for `uuidv4`.
    pub now: Time,
    pub seed: u64,
}

/// A parsed job file.
#[derive(Clone, Debug)]
pub struct ParsedJob {
    pub job: Job,
    /// Warnings about ignored or suspicious input.
    pub warnings: Vec<String>,
    /// The values of the file's variables.
    pub variables: BTreeMap<String, Json>,
    /// The line and column of each block, keyed by its API path such as `TaskGroups[0].Tasks[1].Templates[0]`. The job
    /// itself has the empty path.
    pub block_positions: BTreeMap<String, (usize, usize)>,
    /// The detected syntax.
    pub dialect: Dialect,
}

/// Parses a job file. Errors are in source order.
pub fn parse(source: Source<'_>, options: &Options<'_>) -> Result<ParsedJob, Errors> {
    if source.text.len() > MAX_FILE_BYTES {
        let detail = format!("The file has {} bytes; the limit is {MAX_FILE_BYTES}.", source.text.len());
        return Err(Diagnostic::without_position(source.name, "File too large", detail).into());
    }
    let text = &*nomadd_text::normalize_bom_and_newlines(source.text);
    let file = File::new(source.name, text);
    let to_errors = |diagnostic| Errors::from(Diagnostic::from_span_diagnostic(&file, diagnostic));
    if options.dialect == Dialect::Hcl1 {
        return evaluate(&hcl1::parse_body(text).map_err(to_errors)?, &file, decode::DetectedSyntax::Hcl1, options);
    }
    if json_body::is_json(text) {
        if is_api_json(text) {
            let detail =
                "This is a job in the JSON format of the API, not a job file; use -json, or send it to /v1/jobs.";
            return Err(Diagnostic::without_position(source.name, "Missing job block", detail.to_owned()).into());
        }
        return evaluate(
            &json_body::parse_body(text).map_err(to_errors)?,
            &file,
            decode::DetectedSyntax::Json,
            options,
        );
    }
    let diagnostic = match hcl2::parse_body(text) {
        Ok(body) => {
            let mut parsed = evaluate(&body, &file, decode::DetectedSyntax::Hcl2, options)?;
            let warning = line_endings::check_file(&file).or_else(|| line_endings::check_scripts(&parsed.job, &file));
            parsed.warnings.extend(warning);
            return Ok(parsed);
        }
        Err(diagnostic) => diagnostic,
    };
    // Report the HCL2 error unless the file is valid HCL1, because most files are meant to be HCL2.
    let may_be_hcl1 = !hcl2::HCL2_ONLY_ERRORS.contains(&&*diagnostic.summary);
    let mut errors = to_errors(diagnostic);
    let hcl1_body = hcl1::parse_body(text).ok().filter(|body| may_be_hcl1 && hcl1::has_no_hcl2_features(body));
    let mut parsed = match hcl1_body.map(|body| evaluate(&body, &file, decode::DetectedSyntax::Hcl1, options)) {
        Some(Ok(parsed)) => parsed,
        Some(Err(hcl1_errors)) => {
            if let (Some(error), Some(hcl1_error)) =
                (errors.0.first_mut(), hcl1_errors.0.first().filter(|hcl1_error| hcl1_error.line > 0))
            {
                let existing_hint = error.suggestion.take().map(|hint| format!("{hint}\n  ")).unwrap_or_default();
                error.suggestion =
                    Some(format!("{existing_hint}if this file is HCL1, its error is: {}", hcl1_error.one_line()));
            }
            return Err(errors);
        }
        None => return Err(errors),
    };
    if let Some(error) = errors.0.first() {
        let location = format!("{}:{},{}", error.file, error.line, error.column);
        let hint = error.suggestion.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default();
        parsed.warnings.insert(
            0,
            format!(
                "{location}: this file was read as HCL1, because as HCL2 it has an error here: {}{hint}",
                error.summary
            ),
        );
    }
    Ok(parsed)
}

fn evaluate(
    body: &Body,
    file: &File<'_>,
    dialect: decode::DetectedSyntax,
    options: &Options<'_>,
) -> Result<ParsedJob, Errors> {
    let evaluator = Evaluator::new(options.files, options.now, options.seed);
    let (values, mut warnings) = variables::resolve(body, file, options, &evaluator).map_err(Errors)?;
    let mut decoder = Decoder { evaluator: &evaluator, file, dialect, diagnostics: Vec::new(), warnings: Vec::new() };
    let job = decode_job(body, &mut decoder);
    let Decoder { mut diagnostics, warnings: decoder_warnings, dialect, .. } = decoder;
    warnings.extend(decoder_warnings);
    diagnostics.append(&mut evaluator.locals_block_diagnostics.borrow_mut());
    if diagnostics.is_empty() {
        // Unused locals are evaluated too, but only if the job has no errors that theirs could hide.
        let names: Vec<String> = evaluator.locals.borrow().iter().flat_map(|locals| locals.keys().cloned()).collect();
        for name in names {
            let _ = evaluator.local_value(&name, Span::default());
        }
        diagnostics.append(&mut evaluator.locals_block_diagnostics.borrow_mut());
    }
    diagnostics.sort_by_key(|diagnostic| diagnostic.span);
    diagnostics.dedup_by(|a, b| a.span == b.span && a.summary == b.summary && a.detail == b.detail);
    let to_errors = |diagnostics: Vec<SpanDiagnostic>| {
        Errors(diagnostics.into_iter().map(|diagnostic| Diagnostic::from_span_diagnostic(file, diagnostic)).collect())
    };
    let mut job = match job {
        Ok(job) if diagnostics.is_empty() => job,
        Err(errors) if diagnostics.is_empty() => return Err(errors),
        _ => return Err(to_errors(diagnostics)),
    };
    rules::apply_job_rules(&mut job, dialect, &evaluator).map_err(|diagnostic| to_errors(vec![diagnostic]))?;
    let span = job.span;
    let mut block_positions = BTreeMap::new();
    let json = job.into_json(file, "", &mut block_positions);
    let job: Job = serde_json::from_value(json).map_err(|error| {
        Errors::from(Diagnostic::from_span_diagnostic(
            file,
            SpanDiagnostic::new(span, "Unsuitable value", format!("This job cannot be read: {error}.")),
        ))
    })?;
    let variables = values.iter().map(|(name, value)| (name.clone(), value.to_json())).collect();
    let dialect = if dialect == decode::DetectedSyntax::Hcl1 { Dialect::Hcl1 } else { Dialect::Auto };
    Ok(ParsedJob { job, warnings, variables, block_positions, dialect })
}

/// Finds the one job of a file and decodes it.
fn decode_job(body: &Body, decoder: &mut Decoder<'_, '_>) -> Result<Node, Errors> {
    let mut jobs = Vec::new();
    let dialect = decoder.dialect;
    for item in &body.items {
        match item {
            Item::Block(block) => match block.kind.as_str() {
                "job" => jobs.push(block),
                "variable" | "variables" | "locals" if dialect != decode::DetectedSyntax::Hcl1 => {}
                kind => decoder.report_unknown_block(&schema::JOB_FILE, kind, block.kind_span),
            },
            Item::Attribute(attribute) => {
                let detail = format!(
                    "An argument named {:?} is not expected here: the top level has blocks of type job, variable, variables and locals.",
                    attribute.name
                );
                decoder.report(SpanDiagnostic::new(attribute.name_span, "Unsupported argument", detail));
            }
        }
    }
    let Some((block, duplicates)) = jobs.split_first() else {
        // A file of another kind has an error in every line, so report only this one, unless "job" is misspelt.
        decoder.diagnostics.retain(|diagnostic| diagnostic.detail.contains("Did you mean \"job\"?"));
        let detail = "A job file has one block of the form: job \"name\" { … }".to_owned();
        return Err(Diagnostic::without_position(decoder.file.name, "Missing job block", detail).into());
    };
    for duplicate in duplicates {
        let detail = format!(
            "Only one job block is allowed. Another was defined at {}.",
            decoder.file.format_span(block.header_span())
        );
        decoder.report(SpanDiagnostic::new(duplicate.header_span(), "Duplicate job block", detail));
    }
    let Some(schema::BodyKind::Schema(schema)) = schema::JOB_FILE.block("job").map(|inner| inner.content) else {
        return Ok(Node::new(block.header_span()));
    };
    let mut job = decoder.decode_block(schema, &BlockInstance::from_block(block), &Scope::root(&[]));
    if let Some(label) = block.labels.first() {
        job.set("Label", Json::from(label.text.clone()));
    }
    Ok(job)
}

/// An error from parsing a job in the API's JSON.
#[derive(Debug, thiserror::Error)]
pub enum JsonJobError {
    /// Invalid JSON or a value of the wrong type. The message has the position.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    /// A syntax error that an invisible or typographic character probably causes.
    #[error("{error}; {hint}")]
    Lookalike {
        /// The parser's error.
        error: serde_json::Error,
        /// The character and its replacement.
        hint: String,
    },
    /// More than `MAX_FILE_BYTES` bytes.
    #[error("the JSON has {0} bytes, more than {MAX_FILE_BYTES}")]
    TooLarge(usize),
    /// The JSON is not an object.
    #[error("a JSON object with the fields of a job is expected")]
    NotAnObject,
}

/// Returns whether `text` is a job in the API's JSON, as `job inspect` writes it. A job file in JSON has `job` instead.
pub fn is_api_json(text: &str) -> bool {
    let Ok(Json::Object(object)) = serde_json::from_str(text) else { return false };
    ["Job", "ID", "TaskGroups"].iter().any(|key| object.contains_key(*key))
}

/// Reads a job in the API's JSON, bare or as `{"Job": …}`.
pub fn parse_json_job(text: &str) -> Result<Job, JsonJobError> {
    if text.len() > MAX_FILE_BYTES {
        return Err(JsonJobError::TooLarge(text.len()));
    }
    let text = &*nomadd_text::normalize_bom_and_newlines(text);
    let json =
        serde_json::from_str(text).map_err(|error| match json::parse(text).map_err(|e| e.suggestion.clone()) {
            Err(Some(hint)) => JsonJobError::Lookalike { error, hint },
            _ => JsonJobError::Json(error),
        })?;
    let Json::Object(mut object) = json else { return Err(JsonJobError::NotAnObject) };
    let wrapper_key = object.keys().find(|key| key.eq_ignore_ascii_case("Job")).cloned();
    match wrapper_key.and_then(|key| object.remove(&key)) {
        Some(job @ Json::Object(_)) => Ok(serde_json::from_value(job)?),
        Some(_) => Err(JsonJobError::NotAnObject),
        None => Ok(serde_json::from_value(Json::Object(object))?),
    }
}
