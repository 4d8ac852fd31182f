//! Ephemeral disk migration: between nodes through a server on a drain, within a node on a replacement, and its
//! failures.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_api::Request;
use nomadd_tests::lab::{Host, Lab, LabCluster, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

/// Reads the previous task's data, appends its own for the next, and only then records what it read.
const SCRIPT: &str = "kept=$NOMAD_ALLOC_DIR/data/kept; found=$(cat $kept local/mine 2>/dev/null | tr '\\n' ' '); \
    hostname >>$kept; echo mine-$(hostname) >>local/mine; echo \"$(hostname) finds $found\" >>/tmp/shared/found; \
    exec sleep 100000";

#[test]
fn ephemeral_disk_migrates_or_an_event_reports_the_reason() {
    with_lab(migrate);
}

async fn migrate(lab: Lab) {
    let cluster = LabCluster::form(lab, 3, 2, |_| ()).await;
    let server = &cluster.servers[0];
    let mut job = cluster.job("keeps", "service", 1, SCRIPT);
    job["Job"]["TaskGroups"][0]["EphemeralDisk"] = json!({ "SizeMB": 20, "Migrate": true, "Sticky": true });
    job["Job"]["TaskGroups"][0]["Migrate"] = json!({ "MaxParallel": 1, "HealthCheck": "task_states", "MinHealthyTime": 0, "HealthyDeadline": 60_000_000_000_u64 });
    wait_until("the job is registered", || put(server, "/v1/jobs".to_owned(), job.clone())).await;
    cluster.wait_for_running("keeps", 1).await;
    let (first_id, first_node) = running_allocation(&cluster).await;
    wait_until_recorded(&cluster, &format!("{first_node} finds")).await;

    // A file larger than one chunk of the migration stream, and a symbolic link.
    let data_dir = client_named(&cluster, &first_node).sh(&format!("find /tmp/data -path '*{first_id}/alloc/data'"));
    let data_dir = data_dir.trim();
    client_named(&cluster, &first_node)
        .sh(&format!("head -c 3000000 /dev/urandom >{data_dir}/large && ln -s kept {data_dir}/link"));
    let checksum = client_named(&cluster, &first_node).sh(&format!("sha256sum <{data_dir}/large"));

    drain(&cluster, &first_node).await;
    let (second_id, second_node) = wait_until_replaced(&cluster, &first_id).await;
    assert_ne!(first_node, second_node);
    wait_until_recorded(&cluster, &format!("{second_node} finds {first_node} mine-{first_node}")).await;
    let data_dir = client_named(&cluster, &second_node).sh(&format!("find /tmp/data -path '*{second_id}/alloc/data'"));
    let data_dir = data_dir.trim();
    assert_eq!(
        client_named(&cluster, &second_node).sh(&format!("sha256sum <{data_dir}/large")),
        checksum,
        "the content is unchanged"
    );
    assert_eq!(client_named(&cluster, &second_node).sh(&format!("readlink {data_dir}/link")).trim(), "kept");

    // On the same node the files are moved, not copied.
    let inode = client_named(&cluster, &second_node).sh(&format!("stat -c %i {data_dir}/large"));
    wait_until("the allocation is stopped", || put(server, format!("/v1/allocation/{second_id}/stop"), json!({})))
        .await;
    let (third_id, third_node) = wait_until_replaced(&cluster, &second_id).await;
    assert_eq!(third_node, second_node);
    wait_until_recorded(
        &cluster,
        &format!("{second_node} finds {first_node} {second_node} mine-{first_node} mine-{second_node}"),
    )
    .await;
    let data_dir = client_named(&cluster, &third_node).sh(&format!("find /tmp/data -path '*{third_id}/alloc/data'"));
    let data_dir = data_dir.trim();
    assert_eq!(client_named(&cluster, &third_node).sh(&format!("stat -c %i {data_dir}/large")), inode);

    // Nothing is migrated if the data exceeds the job's disk size, and an event says so.
    client_named(&cluster, &third_node).sh(&format!("head -c 60000000 /dev/zero >{data_dir}/too-much"));
    let first_node_id = node_id(&cluster, &first_node).await;
    wait_until("the first node is eligible again", || {
        put(server, format!("/v1/node/{first_node_id}/drain"), json!({ "DrainSpec": null, "MarkEligible": true }))
    })
    .await;
    drain(&cluster, &third_node).await;
    let (fourth_id, fourth_node) = wait_until_replaced(&cluster, &third_id).await;
    assert_eq!(fourth_node, first_node);
    wait_until_recorded(&cluster, &format!("{first_node} finds \n")).await;
    let reported = wait_until("the event is emitted", || async {
        let allocation = server.get(&format!("/v1/allocation/{fourth_id}")).await?;
        let events = allocation["TaskStates"]["t"]["Events"].to_string();
        if events.contains("could not be migrated") { Ok(events) } else { Err(allocation.to_string()) }
    })
    .await;
    assert!(reported.contains("exceed the ephemeral_disk size"), "{reported}");
    assert!(
        !client_named(&cluster, &fourth_node).sh(&format!("ls -a /tmp/data/alloc/{fourth_id}")).contains(".previous")
    );
}

fn client_named<'a>(cluster: &'a LabCluster, name: &str) -> &'a Host {
    cluster.clients.iter().find(|client| client.name() == name).unwrap()
}

async fn put(server: &Host, path: String, body: Value) -> Result<Value, String> {
    server.call(Request::put(&path).json(&body).unwrap()).await
}

/// The id of the running allocation and the name of its node.
async fn running_allocation(cluster: &LabCluster) -> (String, String) {
    wait_until_replaced(cluster, "").await
}

/// Waits until an allocation other than `old` is running, and `old` is not.
async fn wait_until_replaced(cluster: &LabCluster, old: &str) -> (String, String) {
    wait_until("the replacement runs", || async {
        let stubs = cluster.servers[0].get("/v1/job/keeps/allocations").await?;
        let running: Vec<&Value> =
            stubs.as_array().into_iter().flatten().filter(|stub| stub["ClientStatus"] == "running").collect();
        match running[..] {
            [stub] if stub["ID"] != *old => Ok((json_string(&stub["ID"]), json_string(&stub["NodeName"]))),
            _ => Err(stubs.to_string()),
        }
    })
    .await
}

/// Waits until a task has recorded this text.
async fn wait_until_recorded(cluster: &LabCluster, expected: &str) {
    wait_until("the task has recorded what it found", || async {
        let found = std::fs::read_to_string(cluster.lab.shared_dir().join("found")).unwrap_or_default();
        if found.contains(expected) { Ok(()) } else { Err(format!("{found}; wanted {expected:?}")) }
    })
    .await;
}

async fn node_id(cluster: &LabCluster, name: &str) -> String {
    wait_until("the node is listed", || async {
        let nodes = cluster.servers[0].get("/v1/nodes").await?;
        let found = nodes.as_array().into_iter().flatten().find(|node| node["Name"] == *name);
        found.map(|node| json_string(&node["ID"])).ok_or(nodes.to_string())
    })
    .await
}

async fn drain(cluster: &LabCluster, name: &str) {
    let node = node_id(cluster, name).await;
    let spec = json!({ "DrainSpec": { "Deadline": 60_000_000_000_u64 } });
    wait_until("the node is drained", || put(&cluster.servers[0], format!("/v1/node/{node}/drain"), spec.clone()))
        .await;
}

fn json_string(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
