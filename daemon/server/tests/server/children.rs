//! Periodic and dispatched jobs: scheduled launches, idempotency, and garbage collection. A `simulated` test server
//! runs in virtual time.

use std::collections::BTreeSet;
use std::time::Duration;

use nomadd_model::{JobDispatchRequest, JobRegisterRequest, JobStatus, spec};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, system};
use serde_json::{Value, json};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job};

fn parent_job(id: &str, kind: &str, block: &str, config: Value) -> spec::Job {
    job(id, |job| (job["Type"], job[block]) = (json!(kind), config))
}

fn launch_times(host: &TestServer, parent: &str) -> Vec<i64> {
    let state = host.server.state();
    state.children("default", parent).map(|child| child.id.rsplit('-').next().unwrap().parse().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_scheduled_time_launches_once_unless_it_overlaps_or_the_parent_is_stopped() {
    let host = TestServer::simulated().await;
    let caller = &Caller::anonymous();
    for (id, prohibit_overlap) in [("every", false), ("single", true)] {
        let config = json!({"Specs": ["*/2 * * * * * *"], "ProhibitOverlap": prohibit_overlap});
        assert!(host.register_job(parent_job(id, "batch", "Periodic", config)).await.eval_id.is_none());
    }
    host.wait_until("four launches", |state| state.children("default", "every").nth(3).map(drop)).await;
    let times = launch_times(&host, "every");
    assert!(times[0] % 2 == 0 && times.windows(2).all(|pair| pair[1] == pair[0] + 2), "{times:?}");
    assert_eq!(launch_times(&host, "single").len(), 1, "without a node the first child never ends");
    assert!(jobs::force_periodic(&host.server, caller, "default", "single").await.unwrap().1.is_some());
    assert_eq!(launch_times(&host, "single").len(), 2, "a forced launch may overlap");

    let (_, stopped) =
        jobs::deregister(&host.server, caller, "default", "every", StopOptions::default()).await.unwrap();
    assert!(stopped.eval_id.is_none());
    let times = launch_times(&host, "every");
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(launch_times(&host, "every"), times);
    let rejection = jobs::force_periodic(&host.server, caller, "default", "every").await.unwrap_err();
    assert!(rejection.message.starts_with("can't force run non-tracked job"), "{rejection}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cron_whose_times_are_all_in_the_past_is_rejected() {
    let host = TestServer::start(|_| ()).await;
    let job = Some(parent_job("late", "batch", "Periodic", json!({"Specs": ["0 0 1 1 * 2020"]})));
    let request = JobRegisterRequest { job, ..JobRegisterRequest::default() };
    let rejection = jobs::register(&host.server, &Caller::anonymous(), request).await.unwrap_err();
    assert!(rejection.message.contains("never fires again"), "{rejection}");
    assert_eq!(host.server.state().job_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_dispatches_with_one_token_create_one_child_until_it_is_collected() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Complete).await;
    host.register_job(parent_job("work", "batch", "ParameterizedJob", json!({}))).await;
    let dispatch = |token: &'static str| {
        let (server, request) =
            (host.server.clone(), JobDispatchRequest { job_id: "work".into(), ..Default::default() });
        tokio::spawn(async move { jobs::dispatch(&server, &Caller::anonymous(), "default", request, token).await })
    };
    let (mut ids, mut evaluations) = (BTreeSet::new(), 0);
    for pending in ["once"; 16].map(dispatch) {
        let (_, response) = pending.await.unwrap().unwrap();
        evaluations += usize::from(response.eval_id.is_some());
        ids.insert(response.dispatched_job_id);
    }
    assert_eq!((ids.len(), evaluations), (1, 1));

    let first = ids.pop_first().unwrap();
    host.wait_until("the child job is dead", |state| {
        (state.job("default", &first)?.status == JobStatus::Dead).then_some(())
    })
    .await;
    system::collect_garbage(&host.server, &Caller::anonymous()).await.unwrap();
    let state = host.server.state();
    assert_eq!(state.jobs().map(|job| &*job.id).collect::<Vec<_>>(), ["work"]);
    assert_eq!((state.allocations().count(), state.evaluations().count()), (0, 0));
    assert_ne!(dispatch("once").await.unwrap().unwrap().1.dispatched_job_id, first);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_evaluates_no_sysbatch_parent() {
    let host = TestServer::start(|_| ()).await;
    host.register_job(parent_job("everywhere", "sysbatch", "ParameterizedJob", json!({}))).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Complete).await;
    assert_eq!(host.server.state().evaluations().count(), 0);
}
