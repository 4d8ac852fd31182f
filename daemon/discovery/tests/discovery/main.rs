//! Tests of the service discovery cache, DNS and the Consul API, with fake Nomad servers and real sockets on loopback.

#![cfg(test)]

mod cache;
mod consul;
mod dns;
mod support;
