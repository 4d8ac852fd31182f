//! The defaults of Nomad's API client: they leave every golden job of the corpus (job files with their expected JSON)
//! unchanged, and a minimal job gets Nomad's values.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its input has failed")]

use std::path::Path;

use nomadd_model::spec::Job;
use serde_json::{Value, json};

#[test]
fn filling_defaults_leaves_golden_jobs_unchanged() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if !directory.join("manifest.json").exists() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the corpus is required when CI=true");
        println!("skipped: no corpus at {}", directory.display());
        return;
    }
    let read_json =
        |name: &str| -> Value { serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap() };
    let mut count = 0;
    for entry in read_json("manifest.json").as_array().unwrap() {
        let Some(golden) = entry["golden"].as_str() else { continue };
        let golden_job: Job = serde_json::from_value(read_json(golden)).unwrap();
        let mut job = golden_job.clone();
        job.fill_defaults();
        let (mut job, mut golden_job) =
            (serde_json::to_value(&job).unwrap(), serde_json::to_value(&golden_job).unwrap());
        if entry.get("golden_note").is_some() {
            (job, golden_job) = (without_zero_values(&job), without_zero_values(&golden_job));
        }
        let mut paths = Vec::new();
        collect_differences("", &job, &golden_job, &mut paths);
        assert!(paths.is_empty(), "{golden}: {paths:?}");
        count += 1;
    }
    assert_eq!(count, 193);
}

/// Treats null, zero, empty and absent as equal, because some golden files (those with a `golden_note`) come from an
/// older Nomad without later fields.
fn without_zero_values(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(k, v)| (k.clone(), without_zero_values(v)))
            .filter(|(_, v)| {
                !matches!(v, Value::Null | Value::Bool(false))
                    && *v != json!("")
                    && *v != json!({})
                    && *v != json!([])
                    && *v != json!(0)
            })
            .collect(),
        Value::Array(items) => items.iter().map(without_zero_values).collect(),
        other => other.clone(),
    }
}

/// Collects the paths at which two values differ.
fn collect_differences(path: &str, a: &Value, b: &Value, paths: &mut Vec<String>) {
    match (a, b) {
        (Value::Object(x), Value::Object(y)) => {
            let names: std::collections::BTreeSet<_> = x.keys().chain(y.keys()).collect();
            for name in names {
                collect_differences(&format!("{path}.{name}"), &a[name], &b[name], paths);
            }
        }
        (Value::Array(x), Value::Array(y)) if x.len() == y.len() => {
            for (index, (x, y)) in x.iter().zip(y).enumerate() {
                collect_differences(&format!("{path}[{index}]"), x, y, paths);
            }
        }
        _ if a != b => paths.push(format!("{path}: {a} is not {b}")),
        _ => {}
    }
}

fn with_defaults(job: Value) -> Value {
    let mut job: Job = serde_json::from_value(job).unwrap();
    job.fill_defaults();
    let first_pass = serde_json::to_value(&job).unwrap();
    job.fill_defaults();
    assert_eq!(serde_json::to_value(&job).unwrap(), first_pass, "defaults are idempotent");
    first_pass
}

#[test]
fn minimal_service_job_gets_nomads_defaults() {
    let job =
        with_defaults(json!({"ID": "web", "TaskGroups": [{"Name": "g", "Tasks": [{"Name": "t", "Driver": "raw_exec"}],
        "Services": [{"CheckRestart": {"Limit": 3}, "Checks": [{"Type": "tcp"}]}]}]}));
    assert_eq!((&job["Name"], &job["Type"], &job["Priority"]), (&json!("web"), &json!("service"), &json!(50)));
    let group = &job["TaskGroups"][0];
    assert_eq!(group["Update"], job["Update"]);
    assert_eq!(group["Update"]["ProgressDeadline"], json!(600_000_000_000_i64));
    assert_eq!(group["ReschedulePolicy"]["Unlimited"], json!(true));
    assert_eq!(group["Migrate"]["HealthCheck"], json!("checks"));
    assert_eq!(group["Tasks"][0]["RestartPolicy"], group["RestartPolicy"]);
    assert_eq!(group["Tasks"][0]["Resources"]["CPU"], json!(100));
    assert_eq!(group["Services"][0]["Name"], json!("web-g"));
    assert_eq!(group["Services"][0]["Checks"][0]["CheckRestart"]["Grace"], json!(1_000_000_000));
}

#[test]
fn group_overrides_job_settings_and_inherits_the_rest() {
    let job = with_defaults(json!({"ID": "b", "Type": "batch",
        "Update": {"MaxParallel": 4, "Canary": 2}, "Reschedule": {"Attempts": 9}, "Migrate": {"MaxParallel": 7},
        "TaskGroups": [{"Name": "g", "Update": {"MaxParallel": 2}, "ReschedulePolicy": {"Delay": 7_000_000_000_i64},
            "RestartPolicy": {"Attempts": 8}, "Scaling": {"Min": 3, "Max": 9},
            "Tasks": [{"Name": "t", "Resources": {"Cores": 2}, "RestartPolicy": {"Mode": "delay"},
                "Artifacts": [{"GetterSource": "https://h/x/y.txt", "GetterMode": "file"}],
                "Templates": [{"ChangeMode": "signal"}]}]}]}));
    let group = &job["TaskGroups"][0];
    assert_eq!((&group["Count"], &group["Scaling"]["Min"]), (&json!(3), &json!(3)));
    assert_eq!((&group["Update"]["MaxParallel"], &group["Update"]["Canary"]), (&json!(2), &json!(2)));
    assert_eq!(
        (&group["ReschedulePolicy"]["Attempts"], &group["ReschedulePolicy"]["Interval"]),
        (&json!(9), &json!(86_400_000_000_000_i64))
    );
    assert_eq!(job["Reschedule"]["Interval"], Value::Null);
    assert_eq!((&group["Migrate"]["MaxParallel"], &job["Migrate"]["HealthCheck"]), (&json!(7), &Value::Null));
    let task = &group["Tasks"][0];
    assert_eq!((&task["Resources"]["CPU"], &task["Resources"]["Cores"]), (&json!(0), &json!(2)));
    assert_eq!((&task["RestartPolicy"]["Attempts"], &task["RestartPolicy"]["Mode"]), (&json!(8), &json!("delay")));
    assert_eq!(task["Artifacts"][0]["RelativeDest"], json!("local/y.txt"));
    assert_eq!(task["Templates"][0]["ChangeSignal"], json!("SIGHUP"));
}

#[test]
fn rejects_names_over_the_length_limit() {
    let (at_limit, over_limit) = ("x".repeat(1024), "x".repeat(1025));
    let check = |job: Value| serde_json::from_value::<Job>(job).unwrap().check_names().map_err(|error| error.length);
    for job_with in [
        |name: &str| json!({"ID": name}),
        |name: &str| json!({"Update": {"HealthCheck": name}}),
        |name: &str| json!({"TaskGroups": [{"RestartPolicy": {"Mode": name}}]}),
        |name: &str| json!({"TaskGroups": [{"Tasks": [{"Name": name}]}]}),
        |name: &str| json!({"TaskGroups": [{"Services": [{"Name": name}]}]}),
    ] {
        assert_eq!(
            (check(job_with(&at_limit)), check(job_with(&over_limit))),
            (Ok(()), Err(1025)),
            "{}",
            job_with("x")
        );
    }
    assert_eq!(check(json!({"Meta": {"text": over_limit}})), Ok(()));
}
