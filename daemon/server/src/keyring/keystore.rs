//! A server's keystore file, which holds the key that wraps (encrypts) its copies of the root keys. Such an encrypted
//! copy is a *wrapping*. The file is created once, with mode 0600.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nomadd_fs::{Durability, write_atomic};
use nomadd_model::{KeyId, SharedStr};
use nomadd_state::WrappedRootKey;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

const FILE_NAME: &str = "keystore";
const MAGIC: &[u8; 8] = b"nomaddK\x01";
const KEY_LEN: usize = 32;

/// An error that makes the keystore unusable.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    /// A file system operation failed.
    #[error("cannot {operation} the keystore {path}: {source}")]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// Other users can read the file.
    #[error(
        "the keystore {path} has mode {mode:o}, and others may read it: chmod 600 it, and replace the keys that it protects"
    )]
    InsecureMode {
        /// The file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// The file is not a valid keystore.
    #[error(
        "the keystore {path} is damaged: restore it from a backup, or move it away and lose the root keys that only \
         it can decrypt"
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
    },
    /// The system's random source failed.
    #[error("the system's random source failed while creating the keystore {path}")]
    Random {
        /// The file.
        path: PathBuf,
    },
}

/// The key of this server. Its `Debug` output is redacted.
pub struct Keystore {
    server_id: SharedStr,
    key: LessSafeKey,
    random: SystemRandom,
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keystore(..)")
    }
}

impl Keystore {
    /// Opens the keystore in a directory, and creates both if they are missing.
    pub fn open(directory: &Path, server_id: SharedStr) -> Result<Self, KeystoreError> {
        let path = directory.join(FILE_NAME);
        let io_error = |operation| {
            let path = path.clone();
            move |source| KeystoreError::Io { operation, path, source }
        };
        std::fs::create_dir_all(directory).map_err(io_error("create the directory of"))?;
        let random = SystemRandom::new();
        let bytes = match File::open(&path) {
            Ok(file) => {
                let mode = file.metadata().map_err(io_error("stat"))?.mode() & 0o777;
                if mode & 0o077 != 0 {
                    return Err(KeystoreError::InsecureMode { path, mode });
                }
                let mut bytes = Vec::with_capacity(MAGIC.len() + KEY_LEN);
                file.take(1024).read_to_end(&mut bytes).map_err(io_error("read"))?;
                bytes
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let mut bytes = MAGIC.to_vec();
                bytes.resize(MAGIC.len() + KEY_LEN, 0);
                let filled = bytes.get_mut(MAGIC.len()..).map(|key| random.fill(key));
                if !matches!(filled, Some(Ok(()))) {
                    return Err(KeystoreError::Random { path });
                }
                write_atomic(&path, &bytes, 0o600, Durability::Synced).map_err(io_error("write"))?;
                bytes
            }
            Err(error) => return Err(io_error("open")(error)),
        };
        let key = bytes.strip_prefix(MAGIC).filter(|key| key.len() == KEY_LEN);
        let key = key.and_then(|key| UnboundKey::new(&AES_256_GCM, key).ok());
        let key = key.ok_or(KeystoreError::Corrupt { path })?;
        Ok(Self { server_id, key: LessSafeKey::new(key), random })
    }

    /// The ID of the server that owns the keystore.
    pub fn server_id(&self) -> &SharedStr {
        &self.server_id
    }

    /// Encrypts the private part of a root key.
    pub(super) fn wrap(&self, id: &KeyId, mut plaintext: Vec<u8>) -> Option<WrappedRootKey> {
        let mut nonce = [0; NONCE_LEN];
        self.random.fill(&mut nonce).ok()?;
        self.key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(id.0), &mut plaintext).ok()?;
        Some(WrappedRootKey::new(self.server_id.clone(), nonce.to_vec(), plaintext))
    }

    /// Decrypts the private part of a root key; `None` when it was encrypted by another keystore.
    pub(super) fn unwrap_key(&self, id: &KeyId, wrapping: &WrappedRootKey) -> Option<Vec<u8>> {
        let nonce = Nonce::try_assume_unique_for_key(wrapping.nonce()).ok()?;
        let mut bytes = wrapping.ciphertext().to_vec();
        let plaintext_len = self.key.open_in_place(nonce, Aad::from(id.0), &mut bytes).ok()?.len();
        bytes.truncate(plaintext_len);
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: KeyId = KeyId([5; 16]);

    #[test]
    fn only_the_keystore_that_wrapped_a_key_unwraps_it() {
        let (directory, other_directory) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let keystore = Keystore::open(directory.path(), "a".into()).unwrap();
        let wrapping = keystore.wrap(&ID, b"secret".to_vec()).unwrap();
        let reopened = Keystore::open(directory.path(), "a".into()).unwrap();
        assert_eq!(reopened.unwrap_key(&ID, &wrapping).as_deref(), Some(&b"secret"[..]));
        assert_eq!(reopened.unwrap_key(&KeyId([6; 16]), &wrapping), None, "a wrapping is bound to its key ID");
        let other = Keystore::open(other_directory.path(), "a".into()).unwrap();
        assert_eq!(other.unwrap_key(&ID, &wrapping), None);
    }

    #[test]
    fn rejects_a_world_readable_or_corrupt_keystore() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        Keystore::open(directory.path(), "a".into()).unwrap();
        let path = directory.path().join(FILE_NAME);
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(
            Keystore::open(directory.path(), "a".into()),
            Err(KeystoreError::InsecureMode { mode: 0o644, .. })
        ));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        std::fs::write(&path, b"nomaddK\x01short").unwrap();
        assert!(matches!(Keystore::open(directory.path(), "a".into()), Err(KeystoreError::Corrupt { .. })));
    }
}
