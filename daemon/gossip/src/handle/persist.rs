//! Persists the addresses of gossip peers to rejoin, and this member's generation: a number that increases with every
//! restart, so that others can tell its runs apart.
//!
//! Both are optional: an unreadable peers file means no rejoin, and a lost generation falls back to the wall clock. All
//! functions block.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The maximum number of persisted addresses.
pub const MAX_PEERS: usize = 64;
const MAX_FILE_SIZE: u64 = 64 * 1024;

/// Returns a generation that is higher than any earlier one and at least `now_ms` (Unix milliseconds), after persisting
/// it.
pub fn next_generation(directory: &Path, now_ms: u64) -> io::Result<u64> {
    fs::create_dir_all(directory)?;
    let previous: u64 =
        read(&directory.join("generation")).and_then(|text| text.trim().parse().ok()).unwrap_or_default();
    let generation = now_ms.max(previous.saturating_add(1));
    persist_generation(directory, generation)?;
    Ok(generation)
}

/// Persists a generation. On a full disk it overwrites the old value in place, which has the same length.
pub fn persist_generation(directory: &Path, generation: u64) -> io::Result<()> {
    let text = generation.to_string();
    match replace(directory, "generation", text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            let file = fs::OpenOptions::new().write(true).open(directory.join("generation"))?;
            file.write_all_at(text.as_bytes(), 0)?;
            file.sync_all()
        }
        result => result,
    }
}

/// Reads the persisted peer addresses.
pub fn load_peers(directory: &Path) -> Vec<SocketAddr> {
    let peers: Vec<SocketAddr> =
        read(&directory.join("peers.json")).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    peers.into_iter().take(MAX_PEERS).collect()
}

/// Persists the peer addresses.
pub fn persist_peers(directory: &Path, peers: &[SocketAddr]) -> io::Result<()> {
    replace(directory, "peers.json", &serde_json::to_vec(peers)?)
}

fn read(file: &Path) -> Option<String> {
    nomadd_fs::read_text(file, MAX_FILE_SIZE).ok()
}

fn replace(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    nomadd_fs::write_atomic(directory.join(name), content, 0o644, nomadd_fs::Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_increases_even_when_the_clock_goes_back() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(next_generation(directory.path(), 1000).unwrap(), 1000);
        assert_eq!(next_generation(directory.path(), 1000).unwrap(), 1001);
        assert_eq!(next_generation(directory.path(), 5).unwrap(), 1002);
        fs::write(directory.path().join("generation"), "junk").unwrap();
        assert_eq!(next_generation(directory.path(), 7000).unwrap(), 7000);
    }

    #[test]
    fn peers_round_trip_and_a_corrupt_file_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        assert!(load_peers(directory.path()).is_empty());
        let addresses = ["127.0.0.1:1".parse().unwrap(), "[::1]:2".parse().unwrap()];
        persist_peers(directory.path(), &addresses).unwrap();
        assert_eq!(load_peers(directory.path()), addresses);
        fs::write(directory.path().join("peers.json"), "{").unwrap();
        assert!(load_peers(directory.path()).is_empty());
    }
}
