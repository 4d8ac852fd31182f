//! Re-exports log file naming, listing and rotation from the executor (the monitor process that writes a task's logs),
//! so that the client and the mock driver need not depend on its crate.

pub use nomadd_executor::logs::{
    LogFile, LogLoss, OutputStream, Rotation, Writer, file_name, list, parse_dropped_lines, parse_index,
};
