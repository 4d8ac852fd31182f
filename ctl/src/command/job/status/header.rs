//! Formats the header block of `job status`.

use nomadd_model::{Job, Time};

use crate::show::periodic;
use crate::table::KeyValueBlock;
use crate::text;

/// Whether a job runs only when dispatched. Its children keep the `parameterized` block.
pub fn is_parameterized(job: &Job) -> bool {
    job.parameterized_job.is_some() && !job.dispatched
}

/// Formats the header block.
pub fn format_header(job: &Job, now: Time) -> String {
    let status = if job.stop { format!("{} (stopped)", job.status) } else { job.status.to_string() };
    let mut block = KeyValueBlock::new()
        .with("ID", &job.id)
        .with("Name", &job.name)
        .with("Submit Date", text::local_time(Time(job.submit_time)))
        .with("Type", job.kind)
        .with("Priority", job.priority)
        .with("Datacenters", job.datacenters.iter().map(|name| &**name).collect::<Vec<_>>().join(","))
        .with("Namespace", &job.namespace)
        .with("Node Pool", &job.node_pool)
        .with("Status", status)
        .with("Periodic", job.periodic.is_some())
        .with("Parameterized", is_parameterized(job));
    if !job.dispatch_idempotency_token.is_empty() {
        block.add("Idempotency Token", &job.dispatch_idempotency_token);
    }
    if let Some(schedule) = job.periodic.as_ref().filter(|_| !is_parameterized(job)) {
        let next_launch = if job.stop { "none (job stopped)".to_owned() } else { periodic::next_launch(schedule, now) };
        block.add("Next Periodic Launch", next_launch);
    }
    block.render()
}
