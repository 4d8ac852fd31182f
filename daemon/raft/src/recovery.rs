//! Recovery from quorum loss with `peers.json`.
//!
//! The operator writes the new membership into the Raft directory of every surviving server, in Nomad's format:
//! `[{"id": …, "address": "HOST:PORT", "non_voter": false}]`.
//!
//! The file is applied once at startup and then renamed. From then on it overrides every membership that was in the log
//! and snapshot, which `recovered.json` records. No entry is added or changed, so a normal election decides whose log
//! wins, and servers that got the same list still have matching logs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::disk::{Disk, OpenMode, read_all, write_atomic};
use crate::error::OpenError;
use crate::membership::{SerializedMembership, Server, ServerId};
use crate::types::{Entry, LogId, Membership, StoredMembership, log_id};

const PEERS_FILE: &str = "peers.json";
const APPLIED_FILE: &str = "peers.applied.json";
const RECOVERED_FILE: &str = "recovered.json";
/// The size limit of `peers.json`, in bytes.
const MAX_FILE_SIZE: usize = 1 << 20;
#[derive(Deserialize)]
struct PeerEntry {
    id: String,
    address: String,
    #[serde(default)]
    non_voter: bool,
}

/// Parses and validates `peers.json`.
fn parse_peers(bytes: &[u8], local_id: ServerId) -> Result<BTreeMap<ServerId, (String, bool)>, String> {
    if bytes.len() > MAX_FILE_SIZE {
        return Err("it is larger than the limit of 1 MiB".to_owned());
    }
    let text = nomadd_text::decode(bytes).map_err(|error| error.to_string())?;
    let peers: Vec<PeerEntry> = serde_json::from_str(&text).map_err(|error| {
        format!(
            "{error}; expected a list like [{{\"id\": \"SERVER-ID\", \"address\": \"HOST:PORT\", \"non_voter\": \
             false}}]"
        )
    })?;
    let mut servers = BTreeMap::new();
    for PeerEntry { id, address, non_voter } in peers {
        let node_id = id.parse().map_err(|_| format!("{id:?} is not a server id"))?;
        if !address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
            return Err(format!("{address:?} is not HOST:PORT"));
        }
        if servers.insert(ServerId(node_id), (address, non_voter)).is_some() {
            return Err(format!("it names {id} twice"));
        }
    }
    if !servers.values().any(|(_, non_voter)| !non_voter) {
        return Err("it names no voter".to_owned());
    }
    if !servers.contains_key(&local_id) {
        return Err(format!("it does not name this server, whose id is {local_id}"));
    }
    Ok(servers)
}

/// A membership that overrides all those in the log up to an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipOverride {
    pub(crate) last_covered: LogId,
    pub(crate) membership: Membership,
}

impl MembershipOverride {
    /// Whether an entry predates the recovery. If another server's log won the election, some indexes now hold entries
    /// of newer terms, whose memberships are not overridden.
    fn covers(&self, id: LogId) -> bool {
        id.index <= self.last_covered.index && id.leader_id.term <= self.last_covered.leader_id.term
    }
    /// Applies the override to an entry.
    pub(crate) fn apply_to_entry(&self, mut entry: Entry) -> Entry {
        if self.covers(entry.log_id) && matches!(entry.payload, EntryPayload::Membership(_)) {
            entry.payload = EntryPayload::Membership(self.membership.clone());
        }
        entry
    }
    /// Applies the override to a stored membership.
    pub(crate) fn apply_to_stored(&self, stored: StoredMembership) -> StoredMembership {
        match stored.log_id() {
            Some(id) if self.covers(*id) => StoredMembership::new(Some(*id), self.membership.clone()),
            _ => stored,
        }
    }
}

/// The content of `recovered.json`.
#[derive(Serialize, Deserialize)]
struct RecoveredFile {
    #[serde(rename = "through")]
    last_covered_index: u64,
    /// Early builds did not write the term.
    #[serde(default)]
    #[serde(rename = "term")]
    last_covered_term: Option<u64>,
    servers: SerializedMembership,
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { operation, path: path.to_owned(), source }
}

fn read_file(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, OpenError> {
    let file = disk.open(path, OpenMode::Read).map_err(io_error("open", path))?;
    read_all(&*file).map_err(io_error("read", path))
}

/// Loads the override from `peers.json` or from an earlier recovery, if there is one. `last_log_id` is the last entry
/// of the log and snapshot, and `known_membership` is the latest membership.
pub(crate) fn load_override(
    disk: &dyn Disk,
    directory: &DataDir,
    last_log_id: Option<LogId>,
    known_membership: &Membership,
) -> Result<Option<(MembershipOverride, OverrideSource)>, OpenError> {
    let names = disk.list(directory.path()).map_err(io_error("read data directory", directory.path()))?;
    let exists = |name: &str| names.iter().any(|found| found == name);
    let recovered_path = directory.path().join(RECOVERED_FILE);
    if !exists(PEERS_FILE) {
        if !exists(RECOVERED_FILE) {
            return Ok(None);
        }
        let invalid = |reason| OpenError::InvalidPeersFile { path: recovered_path.clone(), reason };
        let stored: RecoveredFile =
            serde_json::from_slice(&read_file(disk, &recovered_path)?).map_err(|error| invalid(error.to_string()))?;
        let membership = stored.servers.into_membership().map_err(invalid)?;
        let last_covered = log_id(stored.last_covered_term.unwrap_or(u64::MAX), stored.last_covered_index);
        return Ok(Some((MembershipOverride { last_covered, membership }, OverrideSource::EarlierRecovery)));
    }
    let path = directory.path().join(PEERS_FILE);
    let invalid = |reason| OpenError::InvalidPeersFile { path: path.clone(), reason };
    let peers = parse_peers(&read_file(disk, &path)?, directory.server_id).map_err(invalid)?;
    let Some(last_covered) = last_log_id else {
        return Err(invalid(
            "the log of this server is empty: there is nothing to recover; remove the file".to_owned(),
        ));
    };
    let name =
        |id: &ServerId| known_membership.get_node(id).map_or_else(|| id.to_string(), |server| server.name.clone());
    let voters: BTreeSet<ServerId> = peers.iter().filter(|(_, (_, non_voter))| !non_voter).map(|(id, _)| *id).collect();
    let nodes = peers.iter().map(|(id, (address, _))| (*id, Server { name: name(id), address: address.clone() }));
    let nodes: BTreeMap<ServerId, Server> = nodes.collect();
    let membership = Membership::new(vec![voters], nodes).map_err(|error| invalid(error.to_string()))?;
    let (index, last_covered_term) = (last_covered.index, Some(last_covered.leader_id.term));
    let bytes = serde_json::to_vec(&RecoveredFile {
        last_covered_index: index,
        last_covered_term,
        servers: SerializedMembership::from(&membership),
    });
    write_atomic(disk, &recovered_path, &bytes.map_err(|error| invalid(error.to_string()))?)
        .map_err(io_error("write", &recovered_path))?;
    Ok(Some((MembershipOverride { last_covered, membership }, OverrideSource::PeersFile)))
}

/// Whether the override comes from a new `peers.json` or from an earlier recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverrideSource {
    PeersFile,
    EarlierRecovery,
}

/// Completes a recovery by renaming `peers.json`.
pub(crate) fn finish(disk: &dyn Disk, directory: &DataDir) -> Result<(), OpenError> {
    let path = directory.path().join(PEERS_FILE);
    disk.rename(&path, &directory.path().join(APPLIED_FILE)).map_err(io_error("rename", &path))?;
    disk.sync_directory(directory.path()).map_err(io_error("write", directory.path()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_peers_file_is_rejected_with_a_reason() {
        let id = ServerId(nomadd_model::NodeId([7; 16]));
        let check = |text: &str, expected: &str| {
            let error = parse_peers(text.as_bytes(), id).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        };
        check("{}", "expected a list like");
        check(r#"[{"id":"x","address":"h:1"}]"#, "is not a server id");
        check(&format!(r#"[{{"id":"{id}","address":"host"}}]"#), "is not HOST:PORT");
        check(&format!(r#"[{{"id":"{id}","address":"h:1","non_voter":true}}]"#), "names no voter");
        check(&format!(r#"[{{"id":"{id}","address":"h:1"}},{{"id":"{id}","address":"h:2"}}]"#), "twice");
        check(r#"[{"id":"01010101-0101-0101-0101-010101010101","address":"h:1"}]"#, "does not name this server");
        assert_eq!(
            parse_peers(format!(r#"[{{"id":"{id}","address":"[::1]:4647"}}]"#).as_bytes(), id).unwrap().len(),
            1
        );
    }

    #[test]
    fn newer_entry_at_an_old_index_is_not_overridden() {
        let membership_override = MembershipOverride { last_covered: log_id(3, 9), membership: Membership::default() };
        for (term, index, covered) in [(2, 4, true), (3, 9, true), (4, 9, false), (4, 10, false)] {
            assert_eq!(membership_override.covers(log_id(term, index)), covered, "entry {index} of term {term}");
        }
    }

    #[test]
    fn peers_file_may_be_utf16() {
        let id = ServerId(nomadd_model::NodeId([1; 16]));
        let text = format!("\u{feff}[{{\"id\": \"{id}\",\r\n\"address\": \"s1:4647\"}}]");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse_peers(&bytes, id).unwrap()[&id], ("s1:4647".to_owned(), false));
    }
}
