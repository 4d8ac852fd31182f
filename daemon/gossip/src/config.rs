//! The configuration of a gossip pool: name, addresses, keys and timing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nomadd_model::SharedStr;
use nomadd_runtime::Runtime;

use crate::keyring::Keyring;

/// The settings for starting a pool.
#[derive(Clone, Debug)]
pub struct Config {
    /// Unique in the pool: NAME.REGION of a server, the id of a node.
    pub name: SharedStr,
    /// The UDP and TCP bind address. Port 0 picks a free port.
    pub bind: SocketAddr,
    /// The address that other members dial. Port 0 means the bound port.
    pub advertise: SocketAddr,
    /// This member's tags.
    pub tags: BTreeMap<SharedStr, SharedStr>,
    /// The encryption keys. `None` disables encryption.
    pub keyring: Option<Keyring>,
    /// The directory that stores the known peers and the generation, a number that increases with every restart of this
    /// member. With `None` the member does not rejoin after a restart, and its generation comes from the wall clock.
    pub directory: Option<PathBuf>,
    /// The timing settings.
    pub timing: Timing,
    /// The clock, the random number source and the registry of async tasks.
    pub runtime: Runtime,
}

/// The timing of failure detection and dissemination. The default suits one site with 3 to hundreds of members.
#[derive(Clone, Debug, PartialEq)]
pub struct Timing {
    /// The interval between probes; each probes one member.
    pub probe_interval: Duration,
    /// How long to wait for a direct probe before asking for indirect ones.
    pub probe_timeout: Duration,
    /// The number of indirect probes.
    pub indirect_probes: usize,
    /// How long a suspect has to refute, in pools of up to 50 members. It grows logarithmically beyond that.
    pub base_suspicion_timeout: Duration,
    /// The interval between gossip rounds.
    pub gossip_interval: Duration,
    /// The interval between member list comparisons with a random member.
    pub sync_interval: Duration,
    /// The interval between attempts to reconnect to a failed member.
    pub reconnect_interval: Duration,
    /// How long members that failed or left stay listed.
    pub reap_timeout: Duration,
    /// The timeout of each phase of a graceful leave.
    pub leave_timeout: Duration,
    /// The timeout of one TCP request to a member and its response.
    pub tcp_request_timeout: Duration,
    /// The maximum number of members. Without a keyring, any sender could forge members.
    pub max_members: usize,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(700),
            probe_timeout: Duration::from_millis(250),
            indirect_probes: 3,
            base_suspicion_timeout: Duration::from_millis(2200),
            gossip_interval: Duration::from_millis(200),
            sync_interval: Duration::from_secs(30),
            reconnect_interval: Duration::from_secs(3),
            reap_timeout: Duration::from_secs(24 * 3600),
            leave_timeout: Duration::from_secs(1),
            tcp_request_timeout: Duration::from_secs(5),
            max_members: 1000,
        }
    }
}

impl Timing {
    /// For the host pool, the gossip pool that all agents of a region join. It may have thousands of members, so the
    /// load on each must stay low.
    pub fn for_host_pool() -> Self {
        Self {
            probe_interval: Duration::from_millis(1500),
            probe_timeout: Duration::from_millis(500),
            base_suspicion_timeout: Duration::from_secs(4),
            gossip_interval: Duration::from_millis(500),
            sync_interval: Duration::from_secs(60),
            reconnect_interval: Duration::from_secs(30),
            max_members: 10_000,
            ..Self::default()
        }
    }

    /// The largest message over TCP, in bytes. It has to hold the whole member list.
    pub(crate) fn max_message_bytes(&self) -> usize {
        self.max_members.saturating_mul(400).max(2 * 1024 * 1024)
    }

    /// Timing for tests on one host: five to ten times faster.
    pub fn for_tests() -> Self {
        Self {
            probe_interval: Duration::from_millis(150),
            probe_timeout: Duration::from_millis(50),
            base_suspicion_timeout: Duration::from_millis(450),
            gossip_interval: Duration::from_millis(40),
            sync_interval: Duration::from_secs(2),
            reconnect_interval: Duration::from_secs(1),
            leave_timeout: Duration::from_millis(300),
            ..Self::default()
        }
    }

    /// The suspicion timeout in a pool of `members`.
    pub(crate) fn suspicion_timeout(&self, members: usize) -> Duration {
        let members = members.max(50) as f64;
        self.base_suspicion_timeout.mul_f64(members.log10() / 50_f64.log10())
    }

    /// How many times a broadcast is retransmitted in a pool of `members`.
    pub(crate) fn transmissions(&self, members: usize) -> u8 {
        // Ten at 50 members, 18 at 5,000: enough that one lost packet in ten does not matter.
        let count = (members.max(3) as f64 + 1.0).log10() * 4.0 + 3.0;
        count.clamp(6.0, 40.0) as u8
    }
}
