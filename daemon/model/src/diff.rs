//! Diffs between jobs as servers store them (defaults filled in), for `job plan` and the version history.
//!
//! `diff` compares two jobs, and `annotate` adds the scheduler's planned actions. Names, types and order follow Nomad,
//! because the CLI prints them unchanged.

mod annotate;
mod group;
mod object;
mod service;
mod task;

use crate::group::Spread;
use crate::job::Job;
use crate::plan::{JobDiff, ObjectDiff};
use crate::spec::{JobUIConfig, ParameterizedJobConfig, SpreadTarget};

pub use annotate::annotate;

use object::{DiffType, diff_fields, diff_scalar_block, diff_set, diff_string_set, edited_if, flatten};

/// Job fields that servers set, and those that are compared separately.
const SKIPPED_JOB_FIELDS: &[&str] = &[
    "ID",
    "Status",
    "StatusDescription",
    "Version",
    "Stable",
    "CreateIndex",
    "ModifyIndex",
    "JobModifyIndex",
    "SubmitTime",
    "NomadTokenID",
    "Payload",
];

/// Selects the fields of a changed block that are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Only those that differ.
    Changed,
    /// All of them, as context for the change.
    Context,
}

/// Compares two versions of a job. `None` means that the job does not exist on that side.
pub fn diff(old: Option<&Job>, new: Option<&Job>, detail: Detail) -> JobDiff {
    let id = new.or(old).map(|job| job.id.to_string()).unwrap_or_default();
    let job_fields = diff_fields(&flatten(old, SKIPPED_JOB_FIELDS), &flatten(new, SKIPPED_JOB_FIELDS), Detail::Changed);
    let task_groups = group::diff_groups(old, new, detail);
    let objects = diff_job_objects(old, new, detail);
    let kind = match (old, new) {
        (None, Some(_)) => DiffType::Added,
        (Some(_), None) => DiffType::Deleted,
        _ => edited_if(
            !job_fields.is_empty()
                || !objects.is_empty()
                || task_groups.iter().any(|group| group.kind != DiffType::None.as_str()),
        ),
    };
    JobDiff { fields: job_fields, id, objects, task_groups, kind: kind.into() }
}

fn diff_job_objects(old: Option<&Job>, new: Option<&Job>, detail: Detail) -> Vec<ObjectDiff> {
    let mut objects = Vec::new();
    let datacenters = |job: Option<&Job>| job.map(|job| job.datacenters.clone()).unwrap_or_default();
    objects.extend(diff_string_set("Datacenters", &datacenters(old), &datacenters(new), detail));
    objects.extend(diff_set(
        "Constraint",
        list_field(old, |job| &job.constraints),
        list_field(new, |job| &job.constraints),
        detail,
    ));
    objects.extend(diff_set(
        "Affinity",
        list_field(old, |job| &job.affinities),
        list_field(new, |job| &job.affinities),
        detail,
    ));
    objects.extend(diff_set(
        "DependsOn",
        list_field(old, |job| &job.depends_on),
        list_field(new, |job| &job.depends_on),
        detail,
    ));
    objects.extend(diff_spreads(list_field(old, |job| &job.spreads), list_field(new, |job| &job.spreads), detail));
    let periodic = |job: Option<&Job>| job.and_then(|job| job.periodic.clone());
    objects.extend(diff_scalar_block("Periodic", periodic(old).as_ref(), periodic(new).as_ref(), &[], detail));
    let parameterized = |job: Option<&Job>| job.and_then(|job| job.parameterized_job.clone());
    objects.extend(diff_parameterized(parameterized(old).as_ref(), parameterized(new).as_ref(), detail));
    let ui = |job: Option<&Job>| job.and_then(|job| job.ui.clone());
    let (old, new) = (ui(old), ui(new));
    let links = |ui: &Option<JobUIConfig>| ui.as_ref().and_then(|ui| ui.links.clone()).unwrap_or_default();
    let children = diff_set("Link", &links(&old), &links(&new), detail);
    objects.extend(object::diff_block("UI", old.as_ref(), new.as_ref(), &[], children, detail));
    objects
}

/// A list field of an optional block, or an empty slice.
fn list_field<T, U>(block: Option<&T>, field: impl FnOnce(&T) -> &Vec<U>) -> &[U] {
    block.map(|block| field(block).as_slice()).unwrap_or_default()
}

fn diff_parameterized(
    old: Option<&ParameterizedJobConfig>,
    new: Option<&ParameterizedJobConfig>,
    detail: Detail,
) -> Option<ObjectDiff> {
    let required = |config: Option<&ParameterizedJobConfig>| config.and_then(|config| config.meta_required.clone());
    let optional = |config: Option<&ParameterizedJobConfig>| config.and_then(|config| config.meta_optional.clone());
    let or_empty = Option::unwrap_or_default;
    let children = diff_string_set("MetaOptional", &or_empty(optional(old)), &or_empty(optional(new)), detail)
        .into_iter()
        .chain(diff_string_set("MetaRequired", &or_empty(required(old)), &or_empty(required(new)), detail))
        .collect();
    object::diff_block("ParameterizedJob", old, new, &[], children, detail)
}

/// Compares the spreads of a job or a group.
fn diff_spreads(old: &[Spread], new: &[Spread], detail: Detail) -> Vec<ObjectDiff> {
    object::diff_set_with(old, new, |old, new| {
        let targets = |spread: Option<&Spread>| -> Vec<SpreadTarget> {
            spread.map(|spread| spread.spread_target.clone()).unwrap_or_default()
        };
        let children = diff_set("SpreadTarget", &targets(old), &targets(new), detail);
        object::diff_block("Spread", old, new, &[], children, detail)
    })
}
