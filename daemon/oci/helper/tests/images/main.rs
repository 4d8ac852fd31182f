//! Tests of the real helper with valid and malicious images, built by umoci and skopeo and served by Debian's registry,
//! a fake registry or an archive. Needs root and the packages umoci, skopeo, docker-registry and busybox-static.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "in tests a panic is the report")]

mod artifacts;
mod bench;
mod build;
mod fake;
mod hostile;
mod http_server;
mod load;
mod network;
mod pull;
mod registries;
mod sources;
mod support;
