//! Tests whether datagrams pass in both directions between this gossip member and another, before it joins.
//!
//! The reply goes to the advertised address, as all gossip packets do. A host behind NAT or a firewall never receives
//! it.

use std::net::SocketAddr;

use super::{Core, ECHO_REPLY, ECHO_REQUEST};
use crate::wire::{decode, encode};

impl Core {
    /// Sends an echo request to the member at `to`.
    pub fn send_echo(&mut self, to: SocketAddr) {
        self.echo_replied.entry(to).or_insert(false);
        self.send_local_address(to, ECHO_REQUEST);
    }

    /// Whether the member has replied.
    pub fn has_echo_reply(&self, from: SocketAddr) -> bool {
        self.echo_replied.get(&from) == Some(&true)
    }

    /// Ends the test.
    pub fn forget_echo(&mut self, from: SocketAddr) {
        self.echo_replied.remove(&from);
    }

    pub(super) fn handle_echo_packet(&mut self, kind: u8, data: &[u8]) {
        match (decode::<SocketAddr>(data), kind) {
            (None, _) => self.dropped_packets.malformed += 1,
            (Some(from), ECHO_REQUEST) => self.send_local_address(from, ECHO_REPLY),
            (Some(from), _) => match self.echo_replied.get_mut(&from) {
                Some(replied) => *replied = true,
                None => self.dropped_packets.stale += 1,
            },
        }
    }

    fn send_local_address(&mut self, to: SocketAddr, kind: u8) {
        if let Some(bytes) = encode(&self.identity.address) {
            self.send(to, kind, &bytes);
        }
    }
}
