//! Synchronisation between a node and its servers, including outages, new clusters and restored snapshots.
//!
//! The control stream is the subscription on which a server sends requests to the node. An allocation's `progress` file
//! holds the persisted state of its tasks.

use std::fs;

use crate::support::{
    FakeServer, TempDir, TestAgent, allocation, allocation_with, event_messages, script_task, wait_until,
};
use nomadd_client::{HostVolume, RequestError};
use nomadd_model::{AllocState, ClientStatus, DeploymentId, Duration, JobType, Time, UpdateStrategy};
use nomadd_rpc::AllocationUpdate;

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_allocation_does_not_rerun_after_a_power_loss_erased_its_exit() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let runs = dir.path().join("runs");
    let id =
        server.assign(allocation(JobType::Batch, vec![script_task("t", &format!("echo x >> {}", runs.display()))]));
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
    server.change(id, |allocation| allocation.client_status = ClientStatus::Complete);
    let state = dir.path().join("client");
    fs::write(state.join(format!("allocations/{id}/progress")), "").unwrap();
    fs::remove_dir_all(state.join(format!("allocations/{id}/tasks"))).unwrap();
    fs::write(state.join("boot"), b"\x01\xa7another").unwrap();
    let update_count = server.updates(id).len();
    let agent = TestAgent::start(&server, &dir).await;
    wait_until("the terminal status to be resent", || server.updates(id).len() > update_count).await;
    assert_eq!(server.updates(id).last().unwrap().client_status, ClientStatus::Complete);
    assert_eq!(fs::read_to_string(runs).unwrap(), "x\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_status_is_resent_to_servers_that_lost_it() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Batch, vec![script_task("t", "exit 3")]));
    server.wait_for_status(id, ClientStatus::Failed).await;
    let resource_count = || agent.client.assignments()[0].allocation.allocated_resources.tasks.len();
    wait_until("the resources of the terminal allocation to be dropped", || resource_count() == 0).await;
    let update_count = server.updates(id).len();
    // The servers list it as pending again, as after a snapshot restore.
    server.set_reachable(false);
    server.set_reachable(true);
    wait_until("the terminal status to be resent", || server.updates(id).len() > update_count).await;
    let resent = server.updates(id).pop().unwrap();
    assert_eq!(resent.client_status, ClientStatus::Failed);
    assert!(event_messages(&resent, "t").contains(&"Exit Code: 3".to_owned()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_disconnect_gives_one_reconnected_event() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let event_count = |update: &AllocationUpdate| {
        event_messages(update, "web").iter().filter(|message| *message == "Client reconnected").count()
    };
    // With `Running`, the node's first update reached the servers before they sent the allocation.
    for (disconnect_count, status) in [(1, ClientStatus::Unknown), (2, ClientStatus::Running)] {
        server.change(id, |allocation| {
            let time = Time(i64::try_from(disconnect_count).unwrap());
            allocation.alloc_states.push(AllocState { value: "unknown".into(), time, ..AllocState::default() });
            allocation.client_status = status;
        });
        server.wait_for_update(id, "a Reconnected event", |update| event_count(update) == disconnect_count).await;
    }
    agent.crash().await;
    let agent = TestAgent::start(&server, &dir).await;
    server.stop(id);
    assert_eq!(event_count(&server.wait_for_status(id, ClientStatus::Complete).await), 2);
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_allocations_are_not_resent_and_keep_running() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let service = || server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    let (unchanged, status_lost) = (service(), service());
    server.wait_for_status(unchanged, ClientStatus::Running).await;
    server.wait_for_status(status_lost, ClientStatus::Running).await;
    server.change(unchanged, |allocation| allocation.client_status = ClientStatus::Running);
    let update_count = server.updates(status_lost).len();
    server.set_reachable(false);
    server.set_reachable(true);
    wait_until("the node to list its known allocations", || server.allocations_omitted_as_known() == [unchanged]).await;
    wait_until("the lost status to be resent", || server.updates(status_lost).len() > update_count).await;
    // Messages are processed in order.
    let later = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
    server.wait_for_status(later, ClientStatus::Complete).await;
    assert_eq!(agent.client.allocation_status(unchanged).unwrap(), ClientStatus::Running);
    for id in [unchanged, status_lost] {
        server.stop(id);
        server.wait_for_status(id, ClientStatus::Complete).await;
    }
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_is_resent_only_to_servers_that_lost_it() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let web = vec![script_task("web", "exec sleep 1000")];
    let id = server.assign(allocation_with(JobType::Service, web, |group, alloc| {
        let (health_check, healthy_deadline) = ("task_states".to_owned(), Duration::from_secs(600));
        group.update = Some(UpdateStrategy { health_check, healthy_deadline, ..UpdateStrategy::default() });
        alloc.deployment_id = DeploymentId::from_random([9; 16]);
    }));
    let is_healthy = |update: &AllocationUpdate| {
        let status = update.deployment_status.as_ref();
        status.is_some_and(|status| status.healthy == Some(true))
    };
    server.wait_for_update(id, "health", is_healthy).await;
    server.set_reachable(false);
    // As in a snapshot taken while it was running.
    server.change(id, |alloc| (alloc.client_status, alloc.alloc_modify_index) = (ClientStatus::Running, 5));
    let update_count = server.updates(id).len();
    server.set_reachable(true);
    wait_until("the health to be resent", || server.updates(id)[update_count..].iter().any(is_healthy)).await;

    server.set_reachable(false);
    let update_count = server.updates(id).len();
    server.set_reachable(true);
    wait_until("the node to list its known allocations", || server.allocations_omitted_as_known() == [id]).await;
    // Messages are processed in order.
    let later = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
    server.wait_for_status(later, ClientStatus::Complete).await;
    assert_eq!(server.updates(id).len(), update_count);
    agent.client.destroy_allocations().await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_keep_running_during_a_server_outage_and_updates_are_sent_later() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let service = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    let trigger = dir.path().join("go");
    let command = format!("until test -e {}; do sleep 0.01; done", trigger.display());
    let batch = server.assign(allocation(JobType::Batch, vec![script_task("t", &command)]));
    server.wait_for_status(service, ClientStatus::Running).await;
    server.wait_for_status(batch, ClientStatus::Running).await;
    server.set_reachable(false);
    fs::write(&trigger, "").unwrap();
    wait_until("the batch task to complete", || {
        agent.client.allocation_status(batch).unwrap() == ClientStatus::Complete
    })
    .await;
    assert_eq!(agent.client.allocation_status(service).unwrap(), ClientStatus::Running);
    server.set_reachable(true);
    server.wait_for_status(batch, ClientStatus::Complete).await;
    server.stop(service);
    server.wait_for_status(service, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_full_disk_files_are_removed_before_the_terminal_status_is_reported() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let full_disk = |config: &mut nomadd_client::ClientConfig| {
        config.gc.disk_usage_threshold = 0.0;
        config.gc.interval = Duration::from_millis(100);
    };
    let agent = TestAgent::start_with(&server, &dir, full_disk).await;
    let (runs, exit_trigger) = (dir.path().join("runs"), dir.path().join("end"));
    let command =
        format!("echo x >> {}; until test -e {}; do sleep 0.01; done; exit 1", runs.display(), exit_trigger.display());
    let assign_task = |sticky, attempts| {
        server.assign(allocation_with(JobType::Batch, vec![script_task("t", &command)], |group, _| {
            group.ephemeral_disk.sticky = sticky;
            (group.restart_policy.attempts, group.restart_policy.delay) = (attempts, Duration::from_secs(3600));
        }))
    };
    let (finished, sticky, delayed) = (assign_task(false, 0), assign_task(true, 0), assign_task(false, 1));
    for id in [finished, sticky, delayed] {
        server.wait_for_status(id, ClientStatus::Running).await;
    }
    wait_until("all tasks to start", || fs::read_to_string(&runs).is_ok_and(|runs| runs == "x\nx\nx\n")).await;
    server.set_reachable(false);
    fs::write(&exit_trigger, "").unwrap();
    let exists = |id| dir.path().join(format!("alloc/{id}")).exists();
    wait_until("the files to be removed", || !exists(finished)).await;
    wait_until("the restart delay", || agent.client.allocation_status(delayed) == Ok(ClientStatus::Pending)).await;
    let result = loop {
        match agent.client.collect_allocation(sticky).await {
            Err(RequestError::StillRunning(_)) => tokio::task::yield_now().await,
            result => break result,
        }
    };
    assert_eq!(result, Err(RequestError::TerminalStateNotReported(sticky)));
    agent.client.collect_garbage().await;
    assert!(exists(sticky) && exists(delayed), "a replacement or a restart still needs the files");
    assert_eq!(agent.client.allocations().len(), 3);
    agent.crash().await;
    server.set_reachable(true);
    let agent = TestAgent::start(&server, &dir).await;
    server.wait_for_status(finished, ClientStatus::Failed).await;
    server.wait_for_status(sticky, ClientStatus::Failed).await;
    assert_eq!(fs::read_to_string(&runs).unwrap(), "x\nx\nx\n", "nothing runs again");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agents_own_control_stream_does_not_block_its_registration() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    agent.open_control_stream(&server);
    wait_until("the control stream to open", || server.has_control_stream()).await;
    let registrations_before = server.registration_count();
    let volume = HostVolume { path: "/".into(), read_only: true };
    agent.client.reload_host_volumes([("root".to_owned(), volume)].into()).await;
    wait_until("a new registration", || server.registration_count() > registrations_before).await;
    wait_until("the control stream to reopen", || server.has_control_stream()).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlisted_allocation_is_removed_with_its_files() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let deleted = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    let deleted_while_down = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(deleted, ClientStatus::Running).await;
    server.wait_for_status(deleted_while_down, ClientStatus::Running).await;
    server.remove(deleted);
    wait_until("the files to be removed", || !dir.path().join(format!("alloc/{deleted}")).exists()).await;
    agent.crash().await;
    server.remove_without_notifying(deleted_while_down);
    let agent = TestAgent::start(&server, &dir).await;
    wait_until("the files to be removed", || !dir.path().join(format!("alloc/{deleted_while_down}")).exists()).await;
    wait_until("the state to be removed", || {
        !dir.path().join(format!("client/allocations/{deleted_while_down}")).exists()
    })
    .await;
    assert!(agent.client.allocations().is_empty());
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_does_not_stop_older_allocations() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let web = vec![script_task("web", "exec sleep 1000")];
    let id = server.assign(allocation_with(JobType::Service, web, |_, alloc| alloc.create_index = 1_000));
    server.wait_for_status(id, ClientStatus::Running).await;
    agent.crash().await;
    server.remove_without_notifying(id);
    let later = vec![script_task("t", "true")];
    let later = server.assign(allocation_with(JobType::Batch, later, |_, alloc| alloc.create_time = 1));
    let agent = TestAgent::start(&server, &dir).await;
    server.wait_for_status(later, ClientStatus::Complete).await;
    wait_until("the allocation to be adopted", || agent.client.allocation_status(id).unwrap() == ClientStatus::Running)
        .await;
    agent.client.destroy_allocations().await;
    assert!(!dir.path().join(format!("alloc/{id}")).exists());
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_awaiting_a_restore_stops_nothing() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let web = vec![script_task("web", "exec sleep 1000")];
    let id = server.assign(allocation_with(JobType::Service, web, |_, alloc| alloc.create_time = 5));
    server.wait_for_status(id, ClientStatus::Running).await;
    // Agents are restarted to find the new servers.
    agent.crash().await;
    server.set_reachable(false);
    server.remove_without_notifying(id);
    server.set_cluster_created_at(Time(10));
    server.set_reachable(true);
    let agent = TestAgent::start(&server, &dir).await;
    wait_until("the node to subscribe to the empty cluster", || server.is_subscribed()).await;
    let later = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
    server.wait_for_status(later, ClientStatus::Complete).await;
    wait_until("the allocation to be adopted", || agent.client.allocation_status(id).unwrap() == ClientStatus::Running)
        .await;
    agent.client.destroy_allocations().await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_follows_servers_restored_to_an_older_state() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let web = || vec![script_task("web", "exec sleep 1000")];
    let placed = server.assign(allocation_with(JobType::Service, web(), |_, alloc| {
        (alloc.create_index, alloc.create_time) = (1_000, 1);
    }));
    let changed = server.assign(allocation_with(JobType::Service, web(), |_, alloc| alloc.alloc_modify_index = 1_000));
    server.wait_for_status(placed, ClientStatus::Running).await;
    server.wait_for_status(changed, ClientStatus::Running).await;
    server.set_reachable(false);
    server.remove_without_notifying(placed);
    server.change(changed, |alloc| alloc.alloc_modify_index = 500);
    server.set_reachable(true);
    wait_until("the unlisted allocation to be removed", || !dir.path().join(format!("alloc/{placed}")).exists()).await;
    server.stop(changed);
    server.wait_for_status(changed, ClientStatus::Complete).await;
    agent.crash().await;
}
