//! Forced stops of an allocation whose client does not finish stopping it, as with a poststop task that hangs. A drain
//! with a negative deadline is a forced one.

use nomadd_model::{AllocationId, DesiredStatus, DrainSpec, Duration, NodeUpdateDrainRequest};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, allocations, nodes};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, live_allocations, running_count};

/// A job that runs on a node which no longer reports.
async fn job_on_unresponsive_node() -> (TestServer, FakeNode, AllocationId) {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "web") == 1).then_some(())).await;
    let id = live_allocations(&host.server.state(), "web")[0].id;
    node.stop();
    (host, node, id)
}

async fn stop_job(host: &TestServer, id: AllocationId, options: StopOptions) {
    jobs::deregister(&host.server, &Caller::anonymous(), "default", "web", options).await.unwrap();
    host.wait_until("the allocation is stopping", |state| {
        (state.allocation(id)?.desired_status == DesiredStatus::Stop).then_some(())
    })
    .await;
}

async fn drain(host: &TestServer, node: &FakeNode, deadline: Duration) {
    let drain_spec = Some(DrainSpec { deadline, ..DrainSpec::default() });
    let request = NodeUpdateDrainRequest { drain_spec, ..NodeUpdateDrainRequest::default() };
    nodes::drain(&host.server, &Caller::anonymous(), node.id, request).await.unwrap();
}

fn is_forced(host: &TestServer, id: AllocationId) -> bool {
    host.server.state().allocation(id).unwrap().desired_transition.force_stop == Some(true)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_forced_drain_forces_an_allocation_that_is_already_stopping() {
    let (host, node, id) = job_on_unresponsive_node().await;
    stop_job(&host, id, StopOptions::default()).await;
    drain(&host, &node, Duration::from_secs(3600)).await;
    assert!(!is_forced(&host, id));
    drain(&host, &node, Duration(-1)).await;
    assert!(is_forced(&host, id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_drain_forces_the_allocations_that_it_stops() {
    let (host, node, id) = job_on_unresponsive_node().await;
    drain(&host, &node, Duration(-1)).await;
    host.wait_until("the stop is forced", |state| {
        state.allocation(id)?.desired_transition.force_stop.filter(|forced| *forced)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_shutdown_delay_forces_the_allocations_of_a_purged_job() {
    let (host, _node, id) = job_on_unresponsive_node().await;
    let purge = StopOptions { purge: true, ..StopOptions::default() };
    stop_job(&host, id, purge).await;
    assert!(!is_forced(&host, id));
    stop_job(&host, id, StopOptions { no_shutdown_delay: true, ..purge }).await;
    assert!(is_forced(&host, id));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_alloc_stop_with_no_shutdown_delay_forces_the_stop() {
    let (host, _node, id) = job_on_unresponsive_node().await;
    let options = allocations::StopOptions { no_shutdown_delay: true, reschedule: true };
    allocations::stop(&host.server, &Caller::anonymous(), id, options).await.unwrap();
    assert_eq!(host.server.state().allocation(id).unwrap().desired_transition.reschedule, Some(true));
    assert!(!is_forced(&host, id));
    allocations::stop(&host.server, &Caller::anonymous(), id, options).await.unwrap();
    assert!(is_forced(&host, id));
}
