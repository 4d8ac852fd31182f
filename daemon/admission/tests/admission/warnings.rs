//! Warnings for keys without effect, unresolved references, values that cannot be compared, and capped values.

use nomadd_admission::NoopDriverValidator;
use nomadd_model::{MAX_KILL_TIMEOUT_ATTRIBUTE, Node};
use serde_json::{Value, json};

use crate::{admit_in_cluster, fake_cluster};

const SECOND: i64 = 1_000_000_000;

/// The warnings, in a cluster of one node, for a job whose group and task have the given extra fields.
fn warnings(mut group: Value, mut task: Value) -> String {
    let mut node = Node { name: "n1".into(), datacenter: "dc1".into(), node_pool: "default".into(), ..Node::default() };
    node.attributes.insert("kernel.version".into(), "6.1.0-18-amd64".into());
    node.attributes.insert(MAX_KILL_TIMEOUT_ATTRIBUTE.into(), "1m0s".into());
    node.meta.insert("release".into(), "sid".into());
    let mut cluster = fake_cluster();
    cluster.nodes.push(node);
    (group["Name"], task["Name"], task["Driver"]) = (json!("g"), json!("t"), json!("raw_exec"));
    group["Tasks"] = json!([task]);
    let job = json!({"ID": "x", "Meta": {"owner": "me"}, "TaskGroups": [group]});
    admit_in_cluster(&cluster, &NoopDriverValidator, None, &job).unwrap().warnings.join("\n")
}

#[track_caller]
fn assert_warns(group: Value, task: Value, expected: &str) {
    let text = warnings(group, task);
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}

#[test]
fn ordinary_job_has_no_warnings() {
    let group = json!({
        "Networks": [{"DynamicPorts": [{"Label": "web-ui"}]}],
        "Constraints": [{"LTarget": "${attr.kernel.version}", "Operand": "version", "RTarget": ">= 4.19"}],
    });
    let task = json!({
        "KillTimeout": 60 * SECOND,
        "Env": {"A": "${NOMAD_PORT_web_ui} ${NOMAD_META_OWNER} ${meta.release} ${node.region}", "PATH": "${PATH}:/x"},
        "Config": {"command": "/bin/sh", "args": ["-c", "for i in 1; do echo ${i} ${A} ${B:-c} $${NOMAD_NOPE}; done"]},
    });
    assert_eq!(warnings(group, task), "");
}

#[test]
fn warns_about_unresolved_references_with_the_cause() {
    for (reference, cause) in [
        ("${NOMAD_PORT_http}", "no port has the label \"http\""),
        ("${NOMAD_META_nope}", "no meta block has the key \"nope\""),
        ("${NOMAD_ALOC_ID}", "there is no such variable; did you mean ${NOMAD_ALLOC_ID}?"),
        ("${meta.owner}", "that names node metadata; the job's own is ${NOMAD_META_owner}"),
        ("${attr.nope}", "no node has it"),
        ("${node.name}", "a node has only node.unique.id"),
        ("${secret.db.password}", "there is no secret block named \"db\""),
        ("${B}", "an env block cannot refer to its own variables"),
        ("${UNDEFINED}", "the job does not define it"),
    ] {
        let expected = format!("task \"t\": {reference} in env will stay unresolved: {cause}");
        assert_warns(json!({}), json!({"Env": {"A": reference, "B": "b"}}), &expected);
    }
    let service = json!({"Services": [{"Name": "web", "Tags": ["${NOMAD_TASK_NAME}"]}]});
    assert_warns(service, json!({}), "in service will stay unresolved: only tasks have it");
}

#[test]
fn warns_about_incomparable_values() {
    for (left, operator, right, expected) in [
        ("${meta.release}", "semver", ">= 12.0.0", "on node n1 the value \"sid\" is not a version"),
        ("${attr.kernel.version}", ">=", "4.19", "\"6.1.0-18-amd64\" is not a number"),
        ("${attr.kernel.version}", ">=", "4.19.0", "compared as text"),
        ("attr.kernel.name", "=", "linux", "neither side refers to the node"),
        ("${meta.release}", "=", "a-${meta.b}", "only if it is the whole attribute or value"),
    ] {
        let constraints = json!({"Constraints": [{"LTarget": left, "Operand": operator, "RTarget": right}]});
        assert_warns(constraints, json!({}), expected);
    }
}

#[test]
fn warns_about_a_capped_kill_timeout_and_logs_larger_than_the_disk() {
    assert_warns(json!({}), json!({"KillTimeout": 90 * SECOND}), "kill_timeout 1m30s is capped on 1 of 1 nodes");
    assert_warns(json!({"EphemeralDisk": {"SizeMB": 101}}), json!({}), "can use 200 MB together");
    assert_eq!(warnings(json!({"EphemeralDisk": {"SizeMB": 200}}), json!({})), "");
}

#[test]
fn warns_about_keys_without_effect() {
    let check = json!({"Type": "tcp", "Path": "/health", "Interval": SECOND, "Timeout": SECOND});
    for (group, key) in [
        (json!({"Update": {"Stagger": SECOND}}), "stagger in the update block"),
        (json!({"Networks": [{}, {"DynamicPorts": [{"Label": "a"}]}]}), "a second network block"),
        (
            json!({"Services": [{"Name": "web", "PortLabel": "80", "Checks": [check]}]}),
            "path in a tcp check of service \"web\"",
        ),
    ] {
        assert_warns(group, json!({}), &format!("{key} has no effect"));
    }
    let template = json!({"DestPath": "local/a", "EmbeddedTmpl": "a", "ChangeSignal": "SIGHUP"});
    for (task, key) in [
        (json!({"DispatchPayload": {"File": "in"}}), "dispatch_payload"),
        (json!({"Templates": [template]}), "change_signal of the template for \"local/a\""),
    ] {
        assert_warns(json!({}), task, &format!("{key} has no effect"));
    }
}
