//! Applies KV writes and deletions. Check-and-set is decided here, so it holds across leader changes.

use std::sync::Arc;

use nomadd_model::SharedStr;

use super::Applier;
use crate::command::{KvDelete, KvSet};
use crate::response::{Refused, Response};
use crate::table::kv::StoredKv;
use crate::watch::{Table, WatchKey};

impl Applier<'_> {
    pub(crate) fn kv_set(&mut self, command: KvSet) -> Result<Response, Refused> {
        let KvSet { key, flags, value, check_index } = command;
        self.require_root_key_exists(&value)?;
        let old = self.state.kv(&key);
        check_cas_index(&key, check_index, old.map_or(0, |old| old.modify_index))?;
        let create_index = old.map_or(self.index, |old| old.create_index);
        let entry = StoredKv { key: key.clone(), flags, value, create_index, modify_index: self.index };
        self.state.kv.insert(key.clone(), Arc::new(entry));
        self.mark_changed(Table::Kv, WatchKey::Kv(key));
        Ok(self.ok_response())
    }

    pub(crate) fn kv_delete(&mut self, command: KvDelete) -> Result<Response, Refused> {
        let KvDelete { key, recurse, check_index } = command;
        let keys: Vec<SharedStr> = match (recurse, self.state.kv(&key)) {
            (true, _) if check_index.is_some() => {
                return Err(Refused::InvalidState("a recursive delete cannot be combined with check-and-set".into()));
            }
            (true, _) => self.state.kv_by_prefix(&key).map(|entry| entry.key.clone()).collect(),
            (false, Some(old)) => {
                check_cas_index(&key, check_index, old.modify_index)?;
                vec![key]
            }
            (false, None) => Vec::new(),
        };
        for key in keys {
            self.state.kv.remove(&key);
            self.mark_changed(Table::Kv, WatchKey::Kv(key));
        }
        Ok(self.ok_response())
    }
}

fn check_cas_index(key: &SharedStr, expected: Option<u64>, actual: u64) -> Result<(), Refused> {
    match expected.filter(|expected| *expected != actual) {
        Some(expected) => Err(Refused::Conflict(
            format!("check-and-set conflict: key {key:?} is at index {actual}, not {expected}").into(),
        )),
        None => Ok(()),
    }
}
