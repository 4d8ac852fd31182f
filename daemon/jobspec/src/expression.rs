//! Parses standalone values and variable files, for commands that read HCL other than jobs.

use std::collections::BTreeMap;

use nomadd_model::value::Time;
use serde_json::Value as Json;

use crate::diagnostic::{Diagnostic, Errors};
use crate::evaluate::{Evaluator, Scope, UnknownNamePolicy};
use crate::source::File;
use crate::variables::read_variable_file;
use crate::{Source, hcl2};

/// Evaluates one expression such as `["a", 1 + 1]`. Variables and file functions are unavailable.
pub fn parse_value(source: Source<'_>) -> Result<Json, Errors> {
    let text = source.text.trim();
    let evaluator = Evaluator::new(None, Time(0), 0);
    evaluator.unknown_names.set(UnknownNamePolicy::Error);
    let value =
        hcl2::parse_expression(text, None).and_then(|expression| evaluator.evaluate(&expression, &Scope::root(&[])));
    value
        .map(|value| value.to_json())
        .map_err(|diagnostic| Diagnostic::from_span_diagnostic(&File::new(source.name, text), diagnostic).into())
}

/// Reads a file of lines `name = value`, in HCL or JSON.
pub fn parse_variable_file(source: Source<'_>) -> Result<BTreeMap<String, Json>, Errors> {
    let text = &*nomadd_text::normalize_bom_and_newlines(source.text);
    let values = read_variable_file(text, &Evaluator::new(None, Time(0), 0));
    let file = File::new(source.name, text);
    let values = values.map_err(|diagnostics| {
        Errors(diagnostics.into_iter().map(|diagnostic| Diagnostic::from_span_diagnostic(&file, diagnostic)).collect())
    })?;
    Ok(values.into_iter().map(|(name, _, value)| (name, value.to_json())).collect())
}
