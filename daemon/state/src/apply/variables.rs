//! Applies variable writes, deletions and locks, and `Reseal`, the re-encryption of secrets with another root key.
//! Check-and-set and locks are decided here, so they hold across leader changes.

use std::sync::Arc;

use nomadd_model::{VariableLock, VariableMetadata};

use super::{Applier, jobs};
use crate::ciphertext::Ciphertext;
use crate::command::{Reseal, VariableDelete, VariableLockAcquire, VariableLockRelease, VariableSet};
use crate::event::{EventKind, EventPayload, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::table::variables::StoredVariable;
use crate::watch::{Table, WatchKey};

impl Applier<'_> {
    pub(crate) fn variable_set(&mut self, command: VariableSet) -> Result<Response, Refused> {
        let VariableSet { namespace, path, items, check_index, lock_id } = command;
        let key = NamespacedKey { namespace, id: path };
        self.check_namespace_and_root_key(&key.namespace, Some(&items))?;
        let old = self.check_variable(&key, check_index, &lock_id)?;
        Ok(self.put_variable(key, Some(items), old.and_then(|old| old.meta.lock.clone())))
    }

    pub(crate) fn variable_delete(&mut self, command: VariableDelete) -> Result<Response, Refused> {
        let VariableDelete { namespace, path, check_index, lock_id } = command;
        let key = NamespacedKey { namespace, id: path };
        if let Some(old) = self.check_variable(&key, check_index, &lock_id)? {
            self.state.variables.remove(&key);
            self.state.locked_variables.remove(&key);
            self.announce_variable_change(key, &old.meta, true);
        }
        Ok(self.ok_response())
    }

    pub(crate) fn variable_lock_acquire(&mut self, command: VariableLockAcquire) -> Result<Response, Refused> {
        let VariableLockAcquire { namespace, path, items, lock } = command;
        if lock.id.is_empty() {
            return Err(Refused::InvalidState("a lock needs an ID".into()));
        }
        let key = NamespacedKey { namespace, id: path };
        self.check_namespace_and_root_key(&key.namespace, items.as_ref())?;
        let old = self.check_variable(&key, None, &lock.id)?;
        Ok(self.put_variable(key, items.or_else(|| old?.items.clone()), Some(lock)))
    }

    pub(crate) fn variable_lock_release(&mut self, command: VariableLockRelease) -> Result<Response, Refused> {
        let VariableLockRelease { namespace, path, lock_id } = command;
        let key = NamespacedKey { namespace, id: path };
        let old =
            self.check_variable(&key, None, &lock_id)?.ok_or_else(|| jobs::not_found_error("variable", &key.id))?;
        if old.meta.lock.is_none() {
            return Err(Refused::Conflict(format!("variable {:?} is not locked", key.id).into()));
        }
        Ok(self.put_variable(key, old.items.clone(), None))
    }

    pub(crate) fn reencrypt(&mut self, command: Reseal) -> Result<Response, Refused> {
        for entry in command.variables.iter().chain(&command.csi_volumes).chain(&command.kv) {
            self.require_root_key_exists(&entry.ciphertext)?;
        }
        let mut count = 0;
        for entry in command.variables {
            if let Some(stored) = self.state.variables.get_mut(&NamespacedKey::new(&entry.namespace, &entry.id))
                && stored.meta.modify_index == entry.modify_index
            {
                Arc::make_mut(stored).items = Some(entry.ciphertext);
                self.mark_table_changed(Table::Variables);
                count += 1;
            }
        }
        for entry in command.csi_volumes {
            if let Some(stored) = self.state.csi_volumes.get_mut(&NamespacedKey::new(&entry.namespace, &entry.id))
                && stored.volume.modify_index == entry.modify_index
            {
                Arc::make_mut(stored).secrets = Some(entry.ciphertext);
                self.mark_table_changed(Table::CsiVolumes);
                count += 1;
            }
        }
        for entry in command.kv {
            if let Some(stored) = self.state.kv.get_mut(&entry.id)
                && stored.modify_index == entry.modify_index
            {
                Arc::make_mut(stored).value = entry.ciphertext;
                self.mark_table_changed(Table::Kv);
                count += 1;
            }
        }
        Ok(Response::Count { index: self.index, count })
    }

    /// Checks that the namespace exists, and that the root key of the ciphertext still does.
    pub(crate) fn check_namespace_and_root_key(
        &self,
        namespace: &str,
        ciphertext: Option<&Ciphertext>,
    ) -> Result<(), Refused> {
        self.state.namespace(namespace).ok_or_else(|| jobs::not_found_error("namespace", namespace))?;
        ciphertext.map_or(Ok(()), |ciphertext| self.require_root_key_exists(ciphertext))
    }

    pub(crate) fn require_root_key_exists(&self, ciphertext: &Ciphertext) -> Result<(), Refused> {
        let id = ciphertext.key_id;
        self.state.root_key(id).map(drop).ok_or_else(|| jobs::not_found_error("root key", &id.to_string()))
    }

    /// Returns the current variable, unless its lock or its index forbids the change.
    fn check_variable(
        &self,
        key: &NamespacedKey,
        check_index: Option<u64>,
        lock_id: &str,
    ) -> Result<Option<Arc<StoredVariable>>, Refused> {
        let (old, path) = (self.state.variables.get(key), &key.id);
        if old.and_then(|old| old.meta.lock.as_ref()).is_some_and(|lock| lock.id != lock_id) {
            return Err(Refused::Conflict(format!("variable {path:?} is locked by another holder").into()));
        }
        let found = old.map_or(0, |old| old.meta.modify_index);
        match check_index.filter(|expected| *expected != found) {
            Some(expected) => Err(Refused::Conflict(
                format!("check-and-set conflict: variable {path:?} is at index {found}, not {expected}").into(),
            )),
            None => Ok(old.cloned()),
        }
    }

    fn put_variable(&mut self, key: NamespacedKey, items: Option<Ciphertext>, lock: Option<VariableLock>) -> Response {
        let now = self.now.unix_nanos();
        let old = self.state.variables.get(&key).map(|old| &old.meta);
        let meta = VariableMetadata {
            create_index: old.map_or(self.index, |old| old.create_index),
            create_time: old.map_or(now, |old| old.create_time),
            lock,
            modify_index: self.index,
            modify_time: now,
            namespace: key.namespace.clone(),
            path: key.id.clone(),
        };
        match meta.lock {
            Some(_) => self.state.locked_variables.insert(key.clone()),
            None => self.state.locked_variables.remove(&key),
        };
        self.state.variables.insert(key.clone(), Arc::new(StoredVariable { meta: meta.clone(), items }));
        self.announce_variable_change(key, &meta, false);
        Response::Variable(Box::new(meta))
    }

    fn announce_variable_change(&mut self, key: NamespacedKey, meta: &VariableMetadata, deleted: bool) {
        // The ID of a lock is its holder's credential, so events leave the lock out.
        let meta = Arc::new(VariableMetadata { lock: None, ..meta.clone() });
        self.mark_changed(Table::Variables, WatchKey::Variable(key.clone()));
        self.emit_event_with_payload(
            EventKind::VariableUpdated,
            EventSubject::Variable(key),
            EventPayload::Variable { meta, deleted },
        );
    }
}
