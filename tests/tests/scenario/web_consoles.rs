//! The API as third-party web consoles use it: lists and blocking queries on them.

use nomadd_api::Request;
use nomadd_tests::Agent;
use serde_json::{Value, json};

use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn blocking_queries_see_version_tags_and_purged_jobs() {
    let agent = Agent::dev().await;
    for seconds in [600, 601] {
        agent.write_file("web.nomad.hcl", &jobs::service_hcl("web", 1, "", &format!("exec sleep {seconds}")));
        agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    }
    let api = agent.api();
    let tag = Request::put("/v1/job/web/versions/first/tag").json(&json!({ "Version": 0 })).unwrap();
    let tag_index = api.call::<Value>(tag).await.unwrap().meta.index;
    let versions = api.call::<Value>(Request::get("/v1/job/web/versions")).await.unwrap();
    assert!(
        versions.meta.index >= tag_index,
        "{} < {tag_index}: a blocking query would miss the tag",
        versions.meta.index
    );

    let list_statuses = async |min_index: u64| {
        let request = Request::get("/v1/jobs/statuses").query("filter", "ID == web").query("index", min_index);
        api.call::<Value>(request).await.unwrap()
    };
    let mut response = list_statuses(0).await;
    assert_eq!(response.value[0]["Name"], "web", "{}", response.value);
    let follow = async {
        while response.value != json!([]) {
            response = list_statuses(response.meta.index).await;
        }
    };
    tokio::join!(follow, async { agent.ctl(&["job", "stop", "-purge", "web"]).await.expect_ok() });
}
