//! Tests admission against recorded Nomad responses, and against a corpus of real job files. Both are outside the
//! repository. The golden file of a corpus job is that job in the API's JSON.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot read its input")]

mod rules;
mod warnings;

use std::path::Path;

use nomadd_admission::{
    AdmissionContext, AdmissionError, AdmittedJob, ClusterLookup, DriverValidator, Limits, NoopDriverValidator, admit,
    warning_text,
};
use nomadd_model::{Job, Namespace, Node, NodePool, SchedulerConfiguration, Time, spec};
use serde_json::{Value, json};

struct FakeCluster {
    namespaces: Vec<Namespace>,
    pools: Vec<NodePool>,
    nodes: Vec<Node>,
    scheduler: SchedulerConfiguration,
}

impl ClusterLookup for FakeCluster {
    fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.namespaces.iter().find(|namespace| namespace.name == name)
    }
    fn node_pool(&self, name: &str) -> Option<&NodePool> {
        self.pools.iter().find(|pool| pool.name == name)
    }
    fn nodes(&self) -> Vec<&Node> {
        self.nodes.iter().collect()
    }
}

fn fake_cluster() -> FakeCluster {
    let namespace = |value: Value| serde_json::from_value(value).unwrap();
    FakeCluster {
        namespaces: vec![
            namespace(json!({"Name": "default"})),
            namespace(json!({"Name": "team-b", "Capabilities": {"DisabledTaskDrivers": ["docker"]},
                "NodePoolConfiguration": {"Default": "gpu"}})),
        ],
        pools: ["default", "gpu"].map(|name| NodePool { name: name.into(), ..NodePool::default() }).into(),
        nodes: Vec::new(),
        scheduler: SchedulerConfiguration::default(),
    }
}

fn admit_in_cluster(
    cluster: &FakeCluster,
    drivers: &dyn DriverValidator,
    existing_job: Option<&Job>,
    job: &Value,
) -> Result<AdmittedJob, AdmissionError> {
    let submitted: spec::Job = serde_json::from_value(job.clone()).unwrap();
    admit(
        submitted,
        &AdmissionContext {
            region: "global",
            namespace: "default",
            limits: Limits::default(),
            scheduler: &cluster.scheduler,
            cluster_lookup: cluster,
            drivers,
            existing_job,
            now: Time(1_795_230_658_775_099_746),
        },
    )
}

fn try_admit(job: &Value) -> Result<AdmittedJob, AdmissionError> {
    admit_in_cluster(&fake_cluster(), &NoopDriverValidator, None, job)
}

fn admission_error(job: &Value) -> String {
    try_admit(job).unwrap_err().to_string()
}

fn recorded_exchange(path: &str) -> Option<(Value, String)> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/peer/http").join(path);
    let Ok(text) = std::fs::read_to_string(&file) else {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "required when CI=true: {}", file.display());
        println!("skipped: no {}", file.display());
        return None;
    };
    let request: String = text.lines().filter_map(|line| line.strip_prefix("> ")).collect::<Vec<_>>().join("\n");
    let response = text.split_once("\nHTTP/1.1").unwrap().1.split_once("\n\n").unwrap().1;
    Some((serde_json::from_str(&request).unwrap_or_default(), response.to_owned()))
}

#[test]
fn rejection_messages_match_nomads_responses() {
    for path in ["jobs/register-invalid.http", "plan/plan-type-change.http"] {
        let Some((request, response)) = recorded_exchange(path) else { return };
        let mut job = request["Job"].clone();
        // Remove the recorded job's template, which is validated separately here and would add an error.
        if let Some(task) = job.pointer_mut("/TaskGroups/0/Tasks/0") {
            task["Templates"] = Value::Null;
        }
        assert_eq!(admission_error(&job), response, "{path}");
    }
    let Some((request, response)) = recorded_exchange("jobs/validate-invalid.http") else { return };
    let response: Value = serde_json::from_str(&response).unwrap();
    let rejection = try_admit(&request["Job"]).unwrap_err();
    assert_eq!(rejection.to_string(), response["Error"]);
    assert_eq!(json!(rejection.errors), response["ValidationErrors"]);
}

#[test]
fn an_admitted_job_matches_nomads_response() {
    let (Some((_, parsed)), Some((_, recorded))) =
        (recorded_exchange("jobs/parse.http"), recorded_exchange("job/read.http"))
    else {
        return;
    };
    let mut recorded: Value = serde_json::from_str(&recorded).unwrap();
    let AdmittedJob { job, warnings } = try_admit(&serde_json::from_str(&parsed).unwrap()).unwrap();
    for name in ["CreateIndex", "JobModifyIndex", "ModifyIndex"] {
        recorded[name] = json!(0);
    }
    recorded["Status"] = json!("pending");
    assert_eq!(serde_json::to_value(&job).unwrap(), recorded);
    assert_eq!(
        warning_text(&warnings),
        "1 warning:\n\n* group \"g\" defines services, but neither the group nor any of its tasks have shutdown_delay set"
    );
    let resubmitted = try_admit(&serde_json::to_value(&job).unwrap()).unwrap();
    assert_eq!(resubmitted.job, job, "resubmitting an admitted job should not change it");
}

#[test]
fn every_corpus_job_is_admitted_or_rejected_with_messages() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if !directory.join("manifest.json").exists() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the corpus is required when CI=true");
        println!("skipped: no corpus at {}", directory.display());
        return;
    }
    let read = |name: &str| -> Value { serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap() };
    let mut accepted = 0;
    for golden in read("manifest.json").as_array().unwrap().iter().filter_map(|entry| entry["golden"].as_str()) {
        match try_admit(&read(golden)) {
            Ok(admitted) => {
                accepted += 1;
                assert_eq!(
                    try_admit(&serde_json::to_value(&admitted.job).unwrap()).unwrap().job,
                    admitted.job,
                    "{golden}"
                );
            }
            Err(rejection) => assert!(rejection.errors.iter().all(|error| error.len() > 8), "{golden}: {rejection}"),
        }
    }
    assert!(accepted >= 40, "only {accepted} jobs were admitted");
}

/// Replaces every number or every string of a job with an extreme value.
fn with_extreme_values(value: &Value, replacement: &Value) -> Value {
    match value {
        Value::Number(_) if replacement.is_number() => replacement.clone(),
        Value::String(_) if replacement.is_string() => replacement.clone(),
        Value::Array(items) => items.iter().map(|item| with_extreme_values(item, replacement)).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| {
                let is_preserved = matches!(name.as_str(), "Type" | "Policy" | "Config");
                (name.clone(), if is_preserved { field.clone() } else { with_extreme_values(field, replacement) })
            })
            .collect(),
        other => other.clone(),
    }
}

#[test]
fn extreme_values_never_panic() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if !directory.join("manifest.json").exists() {
        println!("skipped: no corpus at {}", directory.display());
        return;
    }
    let read = |name: &str| -> Value { serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap() };
    let cluster = fake_cluster();
    let mut tried = 0;
    for golden in read("manifest.json").as_array().unwrap().iter().filter_map(|entry| entry["golden"].as_str()) {
        let golden = read(golden);
        let canonical = nomadd_model::canonicalize::canonicalize(
            serde_json::from_value(golden.clone()).unwrap(),
            &nomadd_model::canonicalize::JobDefaults::default(),
        )
        .unwrap();
        for replacement in
            [json!(i64::MAX), json!(i64::MIN), json!(-1), json!(0), json!(1), json!(""), json!("\u{0}/..${")]
        {
            let Ok(submitted) = serde_json::from_value::<spec::Job>(with_extreme_values(&golden, &replacement)) else {
                continue;
            };
            let job = serde_json::to_value(&submitted).unwrap();
            if let Err(rejection) = admit_in_cluster(&cluster, &NoopDriverValidator, Some(&canonical), &job) {
                assert!(!rejection.errors.is_empty());
            }
            tried += 1;
        }
    }
    assert!(tried > 900, "only {tried} were tried");
}
