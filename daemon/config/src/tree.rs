//! One form for HCL and JSON: blocks of keys with places. The parser is that of every other kind of file.

pub use nomadd_hcl::data::{Entry, MAX_FILE, Node, parse};
