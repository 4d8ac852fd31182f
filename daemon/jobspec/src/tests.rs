//! Tests of the job file language: functions, expressions, errors and resource limits.

mod errors;
mod file_encoding;
mod functions;
mod language;
mod robustness;

use nomadd_model::value::Time;

use crate::evaluate::{Evaluator, Scope};
use crate::{Errors, FileAccess, Options, ParsedJob, Source, hcl2, parse};

/// Evaluates an expression to JSON text or an error message.
fn eval_with_files(text: &str, files: Option<&dyn FileAccess>) -> Result<String, String> {
    let evaluator = Evaluator::new(files, Time(0), 7);
    let value =
        hcl2::parse_expression(text, None).and_then(|expression| evaluator.evaluate(&expression, &Scope::root(&[])));
    value.map(|value| crate::functions::to_json_string(&value)).map_err(|diagnostic| diagnostic.detail.clone())
}

fn eval(text: &str) -> Result<String, String> {
    eval_with_files(text, None)
}

fn parse_job(text: &str) -> Result<ParsedJob, Errors> {
    parse(Source { name: "test.hcl", text }, &Options::default())
}
