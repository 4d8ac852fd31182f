//! Integration tests of the client against a fake server.
#![expect(clippy::unwrap_used, reason = "tests fail where something is missing")]

mod files;
mod measure;
mod run;
mod servers;
mod services;
mod support;
