//! The on-disk record of a network. It is written before the first plugin runs, so that the next agent can tear the
//! network down after a crash, and again with the result.
//!
//! The format is JSON. Unknown fields are ignored and missing ones default to empty.

use std::fs;
use std::io;
use std::path::Path;

use nomadd_fs::{Durability, write_atomic};
use nomadd_model::spec::DNSConfig;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::chain::RuntimeConf;
use crate::cni_result::CniResult;
use crate::configuration::CniConfig;

/// The version that this release writes and the newest that it reads.
const VERSION: u32 = 1;
/// The record's file.
const FILE: &str = "network.json";

/// The persisted state of a network.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkRecord {
    /// The format version.
    pub version: u32,
    /// The CNI configuration, or `None` if no plugins run.
    #[serde(rename = "configuration")]
    pub cni_config: Option<CniConfig>,
    /// The arguments of the plugin calls.
    #[serde(rename = "wish")]
    pub runtime_conf: RuntimeConf,
    /// The plugins' latest result; null until there is one.
    #[serde(rename = "result")]
    pub cni_result: Value,
    /// Whether everything was set up.
    #[serde(rename = "complete")]
    pub setup_complete: bool,
    /// The interface inside the namespace.
    pub interface: String,
    /// Its IPv4 address, or "".
    pub address: String,
    /// Its IPv6 address, or "".
    pub address6: String,
    /// The allocation's DNS settings, if they differ from the host's.
    pub dns: Option<DNSConfig>,
    /// The hostname, or "".
    pub hostname: String,
}

impl NetworkRecord {
    /// A record of what is about to be set up.
    pub fn new(cni_config: Option<CniConfig>, runtime_conf: RuntimeConf) -> Self {
        Self { version: VERSION, cni_config, runtime_conf, ..Self::default() }
    }

    /// Stores the result of the setup.
    pub fn set_result(&mut self, result: CniResult) {
        let CniResult { interface, address, address6, dns_config } = result;
        (self.interface, self.address, self.address6) = (interface, address, address6);
        self.dns = self.dns.take().or(dns_config);
    }

    /// Writes the record atomically into a network's directory.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        write_atomic(directory.join(FILE), serde_json::to_vec_pretty(self)?, 0o600, Durability::Unsynced)
    }

    /// Reads the record. Returns `None` if it is missing, invalid or from a newer release.
    pub fn read(directory: &Path) -> io::Result<Option<Self>> {
        let text = match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let record: Option<Self> = serde_json::from_slice(&text).ok();
        Ok(record.filter(|record| record.version <= VERSION))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::Bridge;

    #[test]
    fn record_round_trips_and_a_torn_or_newer_one_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(NetworkRecord::read(directory.path()).unwrap(), None);
        let runtime_conf = RuntimeConf { id: "x".to_owned(), namespace: "/n".into(), ..RuntimeConf::default() };
        let mut record = NetworkRecord::new(Some(CniConfig::bridge(&Bridge::default())), runtime_conf);
        record.set_result(CniResult { address: "10.0.0.2".to_owned(), ..CniResult::default() });
        record.write(directory.path()).unwrap();
        assert_eq!(NetworkRecord::read(directory.path()).unwrap(), Some(record.clone()));
        record.version = VERSION + 1;
        record.write(directory.path()).unwrap();
        assert_eq!(NetworkRecord::read(directory.path()).unwrap(), None);
        fs::write(directory.path().join(FILE), "{").unwrap();
        assert_eq!(NetworkRecord::read(directory.path()).unwrap(), None);
    }

    #[test]
    fn reads_the_first_release_format() {
        let text = include_str!("../tests/golden/0.1.0/network.json");
        let record: NetworkRecord = serde_json::from_str(text).unwrap();
        assert!(record.setup_complete);
        assert_eq!((record.address.as_str(), record.interface.as_str()), ("172.26.64.2", "eth0"));
        assert_eq!(record.runtime_conf.ports[0].host_port, 28_080);
        assert_eq!(record.cni_config.unwrap().plugins.len(), 3);
        // No field is dropped.
        let reparsed: NetworkRecord = serde_json::from_str(text).unwrap();
        let (written, golden): (Value, Value) =
            (serde_json::to_value(reparsed).unwrap(), serde_json::from_str(text).unwrap());
        assert_eq!(written, golden);
    }
}
