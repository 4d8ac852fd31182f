//! Remembers the network interface of the default route, as chosen by `fingerprint::network`.

use std::sync::Mutex;

/// The interface of the default route. A VPN may take over the route temporarily, so the interface that had it first is
/// preferred whenever it has an address. A backup link replaces it only while it has none.
#[derive(Debug, Default)]
pub struct Uplink(pub Mutex<Option<String>>);
