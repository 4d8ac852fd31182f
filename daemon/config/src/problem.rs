//! Configuration errors and warnings, each with its position.

use std::fmt;

pub use nomadd_hcl::data::{DataFileError, Position};

/// All errors of a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<DataFileError>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}
impl std::error::Error for Problems {}

/// A finding that does not stop the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The position of the key.
    pub position: Position,
    /// The message.
    pub message: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.position, self.message)
    }
}
