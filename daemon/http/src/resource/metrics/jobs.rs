//! Job metrics: counts by status, and allocation counts per task group.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{JobStatus, JobSummary, SharedStr};
use nomadd_state::State;

use super::gauges;
use crate::app::{Gauge, MetricLabels};

/// The maximum number of groups that get their own series. Each has seven, and more would overload a metrics store.
const MAX_GROUPS: usize = 10_000;

/// Samples the job gauges from the state.
pub(super) fn sample(state: &State) -> Vec<Gauge> {
    let mut jobs_by_status: BTreeMap<JobStatus, u32> = BTreeMap::new();
    let (mut live_groups, mut dead_groups) = (0_usize, 0_usize);
    for job in state.jobs() {
        *jobs_by_status.entry(job.status).or_default() += 1;
        let groups = if job.status == JobStatus::Dead { &mut dead_groups } else { &mut live_groups };
        *groups += job.task_groups.len();
    }
    let count = |status: JobStatus| f64::from(jobs_by_status.get(&status).copied().unwrap_or(0));
    let by_status = [
        ("nomad.nomad.job_status.pending", count(JobStatus::Pending)),
        ("nomad.nomad.job_status.running", count(JobStatus::Running)),
        ("nomad.nomad.job_status.dead", count(JobStatus::Dead)),
    ];
    let mut samples = Vec::from(gauges(&MetricLabels::default(), by_status));
    let reported = state.jobs().filter(|job| is_reported(job.status, live_groups, dead_groups));
    let summaries = reported.filter_map(|job| state.job_summary(&job.namespace, &job.id));
    samples.extend(summaries.flat_map(|summary| group_gauges(summary)));
    samples
}

/// Whether a job's groups get their own series, given the number of groups of live and dead jobs. Dead jobs are dropped
/// first: a dispatched job stays for hours after it finishes, and must not displace running ones.
fn is_reported(status: JobStatus, live_groups: usize, dead_groups: usize) -> bool {
    live_groups + dead_groups <= MAX_GROUPS || status != JobStatus::Dead && live_groups <= MAX_GROUPS
}

fn group_gauges(summary: &JobSummary) -> impl Iterator<Item = Gauge> {
    summary.summary.iter().flat_map(move |(group, counts)| {
        let mut labels = vec![
            ("job", summary.job_id.clone()),
            ("task_group", group.clone()),
            ("namespace", summary.namespace.clone()),
        ];
        labels.extend(parent_labels(&summary.job_id).into_iter().flatten());
        gauges(
            &Arc::new(labels),
            [
                ("nomad.nomad.job_summary.queued", counts.queued as f64),
                ("nomad.nomad.job_summary.starting", counts.starting as f64),
                ("nomad.nomad.job_summary.running", counts.running as f64),
                ("nomad.nomad.job_summary.complete", counts.complete as f64),
                ("nomad.nomad.job_summary.failed", counts.failed as f64),
                ("nomad.nomad.job_summary.lost", counts.lost as f64),
                ("nomad.nomad.job_summary.unknown", counts.unknown as f64),
            ],
        )
    })
}

/// The labels for the parent of a dispatched or periodic job, parsed from its ID.
fn parent_labels(id: &str) -> Option<[(&'static str, SharedStr); 2]> {
    let split_at_marker = |marker: &str, name: &'static str| {
        let (parent, child_id) = id.split_once(marker)?;
        Some([("parent_id", SharedStr::from(parent)), (name, SharedStr::from(child_id))])
    };
    split_at_marker("/dispatch-", "dispatch_id").or_else(|| split_at_marker("/periodic-", "periodic_id"))
}

#[cfg(test)]
mod tests {
    use nomadd_model::TaskGroupSummary;

    use super::*;

    #[test]
    fn dead_jobs_are_dropped_first_over_the_group_limit() {
        let reported = |live_groups, dead_groups| {
            [JobStatus::Running, JobStatus::Dead].map(|status| is_reported(status, live_groups, dead_groups))
        };
        assert_eq!(reported(1, MAX_GROUPS - 1), [true, true]);
        assert_eq!(reported(MAX_GROUPS, 1), [true, false]);
        assert_eq!(reported(MAX_GROUPS + 1, 0), [false, false]);
    }

    #[test]
    fn each_task_group_gets_its_own_gauges() {
        let counts = TaskGroupSummary { running: 3, queued: 1, ..TaskGroupSummary::default() };
        let summary = JobSummary {
            job_id: "etl/dispatch-17".into(),
            namespace: "default".into(),
            summary: BTreeMap::from([("g".into(), counts)]),
            ..JobSummary::default()
        };
        let samples: Vec<Gauge> = group_gauges(&summary).collect();
        let running = samples.iter().find(|gauge| gauge.name == "nomad.nomad.job_summary.running");
        let labels = ["etl/dispatch-17", "g", "default", "etl", "17"];
        let names = ["job", "task_group", "namespace", "parent_id", "dispatch_id"];
        let expected: Vec<(&str, SharedStr)> = names.into_iter().zip(labels.map(SharedStr::from)).collect();
        assert_eq!((samples.len(), running.map(|gauge| (gauge.value, &*gauge.labels))), (7, Some((3.0, &expected))));
    }
}
