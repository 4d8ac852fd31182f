//! Applies changes to cluster-wide settings, including the command set (the numbered group of Raft commands that all
//! servers support; see `command/set.rs`). `Rehearsal` is a command that only upgrade tests use.

use std::sync::Arc;

use nomadd_model::{JobStatus, SharedStr};

use super::{Applier, jobs};
use crate::command::{
    AutopilotConfigurationSet, ClusterIdSet, CommandSet, CommandSetRaise, NamespaceDelete, NamespaceUpsert,
    NodePoolDelete, NodePoolUpsert, Rehearsal, RootKeyDelete, RootKeyUpsert, SchedulerConfigurationSet,
};
use crate::event::{EventKind, EventPayload, EventSubject};
use crate::response::{Refused, Response};
use crate::table::rows_by_id_prefix;
use crate::table::settings::{BUILT_IN_POOLS, DEFAULT_NAMESPACE};
use crate::watch::Table;

fn in_use_response(kind: &str, id: &SharedStr, reason: &str) -> Response {
    Response::Refused(Refused::InUse { kind: kind.into(), id: id.clone(), reason: reason.into() })
}

impl Applier<'_> {
    pub(crate) fn scheduler_configuration_set(&mut self, command: SchedulerConfigurationSet) -> Response {
        let SchedulerConfigurationSet { mut config, check_index } = command;
        let found = self.state.scheduler_configuration.modify_index;
        if let Some(expected) = check_index.filter(|expected| *expected != found) {
            return Response::Refused(Refused::IndexMismatch {
                kind: "scheduler configuration".into(),
                expected,
                found,
            });
        }
        config.create_index = match self.state.scheduler_configuration.create_index {
            0 => self.index,
            index => index,
        };
        config.modify_index = self.index;
        self.state.scheduler_configuration = Arc::new(config);
        self.mark_table_changed(Table::SchedulerConfiguration);
        self.ok_response()
    }

    pub(crate) fn autopilot_configuration_set(&mut self, command: AutopilotConfigurationSet) -> Response {
        let AutopilotConfigurationSet { mut config, check_index } = command;
        let old = self.state.autopilot_configuration.as_deref();
        let found = old.map_or(0, |old| old.modify_index);
        if let Some(expected) = check_index.filter(|expected| *expected != found) {
            return Response::Refused(Refused::IndexMismatch {
                kind: "autopilot configuration".into(),
                expected,
                found,
            });
        }
        config.create_index = old.map_or(self.index, |old| old.create_index);
        config.modify_index = self.index;
        self.state.autopilot_configuration = Some(Arc::new(config));
        self.ok_response()
    }

    pub(crate) fn namespace_upsert(&mut self, command: NamespaceUpsert) -> Response {
        for mut namespace in command.namespaces {
            let name = SharedStr::from(&namespace.name);
            if name.is_empty() {
                continue;
            }
            namespace.create_index =
                self.state.namespaces.get(&name).map_or(self.index, |namespace| namespace.create_index);
            namespace.modify_index = self.index;
            self.state.namespaces.insert(name, Arc::new(namespace));
            self.mark_table_changed(Table::Namespaces);
        }
        self.ok_response()
    }

    pub(crate) fn namespace_delete(&mut self, command: &NamespaceDelete) -> Response {
        for name in &command.names {
            if name == DEFAULT_NAMESPACE {
                return in_use_response("namespace", name, "it is built in");
            }
            if !self.state.namespaces.contains_key(name) {
                return jobs::not_found_response("namespace", name);
            }
            if self.state.jobs_in_namespace(name).any(|job| job.status != JobStatus::Dead) {
                return in_use_response("namespace", name, "it has jobs that are not dead");
            }
            if self.state.variables_by_prefix(name, "").next().is_some() {
                return in_use_response("namespace", name, "it has variables");
            }
            if rows_by_id_prefix(&self.state.csi_volumes, name, "").next().is_some()
                || rows_by_id_prefix(&self.state.host_volumes, name, "").next().is_some()
            {
                return in_use_response("namespace", name, "it has volumes");
            }
        }
        for name in &command.names {
            self.state.namespaces.remove(name);
            self.mark_table_changed(Table::Namespaces);
        }
        self.ok_response()
    }

    pub(crate) fn node_pool_upsert(&mut self, command: NodePoolUpsert) -> Response {
        for mut pool in command.pools {
            let name = SharedStr::from(&pool.name);
            if name.is_empty() {
                continue;
            }
            pool.create_index = self.state.node_pools.get(&name).map_or(self.index, |pool| pool.create_index);
            pool.modify_index = self.index;
            self.state.node_pools.insert(name.clone(), Arc::new(pool));
            self.mark_table_changed(Table::NodePools);
            self.emit_event(EventKind::NodePoolUpserted, EventSubject::NodePool(name));
        }
        self.ok_response()
    }

    pub(crate) fn node_pool_delete(&mut self, command: &NodePoolDelete) -> Response {
        for name in &command.names {
            if BUILT_IN_POOLS.iter().any(|(built_in, _)| name == built_in) {
                return in_use_response("node pool", name, "it is built in");
            }
            if !self.state.node_pools.contains_key(name) {
                return jobs::not_found_response("node pool", name);
            }
            if self.state.nodes().any(|node| node.node_pool == *name) {
                return in_use_response("node pool", name, "it has nodes");
            }
            if self.state.jobs().any(|job| job.node_pool == *name && job.status != JobStatus::Dead) {
                return in_use_response("node pool", name, "it has jobs that are not dead");
            }
        }
        for name in &command.names {
            let Some(pool) = self.state.node_pools.remove(name) else { continue };
            self.mark_table_changed(Table::NodePools);
            self.emit_event_with_payload(
                EventKind::NodePoolDeleted,
                EventSubject::NodePool(name.clone()),
                EventPayload::NodePool(pool),
            );
        }
        self.ok_response()
    }

    pub(crate) fn root_key_upsert(&mut self, command: RootKeyUpsert) -> Response {
        let mut key = command.key;
        let id = key.meta.key_id;
        if id.is_none() {
            return Response::Refused(Refused::InvalidState("a root key without an ID cannot be stored".into()));
        }
        key.meta.create_index = self.state.root_keys.get(&id).map_or(self.index, |key| key.meta.create_index);
        key.meta.modify_index = self.index;
        if key.meta.state == "active" {
            let other_active_ids: Vec<_> = self
                .state
                .root_keys
                .iter()
                .filter(|(other_id, key)| **other_id != id && key.meta.state == "active")
                .map(|(other_id, _)| *other_id)
                .collect();
            for other_id in other_active_ids {
                let index = self.index;
                if let Some(key) = self.state.root_keys.get_mut(&other_id) {
                    let key = Arc::make_mut(key);
                    key.meta.state = "inactive".to_owned();
                    key.meta.modify_index = index;
                }
            }
        }
        self.state.root_keys.insert(id, Arc::new(key));
        self.mark_table_changed(Table::RootKeys);
        self.ok_response()
    }

    pub(crate) fn root_key_delete(&mut self, command: &RootKeyDelete) -> Response {
        let Some(key) = self.state.root_keys.get(&command.id) else {
            return jobs::not_found_response("root key", &command.id.to_string().into());
        };
        if key.meta.state == "active" {
            return in_use_response("root key", &command.id.to_string().into(), "it is the active one");
        }
        if self.state.root_keys_in_use().contains(&command.id) {
            let reason = "it still encrypts variables, volume secrets or KV values; run `nomadctl operator root keyring rotate -full`";
            return in_use_response("root key", &command.id.to_string().into(), reason);
        }
        self.state.root_keys.remove(&command.id);
        self.mark_table_changed(Table::RootKeys);
        self.ok_response()
    }

    pub(crate) fn cluster_id_set(&mut self, command: ClusterIdSet) -> Response {
        if self.state.cluster_identity.is_none() {
            self.state.cluster_identity = Some(Arc::new(command));
            self.mark_table_changed(Table::Cluster);
        }
        self.ok_response()
    }

    pub(crate) fn command_set_raise(&mut self, command: &CommandSetRaise) -> Response {
        let set = CommandSet::from_number(command.set);
        if self.state.command_set < CommandSet::SECOND && set >= CommandSet::SECOND {
            self.state.command_set_2_index = self.index;
        }
        self.state.command_set = self.state.command_set.max(set);
        self.ok_response()
    }

    pub(crate) fn store_upgrade_test_note(&mut self, command: Rehearsal) -> Response {
        self.state.rehearsal_note = command.note;
        self.ok_response()
    }
}
