//! Job diffs match every recorded plan, and equal jobs have an empty diff.
//!
//! `peer` reads HTTP exchanges recorded from real Nomad. The corpus is a set of job files with their golden JSON.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its input has failed")]

#[path = "support/peer.rs"]
mod peer;

use std::path::Path;

use nomadd_model::canonicalize::{JobDefaults, canonicalize};
use nomadd_model::diff::{Detail, annotate, diff};
use nomadd_model::{Job, JobDiff, PlanAnnotations};
use serde_json::{Value, json};

fn job_with_defaults(submitted: &Value) -> Job {
    canonicalize(serde_json::from_value(submitted.clone()).unwrap(), &JobDefaults::default()).unwrap()
}

/// Returns the computed diff of a recorded plan against `base`, and the recorded diff.
fn planned_diff(base: &Job, path: &str) -> Option<(Value, Value)> {
    let (request, response) = peer::read_exchange(path)?;
    let annotations: PlanAnnotations = serde_json::from_value(response["Annotations"].clone()).unwrap();
    let mut diff = diff(Some(base), Some(&job_with_defaults(&request["Job"])), Detail::Context);
    annotate(&mut diff, Some(&annotations));
    Some((serde_json::to_value(&diff).unwrap(), response["Diff"].clone()))
}

#[test]
fn plan_diffs_match_the_recordings() {
    let Some((mut request, _)) = peer::read_exchange("plan/plan-priority.http") else { return };
    request["Job"]["Priority"] = Value::Null;
    let base = job_with_defaults(&request["Job"]);
    for name in [
        "constraint-added",
        "count",
        "datacenters",
        "driver-args",
        "env-added",
        "ephemeral-disk",
        "group-added",
        "group-meta",
        "kill-timeout",
        "meta-added",
        "port-added",
        "priority",
        "resources-cpu",
        "service-tags",
        "task-meta",
        "update-block",
    ] {
        let (actual, recorded) = planned_diff(&base, &format!("plan/plan-{name}.http")).unwrap();
        assert_eq!(actual, recorded, "{name}");
    }
    let (request, _) = peer::read_exchange("job/plan-nochange.http").unwrap();
    let base = job_with_defaults(&request["Job"]);
    for name in ["nochange", "count", "destructive"] {
        let (actual, recorded) = planned_diff(&base, &format!("job/plan-{name}.http")).unwrap();
        assert_eq!(actual, recorded, "{name}");
    }
}

#[test]
fn version_diffs_match_the_recordings() {
    let Some((_, response)) = peer::read_exchange("job/versions-diffs-three.http") else { return };
    let versions: Vec<Job> = serde_json::from_value(response["Versions"].clone()).unwrap();
    let diffs: Vec<JobDiff> =
        versions.windows(2).map(|pair| diff(Some(&pair[1]), Some(&pair[0]), Detail::Context)).collect();
    assert_eq!(serde_json::to_value(&diffs).unwrap(), response["Diffs"]);
}

#[test]
fn golden_jobs_diff_as_unchanged_added_or_deleted() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if !directory.join("manifest.json").exists() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the corpus is required when CI=true");
        println!("skipped: no corpus at {}", directory.display());
        return;
    }
    let read_json =
        |name: &str| -> Value { serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap() };
    let mut previous: Option<Job> = None;
    for golden in read_json("manifest.json").as_array().unwrap().iter().filter_map(|entry| entry["golden"].as_str()) {
        let job = job_with_defaults(&read_json(golden));
        let unchanged = diff(Some(&job), Some(&job), Detail::Context);
        assert_eq!(
            (unchanged.kind.as_str(), unchanged.fields.len(), unchanged.objects.len()),
            ("None", 0, 0),
            "{golden}"
        );
        assert!(unchanged.task_groups.iter().all(|group| group.kind == "None"), "{golden}");
        let mut added = diff(None, Some(&job), Detail::Context);
        let deleted = diff(Some(&job), None, Detail::Changed);
        assert_eq!((added.kind.as_str(), deleted.kind.as_str()), ("Added", "Deleted"), "{golden}");
        annotate(&mut added, None);
        for task in added.task_groups.iter().flat_map(|group| &group.tasks) {
            assert_eq!(task.annotations, ["forces create"], "{golden}");
        }
        if let Some(previous) = previous {
            // Groups are matched by name, so both directions list the same groups.
            let forward = diff(Some(&previous), Some(&job), Detail::Context);
            let backward = diff(Some(&job), Some(&previous), Detail::Context);
            let names = |diff: &JobDiff| diff.task_groups.iter().map(|group| group.name.clone()).collect::<Vec<_>>();
            assert_eq!(names(&forward), names(&backward), "{golden}");
        }
        previous = Some(job);
    }
}

fn job_with(change: impl FnOnce(&mut Value)) -> Job {
    let mut job = json!({"ID": "j", "TaskGroups": [{"Name": "g", "Count": 2, "Services": [
        {"Name": "a", "PortLabel": "p", "Checks": [{"Name": "c", "Type": "http", "Path": "/", "Header": {"H": ["1"]}}]},
        {"Name": "b", "PortLabel": "p"}],
        "Tasks": [{"Name": "t", "Driver": "raw_exec", "Config": {"command": "x", "map": [{"k": 1}]}}]}]});
    change(&mut job);
    job_with_defaults(&job)
}

type NamesAndTypes = Vec<(String, String)>;

/// Applies a change and returns the (name, type) of the group's and the task's changed fields and objects, and the
/// task's annotations.
fn diff_after(change: impl FnOnce(&mut Value)) -> (NamesAndTypes, NamesAndTypes, Vec<String>) {
    let mut diff = diff(Some(&job_with(|_| {})), Some(&job_with(change)), Detail::Changed);
    annotate(&mut diff, None);
    let group = &diff.task_groups[0];
    let task = &group.tasks[0];
    let pairs = |fields: &[nomadd_model::FieldDiff], objects: &[nomadd_model::ObjectDiff]| {
        let fields = fields.iter().map(|field| (field.name.clone(), field.kind.clone()));
        fields.chain(objects.iter().map(|object| (object.name.clone(), object.kind.clone()))).collect()
    };
    (pairs(&group.fields, &group.objects), pairs(&task.fields, &task.objects), task.annotations.clone())
}

fn single_change(name: &str, kind: &str) -> Vec<(String, String)> {
    vec![(name.into(), kind.into())]
}

#[test]
fn changes_are_reported_in_their_block_and_annotated() {
    let no_changes: Vec<(String, String)> = Vec::new();
    let (group, task, annotations) = diff_after(|job| job["TaskGroups"][0]["Tasks"][0]["KillSignal"] = json!("SIGINT"));
    assert_eq!((group, task), (no_changes.clone(), single_change("KillSignal", "Added")));
    assert_eq!(annotations, ["forces create/destroy update"]);
    let (_, task, annotations) =
        diff_after(|job| job["TaskGroups"][0]["Tasks"][0]["LogConfig"] = json!({"MaxFiles": 3}));
    assert_eq!(
        (task, annotations),
        (single_change("LogConfig", "Edited"), vec!["forces create/destroy update".to_owned()])
    );
    let (_, task, annotations) =
        diff_after(|job| job["TaskGroups"][0]["Tasks"][0]["RestartPolicy"] = json!({"Attempts": 9}));
    assert_eq!(
        (task, annotations),
        (single_change("RestartPolicy", "Edited"), vec!["forces in-place update".to_owned()])
    );
    let (_, task, _) = diff_after(|job| job["TaskGroups"][0]["Tasks"][0]["Config"]["map"][0]["k"] = json!(2));
    assert_eq!(task, single_change("Config", "Edited"));
    let (_, task, _) = diff_after(|job| job["TaskGroups"][0]["Tasks"][0]["Config"]["more"] = json!(true));
    assert_eq!(task, single_change("Config", "Edited"), "adding a key marks the config as edited");
    let (group, task, annotations) =
        diff_after(|job| job["TaskGroups"][0]["Services"][0]["Checks"][0]["Header"] = json!({}));
    assert_eq!((group, task, annotations), (single_change("Service", "Edited"), no_changes.clone(), Vec::new()));
    let (group, ..) = diff_after(|job| job["TaskGroups"][0]["Services"][1]["Name"] = json!("z"));
    assert_eq!(group, [single_change("Service", "Added"), single_change("Service", "Deleted")].concat());
    let (group, ..) = diff_after(|job| job["TaskGroups"][0]["Scaling"] = json!({"Max": 4}));
    assert_eq!(group, single_change("Scaling", "Added"));
    let (group, ..) = diff_after(|job| job["TaskGroups"][0]["Volumes"] = json!({"v": {"Name": "v", "Source": "s"}}));
    assert_eq!(group, single_change("Volume", "Added"));
}

#[test]
fn deleting_a_group_deletes_its_tasks() {
    let without_group = job_with(|job| job["TaskGroups"] = json!([]));
    let mut diff = diff(Some(&job_with(|_| {})), Some(&without_group), Detail::Changed);
    annotate(&mut diff, None);
    let group = &diff.task_groups[0];
    assert_eq!(group.kind, "Deleted");
    assert_eq!(group.tasks[0].annotations, ["forces destroy"]);
    let count = group.fields.iter().find(|field| field.name == "Count").unwrap();
    assert_eq!(
        (count.old.as_str(), count.new.as_str(), count.annotations.as_slice()),
        ("2", "", &["forces destroy".to_owned()][..])
    );
}
