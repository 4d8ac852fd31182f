//! Source tree conventions: the allowed dependencies between crates, a header on every file, and a limit on file size.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

mod tidy {
    pub mod dependencies;
    pub mod files;
}
