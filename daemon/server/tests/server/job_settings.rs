//! Server settings that bound jobs and searches, and the source of job versions that the server creates.

use nomadd_model::{FuzzySearchRequest, JobRegisterRequest, JobSubmission, ScalingRequest};
use nomadd_server::config::SearchConfig;
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, search};

use crate::harness::{TestServer, job};

fn scale_to(count: i64) -> ScalingRequest {
    let target = [("Group".to_owned(), "g".to_owned())].into();
    ScalingRequest { count: Some(count), target, ..ScalingRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_max_count_bounds_registration_and_scaling() {
    let host = TestServer::start(|config| (config.job_max_count, config.num_schedulers) = (60_000, 0)).await;
    let with_count = |count: i64| Some(job("web", |job| job["TaskGroups"][0]["Count"] = count.into()));
    let request = |count| JobRegisterRequest { job: with_count(count), ..JobRegisterRequest::default() };
    let (server, caller) = (&host.server, &Caller::anonymous());
    jobs::register(server, caller, request(55_000)).await.unwrap();
    jobs::scale(server, caller, "default", "web", scale_to(60_000)).await.unwrap();
    let register_error = jobs::register(server, caller, request(60_001)).await.unwrap_err();
    let scale_error = jobs::scale(server, caller, "default", "web", scale_to(60_001)).await.unwrap_err();
    for error in [register_error, scale_error] {
        assert!(error.message.contains("job_max_count: 60001 > 60000"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_start_and_scale_keep_the_source_and_a_changed_job_does_not() {
    let host = TestServer::start(|config| config.num_schedulers = 0).await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let submission = Some(JobSubmission { source: "job \"web\" {}".to_owned(), ..JobSubmission::default() });
    let request = JobRegisterRequest { job: Some(job("web", |_| ())), submission, ..JobRegisterRequest::default() };
    jobs::register(server, caller, request).await.unwrap();
    jobs::deregister(server, caller, "default", "web", StopOptions::default()).await.unwrap();
    host.register_job(job("web", |_| ())).await;
    jobs::scale(server, caller, "default", "web", scale_to(2)).await.unwrap();
    host.register_job(job("web", |job| job["Priority"] = 60.into())).await;
    let state = server.state();
    assert_eq!(state.job("default", "web").unwrap().version, 4);
    let has_source = [0, 1, 2, 3, 4].map(|version| state.job_submission("default", "web", version).is_some());
    assert_eq!(has_source, [true, true, true, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn fuzzy_search_follows_the_search_block() {
    let host = TestServer::start(|_| ()).await;
    for id in ["web-1", "web-2"] {
        host.register_job(job(id, |_| ())).await;
    }
    let request = FuzzySearchRequest { text: "web".into(), context: "jobs".into(), ..FuzzySearchRequest::default() };
    let search = |config| search::fuzzy_with_config(&config, &host.server.state(), "default", &request, &|_| true);
    let limited = search(SearchConfig { limit_results: 1, ..SearchConfig::default() }).unwrap();
    assert_eq!((limited.matches["jobs"].len(), limited.truncations["jobs"]), (1, true));
    assert!(search(SearchConfig { min_term_length: 4, ..SearchConfig::default() }).is_err());
    assert!(search(SearchConfig { fuzzy_enabled: false, ..SearchConfig::default() }).is_err());
}
