//! Validates the `periodic` and `parameterized` blocks.

use nomadd_model::Job;
use nomadd_model::spec::ParameterizedJobConfig;

use crate::problems::Problems;

pub(crate) fn check(job: &Job, existing: Option<&Job>) -> Problems {
    let mut problems = Problems::default();
    if let Some(periodic) = &job.periodic {
        problems.push_if(
            periodic.enabled && !job.kind.is_batch(),
            "Periodic can only be used with \"batch\" or \"sysbatch\" scheduler",
        );
        if let Err(error) = nomadd_cron::validate(periodic) {
            problems.push(error.to_string());
        }
    }
    if let Some(config) = &job.parameterized_job {
        problems.push_if(
            !job.kind.is_batch(),
            "Parameterized job can only be used with \"batch\" or \"sysbatch\" scheduler",
        );
        problems.extend(check_parameterized(config));
    }
    let Some(existing) = existing else { return problems };
    for (feature, was_set, is_set) in [
        ("periodic", existing.periodic.is_some(), job.periodic.is_some()),
        ("parameterized", existing.parameterized_job.is_some(), job.parameterized_job.is_some()),
    ] {
        if was_set != is_set {
            let (from, to) = if was_set { ("", "non-") } else { ("non-", "") };
            problems.push(format!(
                "cannot update {from}{feature} job to being {to}{feature}: give this one another ID, or remove the old one first (nomadctl job stop -purge)"
            ));
        }
    }
    problems
}

fn check_parameterized(
    ParameterizedJobConfig { payload, meta_required, meta_optional }: &ParameterizedJobConfig,
) -> Problems {
    let mut problems = Problems::default();
    if !matches!(payload.as_str(), "optional" | "required" | "forbidden") {
        problems.push(format!("Unknown payload requirement: {payload:?}; use optional, required or forbidden"));
    }
    let optional: std::collections::BTreeSet<&String> = meta_optional.iter().flatten().collect();
    let overlap: Vec<&str> =
        meta_required.iter().flatten().filter(|key| optional.contains(key)).map(String::as_str).collect();
    if !overlap.is_empty() {
        problems.push(format!(
            "Required and optional meta keys should be disjoint. Following keys exist in both: [{}]",
            overlap.join(" ")
        ));
    }
    problems
}
