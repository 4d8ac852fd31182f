//! Parses HCL into a syntax tree with positions, for every kind of file.
//!
//! The crate does no I/O. Nesting is bounded, and no input panics.
//!
//! [`hcl2`] parses HCL2 with hcl-rs, and [`hcl1`] is the fallback for the older syntax; both produce a [`tree`].
//! `nomadd_jobspec` evaluates that tree for job files; all other files are read as plain values by [`data`].
//! [`format()`] reformats either syntax, like `nomad fmt`.

pub mod data;
pub mod diagnostic;
mod format;
pub mod hcl1;
pub mod hcl2;
pub mod number;
mod scan;
pub mod source;
pub mod tree;

pub use format::format;
