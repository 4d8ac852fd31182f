//! Re-exports the tree into which `nomadd_hcl` parses both HCL and JSON.

pub use nomadd_hcl::data::{Entry, MAX_FILE_BYTES, Node, parse};
