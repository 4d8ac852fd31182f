//! The cache, DNS and the Consul API over a source that the tests control, through real sockets on loopback.

#![cfg(test)]

mod cache;
mod consul;
mod dns;
mod support;
