//! The node's identity: an ID and a secret, generated once and stored in the state directory.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nomadd_fs::{Durability, write_atomic};
use nomadd_model::NodeId;
use nomadd_rpc::NodeSecret;

/// A node's id and secret.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// The id.
    pub id: NodeId,
    /// The secret that authenticates the node.
    pub secret: NodeSecret,
}

/// Why the node's identity cannot be loaded or created.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory or file cannot be used.
    #[error("cannot {operation} {}; the agent needs a state directory that it can write", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file's content is invalid.
    #[error("{} does not hold a node's identity; move it away to register this host as a new node", .0.display())]
    InvalidContent(PathBuf),
    /// Another agent uses the directory.
    #[error("the client state directory {} is in use by another agent", .0.display())]
    InUse(PathBuf),
    /// The system provides no random bytes.
    #[error("cannot get random bytes for the node's secret")]
    NoRandomness,
}

const FORMAT_HEADER: &str = "nomadd-node-1";

/// An exclusive lock on the state directory.
#[derive(Debug)]
pub struct StateDirectoryLock(#[expect(dead_code, reason = "the lock lives as long as the descriptor")] File);

/// Locks the state directory, and reads or generates the node's identity.
pub fn open(state_dir: &Path) -> Result<(Identity, StateDirectoryLock), IdentityError> {
    let io_error = |operation, path: &Path| {
        let path = path.to_owned();
        move |source| IdentityError::Io { operation, path, source }
    };
    DirBuilder::new().recursive(true).mode(0o700).create(state_dir).map_err(io_error("create", state_dir))?;
    let private = fs::Permissions::from_mode(0o700);
    fs::set_permissions(state_dir, private).map_err(io_error("set the mode of", state_dir))?;
    let lock_path = state_dir.join("lock");
    let lock = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(&lock_path);
    let lock = lock.map_err(io_error("open", &lock_path))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(fs::TryLockError::WouldBlock) => return Err(IdentityError::InUse(state_dir.to_owned())),
        Err(fs::TryLockError::Error(source)) => return Err(io_error("lock", &lock_path)(source)),
    }
    let path = state_dir.join("node");
    let identity = match File::open(&path) {
        Ok(file) => {
            let mut text = String::new();
            file.take(4096).read_to_string(&mut text).map_err(io_error("read", &path))?;
            parse(&text).ok_or(IdentityError::InvalidContent(path))?
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let identity = generate()?;
            write(&path, identity).map_err(io_error("write", &path))?;
            identity
        }
        Err(source) => return Err(io_error("open", &path)(source)),
    };
    Ok((identity, StateDirectoryLock(lock)))
}

fn generate() -> Result<Identity, IdentityError> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|_| IdentityError::NoRandomness)?;
    let (mut id, mut secret) = ([0; 16], [0; 16]);
    id.copy_from_slice(&bytes[..16]);
    secret.copy_from_slice(&bytes[16..]);
    Ok(Identity { id: NodeId::from_random(id), secret: NodeSecret(secret) })
}

fn parse(text: &str) -> Option<Identity> {
    let mut lines = text.lines();
    if lines.next()? != FORMAT_HEADER {
        return None;
    }
    let id: NodeId = lines.next()?.parse().ok().filter(|id: &NodeId| id.is_some())?;
    let hex = lines.next().filter(|hex| hex.len() == 32 && hex.is_ascii())?;
    let mut secret = [0; 16];
    for (index, byte) in secret.iter_mut().enumerate() {
        *byte = u8::from_str_radix(hex.get(index * 2..index * 2 + 2)?, 16).ok()?;
    }
    Some(Identity { id, secret: NodeSecret(secret) })
}

/// The write is atomic and synced, because a node that lost its identity would orphan its allocations.
fn write(path: &Path, identity: Identity) -> io::Result<()> {
    let secret: String = identity.secret.0.iter().map(|byte| format!("{byte:02x}")).collect();
    write_atomic(path, format!("{FORMAT_HEADER}\n{}\n{secret}\n", identity.id), 0o600, Durability::Synced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn the_identity_is_stable_and_its_secret_is_private() {
        let dir = TempDir::new("identity");
        let (first, lock) = open(dir.path()).unwrap();
        assert!(matches!(open(dir.path()), Err(IdentityError::InUse(_))));
        drop(lock);
        let (second, _lock) = open(dir.path()).unwrap();
        assert_eq!((first.id, first.secret), (second.id, second.secret));
        let mode = fs::metadata(dir.path().join("node")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(format!("{:?}", first.secret), "NodeSecret(…)");
    }

    #[test]
    fn an_invalid_identity_file_is_not_overwritten() {
        let dir = TempDir::new("identity");
        fs::write(dir.path().join("node"), "something else").unwrap();
        assert!(matches!(open(dir.path()), Err(IdentityError::InvalidContent(_))));
        assert_eq!(fs::read_to_string(dir.path().join("node")).unwrap(), "something else");
    }
}
