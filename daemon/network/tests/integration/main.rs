//! Tests with the CNI reference plugins, real namespaces and real firewall rules. Each test runs in its own network
//! namespace, so the host's rules and interfaces are not changed.
//!
//! Needs root, the packages containernetworking-plugins, iptables and iproute2, and a built `nomadd-executor`.

#![expect(clippy::unwrap_used, reason = "a test that cannot set itself up has failed")]

mod bridge;
mod resolver;
mod setup_failures;
mod support;
