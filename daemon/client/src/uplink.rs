//! The remembered network device of the default route, which `fingerprint::network` chooses.

use std::sync::Mutex;

/// The device that the default route leads through. A VPN may take that route for a while, and its addresses go with
/// it: so the device that had the route first is the one whenever it has an address. A backup line takes its place only
/// meanwhile.
#[derive(Debug, Default)]
pub struct Uplink(pub Mutex<Option<String>>);
