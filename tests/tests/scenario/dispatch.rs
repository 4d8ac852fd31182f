//! Dispatch over HTTP: what reaches the task, Nomad's errors, and a parent that is also periodic.

use nomadd_api::{ApiError, Request};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

use super::jobs;

async fn register(agent: &Agent, name: &str, blocks: &str, script: &str) {
    let text = jobs::batch_hcl(name, 1, script).replacen("group ", &format!("{blocks}\n group "), 1).replacen(
        "driver ",
        "dispatch_payload {\n file = \"in/data\"\n }\n driver ",
        1,
    );
    agent.write_file("job.nomad.hcl", &text);
    agent.ctl(&["job", "run", "job.nomad.hcl"]).await.expect_ok();
}

async fn dispatch(agent: &Agent, path: &str, body: Value) -> Result<Value, (u16, String)> {
    match agent.api().call(Request::post(path).json(&body).unwrap()).await {
        Ok(response) => Ok(response.value),
        Err(ApiError::Status { status, body }) => Err((status, body)),
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn child_gets_its_payload_and_meta_and_a_rejected_dispatch_creates_none() {
    let agent = Agent::dev().await;
    let blocks = "meta {\n greeting = \"hello\"\n }\n parameterized {\n payload = \"required\"\n meta_required = [\"who\"]\n meta_optional = [\"greeting\"]\n }";
    register(
        &agent,
        "greet",
        blocks,
        "echo $NOMAD_META_greeting $NOMAD_META_who $NOMAD_JOB_PARENT_ID; cat local/in/data",
    )
    .await;
    let path = "/v1/job/greet/dispatch";
    for (path, body, message) in [
        ("/v1/job/absent/dispatch", json!({}), "parameterized job not found"),
        (path, json!({}), "Payload is not provided but required by parameterized job"),
        (path, json!({"Payload": "AAAA".repeat(6000)}), "Payload exceeds maximum size; 18000 > 16384"),
        (path, json!({"Payload": "aGk="}), "Dispatch did not provide required meta keys: [who]"),
    ] {
        assert_eq!(dispatch(&agent, path, body).await, Err((500, message.to_owned())));
    }
    assert_eq!(agent.get("/v1/jobs").await.as_array().unwrap().len(), 1);

    let body = json!({"Payload": "aGk=", "Meta": {"who": "you"}, "IdPrefixTemplate": "eu", "Priority": 70});
    let path = "/v1/job/greet/dispatch?idempotency_token=order-1";
    let first = dispatch(&agent, path, body.clone()).await.unwrap();
    let child = first["DispatchedJobID"].as_str().unwrap();
    assert!(child.starts_with("greet/dispatch-eu-"), "{child}");
    let completed = agent
        .wait_for_allocations(child, "the child completes", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "complete")
        })
        .await;
    assert_eq!(
        agent.ctl(&["alloc", "logs", completed[0]["ID"].as_str().unwrap()]).await.expect_ok(),
        "hello you greet\nhi"
    );
    assert_eq!(agent.get(&format!("/v1/job/{child}")).await["Priority"], 70);
    let repeated = dispatch(&agent, path, body).await.unwrap();
    assert_eq!([&repeated["DispatchedJobID"], &repeated["EvalID"]], [child, ""]);
    assert_eq!(agent.get("/v1/job/greet/summary").await["Children"], json!({"Dead": 1, "Pending": 0, "Running": 0}));
}

#[tokio::test(flavor = "multi_thread")]
async fn dispatching_a_periodic_parent_creates_a_periodic_child() {
    let agent = Agent::dev().await;
    register(&agent, "both", "parameterized {}\n periodic {\n crons = [\"* * * * * * *\"]\n }", "true").await;
    let dispatched = dispatch(&agent, "/v1/job/both/dispatch", json!({})).await.unwrap();
    assert_eq!(dispatched["EvalID"], "");
    let launches_path = format!("/v1/jobs?prefix={}/periodic-", dispatched["DispatchedJobID"].as_str().unwrap());
    wait_until("a launched job is dead", || async {
        let launches = agent.get(&launches_path).await;
        if launches[0]["Status"] == "dead" { Ok(()) } else { Err(launches) }
    })
    .await;
    assert_eq!(agent.get("/v1/jobs?prefix=both/periodic-").await, json!([]));
}
