//! The canonical job (as servers store it, with all defaults) matches Nomad's response for a submitted one, and
//! converting back and forth loses nothing.
//!
//! `peer` reads HTTP exchanges recorded from real Nomad. The corpus is a set of job files with their golden JSON.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its input has failed")]

#[path = "support/peer.rs"]
mod peer;

use std::path::Path;

use nomadd_model::canonicalize::{CanonicalizeError, JobDefaults, canonicalize};
use nomadd_model::{Duration, Job, UpdateStrategy, spec};
use serde_json::{Value, json};

#[test]
fn parsed_job_canonicalizes_to_nomads_response() {
    let (Some((_, parsed)), Some((_, mut recorded))) =
        (peer::read_exchange("jobs/parse.http"), peer::read_exchange("job/read.http"))
    else {
        return;
    };
    let job = canonicalize(serde_json::from_value(parsed).unwrap(), &JobDefaults::default()).unwrap();
    // Ignore the fields that servers set at registration, and the implied constraints that they add.
    for name in ["CreateIndex", "JobModifyIndex", "ModifyIndex", "SubmitTime"] {
        recorded[name] = json!(0);
    }
    recorded["Status"] = json!("pending");
    recorded["TaskGroups"][0]["Constraints"] = Value::Null;
    assert_eq!(serde_json::to_value(&job).unwrap(), recorded);
}

#[test]
fn resubmitting_a_canonical_job_leaves_it_unchanged() {
    for path in ["job/read.http", "job/read-periodic.http"] {
        let Some((_, recorded)) = peer::read_exchange(path) else { return };
        let job = canonicalize(serde_json::from_value(recorded.clone()).unwrap(), &JobDefaults::default()).unwrap();
        assert_eq!(serde_json::to_value(&job).unwrap(), recorded, "{path}");
    }
}

#[test]
fn golden_jobs_round_trip_through_spec_api_and_storage() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/corpus/jobs");
    if !directory.join("manifest.json").exists() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the corpus is required when CI=true");
        println!("skipped: no corpus at {}", directory.display());
        return;
    }
    let read_json =
        |name: &str| -> Value { serde_json::from_slice(&std::fs::read(directory.join(name)).unwrap()).unwrap() };
    let mut count = 0;
    for golden in read_json("manifest.json").as_array().unwrap().iter().filter_map(|entry| entry["golden"].as_str()) {
        let submitted: spec::Job = serde_json::from_value(read_json(golden)).unwrap();
        let job = canonicalize(submitted, &JobDefaults::default()).unwrap();
        let round_tripped = canonicalize(spec::Job::from(&job), &JobDefaults::default()).unwrap();
        assert!(job == round_tripped, "{golden}: round trip through the submitted form");
        let via_api: spec::Job = serde_json::from_slice(&serde_json::to_vec(&job).unwrap()).unwrap();
        assert!(job == canonicalize(via_api, &JobDefaults::default()).unwrap(), "{golden}: through the API");
        let stored: Job = rmp_serde::from_slice(&rmp_serde::to_vec_named(&job).unwrap()).unwrap();
        assert!(job == stored, "{golden}: stored");
        count += 1;
    }
    assert_eq!(count, 193);
}

fn canonical_job(job: Value) -> Job {
    let defaults =
        JobDefaults { region: "north".into(), namespace: "apps".into(), node_pool: "big".into(), priority: 40 };
    canonicalize(serde_json::from_value(job).unwrap(), &defaults).unwrap()
}

#[test]
fn server_defaults_fill_omitted_fields() {
    let job = canonical_job(json!({"ID": "a", "Region": "global", "Type": "batch", "ParameterizedJob": {}}));
    assert_eq!((&*job.region, &*job.namespace, &*job.node_pool, job.priority), ("north", "apps", "big", 40));
    assert_eq!(job.datacenters, ["*"]);
    assert_eq!(job.parameterized_job.unwrap().payload, "optional");
    let job = canonical_job(json!({"ID": "a", "Region": "south", "Namespace": "n", "NodePool": "p", "Priority": 7}));
    assert_eq!((&*job.region, &*job.namespace, &*job.node_pool, job.priority), ("south", "n", "p", 7));
}

#[test]
fn names_targets_and_tasks_are_filled_in_from_the_enclosing_block() {
    let job = canonical_job(json!({"ID": "a", "TaskGroups": [{"Name": "g", "Count": 2, "Scaling": {"Max": 5},
        "Services": [{"Name": "${BASE}-x", "Checks": [{"Type": "tcp"}]}],
        "Tasks": [{"Name": "t", "ScalingPolicies": [{"Type": "vertical_cpu", "Max": 9}],
            "Services": [{"Name": "${JOB}.${TASKGROUP}.${TASK}", "Provider": "nomad", "Checks": [{}]}]}]}]}));
    let group = &job.task_groups[0];
    assert_eq!(group.services[0].name, "a-g-group-x");
    assert_eq!(group.services[0].checks[0].name, "service: \"a-g-group-x\" check");
    assert_eq!(&*group.services[0].namespace, "default");
    let service = &group.tasks[0].services[0];
    assert_eq!((service.name.as_str(), &*service.namespace, service.task_name.as_str()), ("a.g.t", "apps", "t"));
    assert_eq!(service.checks[0].task_name, "t");
    let scaling = group.scaling.as_ref().unwrap();
    assert_eq!((scaling.min, scaling.max, scaling.kind.as_str()), (2, 5, "horizontal"));
    assert_eq!(json!(scaling.target), json!({"Namespace": "apps", "Job": "a", "Group": "g"}));
    assert_eq!(group.tasks[0].scaling_policies[0].target["Task"], "t");
}

#[test]
fn zero_max_parallel_clears_the_job_level_update_block() {
    let job = canonical_job(json!({"ID": "a", "Update": {"MaxParallel": 0}, "TaskGroups": [{"Name": "g"}]}));
    assert_eq!(job.update, Some(UpdateStrategy::default()));
    let group = job.task_groups[0].update.as_ref().unwrap();
    assert_eq!((group.max_parallel, group.stagger), (0, Duration::from_secs(30)));
}

#[test]
fn only_an_unknown_job_type_is_rejected() {
    let submitted = spec::Job { kind: Some("cron".into()), ..spec::Job::default() };
    assert_eq!(canonicalize(submitted, &JobDefaults::default()), Err(CanonicalizeError::JobType("cron".into())));
    assert!(canonicalize(spec::Job::default(), &JobDefaults::default()).is_ok());
}

#[test]
fn nested_references_in_service_names_have_bounded_expansion() {
    let job = canonical_job(
        json!({"ID": "a", "Name": "${TASKGROUP}".repeat(20), "TaskGroups": [{"Name": "${TASK}".repeat(30),
        "Services": [{"Name": "${JOB}".repeat(40)}]}]}),
    );
    let name = &job.task_groups[0].services[0].name;
    assert!((64..4096).contains(&name.len()), "{name}");
}
