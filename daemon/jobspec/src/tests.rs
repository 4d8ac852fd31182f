//! Tests of the job file language: functions, expressions, errors and resource limits.

mod errors;
mod functions;
mod language;
mod robust;
mod saved_files;

use nomadd_model::value::Time;

use crate::evaluate::{Evaluator, Scope};
use crate::{Errors, Files, Options, Parsed, Source, native, parse};

/// Evaluates an expression to JSON text or an error message.
fn value_with(text: &str, files: Option<&dyn Files>) -> Result<String, String> {
    let evaluator = Evaluator::new(files, Time(0), 7);
    let value =
        native::parse_expression(text, None).and_then(|expression| evaluator.evaluate(&expression, &Scope::root(&[])));
    value.map(|value| crate::functions::to_json_text(&value)).map_err(|problem| problem.detail.clone())
}

fn value(text: &str) -> Result<String, String> {
    value_with(text, None)
}

fn job(text: &str) -> Result<Parsed, Errors> {
    parse(Source { name: "test.hcl", text }, &Options::default())
}
