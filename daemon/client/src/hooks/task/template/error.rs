//! Why a template could not be brought up to date.

use std::io;

use nomadd_runtime::pool::WorkAborted;
use nomadd_template::{EnvFileError, TemplateError, UnknownEngine};

use crate::hooks::StartFailure;
use crate::hooks::files::BadDestination;

/// An error of one `template` block, worded as its task event.
#[derive(Debug, thiserror::Error)]
#[error("Template failed{}: {destination}: {kind}", if matches!(.kind, TemplateBlockErrorKind::EnvFile(_)) { " to read environment variables" } else { "" })]
pub(super) struct TemplateBlockError {
    pub destination: String,
    pub kind: TemplateBlockErrorKind,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TemplateBlockErrorKind {
    #[error("template {0} path escapes alloc directory")]
    PathEscapesAllocDir(&'static str),
    #[error("template {0}")]
    Destination(#[from] BadDestination),
    #[error("the value of {0} has a newline, which would add variables to this env file; pass it through toJSON")]
    MultilineMeta(String),
    #[error("cannot read the source {path}: {error}")]
    ReadSource { path: String, error: io::Error },
    #[error("the source {0} is not text in UTF-8; save it in that encoding")]
    SourceEncoding(String),
    #[error("perms = {0:?} is not an octal mode such as \"644\", or has the setuid or setgid bit")]
    InvalidPermissions(String),
    #[error("{0} is not a valid uid or gid")]
    InvalidOwner(i64),
    #[error(transparent)]
    Engine(#[from] UnknownEngine),
    #[error(transparent)]
    Render(#[from] TemplateError),
    #[error("the template requests new data in each of {0} passes; the names that it looks up must converge")]
    TooManyPasses(usize),
    #[error(transparent)]
    EnvFile(#[from] EnvFileError),
    #[error("cannot write the file: {0}")]
    Write(io::Error),
    #[error("cannot run the template worker: {0}")]
    Worker(io::Error),
    #[error("the agent is shutting down")]
    ShuttingDown,
}

impl TemplateBlockErrorKind {
    /// Whether the same template and data may succeed later. `Worker` is a failure of the separate process that renders
    /// templates.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Worker(_) | Self::ShuttingDown)
    }
}

impl From<WorkAborted> for TemplateBlockErrorKind {
    fn from(_: WorkAborted) -> Self {
        Self::ShuttingDown
    }
}

impl From<TemplateBlockError> for StartFailure {
    fn from(failure: TemplateBlockError) -> Self {
        let message = failure.to_string();
        if failure.kind.is_transient() { Self::recoverable(message) } else { Self::fatal(message) }
    }
}
