//! File helpers: bounded reads and atomic writes.
//!
//! All functions block. Async callers run them on a blocking pool.

mod read;
mod write;

pub use read::{
    ReadError, ReadErrorKind, is_editor_or_os_file, read_bytes, read_bytes_from, read_text, read_text_from,
};
pub use write::{Durability, write_atomic, write_atomic_via_directory};
