//! Validates job-level fields, and then each group.

use std::collections::BTreeMap;

use nomadd_model::{Job, JobType, SharedStr};

use crate::problems::Problems;
use crate::{AdmissionContext, batch, constraint, dependency, group, namespace};

pub(crate) fn check(job: &Job, unknown_type: Option<&str>, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    problems.push_if(job.region.is_empty(), "Missing job region");
    match &*job.id {
        "" => problems.push("Missing job ID"),
        id if id.contains(' ') => problems.push("Job ID contains a space"),
        id if id.contains('\0') => problems.push("Job ID contains a null character"),
        _ => {}
    }
    match &*job.name {
        "" => problems.push("Missing job name"),
        name if name.contains('\0') => problems.push("Job Name contains a null character"),
        _ => {}
    }
    problems.push_if(job.namespace.is_empty(), "Job must be in a namespace");
    match unknown_type {
        Some("") => problems.push("Missing job type"),
        Some(kind) => problems.push(format!("Invalid job type: {kind:?}")),
        None => {}
    }
    if let Some(existing) = context.existing_job.filter(|found| found.kind != job.kind && unknown_type.is_none()) {
        problems.push(format!(
            "cannot update job from type {:?} to {:?}: give this one another ID, or remove the old one first (nomadctl job stop -purge)",
            existing.kind.as_str(),
            job.kind.as_str()
        ));
    }
    problems.push_if(job.datacenters.is_empty() && job.multiregion.is_none(), "Missing job datacenters");
    problems.push_if(
        job.datacenters.iter().any(|datacenter| datacenter.is_empty()),
        "Job datacenter must be non-empty string",
    );
    problems.push_if(job.task_groups.is_empty(), "Missing job task groups");
    problems.extend(constraint::check_constraints(&job.constraints));
    problems.extend(constraint::check_affinities(&job.affinities, job.kind));
    problems.extend(constraint::check_spreads(&job.spreads, job.kind));
    problems.extend(batch::check(job, context.existing_job));
    problems.extend(dependency::check(job));
    problems.extend(check_group_fields(job));
    for group in &job.task_groups {
        problems.push_nested(
            format_args!("Task group {} validation failed", group.name),
            group::check(group, job, context),
        );
    }
    problems.extend(check_submission(job, context));
    problems.extend(namespace::check(job, context));
    problems
}

/// Checks the names, counts and shutdown delays of groups.
fn check_group_fields(job: &Job) -> Problems {
    let mut problems = Problems::default();
    let mut seen: BTreeMap<&SharedStr, usize> = BTreeMap::new();
    for (index, group) in job.task_groups.iter().enumerate() {
        let name = &group.name;
        if name.is_empty() {
            problems.push(format!("Job task group {} missing name", index + 1));
        } else if let Some(first) = seen.get(name) {
            problems.push(format!("Job task group {} redefines '{name}' from group {}", index + 1, first + 1));
        } else {
            seen.insert(name, index);
        }
        if group.shutdown_delay.is_some_and(|delay| delay.0 < 0) {
            problems.push("ShutdownDelay must be a positive value");
        }
        if job.kind == JobType::System && group.count > 1 {
            let count = group.count;
            problems
                .push(format!("Job task group {name} has count {count}. Count cannot exceed 1 with system scheduler"));
        }
    }
    problems
}

/// Checks the cluster's limits, and the fields that only a dispatch may set.
fn check_submission(job: &Job, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    let limits = context.limits;
    if !(1..=limits.max_priority).contains(&job.priority) {
        problems.push(format!("job priority must be between [1, {}]", limits.max_priority));
    }
    let count = job.task_groups.iter().fold(0_i64, |sum, group| sum.saturating_add(group.count.max(0)));
    if limits.max_count > 0 && count > limits.max_count {
        problems.push(format!("total count was greater than configured job_max_count: {count} > {}", limits.max_count));
    }
    problems.push_if(!job.payload.0.is_empty(), "job can't be submitted with a payload, only dispatched");
    problems.push_if(job.dispatched, "job can't be submitted with 'Dispatched', only dispatched");
    problems
}
