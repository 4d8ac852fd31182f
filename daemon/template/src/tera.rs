//! Renders templates in the syntax of the tera crate, with the same data functions as Go templates. A `RenderPass` is
//! one attempt to render with the data fetched so far.

mod bindings;

use std::io;
use std::sync::Arc;

use tera::{Context, Delimiters, Tera};

use crate::error::{ErrorKind, Position, TemplateError};
use crate::limits::{MAX_OUTPUT_BYTES, output_too_large};
use crate::pass::RenderPass;
use crate::request::{Inputs, Request};

/// The name has no suffix, so tera escapes nothing.
const TEMPLATE_NAME: &str = "template";
const MAX_TEMPLATE_BYTES: usize = 256 << 10;
/// tera's parser recurses once for each `elif`.
const MAX_ELIFS: usize = 500;
/// For each unknown name tera copies the template and stores an error report that quotes the name's line. These limits
/// bound the total size of the copies and of the reports.
const MAX_COPIED_BYTES: usize = 1 << 28;
const MAX_REPORTED_BYTES: usize = 1 << 24;

pub(crate) fn check(text: &str, left_delim: &str, right_delim: &str) -> Result<(), TemplateError> {
    compile(text, left_delim, right_delim, &Arc::new(RenderPass::new(Request::default(), Inputs::default(), None)))
        .map(drop)
}

pub(crate) fn render(pass: &Arc<RenderPass>, left_delim: &str, right_delim: &str) -> Result<Vec<u8>, TemplateError> {
    let tera = compile(&pass.request.text, left_delim, right_delim, pass)?;
    let mut output = BoundedOutput(Vec::new());
    tera.render_to(TEMPLATE_NAME, &Context::new(), &mut output)
        .map_err(|error| convert_error(&error, ErrorKind::Execution))?;
    Ok(output.0)
}

fn compile(text: &str, left_delim: &str, right_delim: &str, pass: &Arc<RenderPass>) -> Result<Tera, TemplateError> {
    check_compile_cost(text)?;
    let mut tera = Tera::default();
    let delimiters = Delimiters {
        variable_start: left_delim.to_owned().into(),
        variable_end: right_delim.to_owned().into(),
        ..Delimiters::default()
    };
    tera.set_delimiters(delimiters).map_err(|_| {
        TemplateError::new(ErrorKind::Syntax, "tera's delimiters have two bytes each and differ from {% and {#")
    })?;
    bindings::register(&mut tera, pass);
    tera.add_raw_template(TEMPLATE_NAME, text)
        .map_err(|error| explain_unknown_function(convert_error(&error, ErrorKind::Syntax)))?;
    Ok(tera)
}

fn check_compile_cost(text: &str) -> Result<(), TemplateError> {
    // Counts the characters that can precede a name that tera resolves, inside or outside a tag.
    let count_references = |text: &str| {
        text.matches(['(', '|', '<']).count()
            + text
                .split(|c: char| !c.is_ascii_alphabetic())
                .filter(|word| matches!(*word, "is" | "include" | "filter"))
                .count()
    };
    let message = if text.len() > MAX_TEMPLATE_BYTES {
        format!("a tera template has at most {} KiB", MAX_TEMPLATE_BYTES >> 10)
    } else if text.matches("elif").count() > MAX_ELIFS {
        format!("a tera template has at most {MAX_ELIFS} elif branches")
    } else if count_references(text).saturating_mul(text.len()) > MAX_COPIED_BYTES
        || text.lines().map(|line| count_references(line) as u64 * line.len() as u64).sum::<u64>()
            > MAX_REPORTED_BYTES as u64
    {
        "the tera template has too many calls, filters and < signs for its size; split it, or its longest lines"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(TemplateError::new(ErrorKind::Limit, message))
}

fn convert_error(error: &tera::Error, kind: ErrorKind) -> TemplateError {
    match error.kind() {
        tera::ErrorKind::SyntaxError(report) | tera::ErrorKind::RenderingError(report) => {
            let position = Position { line: report.span().start_line, column: report.span().start_col + 1 };
            TemplateError { kind, position: Some(position), message: report.message().to_owned() }
        }
        tera::ErrorKind::Io(_) => output_too_large(),
        other => {
            // Unknown names arrive as preformatted reports: `error: MESSAGE`, then ` --> NAME:LINE:COLUMN`.
            let report = other.to_string();
            let mut lines = report.lines();
            let message = lines.next().unwrap_or_default().trim_start_matches("error: ").to_owned();
            let position = lines.next().and_then(|line| {
                let mut numbers = line.rsplit(':').map(str::parse);
                Some(Position { column: numbers.next()?.ok()?, line: numbers.next()?.ok()? })
            });
            TemplateError { kind, position, message }
        }
    }
}

/// Explains why a function is unavailable if it is one of consul-template's.
fn explain_unknown_function(error: TemplateError) -> TemplateError {
    let Some(name) = error.message.strip_prefix("Unknown function `").and_then(|rest| rest.strip_suffix('`')) else {
        return error;
    };
    match crate::functions::unavailable_reason(name) {
        Some(reason) => {
            TemplateError { kind: ErrorKind::Unsupported, message: format!("function {name:?} {reason}"), ..error }
        }
        None => TemplateError {
            message: format!("function {name:?} not defined; there are {}", bindings::function_names()),
            ..error
        },
    }
}

struct BoundedOutput(Vec<u8>);

impl io::Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > MAX_OUTPUT_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
