//! Admission against recorded Nomad responses, and against every job of the corpus.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot read its input")]

mod rules;
mod warnings;

use std::path::Path;

use nomadd_admission::{
    AdmissionContext, AdmissionError, Admitted, Drivers, Limits, NoDrivers, ScopeLookup, admit, warning_text,
};
use nomadd_model::{Job, Namespace, Node, NodePool, SchedulerConfiguration, Time, spec};
use serde_json::{Value, json};

struct Cluster {
    namespaces: Vec<Namespace>,
    pools: Vec<NodePool>,
    nodes: Vec<Node>,
    scheduler: SchedulerConfiguration,
}

impl ScopeLookup for Cluster {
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

fn cluster() -> Cluster {
    let namespace = |value: Value| serde_json::from_value(value).unwrap();
    Cluster {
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

fn admit_in(
    cluster: &Cluster,
    drivers: &dyn Drivers,
    existing: Option<&Job>,
    job: &Value,
) -> Result<Admitted, AdmissionError> {
    let submitted: spec::Job = serde_json::from_value(job.clone()).unwrap();
    admit(
        submitted,
        &AdmissionContext {
            region: "global",
            namespace: "default",
            limits: Limits::default(),
            scheduler: &cluster.scheduler,
            scope: cluster,
            drivers,
            existing,
            now: Time(1_795_230_658_775_099_746),
        },
    )
}

fn admitted(job: &Value) -> Result<Admitted, AdmissionError> {
    admit_in(&cluster(), &NoDrivers, None, job)
}

fn error(job: &Value) -> String {
    admitted(job).unwrap_err().to_string()
}

fn exchange(path: &str) -> Option<(Value, String)> {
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
fn recorded_refusals_have_the_recorded_texts() {
    for path in ["jobs/register-invalid.http", "plan/plan-type-change.http"] {
        let Some((request, response)) = exchange(path) else { return };
        let mut job = request["Job"].clone();
        // Remove the recorded job's template, which is validated separately here and would add an error.
        if let Some(task) = job.pointer_mut("/TaskGroups/0/Tasks/0") {
            task["Templates"] = Value::Null;
        }
        assert_eq!(error(&job), response, "{path}");
    }
    let Some((request, response)) = exchange("jobs/validate-invalid.http") else { return };
    let response: Value = serde_json::from_str(&response).unwrap();
    let refused = admitted(&request["Job"]).unwrap_err();
    assert_eq!(refused.to_string(), response["Error"]);
    assert_eq!(json!(refused.errors), response["ValidationErrors"]);
}

#[test]
fn an_admitted_job_matches_nomads_response() {
    let (Some((_, parsed)), Some((_, read))) = (exchange("jobs/parse.http"), exchange("job/read.http")) else { return };
    let mut read: Value = serde_json::from_str(&read).unwrap();
    let Admitted { job, warnings } = admitted(&serde_json::from_str(&parsed).unwrap()).unwrap();
    for name in ["CreateIndex", "JobModifyIndex", "ModifyIndex"] {
        read[name] = json!(0);
    }
    read["Status"] = json!("pending");
    assert_eq!(serde_json::to_value(&job).unwrap(), read);
    assert_eq!(
        warning_text(&warnings),
        "1 warning:\n\n* group \"g\" defines services, but neither the group nor any of its tasks have shutdown_delay set"
    );
    let again = admitted(&serde_json::to_value(&job).unwrap()).unwrap();
    assert_eq!(again.job, job, "resubmitting an admitted job should not change it");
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
        match admitted(&read(golden)) {
            Ok(admitted) => {
                accepted += 1;
                assert_eq!(
                    self::admitted(&serde_json::to_value(&admitted.job).unwrap()).unwrap().job,
                    admitted.job,
                    "{golden}"
                );
            }
            Err(refused) => assert!(refused.errors.iter().all(|error| error.len() > 8), "{golden}: {refused}"),
        }
    }
    assert!(accepted >= 40, "only {accepted} jobs were admitted");
}

/// Replaces every number or every string of a job with an extreme value.
fn extreme(value: &Value, to: &Value) -> Value {
    match value {
        Value::Number(_) if to.is_number() => to.clone(),
        Value::String(_) if to.is_string() => to.clone(),
        Value::Array(items) => items.iter().map(|item| extreme(item, to)).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, field)| {
                let kept = matches!(name.as_str(), "Type" | "Policy" | "Config");
                (name.clone(), if kept { field.clone() } else { extreme(field, to) })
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
    let cluster = cluster();
    let mut tried = 0;
    for golden in read("manifest.json").as_array().unwrap().iter().filter_map(|entry| entry["golden"].as_str()) {
        let golden = read(golden);
        let plain = nomadd_model::canonicalize::canonicalize(
            serde_json::from_value(golden.clone()).unwrap(),
            &nomadd_model::canonicalize::Settings::default(),
        )
        .unwrap();
        for to in [json!(i64::MAX), json!(i64::MIN), json!(-1), json!(0), json!(1), json!(""), json!("\u{0}/..${")] {
            let Ok(submitted) = serde_json::from_value::<spec::Job>(extreme(&golden, &to)) else { continue };
            let job = serde_json::to_value(&submitted).unwrap();
            if let Err(refused) = admit_in(&cluster, &NoDrivers, Some(&plain), &job) {
                assert!(!refused.errors.is_empty());
            }
            tried += 1;
        }
    }
    assert!(tried > 900, "only {tried} were tried");
}
