//! Tests of the real `nomadd-image` program with valid and malicious images, built by umoci and skopeo and served by a
//! local `docker-registry`, a fake registry or an archive. Needs root and the Debian packages umoci, skopeo,
//! docker-registry and busybox-static.

#![expect(clippy::unwrap_used, clippy::expect_used, reason = "in tests a panic is the report")]

mod artifacts;
mod bench;
mod build;
mod fake_registry;
mod hostile;
mod http_server;
mod load;
mod network;
mod pull;
mod registries;
mod sources;
mod support;
