//! Renders templates in Go or tera syntax.
//!
//! Rendering is a pure function of a [`Request`] and its [`Inputs`]. One call is one pass: it reports which data it
//! read, and has no output while any of that is missing. The caller fetches the data and calls again. Nothing here can
//! bound memory, or the run time of a tera template, so the agent renders in a separate process (see [`worker`]).

mod data;
mod env_file;
mod error;
mod functions;
mod go;
mod limits;
mod pass;
mod redact;
mod request;
mod tera;
mod value;
pub mod worker;

use std::sync::Arc;

pub use env_file::{EnvErrorKind, EnvFileError, parse_env_file};
pub use error::{ErrorKind, Position, TemplateError};
pub use limits::{MAX_DEPENDENCIES, MAX_OUTPUT_BYTES, MAX_TEMPLATE_BYTES};
pub use request::{Engine, Inputs, RenderResult, Request, SecretOperation, SecretQuery, SockaddrFn, UnknownEngine};

use crate::limits::{MAX_DELIMITER_BYTES, STACK_BYTES};
use crate::pass::RenderPass;

/// Checks the syntax of a template and that nomadd has all of its functions. Empty delimiters are the default ones.
///
/// Nothing is executed, and time and memory are bounded, so a server may call this on any text.
pub fn check(text: &str, engine: Engine, left_delim: &str, right_delim: &str) -> Result<(), TemplateError> {
    let (left, right) = check_size(text, left_delim, right_delim)?;
    if engine.is_plain_text(text, left) {
        return Ok(());
    }
    let outcome = on_large_stack(|| match engine {
        Engine::Go => go::parse(text, left, right).map(drop),
        Engine::Tera => tera::check(text, left, right),
    });
    outcome.and_then(|result| result).map_err(|error| error.truncated().with_confusable_char_hint(text, left, right))
}

/// Runs one pass of a template. Without `sockaddr`, the function of that name fails.
pub fn render(request: Request, inputs: Inputs, sockaddr: Option<SockaddrFn>) -> RenderResult {
    on_large_stack(|| render_on_current_thread(request, inputs, sockaddr)).unwrap_or_else(RenderResult::failed)
}

fn render_on_current_thread(request: Request, inputs: Inputs, sockaddr: Option<SockaddrFn>) -> RenderResult {
    let pass = Arc::new(RenderPass::new(request, inputs, sockaddr));
    let Request { text, engine, left_delim, right_delim, .. } = &pass.request;
    let output = check_size(text, left_delim, right_delim).and_then(|(left, right)| {
        let output = match engine {
            Engine::Go => go::parse(text, left, right).and_then(|parsed| go::render(&parsed, &pass)),
            Engine::Tera => tera::render(&pass, left, right),
        };
        output.map_err(|error| error.with_confusable_char_hint(text, left, right))
    });
    pass.finish(output)
}

/// Checks the sizes, and returns the delimiters with their defaults.
fn check_size<'a>(text: &str, left: &'a str, right: &'a str) -> Result<(&'a str, &'a str), TemplateError> {
    let message = if text.len() > MAX_TEMPLATE_BYTES {
        format!("the template is larger than {} MiB", MAX_TEMPLATE_BYTES >> 20)
    } else if left.len().max(right.len()) > MAX_DELIMITER_BYTES {
        format!("a delimiter is longer than {MAX_DELIMITER_BYTES} bytes")
    } else {
        return Ok((if left.is_empty() { "{{" } else { left }, if right.is_empty() { "}}" } else { right }));
    };
    Err(TemplateError::new(ErrorKind::Limit, message))
}

/// Runs recursive work on a stack that is large enough for the limits, and turns a parser panic into an error.
fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, TemplateError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("template".to_owned()).stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, work);
        let thread =
            thread.map_err(|error| TemplateError::new(ErrorKind::Limit, format!("cannot start a thread: {error}")))?;
        thread.join().map_err(|_| TemplateError::new(ErrorKind::Syntax, "the template engine failed on this template"))
    })
}
