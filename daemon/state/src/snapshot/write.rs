//! Writes a snapshot frame by frame.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`. A pin keeps a job
//! version stored while allocations refer to it. A released allocation holds no resources although it is not terminal.
//! A node's generation is the Raft index of the last change that affects whether an allocation fits on it.
//! `rehearsal_note` is a string that only upgrade tests write.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use super::frame::{FrameKind, FrameWriter, SnapshotError};
use super::{HEADER_MARKER, Header, StoredAllocation, StoredJob, StoredNode, StoredServiceName, Trailer};
use crate::command::CommandSet;
use crate::key::NamespacedKey;
use crate::state::State;
use crate::table::acl::AclTables;
use crate::table::jobs::JobRecord;
use crate::table::services::ServiceTable;
use crate::watch::Table;

/// Writes the whole state. A `State` is immutable, so this does not block writers.
pub fn write(state: &State, mut out: impl Write) -> Result<(), SnapshotError> {
    write_to(state, &mut out)
}

/// Not generic, so that the encoders of all types are compiled only once.
fn write_to(state: &State, out: &mut dyn Write) -> Result<(), SnapshotError> {
    // No `..` here: a field that is added to the state does not compile until it is written or named as derived.
    let State {
        index,
        index_offset,
        table_indexes,
        next_record_id,
        jobs,
        nodes,
        allocation_update_sequences,
        evaluations,
        deployments,
        namespaces,
        node_pools,
        scheduler_configuration,
        autopilot_configuration,
        root_keys,
        cluster_identity,
        command_set,
        command_set_2_index,
        rehearsal_note,
        // The instances are written in the order of `by_name`, so that the reader can share fields between adjacent
        // ones.
        services: ServiceTable { names: service_names, removed_index, by_allocation: _, by_name: _ },
        variables,
        csi_volumes,
        host_volumes,
        sticky_claims,
        acl:
            AclTables {
                policies,
                roles,
                tokens,
                secret_index: _,
                auth_methods,
                binding_rules,
                one_time_tokens,
                bootstrap_index,
            },
        kv,
        // Written with each job, by `write_allocations`.
        allocations: _,
        released_allocations: _,
        // Indexes, which the reader derives.
        child_jobs: _,
        dispatch_tokens: _,
        dependents: _,
        allocations_by_job: _,
        allocations_by_node: _,
        allocations_by_evaluation: _,
        allocations_by_deployment: _,
        evaluations_by_job: _,
        deployments_by_job: _,
        locked_variables: _,
        csi_volumes_by_node: _,
        host_volumes_by_name: _,
    } = state;
    // Tables of later command sets are listed only once they are used, so a snapshot of the first set matches what
    // release 0.1 writes.
    let tables = Table::ALL.into_iter().zip(*table_indexes);
    let tables = tables.filter(|(table, index)| (*table as usize) < Table::FIRST_COMMAND_SET_TABLES || *index > 0);
    let header = Header {
        marker: HEADER_MARKER.into(),
        index: *index,
        index_offset: *index_offset,
        table_indexes: tables.map(|(table, index)| (table.name().into(), index)).collect(),
        next_record_id: *next_record_id,
        scheduler_configuration: (**scheduler_configuration).clone(),
        autopilot: autopilot_configuration.as_deref().cloned(),
        cluster: cluster_identity.as_deref().cloned(),
        command_set: if *command_set == CommandSet::FIRST { 0 } else { command_set.number() },
        rehearsal_note: rehearsal_note.clone(),
        command_set_2_index: *command_set_2_index,
        service_removed_index: *removed_index,
        acl_bootstrap_index: *bootstrap_index,
    };
    let mut frames = FrameWriter::new(out);
    frames.write(FrameKind::Header, &header)?;
    namespaces.values().try_for_each(|namespace| frames.write(FrameKind::Namespace, &**namespace))?;
    node_pools.values().try_for_each(|pool| frames.write(FrameKind::NodePool, &**pool))?;
    root_keys.values().try_for_each(|key| frames.write(FrameKind::RootKey, &**key))?;
    for (id, record) in nodes {
        let (node, last_alloc_update_sequence) =
            (record.node.clone(), allocation_update_sequences.get(id).copied().unwrap_or(0));
        let node =
            StoredNode { node, secret: record.secret, generation: record.generation, last_alloc_update_sequence };
        frames.write(FrameKind::Node, &node)?;
    }
    for (key, record) in jobs {
        frames.write(FrameKind::Job, &stored_job(key, record))?;
        write_allocations(state, key, &mut frames)?;
    }
    evaluations.values().try_for_each(|evaluation| frames.write(FrameKind::Evaluation, &**evaluation))?;
    deployments.values().try_for_each(|deployment| frames.write(FrameKind::Deployment, &**deployment))?;
    state.services.rows().try_for_each(|row| frames.write(FrameKind::Service, &row.instance()))?;
    for (key, index) in service_names {
        frames.write(FrameKind::ServiceName, &StoredServiceName { key: (**key).clone(), index: *index })?;
    }
    variables.values().try_for_each(|variable| frames.write(FrameKind::Variable, &**variable))?;
    csi_volumes.values().try_for_each(|volume| frames.write(FrameKind::CsiVolume, &**volume))?;
    host_volumes.values().try_for_each(|volume| frames.write(FrameKind::HostVolume, &**volume))?;
    sticky_claims.values().try_for_each(|claim| frames.write(FrameKind::StickyClaim, &**claim))?;
    policies.values().try_for_each(|row| frames.write(FrameKind::AclPolicy, &**row))?;
    roles.values().try_for_each(|row| frames.write(FrameKind::AclRole, &**row))?;
    tokens.values().try_for_each(|row| frames.write(FrameKind::AclToken, &**row))?;
    auth_methods.values().try_for_each(|row| frames.write(FrameKind::AclAuthMethod, &**row))?;
    binding_rules.values().try_for_each(|row| frames.write(FrameKind::AclBindingRule, &**row))?;
    one_time_tokens.values().try_for_each(|row| frames.write(FrameKind::OneTimeToken, &**row))?;
    kv.values().try_for_each(|row| frames.write(FrameKind::Kv, &**row))?;
    let end = Trailer { frames: frames.count() };
    frames.write(FrameKind::End, &end)?;
    frames.finish()
}

fn stored_job(key: &NamespacedKey, record: &JobRecord) -> StoredJob {
    StoredJob {
        key: key.clone(),
        record_id: record.record_id,
        purged: record.job.is_none(),
        versions: record.versions.clone(),
        pinned: record.pins.values().filter_map(|pin| pin.job.clone()).collect(),
        summary: record.summary.clone(),
        submissions: record.submissions.clone(),
        scaling: record.scaling_events.clone(),
        was_ever_scheduled: record.was_ever_scheduled,
        last_plan_index: record.last_plan_index,
        tracked_versions: record.tracked_versions,
        last_launch: record.last_launch,
        dependency_failed_groups: record.dependency_failed_groups.clone(),
    }
}

fn write_allocations(state: &State, key: &NamespacedKey, frames: &mut FrameWriter<'_>) -> Result<(), SnapshotError> {
    let (mut resources, mut metrics) = (BTreeMap::new(), BTreeMap::new());
    for allocation in state.allocations_by_job(&key.namespace, &key.id) {
        let mut stored = StoredAllocation {
            allocation: (**allocation).clone(),
            released: state.released_allocations.contains(&allocation.id),
            ..StoredAllocation::default()
        };
        let shared = std::mem::take(&mut stored.allocation.allocated_resources);
        let count = resources.len() as u64;
        stored.resources_position = *resources.entry(Arc::as_ptr(&shared)).or_insert(count + 1);
        if stored.resources_position > count {
            frames.write(FrameKind::Resources, &*shared)?;
        }
        if let Some(shared) = stored.allocation.metrics.take() {
            let count = metrics.len() as u64;
            stored.metrics_position = *metrics.entry(Arc::as_ptr(&shared)).or_insert(count + 1);
            if stored.metrics_position > count {
                frames.write(FrameKind::Metrics, &*shared)?;
            }
        }
        frames.write(FrameKind::Allocation, &stored)?;
    }
    Ok(())
}
