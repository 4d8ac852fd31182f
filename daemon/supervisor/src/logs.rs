//! Re-exports the executor's log file naming, listing and rotation, so that the client and the mock driver need not
//! depend on the executor.

pub use nomadd_executor::logs::{
    LogFile, LogLoss, Rotation, Stream, Writer, file_name, list, parse_dropped_lines, parse_index,
};
