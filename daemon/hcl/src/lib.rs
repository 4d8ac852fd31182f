//! HCL text to a syntax tree with positions, for every kind of file.
//!
//! Pure: no file is opened here. Nesting is bounded, and no input panics.
//!
//! [`decode`] turns a file's bytes into text. [`native`] parses HCL2 with hcl-rs, and [`hcl1`] is the fallback for the older
//! syntax; both give a [`tree`]. Job files evaluate that tree (`nomadd_jobspec`); all other files use [`data`].
//! [`format`] gives a file of either syntax the canonical layout.

pub mod data;
pub mod diagnostic;
mod format;
pub mod hcl1;
pub mod native;
pub mod number;
mod scan;
pub mod source;
pub mod tree;

pub use format::format;
