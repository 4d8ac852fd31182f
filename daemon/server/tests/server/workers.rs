//! Scheduler workers that are reconfigured at run time.

use nomadd_model::{EvaluationId, EvaluationStatus};

use crate::harness::{TestServer, job};

async fn wait_until_processed(host: &TestServer, id: EvaluationId) {
    host.wait_until("the evaluation is processed", |state| state.evaluation(id)?.status.is_terminal().then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_can_be_added_and_run_only_the_enabled_schedulers() {
    let host = TestServer::start(|config| config.num_schedulers = 0).await;
    let service = host.register_job(job("web", |_| ())).await.eval_id;
    let batch = host.register_job(job("report", |job| job["Type"] = "batch".into())).await.eval_id;

    host.server.set_worker_config(2, vec!["batch".to_owned(), "_core".to_owned()]).unwrap();
    wait_until_processed(&host, batch).await;
    assert_eq!(host.server.state().evaluation(service).unwrap().status, EvaluationStatus::Pending);

    host.server.set_worker_config(1, vec!["service".to_owned(), "_core".to_owned()]).unwrap();
    wait_until_processed(&host, service).await;

    let error = host.server.set_worker_config(-1, vec!["_core".to_owned()]).unwrap_err();
    assert_eq!((error.status, error.message.as_str()), (400, "Invalid request"));
    assert_eq!(host.server.worker_config().count, 1);
}
