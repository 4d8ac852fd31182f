//! The limits on a template. The manual lists them.

use crate::error::{ErrorKind, TemplateError};

/// The maximum size of a template.
pub const MAX_TEMPLATE_BYTES: usize = 4 << 20;
/// The maximum size of the output, and of a string that a function returns.
pub const MAX_OUTPUT_BYTES: usize = 16 << 20;
/// The maximum number of services, variables and files that one template reads.
pub const MAX_DEPENDENCIES: usize = 2048;
/// The maximum total size of a template's actions (`{{ … }}`). Their syntax tree is about a hundred times larger than
/// their text.
pub(crate) const MAX_ACTION_BYTES: usize = 512 << 10;
pub(crate) const MAX_DELIMITER_BYTES: usize = 32;
/// The maximum length of a list that a function generates from a number.
pub(crate) const MAX_GENERATED_ITEMS: usize = 1_000_000;
pub(crate) const MAX_EVALUATION_STEPS: u64 = 20_000_000;
pub(crate) const MAX_CALL_DEPTH: usize = 1000;
/// The stack size for rendering: the parsers of Go templates and tera templates and the Go template evaluator recurse.
/// Only the stack pages that are touched use memory.
pub(crate) const STACK_BYTES: usize = 64 << 20;

pub(crate) fn output_too_large() -> TemplateError {
    TemplateError::new(ErrorKind::Limit, format!("the output is larger than {} MiB", MAX_OUTPUT_BYTES >> 20))
}
