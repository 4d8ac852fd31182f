//! Persists the generation and the addresses of peers to rejoin.
//!
//! Both are optional: an unreadable peers file means no rejoin, and a lost generation falls back to the wall clock. All
//! functions block.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// At most this many addresses are kept.
pub const MAX_PEERS: usize = 64;
const MAX_FILE_SIZE: u64 = 64 * 1024;

/// Returns a generation that is higher than any earlier one and at least `now` (Unix milliseconds), after persisting
/// it.
pub fn next_generation(folder: &Path, now: u64) -> io::Result<u64> {
    fs::create_dir_all(folder)?;
    let before: u64 = read(&folder.join("generation")).and_then(|text| text.trim().parse().ok()).unwrap_or_default();
    let generation = now.max(before.saturating_add(1));
    persist_generation(folder, generation)?;
    Ok(generation)
}

/// Persists a generation. On a full disk it overwrites the old value in place, which has the same length.
pub fn persist_generation(folder: &Path, generation: u64) -> io::Result<()> {
    let text = generation.to_string();
    match replace(folder, "generation", text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            let file = fs::OpenOptions::new().write(true).open(folder.join("generation"))?;
            file.write_all_at(text.as_bytes(), 0)?;
            file.sync_all()
        }
        kept => kept,
    }
}

/// Reads the persisted peer addresses.
pub fn peers(folder: &Path) -> Vec<SocketAddr> {
    let peers: Vec<SocketAddr> =
        read(&folder.join("peers.json")).and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    peers.into_iter().take(MAX_PEERS).collect()
}

/// Persists the peer addresses.
pub fn persist_peers(folder: &Path, peers: &[SocketAddr]) -> io::Result<()> {
    replace(folder, "peers.json", &serde_json::to_vec(peers)?)
}

fn read(file: &Path) -> Option<String> {
    nomadd_fs::read_text(file, MAX_FILE_SIZE).ok()
}

fn replace(folder: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    nomadd_fs::write_atomic(folder.join(name), content, 0o644, nomadd_fs::Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_increases_even_when_the_clock_goes_back() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(next_generation(folder.path(), 1000).unwrap(), 1000);
        assert_eq!(next_generation(folder.path(), 1000).unwrap(), 1001);
        assert_eq!(next_generation(folder.path(), 5).unwrap(), 1002);
        fs::write(folder.path().join("generation"), "junk").unwrap();
        assert_eq!(next_generation(folder.path(), 7000).unwrap(), 7000);
    }

    #[test]
    fn peers_round_trip_and_a_corrupt_file_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        assert!(peers(folder.path()).is_empty());
        let known = ["127.0.0.1:1".parse().unwrap(), "[::1]:2".parse().unwrap()];
        persist_peers(folder.path(), &known).unwrap();
        assert_eq!(peers(folder.path()), known);
        fs::write(folder.path().join("peers.json"), "{").unwrap();
        assert!(peers(folder.path()).is_empty());
    }
}
