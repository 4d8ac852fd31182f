//! Synchronisation between a node and its servers, including outages, new clusters and restored snapshots.

use std::fs;

use crate::support::{Agent, Server, TempDir, allocation, assigned, messages, script, until};
use nomadd_client::{HostVolume, RequestError};
use nomadd_model::{ClientStatus, DeploymentId, Duration, JobType, Time, UpdateStrategy};
use nomadd_rpc::AllocationUpdate;

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_allocation_does_not_rerun_after_a_power_loss_erased_its_exit() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let runs = dir.path().join("runs");
    let id = server.assign(allocation(JobType::Batch, vec![script("t", &format!("echo x >> {}", runs.display()))]));
    server.wait_status(id, ClientStatus::Complete).await;
    agent.crash().await;
    server.change(id, |allocation| allocation.client_status = ClientStatus::Complete);
    let state = dir.path().join("client");
    fs::write(state.join(format!("allocations/{id}/progress")), "").unwrap();
    fs::remove_dir_all(state.join(format!("allocations/{id}/tasks"))).unwrap();
    fs::write(state.join("boot"), b"\x01\xa7another").unwrap();
    let reported = server.updates(id).len();
    let agent = Agent::start(&server, &dir).await;
    until("the terminal status to be resent", || server.updates(id).len() > reported).await;
    assert_eq!(server.updates(id).last().unwrap().client_status, ClientStatus::Complete);
    assert_eq!(fs::read_to_string(runs).unwrap(), "x\n");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_status_is_resent_to_servers_that_lost_it() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Batch, vec![script("t", "exit 3")]));
    server.wait_status(id, ClientStatus::Failed).await;
    let resource_count = || agent.client.assigned()[0].allocation.allocated_resources.tasks.len();
    until("the resources of the terminal allocation to be dropped", || resource_count() == 0).await;
    let reported = server.updates(id).len();
    // The servers list it as pending again, as after a snapshot restore.
    server.reachable(false);
    server.reachable(true);
    until("the terminal status to be resent", || server.updates(id).len() > reported).await;
    let again = server.updates(id).pop().unwrap();
    assert_eq!(again.client_status, ClientStatus::Failed);
    assert!(messages(&again, "t").contains(&"Exit Code: 3".to_owned()));
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_allocations_are_not_resent_and_keep_running() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let service = || server.assign(allocation(JobType::Service, vec![script("web", "exec sleep 1000")]));
    let (same, forgotten) = (service(), service());
    server.wait_status(same, ClientStatus::Running).await;
    server.wait_status(forgotten, ClientStatus::Running).await;
    server.change(same, |allocation| allocation.client_status = ClientStatus::Running);
    let reported = server.updates(forgotten).len();
    server.reachable(false);
    server.reachable(true);
    until("the node to list its known allocations", || server.omitted() == [same]).await;
    until("the lost status to be resent", || server.updates(forgotten).len() > reported).await;
    // Messages are processed in order.
    let later = server.assign(allocation(JobType::Batch, vec![script("t", "true")]));
    server.wait_status(later, ClientStatus::Complete).await;
    assert_eq!(agent.client.allocation_status(same).unwrap(), ClientStatus::Running);
    for id in [same, forgotten] {
        server.stop(id);
        server.wait_status(id, ClientStatus::Complete).await;
    }
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_is_resent_only_to_servers_that_lost_it() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let web = vec![script("web", "exec sleep 1000")];
    let id = server.assign(assigned(JobType::Service, web, |group, alloc| {
        let (health_check, healthy_deadline) = ("task_states".to_owned(), Duration::from_secs(600));
        group.update = Some(UpdateStrategy { health_check, healthy_deadline, ..UpdateStrategy::default() });
        alloc.deployment_id = DeploymentId::from_random([9; 16]);
    }));
    let is_healthy = |update: &AllocationUpdate| {
        let status = update.deployment_status.as_ref();
        status.is_some_and(|status| status.healthy == Some(true))
    };
    server.wait(id, "health", is_healthy).await;
    server.reachable(false);
    // As in a snapshot taken while it was running.
    server.change(id, |alloc| (alloc.client_status, alloc.alloc_modify_index) = (ClientStatus::Running, 5));
    let reported = server.updates(id).len();
    server.reachable(true);
    until("the health to be resent", || server.updates(id)[reported..].iter().any(is_healthy)).await;

    server.reachable(false);
    let reported = server.updates(id).len();
    server.reachable(true);
    until("the node to list its known allocations", || server.omitted() == [id]).await;
    // Messages are processed in order.
    let later = server.assign(allocation(JobType::Batch, vec![script("t", "true")]));
    server.wait_status(later, ClientStatus::Complete).await;
    assert_eq!(server.updates(id).len(), reported);
    agent.client.destroy_allocations().await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_server_stops_nothing_and_gets_all_updates_later() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let service = server.assign(allocation(JobType::Service, vec![script("web", "exec sleep 1000")]));
    let go = dir.path().join("go");
    let wait = format!("until test -e {}; do sleep 0.01; done", go.display());
    let batch = server.assign(allocation(JobType::Batch, vec![script("t", &wait)]));
    server.wait_status(service, ClientStatus::Running).await;
    server.wait_status(batch, ClientStatus::Running).await;
    server.reachable(false);
    fs::write(&go, "").unwrap();
    until("the batch task to complete", || agent.client.allocation_status(batch).unwrap() == ClientStatus::Complete)
        .await;
    assert_eq!(agent.client.allocation_status(service).unwrap(), ClientStatus::Running);
    server.reachable(true);
    server.wait_status(batch, ClientStatus::Complete).await;
    server.stop(service);
    server.wait_status(service, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_full_disk_files_are_removed_before_the_terminal_status_is_reported() {
    let (server, dir) = (Server::new(), TempDir::new());
    let full = |config: &mut nomadd_client::ClientConfig| {
        config.gc.disk_usage_threshold = 0.0;
        config.gc.interval = Duration::from_millis(100);
    };
    let agent = Agent::start_with(&server, &dir, full).await;
    let (runs, end) = (dir.path().join("runs"), dir.path().join("end"));
    let text = format!("echo x >> {}; until test -e {}; do sleep 0.01; done; exit 1", runs.display(), end.display());
    let begin = |sticky, attempts| {
        server.assign(assigned(JobType::Batch, vec![script("t", &text)], |group, _| {
            group.ephemeral_disk.sticky = sticky;
            (group.restart_policy.attempts, group.restart_policy.delay) = (attempts, Duration::from_secs(3600));
        }))
    };
    let (finished, sticky, delayed) = (begin(false, 0), begin(true, 0), begin(false, 1));
    for id in [finished, sticky, delayed] {
        server.wait_status(id, ClientStatus::Running).await;
    }
    until("all tasks to start", || fs::read_to_string(&runs).is_ok_and(|runs| runs == "x\nx\nx\n")).await;
    server.reachable(false);
    fs::write(&end, "").unwrap();
    let exists = |id| dir.path().join(format!("alloc/{id}")).exists();
    until("the files to be removed", || !exists(finished)).await;
    until("the restart delay", || agent.client.allocation_status(delayed) == Ok(ClientStatus::Pending)).await;
    let refused = loop {
        match agent.client.collect(sticky).await {
            Err(RequestError::StillRunning(_)) => tokio::task::yield_now().await,
            refused => break refused,
        }
    };
    assert_eq!(refused, Err(RequestError::NotReported(sticky)));
    agent.client.collect_garbage().await;
    assert!(exists(sticky) && exists(delayed), "a replacement or a restart still needs the files");
    assert_eq!(agent.client.allocations().len(), 3);
    agent.crash().await;
    server.reachable(true);
    let agent = Agent::start(&server, &dir).await;
    server.wait_status(finished, ClientStatus::Failed).await;
    server.wait_status(sticky, ClientStatus::Failed).await;
    assert_eq!(fs::read_to_string(&runs).unwrap(), "x\nx\nx\n", "nothing runs again");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agents_own_control_stream_does_not_block_its_registration() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    agent.offer(&server);
    until("the control stream to open", || server.has_control_stream()).await;
    let before = server.registrations();
    let volume = HostVolume { path: "/".into(), read_only: true };
    agent.client.reload_host_volumes([("root".to_owned(), volume)].into()).await;
    until("a new registration", || server.registrations() > before).await;
    until("the control stream to reopen", || server.has_control_stream()).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlisted_allocation_is_removed_with_its_files() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let reported = server.assign(allocation(JobType::Service, vec![script("web", "exec sleep 1000")]));
    let silent = server.assign(allocation(JobType::Service, vec![script("web", "exec sleep 1000")]));
    server.wait_status(reported, ClientStatus::Running).await;
    server.wait_status(silent, ClientStatus::Running).await;
    server.remove(reported);
    until("the files to be removed", || !dir.path().join(format!("alloc/{reported}")).exists()).await;
    agent.crash().await;
    server.forget(silent);
    let agent = Agent::start(&server, &dir).await;
    until("the files to be removed", || !dir.path().join(format!("alloc/{silent}")).exists()).await;
    until("the state to be removed", || !dir.path().join(format!("client/allocations/{silent}")).exists()).await;
    assert!(agent.client.allocations().is_empty());
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_stops_no_older_allocation() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let web = vec![script("web", "exec sleep 1000")];
    let id = server.assign(assigned(JobType::Service, web, |_, alloc| alloc.create_index = 1_000));
    server.wait_status(id, ClientStatus::Running).await;
    agent.crash().await;
    server.forget(id);
    let later = vec![script("t", "true")];
    let later = server.assign(assigned(JobType::Batch, later, |_, alloc| alloc.create_time = 1));
    let agent = Agent::start(&server, &dir).await;
    server.wait_status(later, ClientStatus::Complete).await;
    until("the allocation to be adopted", || agent.client.allocation_status(id).unwrap() == ClientStatus::Running)
        .await;
    agent.client.destroy_allocations().await;
    assert!(!dir.path().join(format!("alloc/{id}")).exists());
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_awaiting_a_restore_stops_nothing() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let web = vec![script("web", "exec sleep 1000")];
    let id = server.assign(assigned(JobType::Service, web, |_, alloc| alloc.create_time = 5));
    server.wait_status(id, ClientStatus::Running).await;
    // Agents are restarted to find the new servers.
    agent.crash().await;
    server.reachable(false);
    server.forget(id);
    server.founded_at(Time(10));
    server.reachable(true);
    let agent = Agent::start(&server, &dir).await;
    until("the node to subscribe to the empty cluster", || server.is_subscribed()).await;
    let later = server.assign(allocation(JobType::Batch, vec![script("t", "true")]));
    server.wait_status(later, ClientStatus::Complete).await;
    until("the allocation to be adopted", || agent.client.allocation_status(id).unwrap() == ClientStatus::Running)
        .await;
    agent.client.destroy_allocations().await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_restored_to_an_older_state_are_obeyed() {
    let (server, dir) = (Server::new(), TempDir::new());
    let agent = Agent::start(&server, &dir).await;
    let web = || vec![script("web", "exec sleep 1000")];
    let placed = server.assign(assigned(JobType::Service, web(), |_, alloc| {
        (alloc.create_index, alloc.create_time) = (1_000, 1);
    }));
    let changed = server.assign(assigned(JobType::Service, web(), |_, alloc| alloc.alloc_modify_index = 1_000));
    server.wait_status(placed, ClientStatus::Running).await;
    server.wait_status(changed, ClientStatus::Running).await;
    server.reachable(false);
    server.forget(placed);
    server.change(changed, |alloc| alloc.alloc_modify_index = 500);
    server.reachable(true);
    until("the unlisted allocation to be removed", || !dir.path().join(format!("alloc/{placed}")).exists()).await;
    server.stop(changed);
    server.wait_status(changed, ClientStatus::Complete).await;
    agent.crash().await;
}
