//! An agent's gossip keys. The first (primary) key encrypts, and all keys decrypt.
//!
//! The file has Serf's format: a JSON list of base64 keys, mode 0600. It is written atomically before a change takes
//! effect. `handle/keys.rs` has the commands that change the keys of all members.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::error::KeyringError;
use crate::key::{Cipher, GossipKey, KeyId};

/// The maximum number of keys. Every incoming packet is matched against all of them.
const MAX_KEYS: usize = 32;
/// The size limit of a keyring file.
const MAX_FILE_SIZE: u64 = 64 * 1024;

/// The keys of one agent. `Debug` shows none.
#[derive(Clone)]
pub struct Keyring(Arc<Inner>);

struct Inner {
    file: Option<PathBuf>,
    /// Whether the keys change only through `replace`. Keyring commands from members are then rejected.
    managed_by_servers: bool,
    /// Serializes changes while the file is written.
    update_lock: Mutex<()>,
    ciphers: RwLock<Vec<Arc<Cipher>>>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    /// A keyring with one key and no file.
    pub fn in_memory(key: &str) -> Result<Self, KeyringError> {
        Ok(Self::from_ciphers(None, vec![Arc::new(Cipher::new(GossipKey::from_base64(key)?)?)]))
    }

    /// Loads a keyring file, or creates it from `initial` (the `encrypt` setting). Returns `None` if there is neither.
    /// An existing file takes precedence, because keys may have been rotated since. It blocks on file I/O.
    pub fn load(file: &Path, initial: Option<&str>) -> Result<Option<Self>, KeyringError> {
        match read_keys(file)? {
            Some(keys) => {
                let ciphers = keys.into_iter().map(|key| Ok(Arc::new(Cipher::new(key)?)));
                let keyring = Self::from_ciphers(Some(file.to_owned()), ciphers.collect::<Result<_, KeyringError>>()?);
                if let Some(initial) = initial.map(GossipKey::from_base64).transpose()?
                    && !keyring.keys().contains(&initial)
                {
                    tracing::warn!(
                        file = %file.display(),
                        "the keyring file does not contain the `encrypt` key and takes precedence; delete the file \
                         to use `encrypt`"
                    );
                }
                Ok(Some(keyring))
            }
            None => match initial {
                None => Ok(None),
                Some(key) => {
                    let cipher = Cipher::new(GossipKey::from_base64(key)?)?;
                    write_keys(file, std::slice::from_ref(&cipher.key))?;
                    Ok(Some(Self::from_ciphers(Some(file.to_owned()), vec![Arc::new(cipher)])))
                }
            },
        }
    }

    /// A keyring for the host pool (the gossip pool of all agents), whose keys the servers distribute.
    pub(crate) fn managed_by_servers(keys: Vec<GossipKey>) -> Result<Self, KeyringError> {
        let keyring = Self(Arc::new(Inner {
            file: None,
            managed_by_servers: true,
            update_lock: Mutex::default(),
            ciphers: RwLock::default(),
        }));
        keyring.replace(keys)?;
        Ok(keyring)
    }

    pub(crate) fn is_managed_by_servers(&self) -> bool {
        self.0.managed_by_servers
    }

    /// Replaces all keys; the first one becomes the primary key.
    pub(crate) fn replace(&self, keys: Vec<GossipKey>) -> Result<(), KeyringError> {
        self.modify(|ciphers| {
            *ciphers =
                keys.into_iter().take(MAX_KEYS).map(|key| Cipher::new(key).map(Arc::new)).collect::<Result<_, _>>()?;
            Ok(())
        })
    }

    fn from_ciphers(file: Option<PathBuf>, ciphers: Vec<Arc<Cipher>>) -> Self {
        Self(Arc::new(Inner {
            file,
            managed_by_servers: false,
            update_lock: Mutex::default(),
            ciphers: RwLock::new(ciphers),
        }))
    }

    /// Every key, the primary one first.
    pub fn keys(&self) -> Vec<GossipKey> {
        self.ciphers().iter().map(|cipher| cipher.key.clone()).collect()
    }

    /// Appends a key, unless it is already installed. It blocks on file I/O.
    pub(crate) fn install(&self, key: GossipKey) -> Result<(), KeyringError> {
        self.modify(|ciphers| {
            if ciphers.iter().all(|cipher| cipher.key != key) {
                if ciphers.len() >= MAX_KEYS {
                    return Err(KeyringError::Full(MAX_KEYS));
                }
                ciphers.push(Arc::new(Cipher::new(key)?));
            }
            Ok(())
        })
    }

    /// Makes an installed key the primary key. It blocks on file I/O.
    pub(crate) fn use_key(&self, key: &GossipKey) -> Result<(), KeyringError> {
        self.modify(|ciphers| {
            let index = ciphers.iter().position(|cipher| cipher.key == *key).ok_or(KeyringError::UnknownKey)?;
            let cipher = ciphers.remove(index);
            ciphers.insert(0, cipher);
            Ok(())
        })
    }

    /// Removes a key other than the primary key. It blocks on file I/O.
    pub(crate) fn remove(&self, key: &GossipKey) -> Result<(), KeyringError> {
        self.modify(|ciphers| match ciphers.iter().position(|cipher| cipher.key == *key) {
            Some(0) => Err(KeyringError::RemovingPrimary),
            Some(index) => {
                ciphers.remove(index);
                Ok(())
            }
            // Removal is idempotent.
            None => Ok(()),
        })
    }

    fn modify(
        &self,
        update: impl FnOnce(&mut Vec<Arc<Cipher>>) -> Result<(), KeyringError>,
    ) -> Result<(), KeyringError> {
        let _guard = self.0.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let mut ciphers = self.ciphers();
        update(&mut ciphers)?;
        if let Some(file) = &self.0.file {
            let keys: Vec<_> = ciphers.iter().map(|cipher| cipher.key.clone()).collect();
            write_keys(file, &keys)?;
        }
        *self.0.ciphers.write().unwrap_or_else(PoisonError::into_inner) = ciphers;
        Ok(())
    }

    pub(crate) fn primary(&self) -> Option<Arc<Cipher>> {
        self.0.ciphers.read().unwrap_or_else(PoisonError::into_inner).first().cloned()
    }
    pub(crate) fn ciphers_with_id(&self, id: &KeyId) -> Vec<Arc<Cipher>> {
        let ciphers = self.0.ciphers.read().unwrap_or_else(PoisonError::into_inner);
        ciphers.iter().filter(|cipher| cipher.id == *id).cloned().collect()
    }
    fn ciphers(&self) -> Vec<Arc<Cipher>> {
        self.0.ciphers.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    #[cfg(test)]
    pub(crate) fn add_for_test(&self, key: &str) {
        self.install(GossipKey::from_base64(key).unwrap()).unwrap();
    }
}

fn read_keys(file: &Path) -> Result<Option<Vec<GossipKey>>, KeyringError> {
    let text = match nomadd_fs::read_text(file, MAX_FILE_SIZE) {
        Ok(text) => text,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(KeyringError::File { path: file.to_owned(), source: error.into() }),
    };
    let keys: Vec<String> = serde_json::from_str(&text).map_err(|_| KeyringError::Malformed(file.to_owned()))?;
    if keys.is_empty() || keys.len() > MAX_KEYS {
        return Err(KeyringError::Malformed(file.to_owned()));
    }
    keys.iter().map(|key| Ok(GossipKey::from_base64(key)?)).collect::<Result<_, _>>().map(Some)
}

fn write_keys(file: &Path, keys: &[GossipKey]) -> Result<(), KeyringError> {
    let file_error = |source| KeyringError::File { path: file.to_owned(), source };
    let keys: Vec<String> = keys.iter().map(GossipKey::to_base64).collect();
    let text = serde_json::to_vec_pretty(&keys).map_err(|_| KeyringError::Malformed(file.to_owned()))?;
    if let Some(directory) = file.parent() {
        std::fs::create_dir_all(directory).map_err(file_error)?;
    }
    nomadd_fs::write_atomic(file, text, 0o600, nomadd_fs::Durability::Synced).map_err(file_error)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::key::generate_key;

    #[test]
    fn file_has_serfs_format_and_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("server").join("serf.keyring");
        assert!(Keyring::load(&file, None).unwrap().is_none());
        let (first_key, second_key) = (generate_key().unwrap(), generate_key().unwrap());
        let keyring = Keyring::load(&file, Some(&first_key)).unwrap().unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let second = GossipKey::from_base64(&second_key).unwrap();
        assert!(matches!(keyring.use_key(&second), Err(KeyringError::UnknownKey)));
        keyring.install(second.clone()).unwrap();
        keyring.install(second.clone()).unwrap();
        keyring.use_key(&second).unwrap();
        assert!(matches!(keyring.remove(&second), Err(KeyringError::RemovingPrimary)));
        let stored: Vec<String> = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        assert_eq!(stored, [second_key.clone(), first_key.clone()]);
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let reloaded = Keyring::load(&file, Some(&first_key)).unwrap().unwrap();
        assert_eq!(reloaded.keys(), keyring.keys());
        reloaded.remove(&GossipKey::from_base64(&first_key).unwrap()).unwrap();
        reloaded.remove(&GossipKey::from_base64(&first_key).unwrap()).unwrap();
        assert_eq!(reloaded.keys(), [second]);
        assert_eq!(format!("{keyring:?}"), "Keyring");
    }

    #[test]
    fn rejects_a_malformed_keyring_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("serf.keyring");
        for content in ["", "{}", "[]", "[1]"] {
            std::fs::write(&file, content).unwrap();
            assert!(matches!(Keyring::load(&file, None), Err(KeyringError::Malformed(_))), "{content:?}");
        }
        std::fs::write(&file, "[\"AAAA\"]").unwrap();
        assert!(matches!(Keyring::load(&file, None), Err(KeyringError::Key(_))));
    }

    #[test]
    fn failed_write_leaves_the_keys_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("serf.keyring");
        let keyring = Keyring::load(&file, Some(&generate_key().unwrap())).unwrap().unwrap();
        // A file cannot replace a directory.
        std::fs::remove_file(&file).unwrap();
        std::fs::create_dir(&file).unwrap();
        let key = GossipKey::from_base64(&generate_key().unwrap()).unwrap();
        assert!(matches!(keyring.install(key), Err(KeyringError::File { .. })));
        assert_eq!(keyring.keys().len(), 1);
    }

    #[test]
    fn file_with_a_byte_order_mark_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = generate_key().unwrap();
        std::fs::write(&file, format!("\u{feff}[\r\n{key:?}\r\n]")).unwrap();
        assert_eq!(Keyring::load(file.path(), None).unwrap().unwrap().keys()[0].to_base64(), key);
    }
}
