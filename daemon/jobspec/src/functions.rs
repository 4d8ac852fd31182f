//! The function table of the job file language, and the checks of a call.
//!
//! Each family of functions has its own file. Only the evaluator calls them.

mod collection;
mod crypto;
mod date;
mod encoding;
mod files;
mod format;
mod network;
mod number;
mod text;
mod yaml;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

#[cfg(test)]
pub(crate) use encoding::to_json_string;

use nomadd_text::closest_match;

use crate::diagnostic::{ParseResult, SpanDiagnostic};
use crate::evaluate::{Evaluator, FunctionContext, Scope};
use crate::number::Number;
use crate::source::Span;
use crate::tree::Call;
use crate::types::Type;
use crate::value::{List, Map, Value};

/// A function's name, parameters and implementation. A `?` marks an optional parameter and `...` a variadic one.
pub(crate) struct Function {
    pub name: &'static str,
    pub parameters: &'static [&'static str],
    pub run: fn(&Arguments<'_>) -> FunctionResult,
}

/// The result of a function. An error may name the argument at fault.
pub(crate) type FunctionResult = Result<Value, FunctionError>;

#[derive(Debug)]
pub(crate) enum FunctionError {
    Argument(usize, String),
    Call(String),
}

impl From<String> for FunctionError {
    fn from(message: String) -> Self {
        Self::Call(message)
    }
}

impl From<&str> for FunctionError {
    fn from(message: &str) -> Self {
        Self::Call(message.to_owned())
    }
}

static FUNCTIONS_BY_NAME: LazyLock<BTreeMap<&'static str, &'static Function>> = LazyLock::new(|| {
    let families = [
        collection::FUNCTIONS,
        crypto::FUNCTIONS,
        date::FUNCTIONS,
        encoding::FUNCTIONS,
        files::FUNCTIONS,
        format::FUNCTIONS,
        network::FUNCTIONS,
        number::FUNCTIONS,
        text::FUNCTIONS,
    ];
    families.into_iter().flatten().map(|function| (function.name, function)).collect()
});

/// Functions that receive their arguments unevaluated.
const LAZY_FUNCTIONS: [&str; 3] = ["can", "convert", "try"];

/// Returns the names of all functions, sorted.
pub fn names() -> Vec<&'static str> {
    let mut names: Vec<_> = FUNCTIONS_BY_NAME.keys().copied().chain(LAZY_FUNCTIONS).collect();
    names.sort_unstable();
    names
}

/// The evaluated arguments of a call.
pub(crate) struct Arguments<'a> {
    pub context: &'a FunctionContext<'a>,
    pub values: &'a [Value],
}

impl Arguments<'_> {
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns an argument, or null if it was omitted.
    pub fn value(&self, index: usize) -> &Value {
        self.values.get(index).unwrap_or(&Value::Null)
    }

    fn non_null(&self, index: usize) -> Result<&Value, FunctionError> {
        match self.value(index) {
            Value::Null => Err(FunctionError::Argument(index, "argument must not be null".to_owned())),
            value => Ok(value),
        }
    }

    pub fn text(&self, index: usize) -> Result<Arc<str>, FunctionError> {
        self.non_null(index)?.to_text().ok_or_else(|| self.type_error(index, "a string"))
    }

    pub fn number(&self, index: usize) -> Result<Number, FunctionError> {
        self.non_null(index)?.to_number().ok_or_else(|| self.type_error(index, "a number"))
    }

    pub fn integer(&self, index: usize) -> Result<i64, FunctionError> {
        self.number(index)?.to_i64().ok_or_else(|| self.type_error(index, "a whole number"))
    }

    pub fn list(&self, index: usize) -> Result<&List, FunctionError> {
        self.non_null(index)?.as_list().ok_or_else(|| self.type_error(index, "a list"))
    }

    pub fn map(&self, index: usize) -> Result<&Map, FunctionError> {
        self.non_null(index)?.as_map().ok_or_else(|| self.type_error(index, "a map"))
    }

    /// Returns a list argument as strings.
    pub fn text_list(&self, index: usize) -> Result<Vec<Arc<str>>, FunctionError> {
        let items = self.list(index)?.items.iter().enumerate().map(|(position, item)| {
            item.to_text().ok_or_else(|| {
                FunctionError::Argument(
                    index,
                    format!("element {position}: string required, but have {}", item.type_name()),
                )
            })
        });
        items.collect()
    }

    pub fn type_error(&self, index: usize, expected: &str) -> FunctionError {
        FunctionError::Argument(index, format!("{expected} is required, but have {}", self.value(index).type_name()))
    }

    /// Counts work that the size of the result does not reflect against the budget: the limit, in bytes, on evaluating
    /// one job file.
    pub fn charge_budget(&self, bytes: u64) -> Result<(), FunctionError> {
        self.context.charge_budget(bytes).map_err(FunctionError::Call)
    }
}

/// The cost, in bytes of the budget, of an error that `can` or `try` suppresses, because its message was still built.
const SUPPRESSED_ERROR_COST: u64 = 1 << 14;

/// Evaluates a function call.
pub(crate) fn call(evaluator: &Evaluator<'_>, call: &Call, span: Span, scope: &Scope<'_>) -> ParseResult<Value> {
    if LAZY_FUNCTIONS.contains(&call.name.as_str()) {
        return call_lazy(evaluator, call, span, scope);
    }
    let Some(function) = FUNCTIONS_BY_NAME.get(call.name.as_str()) else {
        let mut detail = format!("There is no function named {:?}.", call.name);
        if let Some(suggestion) = closest_match(&call.name, names()) {
            detail.push_str(&format!(" Did you mean {suggestion:?}?"));
        }
        return Err(SpanDiagnostic::new(call.name_span, "Call to unknown function", detail));
    };
    let mut values =
        call.arguments.iter().map(|argument| evaluator.evaluate(argument, scope)).collect::<ParseResult<Vec<_>>>()?;
    if call.expands_last_argument
        && let Some(last) = values.pop()
    {
        let argument_span = call.arguments.last().map_or(span, |argument| argument.span);
        let Some(list) = last.as_list() else {
            return Err(SpanDiagnostic::new(
                argument_span,
                "Invalid expanding argument value",
                "The argument before ... must be a list or a set.",
            ));
        };
        evaluator.charge_budget(argument_span, 24 * list.items.len() as u64)?;
        values.extend(list.items.iter().cloned());
    }
    check_argument_count(function, call, values.len(), span)?;
    evaluator.charge_budget(span, values.iter().fold(64, |sum, value| value.size().saturating_add(sum)))?;
    (function.run)(&Arguments { context: &evaluator.context, values: &values }).map_err(|error| match error {
        FunctionError::Argument(index, message) => {
            let name = parameter_name(function, index);
            let argument_span =
                call.arguments.get(index).or(call.arguments.last()).map_or(span, |argument| argument.span);
            SpanDiagnostic::new(
                argument_span,
                "Invalid function argument",
                format!("Invalid value for {name:?} parameter: {message}."),
            )
        }
        FunctionError::Call(message) => SpanDiagnostic::new(
            call.name_span,
            "Error in function call",
            format!("Call to function {:?} failed: {message}.", call.name),
        ),
    })
}

fn parameter_name(function: &Function, index: usize) -> &'static str {
    let name = function.parameters.get(index).or(function.parameters.last()).copied().unwrap_or_default();
    name.trim_end_matches(['?', '.'])
}

fn check_argument_count(function: &Function, call: &Call, actual: usize, span: Span) -> ParseResult<()> {
    let required = function.parameters.iter().filter(|name| !name.ends_with(['?', '.'])).count();
    let variadic = function.parameters.last().is_some_and(|name| name.ends_with("..."));
    if actual < required {
        let qualifier = if required == function.parameters.len() { "" } else { "at least " };
        let missing = parameter_name(function, actual);
        let detail = format!(
            "Function {:?} expects {qualifier}{required} argument(s). Missing value for {missing:?}.",
            call.name
        );
        return Err(SpanDiagnostic::new(span, "Not enough function arguments", detail));
    }
    if actual > function.parameters.len() && !variadic {
        let detail = format!("Function {:?} expects only {} argument(s).", call.name, function.parameters.len());
        let argument_span = call.arguments.get(function.parameters.len()).map_or(span, |argument| argument.span);
        return Err(SpanDiagnostic::new(argument_span, "Too many function arguments", detail));
    }
    Ok(())
}

fn call_lazy(evaluator: &Evaluator<'_>, call: &Call, span: Span, scope: &Scope<'_>) -> ParseResult<Value> {
    let try_evaluate = |argument| {
        let diagnostic_count = evaluator.locals_block_diagnostics.borrow().len();
        let result = evaluator.evaluate(argument, scope);
        evaluator.discard_locals_block_diagnostics(diagnostic_count);
        result.or_else(|diagnostic| evaluator.charge_budget(span, SUPPRESSED_ERROR_COST).and(Err(diagnostic)))
    };
    let fail = |detail: &str| {
        Err(SpanDiagnostic::new(
            span,
            "Error in function call",
            format!("Call to function {:?} failed: {detail}.", call.name),
        ))
    };
    match (call.name.as_str(), &*call.arguments) {
        ("try", []) => fail("at least one argument is required"),
        ("try", arguments) => {
            let mut details = Vec::new();
            for argument in arguments {
                match try_evaluate(argument) {
                    Ok(value) => return Ok(value),
                    Err(diagnostic) => details.push(diagnostic.detail.clone()),
                }
            }
            fail(&format!("no expression succeeded: {}", details.join(" ")))
        }
        ("can", [argument]) => Ok(Value::Bool(try_evaluate(argument).is_ok())),
        ("convert", [argument, target_type]) => {
            let value = evaluator.evaluate(argument, scope)?;
            let target_type = Type::parse(target_type, evaluator)?;
            evaluator.charge_budget(span, value.size())?;
            target_type.convert(&value).map_err(|mismatch| {
                let detail = format!(
                    "Invalid value for \"value\" parameter: cannot convert to {}: {}.",
                    target_type.describe(),
                    mismatch.message()
                );
                SpanDiagnostic::new(argument.span, "Invalid function argument", detail)
            })
        }
        ("can", _) => fail("exactly one argument is required"),
        _ => fail("exactly two arguments are required: a value and a type"),
    }
}

/// Builds a list value from strings.
pub(crate) fn list_of_texts(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Value {
    Value::list(crate::value::ListKind::List, texts.into_iter().map(Value::text).collect())
}
