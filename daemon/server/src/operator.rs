//! Operator endpoints: scheduler configuration, Raft configuration, Autopilot and snapshots.
//!
//! A *command set* is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

use std::io::{Read, Write};

use nomadd_model::{AutopilotConfiguration, RaftConfiguration, RaftServer, SchedulerConfiguration};
use nomadd_raft::{ProposeError, SnapshotError, SnapshotHeader};
use nomadd_runtime::TaskKind;
use nomadd_state::{AutopilotConfigurationSet, Command, Refused, Rehearsal, SchedulerConfigurationSet, State};

use crate::autopilot::{self, GossipStatus};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::keyring;
use crate::leader;
use crate::queue::BrokerState;
use crate::server::Server;

/// Runs a future in its own async task, so that the steps after a commit still run if the caller disconnects.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    server: &Server,
    work: impl Future<Output = EndpointResult<T>> + Send + 'static,
) -> EndpointResult<T> {
    let joined = server.runtime().tasks.spawn(TaskKind::Request, work).await;
    joined.ok().flatten().unwrap_or_else(|| Err(ProposeError::Stopped.into()))
}

/// Sets the scheduler configuration, with `check_index` as a check-and-set index. Returns whether it was set.
pub async fn set_scheduler_configuration(
    server: &Server,
    _caller: &Caller,
    mut config: SchedulerConfiguration,
    check_index: Option<u64>,
) -> EndpointResult<(u64, bool)> {
    if config.scheduler_algorithm.is_empty() {
        config.scheduler_algorithm = "binpack".to_owned();
    }
    if !matches!(config.scheduler_algorithm.as_str(), "binpack" | "spread") {
        return Err(EndpointError::bad_request(format!(
            "invalid scheduler algorithm: {}; it must be binpack or spread",
            config.scheduler_algorithm
        )));
    }
    run_to_completion(
        server,
        apply_scheduler_configuration(server.clone(), SchedulerConfigurationSet { config, check_index }),
    )
    .await
}

async fn apply_scheduler_configuration(
    server: Server,
    command: SchedulerConfigurationSet,
) -> EndpointResult<(u64, bool)> {
    let broker_state = if command.config.pause_eval_broker { BrokerState::Paused } else { BrokerState::Running };
    let committed = server.raft().propose(Command::SchedulerConfigurationSet(command)).await?;
    match committed.response.refused() {
        None => {
            server.eval_queue().set_broker_state(broker_state);
            // Blocked evaluations may now be able to preempt.
            leader::unblock_all(&server, &server.state());
            Ok((committed.index, true))
        }
        Some(Refused::IndexMismatch { .. }) => Ok((committed.index, false)),
        Some(rejection) => Err(rejection.clone().into()),
    }
}

/// Commits `Rehearsal`, a command that stands in for one of the next release in upgrade tests. Returns its index.
pub async fn commit_rehearsal(server: &Server, _caller: &Caller, note: String) -> EndpointResult<u64> {
    Ok(server.commit(Command::Rehearsal(Rehearsal { note: note.into() })).await?.index)
}

/// The Raft configuration.
pub fn raft_configuration(server: &Server, _caller: &Caller) -> EndpointResult<RaftConfiguration> {
    let configuration = server.raft().configuration();
    let servers = configuration.members.into_iter().map(|member| RaftServer {
        address: member.server.address,
        id: member.id.to_string(),
        leader: member.leader,
        node: member.server.name,
        raft_protocol: "3".to_owned(),
        voter: member.voter,
    });
    Ok(RaftConfiguration { index: configuration.index, servers: servers.collect() })
}

/// A reference to a Raft peer in an operator's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRef<'a> {
    /// By its id.
    Id(&'a str),
    /// By `HOST:PORT` of its RPC port.
    Address(&'a str),
}

fn find_peer(server: &Server, peer: PeerRef<'_>) -> EndpointResult<nomadd_raft::Member> {
    let members = server.raft().configuration().members;
    let (field, value) = match peer {
        PeerRef::Id(id) => ("id", id),
        PeerRef::Address(address) => ("address", address),
    };
    let found = members.into_iter().find(|member| match peer {
        PeerRef::Id(id) => member.id.to_string() == id,
        PeerRef::Address(address) => member.server.address == address,
    });
    found.ok_or_else(|| {
        EndpointError::server_error(format!("{field} {value:?} was not found in the Raft configuration"))
    })
}

/// Removes a server from the Raft configuration.
pub async fn remove_peer(server: &Server, _caller: &Caller, peer: PeerRef<'_>) -> EndpointResult<()> {
    let member = find_peer(server, peer)?;
    let voters = server.raft().configuration().members.iter().filter(|member| member.voter).count();
    if member.voter && voters == 1 {
        return Err(EndpointError::server_error("the only server cannot be removed: the cluster would be lost"));
    }
    if member.leader {
        return Err(EndpointError::server_error(
            "the leader cannot be removed: transfer the leadership first (operator raft transfer-leadership)",
        ));
    }
    server.raft().remove_server(member.id).await.map_err(|error| EndpointError::server_error(error.to_string()))?;
    server.update_cluster_mode();
    Ok(())
}

/// Makes another server the leader.
pub async fn transfer_leadership(server: &Server, _caller: &Caller, peer: PeerRef<'_>) -> EndpointResult<()> {
    let member = find_peer(server, peer)?;
    if member.leader {
        return Ok(());
    }
    server
        .raft()
        .transfer_leadership(Some(member.id))
        .await
        .map_err(|error| EndpointError::server_error(error.to_string()))
}

/// Sets the Autopilot configuration, with `check_index` as a check-and-set index. Returns whether it was set.
pub async fn set_autopilot(
    server: &Server,
    _caller: &Caller,
    config: AutopilotConfiguration,
    check_index: Option<u64>,
) -> EndpointResult<(u64, bool)> {
    let command = AutopilotConfigurationSet { config, check_index };
    let committed = server.raft().propose(Command::AutopilotConfigurationSet(command)).await?;
    match committed.response.refused() {
        None => Ok((committed.index, true)),
        Some(Refused::IndexMismatch { .. }) => Ok((committed.index, false)),
        Some(rejection) => Err(rejection.clone().into()),
    }
}

/// A server's entry in the Autopilot health report.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerHealth {
    /// Its id.
    pub id: String,
    /// Its name and address.
    pub server: nomadd_raft::Server,
    /// Its gossip status.
    pub status: &'static str,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether it is a voter.
    pub voter: bool,
    /// Whether it is healthy.
    pub healthy: bool,
    /// The time since the last contact.
    pub last_contact: Option<std::time::Duration>,
    /// The index of its last Raft log entry.
    pub last_index: u64,
    /// The time since which its health has not changed.
    pub stable_since: nomadd_model::Time,
}

/// The health of each server, as the leader sees it.
pub fn autopilot_health(server: &Server, _caller: &Caller) -> EndpointResult<Vec<ServerHealth>> {
    let index = server.state().index();
    let Some(cluster) = server.cluster() else {
        let members = server.raft().configuration().members.into_iter();
        return Ok(members
            .map(|member| ServerHealth {
                id: member.id.to_string(),
                server: member.server,
                status: "alive",
                leader: member.leader,
                voter: member.voter,
                healthy: server.is_leader(),
                last_contact: None,
                last_index: index,
                stable_since: nomadd_model::Time(0),
            })
            .collect());
    };
    let (settings, healthy_since) = (server.autopilot_settings(), cluster.healthy_since());
    let statuses = cluster.server_statuses();
    let entries = statuses.iter().filter_map(|(id, status)| {
        let raft_member = status.raft_member.as_ref()?;
        Some(ServerHealth {
            id: id.to_string(),
            server: raft_member.server.clone(),
            status: match status.gossip_status {
                Some(GossipStatus::Alive) => "alive",
                Some(GossipStatus::Failed) => "failed",
                Some(GossipStatus::Left) => "left",
                None => "none",
            },
            leader: raft_member.leader,
            voter: raft_member.voter,
            healthy: autopilot::is_healthy(status, &settings),
            last_contact: raft_member.last_contact,
            last_index: index.saturating_sub(raft_member.lag),
            stable_since: healthy_since.get(id).copied().unwrap_or_default(),
        })
    });
    Ok(entries.collect())
}

/// Writes a snapshot of the newest state.
pub async fn save_snapshot(
    server: &Server,
    _caller: &Caller,
    writer: impl Write + Send + 'static,
) -> EndpointResult<SnapshotHeader> {
    server.raft().snapshot_save(writer).await.map_err(|error| snapshot_error(&error))
}

/// The handling of a snapshot that has data whose root keys this cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingKeys {
    /// The restore is rejected, and nothing changes.
    Reject,
    /// The restore proceeds, and the data is unreadable until the keys are imported.
    Force,
}

/// Replaces the cluster's state with a snapshot. The whole snapshot is verified first, including that its data can be
/// decrypted.
pub async fn restore_snapshot(
    server: &Server,
    caller: &Caller,
    reader: impl Read + Send + 'static,
) -> EndpointResult<u64> {
    restore_snapshot_with(server, caller, reader, MissingKeys::Reject).await
}

/// Like `restore_snapshot`, with a choice for data whose root keys are missing.
pub async fn restore_snapshot_with(
    server: &Server,
    _caller: &Caller,
    reader: impl Read + Send + 'static,
    missing_keys: MissingKeys,
) -> EndpointResult<u64> {
    run_to_completion(server, restore(server.clone(), reader, missing_keys)).await
}

async fn restore(server: Server, reader: impl Read + Send + 'static, missing_keys: MissingKeys) -> EndpointResult<u64> {
    server.await_command_set(server.raft().command_set()).await;
    let keys = keyring::KeysBeforeRestore::capture(&server);
    let check = |restored: &State| match missing_keys {
        MissingKeys::Reject => keys.check_restore(&server, restored),
        MissingKeys::Force => Ok(()),
    };
    let index = server.raft().snapshot_restore_checked(reader, check).await.map_err(|error| snapshot_error(&error))?;
    leader::rebuild_after_restore(&server, keys).await?;
    Ok(index)
}

/// Converts a snapshot error, with its chain of causes.
fn snapshot_error(error: &SnapshotError) -> EndpointError {
    let status = match error {
        SnapshotError::NotASnapshot
        | SnapshotError::UnsupportedFormat { .. }
        | SnapshotError::Damaged(_)
        | SnapshotError::Rejected(_) => 400,
        SnapshotError::TooLarge(_) => 413,
        SnapshotError::Propose(rejection) => return EndpointError::from(rejection.clone()),
        _ => 500,
    };
    EndpointError::new(status, nomadd_text::error_chain(error))
}
